//! Waits for a starting cluster. It asks through the published port, so it also tests the way that kubectl takes.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::STATUS_PATH;
use kactor_client::blocking::block_on;
use kactor_client::kubeconfig::Kubeconfig;
use kactor_client::{ApiClient, send_cluster_request};
use kactor_data_dir::stored_file;
use kactor_embedded::driver::start_check::PROBLEM_PREFIX;
use kactor_ingress::{PUBLISHED_PORTS_CONFIG_MAP, PUBLISHED_PORTS_ENTRY};
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::{LocalCluster, LocalNode, NodeState};
use crate::spec::{CONTROL_HOSTS_TARGET, ClusterSpec, Naming, NodeRole};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POD_POLL_INTERVAL: Duration = Duration::from_millis(30);
const POD_STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_TTL_SECONDS: u64 = 3600;
const LOG_LINES: usize = 5;

const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The reason that a node with `--network cni` gives, as the kubelet does, until it has a plugin.
const NO_PLUGIN: &str = "NetworkPluginNotReady";

#[derive(Debug, Clone, Copy)]
pub struct StartOptions {
    pub timeout: Duration,
    pub when_missing: WhenMissing,
}

/// What a start does about a port, a mount or a node that it cannot have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenMissing {
    /// For a new cluster, which has nothing to lose.
    Fail,
    Warn,
}

#[derive(Debug, Clone, Copy)]
pub enum StartEvent<'a> {
    WaitingFor(&'a str),
    Warning(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodNetwork {
    Ready,
    /// Nodes are NotReady until the user installs a CNI plugin, which needs the API.
    WaitsForPlugin,
}

pub struct Waiter<'a> {
    cluster: &'a LocalCluster,
    env: Env,
    deadline: Duration,
    when_missing: WhenMissing,
    show: &'a mut dyn FnMut(StartEvent<'_>),
}

impl<'a> Waiter<'a> {
    pub fn new(
        cluster: &'a LocalCluster,
        options: StartOptions,
        show: &'a mut dyn FnMut(StartEvent<'_>),
    ) -> Self {
        let env = Env::host();
        let deadline = env.monotonic().saturating_add(options.timeout);
        Self { cluster, deadline, env, when_missing: options.when_missing, show }
    }

    pub fn join_token(&mut self, members: &[LocalNode<'_>], role: &str) -> anyhow::Result<String> {
        let (role, uses) = (role.to_owned(), 1);
        let request = ClusterRequest::CreateToken { role, ttl_seconds: TOKEN_TTL_SECONDS, uses };
        self.retry(members, async |client, _| {
            client.get("/readyz").await?.json()?;
            let created = send_cluster_request(client, &request).await?;
            Ok(created["token"].as_str().context("the API has returned no token")?.to_owned())
        })
    }

    /// Returns when pods can be created and run, and a cluster of three nodes survives the loss of one.
    pub fn wait_for_cluster(&mut self) -> anyhow::Result<PodNetwork> {
        let cluster = self.cluster;
        self.retry(&Vec::from_iter(cluster.nodes()), async |client, nodes| {
            let mut network = PodNetwork::Ready;
            for node in nodes {
                let state = prepare_node(client, *node).await;
                if state.with_context(|| format!("node {}", node.name()))? != PodNetwork::Ready {
                    network = PodNetwork::WaitsForPlugin;
                }
            }
            let status = client.get(STATUS_PATH).await?.json()?;
            let hosts = status["hosts"].as_array().into_iter().flatten();
            let n_voters = hosts.filter(|it| it["role"] == "voter").count();
            let control = nodes.iter().filter(|it| it.spec().role == NodeRole::ControlPlane);
            ensure!(
                control.count() < CONTROL_HOSTS_TARGET || n_voters >= CONTROL_HOSTS_TARGET,
                "{n_voters} of {CONTROL_HOSTS_TARGET} control hosts vote"
            );
            announce_ports(client, &cluster.spec).await?;
            announce_registry(client, &cluster.spec).await.map(|()| network)
        })
    }

    /// Pods are still Ready from before a stop or a save, so `kubectl wait` would return before they run again.
    ///
    /// It gives up with a warning, because a pod must not keep a cluster from starting.
    pub fn wait_for_pod_statuses(&mut self) {
        let boot = |node: LocalNode<'_>| {
            node.init().ok()??;
            let seconds = node.boot_id_file().metadata().ok()?.mtime();
            Some((node.name(), Timestamp::from_seconds(seconds.try_into().ok()?)))
        };
        let boots = Vec::from_iter(self.cluster.nodes().filter_map(boot));
        let deadline = self.env.monotonic() + POD_STATUS_TIMEOUT;
        let is_current = |pods: Value| {
            let mut pods = pods["items"].as_array().into_iter().flatten();
            !pods.any(|pod| boots.iter().any(|(node, boot)| is_ready_from_before(pod, node, *boot)))
        };
        while !block_on(async { client(self.cluster)?.get("/api/v1/pods").await?.json() })
            .is_ok_and(is_current)
        {
            if self.env.monotonic() >= deadline {
                return (self.show)(StartEvent::Warning(
                    "some pods may still show their status from before the start",
                ));
            }
            (self.show)(StartEvent::WaitingFor("the nodes report their pods"));
            std::thread::sleep(POD_POLL_INTERVAL);
        }
    }

    /// `attempt` gets those of `nodes` that are still running.
    fn retry<T>(
        &mut self,
        nodes: &[LocalNode<'_>],
        attempt: impl AsyncFn(&ApiClient, &[LocalNode<'_>]) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut running = nodes.to_vec();
        loop {
            let error = match block_on(async { attempt(&client(self.cluster)?, &running).await }) {
                Ok(result) => return Ok(result),
                Err(error) => format!("{error:#}"),
            };
            ensure!(!error.contains(PROBLEM_PREFIX), "{error}");
            for node in std::mem::take(&mut running) {
                match node.state()? {
                    NodeState::Off => self.go_on_without(node)?,
                    _ => running.push(node),
                }
            }
            ensure!(
                self.env.monotonic() < self.deadline,
                "the cluster is not ready in time: {error}"
            );
            (self.show)(StartEvent::WaitingFor(&error));
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn go_on_without(&mut self, node: LocalNode<'_>) -> anyhow::Result<()> {
        let name = node.name();
        let problem = format!("node {name} has stopped: {}", last_lines(&node.log()));
        if self.when_missing == WhenMissing::Fail || node.number == 1 {
            bail!("{problem}");
        }
        let command = format!("kactor cluster edit {} --remove-node {name}", self.cluster.name);
        (self.show)(StartEvent::Warning(&format!("{problem}; `{command}` removes it")));
        Ok(())
    }
}

impl LocalCluster {
    /// Whether a browser on the machine gets a page from the Ingress for `host`. The caller limits the time.
    pub async fn ingress_answers(&self, host: &str) -> bool {
        let mut start = [0; 12];
        let ask = async {
            let mut stream =
                TcpStream::connect((Ipv4Addr::LOCALHOST, self.spec.ports.http)).await?;
            let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            stream.read_exact(&mut start).await
        };
        ask.await.is_ok() && start == *b"HTTP/1.1 200"
    }
}

/// Whether the cluster counts the node among its hosts. One that has left, or has never joined, is none.
pub fn is_member(node: LocalNode<'_>) -> anyhow::Result<bool> {
    let status = block_on(async { client(node.cluster)?.get(STATUS_PATH).await?.json() })?;
    let mut hosts = status["hosts"].as_array().into_iter().flatten();
    Ok(hosts.any(|it| it["name"] == node.name().as_str()))
}

/// Manifests for kind name its StorageClass.
pub fn add_standard_class(cluster: &LocalCluster) -> anyhow::Result<()> {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": { "name": "standard" },
        "provisioner": kactor_protocol::node::LOCAL_PV_PROVISIONER,
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let path = "/apis/storage.k8s.io/v1/storageclasses";
    block_on(async { client(cluster)?.post(path, &class).await?.json().map(drop) })
}

/// Also updates the cluster's kubeconfig, because the first node issues a new certificate at each start.
fn client(cluster: &LocalCluster) -> anyhow::Result<ApiClient> {
    let text = fs::read_to_string(cluster.node(1).data_dir()?.kubeconfig());
    let issued: Value = serde_saphyr::from_str(&text.context("the API is starting")?)?;
    let name = cluster.context_name();
    let server = json!({
        "server": format!("https://127.0.0.1:{}", cluster.spec.ports.api),
        "certificate-authority-data": issued["clusters"][0]["cluster"]["certificate-authority-data"],
    });
    let text = kactor_apiserver::kubeconfig::to_yaml(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": name, "cluster": server }],
        "users": [{ "name": name, "user": issued["users"][0]["user"] }],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
        "current-context": name,
    }));
    let file = cluster.files()?.kubeconfig();
    if !fs::read_to_string(&file).is_ok_and(|it| it == text) {
        stored_file::write_private(&file, text.as_bytes())?;
    }
    Ok(Kubeconfig::read(&file)?.into_client(None)?.with_timeout(REQUEST_TIMEOUT))
}

async fn prepare_node(client: &ApiClient, node: LocalNode<'_>) -> anyhow::Result<PodNetwork> {
    let path = format!("/api/v1/nodes/{}", node.name());
    let object = client.get(&path).await?.json()?;
    let network = check_node(&object, fs::read_to_string(node.boot_id_file())?.trim())?;
    if node.cluster.spec.naming == Naming::Kind && node.spec().role == NodeRole::ControlPlane {
        // Manifests for kind select kubeadm's empty value. The host sets its own only while there is none.
        let role = object["metadata"]["labels"][CONTROL_PLANE_LABEL].as_str();
        if !role.context("it has no role yet")?.is_empty() {
            let patch = json!({ "metadata": { "labels": { CONTROL_PLANE_LABEL: "" } } });
            client.merge_patch(&path, &patch).await?.json()?;
        }
    }
    Ok(network)
}

/// After a restart, the Node is still Ready from its previous boot.
fn check_node(node: &Value, boot_id: &str) -> anyhow::Result<PodNetwork> {
    ensure!(node["status"]["nodeInfo"]["bootID"] == boot_id, "it has not reported since its start");
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.find(|it| it["type"] == "Ready").context("it has no status")?;
    let message = ready["message"].as_str().unwrap_or_default();
    if message.contains(NO_PLUGIN) {
        return Ok(PodNetwork::WaitsForPlugin);
    }
    ensure!(ready["status"] == "True", "{message}");
    let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
    let is_absent = |it: &Value| {
        it["key"] == "node.kubernetes.io/not-ready" || it["key"] == "node.kubernetes.io/unreachable"
    };
    ensure!(!taints.any(is_absent), "it does not take pods yet");
    Ok(PodNetwork::Ready)
}

fn is_ready_from_before(pod: &Value, node: &str, boot: Timestamp) -> bool {
    let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
    let is_stale = |it: &Value| {
        let started_at = it["state"]["running"]["startedAt"].as_str().unwrap_or_default();
        it["ready"] == true && started_at.parse::<Timestamp>().is_ok_and(|it| it < boot)
    };
    pod["spec"]["nodeName"] == node && containers.any(is_stale)
}

/// The Ingress proxy needs them for its redirects.
async fn announce_ports(client: &ApiClient, spec: &ClusterSpec) -> anyhow::Result<()> {
    let ports =
        Vec::from_iter(spec.forwarded_ports().iter().map(|it| format!("{}:{}", it.host, it.node)));
    let config_map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": PUBLISHED_PORTS_CONFIG_MAP },
        "data": { PUBLISHED_PORTS_ENTRY: ports.join(",") },
    });
    let path = "/api/v1/namespaces/kube-system/configmaps";
    let own_path = format!("{path}/{PUBLISHED_PORTS_CONFIG_MAP}");
    let current = client.get(&own_path).await?;
    let response = match current.code {
        404 => client.post(path, &config_map).await?,
        // Without a change, no webhook is called whose pod is still starting.
        _ if current.json()?["data"] == config_map["data"] => return Ok(()),
        _ => client.merge_patch(&own_path, &config_map).await?,
    };
    // A policy that refuses it must not keep the cluster from starting.
    if matches!(response.code, 400..500) { Ok(()) } else { response.json().map(drop) }
}

/// Tools such as Tilt find the registry through this ConfigMap (Kubernetes enhancement 1755).
async fn announce_registry(client: &ApiClient, spec: &ClusterSpec) -> anyhow::Result<()> {
    let (port, path) = (spec.ports.registry, "/api/v1/namespaces/kube-public/configmaps");
    client.get("/api/v1/namespaces/default/serviceaccounts/default").await?.json()?;
    let config_map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": "local-registry-hosting" },
        "data": { "localRegistryHosting.v1": format!("host: \"localhost:{port}\"\n") },
    });
    let mut response = client.post(path, &config_map).await?;
    if response.code == 409 && !spec.former_registry_ports.is_empty() {
        // It has come with a saved state, and names another cluster's registry.
        response =
            client.merge_patch(&format!("{path}/local-registry-hosting"), &config_map).await?;
    }
    if response.code == 409 { Ok(()) } else { response.json().map(drop) }
}

pub fn last_lines(log: &Path) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines = Vec::from_iter(text.lines().map(str::trim).filter(|it| !it.is_empty()));
    lines[lines.len().saturating_sub(LOG_LINES)..].join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_only_in_its_current_boot() {
        let mut node = json!({ "status": {
            "nodeInfo": { "bootID": "1" },
            "conditions": [{ "type": "Ready", "status": "True" }],
        } });
        assert!(check_node(&node, "1").is_ok() && check_node(&node, "2").is_err());
        node["spec"] = json!({ "taints": [{ "key": "node.kubernetes.io/not-ready" }] });
        assert!(check_node(&node, "1").is_err());
    }
}
