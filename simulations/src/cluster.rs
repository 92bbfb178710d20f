//! A complete simulated cluster: the production actors on simulated hosts, connected by a `SimNetwork`.
//!
//! Control hosts run the same components as `kactor up` (Raft replica, API server, control plane). Workers, and control
//! hosts that have a node, run the node agent with a simulated container runtime.
//!
//! Hosts join with a token and a host record, as real ones do. QUIC and
//! TLS, which are outside `Env`, are replaced by the `SimNetwork` and in-memory streams. `Consensus` selects openraft
//! or a simplified model of the replicated log; everything else is identical.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kactor_api::MockEgress;
use kactor_cluster::host::FIRST_REPLICA;
use kactor_cluster::membership_policy::voter_count;
use kactor_protocol::HostId;
use kactor_runtime::watch;
use kactor_sim_volumes::whole_cluster::VolumeModels;
use kactor_snapshots::settings::BackupSetting;
use kactor_state::ClusterState;
use kactor_transport::Validity;
use parking_lot::Mutex;

use crate::ca::SimCa;
use crate::container_runtime::BehaviorRules;
use crate::faults::ActiveFaults;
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
mod links;
mod lookout;
mod manifest_dir;
mod membership;
mod node;
mod roles;
mod situation;
mod snapshot_storage;
mod state_db;
mod webhook;
mod worker;
mod worker_spec;

pub use client::{SimApiClient, SimApiResponse, SimClientError, SimUser};
pub(crate) use control::ROOT_CA;
pub use control::SimControlHost;
pub use hooks::{NoHooks, SimHooks};
pub use manifest_dir::SimManifestDir;
pub(crate) use snapshot_storage::SNAPSHOT_INTERVAL;
pub use snapshot_storage::{BucketFault, SimBucket};
pub(crate) use webhook::{WEBHOOK_NAME, webhook_manifest};
pub use worker::SimWorkerHost;
pub use worker_spec::WorkerSpec;

/// Maximum simulated time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Short, so that a run of a few minutes renews the certificates.
const SHORT_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(270);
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
    /// Whether the control hosts run pods too, as they do by default in a real cluster.
    pub has_control_nodes: bool,
    /// Of every node.
    pub workers: WorkerSpec,
    pub consensus: Consensus,
    /// The network conditions when no fault is active.
    pub network_conditions: NetworkConditions,
    /// How containers behave.
    pub container_behavior: BehaviorRules,
    /// As with `--failover fast`.
    pub has_fast_failover: bool,
    /// Of the hosts' certificates.
    pub certificate_lifetime: Duration,
    /// The hosts that support one feature level less, until they are upgraded.
    pub outdated_hosts: BTreeSet<String>,
}

impl SimClusterSpec {
    /// A cluster with the given numbers of control hosts and workers on a LAN.
    pub fn new(n_control: usize, n_workers: usize) -> Self {
        let (consensus, containers) = (Consensus::default(), BehaviorRules::default());
        Self {
            n_control,
            n_workers,
            has_control_nodes: false,
            workers: WorkerSpec::default(),
            consensus,
            network_conditions: NetworkConditions::LAN,
            container_behavior: containers,
            has_fast_failover: false,
            certificate_lifetime: SHORT_CERTIFICATE_LIFETIME,
            outdated_hosts: BTreeSet::new(),
        }
    }

    fn feature_level_of(&self, host: &str) -> u32 {
        kactor_state::FEATURE_LEVEL_MAX - u32::from(self.outdated_hosts.contains(host))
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
    certificates: Arc<Mutex<BTreeMap<HostId, Validity>>>,
    active_faults: Arc<Mutex<ActiveFaults>>,
    /// The hosts whose orderly shutdown is in progress.
    shutting_down: Arc<Mutex<BTreeSet<String>>>,
    n_nodes: Cell<usize>,
    pub volumes: VolumeModels,
    instruments: SimInstruments,
    /// Generates the IDs of the requests of all store clients.
    n_calls: Arc<AtomicU64>,
    /// The last saved snapshot.
    saved_snapshot: RefCell<Option<ClusterState>>,
    /// The ID of the current cluster, which changes with each restore.
    current_cluster_id: Rc<RefCell<String>>,
}

impl SimCluster {
    /// Starts the hosts in order and waits until the voters are chosen and all nodes are Ready.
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
            volumes: VolumeModels::new(&world, simulator_host.env(), snapshot_storage::schedule()),
            world,
            net,
            spec: spec.clone(),
            simulator_host,
            model_log: model,
            control_hosts: RefCell::default(),
            workers: RefCell::default(),
            live_hosts: watch::Sender::default(),
            powered_off: Arc::default(),
            certificates: Arc::default(),
            active_faults: Arc::default(),
            shutting_down: Arc::default(),
            n_nodes: Cell::default(),
            instruments,
            n_calls: Arc::default(),
            saved_snapshot: RefCell::default(),
            current_cluster_id: Rc::new(RefCell::new(control::CLUSTER_ID.to_owned())),
        });
        for nth in 1..=spec.n_control.max(1) {
            cluster.add_control_host(&format!("c{nth}")).await?;
        }
        let n_voters = voter_count(spec.n_control);
        cluster.wait_until("the voters are chosen", || cluster.n_voters() == n_voters).await?;
        let workers: Vec<String> = (1..=spec.n_workers).map(|nth| format!("w{nth}")).collect();
        cluster.add_workers(&workers).await?;
        cluster.wait_for_nodes(&cluster.node_names()).await?;
        Ok(cluster)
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

    /// The names of the hosts that run pods.
    pub fn node_names(&self) -> Vec<String> {
        let mut names = self.host_names();
        names.retain(|name| self.control_host(name).is_none_or(|it| it.runtime().is_some()));
        names
    }

    pub(crate) fn has_active_faults(&self) -> bool {
        self.active_faults.lock().n_faults > 0
    }

    /// See [`ActiveFaults::step_delay`].
    pub(crate) fn step_delay(&self) -> Duration {
        self.active_faults.lock().step_delay()
    }

    /// The time at which the cluster resumes, if it is suspended.
    pub(crate) fn suspended_until(&self) -> Option<Duration> {
        self.active_faults.lock().suspended_until
    }

    /// The hosts of the voters, as far as a running control host knows. Otherwise all control hosts.
    pub(crate) fn voter_hosts(&self) -> BTreeSet<HostId> {
        let members = self.most_up_to_date().and_then(|it| it.members()).map(|it| it.state());
        let voters = members.iter().flat_map(|members| {
            members.voters.iter().flatten().filter_map(|it| members.hosts.get(it).cloned())
        });
        let voters: BTreeSet<HostId> = voters.collect();
        if voters.is_empty() { self.control_names().into_iter().collect() } else { voters }
    }

    /// Returns the control host that is the leader and holds its lease, if any.
    pub fn leader(&self) -> Option<Rc<SimControlHost>> {
        self.control_hosts().into_iter().find(|it| it.is_leader())
    }

    /// Restarts processes that have exited, as a service manager would. Call it periodically.
    pub async fn supervise(&self) {
        let (is_bucket_down, leader) = (self.active_faults.lock().is_bucket_down, self.leader());
        self.volumes.set_faults(is_bucket_down, |host| {
            let host = HostId::new(host).expect("simulated host names are valid");
            leader.as_ref().is_some_and(|it| self.net.is_partitioned(it.id(), &host))
        });
        for host in self.control_hosts() {
            host.supervise().await;
        }
        self.restart_in_new_roles().await;
    }

    /// Returns the most up-to-date control host: the leader, or else the running host with the highest revision.
    pub fn most_up_to_date(&self) -> Option<Rc<SimControlHost>> {
        let up = self.control_hosts().into_iter().filter(|it| it.is_up());
        up.max_by_key(|it| {
            (it.is_leader(), !it.host().is_paused(), it.store().map(|it| it.revision()))
        })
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
    /// Every host of the cluster has one.
    certificates: Arc<Mutex<BTreeMap<HostId, Validity>>>,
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
            certificates: self.certificates.clone(),
        }
    }
}
