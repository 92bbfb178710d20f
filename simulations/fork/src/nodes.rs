//! Runs a hollow node in place of a real one in a fork (an in-memory copy of a cluster). The Node object keeps the real
//! node's labels, addresses and capacity.

use std::sync::Arc;
use std::time::Duration;

use kactor_agent::downward::NodeValues;
use kactor_agent::kubelet_config::KubeletConfig;
use kactor_agent::node_object::MachineInfo;
use kactor_agent::node_options::NodeOptions;
use kactor_agent::ports::{
    ControlPlaneClient, Duplex, KubeletConnector, NoResponseError, SessionClient,
};
use kactor_agent::start::{NodeBackends, NodeSetup, start_node};
use kactor_agent::{AgentDependencies, NodeConfig};
use kactor_api::{Api, Body, Caller, Operation, Options, Request, Resource, User};
use kactor_data_dir::saved_settings::DEFAULT_CLUSTER_DOMAIN;
use kactor_drivers::hollow::HollowDriver;
use kactor_json::{Value, json};
use kactor_local_session::{LocalControlPlane, with_local_session};
use kactor_model::version::GIT_VERSION;
use kactor_model::{Quantity, json, meta, quantity};
use kactor_protocol::node::{
    ApiReply, ApiVerb, CallApi, Heartbeat, LOCAL_PV_ROOT_ANNOTATION, StartNodeWatch,
    StartNodeWatchReply,
};
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError};
use kactor_protocol::{Deadline, HostId, Timestamp, TraceId};
use kactor_runtime::ActorSystem;
use kactor_simulations::{BehaviorRules, SimContainerRuntime};

use crate::copied_pods::CopiedPods;
use crate::source::condition;

/// A new pod claims to have been ready for this long, so that no rollout waits for `minReadySeconds`.
const READY_AGE: Duration = Duration::from_secs(24 * 3600);

/// Creates a large Node for a cluster that is not copied from a real one.
pub(crate) async fn create_node(api: &Api, nth: u8) -> anyhow::Result<Value> {
    let name = format!("hollow-{nth}");
    let capacity =
        json!({"cpu": "64", "ephemeral-storage": "1Ti", "memory": "256Gi", "pods": "110"});
    let labels = json!({
        "kubernetes.io/arch": "amd64",
        "kubernetes.io/hostname": name,
        "kubernetes.io/os": "linux",
        "topology.kubernetes.io/zone": name,
    });
    let cidr = format!("10.244.{nth}.0/24");
    let node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels, "annotations": {LOCAL_PV_ROOT_ANNOTATION: "/volumes"}},
        "spec": {"podCIDR": cidr, "podCIDRs": [cidr]},
        "status": {
            "addresses": [{"type": "InternalIP", "address": format!("198.18.0.{nth}")}],
            "allocatable": capacity,
            "capacity": capacity,
            "conditions": [{"type": "Ready", "status": "True"}],
            "nodeInfo": {"architecture": "amd64", "kubeletVersion": GIT_VERSION, "operatingSystem": "linux"},
        },
    });
    let request = Request {
        caller: Caller::internal(User::api_server(), "kactor-fork", TraceId::NONE),
        resource: Resource::new("", "v1", "nodes"),
        operation: Operation::Create,
        options: Options::default(),
        body: Some(Body::Json(node)),
        deadline: Deadline::after(api.env().monotonic(), Duration::from_secs(60)),
    };
    let created = api.handle(request).await;
    Ok(created
        .map_err(|it| anyhow::anyhow!("failed to create node {name}: {it}"))?
        .object
        .to_json())
}

pub(crate) fn start_hollow_node(
    system: &ActorSystem,
    control: &LocalControlPlane<'_>,
    node: &Value,
    pods: CopiedPods,
    skips_delays: bool,
    programs: Option<&BehaviorRules>,
) -> anyhow::Result<()> {
    let (env, name) = (system.env(), meta::name(node));
    let (backends, driver) = match programs {
        Some(rules) => {
            let runtime = SimContainerRuntime::on_real_host(env, name, 0, rules.clone());
            (runtime.node_backends(), runtime.hollow_driver())
        }
        None => {
            let driver = Arc::new(HollowDriver::new(env.clone()));
            (NodeBackends::with_hollow_driver(driver.clone()), driver)
        }
    };
    let allocatable = |resource: &str| {
        quantity::from_json(&node["status"]["allocatable"][resource]).unwrap_or(Quantity::ZERO)
    };
    let addresses = json::list(node, "status.addresses").iter();
    let addresses = addresses.filter(|it| it["type"] == "InternalIP");
    let machine_info = MachineInfo {
        hostname: name.to_owned(),
        addresses: addresses.map(|it| json::text(it, "address").to_owned()).collect(),
        cpus: u32::try_from(allocatable("cpu").value()).unwrap_or(0),
        memory_bytes: u64::try_from(allocatable("memory").value()).unwrap_or(0),
        architecture: json::text(node, "status.nodeInfo.architecture").to_owned(),
        runtime_version: backends.driver.version(),
        ..MachineInfo::default()
    };
    let config = NodeConfig {
        node_name: name.to_owned(),
        cluster_domain: DEFAULT_CLUSTER_DOMAIN.to_owned(),
        pod_logs_dir: format!("/logs/{name}").into(), // On the in-memory disk.
        host_resolver: Default::default(),
        node_values: NodeValues {
            node_name: name.to_owned(),
            host_addresses: machine_info.addresses.clone(),
            pod_addresses: Vec::new(),
            allocatable_cpu_milli: allocatable("cpu").milli_value(),
            allocatable_memory_bytes: allocatable("memory").value(),
            allocatable_storage_bytes: allocatable("ephemeral-storage").value(),
        },
        memory_bytes: machine_info.memory_bytes,
    };
    let pods_max = u32::try_from(allocatable("pods").value()).unwrap_or(0);
    let kubelet_config = KubeletConfig {
        node: NodeOptions { pods_max, ..NodeOptions::default() },
        ..KubeletConfig::default()
    };
    let ready_since = skips_delays.then(|| env.wall().minus(READY_AGE));
    with_local_session(system, name, control, |session, routes| {
        let session = Arc::new(CopySession { inner: session, ready_since });
        let setup = NodeSetup {
            name_suffix: Some(name.to_owned()),
            deps: AgentDependencies {
                kubelet_config: Arc::new(kubelet_config),
                pod_filter: Some(Arc::new(
                    pods.into_filter(driver, skips_delays && programs.is_none()),
                )),
                ..backends.agent_dependencies(env, session.clone(), config)
            },
            machine_info: Arc::new(machine_info),
            network: backends.network.clone(),
            dialer: backends.dialer.clone(),
            kubelet: Arc::new(NoKubeletApi),
            session,
            routes,
        };
        Ok((start_node(system, setup)?, ()))
    })
}

/// Reduces the agent's patches of its Node to the Ready condition and the name of the runtime.
struct CopySession {
    inner: Arc<dyn SessionClient>,
    /// Replaces the time at which a pod became ready.
    ready_since: Option<Timestamp>,
}

#[async_trait::async_trait]
impl ControlPlaneClient for CopySession {
    async fn call(&self, mut call: CallApi) -> Result<ApiReply, NoResponseError> {
        if call.verb == ApiVerb::StrategicPatch && call.target.resource == "nodes" {
            let patch: Value = serde_json::from_slice(&call.body).unwrap_or_default();
            let runtime = json::get(&patch, "status.nodeInfo.containerRuntimeVersion");
            let reduced = match condition(&patch, "Ready") {
                Value::Null => json!({}),
                ready => json!({
                    "status": {"conditions": [ready], "nodeInfo": {"containerRuntimeVersion": runtime}},
                }),
            };
            call.body = reduced.to_string().into();
        }
        if let Some(since) = self.ready_since
            && call.verb == ApiVerb::StrategicPatch
            && call.target.resource == "pods"
        {
            let mut patch: Value = serde_json::from_slice(&call.body).unwrap_or_default();
            for it in json::each_mut(&mut patch, "status.conditions") {
                if it["type"] == "Ready" && it["status"] == "True" {
                    it["lastTransitionTime"] = since.to_string().into();
                }
            }
            call.body = patch.to_string().into();
        }
        self.inner.call(call).await
    }
}

#[async_trait::async_trait]
impl SessionClient for CopySession {
    async fn start_watch(
        &self,
        request: StartNodeWatch,
    ) -> Result<StartNodeWatchReply, NoResponseError> {
        self.inner.start_watch(request).await
    }

    async fn call_backups(&self, call: BackupCall) -> Result<BackupReply, NodeCallError> {
        self.inner.call_backups(call).await
    }

    fn host(&self) -> Option<HostId> {
        self.inner.host()
    }

    async fn send_heartbeat(&self, heartbeat: Heartbeat) {
        self.inner.send_heartbeat(heartbeat).await;
    }
}

/// Closes every connection. Without metrics, HorizontalPodAutoscalers keep the copied replica counts.
struct NoKubeletApi;

impl KubeletConnector for NoKubeletApi {
    fn connect(&self) -> Box<dyn Duplex> {
        Box::new(tokio::io::duplex(1).0)
    }
}
