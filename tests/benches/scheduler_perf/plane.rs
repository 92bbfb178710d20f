//! The control plane of one host in this process, on a data directory with real syncs, as the binary puts it together.
//!
//! Only what stands before the API is missing: HTTPS and authentication. Nodes are objects without agents; their pulses
//! are given, so that node lifecycle and Leases cost what they cost.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use kactor_api::{Api, ApiConfig, Caller, Discard, EncryptionKey, Endpoint, Pretended, User};
use kactor_cluster::records::Records;
use kactor_control::outlook::Outlook;
use kactor_control::{ControlPlane, ServedAt, Settings, bootstrap};
use kactor_controllers::cluster_dns::ClusterDns;
use kactor_controllers::node_ipam::CidrRange;
use kactor_protocol::{HostId, Incarnation};
use kactor_replica::applied::SledStore;
use kactor_replica::data_dir::Identity;
use kactor_replica::{NoPeers, Replica, ReplicaConfig, store_actor};
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::{ActorSystem, Delivery, watch};
use kactor_sessions::streams::SessionStreams;
use tempfile::TempDir;

const CLUSTER: &str = "bench";
const SERVICES: &str = "10.96.0.0/16";
/// With room for 32,768 nodes.
const PODS: &str = "10.128.0.0/9";
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// How often nodes are heard of.
const PULSE_EVERY: Duration = Duration::from_secs(10);

pub struct Plane {
    pub api: Api,
    system: ActorSystem,
    /// Names of nodes that are alive.
    alive: Arc<Mutex<Vec<String>>>,
    /// Hosts that are linked: none. It lives as long as those who listen.
    _linked: watch::Sender<Arc<BTreeSet<HostId>>>,
    _folder: TempDir,
}

impl Plane {
    /// Starts everybody on a folder of its own below `within`; returns when the default objects are durable.
    pub async fn start(env: &Env, within: &Path) -> anyhow::Result<Self> {
        let folder =
            tempfile::Builder::new().prefix("kactor-scheduler-perf-").tempdir_in(within)?;
        let host = HostId::new(CLUSTER).expect("a short name is a host's name");
        let system = ActorSystem::new(env.clone(), host.clone(), Incarnation(1), Delivery::Moved);
        let replica = replica(env, folder.path()).await?;
        store_actor::start(&system, &replica).context("starting the store")?;
        let store = replica.store().clone();
        let records = Records::new(store.clone(), CLUSTER.to_owned());
        let api = Api::new(store, env.clone(), config()?).context("setting up the API")?;
        let (linked, live) = watch::channel(Arc::new(BTreeSet::new()));
        let own = api.config().endpoint;
        let served = ServedAt { records, live, host, own };
        let plane = ControlPlane {
            system: system.clone(),
            api: api.clone(),
            members: replica.members(),
            streams: SessionStreams::new(system.clone()),
            served,
            settings: Settings {
                pod_cidr: CidrRange::parse(PODS).expect("the range is a constant"),
                pod_cidr6: None,
                root_ca: "bench".to_owned(),
                cluster_dns: ClusterDns { address: api.config().service_range.dns() },
                before_pass: None,
                sign: None,
                scheduler: Default::default(),
            },
            outlook: Outlook::default(),
        };
        bootstrap(&plane.api, &plane.served).await;
        let sessions = plane.start().context("starting the controllers")?;
        let alive = Arc::new(Mutex::new(Vec::<String>::new()));
        let (names, clock, pulses) = (alive.clone(), env.clone(), sessions.pulses.clone());
        env.spawn(Lane::Links, async move {
            loop {
                let now = clock.monotonic();
                for node in names.lock().unwrap_or_else(PoisonError::into_inner).iter() {
                    pulses.beat(node, now);
                }
                clock.sleep(PULSE_EVERY).await;
            }
        });
        Ok(Self { api, system, alive, _linked: linked, _folder: folder })
    }

    /// These nodes are heard of from now on.
    pub fn keep_alive(&self, nodes: &[String]) {
        self.alive.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(nodes);
    }

    /// Stops the lane of view, controllers and scheduler until the answer is dropped.
    pub fn hold(&self) -> SyncSender<()> {
        let (held, released) = sync_channel(0);
        self.system.env().spawn(Lane::Control, async move {
            let _ = released.recv(); // It blocks, which is the point.
        });
        held
    }

    /// An administrator who has a trace of each request.
    pub fn caller(&self) -> Caller {
        let user = User::authenticated("admin", &["system:masters"]);
        Caller::internal(user, "scheduler-perf", self.system.new_trace())
    }

    /// Ends the actors, the store last.
    pub async fn stop(&self) {
        self.system.stop_all().await;
    }
}

async fn replica(env: &Env, folder: &Path) -> anyhow::Result<Arc<Replica>> {
    let store = folder.join("store");
    std::fs::create_dir_all(&store)?;
    let applied = SledStore::open(&store.join("applied")).context("opening the applied state")?;
    let identity = Identity { cluster: CLUSTER.into(), replica: 1 };
    let config = ReplicaConfig { host: CLUSTER.into(), ..ReplicaConfig::new(identity, store) };
    let replica = Replica::start(env.clone(), config, Box::new(applied), Arc::new(NoPeers)).await;
    Ok(Arc::new(replica.context("starting the replica")?))
}

fn config() -> anyhow::Result<ApiConfig> {
    Ok(ApiConfig {
        service_range: SERVICES.parse().context("the range of Services")?,
        node_ports: 30000..=32767,
        encryption_keys: vec![EncryptionKey { id: 1, secret: [7; 32] }],
        token_keys: vec![rcgen::KeyPair::generate()?.serialize_der()],
        issuer: ISSUER.to_owned(),
        audiences: vec![ISSUER.to_owned()],
        endpoint: Endpoint { address: Ipv4Addr::LOCALHOST.into(), port: 6443 },
        notes: Arc::new(Discard),
        audit: Arc::new(Discard),
        outside: Arc::new(Pretended::default()),
    })
}
