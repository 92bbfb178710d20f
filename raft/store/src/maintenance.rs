//! The leader's background maintenance: deleting expired objects and compacting history. Planning is pure
//! (`kactor_state::compaction`); this loop decides when to run it. Followers and idle leaders propose nothing.

use std::time::Duration;

use kactor_protocol::time::Deadline;
use kactor_state::{Command, CompactionPolicy};

use crate::store::Store;

/// Interval between maintenance runs, unless an object expires sooner.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
const EXPIRY_DELAY_MIN: Duration = Duration::from_millis(500);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the maintenance loop until the task is aborted.
pub async fn run_maintenance_loop(store: Store, policy: CompactionPolicy) {
    loop {
        let now = store.env().wall();
        let until_expiry =
            store.shared_state().read().next_expiry().map(|expires_at| expires_at.since(now));
        let delay = until_expiry
            .unwrap_or(MAINTENANCE_INTERVAL)
            .clamp(EXPIRY_DELAY_MIN, MAINTENANCE_INTERVAL);
        store.env().sleep(delay).await;
        // `local_epoch` is set only while this replica is the leader.
        if store.leadership().current().local_epoch.is_some() {
            run_maintenance(&store, &policy).await;
        }
    }
}

/// Runs maintenance once. Rejected proposals are ignored, because the next run plans again.
async fn run_maintenance(store: &Store, policy: &CompactionPolicy) {
    let now = store.env().wall();
    let deadline = Deadline::after(store.env().monotonic(), PROPOSE_TIMEOUT);
    let expired = store.shared_state().read().plan_expiry(now);
    let deletions = expired.into_iter().map(|it| store.propose(it, deadline));
    futures::future::join_all(deletions).await;
    let compact_revision = store.shared_state().read().plan_compaction(policy, now);
    if let Some(revision) = compact_revision {
        let _ = store.submit(Command::Compact { now, revision }, deadline).await;
    }
}
