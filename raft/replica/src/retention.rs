//! What the journal retains: enough entries before a checkpoint (the state machine's copy on disk) for slightly lagging
//! followers, plus all entries after a snapshot that is being sent. Older entries are released to the archive.
//!
//! openraft's purge policy knows neither, so it is disabled (`raft_config`). Entries are released here, and by
//! `release_when_large` when they are large.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_runtime::report;
use openraft::async_runtime::WatchReceiver;

use crate::raft_log::RaftLog;
use crate::transfers::RetentionHold;

/// The number of entries retained before a checkpoint, so that a slightly lagging follower needs no snapshot. Fewer are
/// retained if they are large (`release_when_large`).
const ENTRIES_RETAINED: u64 = 1000;
const ENTRIES_RETAINED_WITHOUT_FOLLOWERS: u64 = 8;
/// Minimum number of entries per purge.
const PURGE_BATCH_MIN: u64 = 256;
/// Interval between checks whether a follower has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Writes stay in memory until a checkpoint covers them. So after a checkpoint, the pending changes are checked a few
/// times at this interval, and `TRAILING_BYTES_MIN` of them cause another one.
const TRAILING_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const TRAILING_CHECKS: usize = 5;
const TRAILING_BYTES_MIN: u64 = 512 << 10;
const REWRITE_POLL_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) async fn release_after_checkpoints(log: Arc<RaftLog>) {
    let mut progress = log.raft.watch_snapshot_progress();
    let mut had_hold = false;
    loop {
        // A hold keeps entries from being purged while a snapshot transfer needs them.
        let has_hold = log.retention_hold().is_some();
        if had_hold && !has_hold {
            // The retained entries can be purged now, but `release_when_large` only runs after a checkpoint.
            log.state_machine.checkpoint_due.notify_one();
        }
        had_hold = has_hold;
        report::show("isHeldForTransfer", has_hold);
        log.state_machine.request_rewrite_if_due();
        if let Some(last) = progress.get() {
            let purge_index = log.limit_purge_index(log.last_unneeded_index(last.index));
            let is_worthwhile =
                purge_index >= log.log_store.released_index().unwrap_or(0) + PURGE_BATCH_MIN;
            if is_worthwhile && log.log_store.release(purge_index, last).await.is_err() {
                return;
            }
        }
        report::success();
        let recheck = async {
            match has_hold {
                true => log.env.sleep(CATCH_UP_POLL_INTERVAL).await,
                false => request_idle_checkpoints(&log).await,
            }
        };
        tokio::select! {
            biased;
            changed = progress.changed() => if changed.is_err() { return },
            () = recheck => {}
        }
    }
}

/// Never returns; the caller cancels it at the next checkpoint.
async fn request_idle_checkpoints(log: &RaftLog) {
    for _ in 0..TRAILING_CHECKS {
        log.env.sleep(TRAILING_CHECK_INTERVAL).await;
        let checkpoint = log.state_machine.progress.checkpoint(log.env.monotonic());
        // `age` is `None` until this process has written a checkpoint.
        if checkpoint.age.is_some() && checkpoint.pending_bytes >= TRAILING_BYTES_MIN {
            log.state_machine.checkpoint_due.notify_one();
            break;
        }
    }
    // Garbage ages and disk space is freed without any write that would trigger a checkpoint.
    loop {
        log.state_machine.request_rewrite_if_due();
        log.env.sleep(REWRITE_POLL_INTERVAL).await;
    }
}

impl RaftLog {
    fn last_unneeded_index(&self, checkpoint_index: u64) -> u64 {
        let index = checkpoint_index.saturating_sub(ENTRIES_RETAINED);
        let is_alone = self.raft.metrics().borrow_watched().membership_config.nodes().count() == 1;
        // Once the start of the log is purged, a new member needs a snapshot and has no use for the rest.
        match is_alone && index >= PURGE_BATCH_MIN {
            true => checkpoint_index - ENTRIES_RETAINED_WITHOUT_FOLLOWERS,
            false => index,
        }
    }

    /// Returns the entries that must be retained for snapshot transfers.
    fn retention_hold(&self) -> Option<RetentionHold> {
        if !self.transfers.is_sending() {
            return None;
        }
        let (replication, last_index) = {
            let metrics = self.raft.metrics();
            let current = metrics.borrow_watched();
            (current.replication.clone().unwrap_or_default(), current.last_log_index.unwrap_or(0))
        };
        let matched_index_of = |id| replication.get(&id)?.as_ref().map(|it| it.index);
        self.transfers.retention_hold(matched_index_of, last_index)
    }

    /// Lowers `purge_index`, the limit allowed by a checkpoint, so that the entries that snapshot transfers need are
    /// retained.
    pub(crate) fn limit_purge_index(&self, purge_index: u64) -> u64 {
        let Some(hold) = self.retention_hold() else { return purge_index };
        let n_sealed = self.writer.stats.n_sealed.load(Ordering::Relaxed);
        if n_sealed > hold.segments_max || self.disk_space.is_low() {
            tracing::debug!(
                n_sealed,
                "the Raft log is too large to keep until the snapshot transfer finishes; purging old entries"
            );
            return purge_index;
        }
        purge_index.min(hold.after_index)
    }

    /// The number of sealed journal segments, excluding those retained for a snapshot transfer, so that writes never
    /// wait for a slow follower.
    pub(crate) fn n_sealed_segments(&self) -> u64 {
        let n_sealed_segments = self.writer.stats.n_sealed.load(Ordering::Relaxed);
        if n_sealed_segments == 0 {
            return 0;
        }
        n_sealed_segments.saturating_sub(self.retention_hold().map_or(0, |it| it.segments_max))
    }
}
