//! Rolling update of a StatefulSet: deletes outdated pods from the highest ordinal down, a few at a time.

use kactor_cache::Pod;
use kactor_cache::stateful_sets::StatefulUpdate;

use super::{StatefulSetSync, revision_of};

impl StatefulSetSync<'_> {
    /// Deletes outdated pods within `maxUnavailable`. An outdated pod that is already unavailable is deleted even if
    /// that limit is reached, because the update may fix it.
    pub(super) fn rolling_update(&mut self) {
        let stateful_set = self.stateful_set;
        let StatefulUpdate::RollingUpdate { partition, max_unavailable } = stateful_set.update
        else {
            return;
        };
        let max = max_unavailable.round_down(stateful_set.replicas).max(1);
        let mut n_unavailable = 0;
        // Unavailable pods that are already being replaced.
        let mut n_in_progress = 0;
        for ordinal in stateful_set.ordinals() {
            let pod = self.pods.get(&ordinal);
            if !pod.is_some_and(|it| self.is_available(it)) {
                n_unavailable += 1;
                n_in_progress += i64::from(!pod.is_some_and(|it| self.is_outdated(it)));
            }
        }
        for ordinal in stateful_set.ordinals().rev() {
            if ordinal < stateful_set.first_ordinal.saturating_add(partition)
                || n_in_progress >= max
            {
                return;
            }
            let Some(pod) = self.pods.get(&ordinal).cloned() else { continue };
            if !self.is_outdated(&pod) {
                continue;
            }
            if self.is_available(&pod) {
                if n_unavailable >= max {
                    continue;
                }
                n_unavailable += 1;
            }
            n_in_progress += 1;
            self.delete_pod(&pod);
        }
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        !pod.meta.is_terminating() && revision_of(pod) != Some(self.update_revision.meta.name())
    }
}
