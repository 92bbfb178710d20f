//! A watch: first replays the changes since its start revision page by page, then receives live changes from the hub,
//! which dispatches them to all watchers.
//!
//! Invariant: every matching change after the start revision is delivered exactly once, in revision order, or the watch
//! is closed with a reason. `Progress(r)` is a bookmark: all changes up to `r` have been delivered. An idle watcher is
//! not woken for a bookmark; `next` returns one when it is polled with no change to deliver.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use kactor_protocol::ids::Revision;
use kactor_state::{Change, ClusterState, CompactedError};

use crate::hub::{WatchBuffer, WatchFilter, matches_filter};
use crate::key_index::IndexFn;
use crate::shared_state::SharedState;

/// Maximum number of changes read per read lock while catching up.
const CATCH_UP_LEN: usize = 1024;

/// What a watch yields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchItem {
    Change(Arc<Change>),
    /// All changes up to this revision have been delivered.
    Progress(Revision),
}

/// The reason a watch closed. The client resumes from its last revision, except after `Compacted` and `Restored`, which
/// require a relist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WatchClosed {
    #[error("watch closed because the client read too slowly; resume from the last revision")]
    Slow,
    #[error("watch expired because its revision has been compacted; relist")]
    Compacted,
    #[error("the store stopped")]
    Stopped,
    #[error("watch expired because the store was restored from a snapshot; relist")]
    Restored,
}

/// A stream of changes under a prefix.
pub struct Watch {
    shared_state: Arc<SharedState>,
    filter: WatchFilter,
    index_fn: Option<IndexFn>,
    buffer: Arc<WatchBuffer>,
    /// The watcher's ID in the hub, set once it has caught up.
    hub_id: Option<u64>,
    backlog: VecDeque<Arc<Change>>,
    /// The last revision scanned while catching up.
    scanned_revision: Revision,
    /// The store's restore epoch when the watch started. It changes if the store is restored from a backup.
    restore_epoch: u64,
    /// The last revision delivered to the watcher.
    delivered_revision: Revision,
}

impl Watch {
    pub(crate) fn new(
        shared_state: Arc<SharedState>,
        filter: WatchFilter,
        index_fn: Option<IndexFn>,
        after: Revision,
    ) -> Self {
        let restore_epoch = shared_state.read().restore_epoch();
        Self {
            shared_state,
            filter,
            index_fn,
            buffer: Arc::default(),
            hub_id: None,
            backlog: VecDeque::new(),
            scanned_revision: after,
            restore_epoch,
            delivered_revision: after,
        }
    }

    /// Returns the next item. Cancel-safe.
    pub async fn next(&mut self) -> Result<WatchItem, WatchClosed> {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchItem, WatchClosed>> {
        if let Some(change) = self.backlog.pop_front() {
            return Poll::Ready(Ok(self.deliver(change)));
        }
        if self.hub_id.is_none() {
            self.catch_up()?;
            if let Some(change) = self.backlog.pop_front() {
                return Poll::Ready(Ok(self.deliver(change)));
            }
        }
        // A buffered change does not need the hub's lock, which all watchers share.
        let buffered = self.buffer.lock().queue.pop_front();
        if let Some(change) = buffered.filter(|it| it.revision > self.delivered_revision) {
            return Poll::Ready(Ok(self.deliver(change)));
        }
        // Read the dispatched revision before checking the buffer, so that every change up to that revision is already
        // buffered.
        let dispatched = self.shared_state.hub().dispatched_revision;
        let buffer = self.buffer.clone();
        let mut inner = buffer.lock();
        while let Some(change) = inner.queue.pop_front() {
            // A watch from a future revision skips earlier changes.
            if change.revision > self.delivered_revision {
                return Poll::Ready(Ok(self.deliver(change)));
            }
        }
        if let Some(reason) = inner.closed {
            return Poll::Ready(Err(reason));
        }
        if dispatched > self.delivered_revision {
            self.delivered_revision = dispatched;
            return Poll::Ready(Ok(WatchItem::Progress(dispatched)));
        }
        inner.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Resumes from the last delivered revision after the watch was closed as `Slow`. This is much cheaper than a
    /// relist.
    pub fn resume(&mut self) {
        if let Some(id) = self.hub_id.take() {
            self.shared_state.hub().remove(&self.filter, id);
        }
        self.buffer = Arc::default();
        self.backlog.clear();
        self.scanned_revision = self.delivered_revision;
    }

    fn deliver(&mut self, change: Arc<Change>) -> WatchItem {
        assert!(change.revision > self.delivered_revision, "watch revisions must increase");
        self.delivered_revision = change.revision;
        WatchItem::Change(change)
    }

    /// Scans retained changes until one matches or the watch has caught up and is registered with the hub.
    fn catch_up(&mut self) -> Result<(), WatchClosed> {
        if self.shared_state.is_stopped() {
            return Err(WatchClosed::Stopped);
        }
        while self.backlog.is_empty() && self.hub_id.is_none() {
            let shared_state = self.shared_state.clone();
            // Hold the lock while registering, so that nothing is applied between the last page and the first live
            // change.
            let state = shared_state.read();
            if state.restore_epoch() != self.restore_epoch {
                return Err(WatchClosed::Restored);
            }
            let page = self.next_page(&state).map_err(|_| WatchClosed::Compacted)?;
            match page.last() {
                Some(last) if page.len() == CATCH_UP_LEN => self.scanned_revision = last.revision,
                _ => {
                    self.scanned_revision = self.scanned_revision.max(state.revision());
                    let seen = self.scanned_revision;
                    self.hub_id = shared_state.register_watcher(seen, &self.filter, &self.buffer);
                }
            }
            let matching = page
                .into_iter()
                .filter(|it| matches_filter(&self.filter, self.index_fn.as_ref(), it));
            self.backlog.extend(matching.map(Arc::new));
        }
        Ok(())
    }

    /// Returns the next retained changes that may match. An indexed watch reads only its own keys, so that resuming the
    /// watches of all nodes costs as much as reading the history once.
    fn next_page(&self, state: &ClusterState) -> Result<Vec<Change>, CompactedError> {
        let (WatchFilter { prefix, index_value }, after) = (&self.filter, self.scanned_revision);
        let hub = self.shared_state.hub();
        if let Some((value, index)) = index_value.as_ref().zip(hub.index(prefix)) {
            return state.changes_of(index.candidates(value, None), after, CATCH_UP_LEN);
        }
        // An empty page is still requested, because that fails if the revision has been compacted.
        let may_have_changed = hub.resource_revisions.may_have_changed(prefix, after);
        drop(hub);
        state.changes_under(prefix, after, if may_have_changed { CATCH_UP_LEN } else { 0 })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(id) = self.hub_id {
            self.shared_state.hub().remove(&self.filter, id);
        }
    }
}
