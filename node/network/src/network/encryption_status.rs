//! Reports the state of pod encryption to the API: the node's public key and `--nat`, and Events about unreachable nodes.
//!
//! The key is compared with the watched Node, so it is restored if someone removes it, and removed when the host no
//! longer encrypts. A cluster without encryption causes no requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_interfaces::{ControlPlaneClient, NetworkNodeClient, NoResponseError};
use kactor_json::{Value, json};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_quic::packet_tunnel::PublicKey;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::NodeNetwork;
use crate::cache::NodeNetworkInfo;
use crate::encryption::KEY_ANNOTATION;
use crate::nat::{NAT_ANNOTATION, Nat};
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

/// The source of a problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemSource {
    Routes,
    Tunnel,
    Key,
    Peer(PublicKey),
}

#[derive(Default)]
pub(super) struct EncryptionReporter {
    problems: Mutex<BTreeMap<ProblemSource, String>>,
    pub(super) wake: Notify,
}

impl EncryptionReporter {
    fn problems(&self) -> MutexGuard<'_, BTreeMap<ProblemSource, String>> {
        self.problems.lock()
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
        });
    }

    async fn publish_key(
        &self,
        api: &NetworkNodeClient,
        key: Option<PublicKey>,
    ) -> Result<(), AnnotateNodeError> {
        let (node, key) = (&self.config.node_name, key.map(|it| it.to_string()));
        let nat = self.encryption.as_ref().map_or(Nat::Off, |it| it.nat);
        let is_outdated = |it: &NodeNetworkInfo| it.public_key != key || it.peering.nat != nat;
        if !self.cache().node_networks().any(|(name, it)| name == node && is_outdated(it)) {
            return Ok(());
        }
        let nat = nat.to_stored();
        patch_annotations(
            &*api.control_plane,
            node,
            json!({KEY_ANNOTATION: key, NAT_ANNOTATION: nat}),
        )
        .await
    }
}

/// Merges `annotations` into those of the Node.
pub(super) async fn patch_annotations(
    api: &dyn ControlPlaneClient,
    node: &str,
    annotations: Value,
) -> Result<(), AnnotateNodeError> {
    let target = ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "nodes".to_owned(),
        subresource: None,
        namespace: None,
        name: Some(node.to_owned()),
    };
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
}

impl Task for EncryptionStatusSync {
    async fn activate(&mut self) -> TaskResult {
        let Self { network, api, schedule } = self;
        let node = network.config.node_name.as_str();
        let key = network.encryption.as_ref().map(|it| it.key.public());
        let error = network.publish_key(api, key).await.err().map(|error| {
            let reason = ErrorChain(&error);
            format!("failed to update annotation {KEY_ANNOTATION} of node {node}: {reason}")
        });
        network.encryption_reporter.set_problem(ProblemSource::Key, error.clone());
        let mut problems = BTreeSet::from_iter(mismatch_warnings(&network.cache(), node, key));
        problems
            .extend(network.encryption_reporter.problems().values().take(PROBLEMS_MAX).cloned());
        report::show("problems", problems.len());
        for message in schedule.take_due(&problems, network.env.monotonic()) {
            tracing::warn!(error = %message, "some pods on other nodes are unreachable from this host");
            // Records a Warning Event with this reason.
            (api.warn)("PodsNotReached", &message);
        }
        if let Some(error) = error {
            return Err(TaskError::new(error));
        }
        let now = network.env.monotonic();
        Ok(schedule
            .0
            .values()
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
