//! Computes a ReplicaSet's status: pod counts and the `ReplicaFailure` condition.

use kactor_cache::workloads::ReplicaSetStatus;
use kactor_cache::{Condition, ReplicaSet};
use serde_json::{Value, json};

use super::counts::PodCounts;
use crate::conditions;
use crate::controller::ReconcileContext;
use crate::plan::{Plan, RequestVerb};

const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Plans a status update if needed, and requeues for pods that are about to become available.
pub(super) fn plan_status(
    plan: &mut Plan,
    replica_set: &ReplicaSet,
    counts: PodCounts,
    ctx: &ReconcileContext<'_>,
    reports_terminating: bool,
) {
    let mut status = compute_status(replica_set, counts, ctx);
    if !reports_terminating {
        status.terminating = None;
    }
    if status != replica_set.status {
        let current_conditions = &replica_set.status.conditions;
        let patch = conditions::omit_if_unchanged(
            status_to_json(&status),
            &status.conditions,
            current_conditions,
        );
        plan.patch_status(&replica_set.meta, patch);
    }
    if let Some(available_at) = counts.next_available_at {
        plan.requeue_at(available_at);
    }
}

fn compute_status(
    replica_set: &ReplicaSet,
    counts: PodCounts,
    ctx: &ReconcileContext<'_>,
) -> ReplicaSetStatus {
    let count = |n_pods: usize| i64::try_from(n_pods).unwrap_or(i64::MAX);
    ReplicaSetStatus {
        observed_generation: replica_set.meta.generation,
        replicas: count(counts.active),
        fully_labeled: count(counts.fully_labeled),
        ready: count(counts.ready),
        available: count(counts.available),
        terminating: Some(count(counts.terminating)),
        conditions: conditions(replica_set, ctx),
    }
}

/// `ReplicaFailure` is set while the last plan's creations or deletions failed.
fn conditions(replica_set: &ReplicaSet, ctx: &ReconcileContext<'_>) -> Vec<Condition> {
    let mut conditions = replica_set.status.conditions.clone();
    let failed =
        ctx.observations.first_failure(RequestVerb::Create).map(|it| ("FailedCreate", it)).or_else(
            || ctx.observations.first_failure(RequestVerb::Delete).map(|it| ("FailedDelete", it)),
        );
    let Some((reason, failure)) = failed else {
        conditions.retain(|it| it.kind != REPLICA_FAILURE);
        return conditions;
    };
    if Condition::find(&conditions, REPLICA_FAILURE).is_none() {
        let condition = ("True", reason, failure.message.as_str());
        conditions::set(&mut conditions, REPLICA_FAILURE, condition, ctx.now);
    }
    conditions
}

/// Omits zero counts as Kubernetes does, except for `replicas`.
fn status_to_json(status: &ReplicaSetStatus) -> Value {
    let count = |it: i64| if it == 0 { Value::Null } else { it.into() };
    json!({
        "replicas": status.replicas,
        "fullyLabeledReplicas": count(status.fully_labeled),
        "readyReplicas": count(status.ready),
        "availableReplicas": count(status.available),
        "terminatingReplicas": status.terminating,
        "observedGeneration": count(status.observed_generation),
        "conditions": conditions::values(&status.conditions),
    })
}
