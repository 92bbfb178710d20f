//! Starts and stops the hosts and the control plane, and lets the models react to the store.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use kactor_json::Value;
use kactor_model::well_known::{
    COPY_ANNOTATION, HOLD_ANNOTATION, STANDBY_ANNOTATION, SURVEY_ANNOTATION,
};
use kactor_model::{json, meta};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_protocol::{ActorName, HostId, Incarnation};
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_sim_world::{SimHost, SimWorld};
use kactor_store::{ClusterState, Command, InMemoryLog, LeadershipState};
use kactor_volume_model::records::host_of;
use kactor_volume_ops::backups::hold_volumes;
use kactor_volume_ops::leader::{self, HostConnector, LEADER_ACTOR, MessageConnector};
use kactor_volume_owner::VolumeOwner;
use kactor_volume_owner::ports::OwnerSetup;
use parking_lot::Mutex;

use crate::control::{Control, Objects, selection};
use crate::file_tree::Directory;
use crate::model::{HostPorts, Model, Process};
use crate::network::Connector;
use crate::transport::{LeaderTransport, PeerTransport};
use crate::truth::{HOSTS, HostName, Recovery, Truth, volumes_dir};

/// The longest lag of a watch.
const TICK_MS: u64 = 250;

/// Lets a test wrap what the actors are given.
pub trait Wrappers {
    fn wrap_owner(&self, _: &mut OwnerSetup) {}

    fn wrap_leader(&self, hosts: Arc<dyn HostConnector>) -> Arc<dyn HostConnector> {
        hosts
    }
}

impl Wrappers for () {}

struct RunningHost {
    tasks: Rc<SimHost>,
    system: ActorSystem,
    seen: Option<Arc<Objects>>,
}

/// What the user remembers. The maps are by claim.
#[derive(Default)]
pub(crate) struct UserNotes {
    pub scaled_down: BTreeSet<&'static str>,
    /// The name of its PV.
    pub deleted: BTreeMap<String, String>,
    /// Its PV and directory before the last restore.
    pub replaced: BTreeMap<String, (Value, Directory)>,
    snapshot: Option<ClusterState>,
}

pub struct Cluster {
    pub model: Arc<Model>,
    pub(crate) user: RefCell<UserNotes>,
    /// By name. It includes those that a snapshot restore has dropped.
    events: RefCell<BTreeMap<String, Value>>,
    world: Rc<SimWorld>,
    wrappers: Box<dyn Wrappers>,
    control_system: ActorSystem,
    hosts: RefCell<BTreeMap<HostName, RunningHost>>,
    traced: RefCell<Arc<Objects>>,
    n_restarts: Cell<u32>,
}

impl Cluster {
    pub fn start(
        world: Rc<SimWorld>,
        state: ClusterState,
        trash_retention: Duration,
        wrappers: Box<dyn Wrappers>,
    ) -> Self {
        let tasks = world.host("control");
        let model = Model {
            env: tasks.env().clone(),
            rng: world.rng("models"),
            truth: Mutex::new(Truth {
                trace: world.trace().clone(),
                trash_retention,
                ..Truth::default()
            }),
            control: Mutex::new(Some(Arc::new(Control::new(
                tasks.env(),
                InMemoryLog::from_state(state),
            )))),
            schedule: None,
            processes: Mutex::default(),
        };
        let model = Arc::new(model);
        let control_system = ActorSystem::with_transport(
            tasks.env().clone(),
            HostId::new("control").expect("the name is valid"),
            Incarnation(1),
            LocalDelivery::ByValue,
            Arc::new(LeaderTransport::new(model.clone())),
        );
        let cluster = Self {
            model,
            user: RefCell::default(),
            events: RefCell::default(),
            world,
            wrappers,
            control_system,
            hosts: RefCell::default(),
            traced: RefCell::default(),
            n_restarts: Cell::new(0),
        };
        cluster.start_leader();
        for host in HOSTS {
            cluster.model.truth().install_blank_machine(host);
            cluster.start_host(host);
        }
        cluster
    }

    pub fn objects(&self) -> Arc<Objects> {
        self.model.control().objects()
    }

    pub(crate) fn connector(&self) -> Connector {
        Connector { model: self.model.clone(), store_id: self.model.control().store_id.clone() }
    }

    fn start_leader(&self) {
        let control = self.model.control();
        control.announce_epoch();
        let system = &self.control_system;
        let hosts = self.wrappers.wrap_leader(Arc::new(MessageConnector::new(system.clone())));
        leader::start(system, control.client.api.clone(), &control.store_id, hosts)
            .expect("no other leader runs");
    }

    /// Does nothing if it runs.
    pub(crate) fn start_host(&self, host: HostName) {
        if self.hosts.borrow().contains_key(host) {
            return;
        }
        let id = self.model.truth().next_id();
        let tasks = self.world.host(&format!("{host}#{id}"));
        tasks.trace_event("starts");
        let (name, transport) = (
            HostId::new(host).expect("the name is valid"),
            PeerTransport { model: self.model.clone(), host },
        );
        let system = ActorSystem::with_transport(
            tasks.env().clone(),
            name,
            Incarnation(1),
            LocalDelivery::ByValue,
            Arc::new(transport),
        );
        let mut setup = self.model.owner_setup(host, volumes_dir(host));
        self.wrappers.wrap_owner(&mut setup);
        self.model.truth().machine(host).is_running = true;
        let owner = VolumeOwner::start(&system, setup).expect("the system is new");
        self.model
            .processes
            .lock()
            .insert(host, Process { env: tasks.env().clone(), system: system.clone(), owner });
        self.hosts.borrow_mut().insert(host, RunningHost { tasks, system, seen: None });
    }

    /// Its pods keep running.
    pub(crate) async fn kill_host(&self, host: HostName) {
        let Some(running) = self.hosts.borrow_mut().remove(host) else { return };
        self.model.processes.lock().remove(host);
        {
            let mut truth = self.model.truth();
            let machine = truth.machine(host);
            (machine.is_running, machine.is_synced, machine.changes_until_kill) =
                (false, false, None);
            machine.starting_pods.clear();
        }
        self.count_restarts(&running.system, "").await;
        running.tasks.kill().await;
    }

    pub(crate) async fn power_off(&self, host: HostName) {
        self.model.truth().lose_power(host);
        self.kill_host(host).await;
    }

    async fn count_restarts(&self, system: &ActorSystem, prefix: &str) {
        let query = InspectionQuery::Actors { prefix: prefix.to_owned(), limit: ROWS_MAX };
        let InspectionReply::Actors { actors } = system.query(query).await else {
            unreachable!("the reply matches the query")
        };
        self.n_restarts
            .set(self.n_restarts.get() + actors.iter().map(|it| it.restarts).sum::<u32>());
    }

    /// Supervision would hide a failed assertion of the product, so this panics after any unexpected restart.
    pub(crate) async fn stop(&self) {
        for host in HOSTS {
            self.kill_host(host).await;
        }
        self.count_restarts(&self.control_system, "").await;
        assert_eq!(
            self.n_restarts.get(),
            self.model.truth().n_injected_panics,
            "restarts of actors"
        );
    }

    /// Makes the host list its objects once it is reachable.
    pub(crate) fn end_watch(&self, host: &str) {
        if let Some(running) = self.hosts.borrow_mut().get_mut(host) {
            running.seen = None;
        }
    }

    pub(crate) fn save_snapshot(&self) {
        self.user.borrow_mut().snapshot = Some(self.model.control().state());
    }

    /// `heir` gets the volumes of the hosts that are unreachable.
    pub(crate) async fn restore_snapshot(&self, heir: Option<HostName>) -> anyhow::Result<()> {
        let state = self.user.borrow().snapshot.clone().context("there is no snapshot")?;
        let log = InMemoryLog::from_state(state);
        let _ = log.append(Command::BeginRestoreEpoch { now: self.model.env.wall() });
        let control = Arc::new(Control::new(&self.model.env, log));
        control.begin_epoch();
        let lost = HOSTS.into_iter().filter(|it| !self.model.is_reachable(it));
        let replaced: BTreeMap<String, String> =
            lost.filter_map(|it| Some((it.to_owned(), heir?.to_owned()))).collect();
        hold_volumes(&control.client.api, &replaced, &selection())
            .await
            .expect("the PVs can be held");

        self.count_restarts(&self.control_system, LEADER_ACTOR).await;
        self.control_system.stop(&ActorName::new(LEADER_ACTOR).expect("the name is valid")).await;
        self.trace_changes();
        let former = self.model.control();
        *self.model.control.lock() = Some(control);
        former.log.shared_state().set_leadership(LeadershipState::default());
        self.start_leader();
        for host in HOSTS {
            self.end_watch(host);
            // With even seeds, a host may answer the new leader before it has listed its PVs again.
            if !self.world.seed().is_multiple_of(2) {
                self.sync_host(host);
            }
        }
        self.user.borrow_mut().replaced.clear();

        let replaced_hosts =
            replaced.into_iter().filter(|it| it.0 != it.1).map(|it| it.0).collect();
        self.model.truth().recovery = Some(Recovery { replaced_hosts });
        Ok(())
    }

    /// Returns after a violation.
    pub(crate) async fn run_models(&self) {
        while self.model.truth().violation.is_none() {
            self.trace_changes();
            if let Err(status) = self.reconcile().await {
                assert!(
                    matches!(status.code, 404 | 409),
                    "the API refuses a model's write: {status}"
                );
            }
            for host in HOSTS {
                let has_died = self.model.process(host).is_some()
                    && !self.model.truth().machines[host].is_running;
                if has_died {
                    self.kill_host(host).await;
                    self.start_host(host);
                }
                self.sync_host(host);
                if let Some(process) = self.model.process(host) {
                    HostPorts { model: self.model.clone(), host }.restart_containers(&process);
                }
            }
            self.model.sleep_ms(TICK_MS).await;
        }
    }

    fn sync_host(&self, host: HostName) {
        let (mut hosts, objects) = (self.hosts.borrow_mut(), self.objects());
        let Some(running) = hosts.get_mut(host).filter(|_| self.model.is_reachable(host)) else {
            return;
        };
        let before = running.seen.replace(objects.clone());
        if before.as_ref().is_some_and(|it| Arc::ptr_eq(it, &objects)) {
            return;
        }
        let ports = HostPorts { model: self.model.clone(), host };
        let process = self.model.process(host).expect("the host runs");
        ports.show_objects(&process.owner, before.as_deref(), &objects);
        ports.sync_pods(&process, &objects);
    }

    fn trace_changes(&self) {
        let objects = self.objects();
        let before = self.traced.replace(objects.clone());
        if Arc::ptr_eq(&before, &objects) {
            return;
        }
        let mut truth = self.model.truth();
        for (name, volume) in &objects.volumes {
            let old = before.volumes.get(name).cloned().unwrap_or_default();
            for key in [HOLD_ANNOTATION, COPY_ANNOTATION, STANDBY_ANNOTATION, SURVEY_ANNOTATION] {
                let value = meta::annotation(volume, key);
                if value != meta::annotation(&old, key) {
                    truth.log(format_args!(
                        "{name} on {}: {key}={}",
                        host_of(volume),
                        value.unwrap_or_default()
                    ));
                }
            }
        }
        for (name, event) in &objects.events {
            if self.events.borrow_mut().insert(name.clone(), event.clone()).is_none() {
                let [reason, object, message] =
                    ["reason", "involvedObject.name", "message"].map(|it| json::text(event, it));
                truth.log(format_args!("event {reason} about {object}: {message}"));
                truth.cover(reason);
                let seconds = message
                    .split_once("at most ")
                    .and_then(|(_, it)| it.split(' ').next()?.parse().ok());
                if let Some(seconds) = seconds.filter(|_| reason == "VolumeFailedOver") {
                    truth.stated_losses.insert(object.to_owned(), Duration::from_secs(seconds));
                }
            }
        }
    }

    /// Takes the start of the reason, and the name of a Node or claim.
    pub fn count_events(&self, reason: &str, object: &str) -> usize {
        let matches = |it: &&Value| {
            json::text(it, "reason").starts_with(reason)
                && json::text(it, "involvedObject.name") == object
        };
        self.events.borrow().values().filter(matches).count()
    }
}
