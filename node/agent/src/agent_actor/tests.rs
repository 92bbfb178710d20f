//! Tests of the agent and pod actors, with simulated pods and a fake control plane that records requests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use async_trait::async_trait;
use kactor_drivers::hollow::HollowDriver;
use kactor_drivers::{ContainerState, Driver, SandboxId};
use kactor_interfaces::{ControlPlaneClient, ProbeCounts, TerminationCounts};
use kactor_pod::downward::NodeValues;
use kactor_protocol::node::BatchKind;
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError};
use kactor_protocol::{HostId, Incarnation, Revision};
use kactor_runtime::LocalDelivery;
use kactor_runtime::env::{self, Env};
use kactor_sim_world::SimWorld;
use parking_lot::Mutex;

use super::*;
use crate::kubelet_config::KubeletConfig;
use crate::node::node_config::NodeConfig;
use crate::start::{AGENT, NodeBackends};

mod cpu_manager;
mod image_changes;
mod memory;
mod node_shutdown;
mod node_status;
mod pending_admission;
mod pods_api;
mod policy_watch;
mod probes;
mod problem_conditions;
mod references;
mod restart_all;
mod restart_backoff;
mod start_limiter;
mod status_writes;
mod terminations;

/// Accepts and records every write. `writes` holds each body under the object's name, or under its resource if it has
/// no name yet. Requests block while a test holds the write lock of `request_gate`. A GET of the node returns
/// `node_object`.
#[derive(Default)]
struct FakeControlPlane {
    writes: Mutex<Vec<(String, Value)>>,
    watches: Mutex<Vec<NodeWatchKind>>,
    request_gate: tokio::sync::RwLock<()>,
    node_object: Mutex<Value>,
    /// What a GET of any Secret returns.
    secret: Mutex<Value>,
    n_secret_reads: AtomicU64,
    /// The `resourceVersion` in the replies to writes.
    reply_revision: AtomicU64,
    /// Makes the next write to a pod panic, which fails the actor that sent it.
    panics_once: AtomicBool,
    /// While this is set, requests for pods fail with 503.
    fails_pod_requests: AtomicBool,
}

#[async_trait]
impl ControlPlaneClient for FakeControlPlane {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        let _guard = self.request_gate.read().await;
        if call.verb == ApiVerb::Get && call.target.resource == "nodes" {
            return Ok(ApiReply { code: 200, body: self.node_object.lock().to_string().into() });
        }
        if call.target.resource == "secrets" {
            self.n_secret_reads.fetch_add(1, Ordering::Relaxed);
            return Ok(ApiReply { code: 200, body: self.secret.lock().to_string().into() });
        }
        if call.target.resource == "pods" && self.fails_pod_requests.load(Ordering::Relaxed) {
            return Ok(ApiReply { code: 503, body: Bytes::new() });
        }
        let panics =
            call.target.resource == "pods" && self.panics_once.swap(false, Ordering::Relaxed);
        assert!(!panics, "injected failure");
        let body = serde_json::from_slice(&call.body).unwrap_or_default();
        self.writes.lock().push((call.target.name.unwrap_or(call.target.resource), body));
        let revision = self.reply_revision.load(Ordering::Relaxed).to_string();
        let object = json!({ "metadata": { "resourceVersion": revision } });
        Ok(ApiReply { code: 200, body: object.to_string().into() })
    }
}

#[async_trait]
impl SessionClient for FakeControlPlane {
    async fn start_watch(
        &self,
        request: StartNodeWatch,
    ) -> Result<StartNodeWatchReply, NoResponseError> {
        self.watches.lock().push(request.watch);
        Ok(StartNodeWatchReply::Relist)
    }

    async fn call_backups(&self, _: BackupCall) -> Result<BackupReply, NodeCallError> {
        Err(NodeCallError::NotServed)
    }

    fn host(&self) -> Option<HostId> {
        None
    }

    async fn send_heartbeat(&self, _: Heartbeat) {}
}

/// A running agent for the node named `n`.
struct TestNode {
    env: Env,
    system: ActorSystem,
    agent: ActorRef<AgentActor>,
    runtime: Arc<HollowDriver>,
    api: Arc<FakeControlPlane>,
    terminations: Arc<TerminationCounts>,
    probes: Arc<ProbeCounts>,
    restore_epoch: u64,
    revision: u64,
}

/// Runs a test with its own `Env` and a hollow container runtime.
fn with_hollow_runtime(test: impl AsyncFnOnce(Env, Arc<HollowDriver>)) {
    let host_runtime = env::HostRuntime::start();
    let runtime = Arc::new(HollowDriver::new(host_runtime.env().clone()));
    runtime.set_pod_cidr("10.9.8.0/24").unwrap();
    host_runtime.block_on(test(host_runtime.env().clone(), runtime)).unwrap();
}

/// Like `with_hollow_runtime`, on one thread and with a virtual clock.
fn with_simulated_time(test: impl AsyncFnOnce(Env, Arc<HollowDriver>)) {
    SimWorld::run(1, async |world| {
        let env = world.host("n").env().clone();
        let runtime = Arc::new(HollowDriver::new(env.clone()));
        runtime.set_pod_cidr("10.9.8.0/24").unwrap();
        test(env, runtime).await;
    });
}

/// Builds a pod with one container, `main`, from extra container and spec fields.
fn pod(name: &str, mut container: Value, mut spec: Value) -> Value {
    (container["name"], container["image"]) = (json!("main"), json!("i"));
    spec["containers"] = json!([container]);
    json!({ "metadata": { "namespace": "d", "name": name, "uid": name }, "spec": spec })
}

impl TestNode {
    /// Starts a node whose initial pod list is `pods`.
    async fn start(
        env: &Env,
        runtime: &Arc<HollowDriver>,
        kubelet_config: KubeletConfig,
        pods: &[Value],
    ) -> Self {
        Self::start_unsynced(env, runtime, kubelet_config).with_initial_pods(pods).await
    }

    /// Sends the initial lists of the Node and its pods.
    async fn with_initial_pods(mut self, pods: &[Value]) -> Self {
        let node_object = json!({ "metadata": { "name": "n", "uid": "n" }, "spec": { "podCIDR": "10.9.8.0/24" } });
        for (watch_kind, objects) in
            [(NodeWatchKind::Nodes, &[node_object][..]), (NodeWatchKind::Pods, pods)]
        {
            self.send_watch_batch(watch_kind, BatchKind::Relist, objects).await;
            self.send_watch_batch(watch_kind, BatchKind::Complete, &[]).await;
        }
        self
    }

    /// Starts a node that has not received any watch batch yet.
    fn start_unsynced(
        env: &Env,
        runtime: &Arc<HollowDriver>,
        kubelet_config: KubeletConfig,
    ) -> Self {
        let backends = NodeBackends::with_hollow_driver(runtime.clone());
        Self::start_with_backends(env, runtime, kubelet_config, backends)
    }

    fn start_with_backends(
        env: &Env,
        runtime: &Arc<HollowDriver>,
        kubelet_config: KubeletConfig,
        backends: NodeBackends,
    ) -> Self {
        let name = HostId::new("n").unwrap();
        let system = ActorSystem::new(env.clone(), name, Incarnation(1), LocalDelivery::ByValue);
        let node_values = NodeValues {
            allocatable_cpu_milli: 64_000,
            allocatable_memory_bytes: 1 << 40,
            ..NodeValues::default()
        };
        let config = NodeConfig {
            node_name: "n".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            pod_logs_dir: "/nonexistent/logs".into(),
            host_resolver: Default::default(),
            node_values,
            memory_bytes: 1 << 40,
        };
        let api = Arc::new(FakeControlPlane::default());
        let deps = AgentDependencies {
            kubelet_config: Arc::new(kubelet_config),
            ..backends.agent_dependencies(env, api.clone(), config)
        };
        let terminations = deps.termination_counts.clone();
        let probes = deps.probe_counts.clone();
        let (identity, session) = ((system.clone(), AGENT.to_owned()), api.clone());
        let machine_info =
            Arc::new(MachineInfo { cpus: 12, serves_dns: true, ..MachineInfo::default() });
        let factory = move || {
            let network = backends.network.clone();
            AgentActor::new(
                deps.clone(),
                identity.clone(),
                session.clone(),
                network,
                machine_info.clone(),
            )
        };
        let agent = system
            .start(ChildSpec::new(AGENT, Executor::Node).with_mailbox_capacity(64), factory)
            .unwrap();
        let (env, runtime) = (env.clone(), runtime.clone());
        Self {
            env,
            system,
            agent,
            runtime,
            api,
            terminations,
            probes,
            restore_epoch: 1,
            revision: 0,
        }
    }

    async fn send_watch_batch(
        &mut self,
        watch_kind: NodeWatchKind,
        kind: BatchKind,
        objects: &[Value],
    ) {
        self.revision += 1;
        let revision = Revision(self.revision);
        let change = |it: &Value| {
            let name = it["metadata"]["name"].as_str().unwrap();
            let object = Some(it.to_string().into());
            NodeWatchChange {
                namespace: "d".to_owned(),
                name: name.to_owned(),
                uid: it["metadata"]["uid"].as_str().unwrap_or(name).into(),
                revision,
                object,
            }
        };
        let position = WatchPosition { restore_epoch: self.restore_epoch, revision };
        let batch = ObjectsChanged {
            watch: watch_kind,
            kind,
            position,
            changes: objects.iter().map(change).collect(),
        };
        self.agent.ask(batch, self.system.deadline(Duration::from_secs(60))).await.unwrap();
    }

    async fn send_pod(&mut self, pod: &Value) {
        self.send_watch_batch(NodeWatchKind::Pods, BatchKind::Continue, std::slice::from_ref(pod))
            .await;
    }

    /// Returns the first reported status of an object that matches, and its index among all writes.
    fn find_status(
        &self,
        name: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Option<(usize, Value)> {
        let writes = self.api.writes.lock();
        let index = writes
            .iter()
            .position(|(object, body)| object == name && predicate(&body["status"]))?;
        Some((index, writes[index].1["status"].clone()))
    }

    async fn wait_until<T>(&self, description: &str, poll: impl AsyncFn() -> Option<T>) -> T {
        for _ in 0..6000 {
            if let Some(value) = poll().await {
                return value;
            }
            self.env.sleep(Duration::from_millis(10)).await;
        }
        panic!("timed out waiting for {description}: {:#?}", self.api.writes.lock());
    }

    async fn wait_for_phase(&self, pod: &str, phase: &str) -> Value {
        self.wait_until(phase, async || self.find_status(pod, |it| it["phase"] == phase)).await.1
    }

    /// Returns the pod's container if it is running.
    async fn running_container(&self, pod: &str) -> Option<kactor_drivers::ContainerSpec> {
        let container =
            self.runtime.sandbox(&SandboxId(pod.to_owned())).await.ok()?.containers.pop()?;
        matches!(container.state, ContainerState::Running { .. }).then_some(container.spec)
    }
}

fn condition(status: &Value, kind: &str) -> Value {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.find(|it| it["type"] == kind).cloned().unwrap_or_default()
}

#[test]
fn unsupported_recursive_read_only_mount_keeps_container_waiting() {
    with_hollow_runtime(async |env, runtime| {
        let pod_with_mode = |name: &str, mode: &str| {
            let mount = json!({ "name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": mode });
            let volumes = json!({ "volumes": [{ "name": "v", "emptyDir": {} }] });
            pod(name, json!({ "volumeMounts": [mount] }), volumes)
        };
        let pods = [
            pod_with_mode("requires-recursive", "Enabled"),
            pod_with_mode("prefers-recursive", "IfPossible"),
        ];
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        node.wait_for_phase("prefers-recursive", "Running").await;
        let waiting = |it: &Value| it["containerStatuses"][0]["state"]["waiting"].clone();
        let is_rejected = |it: &Value| waiting(it)["reason"] == "CreateContainerConfigError";
        let (_, status) = node
            .wait_until("a rejection", async || node.find_status("requires-recursive", is_rejected))
            .await;
        assert!(waiting(&status)["message"].as_str().unwrap().contains("recursive read-only"));
    });
}

#[test]
fn pod_waiting_for_its_name_does_not_start_after_relist_omits_it() {
    with_simulated_time(async |env, runtime| {
        let pods = [pod("p", json!({}), json!({}))];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        node.wait_for_phase("p", "Running").await;
        let mut successor = pods[0].clone();
        successor["metadata"]["uid"] = json!("successor");
        node.send_pod(&successor).await;
        node.send_watch_batch(NodeWatchKind::Pods, BatchKind::Relist, &[]).await;
        node.send_watch_batch(NodeWatchKind::Pods, BatchKind::Complete, &[]).await;
        env.sleep(Duration::from_secs(60)).await;
        assert!(node.running_container("p").await.is_none());
        assert!(node.running_container("successor").await.is_none());
    });
}
