//! A log of the most recent pod changes, which lets controllers update their aggregates over pods incrementally.
//!
//! The log is part of the cache's snapshot. Unlike change notifications, it cannot lag behind the cache or have gaps: a
//! reader gets all changes since its last revision or, if some are no longer logged, gets none and starts over.

use std::collections::VecDeque;

use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Uid};

/// A reconcile may be delayed by one second. This covers that delay at several thousand changes per second.
const CHANGES_MAX: usize = 8192;
/// The log shrinks with the number of pods, so that it does not keep the keys of deleted pods in memory. With few pods,
/// starting over is cheap.
const CHANGES_PER_POD_MAX: usize = 4;
const CHANGES_MIN: usize = 256;

/// The creation, update or deletion of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodChange {
    pub revision: Revision,
    pub key: Key,
    /// The pod's UID before the change; `None` for a creation.
    pub previous_uid: Option<Uid>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct PodChangeLog {
    changes: VecDeque<PodChange>,
    /// All changes after this revision are in the log.
    complete_after: Revision,
}

impl PodChangeLog {
    pub(crate) fn starting_after(revision: Revision) -> Self {
        Self { changes: VecDeque::new(), complete_after: revision }
    }

    pub(crate) fn push(&mut self, change: PodChange, n_pods: usize) {
        while self.changes.len() >= (n_pods * CHANGES_PER_POD_MAX).clamp(CHANGES_MIN, CHANGES_MAX)
            && let Some(oldest) = self.changes.pop_front()
        {
            self.complete_after = oldest.revision;
        }
        self.changes.push_back(change);
    }

    pub(crate) fn after(
        &self,
        revision: Revision,
    ) -> Option<impl ExactSizeIterator<Item = &PodChange>> {
        let first = self.changes.partition_point(|it| it.revision <= revision);
        (revision >= self.complete_after).then(|| self.changes.range(first..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{self, key_of};

    #[test]
    fn returns_all_changes_or_none() {
        let mut log = PodChangeLog::starting_after(Revision(5));
        let n_after =
            |log: &PodChangeLog, revision| log.after(Revision(revision)).map(|it| it.len());
        assert_eq!((n_after(&log, 4), n_after(&log, 5)), (None, Some(0)));
        let key = key_of("pod/a");
        for revision in (6..).take(CHANGES_MAX + 1).map(Revision) {
            log.push(PodChange { revision, key: key.clone(), previous_uid: None }, CHANGES_MAX);
        }
        assert_eq!((n_after(&log, 5), n_after(&log, 6)), (None, Some(CHANGES_MAX)));
        log.push(PodChange { revision: Revision(10_000), key, previous_uid: None }, 0);
        assert_eq!((n_after(&log, 7), log.changes.len()), (None, CHANGES_MIN));
    }

    #[test]
    fn cache_has_no_changes_from_before_a_relist_or_the_future() {
        let mut cache = fixture::parse("pod/a\nsvc/a\npod/b").cache().clone();
        assert_eq!(cache.pod_changes_after(Revision(1)).map(|it| it.len()), Some(1));
        cache.clear_pod_changes();
        let is_known = [1, 3, 4].map(|it| cache.pod_changes_after(Revision(it)).is_some());
        assert_eq!(is_known, [false, true, false]);
    }
}
