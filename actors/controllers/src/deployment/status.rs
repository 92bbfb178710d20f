//! Computes a Deployment's status: counts, and the Available, Progressing and ReplicaFailure conditions with
//! Kubernetes' reasons.

use std::time::Duration;

use kactor_cache::workloads::DeploymentStatus;
use kactor_cache::{Condition, Deployment};
use kactor_protocol::Timestamp;
use serde_json::{Value, json};

use super::{DeploymentSync, max_unavailable};
use crate::conditions::{self, WholeSeconds};
use crate::plan::{PlanOperation, PlannedRequest, RequestVerb};

const AVAILABLE: &str = "Available";
const PROGRESSING: &str = "Progressing";
const REPLICA_FAILURE: &str = "ReplicaFailure";

const NEW_REPLICA_SET_AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";
const RESUMED: &str = "DeploymentResumed";

/// Whether all desired replicas are updated and available.
pub(super) fn is_complete(deployment: &Deployment, status: &DeploymentStatus) -> bool {
    status.updated == deployment.replicas
        && status.replicas == deployment.replicas
        && status.available == deployment.replicas
        && status.observed_generation >= deployment.meta.generation
}

impl DeploymentSync<'_> {
    /// Updates the status outside of a rollout step: counts, Available, and the paused or resumed condition.
    pub(super) fn sync_status_only(&mut self) {
        let mut status = self.compute_status();
        if self.deployment.progress_deadline_seconds.is_some() {
            self.update_paused_condition(&mut status);
        }
        self.plan_status(status);
    }

    /// Updates the status during a rollout, including the Progressing condition.
    pub(super) fn sync_rollout_status(&mut self) {
        let mut status = self.compute_status();
        let current = Condition::find(&status.conditions, PROGRESSING).cloned();
        let was_complete = status.replicas == status.updated
            && current.as_ref().is_some_and(|it| it.reason == NEW_REPLICA_SET_AVAILABLE);
        let is_create = |it: &PlannedRequest| matches!(it.operation, PlanOperation::Create { .. });
        if self.deployment.progress_deadline_seconds.is_none() {
            status.conditions.retain(|it| it.kind != PROGRESSING);
        } else if self.report_creation_failure(&mut status) {
            // The condition reports the error; the retry follows the queue's backoff.
        } else if self.plan.requests.iter().any(is_create) {
            // Without surge, the counts may never show that a rollout is under way, and its deadline would not apply.
            let (reason, message) = self.initial_progress();
            self.set_condition(&mut status, PROGRESSING, ("True", reason, message));
        } else if !was_complete {
            self.update_progressing(&mut status, current);
        }
        self.report_replica_failure(&mut status);
        if self.deployment.progress_deadline_seconds.is_some() {
            self.update_paused_condition(&mut status);
        }
        self.plan_status(status);
    }

    /// Computes the counts and the Available condition. Other fields keep their current values.
    pub(super) fn compute_status(&self) -> DeploymentStatus {
        let deployment = self.deployment;
        let sum = |count: &dyn Fn(&kactor_cache::ReplicaSet) -> i64| {
            self.all_replica_sets().map(|it| count(it)).sum()
        };
        let available: i64 = sum(&|it| it.status.available);
        let mut status = DeploymentStatus {
            observed_generation: deployment.meta.generation,
            replicas: sum(&|it| it.status.replicas),
            updated: self.new.as_ref().map_or(0, |it| it.status.replicas),
            ready: sum(&|it| it.status.ready),
            available,
            unavailable: (self.total_replicas() - available).max(0),
            // `None` until every ReplicaSet reports it.
            terminating: self.all_replica_sets().map(|it| it.status.terminating).sum(),
            ..deployment.status.clone()
        };
        let has_minimum = available >= deployment.replicas - max_unavailable(deployment);
        let (value, reason, message) = if has_minimum {
            ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
        } else {
            (
                "False",
                "MinimumReplicasUnavailable",
                "Deployment does not have minimum availability.",
            )
        };
        self.set_condition(&mut status, AVAILABLE, (value, reason, message.to_owned()));
        status
    }

    fn update_progressing(&self, status: &mut DeploymentStatus, current: Option<Condition>) {
        let name = match &self.new {
            Some(new) => format!("ReplicaSet {:?}", new.meta.name()),
            None => format!("Deployment {:?}", self.deployment.meta.name()),
        };
        if self.new.is_some() && is_complete(self.deployment, status) {
            let message = format!("{name} has successfully progressed.");
            self.set_condition(status, PROGRESSING, ("True", NEW_REPLICA_SET_AVAILABLE, message));
        } else if has_progressed(&self.deployment.status, status) {
            // Always rewrite the condition, because the deadline counts from `lastUpdateTime`.
            status.conditions.retain(|it| it.kind != PROGRESSING);
            let message = format!("{name} is progressing.");
            self.set_condition(status, PROGRESSING, ("True", "ReplicaSetUpdated", message));
            let last_transition =
                current.filter(|it| it.status == "True").and_then(|it| it.last_transition);
            let updated = status.conditions.last_mut().expect("the condition was just set");
            updated.last_transition = last_transition.or(updated.last_transition);
        } else if self.is_timed_out(current.as_ref()) {
            let message = format!("{name} has timed out progressing.");
            self.set_condition(status, PROGRESSING, ("False", TIMED_OUT, message));
        } else if current.is_none() {
            let (reason, message) = self.initial_progress();
            self.set_condition(status, PROGRESSING, ("True", reason, message));
        }
    }

    /// The initial Progressing reason: the new ReplicaSet was found, or this plan creates it.
    fn initial_progress(&self) -> (&'static str, String) {
        match &self.new {
            Some(new) => {
                ("FoundNewReplicaSet", format!("Found new replica set {:?}", new.meta.name()))
            }
            None => {
                let hash = super::replica_sets::template_hash(self.deployment);
                let name = format!("{}-{hash}", self.deployment.meta.name());
                ("NewReplicaSetCreated", format!("Created new replica set {name:?}"))
            }
        }
    }

    fn is_timed_out(&self, current: Option<&Condition>) -> bool {
        let Some(current) = current else { return false };
        match current.reason.as_str() {
            NEW_REPLICA_SET_AVAILABLE => false,
            TIMED_OUT => true,
            _ => self.deadline(current).is_some_and(|it| it < self.ctx.now),
        }
    }

    fn deadline(&self, current: &Condition) -> Option<Timestamp> {
        let seconds = u64::try_from(self.deployment.progress_deadline_seconds?).ok()?;
        Some(current.last_update?.plus(Duration::from_secs(seconds)))
    }

    fn report_creation_failure(&self, status: &mut DeploymentStatus) -> bool {
        let Some(failure) =
            self.ctx.observations.first_failure(RequestVerb::Create).filter(|_| self.new.is_none())
        else {
            return false;
        };
        let condition = ("False", "ReplicaSetCreateError", failure.message.clone());
        self.set_condition(status, PROGRESSING, condition);
        true
    }

    /// Sets the paused or resumed condition, so that a paused Deployment does not time out.
    fn update_paused_condition(&self, status: &mut DeploymentStatus) {
        let current = Condition::find(&status.conditions, PROGRESSING);
        if current.is_some_and(|it| it.reason == TIMED_OUT) {
            return;
        }
        let was_paused = current.is_some_and(|it| it.reason == PAUSED);
        if self.deployment.is_paused && !was_paused {
            let condition = ("Unknown", PAUSED, "Deployment is paused".to_owned());
            self.set_condition(status, PROGRESSING, condition);
        } else if !self.deployment.is_paused && was_paused {
            let condition = ("Unknown", RESUMED, "Deployment is resumed".to_owned());
            self.set_condition(status, PROGRESSING, condition);
        }
    }

    /// Copies ReplicaFailure from the new ReplicaSet, or else from an old one.
    fn report_replica_failure(&self, status: &mut DeploymentStatus) {
        status.conditions.retain(|it| it.kind != REPLICA_FAILURE);
        let failing = self
            .new
            .iter()
            .chain(&self.old)
            .find_map(|it| Condition::find(&it.status.conditions, REPLICA_FAILURE));
        if let Some(failure) = failing {
            let current = Condition::find(&self.deployment.status.conditions, REPLICA_FAILURE);
            let since = current.map_or(failure.last_transition, |it| it.last_transition);
            status.conditions.push(Condition {
                last_transition: since,
                last_update: since,
                ..failure.clone()
            });
        }
    }

    /// Sets a condition unless its status and reason are unchanged. `lastTransitionTime` changes only with the status.
    fn set_condition(
        &self,
        status: &mut DeploymentStatus,
        kind: &str,
        condition: (&str, &str, String),
    ) {
        let (value, reason, message) = condition;
        let current = Condition::find(&status.conditions, kind);
        if current.is_some_and(|it| it.status == value && it.reason == reason) {
            return;
        }
        conditions::set(&mut status.conditions, kind, (value, reason, &message), self.ctx.now);
        let updated = status.conditions.last_mut().expect("the condition was just set");
        updated.last_update = Some(self.ctx.now.whole_seconds());
    }

    fn plan_status(&mut self, status: DeploymentStatus) {
        let current = Condition::find(&status.conditions, PROGRESSING);
        let is_in_progress = current
            .is_some_and(|it| it.reason != NEW_REPLICA_SET_AVAILABLE && it.reason != TIMED_OUT);
        if is_in_progress
            && !self.deployment.is_paused
            && let Some(deadline) = current.and_then(|it| self.deadline(it))
        {
            self.plan.requeue_at(deadline.plus(Duration::from_secs(1)));
        }
        if status != self.deployment.status {
            let current_conditions = &self.deployment.status.conditions;
            let patch = conditions::omit_if_unchanged(
                status_to_json(&status),
                &status.conditions,
                current_conditions,
            );
            self.plan.patch_status(&self.deployment.meta, patch);
        }
    }
}

fn has_progressed(old: &DeploymentStatus, new: &DeploymentStatus) -> bool {
    new.updated > old.updated
        || new.replicas - new.updated < old.replicas - old.updated
        || new.ready > old.ready
        || new.available > old.available
}

/// Omits zero counts as Kubernetes does. `collisionCount` is patched separately, in `replica_sets.rs`.
fn status_to_json(status: &DeploymentStatus) -> Value {
    let count = |it: i64| if it == 0 { Value::Null } else { it.into() };
    json!({
        "observedGeneration": count(status.observed_generation),
        "replicas": count(status.replicas),
        "updatedReplicas": count(status.updated),
        "readyReplicas": count(status.ready),
        "availableReplicas": count(status.available),
        "unavailableReplicas": count(status.unavailable),
        "terminatingReplicas": status.terminating,
        "conditions": conditions::values(&status.conditions),
    })
}
