//! Computes a StatefulSet's status: pod counts and revisions.

use kactor_cache::stateful_sets::{StatefulSetStatus, StatefulUpdate};
use kactor_cache::{Phase, Pod};
use serde_json::{Value, json};

use super::{StatefulSetSync, revision_of};

impl StatefulSetSync<'_> {
    /// Plans a status update if needed, and requeues for pods that are about to become available.
    pub(super) fn sync_status(&mut self) {
        let status = self.compute_status();
        if status != self.stateful_set.status {
            self.plan.patch_status(&self.stateful_set.meta, status_to_json(&status));
        }
        for pod in self.pods.values() {
            let available_at = pod.available_at(self.stateful_set.min_ready_seconds);
            if let Some(available_at) = available_at.filter(|it| *it > self.ctx.now) {
                self.plan.requeue_at(available_at);
            }
        }
    }

    fn compute_status(&self) -> StatefulSetStatus {
        let stateful_set = self.stateful_set;
        let count = |predicate: &dyn Fn(&Pod) -> bool| {
            i64::try_from(self.pods.values().filter(|it| predicate(it)).count()).unwrap_or(i64::MAX)
        };
        let is_ready = |it: &Pod| it.phase == Phase::Running && it.is_ready();
        let has_revision = |it: &Pod, revision: &str| {
            !it.meta.is_terminating() && revision_of(it) == Some(revision)
        };
        let (current, update) =
            (self.current_revision.meta.name(), self.update_revision.meta.name());
        let mut status = StatefulSetStatus {
            observed_generation: stateful_set.meta.generation,
            replicas: count(&|_| true),
            ready: count(&is_ready),
            available: count(&|it| {
                is_ready(it) && it.is_available(stateful_set.min_ready_seconds, self.ctx.now)
            }),
            current: count(&|it| has_revision(it, current)),
            updated: count(&|it| has_revision(it, update)),
            current_revision: current.to_owned(),
            update_revision: update.to_owned(),
            collision_count: stateful_set.status.collision_count,
        };
        let is_complete = matches!(stateful_set.update, StatefulUpdate::RollingUpdate { .. })
            && [status.replicas, status.ready, status.updated]
                .iter()
                .all(|it| *it == stateful_set.replicas);
        if is_complete {
            status.current = status.updated;
            status.current_revision = status.update_revision.clone();
        }
        status
    }
}

/// Omits zero counts as Kubernetes does, except for the required fields.
fn status_to_json(status: &StatefulSetStatus) -> Value {
    let count = |it: i64| if it == 0 { Value::Null } else { it.into() };
    json!({
        "observedGeneration": count(status.observed_generation),
        "replicas": status.replicas,
        "readyReplicas": count(status.ready),
        "availableReplicas": status.available,
        "currentReplicas": count(status.current),
        "updatedReplicas": count(status.updated),
        "currentRevision": status.current_revision,
        "updateRevision": status.update_revision,
        "collisionCount": status.collision_count,
    })
}
