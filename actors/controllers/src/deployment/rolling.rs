//! One step of a rolling update: scales up the new ReplicaSet within `maxSurge`, or scales down old ones within
//! `maxUnavailable`.

use std::sync::Arc;

use kactor_cache::ReplicaSet;
use kactor_cache::workloads::DeploymentStrategy;

use super::{DeploymentSync, StepResult, max_surge, max_unavailable};

impl DeploymentSync<'_> {
    /// The size that the new ReplicaSet may have now, given its current size.
    pub(super) fn new_replica_set_size(&self, current: i64) -> i64 {
        let desired = self.deployment.replicas;
        if self.deployment.strategy == DeploymentStrategy::Recreate {
            return desired;
        }
        let total_max = desired + max_surge(self.deployment);
        let total = self.total_replicas();
        if total >= total_max {
            return current;
        }
        let new_size = current + (total_max - total).min(desired - current);
        assert!(
            new_size <= desired,
            "the new ReplicaSet must not exceed the Deployment's replicas"
        );
        new_size
    }

    pub(super) fn scale_up_new(&mut self, new: &ReplicaSet) -> StepResult {
        let desired = self.deployment.replicas;
        let size =
            if new.replicas > desired { desired } else { self.new_replica_set_size(new.replicas) };
        if size == new.replicas {
            return StepResult::Unchanged;
        }
        self.scale(new, size);
        StepResult::Changed
    }

    pub(super) fn scale_down_old(&mut self, new: &ReplicaSet) -> StepResult {
        if self.old.iter().all(|it| it.replicas == 0) {
            return StepResult::Unchanged;
        }
        let min_available = self.deployment.replicas - max_unavailable(self.deployment);
        let new_unavailable = new.replicas - new.status.available;
        let max_scale_down = self.total_replicas() - min_available - new_unavailable;
        if max_scale_down <= 0 {
            return StepResult::Unchanged;
        }
        // Remove unhealthy pods first, because that does not reduce availability.
        let mut sizes: Vec<i64> = self.old.iter().map(|it| it.replicas).collect();
        remove_unhealthy(&self.old, &mut sizes, max_scale_down);
        self.remove_available(&mut sizes, min_available);
        let mut step = StepResult::Unchanged;
        for (replica_set, size) in self.old.clone().iter().zip(sizes) {
            assert!((0..=replica_set.replicas).contains(&size), "an old ReplicaSet must not grow");
            if size != replica_set.replicas {
                self.scale(replica_set, size);
                step = StepResult::Changed;
            }
        }
        step
    }

    fn remove_available(&self, sizes: &mut [i64], min_available: i64) {
        // A ReplicaSet that was just scaled down still reports the pods that it is about to delete.
        let available: i64 =
            self.all_replica_sets().map(|it| it.status.available.min(it.replicas)).sum();
        let mut remaining = (available - min_available).max(0);
        for size in sizes {
            let n_removed = remaining.min(*size);
            *size -= n_removed;
            remaining -= n_removed;
        }
    }
}

fn remove_unhealthy(old: &[Arc<ReplicaSet>], sizes: &mut [i64], max_scale_down: i64) {
    let mut remaining = max_scale_down;
    for (replica_set, size) in old.iter().zip(sizes) {
        let unhealthy = (replica_set.replicas - replica_set.status.available).max(0);
        let n_removed = remaining.min(unhealthy).min(*size);
        *size -= n_removed;
        remaining -= n_removed;
    }
}
