//! The store handle used by everything above the log.
//!
//! Clones share the same store. Reads use this replica's state; call `read_index` first for a linearizable read. A
//! proposal returns only after it has been applied locally, so proposers read their own writes.

use std::borrow::Cow;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{Either, select};
use kactor_protocol::ids::{LeaderEpoch, Revision};
use kactor_protocol::store::{CommitResult, Key, Propose, ProposeError};
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::env::Env;
use kactor_runtime::work::enter_stage;
use kactor_state::{Command, CommandOutcome, CompactedError, Page, ScanPage, StoredObject};

use crate::hub::WatchFilter;
use crate::in_memory_log::InMemoryLog;
use crate::key_index::IndexFn;
use crate::leadership::Leadership;
use crate::log::{Log, LogStatus, ReadError, SnapshotTransfer};
use crate::shared_state::{SharedState, WaitTarget};
use crate::watch::Watch;

/// Maximum number of in-flight proposals. Further ones are rejected with `Overloaded`.
const PROPOSALS_MAX: usize = 16_384;

/// One replica's handle to the replicated store.
#[derive(Clone)]
pub struct Store {
    shared_state: Arc<SharedState>,
    log: Arc<dyn Log>,
    env: Env,
    n_proposals: Arc<AtomicUsize>,
}

impl Store {
    /// `log` must apply its commands to `shared_state`.
    pub fn new(env: Env, shared_state: Arc<SharedState>, log: Arc<dyn Log>) -> Self {
        Self { shared_state, log, env, n_proposals: Arc::default() }
    }

    /// Creates a store with an in-memory log. It is not durable but otherwise behaves as in production.
    pub fn in_memory(env: Env) -> Self {
        let log = Arc::new(InMemoryLog::new(env.clone()));
        Self::new(env, log.shared_state().clone(), log)
    }

    /// Returns an in-memory copy of this replica's state. Writes to one do not affect the other. Object bodies are
    /// shared, so the cost depends on the number of keys.
    pub fn detached_copy(&self) -> Self {
        let state = self.shared_state.read().clone();
        let log = Arc::new(InMemoryLog::from_state(state));
        Self::new(self.env.clone(), log.shared_state().clone(), log)
    }

    pub async fn propose(
        &self,
        propose: Propose,
        deadline: Deadline,
    ) -> Result<CommitResult, ProposeError> {
        propose.check()?;
        let _stage = enter_stage(RequestStage::Commit, "");
        let command = Command::Transact { now: self.env.wall(), proposal: propose };
        self.submit(command, deadline).await?.into_commit_result()
    }

    /// Submits any command. Used by the store's own background tasks.
    pub async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let _permit = ProposalPermit::acquire(&self.n_proposals).ok_or(ProposeError::Overloaded)?;
        self.with_deadline(deadline, self.log.submit(command, deadline))
            .await
            .unwrap_or(Err(ProposeError::Timeout))
    }

    /// Returns the revision that a linearizable read must see, once it has been applied locally.
    pub async fn read_index(&self, deadline: Deadline) -> Result<Revision, ReadError> {
        let _stage = enter_stage(RequestStage::ReadIndex, "");
        let confirmed = async {
            let index = self.log.read_index(deadline).await?;
            self.shared_state.wait_for(WaitTarget::Index(index)).await?;
            self.shared_state.set_caught_up();
            Ok(self.revision())
        };
        self.with_deadline(deadline, confirmed).await.unwrap_or(Err(ReadError::Timeout))
    }

    /// Whether a `read_index` has succeeded since this process started. Until then the state is the last checkpoint,
    /// which may be older than what this host served before. The only voter confirms its own reads, so a success no
    /// longer counts once a peer reports that its disk was rolled back.
    pub fn has_caught_up(&self) -> bool {
        self.shared_state.has_caught_up() && !self.log.is_retired()
    }

    /// The cluster's feature level. Every host supports it, and it never falls.
    pub fn feature_level(&self) -> u32 {
        self.shared_state.read().feature_level()
    }

    /// Waits until `revision` is applied locally.
    pub async fn wait_applied(
        &self,
        revision: Revision,
        deadline: Deadline,
    ) -> Result<(), ReadError> {
        if self.revision() >= revision {
            return Ok(());
        }
        let reached = self.shared_state.wait_for(WaitTarget::Revision(revision));
        self.with_deadline(deadline, reached).await.unwrap_or(Err(ReadError::Timeout))
    }

    async fn with_deadline<T>(
        &self,
        deadline: Deadline,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let work = std::pin::pin!(work);
        // Poll the work first, so that work finishing exactly at the deadline succeeds.
        match select(work, self.env.clock.sleep_until(deadline.at())).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    pub fn revision(&self) -> Revision {
        self.shared_state.read().revision()
    }

    /// The oldest revision that can be read or watched from.
    pub fn compacted(&self) -> Revision {
        self.shared_state.read().compacted()
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.shared_state.read().leader_epoch()
    }

    pub fn leadership(&self) -> Leadership {
        self.shared_state.leadership()
    }

    pub fn status(&self) -> LogStatus {
        self.log.status()
    }

    /// Whether this replica rejects all proposals because of a split brain.
    pub fn is_write_fenced(&self) -> bool {
        self.log.is_write_fenced()
    }

    /// See [`Log::is_stalled`].
    pub fn is_stalled(&self) -> bool {
        self.log.is_stalled()
    }

    /// Returns the snapshot transfers in progress to or from this replica.
    pub fn transfers(&self) -> Vec<SnapshotTransfer> {
        self.log.transfers()
    }

    /// The number of in-flight proposals.
    pub fn n_proposals(&self) -> usize {
        self.n_proposals.load(Ordering::Relaxed)
    }

    pub fn shared_state(&self) -> &Arc<SharedState> {
        &self.shared_state
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    pub fn get(&self, key: &Key) -> Option<StoredObject> {
        self.shared_state.read().get(key).map(Cow::into_owned)
    }

    pub fn get_at(
        &self,
        key: &Key,
        revision: Revision,
    ) -> Result<Option<StoredObject>, CompactedError> {
        self.shared_state.read().get_at(key, revision).map(|it| it.map(Cow::into_owned))
    }

    /// Returns up to `limit` objects under `prefix` that sort after `after`, at `at_revision` (default: the current
    /// revision).
    pub fn range(
        &self,
        prefix: &str,
        after: Option<&Key>,
        limit: usize,
        at_revision: Option<Revision>,
    ) -> Result<Page, CompactedError> {
        self.shared_state.read().range(prefix, after, limit, at_revision)
    }

    /// Like `range`, without counting the remaining objects. Use it to read many pages.
    pub fn scan(
        &self,
        prefix: &str,
        after: Option<&Key>,
        limit: usize,
        revision: Revision,
    ) -> Result<ScanPage, CompactedError> {
        self.shared_state.read().scan(prefix, after, limit, revision)
    }

    /// Like `scan`, but visits only the objects that have `index_value`. Returns no objects unless `set_index_fn` was
    /// called for the prefix.
    pub fn scan_by_index(
        &self,
        prefix: &str,
        index_value: &str,
        after: Option<&Key>,
        limit: usize,
        revision: Revision,
    ) -> Result<ScanPage, CompactedError> {
        let state = self.shared_state.read();
        let hub = self.shared_state.hub();
        let Some(index) = hub.index(prefix) else {
            return Ok(ScanPage { items: Vec::new(), resume_after: None });
        };
        let candidates = state.objects_of(index.candidates(index_value, after), revision)?;
        let objects = candidates.filter(|it| (index.index_fn)(it).as_deref() == Some(index_value));
        Ok(ScanPage::collect(objects, limit))
    }

    /// Watches changes after revision `after` under `prefix`, such as `//pods/` or `//pods/default/`.
    pub fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, CompactedError> {
        self.watch_filtered(WatchFilter { prefix: prefix.into(), index_value: None }, after)
    }

    /// Like `watch`, but only for objects that have `index_value` before or after the change. Yields no changes unless
    /// `set_index_fn` was called for the prefix.
    pub fn watch_by_index(
        &self,
        prefix: &str,
        index_value: &str,
        after: Revision,
    ) -> Result<Watch, CompactedError> {
        let filter = WatchFilter { prefix: prefix.into(), index_value: Some(index_value.into()) };
        self.watch_filtered(filter, after)
    }

    /// Indexes the objects under a resource's prefix by a value such as a pod's node name, for `scan_by_index` and
    /// `watch_by_index`.
    pub fn set_index_fn(&self, prefix: &str, index_fn: IndexFn) {
        let state = self.shared_state.read();
        self.shared_state.hub().set_index_fn(prefix, index_fn, &state);
    }

    fn watch_filtered(
        &self,
        filter: WatchFilter,
        after: Revision,
    ) -> Result<Watch, CompactedError> {
        let oldest = self.compacted();
        if after < oldest {
            return Err(CompactedError { requested: after, oldest });
        }
        let index_fn = self.shared_state.hub().index(&filter.prefix).map(|it| it.index_fn.clone());
        Ok(Watch::new(self.shared_state.clone(), filter, index_fn, after))
    }
}

/// Counts one in-flight proposal until dropped.
struct ProposalPermit<'a>(&'a AtomicUsize);

impl<'a> ProposalPermit<'a> {
    fn acquire(counter: &'a AtomicUsize) -> Option<Self> {
        let permit = Self(counter);
        let n_in_flight = counter.fetch_add(1, Ordering::Relaxed);
        (n_in_flight < PROPOSALS_MAX).then_some(permit)
    }
}

impl Drop for ProposalPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
