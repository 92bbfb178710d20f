//! The queue between the store's `apply` and the recorder of the object change history. It is the only part of this
//! crate on the write path, and it never blocks: when it is full, it records only which revisions it missed.

use std::sync::Arc;

use kactor_api::AuthorTag;
use kactor_protocol::Timestamp;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{ApplyResult, ClusterState};
use kactor_store::{ApplyObserver, Change, Command, CommandOutcome};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::frame::Position;

const QUEUE_LEN_MAX: usize = 32_768;
/// Maximum total size of the queued object bodies. The queue shares them with the store, until the store compacts them.
const QUEUE_BYTES_MAX: usize = 32 << 20;

const UNRECORDED_PREFIXES: [&str; 3] =
    ["//events/", "/coordination.k8s.io/leases/", "/kactor.internal/"];

pub(crate) fn is_recorded(key: &Key) -> bool {
    !UNRECORDED_PREFIXES.iter().any(|it| key.as_str().starts_with(it))
}

#[derive(Debug)]
pub(crate) enum FeedItem {
    Change {
        change: Arc<Change>,
        time: Timestamp,
        author: Option<AuthorTag>,
    },
    /// The changes up to this revision were not queued. The store may still have them.
    Missed(Revision),
}

#[derive(Debug, Default)]
struct FeedQueue {
    items: Vec<FeedItem>,
    n_bytes: usize,
    applied: Position,
    /// The store's revision when it was opened.
    initial_revision: Option<Revision>,
}

/// Collects the changes that a store applies. Install it before the store replays its log.
#[derive(Debug, Default)]
pub struct ChangeFeed {
    queue: Mutex<FeedQueue>,
    pub(crate) has_items: Notify,
}

impl ChangeFeed {
    /// Returns the queued items, which are complete up to the returned position.
    pub(crate) fn take(&self) -> (Vec<FeedItem>, Position) {
        let mut queue = self.lock();
        queue.n_bytes = 0;
        (std::mem::take(&mut queue.items), queue.applied)
    }

    pub(crate) fn initial_revision(&self) -> Revision {
        self.lock().initial_revision.unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, FeedQueue> {
        self.queue.lock()
    }

    fn push(&self, queue: &mut FeedQueue, item: FeedItem) {
        if queue.items.is_empty() {
            self.has_items.notify_one();
        }
        if let (Some(FeedItem::Missed(_)), FeedItem::Missed(_)) = (queue.items.last(), &item) {
            queue.items.pop();
        }
        queue.items.push(item);
    }
}

impl ApplyObserver for ChangeFeed {
    fn applied(&self, command: &Command, result: &ApplyResult, state: &ClusterState) {
        let author = match command {
            Command::Transact { proposal, .. } => AuthorTag::of(proposal),
            _ => None,
        };
        let is_status_write = author.as_ref().is_some_and(AuthorTag::is_status_write);
        let (mut queue, time) = (self.lock(), command.now());
        queue.applied = Position { revision: state.revision(), time };
        if matches!(result.outcome, CommandOutcome::RestoreEpochStarted { .. }) {
            self.push(&mut queue, FeedItem::Missed(state.revision()));
        }
        for change in &result.changes {
            if (is_status_write && change.current.is_some()) || !is_recorded(&change.key) {
                continue;
            }
            let item = if queue.items.len() < QUEUE_LEN_MAX && queue.n_bytes < QUEUE_BYTES_MAX {
                let newest = change.current.as_ref().or(change.previous.as_ref());
                queue.n_bytes += newest.map_or(0, |it| it.value.body.len());
                FeedItem::Change { change: change.clone(), time, author: author.clone() }
            } else {
                FeedItem::Missed(change.revision)
            };
            self.push(&mut queue, item);
        }
    }

    fn skipped(&self, _: &ClusterState) {}

    fn installed(&self, state: &ClusterState) {
        let mut queue = self.lock();
        queue.initial_revision.get_or_insert(state.revision());
        self.push(&mut queue, FeedItem::Missed(state.revision()));
    }
}
