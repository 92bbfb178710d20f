//! Takes a checkpoint of the state machine and writes it to the database.

use std::io;
use std::sync::atomic::Ordering;

use kactor_state::{ClusterState, RangeChecksum};
use openraft::RaftSnapshotBuilder;

use super::rewrite::{checkpoint_bytes, install_bytes, rewrite_bytes};
use super::{DiskJob, LiveStateRef, Snapshot, SnapshotBody, SnapshotMeta, StateMachine};
use crate::disk_space;
use crate::raft_types::{LogId, StoredMembership, TypeConfig};
use crate::state_db::{CheckpointMeta, DirtyRows, StateDb, StateDbError};

impl StateMachine {
    /// Takes the changes for a checkpoint. Called between two entries.
    pub(super) fn take_checkpoint(&self) -> PendingCheckpoint {
        let mut position = self.position();
        let rows_bytes = std::mem::take(&mut position.dirty_bytes);
        self.progress.pending_bytes.store(0, Ordering::Relaxed);
        let is_rewrite = self.should_rewrite(&mut position.rewrites);
        let full_state = is_rewrite.then(|| self.shared_state.read().clone());
        position.rewrites.record_checkpoint(full_state.as_ref());
        PendingCheckpoint {
            rows: std::mem::take(&mut position.dirty_rows),
            rows_bytes,
            checksum: self.shared_state.read().checksum(),
            meta: self.meta(&position),
            last_applied: position.last_applied,
            membership: position.membership.clone(),
            full_state,
            has_all_rows: true,
            n_installed: self.progress.n_installed.load(Ordering::Relaxed),
            state_machine: self.clone(),
        }
    }
}

/// A checkpoint in progress.
pub struct PendingCheckpoint {
    rows: DirtyRows,
    rows_bytes: u64,
    checksum: RangeChecksum,
    meta: CheckpointMeta,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// Set if the checkpoint rewrites the entire database.
    pub(super) full_state: Option<ClusterState>,
    /// Whether writing `rows` instead of `full_state` would give the same checkpoint.
    has_all_rows: bool,
    /// `ApplyProgress::n_installed` when the checkpoint started.
    n_installed: u64,
    state_machine: StateMachine,
}

impl PendingCheckpoint {
    /// Writes the checkpoint, unless a later snapshot was installed meanwhile. openraft runs the two concurrently.
    async fn write(&mut self) -> Result<(), StateDbError> {
        let (meta, checksum) = (self.meta.clone(), self.checksum);
        let progress = self.state_machine.progress.clone();
        let write: DiskJob = match self.full_state.take() {
            Some(state) => Box::new(move |store| {
                store.replace(&state, &meta)?;
                progress.record_durable(&meta);
                progress.damage.record_rewrite();
                Ok(())
            }),
            None => {
                let rows = std::mem::take(&mut self.rows);
                self.has_all_rows = false;
                Box::new(move |store| {
                    store.checkpoint(&rows, &meta, checksum)?;
                    progress.record_durable(&meta);
                    Ok(())
                })
            }
        };
        let (progress, n_installed) = (self.state_machine.progress.clone(), self.n_installed);
        let is_latest = move || progress.n_installed.load(Ordering::Relaxed) == n_installed;
        let shared_state = self.state_machine.shared_state.clone();
        let work = move |store: &mut dyn StateDb| {
            if is_latest() {
                write(store)?;
                // This is part of the disk job, so that no snapshot can be installed in between.
                let batches = std::iter::repeat_with(|| store.take_cold_bodies());
                shared_state.use_body_copies(batches.take_while(|it| !it.is_empty()).flatten());
            }
            Ok(())
        };
        self.state_machine.run_disk_job(Box::new(work)).await
    }

    /// Waits until a rewrite of the current state fits, so that deleting objects also ends the wait.
    async fn wait_for_rewrite_space(&self, estimate: fn(&ClusterState) -> u64) {
        let StateMachine { env, shared_state, disk_space, .. } = &self.state_machine;
        loop {
            env.sleep(disk_space::POLL_INTERVAL).await;
            let needed_bytes = estimate(&shared_state.read());
            if self.state_machine.position().rewrites.check_space(
                needed_bytes,
                disk_space,
                env.monotonic(),
            ) {
                return;
            }
        }
    }

    /// After a failed write, switches to a full rewrite of the current state. Changes collected since the checkpoint
    /// started stay pending and are at worst written twice.
    fn restart_as_rewrite(&mut self) {
        let mut position = self.state_machine.position();
        let state = self.state_machine.shared_state.read().clone();
        // A checkpoint that a snapshot has superseded writes nothing.
        if self.state_machine.progress.n_installed.load(Ordering::Relaxed) == self.n_installed {
            position.rewrites.record_checkpoint(Some(&state));
        }
        self.meta = self.state_machine.meta(&position);
        self.last_applied = position.last_applied;
        self.membership = position.membership.clone();
        (self.full_state, self.has_all_rows) = (Some(state), false);
    }
}

impl RaftSnapshotBuilder<TypeConfig> for PendingCheckpoint {
    type SnapshotData = SnapshotBody;

    /// Waits indefinitely for disk space. Meanwhile the journal retains all entries, up to its size limit.
    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.state_machine.writer.flushed().await.map_err(io::Error::other)?;
        if self.full_state.is_none() {
            self.state_machine.disk_space.wait_for_free(checkpoint_bytes(self.rows_bytes)).await;
        }
        loop {
            // If a rewrite does not fit, its estimate may have been too low.
            let retry_estimate: fn(&ClusterState) -> u64 = match self.full_state {
                Some(_) => |state| install_bytes(state).max(rewrite_bytes(state)),
                None => rewrite_bytes,
            };
            let is_rewrite = self.full_state.is_some();
            match self.write().await {
                Ok(()) => break,
                Err(error) if error.is_disk_full() => {
                    tracing::warn!(error = %kactor_protocol::ErrorChain(&error), "waiting for disk space to write a checkpoint");
                    self.wait_for_rewrite_space(retry_estimate).await;
                    self.restart_as_rewrite();
                    self.state_machine.writer.flushed().await.map_err(io::Error::other)?;
                }
                // The rewrite found a damaged body. The current generation is unchanged and still takes changes.
                Err(error) if error.is_corruption() && self.has_all_rows => {
                    self.state_machine.progress.damage.record_in_database(&error);
                }
                // The current generation takes no more changes. Exiting would discard the only complete copy of the
                // state, which is in memory.
                Err(error) if !is_rewrite && (error.is_corruption() || error.is_missing_file()) => {
                    self.state_machine.progress.damage.record_in_database(&error);
                    self.restart_as_rewrite();
                    self.state_machine.writer.flushed().await.map_err(io::Error::other)?;
                }
                Err(error) => return Err(self.state_machine.fail(error)),
            }
        }
        let state_machine = &self.state_machine;
        if state_machine.progress.n_installed.load(Ordering::Relaxed) == self.n_installed {
            state_machine.progress.record_checkpoint(
                self.last_applied.map(|it| it.index),
                Some(state_machine.env.monotonic()),
            );
        }
        let meta = SnapshotMeta {
            last_log_id: self.last_applied,
            last_membership: self.membership.clone(),
        };
        let shared_state = LiveStateRef(self.state_machine.shared_state.clone());
        Ok(Snapshot { meta, snapshot: SnapshotBody::Live(shared_state) })
    }
}
