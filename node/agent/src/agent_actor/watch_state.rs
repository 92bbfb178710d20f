//! Tracks a node's position in a watch: which batches to apply, which are too old, and when a full list is complete.
//!
//! A watch can move from one control host to another but never goes backward: a batch older than the current position
//! is rejected. During a relist the watch has no resume position until the list is complete, and a list that is older
//! than the current position deletes nothing.
//!
//! A position is a (restore epoch, revision) pair. The epoch increases when the cluster is restored from a snapshot.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_protocol::node::{BatchKind, ObjectsChanged, WatchPosition};

/// A watch that is idle for this long is restarted. A healthy watch sends its position every minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Default)]
pub struct NodeWatchState {
    /// The current position. Older batches are rejected.
    position: Option<WatchPosition>,
    /// The position to resume from; `None` during a relist.
    resume: Option<WatchPosition>,
    /// During a relist, the UIDs listed so far.
    listed: Option<BTreeSet<String>>,
    /// Monotonic time of the last batch or request.
    last_activity: Duration,
    n_requests: u64,
}

/// How the node must handle a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The batch is older than the current position.
    Rejected,
    /// Apply the changes. `starts_relist` marks the first batch of a relist.
    Accepted { starts_relist: bool },
    /// Apply the changes. The relist is complete, and `listed` holds all UIDs that exist.
    Complete { listed: BTreeSet<String> },
    /// A full list that is older than the current position, so it cannot prove that anything was deleted.
    StaleList,
}

impl NodeWatchState {
    /// Records a new watch request and returns its ID and the resume position.
    pub fn begin_request(&mut self, now: Duration) -> (u64, Option<WatchPosition>) {
        (self.last_activity, self.n_requests) = (now, self.n_requests + 1);
        (self.n_requests, self.resume)
    }

    /// Whether this request is the most recent one.
    pub fn is_latest(&self, request_id: u64) -> bool {
        self.n_requests == request_id
    }

    pub fn is_idle(&self, now: Duration) -> bool {
        self.n_requests > 0 && now.saturating_sub(self.last_activity) > IDLE_TIMEOUT
    }

    /// The position up to which the node's state is complete.
    pub fn position(&self) -> Option<WatchPosition> {
        self.position
    }

    pub fn is_complete(&self) -> bool {
        self.listed.is_none() && self.position.is_some()
    }

    pub fn apply(&mut self, batch: &ObjectsChanged, now: Duration) -> BatchOutcome {
        self.last_activity = now;
        let is_old = self.position.is_some_and(|current| batch.position < current);
        if is_old && batch.kind == BatchKind::Continue {
            return BatchOutcome::Rejected;
        }
        // An empty `Relist` batch restarts the relist and discards an unfinished one.
        let starts_relist =
            batch.kind == BatchKind::Relist && (batch.changes.is_empty() || self.listed.is_none());
        if starts_relist {
            (self.listed, self.resume) = (Some(BTreeSet::new()), None);
        }
        if let Some(listed) = &mut self.listed {
            listed.extend(batch.changes.iter().map(|it| it.uid.as_str().to_owned()));
        }
        let listed = if batch.kind == BatchKind::Complete { self.listed.take() } else { None };
        if self.listed.is_none() && is_old {
            return BatchOutcome::StaleList;
        }
        // Only a complete list can be resumed from.
        if self.listed.is_none() {
            (self.position, self.resume) = (Some(batch.position), Some(batch.position));
        }
        match listed {
            Some(listed) => BatchOutcome::Complete { listed },
            None => BatchOutcome::Accepted { starts_relist },
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Revision;
    use kactor_protocol::node::{NodeWatchChange, NodeWatchKind};

    use super::*;

    fn position_at(restore_epoch: u64, revision: u64) -> WatchPosition {
        WatchPosition { restore_epoch, revision: Revision(revision) }
    }

    fn batch(kind: BatchKind, position: WatchPosition, uids: &[&str]) -> ObjectsChanged {
        let change = |uid: &&str| NodeWatchChange {
            namespace: "default".to_owned(),
            name: (*uid).to_owned(),
            uid: (*uid).into(),
            revision: position.revision,
            object: None,
        };
        ObjectsChanged {
            watch: NodeWatchKind::Pods,
            kind,
            position,
            changes: uids.iter().map(change).collect(),
        }
    }

    fn apply_batch(
        state: &mut NodeWatchState,
        kind: BatchKind,
        position: WatchPosition,
        uids: &[&str],
    ) -> BatchOutcome {
        state.apply(&batch(kind, position, uids), Duration::ZERO)
    }

    fn complete(uids: &[&str]) -> BatchOutcome {
        BatchOutcome::Complete { listed: uids.iter().map(|it| (*it).to_owned()).collect() }
    }

    #[test]
    fn resumes_from_position_and_rejects_older_batches() {
        let mut state = NodeWatchState::default();
        assert_eq!(state.begin_request(Duration::ZERO).1, None);
        assert_eq!(
            apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &[]),
            BatchOutcome::Accepted { starts_relist: true }
        );
        assert_eq!(
            apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &["a"]),
            BatchOutcome::Accepted { starts_relist: false }
        );
        assert!(!state.is_complete());
        assert_eq!(
            apply_batch(&mut state, BatchKind::Complete, position_at(0, 9), &["b"]),
            complete(&["a", "b"])
        );
        assert_eq!(
            apply_batch(&mut state, BatchKind::Continue, position_at(0, 12), &["c"]),
            BatchOutcome::Accepted { starts_relist: false }
        );
        assert_eq!(
            apply_batch(&mut state, BatchKind::Continue, position_at(0, 11), &["b"]),
            BatchOutcome::Rejected
        );
        assert_eq!(state.begin_request(Duration::ZERO).1, Some(position_at(0, 12)));
        let restored = apply_batch(&mut state, BatchKind::Continue, position_at(1, 3), &["b"]);
        assert_eq!(
            restored,
            BatchOutcome::Accepted { starts_relist: false },
            "revisions restart in a new restore epoch"
        );
    }

    #[test]
    fn discards_interrupted_relist() {
        let mut state = NodeWatchState::default();
        apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &[]);
        apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &["deleted-meanwhile"]);
        apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &[]);
        assert_eq!(
            apply_batch(&mut state, BatchKind::Complete, position_at(0, 9), &["a"]),
            complete(&["a"])
        );
    }

    #[test]
    fn has_no_resume_position_during_relist() {
        let mut state = NodeWatchState::default();
        apply_batch(&mut state, BatchKind::Continue, position_at(0, 12), &["c"]);
        apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &[]);
        assert_eq!(
            state.begin_request(Duration::ZERO).1,
            None,
            "the relist supersedes the old position"
        );
        let stale = apply_batch(&mut state, BatchKind::Complete, position_at(0, 11), &[]);
        assert_eq!(
            stale,
            BatchOutcome::StaleList,
            "c is newer than this list and must not be deleted"
        );
        assert_eq!(state.position(), Some(position_at(0, 12)));
    }

    #[test]
    fn duplicate_batch_changes_nothing() {
        let mut state = NodeWatchState::default();
        for expected in [
            BatchOutcome::Accepted { starts_relist: true },
            BatchOutcome::Accepted { starts_relist: true },
        ] {
            assert_eq!(
                apply_batch(&mut state, BatchKind::Relist, position_at(0, 0), &[]),
                expected
            );
        }
        assert_eq!(
            apply_batch(&mut state, BatchKind::Complete, position_at(0, 9), &["a"]),
            complete(&["a"])
        );
        let duplicate = apply_batch(&mut state, BatchKind::Complete, position_at(0, 9), &["a"]);
        assert_eq!(duplicate, BatchOutcome::Accepted { starts_relist: false });
        assert_eq!(state.begin_request(Duration::ZERO).1, Some(position_at(0, 9)));
    }

    #[test]
    fn unrequested_watch_is_not_idle() {
        let mut state = NodeWatchState::default();
        assert!(!state.is_idle(Duration::from_secs(9999)));
        state.begin_request(Duration::from_secs(10));
        assert!(!state.is_idle(Duration::from_secs(190)));
        assert!(state.is_idle(Duration::from_secs(191)));
    }
}
