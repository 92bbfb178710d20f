//! The state machine that readers and watchers share, and the only place where commands are applied to it.
//!
//! Lock order: `state`, `hub` (the registry of watchers), `traces`. The locks are held while a change is applied or a
//! page is read, never across an await. Watchers are woken after all locks are released. When `apply` returns, the
//! change is in every matching watcher's buffer.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use kactor_protocol::ids::{Revision, TraceId};
use kactor_runtime::watch;
use kactor_state::{ApplyResult, BodyCopy, ClusterState, Command, CommandOutcome};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::hub::{WatchBuffer, WatchFilter, WatchHub};
use crate::leadership::{Leadership, LeadershipState};
use crate::log::ReadError;
use crate::traces::RecentTraces;
use crate::waiters::Waiters;
use crate::watch::WatchClosed;

/// The number of bodies that are replaced while the state is locked once.
const BODY_COPIES_PER_LOCK: usize = 256;

/// Observes every update of the state machine, in order. The observer is called with the `SharedState` locked, so it
/// must be fast and must not access the `SharedState`.
pub trait ApplyObserver: fmt::Debug + Send + Sync {
    /// Called after an entry was applied. `state` is the result and holds the entry's index.
    fn applied(&self, command: &Command, result: &ApplyResult, state: &ClusterState);

    /// Called after an entry without a command was skipped.
    fn skipped(&self, state: &ClusterState);

    /// Called when a full state is installed, initially or from a snapshot.
    fn installed(&self, state: &ClusterState);
}

/// This process's copy of the replicated state machine. It has one writer, the log, and many readers.
pub struct SharedState {
    observer: Option<Arc<dyn ApplyObserver>>,
    state: RwLock<ClusterState>,
    hub: Mutex<WatchHub>,
    traces: Mutex<RecentTraces>,
    waiters: Mutex<ApplyWaiters>,
    leadership: watch::Sender<LeadershipState>,
    has_caught_up: AtomicBool,
}

#[derive(Default)]
struct ApplyWaiters {
    stopped: bool,
    by_revision: Waiters,
    by_index: Waiters,
}

/// The revision or log index that a reader waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitTarget {
    Revision(Revision),
    Index(u64),
}

impl SharedState {
    pub fn new(state: ClusterState) -> Arc<Self> {
        Self::with_observer(state, None)
    }

    pub fn with_observer(
        state: ClusterState,
        observer: Option<Arc<dyn ApplyObserver>>,
    ) -> Arc<Self> {
        let hub = WatchHub::new(&state);
        if let Some(observer) = &observer {
            observer.installed(&state);
        }
        Arc::new(Self {
            observer,
            state: RwLock::new(state),
            hub: Mutex::new(hub),
            traces: Mutex::default(),
            waiters: Mutex::default(),
            leadership: watch::Sender::new(LeadershipState::default()),
            has_caught_up: AtomicBool::new(false),
        })
    }

    /// Applies the log entry at `index`, dispatches its changes to watchers, and wakes waiting readers.
    pub fn apply(&self, index: u64, command: impl Borrow<Command>) -> ApplyResult {
        let (command, mut wakers) = (command.borrow(), Vec::new());
        let trace = match command {
            Command::Transact { proposal, .. } => proposal.trace,
            _ => TraceId::NONE,
        };
        let (result, revision) = {
            let mut state = self.state.write();
            let revision_before = state.revision();
            let result = state.apply(index, command);
            assert!(state.revision() >= revision_before, "the revision never goes back");
            assert!(
                result.changes.is_sorted_by(|a, b| a.revision < b.revision),
                "watchers receive changes in the order of their revisions"
            );
            assert!(
                result.changes.first().is_none_or(|it| it.revision > revision_before),
                "a revision is never used twice"
            );
            if let Some(observer) = &self.observer {
                observer.applied(command, &result, &state);
            }
            let mut hub = self.hub();
            for change in &result.changes {
                self.traces().push(change.revision, trace);
                hub.dispatch(change, &mut wakers);
            }
            hub.dispatched_revision = state.revision();
            if !result.removed_versions.is_empty() {
                hub.compact_indexes(state.compacted());
            }
            if matches!(result.outcome, CommandOutcome::RestoreEpochStarted { .. }) {
                hub.close_all(WatchClosed::Restored, &mut wakers);
            }
            (result, state.revision())
        };
        self.wake(index, revision, wakers);
        result
    }

    /// Advances past a log entry that has no command.
    pub fn skip(&self, index: u64) {
        let revision = {
            let mut state = self.state.write();
            state.skip(index);
            if let Some(observer) = &self.observer {
                observer.skipped(&state);
            }
            state.revision()
        };
        self.wake(index, revision, Vec::new());
    }

    /// Replaces the state with a snapshot. Watches continue if the snapshot retains the changes that they have not
    /// seen. Otherwise they are closed: with `Restored` if the cluster was restored from a backup, or `Compacted` if
    /// those changes are gone.
    pub fn install(&self, new_state: ClusterState) {
        let mut wakers = Vec::new();
        let (index, revision) = {
            let mut state = self.state.write();
            let mut hub = self.hub();
            if new_state.restore_epoch() != state.restore_epoch()
                || new_state.revision() < hub.dispatched_revision
            {
                hub.close_all(WatchClosed::Restored, &mut wakers);
            } else {
                match new_state.changes_after(hub.dispatched_revision, usize::MAX) {
                    Ok(changes) => {
                        for change in changes {
                            hub.dispatch(&Arc::new(change), &mut wakers);
                        }
                    }
                    Err(_) => hub.close_all(WatchClosed::Compacted, &mut wakers),
                }
            }
            hub.dispatched_revision = new_state.revision();
            hub.rebuild_indexes(&new_state);
            if let Some(observer) = &self.observer {
                observer.installed(&new_state);
            }
            *state = new_state;
            (state.applied_index(), state.revision())
        };
        self.wake(index, revision, wakers);
    }

    /// Replaces bodies with identical copies (`ClusterState::use_body_copy`), without blocking readers for long.
    pub fn use_body_copies(&self, copies: impl Iterator<Item = BodyCopy>) {
        let mut copies = copies.peekable();
        while copies.peek().is_some() {
            // Collecting the batch while unlocked gives waiting threads a chance to take the lock.
            let batch: Vec<BodyCopy> = copies.by_ref().take(BODY_COPIES_PER_LOCK).collect();
            let mut state = self.state.write();
            batch.into_iter().for_each(|it| state.use_body_copy(it));
        }
    }

    /// Marks the store as stopped: closes all watches and fails waiting readers.
    pub fn stop(&self) {
        let mut wakers = Vec::new();
        self.hub().close_all(WatchClosed::Stopped, &mut wakers);
        {
            let mut waiters = self.lock_waiters();
            waiters.stopped = true;
            wakers.extend(waiters.by_revision.take_all());
            wakers.extend(waiters.by_index.take_all());
        }
        self.set_leadership(LeadershipState::default());
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Called by the log. Subscribers are woken only if the state changed.
    pub fn set_leadership(&self, state: LeadershipState) {
        self.leadership.send_if_modified(|current| {
            let has_changed = *current != state;
            *current = state;
            has_changed
        });
    }

    pub fn leadership(&self) -> Leadership {
        Leadership::new(self.leadership.subscribe())
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    pub(crate) fn set_caught_up(&self) {
        if !self.has_caught_up() {
            self.has_caught_up.store(true, Ordering::Release);
        }
    }

    /// Locks the state for reading. Hold the lock only briefly, since it blocks `apply`.
    pub fn read(&self) -> RwLockReadGuard<'_, ClusterState> {
        self.state.read()
    }

    /// The trace of the request that wrote `revision`, or `TraceId::NONE` if that write is not recent.
    pub fn trace_of(&self, revision: Revision) -> TraceId {
        self.traces().get(revision)
    }

    fn traces(&self) -> MutexGuard<'_, RecentTraces> {
        self.traces.lock()
    }

    pub fn n_watchers(&self) -> usize {
        self.hub().n_watchers()
    }

    pub(crate) fn hub(&self) -> MutexGuard<'_, WatchHub> {
        self.hub.lock()
    }

    fn lock_waiters(&self) -> MutexGuard<'_, ApplyWaiters> {
        self.waiters.lock()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.lock_waiters().stopped
    }

    fn wake(&self, index: u64, revision: Revision, mut wakers: Vec<Waker>) {
        {
            let mut waiters = self.lock_waiters();
            wakers.extend(waiters.by_revision.take_reached(revision.0));
            wakers.extend(waiters.by_index.take_reached(index));
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Registers `buffer` with the hub, provided that the watcher has seen all changes dispatched so far.
    pub(crate) fn register_watcher(
        &self,
        seen_revision: Revision,
        filter: &WatchFilter,
        buffer: &Arc<WatchBuffer>,
    ) -> Option<u64> {
        let mut hub = self.hub();
        (seen_revision >= hub.dispatched_revision).then(|| hub.add(filter.clone(), buffer.clone()))
    }

    /// Waits until `revision` is applied.
    pub async fn wait_for_revision(self: &Arc<Self>, revision: Revision) -> Result<(), ReadError> {
        self.wait_for(WaitTarget::Revision(revision)).await
    }

    /// Waits until the log entry at `index` is applied.
    pub async fn wait_for_index(self: &Arc<Self>, index: u64) -> Result<(), ReadError> {
        self.wait_for(WaitTarget::Index(index)).await
    }

    pub(crate) async fn wait_for(self: &Arc<Self>, target: WaitTarget) -> Result<(), ReadError> {
        let mut registration = WaitRegistration { shared_state: self, target, id: None };
        std::future::poll_fn(|context| registration.poll(context.waker())).await
    }

    fn has_reached(&self, target: WaitTarget) -> bool {
        let state = self.read();
        match target {
            WaitTarget::Revision(revision) => state.revision() >= revision,
            WaitTarget::Index(index) => state.applied_index() >= index,
        }
    }
}

struct WaitRegistration<'a> {
    shared_state: &'a SharedState,
    target: WaitTarget,
    id: Option<u64>,
}

impl WaitRegistration<'_> {
    fn poll(&mut self, waker: &Waker) -> std::task::Poll<Result<(), ReadError>> {
        use std::task::Poll;
        if self.shared_state.has_reached(self.target) {
            return Poll::Ready(Ok(()));
        }
        {
            let mut apply_waiters = self.shared_state.lock_waiters();
            if apply_waiters.stopped {
                return Poll::Ready(Err(ReadError::Stopped));
            }
            let (waiters, target) = apply_waiters.waiters_for(self.target);
            self.id = Some(waiters.register(target, self.id, waker.clone()));
        }
        // The target may have been reached between the check and the registration.
        if self.shared_state.has_reached(self.target) { Poll::Ready(Ok(())) } else { Poll::Pending }
    }
}

impl Drop for WaitRegistration<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let mut apply_waiters = self.shared_state.lock_waiters();
            let (waiters, target) = apply_waiters.waiters_for(self.target);
            waiters.remove(target, id);
        }
    }
}

impl ApplyWaiters {
    fn waiters_for(&mut self, target: WaitTarget) -> (&mut Waiters, u64) {
        match target {
            WaitTarget::Revision(revision) => (&mut self.by_revision, revision.0),
            WaitTarget::Index(index) => (&mut self.by_index, index),
        }
    }
}
