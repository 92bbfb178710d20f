//! Rolling update of a DaemonSet, with `maxUnavailable` or `maxSurge`.

use std::sync::Arc;

use kactor_cache::Pod;
use kactor_cache::daemon_sets::DaemonUpdate;

use super::{DaemonPlacement, DaemonSetSync};

/// The non-terminating pods of one node.
enum NodePodVersions {
    None,
    Old(Arc<Pod>),
    New(Arc<Pod>),
    Both {
        old: Arc<Pod>,
        new: Arc<Pod>,
    },
    /// More than one old or more than one new pod.
    Duplicates,
}

impl DaemonSetSync<'_> {
    pub(super) fn rolling_update(&mut self) {
        let DaemonUpdate::RollingUpdate { max_surge, max_unavailable } = self.daemon_set.update
        else {
            return;
        };
        let n_desired = self.n_desired();
        match (max_surge.round_up(n_desired), max_unavailable.round_up(n_desired)) {
            (0, 0) => self.replace_old_pods(1), // otherwise the update could not progress
            (0, unavailable) => self.replace_old_pods(unavailable),
            (surge, _) => self.surge(surge, n_desired),
        }
    }

    pub(super) fn n_desired(&self) -> i64 {
        let desired = self.nodes.values().filter(|it| **it == DaemonPlacement::Required);
        i64::try_from(desired.count()).unwrap_or(i64::MAX)
    }

    /// Whether a node may have a second pod during an update.
    pub(super) fn allows_surge(&self) -> bool {
        match self.daemon_set.update {
            DaemonUpdate::RollingUpdate { max_surge, .. } => max_surge.round_up(1) > 0,
            DaemonUpdate::OnDelete => false,
        }
    }

    /// Deletes old pods; the next reconcile creates the new ones. Unavailable old pods are always deleted.
    fn replace_old_pods(&mut self, unavailable_max: i64) {
        let mut unavailable_left = unavailable_max;
        let (mut unavailable, mut available) = (Vec::new(), Vec::new());
        for pods in self.pods.values() {
            match self.versions(pods) {
                NodePodVersions::Old(old) if self.is_available(&old) => available.push(old),
                NodePodVersions::New(new) if self.is_available(&new) => {}
                NodePodVersions::Old(old) => {
                    unavailable.push(old);
                    unavailable_left -= 1;
                }
                _ => unavailable_left -= 1,
            }
        }
        self.to_delete.extend(unavailable);
        self.to_delete
            .extend(available.into_iter().take(usize::try_from(unavailable_left).unwrap_or(0)));
    }

    /// Creates new pods next to old ones, and deletes the old ones whose replacements are available.
    fn surge(&mut self, surge_max: i64, n_desired: i64) {
        let mut surge_left = surge_max;
        let mut n_available = 0;
        let (mut candidates, mut without_replacement) = (Vec::new(), Vec::new());
        for (node, pods) in &self.pods {
            let should_run = self.nodes.get(node.as_str()) == Some(&DaemonPlacement::Required);
            match self.versions(pods) {
                NodePodVersions::None => {}
                NodePodVersions::New(new) => n_available += i64::from(self.is_available(&new)),
                NodePodVersions::Old(old) => match (self.is_available(&old), should_run) {
                    (true, true) => {
                        n_available += 1;
                        candidates.push(node.clone());
                    }
                    (true, false) => {
                        n_available += 1;
                        without_replacement.push(old);
                    }
                    (false, true) => self.to_create.push(node.clone()),
                    (false, false) => self.to_delete.push(old),
                },
                NodePodVersions::Both { old, new } => {
                    let is_done = self.is_available(&new);
                    n_available += i64::from(is_done || self.is_available(&old));
                    if is_done {
                        self.to_delete.push(old);
                    } else {
                        surge_left -= 1;
                    }
                }
                NodePodVersions::Duplicates => surge_left -= 1,
            }
        }
        self.to_create
            .extend(candidates.into_iter().take(usize::try_from(surge_left).unwrap_or(0)));
        // An old pod that gets no replacement is deleted only if enough pods remain available.
        let n_spare = usize::try_from(n_available - n_desired).unwrap_or(0);
        self.to_delete.extend(without_replacement.into_iter().take(n_spare));
    }

    /// Keeps at most the first old and the first new pod on a node. Both are kept only while the old pod is ready and
    /// the new pod is not yet available.
    pub(super) fn prune_surge_pods(&mut self, running: Vec<Arc<Pod>>) {
        let (mut old, mut new) = (None, None);
        for pod in running {
            let slot = if self.is_updated(&pod) { &mut new } else { &mut old };
            if slot.is_none() {
                *slot = Some(pod);
            } else {
                self.to_delete.push(pod);
            }
        }
        if let (Some(old), Some(new)) = (old, new)
            && (!old.is_ready() || self.is_available(&new))
        {
            self.to_delete.push(old);
        }
    }

    fn versions(&self, pods: &[Arc<Pod>]) -> NodePodVersions {
        let active = pods.iter().filter(|it| !it.meta.is_terminating()).cloned();
        let (new, old): (Vec<_>, Vec<_>) = active.partition(|it| self.is_updated(it));
        match (old.as_slice(), new.as_slice()) {
            ([], []) => NodePodVersions::None,
            ([old], []) => NodePodVersions::Old(old.clone()),
            ([], [new]) => NodePodVersions::New(new.clone()),
            ([old], [new]) => NodePodVersions::Both { old: old.clone(), new: new.clone() },
            _ => NodePodVersions::Duplicates,
        }
    }

    pub(super) fn is_available(&self, pod: &Pod) -> bool {
        pod.is_available(self.daemon_set.min_ready_seconds, self.ctx.now)
    }
}
