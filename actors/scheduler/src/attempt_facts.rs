//! What `kactor decisions` records about an attempt to schedule a pod, and its text.

use kactor_protocol::work::{DecisionSummary, PluginResults};
use kactor_runtime::work::{DecisionFacts, clip};
use serde::{Deserialize, Serialize};

use crate::scheduler::PodAttempt;

#[derive(Serialize, Deserialize)]
pub(crate) struct AttemptFacts {
    number: u32,
    plugins: PluginResults,
    outcome: AttemptOutcome,
}

#[derive(Serialize, Deserialize)]
enum AttemptOutcome {
    Binding { node: String, error: String },
    Unschedulable { reason: String, nominated: Option<String> },
}

impl AttemptFacts {
    /// `error` is empty if the pod was bound.
    pub(crate) fn binding(attempt: Option<PodAttempt>, node: &str, error: &str) -> Self {
        Self::new(attempt, AttemptOutcome::Binding { node: node.into(), error: clip(error).into() })
    }

    pub(crate) fn unschedulable(
        attempt: Option<PodAttempt>,
        reason: &str,
        nominated: Option<&str>,
    ) -> Self {
        let (reason, nominated) = (clip(reason).to_owned(), nominated.map(str::to_owned));
        Self::new(attempt, AttemptOutcome::Unschedulable { reason, nominated })
    }

    fn new(attempt: Option<PodAttempt>, outcome: AttemptOutcome) -> Self {
        let PodAttempt { number, plugins } = attempt.unwrap_or_default();
        Self { number, plugins, outcome }
    }
}

impl DecisionFacts for AttemptFacts {
    fn describe(self) -> DecisionSummary {
        let Self { number, plugins, outcome } = self;
        let trigger = match number {
            0 | 1 => "the pod has no node".to_owned(),
            _ => format!("attempt {number}, after a change of the cluster or a back-off"),
        };
        let (reason, plan, result) = match outcome {
            AttemptOutcome::Binding { node, error } => {
                let reason = match &plugins.nodes[..] {
                    [] => "was nominated or required, and fits",
                    [best, ..] if *best != node => "was preferred by an extender",
                    [_] if plugins.scores.is_empty() => "is the only node that fits",
                    _ => "has the highest score of the nodes that fit",
                };
                let result =
                    if error.is_empty() { "bound".to_owned() } else { format!("failed: {error}") };
                (format!("{node} {reason}"), format!("bind to {node}"), result)
            }
            AttemptOutcome::Unschedulable { reason, nominated } => {
                let plan = match nominated {
                    Some(node) => format!("preempt pods on {node}"),
                    None => "wait for a change of the cluster".to_owned(),
                };
                (reason, plan, "unschedulable".to_owned())
            }
        };
        DecisionSummary { trigger, reason, plan: vec![plan], result, plugins }
    }
}
