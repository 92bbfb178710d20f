//! A whole cluster in one world: the production actors on simulated hosts, joined by a `Net`.
//!
//! Control hosts run what `kactor up` runs (replica, API, gateway, control plane), workers their agent with a model container
//! runtime. Hosts join as real ones do, by a token and their records; what stands outside of `Env` there, QUIC and TLS, is
//! the `Net` and a stream of memory here. `Consensus` says whether openraft orders the writes, or a model of a log: all else is
//! the same.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kactor_api::Pretended;
use kactor_cluster::admit::Applicant;
use kactor_cluster::host::{FIRST_REPLICA, HostRecord, KeyHash};
use kactor_cluster::records::RecordError;
use kactor_cluster::token::{Token, TokenRole, USES_MAX};
use kactor_protocol::HostId;
use kactor_protocol::time::Deadline;
use kactor_runtime::watch;
use kactor_state::ClusterState;

use crate::driver::Behaviours;
use crate::model_log::{ModelCluster, ModelTimes};
use crate::network::{Net, Path};
use crate::observe::Observer;
use crate::oracle::Witness;
use crate::world::{SimHost, World};

mod applied;
mod client;
mod control;
mod inside;
mod seams;
mod victims;
mod worker;

pub use client::{Answer, Client, ClientError};
pub(crate) use control::ROOT_CA;
pub use control::{ControlHost, Joined};
pub use seams::{Seams, Untouched};
pub use worker::WorkerHost;

/// Longest wait for a cluster to come to what it must come to, in the world's time.
const PATIENCE: Duration = Duration::from_secs(300);
/// Long enough for a thousand hosts.
const TOKEN_TTL: Duration = Duration::from_secs(3600);
/// How often a condition is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Who orders the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consensus {
    /// openraft over the faulty disks, as in production.
    #[default]
    Raft,
    /// A model of a replicated log (`model_log.rs`): about four times as fast, for long runs of what is above the log.
    Model,
}

/// What a cluster is made of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec {
    pub n_control: usize,
    pub n_workers: usize,
    pub consensus: Consensus,
    /// How frames travel while nothing is wrong.
    pub path: Path,
    /// What the containers' programs do.
    pub programs: Behaviours,
}

impl Spec {
    /// So many control hosts and workers on a local network.
    pub fn new(n_control: usize, n_workers: usize) -> Self {
        let (consensus, programs) = (Consensus::default(), Behaviours::default());
        Self { n_control, n_workers, consensus, path: Path::LAN, programs }
    }
}

/// What looks at a cluster, and what stands between it and its world.
#[derive(Clone)]
pub struct Around {
    pub witness: Witness,
    pub seams: Rc<dyn Seams>,
    /// Programs that the API can ask, such as admission webhooks.
    pub outside: Pretended,
}

impl Default for Around {
    fn default() -> Self {
        let outside = Pretended::default();
        Self { witness: Witness::default(), seams: Rc::new(Untouched), outside }
    }
}

/// A wait that was in vain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("after {waited:?} of the world's time still not: {what}")]
pub struct InVain {
    pub what: String,
    pub waited: Duration,
}

/// Hosts by name; each outlives its crashes.
pub struct SimCluster {
    pub world: Rc<World>,
    pub net: Net,
    spec: Spec,
    /// Outlives all crashes: the machines' own time.
    ground: Rc<SimHost>,
    /// Where a model orders the writes.
    model: Option<ModelCluster>,
    control: RefCell<BTreeMap<String, Rc<ControlHost>>>,
    workers: RefCell<BTreeMap<String, Rc<WorkerHost>>>,
    /// Who is attached to the network.
    live: watch::Sender<Arc<BTreeSet<HostId>>>,
    around: Around,
    /// Numbers the calls of all clients of the store.
    n_calls: Arc<AtomicU64>,
    /// What somebody saved last.
    saved: RefCell<Option<ClusterState>>,
    /// Which cluster counts: that of the last restore.
    newest: Rc<RefCell<String>>,
}

impl SimCluster {
    /// Starts the hosts one after the other and returns when all control hosts vote and all nodes are Ready.
    ///
    /// # Errors
    /// The sentence that names what did not come about.
    pub async fn start(world: Rc<World>, spec: &Spec) -> Result<Rc<Self>, InVain> {
        Self::start_in(world, spec, Around::default()).await
    }

    /// As `start`; the witness sees all that becomes of the cluster.
    ///
    /// # Errors
    /// The sentence that names what did not come about.
    pub async fn start_in(
        world: Rc<World>,
        spec: &Spec,
        around: Around,
    ) -> Result<Rc<Self>, InVain> {
        let ground = world.host("network");
        let net = Net::new(ground.env().clone());
        net.set_path(spec.path);
        if world.trace().is_detailed() {
            net.trace_frames(Some(world.trace().clone()));
        }
        let model = match spec.consensus {
            Consensus::Raft => None,
            Consensus::Model => Some(model(&world, &ground, &net)),
        };
        let cluster = Rc::new(Self {
            world,
            net,
            spec: spec.clone(),
            ground,
            model,
            control: RefCell::default(),
            workers: RefCell::default(),
            live: watch::Sender::default(),
            around,
            n_calls: Arc::default(),
            saved: RefCell::default(),
            newest: Rc::new(RefCell::new(control::CLUSTER.to_owned())),
        });
        for nth in 1..=spec.n_control.max(1) {
            let name = format!("c{nth}");
            let joined = match nth {
                1 => Joined::First,
                _ => {
                    let token = cluster.token(TokenRole::Control, 1).await?;
                    Joined::As(cluster.admit(&name, &token).await?)
                }
            };
            let host = Rc::new(ControlHost::new(&cluster, &name, joined));
            cluster.control.borrow_mut().insert(name.clone(), host.clone());
            host.start().await;
            cluster.until("the host serves", || host.serves()).await?;
        }
        let n_voters = spec.n_control.max(1);
        cluster.until("all control hosts vote", || cluster.n_voters() == n_voters).await?;
        cluster.add_workers(spec.n_workers).await?;
        Ok(cluster)
    }

    async fn add_workers(self: &Rc<Self>, n_workers: usize) -> Result<(), InVain> {
        let names: Vec<String> = (1..=n_workers).map(|nth| format!("w{nth}")).collect();
        for names in names.chunks(USES_MAX as usize) {
            let token = self.token(TokenRole::Worker, names.len() as u32).await?;
            for name in names {
                self.admit(name, &token).await?;
                let host = Rc::new(WorkerHost::new(self, name));
                self.workers.borrow_mut().insert(name.clone(), host.clone());
                host.start();
            }
        }
        // Each is looked at until it is Ready, and all once more at the end: with a thousand of them a look takes its time.
        for name in &names {
            self.until(&format!("node {name} is Ready"), || self.node_is_ready(name)).await?;
        }
        let ready = || names.iter().all(|it| self.node_is_ready(it));
        self.until("all nodes are Ready", ready).await
    }

    /// A token that lets in so many hosts.
    async fn token(&self, role: TokenRole, n_hosts: u32) -> Result<Token, InVain> {
        let ca = KeyHash::of(b"the cluster's authority");
        let made = async |leader: &ControlHost, deadline| {
            leader.records().create_token(ca, (role, TOKEN_TTL, n_hosts), deadline).await
        };
        self.by_leader("a token is made", made).await
    }

    /// Lets a host in, as the door does.
    async fn admit(&self, name: &str, token: &Token) -> Result<HostRecord, InVain> {
        let asks = Applicant {
            host: HostId::new(name).expect("hosts of a simulation have short names"),
            key_hash: KeyHash::of(name.as_bytes()),
            secret_hash: token.secret_hash(),
            address: control::address_of(name),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: kactor_state::FEATURE_LEVEL_MAX,
            no_worker: None,
        };
        let let_in = async |leader: &ControlHost, deadline| {
            leader.records().join(&asks, &token.id, &leader.voters(), deadline).await
        };
        self.by_leader(&format!("{name} is let in"), let_in).await
    }

    /// Has the leader do it, whoever that is by then, until it is done.
    async fn by_leader<T>(
        &self,
        what: &str,
        mut done: impl AsyncFnMut(&ControlHost, Deadline) -> Result<T, RecordError>,
    ) -> Result<T, InVain> {
        let mut last = "there is no leader".to_owned();
        let end = self.world.now() + PATIENCE;
        while self.world.now() < end {
            if let Some(leader) = self.leader() {
                match done(&leader, leader.deadline(Duration::from_secs(10))).await {
                    Ok(done) => return Ok(done),
                    Err(error) => last = error.to_string(),
                }
            }
            self.world.sleep(LOOK_EVERY).await;
        }
        Err(InVain { what: format!("{what}: {last}"), waited: PATIENCE })
    }

    pub fn control_hosts(&self) -> Vec<Rc<ControlHost>> {
        self.control.borrow().values().cloned().collect()
    }

    pub fn worker_hosts(&self) -> Vec<Rc<WorkerHost>> {
        self.workers.borrow().values().cloned().collect()
    }

    pub fn control_host(&self, name: &str) -> Option<Rc<ControlHost>> {
        self.control.borrow().get(name).cloned()
    }

    pub fn worker_host(&self, name: &str) -> Option<Rc<WorkerHost>> {
        self.workers.borrow().get(name).cloned()
    }

    /// All hosts of the cluster.
    pub fn host_names(&self) -> Vec<String> {
        let (control, workers) = (self.control.borrow(), self.workers.borrow());
        control.keys().chain(workers.keys()).cloned().collect()
    }

    /// The control host whose leader actors may act, if one's may.
    pub fn leader(&self) -> Option<Rc<ControlHost>> {
        self.control_hosts().into_iter().find(|it| it.leads())
    }

    /// Looks after processes that ended by themselves; called now and then while time goes on.
    pub async fn tend(&self) {
        for host in self.control_hosts() {
            host.tend().await;
        }
    }

    /// The control host that knows most: it leads, or is up and has applied most.
    pub fn best(&self) -> Option<Rc<ControlHost>> {
        let up = self.control_hosts().into_iter().filter(|it| it.is_up());
        up.max_by_key(|it| (it.leads(), it.store().map(|it| it.revision())))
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

    /// The names of the control hosts, as workers begin with them.
    fn control_names(&self) -> Vec<HostId> {
        self.control.borrow().values().map(|it| it.id().clone()).collect()
    }

    /// Waits until it holds.
    ///
    /// # Errors
    /// After five minutes of the world's time.
    pub async fn until(&self, what: &str, holds: impl FnMut() -> bool) -> Result<(), InVain> {
        self.within(PATIENCE, what, holds).await
    }

    /// Waits so long until it holds.
    pub async fn within(
        &self,
        time: Duration,
        what: &str,
        mut holds: impl FnMut() -> bool,
    ) -> Result<(), InVain> {
        let end = self.world.now() + time;
        while !holds() {
            if self.world.now() >= end {
                return Err(InVain { what: what.to_owned(), waited: time });
            }
            self.world.sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}

/// The model log, with its first voter.
fn model(world: &World, ground: &SimHost, net: &Net) -> ModelCluster {
    let first = HostId::new("c1").expect("it is a short name");
    let reaches = {
        let net = net.clone();
        Arc::new(move |from: &HostId, to: &HostId| net.reaches(from, to))
    };
    let voters = BTreeMap::from([(FIRST_REPLICA, first)]);
    let (chance, times) = (world.chance("model log"), ModelTimes::default());
    ModelCluster::new(ground.env(), chance, times, (voters, reaches))
}

/// What all hosts of a cluster share of its network.
#[derive(Clone)]
struct Network {
    net: Net,
    live: watch::Sender<Arc<BTreeSet<HostId>>>,
}

impl Network {
    /// The host is on the network from now on, or off it.
    fn set_live(&self, host: &HostId, is_live: bool) {
        self.live.send_modify(|live| {
            let live = Arc::make_mut(live);
            if is_live {
                live.insert(host.clone())
            } else {
                live.remove(host)
            };
        });
    }

    /// Nobody is told: the others find out by its silence.
    fn leave(&self, host: &HostId) {
        self.net.detach(host);
        self.set_live(host, false);
    }
}

impl SimCluster {
    /// A host's eyes. They see the world's time: hosts' own clocks may drift, and events of several are compared.
    fn observer(&self, host: &SimHost) -> Observer {
        let (witness, calls) = (self.around.witness.clone(), self.n_calls.clone());
        Observer::new(witness, host.name(), self.ground.env().clone(), calls)
    }

    pub(crate) fn seams(&self) -> &dyn Seams {
        &*self.around.seams
    }

    fn network(&self) -> Network {
        Network { net: self.net.clone(), live: self.live.clone() }
    }
}
