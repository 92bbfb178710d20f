//! The leader's background maintenance: deleting expired objects and compacting history. Planning is pure
//! (`kactor_state::compaction`); this loop decides when to run it. Followers and idle leaders propose nothing.

use std::time::Duration;

use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskSpec};
use kactor_state::{Command, CompactionPolicy, EXPIRY_BATCH_LEN_MAX};

use crate::store::Store;

const TASK: TaskSpec = TaskSpec::new(
    "store-maintenance",
    Executor::Control,
    "deletes expired objects and compacts the store",
);
/// Interval between maintenance runs, unless an object expires sooner.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
const EXPIRY_DELAY_MIN: Duration = Duration::from_millis(500);
/// The pause after a full batch of expired objects. It limits their deletion to about 2,500 per second, which leaves
/// room for other writes.
const BACKLOG_DELAY: Duration = Duration::from_millis(50);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maintains a store that has no actor of its own.
pub fn start_maintenance(store: Store, policy: CompactionPolicy) {
    let (env, spec) = (store.env().clone(), TASK.with_start_delay(time_until_next_run(&store)));
    env.start_task_fn(spec, async move || Ok(Next::After(maintain(&store, &policy).await)));
}

/// Maintains the store as part of its actor, until the future is dropped.
pub async fn run_maintenance_loop(store: Store, policy: CompactionPolicy) {
    let mut delay = time_until_next_run(&store);
    loop {
        store.env().sleep(delay).await;
        delay = maintain(&store, &policy).await;
    }
}

/// Returns the time until the next run.
async fn maintain(store: &Store, policy: &CompactionPolicy) -> Duration {
    // `local_epoch` is set only while this replica is the leader.
    let is_leader = store.leadership().current().local_epoch.is_some();
    if !is_leader {
        report::success();
    }
    let has_backlog = is_leader && run_maintenance(store, policy).await == EXPIRY_BATCH_LEN_MAX;
    if has_backlog { BACKLOG_DELAY } else { time_until_next_run(store) }
}

fn time_until_next_run(store: &Store) -> Duration {
    let now = store.env().wall();
    let until_expiry = store.shared_state().read().next_expiry().map(|it| it.since(now));
    until_expiry.unwrap_or(MAINTENANCE_INTERVAL).clamp(EXPIRY_DELAY_MIN, MAINTENANCE_INTERVAL)
}

/// Runs maintenance once, and returns the number of expired objects that it deleted. Rejected proposals are ignored,
/// because the next run plans again.
async fn run_maintenance(store: &Store, policy: &CompactionPolicy) -> usize {
    let now = store.env().wall();
    let deadline = Deadline::after(store.env().monotonic(), PROPOSE_TIMEOUT);
    let expired = store.shared_state().read().plan_expiry(now);
    let deletions = expired.into_iter().map(|it| store.propose(it, deadline));
    let results = futures::future::join_all(deletions).await;
    let compact_revision = store.shared_state().read().plan_compaction(policy, now);
    let n_deleted = results.iter().filter(|it| it.is_ok()).count();
    let expiry_error = results.iter().find_map(|it| it.as_ref().err());
    if let Some(revision) = compact_revision
        && let Err(error) = store.submit(Command::Compact { now, revision }, deadline).await
    {
        report::attempt("failed to compact the history", Some(error));
    } else {
        report::attempt(
            "failed to delete expired objects",
            expiry_error.filter(|_| n_deleted == 0),
        );
    }
    n_deleted
}
