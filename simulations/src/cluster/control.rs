//! A simulated control host: the components of `kactor up`, on a simulated disk and network.

use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kactor_api::{Api, ApiConfig, ApiOptions, EncryptionKey, Endpoint, NullSink, ServiceRange};
use kactor_apiserver::{ApiServer, ApiServerConfig, ApiServerLimits, KubeletScraper};
use kactor_cluster::host::{FIRST_REPLICA, KeyHash, known_hosts};
use kactor_cluster::hosts_actor::LocalHost;
use kactor_cluster::origin::{ClusterOrigin, OriginKind};
use kactor_cluster::records::ClusterRecords;
use kactor_cluster::rejoin_actor::{REJOIN, RejoinActor, RejoinCallbacks};
use kactor_cluster::role_actor::RunningRole;
use kactor_control::what_if::ControlPlaneObserver;
use kactor_control::{
    ApiEndpoints, ControlPlane, ControlPlaneSettings, HostActorsConfig, QuorumProbe, start_hosts,
};
use kactor_controllers::cluster_dns::ClusterDnsController;
use kactor_controllers::node_ipam::CidrRange;
use kactor_controllers::start::ReconcileHook;
use kactor_protocol::cluster::{Rejoin, RejoinAssignment, ReplaceReplica};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::message::PeerRole;
use kactor_protocol::{ErrorChain, HostId, Incarnation};
use kactor_replica::archive::{ArchiveConfig, ArchiveFault, ModelArchiveDb};
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::InMemoryStateDb;
use kactor_replica::{
    BootstrapMode, MessageTransport, Replica, ReplicaConfig, journal, raft_actor, snapshot_file,
    store_actor,
};
use kactor_runtime::env::{Disk, Env, Executor};
use kactor_runtime::{ActorStartError, ActorSystem, ChildSpec, LocalDelivery};
use kactor_sessions::streams::SessionStreams;
use kactor_state::ClusterState;
use kactor_store::{CompactionPolicy, MembershipControl, Store, start_maintenance};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::inspection::{NoJoinHandler, SimInspection};
use super::leadership::report_leadership;
use super::links::SimLinks;
use super::node::SimNode;
use super::roles::{SimMachine, no_secrets};
use super::snapshot_storage::SimSnapshotDir;
use super::state_db::SimStateDb;
use super::webhook::SimEgress;
use super::{SharedNetwork, SimCluster, SimInstruments};
use crate::disk::CrashKind;
use crate::events::SimEvent;
use crate::faults::ActiveFaults;
use crate::model_log::ModelLog;
use crate::observer::HostObserver;
use crate::world::SimHost;

mod access;
mod startup;

/// The cluster ID, until a restore changes it. A simulation has only one cluster.
pub(super) const CLUSTER_ID: &str = "simulated";
const SERVICE_CIDR: &str = "10.96.0.0/16";
/// Large enough for thousands of nodes.
const POD_CIDR: &str = "10.128.0.0/9";
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// Small, so that a run of a few minutes exercises segment rotation, checkpoints and snapshots.
const SEGMENT_BYTES: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 4 << 20;
/// Less than a checkpoint covers, so that some lagging hosts are served from the archive and others need a snapshot.
const ARCHIVE_BYTES: u64 = 2 << 20;
/// One call of this many to the model of sled has a fault.
const ARCHIVE_CALLS_PER_FAULT: usize = 20;
/// A test key for signing tokens. It is not secret.
const TOKEN_KEY: &[u8] = include_bytes!("token.key.p8");
/// Placeholders for the cluster's CA and every certificate that it signs. Simulated hosts do not use TLS.
pub(crate) const ROOT_CA: &str = include_str!("ca.pem");
const SIGNED_CERT: &str = include_str!("signed.pem");

/// The delay before the simulated service manager restarts a process that exited.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// A host's replica identity and storage. It changes after a disk rollback or a restore.
#[derive(Clone)]
struct ReplicaLocation {
    cluster_id: String,
    replica: ReplicaId,
    dir: PathBuf,
    /// The replica's state machine database.
    state_db: InMemoryStateDb,
    /// The journal's segment size, which cannot change.
    segment_bytes: u64,
}

/// Set when the host must restart as a new replica.
type PendingRejoin = Arc<Mutex<Option<RejoinAssignment>>>;

/// A simulated control host. It persists across crashes.
pub struct SimControlHost {
    id: HostId,
    host: Rc<SimHost>,
    network: SharedNetwork,
    observer: HostObserver,
    instruments: SimInstruments,
    has_fast_failover: bool,
    /// `None` if the host runs no pods.
    node: Option<Arc<SimNode>>,
    links: Arc<SimLinks>,
    active_faults: Arc<Mutex<ActiveFaults>>,
    snapshot_dir: Arc<Mutex<SimSnapshotDir>>,
    location: RefCell<Rc<ReplicaLocation>>,
    /// The ID of the current cluster.
    current_cluster_id: Rc<RefCell<String>>,
    /// The simplified model of the replicated log, if it is used instead of openraft.
    model_log: Option<ModelLog>,
    n_starts: Cell<u64>,
    process: RefCell<Option<RunningProcess>>,
    /// Whether a fault prevents the host from restarting.
    is_held_down: Cell<bool>,
    is_starting: Cell<bool>,
    /// Notified when the host's process dies, even during startup.
    exited: Notify,
    /// The earliest time of the next automatic restart.
    next_start_at: Cell<Duration>,
    /// The error from the last failed start.
    start_error: RefCell<Option<String>>,
}

/// The components of a running process.
struct RunningProcess {
    store: Store,
    /// The store, wrapped by the test hooks.
    hooked_store: Store,
    api: Api,
    api_server: Arc<ApiServer>,
    system: ActorSystem,
    members: Arc<dyn MembershipControl>,
    inspection: Arc<SimInspection>,
    /// `None` for the model log.
    replica: Option<Arc<Replica>>,
    ready: Arc<AtomicBool>,
    /// Set when the disk has failed and the process must exit.
    failed: Arc<AtomicBool>,
    /// Set when the host must restart as a new replica.
    pending_rejoin: PendingRejoin,
}

/// A running host's log.
struct StartedLog {
    store: Store,
    members: Arc<dyn MembershipControl>,
    /// The openraft replica. `None` for the model log, which has no disk to roll back.
    replica: Option<Arc<Replica>>,
}

/// Returns a host's advertised address: a unique one in the benchmarking range 198.18.0.0/15.
pub(super) fn address_of(name: &str) -> SocketAddr {
    let nth: u16 = name.trim_start_matches(|it: char| !it.is_ascii_digit()).parse().unwrap_or(0);
    let third_octet = u8::from(name.starts_with('w')) * 64 + (nth / 250) as u8;
    (Ipv4Addr::new(198, 18, third_octet, (nth % 250) as u8), 6443).into()
}

/// Returns the data directory of a replica that replaces the host's initial one.
fn replica_dir(cluster: &str, replica: ReplicaId) -> PathBuf {
    format!("/data-{cluster}-{replica}").into()
}

impl SimControlHost {
    pub(super) fn new(
        cluster: &SimCluster,
        name: &str,
        replica: ReplicaId,
        machine: SimMachine,
    ) -> Self {
        let host = cluster.world.host_like(&machine.host);
        let id = HostId::new(name).expect("simulated host names are valid");
        Self {
            node: machine.node,
            links: machine.links,
            active_faults: cluster.active_faults.clone(),
            id,
            observer: cluster.observer(&host),
            host,
            network: cluster.network(),
            instruments: cluster.instruments.clone(),
            has_fast_failover: cluster.spec.has_fast_failover,
            location: RefCell::new(Rc::new(ReplicaLocation {
                cluster_id: CLUSTER_ID.to_owned(),
                replica,
                dir: PathBuf::from("/data"),
                state_db: InMemoryStateDb::default(),
                segment_bytes: SEGMENT_BYTES,
            })),
            current_cluster_id: cluster.current_cluster_id.clone(),
            model_log: cluster.model_log.clone(),
            snapshot_dir: Arc::default(),
            n_starts: Cell::new(machine.n_starts),
            process: RefCell::default(),
            is_held_down: Cell::default(),
            is_starting: Cell::default(),
            exited: Notify::new(),
            next_start_at: Cell::default(),
            start_error: RefCell::default(),
        }
    }

    pub(super) fn machine(&self) -> SimMachine {
        SimMachine {
            host: self.host.clone(),
            node: self.node.clone(),
            links: self.links.clone(),
            n_starts: self.n_starts.get(),
        }
    }

    /// Keeps a promoted host away from the files of an earlier replica on its machine.
    pub(super) fn use_own_directory(&self, cluster_id: String) {
        let location = self.location();
        let dir = replica_dir(&cluster_id, location.replica);
        self.move_to(ReplicaLocation { cluster_id, dir, ..ReplicaLocation::clone(&location) });
    }

    pub fn id(&self) -> &HostId {
        &self.id
    }

    pub fn host(&self) -> &Rc<SimHost> {
        &self.host
    }

    pub fn is_up(&self) -> bool {
        self.process.borrow().is_some()
    }

    /// Returns why the host is down although no fault holds it down: its last start error, or that it is still
    /// starting.
    pub(crate) fn unexpected_down_reason(&self) -> Option<String> {
        let is_missing = !self.is_up() && !self.is_held_down.get();
        is_missing.then(|| {
            self.start_error.borrow().clone().unwrap_or_else(|| "it is still starting".to_owned())
        })
    }

    /// Starts kactor from the data on disk.
    pub(super) async fn start(&self) {
        self.is_starting.set(true);
        self.n_starts.set(self.n_starts.get() + 1);
        let name = self.id.as_str();
        let env = self.host.env();
        let env = Env { disk: self.instruments.hooks.disk(name, env.disk.clone()), ..env.clone() };
        let transport =
            self.instruments.hooks.transport(name, self.network.net.transport(&self.id));
        let incarnation = Incarnation(self.n_starts.get());
        let system = ActorSystem::with_transport(
            env,
            self.id.clone(),
            incarnation,
            LocalDelivery::ByValue,
            transport,
        );
        self.network.net.attach(&system, &[PeerRole::Replica, PeerRole::Control, PeerRole::Worker]);
        self.network.set_live(&self.id, true);
        let exited = self.exited.notified();
        let process = tokio::select! { biased; () = exited => None, process = self.start_process(system) => Some(process),
        };
        let start_error = process.as_ref().and_then(|it| it.as_ref().err().cloned());
        *self.start_error.borrow_mut() = start_error;
        match process {
            None => self.host.trace_event("process died during startup"),
            Some(Ok(process)) => {
                self.observer.record(SimEvent::HostStarted);
                let env = self.host.env();
                env.spawn(
                    Executor::Control,
                    report_leadership(process.store.clone(), self.observer.clone()),
                );
                *self.process.borrow_mut() = Some(process);
            }
            Some(Err(reason)) => {
                // Like a process that exits with an error. The scenario decides whether that is a failure.
                self.host.trace_event(format_args!("failed to start: {reason}"));
                self.network.leave(&self.id);
            }
        }
        self.is_starting.set(false);
    }

    fn location(&self) -> Rc<ReplicaLocation> {
        self.location.borrow().clone()
    }

    async fn start_process(&self, system: ActorSystem) -> Result<RunningProcess, String> {
        let (failed, pending_rejoin) = (Arc::new(AtomicBool::new(false)), PendingRejoin::default());
        let location = self.location();
        let StartedLog { store, members, replica } = match &self.model_log {
            Some(model) => self.start_model_log(model, &system),
            None => self.start_replica(&location, &system, &failed).await?,
        };
        // The host's own actors are store clients too, so the oracles (invariant checkers) check their results.
        let hooked_store = self.instruments.hooks.store(self.id.as_str(), store.clone());
        let observed = self.observer.observe_store(&hooked_store, location.replica.0);
        let streams = SessionStreams::new(system.clone());
        let node_streams = Arc::new(streams.clone());
        let api_store = self.instruments.hooks.api_store(self.id.as_str(), observed);
        let api =
            self.create_api(&api_store, KubeletScraper::new(&node_streams, system.env().clone()))?;
        let records = ClusterRecords::new(store.clone(), location.cluster_id.clone());
        let ready = Arc::new(AtomicBool::new(false));
        let inspection = Arc::new(SimInspection {
            system: system.clone(),
            api: api.clone(),
            records: records.clone(),
            members: members.clone(),
            replica_id: location.replica,
            links: self.links.clone(),
            network: self.network.clone(),
            quorum: QuorumProbe::start(&store, members.clone()),
            observer: ControlPlaneObserver::default(),
            snapshots: OnceLock::new(),
        });
        let api_server = ApiServer::new(ApiServerConfig {
            api: api.clone(),
            env: system.env().clone(),
            node_streams,
            admin_backend: inspection.clone(),
            cluster_handler: Arc::new(NoJoinHandler),
            health_checks: Vec::new(),
            limits: ApiServerLimits::default(),
            advertised_address: address_of(self.id.as_str()).to_string(),
        });
        let setup = HostActorsConfig {
            records: records.clone(),
            local_host: self.local_host(),
            members: members.clone(),
            replica_id: location.replica,
            api: api.clone(),
            role: self.links.local_role(RunningRole::Control {
                cluster: location.cluster_id.clone(),
                replica: location.replica,
            }),
            control_secrets: no_secrets(),
        };
        let started = self.links.start_issuer(&system).and(self.links.start_renewal(&system));
        started.and(start_hosts(&system, setup)).map_err(|it| ErrorChain(&it).to_string())?;
        if let Some(replica) = replica.clone() {
            self.start_rejoin(&system, (&records, replica), &pending_rejoin)
                .map_err(|it| ErrorChain(&it).to_string())?;
        }
        let control_plane = ControlPlane {
            system: system.clone(),
            api: api.clone(),
            members: members.clone(),
            streams,
            endpoints: ApiEndpoints {
                records,
                connected_hosts: self.network.live_hosts.subscribe(),
                host: self.id.clone(),
                local: api.config().endpoint,
            },
            settings: control_plane_settings(
                &api,
                self.instruments.hooks.before_reconcile(self.id.as_str()),
            ),
            observer: inspection.observer.clone(),
        };
        self.start_control_plane(control_plane, &inspection, ready.clone());
        Ok(RunningProcess {
            store,
            hooked_store,
            api,
            api_server,
            system,
            members,
            inspection,
            replica,
            ready,
            failed,
            pending_rejoin,
        })
    }

    async fn start_replica(
        &self,
        location: &ReplicaLocation,
        system: &ActorSystem,
        failed: &Arc<AtomicBool>,
    ) -> Result<StartedLog, String> {
        let identity =
            ReplicaIdentity { cluster: location.cluster_id.clone(), replica: location.replica.0 };
        let mut config = ReplicaConfig::new(identity, location.dir.clone());
        config.host = self.id.to_string();
        config.segment_bytes = location.segment_bytes;
        config.feature_level_max = self.links.feature_level();
        config.reserve_bytes = RESERVE_BYTES;
        let env = system.env().clone();
        let sled = ModelArchiveDb::new(move || {
            let n_outcomes = ARCHIVE_CALLS_PER_FAULT * ArchiveFault::ALL.len();
            ArchiveFault::ALL.get(env.random_u64() as usize % n_outcomes).copied()
        });
        config.archive = Some(ArchiveConfig { db: Arc::new(sled), entry_bytes_max: ARCHIVE_BYTES });
        config.observer = Some(Arc::new(self.observer.clone()));
        config.bootstrap = match location.replica {
            FIRST_REPLICA => BootstrapMode::NewCluster,
            _ => BootstrapMode::Joining,
        };
        let state_db = SimStateDb {
            state_db: location.state_db.clone(),
            disk: self.host.disk().clone(),
            path: location.dir.join("applied"),
        };
        let state_db = self.instruments.hooks.state_db(self.id.as_str(), Box::new(state_db));
        let transport = Arc::new(MessageTransport::new(system.clone()));
        let replica = Replica::start(system.env().clone(), config, state_db, transport).await;
        let replica = Arc::new(replica.map_err(|it| ErrorChain(&it).to_string())?);
        raft_actor::start(system, &replica).map_err(|it| ErrorChain(&it).to_string())?;
        store_actor::start(system, &replica).map_err(|it| ErrorChain(&it).to_string())?;
        let (watched_replica, failed) = (replica.clone(), failed.clone());
        system.env().spawn(Executor::Control, async move {
            watched_replica.failed().await;
            failed.store(true, Ordering::Release);
        });
        let (store, members) = (replica.store().clone(), replica.members());
        Ok(StartedLog { store, members, replica: Some(replica) })
    }

    /// Starts the actor that requests a new replica after a disk rollback, and lets other hosts rejoin.
    fn start_rejoin(
        &self,
        system: &ActorSystem,
        (records, replica): (&ClusterRecords, Arc<Replica>),
        pending_rejoin: &PendingRejoin,
    ) -> Result<(), ActorStartError> {
        let (live, host, pending_rejoin) =
            (self.network.live_hosts.clone(), self.id.clone(), pending_rejoin.clone());
        let links = self.links.clone();
        // A host whose disk was rolled back has no list, and a restored one an old list.
        let is_other_control_host = move |it: &&HostId| {
            **it != host
                && (it.as_str().starts_with('c') || links.other_control_hosts().contains(it))
        };
        let hooks = RejoinCallbacks {
            info: self.links.host_info(),
            connected_hosts: Arc::new(move || {
                live.borrow().iter().filter(&is_other_control_host).cloned().collect()
            }),
            retired_replica: Arc::new(move || replica.retirement_reason().map(|_| replica.id())),
            keys_hash: [7; 32],
            pod_cidr: POD_CIDR.to_owned(),
            service_cidr: SERVICE_CIDR.to_owned(),
            on_assigned: Arc::new(move |_, assignment| {
                *pending_rejoin.lock() = Some(assignment);
            }),
            on_failure: Arc::new(|_| {}),
        };
        let (actor_system, records) = (system.clone(), records.clone());
        let child = ChildSpec::new(REJOIN, Executor::Control);
        let actor = system.start(child, move || {
            RejoinActor::new(actor_system.clone(), records.clone(), hooks.clone())
        })?;
        actor.accept_remote_asks::<Rejoin>().accept_remote_asks::<ReplaceReplica>();
        Ok(())
    }

    /// Starts a replica of the model log, and the leader maintenance that `store_actor` runs for an openraft replica.
    fn start_model_log(&self, model: &ModelLog, system: &ActorSystem) -> StartedLog {
        let observer = Arc::new(self.observer.clone());
        let member = (self.location().replica, &self.id);
        let replica = model.start(member, system.env(), Some(observer));
        let store = replica.store();
        start_maintenance(store.clone(), CompactionPolicy::default());
        StartedLog { store, members: Arc::new(replica), replica: None }
    }

    fn create_api(&self, store: &Store, scraper: KubeletScraper) -> Result<Api, String> {
        let address = address_of(self.id.as_str());
        let config = ApiConfig {
            service_range: SERVICE_CIDR.parse().expect("the range is a constant"),
            node_ports: 30000..=32767,
            encryption_keys: vec![EncryptionKey { id: 1, secret: [7; 32] }],
            token_keys: vec![TOKEN_KEY.to_vec()],
            issuer: ISSUER.to_owned(),
            audiences: vec![ISSUER.to_owned()],
            endpoint: Endpoint { address: address.ip(), port: address.port() },
            activity: Arc::new(NullSink),
            audit: Arc::new(NullSink),
            egress: Arc::new(SimEgress {
                env: store.env().clone(),
                faults: self.active_faults.clone(),
                mocks: self.instruments.egress.clone(),
            }),
        };
        let mut admission = kactor_api::AdmissionSettings::default();
        admission.tolerations.is_fast = self.has_fast_failover;
        let options = ApiOptions {
            metrics_source: Some(Arc::new(scraper)),
            admission: Arc::new(admission),
            ..ApiOptions::default()
        };
        Api::with_options(store.clone(), store.env().clone(), config, options)
            .map_err(|it| it.to_string())
    }

    fn local_host(&self) -> LocalHost {
        let (location, links) = (self.location(), self.links.clone());
        let cluster = location.cluster_id.clone();
        LocalHost {
            host: self.id.clone(),
            key_hash: KeyHash::of(self.id.as_str().as_bytes()),
            bootstrap_replica: (location.replica == FIRST_REPLICA).then_some(FIRST_REPLICA),
            info: self.links.host_info(),
            on_hosts: Arc::new(move |hosts, _| links.set_hosts(&known_hosts(hosts, &cluster))),
        }
    }

    /// Simulates power loss: tasks stop at their current await, and the disk randomly loses unsynced data.
    pub async fn crash(&self) {
        self.is_held_down.set(true);
        self.leave_network();
        self.network.powered_off.lock().insert(self.id.clone());
        self.lose_power().await;
    }

    async fn lose_power(&self) {
        self.host.crash().await;
        self.node.iter().for_each(|it| it.lose_power());
    }

    /// Simulates SIGKILL: tasks stop at their current await, and written data is kept.
    pub async fn kill(&self) {
        self.is_held_down.set(true);
        self.stop_process().await;
    }

    /// Resets the disk to its state when the host joined. The host must be powered off.
    pub(super) fn roll_back(&self) {
        let location = self.location();
        if location.replica == FIRST_REPLICA {
            return;
        }
        self.host.disk().remove_dir_all(&location.dir).expect("the directory exists");
        self.move_to(ReplicaLocation {
            state_db: InMemoryStateDb::default(),
            ..ReplicaLocation::clone(&location)
        });
    }

    /// Simulates `kactor snapshot restore --force` on a stopped host, which creates a new cluster from the saved state.
    /// Returns `None` and changes nothing if the disk fails.
    pub(super) async fn restore(&self, mut snapshot: ClusterState) -> Option<ClusterState> {
        self.kill().await;
        let env = self.host.env();
        let former_cluster = self.location().cluster_id.clone();
        let origin = ClusterOrigin {
            kind: OriginKind::Restored,
            at: env.wall(),
            previous_cluster: former_cluster,
        };
        let origin = origin.command(env.random_uuid().into()).expect("the key is a constant");
        snapshot.apply(snapshot.applied_index() + 1, origin);
        let (cluster, replica) = (env.random_uuid(), FIRST_REPLICA);
        let (dir, mut state_db) = (replica_dir(&cluster, replica), InMemoryStateDb::default());
        let identity = ReplicaIdentity { cluster: cluster.clone(), replica: replica.0 };
        let restored = snapshot_file::restore(env, snapshot, &dir, &identity, &mut state_db).await;
        let restored = restored
            .inspect_err(|reason| self.host.trace_event(format_args!("restore failed: {reason}")))
            .ok()?;
        *self.current_cluster_id.borrow_mut() = cluster.clone();
        let segment_bytes = journal::SEGMENT_BYTES;
        self.move_to(ReplicaLocation {
            cluster_id: cluster,
            replica,
            dir,
            state_db,
            segment_bytes,
        });
        Some(restored)
    }

    fn move_to(&self, location: ReplicaLocation) {
        *self.location.borrow_mut() = Rc::new(location);
        self.update_observer();
    }

    /// Enables the observer only if this host belongs to the current cluster.
    pub(super) fn update_observer(&self) {
        self.observer.set_enabled(self.location().cluster_id == *self.current_cluster_id.borrow());
    }

    async fn stop_process(&self) {
        self.leave_network();
        self.host.kill().await;
    }

    fn leave_network(&self) {
        self.exited.notify_waiters();
        self.observer.record(SimEvent::HostCrashed);
        self.network.leave(&self.id);
        if let Some(model) = &self.model_log {
            model.stop(self.location().replica);
        }
        self.node.iter().for_each(|it| it.stop_process());
        self.process.borrow_mut().take();
    }

    /// Restarts the host.
    pub async fn restart(&self) {
        self.is_held_down.set(false);
        if self.can_start() {
            self.start().await;
        }
    }

    /// A start would wait for a pause or a stall to end, and with it the caller that ends them. `supervise` tries again.
    fn can_start(&self) -> bool {
        let is_frozen = self.host.is_paused() || self.host.disk().is_stalled();
        !self.is_up() && !self.is_starting.get() && !is_frozen
    }

    /// Acts as a service manager: stops a process whose disk failed, and restarts an exited process after a delay.
    pub(super) async fn supervise(&self) {
        if let Some(crash_kind) = self.host.disk().take_crash() {
            self.leave_network();
            match crash_kind {
                CrashKind::Kill => self.host.kill().await,
                CrashKind::PowerLoss => self.lose_power().await,
            }
            self.next_start_at.set(self.host.env().monotonic() + RESTART_DELAY);
        }
        let has_failed = |it: &RunningProcess| it.failed.load(Ordering::Acquire);
        if self.process.borrow().as_ref().is_some_and(has_failed) {
            self.host.trace_event("exits after a disk failure");
            self.stop_process().await;
            self.next_start_at.set(self.host.env().monotonic() + RESTART_DELAY);
        }
        let pending_rejoin = |it: &RunningProcess| it.pending_rejoin.lock().take();
        let pending_rejoin = self.process.borrow().as_ref().and_then(pending_rejoin);
        if let Some(RejoinAssignment { cluster, replica, .. }) = pending_rejoin {
            self.host.trace_event(format_args!("restarts as replica {replica}"));
            self.stop_process().await;
            let (dir, state_db) = (replica_dir(&cluster, replica), InMemoryStateDb::default());
            let segment_bytes = SEGMENT_BYTES;
            self.move_to(ReplicaLocation {
                cluster_id: cluster,
                replica,
                dir,
                state_db,
                segment_bytes,
            });
            self.restart().await;
        }
        let now = self.host.env().monotonic();
        if self.can_start() && !self.is_held_down.get() && now >= self.next_start_at.get() {
            self.next_start_at.set(now + RESTART_DELAY);
            self.start().await;
        }
    }
}

fn control_plane_settings(
    api: &Api,
    before_reconcile: Option<ReconcileHook>,
) -> ControlPlaneSettings {
    let range: &ServiceRange = &api.config().service_range;
    ControlPlaneSettings {
        pod_cidr: CidrRange::parse(POD_CIDR).expect("the range is a constant"),
        pod_cidr6: None,
        root_ca: ROOT_CA.into(),
        cluster_dns: ClusterDnsController { address: range.dns() },
        before_reconcile,
        sign: Some(Arc::new(|_| Ok(SIGNED_CERT.to_owned()))),
        host_time_zone: kactor_controllers::cronjob::HostTimeZone::default(),
        scheduler: Default::default(),
    }
}
