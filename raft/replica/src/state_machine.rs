//! openraft's state machine: applies entries to the in-memory `SharedState` and checkpoints the changes into the state
//! machine database.
//!
//! A checkpoint is what openraft calls a snapshot: once it is durable, the log before it can be purged. Changes are
//! collected while applying, so a checkpoint's cost depends on what changed, not on the state's size. The database does
//! not release space, so some checkpoints rewrite it (`rewrite.rs`).
//!
//! openraft applies committed entries even before they are in the local journal (WAL). So a checkpoint waits for the
//! journal: after a crash, a database that is ahead of the journal would look like a rolled-back disk.
//!
//! A received snapshot is written next to the current state before it is passed to openraft, because openraft blocks
//! during installation and cannot handle a full disk.

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::watch;
use kactor_state::{ApplyResult, ClusterState, Command, VersionRecord};
use kactor_store::{ApplyFailure, CheckpointStatus, SharedState};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::checksum_requests::ChecksumRequests;
use crate::data_dir::DataDirError;
use crate::disk_failure::DiskFailure;
use crate::disk_space::DiskSpace;
use crate::installed_snapshot;
use crate::journal_writer::JournalWriter;
use crate::raft_types::{
    CommittedLeaderId, Entry, LogId, RaftCommand, RaftResponse, StoredMembership, TypeConfig,
};
use crate::record::LogIdRecord;
use crate::recovery::panic_message;
use crate::rejected_entries::{RejectError, RejectedEntries};
use crate::state_db::{CheckpointMeta, DirtyRows, STATE_DB_FORMAT, StateDb, StateDbError};
use crate::storage_damage::StorageDamage;

mod checkpoint;
mod rewrite;
mod snapshot_body;

pub use checkpoint::PendingCheckpoint;
pub(crate) use rewrite::install_bytes;
use rewrite::{ROW_OVERHEAD_BYTES, RewriteSchedule, rewrite_bytes};
pub use snapshot_body::{LiveStateRef, SnapshotBody};

/// The amount of changed data that triggers a checkpoint.
pub const CHECKPOINT_BYTES: u64 = 8 << 20;
/// Maximum number of queued disk jobs.
const DISK_QUEUE_LEN: usize = 4;

pub type Snapshot =
    openraft::Snapshot<CommittedLeaderId, crate::raft_types::Membership, SnapshotBody>;
pub type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, crate::raft_types::Membership>;

type DiskJob = Box<dyn FnOnce(&mut dyn StateDb) -> Result<(), StateDbError> + Send>;
type DiskJobReply = oneshot::Sender<Result<(), StateDbError>>;

#[derive(Clone)]
pub struct StateMachine {
    shared_state: Arc<SharedState>,
    disk_jobs: mpsc::Sender<(DiskJob, DiskJobReply)>,
    position: Arc<Mutex<ApplyPosition>>,
    /// Notified when a checkpoint is due.
    pub(crate) checkpoint_due: Arc<Notify>,
    /// Notified when the entry that this state machine failed to apply is rejected by an administrator, so that a
    /// restart skips the entry.
    pub(crate) failed_entry_rejected: Arc<Notify>,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) checksum_requests: Arc<ChecksumRequests>,
    env: Env,
    writer: JournalWriter,
    disk_failure: DiskFailure,
    db_status: watch::Sender<StateDbStatus>,
    disk_space: DiskSpace,
    feature_level_max: u32,
    pub(crate) rejected_entries: Arc<RejectedEntries>,
}

/// The storage that a state machine starts with.
pub(crate) struct StateMachineStorage {
    pub state_db: Box<dyn StateDb>,
    pub loaded_meta: Option<CheckpointMeta>,
    /// The highest supported feature level (the cluster-wide version that gates new behavior).
    pub feature_level_max: u32,
    pub rejected_entries: Arc<RejectedEntries>,
    pub writer: JournalWriter,
    pub disk_failure: DiskFailure,
}

/// Whether the state machine database accepts jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StateDbStatus {
    Open,
    Closing,
    Closed,
}

/// Apply and checkpoint progress, for status reports and inspection.
#[derive(Default)]
pub(crate) struct ApplyProgress {
    disk_bytes: AtomicU64,
    pending_bytes: AtomicU64,
    checkpoint: Mutex<LastCheckpoint>,
    apply_failure: Mutex<Option<ApplyFailure>>,
    /// The number of snapshots installed on disk. Incremented by the disk task.
    n_installed: AtomicU64,
    pub damage: StorageDamage,
    /// The last index that is durable in the database. Updated by the disk task.
    pub durable_index: AtomicU64,
}

#[derive(Debug, Clone, Copy, Default)]
struct LastCheckpoint {
    index: Option<u64>,
    /// The monotonic time of the write, or `None` if an earlier process wrote the checkpoint.
    written_at: Option<Duration>,
}

impl ApplyProgress {
    pub fn checkpoint(&self, now: Duration) -> CheckpointStatus {
        let latest = *self.checkpoint.lock();
        CheckpointStatus {
            index: latest.index,
            age: latest.written_at.map(|written_at| now.saturating_sub(written_at)),
            pending_bytes: self.pending_bytes.load(Ordering::Relaxed),
            disk_bytes: self.disk_bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns the failure that stopped applying, if any.
    pub fn apply_failure(&self) -> Option<ApplyFailure> {
        self.apply_failure.lock().clone()
    }

    fn record_durable(&self, meta: &CheckpointMeta) {
        self.durable_index.store(meta.last_applied.map_or(0, |it| it.index), Ordering::SeqCst);
    }

    fn observe(&self, state_db: &dyn StateDb) {
        self.disk_bytes.store(state_db.bytes_on_disk(), Ordering::Relaxed);
    }

    fn record_checkpoint(&self, index: Option<u64>, written_at: Option<Duration>) {
        let mut checkpoint = self.checkpoint.lock();
        *checkpoint = LastCheckpoint { index, written_at };
    }
}

/// The last applied log entry and membership, and the changes since the last checkpoint.
#[derive(Default)]
struct ApplyPosition {
    last_applied: Option<LogId>,
    membership: StoredMembership,
    dirty_rows: DirtyRows,
    dirty_bytes: u64,
    rewrites: RewriteSchedule,
}

impl StateMachine {
    pub fn new(
        env: &Env,
        shared_state: Arc<SharedState>,
        storage: StateMachineStorage,
        disk_space: DiskSpace,
    ) -> Self {
        let StateMachineStorage {
            state_db,
            loaded_meta,
            feature_level_max,
            rejected_entries: rejected,
            writer,
            disk_failure: failure,
        } = storage;
        let age =
            state_db.rewritten_at().filter(|it| *it <= env.wall()).map(|it| env.wall().since(it));
        let position =
            loaded_meta.as_ref().map_or_else(ApplyPosition::default, |meta| ApplyPosition {
                last_applied: meta.last_applied.map(LogId::from),
                membership: StoredMembership::new(
                    meta.membership_id.map(LogId::from),
                    meta.membership.clone().into(),
                ),
                rewrites: RewriteSchedule::after_load(&shared_state.read(), age, env.monotonic()),
                ..ApplyPosition::default()
            });
        let damage = StorageDamage::new(state_db.damage_flag());
        let progress = Arc::new(ApplyProgress { damage, ..ApplyProgress::default() });
        progress.observe(state_db.as_ref());
        loaded_meta.iter().for_each(|it| progress.record_durable(it));
        progress.record_checkpoint(position.last_applied.map(|it| it.index), None);
        let (disk_jobs, queue) = mpsc::channel(DISK_QUEUE_LEN);
        let db_status = watch::Sender::new(StateDbStatus::Open);
        env.spawn(
            Executor::Blocking,
            run_disk_jobs(state_db, queue, progress.clone(), db_status.clone()),
        );
        let state_machine = Self {
            shared_state,
            disk_jobs,
            position: Arc::new(Mutex::new(position)),
            checkpoint_due: Arc::default(),
            failed_entry_rejected: Arc::default(),
            progress,
            checksum_requests: Arc::default(),
            env: env.clone(),
            writer,
            disk_failure: failure,
            db_status,
            disk_space,
            feature_level_max,
            rejected_entries: rejected,
        };
        state_machine.request_rewrite_if_due();
        state_machine
    }

    /// Returns whether a rewrite of the database is due and the disk has space for it.
    fn should_rewrite(&self, rewrites: &mut RewriteSchedule) -> bool {
        let (state, now) = (self.shared_state.read(), self.env.monotonic());
        let disk_bytes = self.progress.disk_bytes.load(Ordering::Relaxed);
        let damage = &self.progress.damage;
        !damage.blocks_rewrite()
            && (damage.is_repair_due()
                || rewrites.is_due(&state, disk_bytes, &self.disk_space, now))
            && rewrites.check_space(rewrite_bytes(&state), &self.disk_space, now)
    }

    /// Requests a checkpoint if it would rewrite the database.
    pub(crate) fn request_rewrite_if_due(&self) {
        if self.should_rewrite(&mut self.position().rewrites) {
            self.checkpoint_due.notify_one();
        }
    }

    /// Durably adopts a peer's rejected entries: log entries that an administrator has marked to be skipped.
    pub(crate) async fn adopt_rejected(
        &self,
        theirs: &BTreeSet<LogIdRecord>,
    ) -> Result<(), RejectError> {
        {
            // No entry can be applied while this lock is held.
            let position = self.position();
            let applied = position.last_applied.map(Into::into);
            self.rejected_entries.adopt(theirs, applied)?;
        }
        self.rejected_entries.persist().await?;
        let failure = self.progress.apply_failure();
        let is_rejected = |it: &ApplyFailure| theirs.iter().any(|id| id.index == it.index);
        if failure.as_ref().is_some_and(is_rejected) {
            self.failed_entry_rejected.notify_one();
        }
        Ok(())
    }

    /// Closes the state machine database even if clones of this state machine still exist, such as in a snapshot
    /// transfer. Otherwise its files would stay locked until the last clone is dropped. Raft must have stopped, so that
    /// the journal's end is final.
    pub(crate) async fn close(&self) {
        self.writer.record_end().await;
        self.db_status.send_if_modified(|it| {
            let is_open = *it == StateDbStatus::Open;
            if is_open {
                *it = StateDbStatus::Closing;
            }
            is_open
        });
        let mut status = self.db_status.subscribe();
        let _ = status.wait_for(|it| *it == StateDbStatus::Closed).await;
    }

    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.position().last_applied
    }

    fn position(&self) -> MutexGuard<'_, ApplyPosition> {
        self.position.lock()
    }

    /// Applies one entry. If that fails, the replica applies no further entries; the state stays readable and the
    /// status names the entry.
    fn apply_one(&self, entry: Entry) -> Result<RaftResponse, io::Error> {
        let index = entry.log_id.index;
        if let EntryPayload::Normal(RaftCommand(command)) = &entry.payload
            && let Command::SetFeatureLevel { level, .. } = **command
            && let Some(cause) = self.unsupported_level_error(level)
        {
            return Err(self.record_apply_failure(index, cause));
        }
        catch_unwind(AssertUnwindSafe(|| self.apply_entry(entry)))
            .map_err(|panic| self.record_apply_failure(index, panic_message(&*panic)))
    }

    fn record_apply_failure(&self, index: u64, cause: String) -> io::Error {
        let error = format!("failed to apply entry {index}: {cause}");
        tracing::error!(
            index,
            cause,
            "failed to apply log entry; this replica will not apply it or any later entry"
        );
        let mut failure = self.progress.apply_failure.lock();
        failure.get_or_insert(ApplyFailure { index, cause });
        io::Error::other(error)
    }

    /// Returns an error message if `level` is unsupported, since this replica would diverge from the others.
    pub(crate) fn unsupported_level_error(&self, level: u32) -> Option<String> {
        let supported = self.feature_level_max;
        (level > supported).then(|| {
            format!("the cluster is moving to feature level {level}, but this kactor supports up to {supported}; \
                 use a newer kactor")
        })
    }

    fn apply_entry(&self, entry: Entry) -> RaftResponse {
        let (id, index) = (entry.log_id, entry.log_id.index);
        let mut position = self.position();
        let response = match entry.payload {
            EntryPayload::Blank => {
                self.shared_state.skip(index);
                RaftResponse(None)
            }
            EntryPayload::Membership(membership) => {
                position.membership = StoredMembership::new(Some(id), membership);
                self.shared_state.skip(index);
                RaftResponse(None)
            }
            EntryPayload::Normal(_) if self.rejected_entries.contains(id.into()) => {
                tracing::warn!(index, "skipping rejected log entry");
                self.shared_state.skip(index);
                RaftResponse(None)
            }
            EntryPayload::Normal(command) => {
                let result = self.shared_state.apply(index, command.0);
                position.collect_dirty_rows(&result);
                self.progress.pending_bytes.store(position.dirty_bytes, Ordering::Relaxed);
                let has_compacted = !result.removed_versions.is_empty();
                if has_compacted {
                    position.rewrites.record_compaction(self.env.monotonic());
                }
                // Reclaim compacted versions on disk too, even if no more writes arrive.
                let can_reclaim = has_compacted && self.should_rewrite(&mut position.rewrites);
                if position.dirty_bytes > CHECKPOINT_BYTES || can_reclaim {
                    self.checkpoint_due.notify_one();
                }
                RaftResponse(Some(result.outcome))
            }
        };
        // Update this last: a checkpoint must never record an entry that was not applied.
        position.last_applied = Some(id);
        self.checksum_requests.on_applied(&self.shared_state, index);
        response
    }

    fn meta(&self, position: &ApplyPosition) -> CheckpointMeta {
        CheckpointMeta {
            format: STATE_DB_FORMAT,
            last_applied: position.last_applied.map(Into::into),
            membership_id: position.membership.log_id().map(Into::into),
            membership: position.membership.membership().into(),
            state: self.shared_state.read().meta_record(),
        }
    }

    /// Runs a job on the disk task, which may block.
    async fn run_disk_job(&self, work: DiskJob) -> Result<(), StateDbError> {
        let (done, response) = oneshot::channel();
        self.disk_jobs.send((work, done)).await.map_err(|_| StateDbError::ShuttingDown)?;
        response.await.map_err(|_| StateDbError::ShuttingDown)?
    }

    /// See `StateDb::scrub`.
    pub(crate) async fn scrub(&self, bytes_max: u64) -> Result<bool, StateDbError> {
        let (done, is_complete) = oneshot::channel();
        let scrub = move |state_db: &mut dyn StateDb| {
            let _ = done.send(state_db.scrub(bytes_max)?);
            Ok(())
        };
        self.run_disk_job(Box::new(scrub)).await?;
        is_complete.await.map_err(|_| StateDbError::ShuttingDown)
    }

    /// Writes a received snapshot next to the current state, for the `install_snapshot` that follows.
    pub(crate) async fn prepare(
        &self,
        meta: &SnapshotMeta,
        state: &ClusterState,
    ) -> Result<(), StateDbError> {
        let (state, record) = (state.clone(), snapshot_checkpoint_meta(meta, state));
        self.run_disk_job(Box::new(move |state_db| state_db.prepare(&state, &record))).await
    }

    /// Discards a prepared snapshot that openraft decided not to install.
    pub(crate) async fn discard_prepared(&self) {
        let discard = |state_db: &mut dyn StateDb| {
            state_db.discard_prepared();
            Ok(())
        };
        let _ = self.run_disk_job(Box::new(discard)).await;
    }

    /// Makes a received snapshot the current state on disk. May be retried after an error.
    async fn install_on_disk(
        &self,
        meta: &SnapshotMeta,
        state: &ClusterState,
    ) -> Result<(), InstallError> {
        if let Some(last) = meta.last_log_id {
            installed_snapshot::write(&self.env, &self.disk_space.dir, last.into()).await?;
        }
        let (state, record) = (state.clone(), snapshot_checkpoint_meta(meta, state));
        let progress = self.progress.clone();
        let replace = move |state_db: &mut dyn StateDb| {
            state_db.replace(&state, &record)?;
            progress.record_durable(&record);
            progress.damage.record_rewrite();
            progress.n_installed.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        Ok(self.run_disk_job(Box::new(replace)).await?)
    }

    /// Reports a fatal error to the process, since returning it to openraft would only stop Raft.
    pub(crate) fn fail(&self, error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
        let error = Arc::new(error);
        self.disk_failure.report(&*error);
        io::Error::other(error)
    }
}

/// Builds the checkpoint metadata for a received snapshot.
fn snapshot_checkpoint_meta(meta: &SnapshotMeta, state: &ClusterState) -> CheckpointMeta {
    CheckpointMeta {
        format: STATE_DB_FORMAT,
        last_applied: meta.last_log_id.map(Into::into),
        membership_id: meta.last_membership.log_id().map(Into::into),
        membership: meta.last_membership.membership().into(),
        state: state.meta_record(),
    }
}

/// An error installing a snapshot on disk.
#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error(transparent)]
    WriteMarker(#[from] DataDirError),
    #[error(transparent)]
    Replace(#[from] StateDbError),
}

impl InstallError {
    fn is_disk_full(&self) -> bool {
        match self {
            Self::WriteMarker(error) => error.is_disk_full(),
            Self::Replace(error) => error.is_disk_full(),
        }
    }
}

/// The task that owns the state machine database. Raft's tasks only send it jobs, because openraft decides where they
/// run.
async fn run_disk_jobs(
    state_db: Box<dyn StateDb>,
    mut queue: mpsc::Receiver<(DiskJob, DiskJobReply)>,
    progress: Arc<ApplyProgress>,
    db_status: watch::Sender<StateDbStatus>,
) {
    let mut status = db_status.subscribe();
    let _closed = ClosedGuard(db_status);
    let mut state_db = state_db; // Declared after the guard, so that it is dropped first, even on a panic.
    loop {
        let next = tokio::select! {
            biased;
            _ = status.wait_for(|it| *it != StateDbStatus::Open) => break,
            next = queue.recv() => next,
        };
        let Some((work, done)) = next else { break };
        let result = work(state_db.as_mut());
        progress.observe(state_db.as_ref());
        let _ = done.send(result);
    }
}

/// Marks the state machine database as closed when dropped.
struct ClosedGuard(watch::Sender<StateDbStatus>);

impl Drop for ClosedGuard {
    fn drop(&mut self) {
        self.0.send_replace(StateDbStatus::Closed);
    }
}

impl ApplyPosition {
    fn collect_dirty_rows(&mut self, result: &ApplyResult) {
        for change in &result.changes {
            let record =
                VersionRecord::new(change.key.clone(), change.revision, change.current.as_ref());
            let body = change.current.as_ref().map_or(0, |it| it.value.body.len());
            self.dirty_bytes += (change.key.as_str().len() + body) as u64 + ROW_OVERHEAD_BYTES;
            self.dirty_rows.insert((change.key.clone(), change.revision), Some(record));
        }
        for row_id in &result.removed_versions {
            self.dirty_bytes += row_id.0.as_str().len() as u64;
            self.dirty_rows.insert(row_id.clone(), None);
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = PendingCheckpoint;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let position = self.position();
        Ok((position.last_applied, position.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let response = self.apply_one(entry)?;
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> PendingCheckpoint {
        self.take_checkpoint()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        body: SnapshotBody,
    ) -> Result<(), io::Error> {
        let state = body.into_state();
        while let Err(error) = self.install_on_disk(meta, &state).await {
            if !error.is_disk_full() {
                return Err(self.fail(error));
            }
            tracing::warn!(error = %kactor_protocol::ErrorChain(&error), "snapshot received; waiting for disk space to install it");
            self.disk_space.wait_for_reserve().await;
        }
        let index = meta.last_log_id.map(|it| it.index);
        self.progress.record_checkpoint(index, Some(self.env.monotonic()));
        let mut position = self.position();
        *position = ApplyPosition {
            last_applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
            ..ApplyPosition::default()
        };
        self.shared_state.install(state);
        self.checksum_requests.on_applied(&self.shared_state, index.unwrap_or(0));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let position = self.position();
        let Some(last) = position.last_applied else { return Ok(None) };
        let meta =
            SnapshotMeta { last_log_id: Some(last), last_membership: position.membership.clone() };
        let state = self.shared_state.read().clone();
        Ok(Some(Snapshot { meta, snapshot: SnapshotBody::State(Box::new(state)) }))
    }
}

#[cfg(test)]
mod tests;
