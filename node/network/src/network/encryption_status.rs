//! Reports to the API what connects this node's pods to others: its public key, `--nat`, tested and fallback paths,
//! and Events about unreachable nodes and repairs.
//!
//! The annotations are compared with the watched Node, so they are restored if someone removes them, and removed when
//! they no longer apply. A single host without encryption causes no requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_interfaces::{ControlPlaneClient, NetworkNodeClient, NoResponseError};
use kactor_json::{Value, json};
use kactor_model::path_results::PathResults;
use kactor_model::well_known::{
    PATH_FALLBACKS_ANNOTATION, PATH_KEY_ANNOTATION, PATH_RESULTS_ANNOTATION, POD_PATH_ANNOTATION,
    ROUTE_SOURCES_ANNOTATION,
};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_tunnel::PublicKey;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::NodeNetwork;
use super::problems::NetworkComponent;
use crate::cache::NodeNetworkInfo;
use crate::encryption::KEY_ANNOTATION;
use crate::nat::{NAT_ANNOTATION, Nat};
use crate::paths::liveness::SilentPeers;
use crate::paths::report::TunnelConnections;
use crate::paths::results::START_DELAY;
use crate::peering::NodePeering;
use crate::routes::encrypted::mismatch_warnings;

const TASK: TaskSpec = TaskSpec::new(
    "network/encryption",
    Executor::Node,
    "publishes the node's key and reports unreachable peers",
)
.quiet();
/// A problem is reported only if it lasts this long, because a joining node publishes its key shortly after its Node
/// object is created.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// Events expire after an hour, so lasting problems are reported again.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(30 * 60);
const PROBLEMS_MAX: usize = 16;
/// The least time between two Events about the same repair.
const REPAIR_EVENT_INTERVAL: Duration = Duration::from_secs(10);

/// The source of a problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemSource {
    Routes,
    Tunnel,
    Key,
    Paths,
    Peer(PublicKey),
}

#[derive(Default)]
pub(super) struct EncryptionReporter {
    problems: Mutex<BTreeMap<ProblemSource, String>>,
    /// Repairs that have no Event yet.
    repairs: Mutex<BTreeSet<String>>,
    fallbacks: Mutex<Option<String>>,
    /// `None` until the prober has results of its own.
    results: Mutex<Option<PathResults>>,
    /// The host's source addresses toward other hosts' pods. `None` until the routes are written.
    pub(super) route_sources: Mutex<Option<BTreeSet<IpAddr>>>,
    pub(super) connections: Mutex<TunnelConnections>,
    pub(super) silent_peers: Mutex<SilentPeers>,
    pub(super) wake: Notify,
}

impl EncryptionReporter {
    fn problems(&self) -> MutexGuard<'_, BTreeMap<ProblemSource, String>> {
        self.problems.lock()
    }

    pub(super) fn add_repair(&self, message: String) {
        self.repairs.lock().insert(message);
        self.wake.notify_one();
    }

    pub(super) fn set_fallbacks(&self, fallbacks: Option<String>) {
        let mut current = self.fallbacks.lock();
        if *current != fallbacks {
            tracing::info!(
                fallbacks = fallbacks.as_deref().unwrap_or("none"),
                "the paths to other hosts' pods changed"
            );
            *current = fallbacks;
            self.wake.notify_one();
        }
    }

    pub(super) fn set_results(&self, results: PathResults) {
        *self.results.lock() = Some(results);
        self.wake.notify_one();
    }

    pub(super) fn set_problem(&self, source: ProblemSource, problem: Option<String>) {
        let before = match problem.clone() {
            Some(text) => self.problems().insert(source, text),
            None => self.problems().remove(&source),
        };
        if before != problem {
            self.wake.notify_one();
        }
    }
}

/// When each problem is next due to be reported.
#[derive(Default)]
struct ReportSchedule(BTreeMap<String, Duration>);

impl ReportSchedule {
    /// Returns the current problems that are due, and reschedules them.
    fn take_due(&mut self, problems: &BTreeSet<String>, now: Duration) -> Vec<String> {
        self.0.retain(|it, _| problems.contains(it));
        let mut out = Vec::new();
        for problem in problems {
            let due = self.0.entry(problem.clone()).or_insert(now + REPORT_AFTER);
            if *due <= now {
                *due = now + REPORT_AGAIN_AFTER;
                out.push(problem.clone());
            }
        }
        out
    }
}

/// Why the Node's annotations were not updated.
#[derive(Debug, thiserror::Error)]
pub(super) enum AnnotateNodeError {
    #[error(transparent)]
    NoResponse(#[from] NoResponseError),
    #[error("{code} {message}")]
    Rejected { code: u16, message: String },
}

impl NodeNetwork {
    pub(super) fn start_encryption_reporter(self: &Arc<Self>, api: NetworkNodeClient) {
        let api = Arc::new(api);
        let network = self.clone();
        self.env.start_task(TASK, move || EncryptionStatusSync {
            network: network.clone(),
            api: api.clone(),
            schedule: ReportSchedule::default(),
            reported_repairs: BTreeMap::new(),
            lasting_mismatches: BTreeSet::new(),
            earlier_results_expire_at: network.env.monotonic() + 2 * START_DELAY,
        });
    }

    fn own_node_matches(&self, test: impl Fn(&NodePeering) -> bool) -> bool {
        self.cache().node_networks().any(|it| it.0 == self.config.node_name && test(&it.1.peering))
    }

    /// An `ipBlock` with one of these addresses must admit the Ingress proxy, which would have it without source NAT.
    fn route_sources_annotation(&self) -> Option<String> {
        let sources = self.encryption_reporter.route_sources.lock().clone();
        let cache = self.cache();
        let (_, node) = cache.node_networks().find(|it| it.0 == self.config.node_name)?;
        let Some(mut sources) = sources else { return node.peering.route_sources.clone() };
        sources.retain(|it| !node.addresses.contains(it));
        let texts: Vec<String> = sources.iter().map(IpAddr::to_string).collect();
        (!texts.is_empty()).then(|| texts.join(","))
    }

    fn path_results_annotation(&self, keeps_earlier: bool) -> Option<String> {
        if let Some(results) = &*self.encryption_reporter.results.lock() {
            return results.to_annotation();
        }
        let cache = self.cache();
        let (_, node) = cache.node_networks().find(|it| it.0 == self.config.node_name)?;
        node.peering.path_results.clone().filter(|_| keeps_earlier)
    }

    /// Asks the control host whether the peers that answer no probes still send heartbeats.
    async fn poll_silent_peers(&self, api: &dyn ControlPlaneClient) {
        let peers = &self.encryption_reporter.silent_peers;
        let due = peers.lock().take_due(self.env.monotonic());
        for node in due {
            let target = ApiTarget {
                group: "coordination.k8s.io".to_owned(),
                resource: "leases".to_owned(),
                namespace: Some("kube-node-lease".to_owned()),
                ..node_target(&node)
            };
            let call =
                CallApi { verb: ApiVerb::Get, target, options: vec![], body: Default::default() };
            match api.call(call).await {
                Ok(reply) if reply.code == 200 => {
                    peers.lock().record(self.env.monotonic(), &node, &reply.body)
                }
                Ok(_) => {}
                Err(error) => {
                    report::error("failed to ask whether a silent host runs", &error);
                    break;
                }
            }
        }
    }

    /// Leaves out failed dials to a host that may be off. That cannot be told of a host that never answers probes.
    fn reportable_problems(&self) -> Vec<String> {
        let (reporter, now) = (&self.encryption_reporter, self.env.monotonic());
        let mut problems = reporter.problems().clone();
        let cache = self.cache();
        for (name, node) in cache.node_networks() {
            if let Some(key) = node.peering.path_key
                && !reporter.silent_peers.lock().is_running(now, name)
            {
                problems.remove(&ProblemSource::Peer(key));
            }
        }
        problems.into_values().take(PROBLEMS_MAX).collect()
    }

    async fn publish_key(
        &self,
        api: &NetworkNodeClient,
        key: Option<PublicKey>,
        results: Option<String>,
    ) -> Result<(), AnnotateNodeError> {
        let (node, key) = (&self.config.node_name, key.map(|it| it.to_string()));
        let nat = self.encryption.mode().settings.map_or(Nat::Off, |it| it.nat);
        // A restart must not remove the key while the other Nodes are unknown, or their hosts would reset their paths.
        let had_key = self.own_node_matches(|it| it.path_key.is_some());
        let answers_probes = self.cni.is_none() && (had_key || self.has_remote_hosts());
        let path_key = answers_probes.then(|| self.tunnel_key().public());
        let fallbacks = self.encryption_reporter.fallbacks.lock().clone();
        let route_sources = self.route_sources_annotation();
        let is_outdated = |it: &NodeNetworkInfo| {
            it.public_key != key
                || it.peering.nat != nat
                || it.peering.path_key != path_key
                || it.peering.path_fallbacks != fallbacks
                || it.peering.path_results != results
                || it.peering.route_sources != route_sources
        };
        if !self.cache().node_networks().any(|(name, it)| name == node && is_outdated(it)) {
            return Ok(());
        }
        let (nat, path_key) = (nat.to_stored(), path_key.map(|it| it.to_string()));
        patch_annotations(
            &*api.control_plane,
            node,
            json!({
                KEY_ANNOTATION: key, NAT_ANNOTATION: nat,
                PATH_KEY_ANNOTATION: path_key, PATH_FALLBACKS_ANNOTATION: fallbacks,
                PATH_RESULTS_ANNOTATION: results, ROUTE_SOURCES_ANNOTATION: route_sources,
            }),
        )
        .await
    }
}

fn node_target(node: &str) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "nodes".to_owned(),
        subresource: None,
        namespace: None,
        name: Some(node.to_owned()),
    }
}

/// Merges `annotations` into those of the Node.
pub(super) async fn patch_annotations(
    api: &dyn ControlPlaneClient,
    node: &str,
    annotations: Value,
) -> Result<(), AnnotateNodeError> {
    let target = node_target(node);
    let body = json!({"metadata": {"annotations": annotations}}).to_string().into();
    let call = CallApi { verb: ApiVerb::MergePatch, target, options: vec![], body };
    let reply = api.call(call).await?;
    if reply.code < 300 {
        return Ok(());
    }
    let status = kactor_json::parse(&reply.body).unwrap_or_default();
    let message = status["message"].as_str().unwrap_or_default().to_owned();
    Err(AnnotateNodeError::Rejected { code: reply.code, message })
}

struct EncryptionStatusSync {
    network: Arc<NodeNetwork>,
    api: Arc<NetworkNodeClient>,
    schedule: ReportSchedule,
    reported_repairs: BTreeMap<String, Duration>,
    /// The differences in encryption that have outlasted the start of a node.
    lasting_mismatches: BTreeSet<String>,
    /// When the path results of an earlier run are removed, unless the prober has replaced them.
    earlier_results_expire_at: Duration,
}

impl Task for EncryptionStatusSync {
    async fn activate(&mut self) -> TaskResult {
        let Self { network, api, schedule, reported_repairs, lasting_mismatches, .. } = self;
        let now = network.env.monotonic();
        let expiry = Some(self.earlier_results_expire_at).filter(|it| now < *it);
        let results = network.path_results_annotation(expiry.is_some());
        let expiry = expiry.filter(|_| results.is_some());
        reported_repairs.retain(|_, at| now < *at + REPAIR_EVENT_INTERVAL);
        let mut repairs = std::mem::take(&mut *network.encryption_reporter.repairs.lock());
        repairs.retain(|it| !reported_repairs.contains_key(it));
        for message in repairs {
            tracing::warn!("{message}");
            (api.warn)("NetworkRestored", &message);
            reported_repairs.insert(message, now);
        }
        let node = network.config.node_name.as_str();
        let mode = network.encryption.mode();
        let key = (mode.settings.is_some() && mode.refusal.is_none())
            .then(|| network.tunnel_key().public());
        let invalid_pin = network.own_node_matches(|it| it.has_invalid_pin).then(|| {
            format!(
                "the annotation {POD_PATH_ANNOTATION} is ignored: expected direct, vxlan or tunnel"
            )
        });
        network.problems.set(NetworkComponent::PathPin, invalid_pin);
        let error = network.publish_key(api, key, results).await.err().map(|error| {
            let reason = ErrorChain(&error);
            format!("failed to update annotation {KEY_ANNOTATION} of node {node}: {reason}")
        });
        network.encryption_reporter.set_problem(ProblemSource::Key, error.clone());
        network.poll_silent_peers(&*api.control_plane).await;
        let mismatches = mismatch_warnings(&network.cache(), node, key);
        let mut problems: BTreeSet<String> = mismatches.iter().cloned().collect();
        problems.extend(network.reportable_problems());
        report::show("problems", problems.len());
        for message in schedule.take_due(&problems, network.env.monotonic()) {
            report::warn("some pods on other nodes are unreachable from this host", &message);
            // Records a Warning Event with this reason.
            (api.warn)("PodsNotReached", &message);
            lasting_mismatches.insert(message);
        }
        lasting_mismatches.retain(|it| mismatches.contains(it));
        // Control hosts speak for a node that cannot report it. Encrypting workers would only repeat them.
        let reports_mismatch = key.is_none() || network.own_node_matches(|it| it.is_relay);
        let mismatch = lasting_mismatches.first().filter(|_| reports_mismatch).cloned();
        network.problems.set(NetworkComponent::Encryption, mismatch);
        if let Some(error) = error {
            return Err(TaskError::new(error));
        }
        let now = network.env.monotonic();
        let next_poll = network.encryption_reporter.silent_peers.lock().deadline();
        Ok(schedule
            .0
            .values()
            .copied()
            .chain(next_poll)
            .chain(expiry)
            .min()
            .map_or(Next::OnChange, |it| Next::After(it.saturating_sub(now))))
    }

    async fn changed(&mut self) {
        self.network.encryption_reporter.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_lasting_problem_and_repeats_before_event_expires() {
        let mut schedule = ReportSchedule::default();
        for (second, problems, reported) in [
            (0, "ab", ""),
            (2, "a", ""),
            (3, "ab", "a"),
            (5, "ab", ""),
            (6, "ab", "b"),
            (1803, "ab", "a"),
        ] {
            let problems = problems.chars().map(String::from).collect();
            assert_eq!(
                schedule.take_due(&problems, Duration::from_secs(second)).concat(),
                reported,
                "{second}"
            );
        }
    }
}
