//! Computes a DaemonSet's status.

use kactor_cache::daemon_sets::DaemonSetStatus;
use serde_json::{Value, json};

use super::{DaemonPlacement, DaemonSetSync};

impl DaemonSetSync<'_> {
    /// Plans a status update if needed, and requeues for pods that are about to become available.
    pub(super) fn sync_status(&mut self) {
        let status = self.compute_status();
        if status != self.daemon_set.status {
            self.plan.patch_status(&self.daemon_set.meta, status_to_json(&status));
        }
        for pod in self.pods.values().flatten() {
            let available_at = pod.available_at(self.daemon_set.min_ready_seconds);
            if let Some(available_at) = available_at.filter(|it| *it > self.ctx.now) {
                self.plan.requeue_at(available_at);
            }
        }
    }

    /// Only the first pod on each node counts.
    fn compute_status(&self) -> DaemonSetStatus {
        let daemon_set = self.daemon_set;
        let mut status = DaemonSetStatus {
            observed_generation: daemon_set.meta.generation,
            desired: self.n_desired(),
            collision_count: daemon_set.status.collision_count,
            conditions: daemon_set.status.conditions.clone(),
            ..DaemonSetStatus::default()
        };
        for (node, placement) in &self.nodes {
            let Some(pod) = self.pods.get(*node).and_then(|it| it.first()) else { continue };
            if *placement != DaemonPlacement::Required {
                status.misscheduled += 1;
                continue;
            }
            status.current += 1;
            status.updated += i64::from(self.is_updated(pod));
            status.ready += i64::from(pod.is_ready());
            status.available += i64::from(self.is_available(pod));
        }
        status.unavailable = status.desired - status.available;
        status
    }
}

/// Omits zero counts as Kubernetes does, except for the required fields. `collisionCount` is patched where it is
/// incremented.
fn status_to_json(status: &DaemonSetStatus) -> Value {
    let count = |it: i64| if it == 0 { Value::Null } else { it.into() };
    json!({
        "observedGeneration": count(status.observed_generation),
        "desiredNumberScheduled": status.desired,
        "currentNumberScheduled": status.current,
        "numberMisscheduled": status.misscheduled,
        "numberReady": status.ready,
        "updatedNumberScheduled": count(status.updated),
        "numberAvailable": count(status.available),
        "numberUnavailable": count(status.unavailable),
    })
}
