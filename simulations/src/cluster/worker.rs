//! A simulated worker: the production node agent connected to a control host over the simulated network, and simulated
//! pods (`SimContainerRuntime`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use kactor_agent::start::start_session_client;
use kactor_agent::streams_actor::StreamRoutes;
use kactor_cluster::announce_actor::{ANNOUNCE, AnnounceActor, WorkerCallbacks};
use kactor_cluster::failure_reports_actor;
use kactor_cluster::role_actor::{RoleActor, RunningRole};
use kactor_protocol::message::PeerRole;
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::watch;
use kactor_runtime::{ActorStartError, ActorSystem, ChildSpec, LocalDelivery};

use super::links::SimLinks;
use super::node::SimNode;
use super::roles::SimMachine;
use super::{SharedNetwork, SimCluster, SimInstruments};
use crate::container_runtime::SimContainerRuntime;
use crate::events::SimEvent;
use crate::observer::HostObserver;
use crate::world::SimHost;

/// A simulated worker. It persists across crashes.
pub struct SimWorkerHost {
    id: HostId,
    host: Rc<SimHost>,
    network: SharedNetwork,
    observer: HostObserver,
    instruments: SimInstruments,
    control_hosts: Vec<HostId>,
    node: Arc<SimNode>,
    links: Arc<SimLinks>,
    n_starts: Cell<u64>,
    /// The control hosts, as the running process knows them.
    known_hosts: RefCell<Option<watch::Receiver<Vec<HostId>>>>,
    system: RefCell<Option<ActorSystem>>,
}

impl SimWorkerHost {
    pub(super) fn new(cluster: &SimCluster, name: &str, machine: SimMachine) -> Self {
        let host = cluster.world.host_like(&machine.host);
        let observer = cluster.observer(&host);
        let id = HostId::new(name).expect("simulated host names are valid");
        Self {
            node: machine.node.expect("a worker has a node"),
            links: machine.links,
            id,
            host,
            network: cluster.network(),
            observer,
            instruments: cluster.instruments.clone(),
            control_hosts: cluster.control_names(),
            n_starts: Cell::new(machine.n_starts),
            known_hosts: RefCell::default(),
            system: RefCell::default(),
        }
    }

    pub(super) fn machine(&self) -> SimMachine {
        let (host, node) = (self.host.clone(), Some(self.node.clone()));
        SimMachine { host, node, links: self.links.clone(), n_starts: self.n_starts.get() }
    }

    pub fn id(&self) -> &HostId {
        &self.id
    }

    pub fn name(&self) -> &str {
        self.id.as_str()
    }

    pub fn host(&self) -> &Rc<SimHost> {
        &self.host
    }

    pub fn is_up(&self) -> bool {
        self.system.borrow().is_some()
    }

    pub fn system(&self) -> Option<ActorSystem> {
        self.system.borrow().clone()
    }

    /// The container runtime.
    pub fn runtime(&self) -> &SimContainerRuntime {
        &self.node.runtime
    }

    pub(super) fn links(&self) -> &Arc<SimLinks> {
        &self.links
    }

    pub(super) fn start(&self) {
        self.connect();
        self.start_node();
    }

    /// The first half of a start: the host connects to the cluster, but its node does not run yet.
    pub fn connect(&self) {
        self.n_starts.set(self.n_starts.get() + 1);
        let incarnation = Incarnation(self.n_starts.get());
        let transport = self.network.net.transport(&self.id);
        let transport = self.instruments.hooks.transport(self.id.as_str(), transport);
        let env = self.host.env().clone();
        let system = ActorSystem::with_transport(
            env,
            self.id.clone(),
            incarnation,
            LocalDelivery::ByValue,
            transport,
        );
        self.network.net.attach(&system, &[PeerRole::Worker]);
        self.network.set_live(&self.id, true);
        self.start_membership(&system).expect("a host's actors are started only once");
        self.observer.record(SimEvent::HostStarted);
        *self.system.borrow_mut() = Some(system);
    }

    /// The second half of a start, which on a slow machine comes much later.
    pub fn start_node(&self) {
        let system = self.system().expect("the host has connected");
        self.start_node_actors(&system).expect("a host's actors are started only once");
    }

    fn start_node_actors(&self, system: &ActorSystem) -> Result<(), ActorStartError> {
        let control_hosts = self.known_hosts.take().expect("a node starts once per process");
        let incarnation = Incarnation(self.n_starts.get());
        let session = start_session_client(system, incarnation, control_hosts)?;
        let routes = StreamRoutes { system: system.clone(), local: None };
        self.node.start(system, session, routes).map(drop)
    }

    fn start_membership(&self, system: &ActorSystem) -> Result<(), ActorStartError> {
        let (control_sender, control_hosts) = watch::channel(self.control_hosts.clone());
        self.known_hosts.replace(Some(control_hosts.clone()));
        let links = self.links.clone();
        links.start_renewal(system)?;
        RoleActor::start(system, links.local_role(RunningRole::Worker))?;
        let hooks = WorkerCallbacks {
            info: links.host_info(),
            control_hosts: Arc::new(move || control_hosts.borrow().clone()),
            on_hosts: Arc::new(move |hosts| {
                links.set_hosts(&hosts);
                let names: Vec<HostId> = hosts.into_iter().map(|it| it.host).collect();
                control_sender.send_if_modified(|it| {
                    let is_new = *it != names;
                    *it = names;
                    is_new
                });
            }),
            on_membership: Arc::new(|_| {}),
            on_rejected: Arc::new(|_| {}),
        };
        failure_reports_actor::start_reporter(system, hooks.control_hosts.clone());
        let (actor_system, child) = (system.clone(), ChildSpec::new(ANNOUNCE, Executor::Control));
        system.start(child, move || AnnounceActor::new(actor_system.clone(), hooks.clone()))?;
        Ok(())
    }

    /// Simulates power loss, which also stops the pods.
    pub async fn crash(&self) {
        self.leave_network();
        self.network.powered_off.lock().insert(self.id.clone());
        self.host.crash().await;
        self.node.lose_power();
        self.observer.record(SimEvent::HostCrashed);
    }

    /// Simulates SIGKILL of kactor. The pods keep running.
    pub async fn kill(&self) {
        self.leave_network();
        self.host.kill().await;
    }

    fn leave_network(&self) {
        self.network.leave(&self.id);
        self.node.stop_process();
        self.system.borrow_mut().take();
    }

    /// Restarts the host.
    pub fn restart(&self) {
        if !self.is_up() {
            self.start();
        }
    }
}
