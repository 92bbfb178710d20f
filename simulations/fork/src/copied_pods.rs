//! Decides which pods a hollow node (as in Kubemark) simulates in an in-memory copy of a cluster.
//!
//! A copied pod is hidden from the node until it is changed or deleted. It therefore keeps its IP address, restart
//! counts and conditions, and starting a copy causes no wave of status updates.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_drivers::hollow::HollowDriver;
use kactor_json::Value;
use kactor_model::renamed_annotations::COMPLETES;
use kactor_model::well_known::APPARMOR_CONTAINER_PREFIX;
use kactor_model::{json, meta};
use kactor_protocol::node::NodeWatchChange;
use parking_lot::Mutex;

use crate::source::{SourceCluster, is_ready};

/// An unready pod that is younger than this was probably still starting. It is simulated, so that its rollout finishes.
const STARTUP_TIME: Duration = Duration::from_secs(60);

struct CopiedPod {
    generation: i64,
    address: Option<IpAddr>,
}

/// The hidden pods of one node, by UID.
#[derive(Default)]
pub(crate) struct CopiedPods(BTreeMap<String, CopiedPod>);

impl CopiedPods {
    pub fn by_node(source: &SourceCluster) -> BTreeMap<String, Self> {
        let mut nodes = BTreeMap::<String, Self>::new();
        for pod in source.list("//pods/") {
            let started = json::time(&pod, "status.startTime");
            let is_settled = is_ready(&pod)
                || started.is_some_and(|it| source.saved_at.since(it) >= STARTUP_TIME);
            let is_finished = matches!(json::text(&pod, "status.phase"), "Succeeded" | "Failed");
            if is_settled && !is_finished {
                let address = json::text(&pod, "status.podIP").parse().ok();
                let node = nodes.entry(json::text(&pod, "spec.nodeName").to_owned()).or_default();
                let copied = CopiedPod { generation: meta::generation(&pod), address };
                node.0.insert(meta::uid(&pod).to_owned(), copied);
            }
        }
        nodes
    }

    /// Returns the agent's pod filter. The pods' addresses stay reserved in `driver` while they are hidden.
    pub fn into_filter(
        self,
        driver: Arc<HollowDriver>,
        skips_delays: bool,
    ) -> impl Fn(NodeWatchChange) -> Option<NodeWatchChange> + Send + Sync + 'static {
        self.0.values().filter_map(|it| it.address).for_each(|it| driver.reserve_address(it));
        let hidden = Mutex::new(self.0);
        move |change| {
            let body = change.object.as_deref();
            let pod: Option<Value> = body.and_then(|it| serde_json::from_slice(it).ok());
            let mut hidden = hidden.lock();
            if let (Some(copied), Some(pod)) = (hidden.get(change.uid.as_str()), &pod)
                && meta::generation(pod) == copied.generation
                && !meta::is_terminating(pod)
            {
                return None;
            }
            if let Some(address) = hidden.remove(change.uid.as_str()).and_then(|it| it.address) {
                driver.release_address(address);
            }
            let Some(mut pod) = pod else { return Some(change) };
            adapt_to_hollow_node(&mut pod);
            if skips_delays {
                remove_delays(&mut pod);
            }
            Some(NodeWatchChange { object: Some(pod.to_string().into()), ..change })
        }
    }
}

/// Removes what a hollow node would only wait for. Its probes always pass, and no controller sets a readiness gate.
fn remove_delays(pod: &mut Value) {
    json::remove(pod, "spec.readinessGates");
    for list in ["spec.initContainers", "spec.containers"] {
        for container in json::each_mut(pod, list) {
            for field in ["startupProbe", "readinessProbe", "livenessProbe", "lifecycle"] {
                json::remove(container, field);
            }
        }
    }
}

/// Changes what the node sees of a pod; the stored object stays as it is.
fn adapt_to_hollow_node(pod: &mut Value) {
    // Let run-to-completion pods finish, because Helm waits for the Jobs of its hooks.
    if matches!(json::text(pod, "spec.restartPolicy"), "Never" | "OnFailure")
        && COMPLETES.get(|it| meta::annotation(pod, it)).is_none()
    {
        meta::set_annotation(pod, COMPLETES.name, "true");
    }
    // The real node may support sysctls and AppArmor, and the real image may name a user. A hollow node would reject
    // the pod.
    json::remove(pod, "spec.securityContext.runAsNonRoot");
    json::remove(pod, "spec.securityContext.sysctls");
    json::remove(pod, "spec.securityContext.appArmorProfile");
    for list in ["spec.initContainers", "spec.containers"] {
        for container in json::each_mut(pod, list) {
            json::remove(container, "securityContext.appArmorProfile");
            json::remove(container, "securityContext.runAsNonRoot");
        }
    }
    if let Some(Value::Object(annotations)) = json::find_mut(pod, "metadata.annotations") {
        annotations.retain(|name, _| !name.starts_with(APPARMOR_CONTAINER_PREFIX));
    }
}
