//! Evaluates `spec.podFailurePolicy` against a pod's exit codes and conditions. The first matching rule applies.

use kactor_cache::jobs::{FailureAction, FailureCause, FailureRule};
use kactor_cache::{Job, Pod};

/// Returns `None` if no rule matches, in which case the failure counts.
pub(super) fn action_on(job: &Job, pod: &Pod) -> Option<FailureAction> {
    job.failure_rules.iter().find(|it| match_rule(it, pod).is_some()).map(|it| it.action)
}

/// Returns the failure message if the pod matches a `FailJob` rule.
pub(super) fn fails_job(job: &Job, pod: &Pod) -> Option<String> {
    let (index, message) = job
        .failure_rules
        .iter()
        .enumerate()
        .find_map(|(index, it)| Some((index, match_rule(it, pod)?)))?;
    let fails = job.failure_rules[index].action == FailureAction::FailJob;
    fails.then(|| format!("{message} matching FailJob rule at index {index}"))
}

fn match_rule(rule: &FailureRule, pod: &Pod) -> Option<String> {
    let name = || format!("{}/{}", pod.meta.namespace(), pod.name());
    match &rule.cause {
        // `is_listed` is true for the operator `In`, and false for `NotIn`.
        FailureCause::Exit { container, is_listed, codes } => {
            let exit = pod.termination().exits.iter().find(|it| {
                it.code != 0
                    && container.as_ref().is_none_or(|desired| *desired == it.container)
                    && codes.contains(&it.code) == *is_listed
            })?;
            let (container, code) = (&exit.container, exit.code);
            Some(format!("Container {container} for pod {} failed with exit code {code}", name()))
        }
        FailureCause::Conditions(patterns) => {
            let condition = pod.conditions.iter().find(|it| {
                patterns.iter().any(|(kind, status)| *kind == it.kind && *status == it.status)
            })?;
            Some(format!("Pod {} has condition {}", name(), condition.kind))
        }
    }
}
