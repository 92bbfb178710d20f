//! Computes a ReplicaSet's status: pod counts and the `ReplicaFailure` condition.

use std::sync::Arc;

use kactor_view::workloads::ReplicaSetStatus;
use kactor_view::{Condition, Pod, ReplicaSet};
use serde_json::{Value, json};

use super::next_available_at;
use crate::conditions;
use crate::controller::ReconcileContext;
use crate::plan::{Plan, RequestVerb};

const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Plans a status update if needed, and requeues for pods that are about to become available.
pub(super) fn plan_status(
    plan: &mut Plan,
    replica_set: &ReplicaSet,
    active: &[Arc<Pod>],
    ctx: &ReconcileContext<'_>,
    reports_terminating: bool,
) {
    let mut status = compute_status(replica_set, active, ctx);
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
    if let Some(available_at) = next_available_at(active, replica_set.min_ready_seconds, ctx.now) {
        plan.requeue_at(available_at);
    }
}

fn compute_status(
    replica_set: &ReplicaSet,
    active: &[Arc<Pod>],
    ctx: &ReconcileContext<'_>,
) -> ReplicaSetStatus {
    let count = |predicate: &dyn Fn(&Pod) -> bool| {
        i64::try_from(active.iter().filter(|it| predicate(it)).count()).unwrap_or(i64::MAX)
    };
    let desired = &replica_set.template.labels;
    ReplicaSetStatus {
        observed_generation: replica_set.meta.generation,
        replicas: count(&|_| true),
        fully_labeled: count(&|it| {
            desired.iter().all(|(key, value)| it.meta.labels.get(key) == Some(value))
        }),
        ready: count(&Pod::is_ready),
        available: count(&|it| it.is_available(replica_set.min_ready_seconds, ctx.now)),
        terminating: Some(count_terminating(replica_set, ctx)),
        conditions: conditions(replica_set, ctx),
    }
}

/// Counts the owned pods that are terminating.
fn count_terminating(replica_set: &ReplicaSet, ctx: &ReconcileContext<'_>) -> i64 {
    let owned = ctx.cache.pods().owned_by(replica_set.meta.namespace(), &replica_set.meta.uid);
    let n = owned.filter(|it| it.meta.is_terminating() && !it.is_terminal()).count();
    i64::try_from(n).unwrap_or(i64::MAX)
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
