//! Proportional scaling. When `replicas` changes during a rollout, each active ReplicaSet gets a share of the
//! difference.

use std::sync::Arc;

use kactor_cache::ReplicaSet;
use kactor_cache::workloads::DeploymentStrategy;

use super::replica_sets::{desired_replicas_annotation, max_replicas_annotation};
use super::{DeploymentSync, StepResult, max_surge};

impl DeploymentSync<'_> {
    pub(super) fn scale_proportionally(&mut self) -> StepResult {
        let n_requests_before = self.plan.requests.len();
        let active: Vec<Arc<ReplicaSet>> = self.active_replica_sets().cloned().collect();
        match &active[..] {
            [] => {
                let latest = self.new.clone().or_else(|| self.old.last().cloned());
                latest.into_iter().for_each(|it| self.scale_only(&it));
            }
            [only] => self.scale_only(only),
            _ if self.new_is_saturated() => {
                for replica_set in self.old.clone().iter().filter(|it| it.replicas > 0) {
                    self.scale(replica_set, 0);
                }
            }
            _ if matches!(self.deployment.strategy, DeploymentStrategy::RollingUpdate { .. }) => {
                self.distribute_replicas(active);
            }
            _ => {}
        }
        if self.plan.requests.len() > n_requests_before {
            StepResult::Changed
        } else {
            StepResult::Unchanged
        }
    }

    /// As on Kubernetes, a change of `maxSurge` alone leaves the annotations as they are.
    fn scale_only(&mut self, replica_set: &ReplicaSet) {
        let desired = self.deployment.replicas;
        if replica_set.replicas != desired
            || desired_replicas_annotation(replica_set) != Some(desired)
        {
            self.scale(replica_set, desired);
        }
    }

    fn new_is_saturated(&self) -> bool {
        let desired = self.deployment.replicas;
        self.new.as_ref().is_some_and(|it| {
            desired_replicas_annotation(it) == Some(desired)
                && it.replicas == desired
                && it.status.available == desired
        })
    }

    /// Larger ReplicaSets come first and get the rounding remainder. Ties go to the newer one when scaling up, and to
    /// the older one when scaling down.
    fn distribute_replicas(&mut self, mut active: Vec<Arc<ReplicaSet>>) {
        let total: i64 = active.iter().map(|it| it.replicas).sum();
        let allowed = match self.deployment.replicas {
            0 => 0,
            desired => desired + max_surge(self.deployment),
        };
        let to_add = allowed - total;
        active.sort_by(|a, b| {
            let by_age = a.age_order().cmp(&b.age_order());
            let by_age = if to_add > 0 { by_age.reverse() } else { by_age };
            b.replicas.cmp(&a.replicas).then(by_age)
        });
        let mut added = 0;
        let mut sizes: Vec<i64> = Vec::with_capacity(active.len());
        for replica_set in &active {
            let share = self.capped_size_change(replica_set, to_add, added);
            added += share;
            sizes.push(replica_set.replicas + share);
        }
        if let Some(first) = sizes.first_mut() {
            *first = (*first + to_add - added).max(0);
        }
        for (replica_set, size) in active.iter().zip(sizes) {
            self.scale(replica_set, size);
        }
    }

    fn capped_size_change(&self, replica_set: &ReplicaSet, to_add: i64, added: i64) -> i64 {
        let remaining = to_add - added;
        if replica_set.replicas == 0 || remaining == 0 {
            return 0;
        }
        let share = self.proportional_size_change(replica_set);
        if to_add > 0 { share.min(remaining) } else { share.max(remaining) }
    }

    /// The change that keeps the ReplicaSet's size proportional to the Deployment's.
    fn proportional_size_change(&self, replica_set: &ReplicaSet) -> i64 {
        if self.deployment.replicas == 0 {
            return -replica_set.replicas;
        }
        let new_max = self.deployment.replicas + max_surge(self.deployment);
        let old_max =
            max_replicas_annotation(replica_set).unwrap_or(self.deployment.status.replicas);
        if old_max == 0 {
            return 0;
        }
        // Rounds half up; neither factor is negative.
        (2 * replica_set.replicas * new_max + old_max).div_euclid(2 * old_max)
            - replica_set.replicas
    }
}
