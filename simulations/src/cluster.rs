//! A complete simulated cluster: the production actors on simulated hosts, connected by a `SimNetwork`.
//!
//! Control hosts run the same components as `kactor up` (Raft replica, API server, control plane), and workers run the
//! node agent with a simulated container runtime. Hosts join with a token and a host record, as real ones do. QUIC and
//! TLS, which are outside `Env`, are replaced by the `SimNetwork` and in-memory streams. `Consensus` selects openraft
//! or a simplified model of the replicated log; everything else is identical.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kactor_api::MockEgress;
use kactor_cluster::host::{FIRST_REPLICA, HostRecord, KeyHash};
use kactor_cluster::join_policy::JoiningHost;
use kactor_cluster::records::RecordError;
use kactor_cluster::token::{Token, TokenRole, USES_MAX};
use kactor_protocol::HostId;
use kactor_protocol::time::Deadline;
use kactor_runtime::watch;
use kactor_snapshots::settings::BackupSetting;
use kactor_state::ClusterState;
use parking_lot::Mutex;

use crate::ca::SimCa;
use crate::container_runtime::BehaviorRules;
use crate::model_log::{ModelLog, ModelTimings};
use crate::network::{NetworkConditions, SimNetwork};
use crate::observer::HostObserver;
use crate::oracle::OracleRunner;
use crate::world::{SimHost, SimWorld};

mod client;
mod control;
mod fault_target;
mod hooks;
mod host_network;
mod ingress;
mod inspection;
mod leadership;
mod manifest_dir;
mod snapshot_storage;
mod state_db;
mod worker;
mod worker_spec;

pub use client::{SimApiClient, SimApiResponse, SimClientError, SimUser};
pub(crate) use control::ROOT_CA;
pub use control::{JoinMode, SimControlHost};
pub use hooks::{NoHooks, SimHooks};
pub use manifest_dir::SimManifestDir;
pub use snapshot_storage::{BucketFault, SimBucket};
pub use worker::SimWorkerHost;
pub use worker_spec::WorkerSpec;

/// Maximum simulated time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Long enough for a thousand hosts.
const TOKEN_TTL: Duration = Duration::from_secs(3600);
/// Poll interval for conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The log implementation that orders writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consensus {
    /// openraft on the faulty disks, as in production.
    #[default]
    Raft,
    /// A model of a replicated log (`model_log.rs`). About four times faster, for long runs of the layers above the
    /// log.
    Model,
}

/// The configuration of a simulated cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimClusterSpec {
    pub n_control: usize,
    pub n_workers: usize,
    pub workers: WorkerSpec,
    pub consensus: Consensus,
    /// The network conditions when no fault is active.
    pub network_conditions: NetworkConditions,
    /// How containers behave.
    pub container_behavior: BehaviorRules,
    /// As with `--failover fast`.
    pub has_fast_failover: bool,
}

impl SimClusterSpec {
    /// A cluster with the given numbers of control hosts and workers on a LAN.
    pub fn new(n_control: usize, n_workers: usize) -> Self {
        let (consensus, containers) = (Consensus::default(), BehaviorRules::default());
        Self {
            n_control,
            n_workers,
            workers: WorkerSpec::default(),
            consensus,
            network_conditions: NetworkConditions::LAN,
            container_behavior: containers,
            has_fast_failover: false,
        }
    }
}

/// The oracles (invariant checkers), hooks and mock services attached to a cluster.
#[derive(Clone)]
pub struct SimInstruments {
    pub oracles: OracleRunner,
    pub hooks: Rc<dyn SimHooks>,
    /// Mock external services that the API server can call, such as admission webhooks.
    pub egress: MockEgress,
    /// Where scheduled snapshots go.
    pub bucket: Arc<Mutex<SimBucket>>,
    /// Replaces the backup flags of these control hosts at their next start.
    pub backup_flags: Arc<Mutex<BTreeMap<String, Vec<BackupSetting>>>>,
    /// The `--manifests` of every control host.
    pub manifests: Option<Arc<SimManifestDir>>,
    /// With a CA, the control hosts also run the ingress controller and ACME.
    pub ca: Option<Arc<SimCa>>,
    /// The value of `--load-balancer-pool`.
    pub load_balancer_pool: Option<String>,
}

impl Default for SimInstruments {
    fn default() -> Self {
        let egress = MockEgress::default();
        Self {
            oracles: OracleRunner::default(),
            hooks: Rc::new(NoHooks),
            egress,
            bucket: Arc::default(),
            backup_flags: Arc::default(),
            load_balancer_pool: None,
            manifests: None,
            ca: None,
        }
    }
}

/// A condition did not become true in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("timed out after {waited:?} of simulated time waiting until {description}")]
pub struct WaitTimeout {
    pub description: String,
    pub waited: Duration,
}

/// A simulated cluster. Its hosts are indexed by name and persist across crashes.
pub struct SimCluster {
    pub world: Rc<SimWorld>,
    pub net: SimNetwork,
    spec: SimClusterSpec,
    /// A host outside the cluster that never crashes and whose clock never drifts. It runs the simulator's own tasks.
    simulator_host: Rc<SimHost>,
    /// Set when the model log is used.
    model_log: Option<ModelLog>,
    control_hosts: RefCell<BTreeMap<String, Rc<SimControlHost>>>,
    workers: RefCell<BTreeMap<String, Rc<SimWorkerHost>>>,
    /// The hosts that are attached to the network.
    live_hosts: watch::Sender<Arc<BTreeSet<HostId>>>,
    powered_off: Arc<Mutex<BTreeSet<HostId>>>,
    instruments: SimInstruments,
    /// Generates the IDs of the requests of all store clients.
    n_calls: Arc<AtomicU64>,
    /// The last saved snapshot.
    saved_snapshot: RefCell<Option<ClusterState>>,
    /// The ID of the current cluster, which changes with each restore.
    current_cluster_id: Rc<RefCell<String>>,
}

impl SimCluster {
    /// Starts the hosts in order and waits until all control hosts are voters and all nodes are Ready.
    ///
    /// # Errors
    /// Fails with the condition that timed out.
    pub async fn start(
        world: Rc<SimWorld>,
        spec: &SimClusterSpec,
    ) -> Result<Rc<Self>, WaitTimeout> {
        Self::start_with(world, spec, SimInstruments::default()).await
    }

    /// Like `start`, with oracles and hooks attached.
    ///
    /// # Errors
    /// Fails with the condition that timed out.
    pub async fn start_with(
        world: Rc<SimWorld>,
        spec: &SimClusterSpec,
        instruments: SimInstruments,
    ) -> Result<Rc<Self>, WaitTimeout> {
        let simulator_host = world.host("network");
        let net = SimNetwork::new(simulator_host.env().clone());
        net.set_conditions(spec.network_conditions);
        if world.trace().is_detailed() {
            net.trace_frames(Some(world.trace().clone()));
        }
        let model = match spec.consensus {
            Consensus::Raft => None,
            Consensus::Model => Some(new_model_log(&world, &simulator_host, &net)),
        };
        let cluster = Rc::new(Self {
            world,
            net,
            spec: spec.clone(),
            simulator_host,
            model_log: model,
            control_hosts: RefCell::default(),
            workers: RefCell::default(),
            live_hosts: watch::Sender::default(),
            powered_off: Arc::default(),
            instruments,
            n_calls: Arc::default(),
            saved_snapshot: RefCell::default(),
            current_cluster_id: Rc::new(RefCell::new(control::CLUSTER_ID.to_owned())),
        });
        for nth in 1..=spec.n_control.max(1) {
            let name = format!("c{nth}");
            let join_mode = match nth {
                1 => JoinMode::Bootstrap,
                _ => {
                    let token = cluster.create_token(TokenRole::Control, 1).await?;
                    JoinMode::Joined(cluster.join_host(&name, &token).await?)
                }
            };
            let host = Rc::new(SimControlHost::new(&cluster, &name, join_mode));
            cluster.control_hosts.borrow_mut().insert(name.clone(), host.clone());
            host.start().await;
            cluster.wait_until("the host is ready", || host.is_ready()).await?;
        }
        let n_voters = spec.n_control.max(1);
        cluster
            .wait_until("all control hosts are voters", || cluster.n_voters() == n_voters)
            .await?;
        cluster.add_workers(spec.n_workers).await?;
        Ok(cluster)
    }

    async fn add_workers(self: &Rc<Self>, n_workers: usize) -> Result<(), WaitTimeout> {
        let names: Vec<String> = (1..=n_workers).map(|nth| format!("w{nth}")).collect();
        for names in names.chunks(USES_MAX as usize) {
            let token = self.create_token(TokenRole::Worker, names.len() as u32).await?;
            for name in names {
                self.join_host(name, &token).await?;
                let host = Rc::new(SimWorkerHost::new(self, name));
                self.workers.borrow_mut().insert(name.clone(), host.clone());
                host.start();
            }
        }
        // Wait for each node separately and check them all once at the end, since checking a thousand nodes per poll is
        // slow.
        for name in &names {
            self.wait_until(&format!("node {name} is Ready"), || self.node_is_ready(name)).await?;
        }
        let ready = || names.iter().all(|it| self.node_is_ready(it));
        self.wait_until("all nodes are Ready", ready).await
    }

    /// Creates a join token for `n_hosts` hosts.
    async fn create_token(&self, role: TokenRole, n_hosts: u32) -> Result<Token, WaitTimeout> {
        let ca = KeyHash::of(b"the cluster's authority");
        let create = async |leader: &SimControlHost, deadline| {
            leader.records().create_token(ca, (role, TOKEN_TTL, n_hosts), deadline).await
        };
        self.on_leader("a token is created", create).await
    }

    /// Accepts a host into the cluster, as the join handler does.
    async fn join_host(&self, name: &str, token: &Token) -> Result<HostRecord, WaitTimeout> {
        let joining_host = JoiningHost {
            host: HostId::new(name).expect("simulated host names are valid"),
            key_hash: KeyHash::of(name.as_bytes()),
            secret_hash: token.secret_hash(),
            address: control::address_of(name),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: kactor_state::FEATURE_LEVEL_MAX,
            worker_unsupported: None,
        };
        let join = async |leader: &SimControlHost, deadline| {
            leader.records().join(&joining_host, &token.id, &leader.voters(), deadline).await
        };
        self.on_leader(&format!("{name} has joined"), join).await
    }

    /// Runs `operation` on the current leader, retrying until it succeeds.
    async fn on_leader<T>(
        &self,
        description: &str,
        mut operation: impl AsyncFnMut(&SimControlHost, Deadline) -> Result<T, RecordError>,
    ) -> Result<T, WaitTimeout> {
        let mut last_error = "there is no leader".to_owned();
        let give_up_at = self.world.now() + WAIT_TIMEOUT;
        while self.world.now() < give_up_at {
            if let Some(leader) = self.leader() {
                match operation(&leader, leader.deadline(Duration::from_secs(10))).await {
                    Ok(output) => return Ok(output),
                    Err(error) => last_error = error.to_string(),
                }
            }
            self.world.sleep(POLL_INTERVAL).await;
        }
        Err(WaitTimeout {
            description: format!("{description}: {last_error}"),
            waited: WAIT_TIMEOUT,
        })
    }

    pub fn control_hosts(&self) -> Vec<Rc<SimControlHost>> {
        self.control_hosts.borrow().values().cloned().collect()
    }

    pub fn worker_hosts(&self) -> Vec<Rc<SimWorkerHost>> {
        self.workers.borrow().values().cloned().collect()
    }

    pub fn control_host(&self, name: &str) -> Option<Rc<SimControlHost>> {
        self.control_hosts.borrow().get(name).cloned()
    }

    pub fn worker_host(&self, name: &str) -> Option<Rc<SimWorkerHost>> {
        self.workers.borrow().get(name).cloned()
    }

    /// The names of all hosts.
    pub fn host_names(&self) -> Vec<String> {
        let (control, workers) = (self.control_hosts.borrow(), self.workers.borrow());
        control.keys().chain(workers.keys()).cloned().collect()
    }

    /// Returns the control host that is the leader and holds its lease, if any.
    pub fn leader(&self) -> Option<Rc<SimControlHost>> {
        self.control_hosts().into_iter().find(|it| it.is_leader())
    }

    /// Restarts processes that have exited, as a service manager would. Call it periodically.
    pub async fn supervise(&self) {
        for host in self.control_hosts() {
            host.supervise().await;
        }
    }

    /// Returns the most up-to-date control host: the leader, or else the running host with the highest revision.
    pub fn most_up_to_date(&self) -> Option<Rc<SimControlHost>> {
        let up = self.control_hosts().into_iter().filter(|it| it.is_up());
        up.max_by_key(|it| (it.is_leader(), it.store().map(|it| it.revision())))
    }

    fn n_voters(&self) -> usize {
        self.leader().map_or(0, |it| it.voters().len())
    }

    fn node_is_ready(&self, name: &str) -> bool {
        let node = self.leader().and_then(|it| it.object("", "nodes", "", name));
        let conditions = node.as_ref().and_then(|it| it["status"]["conditions"].as_array());
        conditions
            .is_some_and(|it| it.iter().any(|it| it["type"] == "Ready" && it["status"] == "True"))
    }

    /// The names of the control hosts, which a starting worker connects to.
    fn control_names(&self) -> Vec<HostId> {
        self.control_hosts.borrow().values().map(|it| it.id().clone()).collect()
    }

    /// Waits until `condition` is true.
    ///
    /// # Errors
    /// Fails after five minutes of simulated time.
    pub async fn wait_until(
        &self,
        description: &str,
        condition: impl FnMut() -> bool,
    ) -> Result<(), WaitTimeout> {
        self.wait_within(WAIT_TIMEOUT, description, condition).await
    }

    /// Waits up to `timeout` until `condition` is true.
    pub async fn wait_within(
        &self,
        timeout: Duration,
        description: &str,
        mut condition: impl FnMut() -> bool,
    ) -> Result<(), WaitTimeout> {
        let deadline = self.world.now() + timeout;
        while !condition() {
            if self.world.now() >= deadline {
                return Err(WaitTimeout { description: description.to_owned(), waited: timeout });
            }
            self.world.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Creates the model log with its first voter.
fn new_model_log(world: &SimWorld, simulator_host: &SimHost, net: &SimNetwork) -> ModelLog {
    let first = HostId::new("c1").expect("the host name is valid");
    let can_reach = {
        let net = net.clone();
        Arc::new(move |from: &HostId, to: &HostId| net.can_reach(from, to))
    };
    let voters = BTreeMap::from([(FIRST_REPLICA, first)]);
    let (rng, timings) = (world.rng("model log"), ModelTimings::default());
    ModelLog::new(simulator_host.env(), rng, timings, (voters, can_reach))
}

/// The network state shared by all hosts.
#[derive(Clone)]
struct SharedNetwork {
    net: SimNetwork,
    live_hosts: watch::Sender<Arc<BTreeSet<HostId>>>,
    /// The hosts whose kernel is down too.
    powered_off: Arc<Mutex<BTreeSet<HostId>>>,
}

impl SharedNetwork {
    /// Marks the host as attached to or detached from the network.
    fn set_live(&self, host: &HostId, is_live: bool) {
        if is_live {
            self.powered_off.lock().remove(host);
        }
        self.live_hosts.send_modify(|live| {
            let live = Arc::make_mut(live);
            if is_live {
                live.insert(host.clone())
            } else {
                live.remove(host)
            };
        });
    }

    /// Detaches the host without notifying its peers, which detect that by timeout.
    fn leave(&self, host: &HostId) {
        self.net.detach(host);
        self.set_live(host, false);
    }
}

impl SimCluster {
    /// Creates a host's observer. It uses global simulation time, because host clocks drift and events from different
    /// hosts are compared.
    fn observer(&self, host: &SimHost) -> HostObserver {
        let (oracles, calls) = (self.instruments.oracles.clone(), self.n_calls.clone());
        HostObserver::new(oracles, host.name(), self.simulator_host.env().clone(), calls)
    }

    pub(crate) fn hooks(&self) -> &dyn SimHooks {
        &*self.instruments.hooks
    }

    fn network(&self) -> SharedNetwork {
        SharedNetwork {
            net: self.net.clone(),
            live_hosts: self.live_hosts.clone(),
            powered_off: self.powered_off.clone(),
        }
    }
}
