//! Reads a running replica's files back from the disk and verifies them, so that damage is found while the state is
//! still in memory rather than at the next start.

use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::damage::REPAIR_REPORT_DURATION;
use kactor_runtime::env::{Executor, TaskHandle};
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskSpec};

use crate::data_dir::{ReplicaIdentity, repair_identity};
use crate::journal::SegmentExtent;
use crate::page_cache;
use crate::raft_log::RaftLog;
use crate::replica::Replica;
use crate::state_db::StateDbError;

const VERIFY: TaskSpec =
    TaskSpec::new("raft/verify", Executor::Control, "reads the store's files back")
        .with_start_delay(FIRST_PASS_DELAY)
        .without_time_limit();
const REPAIR: TaskSpec =
    TaskSpec::new("raft/repair", Executor::Control, "repairs a damaged database")
        .with_start_delay(REPAIR_INTERVAL)
        .without_time_limit();
/// A start has just verified everything that it loaded.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(30);
/// A step delays checkpoints, so it is short.
const STEP_BYTES: u64 = 4 << 20;
const STEP_INTERVAL: Duration = Duration::from_secs(4);
/// The pause after a pass is `PAUSE_MIN` plus this multiple of its duration. On average less than 100 KiB/s are read.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_secs(120);
/// How often a damaged database is checked for whether it can be repaired.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

impl Replica {
    /// Verifies the stored data again and again, and repairs the database. Runs until it is aborted.
    pub fn start_storage_checks(&self) -> TaskHandle {
        let (env, log) = (&self.log().env, self.log().clone());
        let verify = env.start_task_fn(VERIFY, async move || {
            let start = log.env.monotonic();
            log.verify_identity().await;
            log.verify_storage(STEP_INTERVAL).await;
            let elapsed = log.env.monotonic().saturating_sub(start);
            report::show("lastPassSeconds", elapsed.as_secs());
            Ok(Next::After(PAUSE_MIN + elapsed * PAUSE_FACTOR))
        });
        let (log, mut reported_for) = (self.log().clone(), Duration::ZERO);
        let repair = env.start_task_fn(REPAIR, async move || {
            log.repair_if_possible().await;
            let damage = &log.progress.damage;
            reported_for =
                if damage.has_repaired() { reported_for + REPAIR_INTERVAL } else { Duration::ZERO };
            report::show("hasRepaired", damage.has_repaired());
            if reported_for >= REPAIR_REPORT_DURATION {
                damage.forget_repaired();
            }
            Ok(Next::After(REPAIR_INTERVAL))
        });
        TaskHandle::new(move || {
            verify.abort();
            repair.abort();
        })
    }

    /// Verifies the stored data once, without pauses. Damage is reported in the store's status.
    pub async fn check_storage(&self) {
        self.log().verify_identity().await;
        self.log().verify_storage(Duration::ZERO).await;
    }
}

impl RaftLog {
    async fn verify_identity(&self) {
        let (disk, dir) = (self.env.disk.clone(), self.disk_space.dir.clone());
        let identity = ReplicaIdentity { cluster: self.cluster.to_string(), replica: self.id.0 };
        let repair = async move { repair_identity(&disk, &dir, &identity).await };
        let Some(result) = self.env.blocking(repair).await else { return };
        let damage = &self.progress.damage;
        match result {
            Ok(repaired) => {
                damage.record_identity_check(None);
                if let Some(repaired) = repaired {
                    damage.record_repaired(repaired);
                }
            }
            Err(error) => {
                let error = kactor_protocol::ErrorChain(&error).to_string();
                report::warn("failed to repair the store's identity", &error);
                damage.record_identity_check(Some(error));
            }
        }
    }

    async fn verify_storage(&self, step_interval: Duration) {
        loop {
            match self.state_machine.scrub(STEP_BYTES).await {
                Ok(false) => self.env.sleep(step_interval).await,
                Ok(true) => break,
                Err(StateDbError::ShuttingDown) => return,
                Err(error) => {
                    if !is_out_of_resources(&error) {
                        self.progress.damage.record_in_database(&error);
                    }
                    break;
                }
            }
        }
        self.repair_if_possible().await;
        let mut damage = None;
        for extent in self.writer.extents().await {
            if damage.is_none() {
                damage = self.verify_segment(Arc::new(extent), step_interval).await;
            }
        }
        self.progress.damage.record_journal_check(damage);
        self.writer.record_end().await;
    }

    /// Returns a description of the segment's damage, if any.
    async fn verify_segment(
        &self,
        extent: Arc<SegmentExtent>,
        step_interval: Duration,
    ) -> Option<String> {
        let mut offset = 0;
        loop {
            let (disk, step_extent) = (self.env.disk.clone(), extent.clone());
            let step = async move {
                if offset == 0 {
                    page_cache::evict(&step_extent.path, step_extent.len);
                }
                step_extent.verify(disk.as_ref(), offset, STEP_BYTES)
            };
            match self.env.blocking(step).await? {
                Ok(next) if next >= extent.len => return None,
                Ok(next) => offset = next,
                Err(error) => {
                    // The segment may have been purged and reused in the meantime.
                    let is_in_use =
                        self.writer.extents().await.iter().any(|it| it.seq == extent.seq);
                    return (is_in_use && !is_out_of_resources(&error))
                        .then(|| format!("verifying {} failed: {error}", extent.path.display()));
                }
            }
            self.env.sleep(step_interval).await;
        }
    }

    /// Requests a rewrite of a damaged database if no retained version depends on the damaged bytes.
    async fn repair_if_possible(&self) {
        if !self.progress.damage.blocks_rewrite() {
            return;
        }
        let state = self.shared_state.read().clone();
        match self.env.blocking(async move { state.verify_bodies() }).await {
            Some(Ok(())) => {
                self.progress.damage.allow_repair();
                self.state_machine.request_rewrite_if_due();
            }
            Some(Err(error)) => {
                tracing::error!(%error, "cannot repair the store's database yet");
                report::error("cannot repair the database yet", error);
            }
            None => {}
        }
    }
}

/// Returns whether the process lacked memory or file descriptors, which says nothing about the file.
fn is_out_of_resources(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut chain = std::iter::successors(Some(error), |it| it.source());
    let code = chain.find_map(|it| it.downcast_ref::<std::io::Error>()?.raw_os_error());
    matches!(code, Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}
