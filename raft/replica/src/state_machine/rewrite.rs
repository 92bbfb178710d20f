//! Decides when a checkpoint rewrites the state machine database, and estimates the disk space for that.
//!
//! Only a rewrite removes garbage (compacted versions) from a version file, and it needs space for a second copy of the
//! state. So it must start before the garbage has taken that space.

use std::time::Duration;

use kactor_state::ClusterState;

use crate::disk_space::DiskSpace;

/// The database is rewritten once it exceeds this multiple of the state's size plus `SLACK_BYTES`. Both copies
/// exist during the rewrite, and together they should stay within three times the state's size.
const GROWTH_FACTOR_MAX: u64 = 2;
/// Estimated overhead of a row, in addition to its key and body.
pub(super) const ROW_OVERHEAD_BYTES: u64 = 128;
/// Estimated size of a version's header and of its rows in the checkpoint file and its copy. Each has the key.
const VERSION_OVERHEAD_BYTES: u64 = 640;
/// Keeps a small database from being rewritten often, and covers errors of the estimates.
const SLACK_BYTES: u64 = 8 << 20;
/// Garbage may contain Secrets that were deleted, or encrypted with a retired key.
const GARBAGE_AGE_MAX: Duration = Duration::from_secs(6 * 3600);
/// Garbage that is overdue at a start, or whose age is unknown, waits this long. A start has other work to do.
const DELAY_AFTER_START: Duration = Duration::from_secs(30 * 60);
const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// All times are monotonic.
#[derive(Default)]
pub(super) struct RewriteSchedule {
    /// When the oldest garbage must be removed. `None` if nothing was compacted since the last rewrite.
    garbage_deadline: Option<Duration>,
    /// The size of the state, if the last checkpoint was a rewrite.
    last_rewrite_bytes: Option<u64>,
    next_warning_at: Duration,
}

impl RewriteSchedule {
    /// `age` is the time since the last rewrite. So a restart neither causes the next one nor postpones it.
    pub fn after_load(state: &ClusterState, age: Option<Duration>, now: Duration) -> Self {
        let left = GARBAGE_AGE_MAX.saturating_sub(age.unwrap_or(Duration::MAX));
        let garbage_deadline = (state.compacted().0 > 0).then(|| now + left.max(DELAY_AFTER_START));
        Self { garbage_deadline, ..Self::default() }
    }

    pub fn record_compaction(&mut self, now: Duration) {
        self.garbage_deadline.get_or_insert(now + GARBAGE_AGE_MAX);
    }

    /// Records the start of a checkpoint. `full_state` is set if it is a rewrite.
    pub fn record_checkpoint(&mut self, full_state: Option<&ClusterState>) {
        self.last_rewrite_bytes = full_state.map(stored_bytes);
        if full_state.is_some() {
            self.garbage_deadline = None;
        }
    }

    /// Returns whether a database of `disk_bytes` should be rewritten, whether or not there is space for that.
    pub fn is_due(
        &self,
        state: &ClusterState,
        disk_bytes: u64,
        disk: &DiskSpace,
        now: Duration,
    ) -> bool {
        let state_bytes = stored_bytes(state);
        let can_shrink = self.last_rewrite_bytes.is_none_or(|it| state_bytes < it);
        // With small objects, even a new database exceeds the growth factor.
        let bytes_max = (state_bytes * GROWTH_FACTOR_MAX)
            .max(state_bytes + state.n_objects() * VERSION_OVERHEAD_BYTES);
        if can_shrink && disk_bytes > bytes_max + SLACK_BYTES {
            return true;
        }
        let Some(deadline) = self.garbage_deadline else { return false };
        let needed_bytes = rewrite_bytes(state);
        let garbage_bytes = disk_bytes.saturating_sub(needed_bytes);
        // As much garbage again would prevent the rewrite or stop writes.
        let is_space_short = garbage_bytes > 0
            && disk.free_bytes()
                < needed_bytes.max(disk.reserve_bytes).saturating_add(garbage_bytes);
        is_space_short || now >= deadline
    }

    /// Returns whether `needed_bytes` are free, and logs a rate-limited warning if they are not.
    pub fn check_space(&mut self, needed_bytes: u64, disk: &DiskSpace, now: Duration) -> bool {
        let free_bytes = disk.free_bytes();
        if free_bytes < needed_bytes && now >= self.next_warning_at {
            self.next_warning_at = now + WARNING_INTERVAL;
            tracing::warn!(
                needed_bytes,
                free_bytes,
                "not enough disk space to rewrite the store's database, so old data is not removed from it; free up \
                 space on the data directory's disk, or delete objects"
            );
        }
        free_bytes >= needed_bytes
    }
}

/// Estimates the disk space needed to write rows of this size.
pub(super) fn checkpoint_bytes(rows_bytes: u64) -> u64 {
    rows_bytes.saturating_mul(2).saturating_add(SLACK_BYTES)
}

/// Estimates the disk space needed to install this state next to the old one, also on a host of an earlier release.
pub(crate) fn install_bytes(state: &ClusterState) -> u64 {
    checkpoint_bytes(stored_bytes(state))
}

/// Estimates the disk space needed for a rewrite.
pub(super) fn rewrite_bytes(state: &ClusterState) -> u64 {
    let n_versions = state.n_objects() + state.revision().0.saturating_sub(state.compacted().0);
    let overhead_bytes = n_versions * VERSION_OVERHEAD_BYTES + SLACK_BYTES;
    state.live_bytes() + state.history_bytes() + overhead_bytes
}

/// Estimates the stored size of all versions, including row overhead.
fn stored_bytes(state: &ClusterState) -> u64 {
    let rows = state.n_objects().saturating_mul(ROW_OVERHEAD_BYTES);
    state.live_bytes().saturating_add(state.history_bytes()).saturating_add(rows)
}
