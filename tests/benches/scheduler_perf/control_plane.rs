//! A single-host control plane in this process, assembled as in the binary, on a data directory with real fsyncs.
//!
//! Only HTTPS and authentication are missing. Nodes are API objects without agents; their heartbeats are injected, so
//! node lifecycle and Leases have their real cost.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::Context;
use kactor_api::{Api, ApiConfig, Caller, EncryptionKey, Endpoint, MockEgress, NullSink, User};
use kactor_cluster::records::ClusterRecords;
use kactor_control::what_if::ControlPlaneObserver;
use kactor_control::{ApiEndpoints, ControlPlane, ControlPlaneSettings, bootstrap};
use kactor_controllers::cluster_dns::ClusterDnsController;
use kactor_controllers::node_ipam::CidrRange;
use kactor_protocol::{HostId, Incarnation};
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::FileStateDb;
use kactor_replica::{NoPeers, Replica, ReplicaConfig, store_actor};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::{ActorSystem, LocalDelivery, watch};
use kactor_sessions::streams::SessionStreams;
use parking_lot::Mutex;
use tempfile::TempDir;

const CLUSTER: &str = "bench";
const SERVICE_CIDR: &str = "10.96.0.0/16";
/// Large enough for 32,768 nodes.
const POD_CIDR: &str = "10.128.0.0/9";
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// The interval of the injected node heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

pub struct InProcessControlPlane {
    pub api: Api,
    system: ActorSystem,
    /// Names of nodes that are alive.
    alive_nodes: Arc<Mutex<Vec<String>>>,
    /// The set of connected hosts, which is empty. The sender must outlive its receivers.
    _connected_hosts: watch::Sender<Arc<BTreeSet<HostId>>>,
    _dir: TempDir,
}

impl InProcessControlPlane {
    /// Starts all components in a new directory under `parent`, and returns once the default objects are durable.
    pub async fn start(env: &Env, parent: &Path) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("kactor-scheduler-perf-").tempdir_in(parent)?;
        let host = HostId::new(CLUSTER).expect("the constant is a valid host name");
        let system =
            ActorSystem::new(env.clone(), host.clone(), Incarnation(1), LocalDelivery::ByValue);
        let replica = replica(env, dir.path()).await?;
        store_actor::start(&system, &replica).context("starting the store")?;
        let store = replica.store().clone();
        let records = ClusterRecords::new(store.clone(), CLUSTER.to_owned());
        let api = Api::new(store, env.clone(), config()?).context("setting up the API")?;
        let (connected_hosts, connected_hosts_receiver) = watch::channel(Arc::new(BTreeSet::new()));
        let endpoint = api.config().endpoint;
        let api_endpoints = ApiEndpoints {
            records,
            connected_hosts: connected_hosts_receiver,
            host,
            local: endpoint,
        };
        let plane = ControlPlane {
            system: system.clone(),
            api: api.clone(),
            members: replica.members(),
            streams: SessionStreams::new(system.clone()),
            endpoints: api_endpoints,
            settings: ControlPlaneSettings {
                pod_cidr: CidrRange::parse(POD_CIDR).expect("the range is a constant"),
                pod_cidr6: None,
                root_ca: "bench".into(),
                cluster_dns: ClusterDnsController { address: api.config().service_range.dns() },
                before_reconcile: None,
                sign: None,
                host_time_zone: kactor_controllers::cronjob::HostTimeZone::default(),
                scheduler: Default::default(),
            },
            observer: ControlPlaneObserver::default(),
        };
        bootstrap(&plane.api, &plane.endpoints).await;
        let sessions = plane.start().context("starting the controllers")?;
        let alive_nodes = Arc::new(Mutex::new(Vec::<String>::new()));
        let (names, heartbeat_env, heartbeats) =
            (alive_nodes.clone(), env.clone(), sessions.heartbeats.clone());
        env.spawn(Executor::Node, async move {
            loop {
                let now = heartbeat_env.monotonic();
                for node in names.lock().iter() {
                    heartbeats.record(node, now);
                }
                heartbeat_env.sleep(HEARTBEAT_INTERVAL).await;
            }
        });
        Ok(Self { api, system, alive_nodes, _connected_hosts: connected_hosts, _dir: dir })
    }

    /// Sends heartbeats for these nodes from now on.
    pub fn keep_alive(&self, nodes: &[String]) {
        self.alive_nodes.lock().extend_from_slice(nodes);
    }

    /// Blocks the executor of the cache, controllers and scheduler until the returned sender is dropped.
    pub fn pause(&self) -> SyncSender<()> {
        let (guard, released) = sync_channel(0);
        self.system.env().spawn(Executor::Control, async move {
            let _ = released.recv(); // Blocks the thread on purpose.
        });
        guard
    }

    /// Returns an admin caller with a new trace.
    pub fn caller(&self) -> Caller {
        let user = User::authenticated("admin", &["system:masters"]);
        Caller::internal(user, "scheduler-perf", self.system.new_trace())
    }

    /// Stops the actors, the store last.
    pub async fn stop(&self) {
        self.system.stop_all().await;
    }
}

async fn replica(env: &Env, dir: &Path) -> anyhow::Result<Arc<Replica>> {
    let store = dir.join("store");
    std::fs::create_dir_all(&store)?;
    let database =
        FileStateDb::open(&store.join("applied")).context("opening the state machine database")?;
    let identity = ReplicaIdentity { cluster: CLUSTER.into(), replica: 1 };
    let config = ReplicaConfig { host: CLUSTER.into(), ..ReplicaConfig::new(identity, store) };
    let replica = Replica::start(env.clone(), config, Box::new(database), Arc::new(NoPeers)).await;
    Ok(Arc::new(replica.context("starting the replica")?))
}

fn config() -> anyhow::Result<ApiConfig> {
    Ok(ApiConfig {
        service_range: SERVICE_CIDR.parse().context("parsing the Service CIDR")?,
        node_ports: 30000..=32767,
        encryption_keys: vec![EncryptionKey { id: 1, secret: [7; 32] }],
        token_keys: vec![
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der(),
        ],
        issuer: ISSUER.to_owned(),
        audiences: vec![ISSUER.to_owned()],
        endpoint: Endpoint { address: Ipv4Addr::LOCALHOST.into(), port: 6443 },
        activity: Arc::new(NullSink),
        audit: Arc::new(NullSink),
        egress: Arc::new(MockEgress::default()),
    })
}
