//! Two control hosts that share one store, and workers with simulated pods, connected by a `SimNetwork`.
//!
//! The store uses an in-memory log, so these tests cover nodes and sessions, not consensus: both control hosts always
//! see the same state. The `leader` argument of `WorkerCluster::start_control_host` selects the leader.
//!
//! A session is a node's channel to one control host, which carries its API requests, watches and heartbeats.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kactor_agent::NodeConfig;
use kactor_agent::downward::NodeValues;
use kactor_agent::node_object::MachineInfo;
use kactor_agent::ports::{Duplex, KubeletConnector};
use kactor_agent::start::{NodeBackends, NodeSetup, start_node, start_session_client};
use kactor_agent::streams_actor::StreamRoutes;
use kactor_api::{
    Api, Body, Caller, Operation, Options, PatchType, Request, Resource, Status, User,
};
use kactor_drivers::driver::Driver;
use kactor_drivers::hollow::HollowDriver;
use kactor_json::{Value, json};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::message::PeerRole;
use kactor_protocol::node::{Heartbeats, OpenSession, StreamCredit, StreamData, StreamEnded};
use kactor_protocol::{ActorName, Deadline, HostId, Incarnation, TraceId};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::{ActorSystem, ChildSpec, LocalDelivery, watch};
use kactor_sessions::heartbeats::HeartbeatTracker;
use kactor_sessions::heartbeats_actor::{self, HeartbeatsActor};
use kactor_sessions::internal_calls::InternalCallSlot;
use kactor_sessions::lease_actor::LeaseActor;
use kactor_sessions::node_cache_actor;
use kactor_sessions::policy_watch::PolicyPublisher;
use kactor_sessions::session_actor::SessionContext;
use kactor_sessions::sessions_actor::{self, SessionsActor};
use kactor_sessions::streams::{STREAMS_MAILBOX_CAPACITY, SessionStreams};
use kactor_sessions::streams_actor::{self, StreamsActor};
use kactor_simulations::{SimNetwork, SimWorld};
use kactor_store::{LeadershipState, Store};
use kactor_streams::node_streams::{ContainerTarget, LogRequest, LogStreamFilter, PodTarget};

/// How long a test waits for a condition, in virtual time.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

pub struct WorkerCluster {
    pub world: Rc<SimWorld>,
    pub net: SimNetwork,
    pub api: Api,
    pub control_hosts: watch::Sender<Vec<HostId>>,
}

pub struct ControlHost {
    pub system: ActorSystem,
    pub streams: SessionStreams,
    pub heartbeats: HeartbeatTracker,
    pub internal_calls: InternalCallSlot,
}

/// One run of a worker's process.
pub struct Worker {
    pub system: ActorSystem,
    pub driver: Arc<HollowDriver>,
}

/// These tests do not use the kubelet API.
struct NoKubeletApi;

impl KubeletConnector for NoKubeletApi {
    fn connect(&self) -> Box<dyn Duplex> {
        Box::new(tokio::io::duplex(1).0)
    }
}

/// Runs a scenario in a cluster that lists `c1` and `c2` as its control hosts and has no workers yet.
pub fn run<F>(seed: u64, scenario: impl FnOnce(Rc<WorkerCluster>) -> F)
where
    F: Future<Output = ()>,
{
    SimWorld::run(seed, |world| async move {
        let env = world.host("simulator").env().clone();
        let store = Store::in_memory(env.clone());
        let cluster = Rc::new(WorkerCluster {
            net: SimNetwork::new(env.clone()),
            world,
            api: api(&env, &store),
            control_hosts: watch::Sender::new(vec![host("c1"), host("c2")]),
        });
        let deadline = Deadline::after(env.monotonic(), WAIT_TIMEOUT);
        cluster.api.bootstrap(deadline).await.unwrap();
        cluster.create("serviceaccounts", "", json!({"metadata": {"name": "default"}})).await;
        scenario(cluster).await;
    });
}

fn api(env: &Env, store: &Store) -> Api {
    let config = kactor_test_support::api::config();
    Api::new(store.clone(), env.clone(), config).unwrap()
}

impl WorkerCluster {
    pub fn start_actor_system(&self, name: &str, boot_id: u64, role: PeerRole) -> ActorSystem {
        let env = self.world.host(name).env().clone();
        let transport = self.net.transport(&host(name));
        let system = ActorSystem::with_transport(
            env,
            host(name),
            Incarnation(boot_id),
            LocalDelivery::ByValue,
            transport,
        );
        self.net.attach(&system, &[role]);
        system
    }

    /// Starts a control host that follows `leader`, or is the leader if that is `None`.
    pub fn start_control_host(&self, name: &str, leader: Option<&str>) -> ControlHost {
        let system = self.start_actor_system(name, 1, PeerRole::Control);
        let env = system.env().clone();
        let api = api(&env, self.api.store());
        let (streams, heartbeats) =
            (SessionStreams::new(system.clone()), HeartbeatTracker::default());
        let child = ChildSpec::new(streams_actor::NAME, Executor::Control)
            .with_mailbox_capacity(STREAMS_MAILBOX_CAPACITY);
        let actor = {
            let streams = streams.clone();
            system.start(child, move || StreamsActor::new(streams.clone())).unwrap()
        };
        actor
            .accept_remote_tells::<StreamData>()
            .accept_remote_tells::<StreamCredit>()
            .accept_remote_tells::<StreamEnded>();
        let child = ChildSpec::new(sessions_actor::NAME, Executor::Control);
        let internal_calls = InternalCallSlot::default();
        let sessions = {
            let node_cache = node_cache_actor::start(&system, &api).unwrap();
            let (api, heartbeats, policies) =
                (api.clone(), heartbeats.clone(), PolicyPublisher::default());
            let context = SessionContext {
                api,
                heartbeats,
                node_cache,
                policies,
                internal_calls: internal_calls.clone(),
                has_quorum: Default::default(),
                write_limits: Default::default(),
            };
            let system = system.clone();
            move || SessionsActor::new(system.clone(), context.clone())
        };
        system.start(child, sessions).unwrap().accept_remote_asks::<OpenSession>();
        // This store is only used to check leadership.
        let leadership_store = Store::in_memory(env);
        let leader = leader.map(host);
        if leader.is_some() {
            leadership_store.shared_state().set_leadership(LeadershipState::default());
        } else {
            let api = api.clone();
            let heartbeats = heartbeats.clone();
            let child = ChildSpec::new("node-leases", Executor::Control);
            system.start(child, move || LeaseActor::new(api.clone(), heartbeats.clone())).unwrap();
        }
        let new_heartbeats_actor = {
            let (system, heartbeats) = (system.clone(), heartbeats.clone());
            move || {
                let leader = leader.clone();
                let leader = Arc::new(move || leader.clone());
                HeartbeatsActor::new(
                    system.clone(),
                    leadership_store.clone(),
                    leader,
                    heartbeats.clone(),
                )
            }
        };
        let child = ChildSpec::new(heartbeats_actor::NAME, Executor::Control);
        system.start(child, new_heartbeats_actor).unwrap().accept_remote_asks::<Heartbeats>();
        ControlHost { system, streams, heartbeats, internal_calls }
    }

    /// Starts a worker that knows both control hosts. `boot_id` counts its starts.
    pub fn start_worker(&self, name: &str, boot_id: u64) -> Worker {
        let system = self.start_actor_system(name, boot_id, PeerRole::Worker);
        let session =
            start_session_client(&system, Incarnation(boot_id), self.control_hosts.subscribe())
                .unwrap();
        let driver = Arc::new(HollowDriver::new(system.env().clone()));
        let dependencies = NodeBackends::with_hollow_driver(driver.clone());
        let setup = NodeSetup {
            name_suffix: None,
            deps: dependencies.agent_dependencies(system.env(), session.clone(), node_config(name)),
            machine_info: Arc::new(machine_info(name)),
            network: dependencies.network,
            dialer: dependencies.dialer,
            kubelet: Arc::new(NoKubeletApi),
            session,
            routes: StreamRoutes { system: system.clone(), local: None },
        };
        start_node(&system, setup).unwrap();
        Worker { system, driver }
    }

    /// Starts a worker, assigns it a pod CIDR, and waits until its Node is Ready.
    pub async fn start_ready_worker(self: &Rc<Self>, name: &str) -> Worker {
        let worker = self.start_worker(name, 1);
        self.wait_until("the node is registered", || self.get("nodes", name).is_some()).await;
        let cidr = json!({"spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]}});
        self.patch("nodes", name, cidr).await;
        self.wait_until("the node is Ready", || self.node_is_ready(name)).await;
        worker
    }

    fn node_is_ready(&self, name: &str) -> bool {
        let node = self.get("nodes", name).unwrap_or_default();
        let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions.iter().any(|it| it["type"] == "Ready" && it["status"] == "True")
    }

    pub async fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let started_at = self.world.now();
        while !condition() {
            assert!(
                self.world.now() - started_at < WAIT_TIMEOUT,
                "timed out waiting until {description}"
            );
            self.world.sleep(Duration::from_millis(10)).await;
        }
    }

    fn request(&self, operation: Operation, resource: Resource, body: Option<Value>) -> Request {
        Request {
            caller: Caller::internal(User::api_server(), "test", TraceId(7)),
            resource,
            operation,
            options: Options::default(),
            body: body.map(Body::Json),
            deadline: Deadline::after(self.api.env().monotonic(), WAIT_TIMEOUT),
        }
    }

    async fn send(&self, request: Request) -> Result<Value, Status> {
        self.api.handle(request).await.map(|it| it.object.to_json())
    }

    pub async fn create(&self, resource: &str, name: &str, body: Value) {
        let resource = default_resource(resource, name);
        self.send(self.request(Operation::Create, resource, Some(body))).await.unwrap();
    }

    async fn patch(&self, resource: &str, name: &str, body: Value) {
        let operation = Operation::Patch(PatchType::Merge);
        let request = self.request(operation, default_resource(resource, name), Some(body));
        self.send(request).await.unwrap();
    }

    pub async fn delete(&self, resource: &str, name: &str) {
        let request = self.request(Operation::Delete, default_resource(resource, name), None);
        self.send(request).await.unwrap();
    }

    /// Returns the stored object.
    pub fn get(&self, resource: &str, name: &str) -> Option<Value> {
        let namespace = if resource == "nodes" { "" } else { "default" };
        let key = kactor_protocol::store::Key::new("", resource, namespace, name).unwrap();
        let stored = self.api.store().get(&key)?;
        serde_json::from_slice(&stored.value.body).ok()
    }

    pub async fn create_pod(&self, name: &str, node: &str) {
        let pod = json!({
            "metadata": {"name": name},
            "spec": {
                "nodeName": node, "automountServiceAccountToken": false,
                "terminationGracePeriodSeconds": 1,
                "containers": [{"name": "a", "image": "busybox"}],
            },
        });
        self.create("pods", "", pod).await;
    }

    pub fn is_pod_running(&self, name: &str) -> bool {
        self.get("pods", name).is_some_and(|it| it["status"]["phase"] == "Running")
    }
}

fn default_resource(resource: &str, name: &str) -> Resource {
    let resource = match resource {
        "nodes" => Resource::new("", "v1", "nodes"),
        other => Resource::new("", "v1", other).in_namespace("default"),
    };
    if name.is_empty() { resource } else { resource.named(name) }
}

pub fn node_config(name: &str) -> NodeConfig {
    NodeConfig {
        node_name: name.to_owned(),
        cluster_domain: "cluster.local".to_owned(),
        pod_logs_dir: "/var/log/pods".into(),
        host_resolver: Default::default(),
        node_values: NodeValues {
            node_name: name.to_owned(),
            allocatable_cpu_milli: 4000,
            allocatable_memory_bytes: 4 << 30,
            ..NodeValues::default()
        },
        memory_bytes: 4 << 30,
    }
}

fn machine_info(name: &str) -> MachineInfo {
    let text = str::to_owned;
    MachineInfo {
        hostname: text(name),
        addresses: vec![text("192.0.2.9")],
        cpus: 4,
        memory_bytes: 4 << 30,
        swap_bytes: 0,
        disk_bytes: 64 << 30,
        machine_id: text("m"),
        boot_id: text("b"),
        kernel_version: text("6.0"),
        os_image: text("Simulated"),
        architecture: text("amd64"),
        runtime_version: text("hollow://0"),
        kubelet_version: text(kactor_model::version::GIT_VERSION),
        kubelet_port: 10250,
        serves_dns: false,
        tests_paths: false,
        eviction_memory_bytes: None,
        huge_pages: Default::default(),
        is_in_user_namespace: false,
    }
}

impl Worker {
    pub async fn n_sandboxes(&self) -> usize {
        self.driver.list().await.unwrap().len()
    }
}

/// Returns an actor's inspection state, or `Null` if it is not running.
pub async fn state_of(system: &ActorSystem, actor: &str) -> Value {
    let actor = ActorName::new(actor).unwrap();
    match system.query(InspectionQuery::Inspect { actor }).await {
        InspectionReply::Inspect { report } => {
            report.state.map_or(Value::Null, |it| serde_json::from_str(&it).unwrap())
        }
        _ => Value::Null,
    }
}

pub fn log_request(node: &str, pod: &str, follow: bool) -> LogRequest {
    let pod = PodTarget {
        node: node.to_owned(),
        namespace: "default".to_owned(),
        pod: pod.to_owned(),
        uid: String::new(),
    };
    LogRequest {
        target: ContainerTarget { pod, container: "a".to_owned() },
        follow,
        previous: false,
        timestamps: false,
        since_ms: None,
        tail_lines: None,
        limit_bytes: None,
        lines: LogStreamFilter::default(),
    }
}
