//! Bounds the MVCC history (old object versions) during a burst of updates.
//!
//! The maintenance loop compacts every five seconds, but in that time a burst can write many times the history's size
//! limit. A checkpoint (openraft's snapshot) is taken after every `CHECKPOINT_BYTES` of writes, so the leader also
//! checks the history's size after each checkpoint. It compacts only at twice the limit. The newer half of the history
//! is kept, which gives slow watchers and paginated lists time to finish.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::ids::Revision;
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_state::{ClusterState, Command, CompactionPolicy};
use kactor_store::Store;

use crate::raft_log::RaftLog;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn compact_during_bursts(
    log: Arc<RaftLog>,
    store: Store,
    policy: CompactionPolicy,
) {
    let mut checkpoints = log.raft.watch_snapshot_progress();
    while checkpoints.changed().await.is_ok() {
        // Only the leader compacts.
        if store.leadership().current().local_epoch.is_none() {
            continue;
        }
        let now = log.env.wall();
        let revision = plan_burst_compaction(&store.shared_state().read(), &policy, now);
        if let Some(revision) = revision {
            let deadline = Deadline::after(log.env.monotonic(), PROPOSE_TIMEOUT);
            // After a failure, the next checkpoint or the maintenance loop plans again.
            let _ = store.submit(Command::Compact { now, revision }, deadline).await;
        }
    }
}

fn plan_burst_compaction(
    state: &ClusterState,
    policy: &CompactionPolicy,
    now: Timestamp,
) -> Option<Revision> {
    // The limit grows with the live data; see `CompactionPolicy::history_bytes_max`.
    let twice_the_limit = (2 * policy.history_bytes_max).max(state.live_bytes());
    (state.history_bytes() > twice_the_limit).then(|| state.plan_compaction(policy, now)).flatten()
}
