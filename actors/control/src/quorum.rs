//! Checks that this control host can still reach a quorum, for `/readyz`, `kactor status` and workers' sessions.
//!
//! Knowing a leader does not prove this, because a partitioned host remembers its last leader. Only a successful
//! linearizable read proves it.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskResult, TaskSpec};
use kactor_store::{MembershipControl, Store};
use parking_lot::Mutex;

const TASK: TaskSpec =
    TaskSpec::new("quorum-probe", Executor::Control, "checks that this host reaches a quorum")
        .quiet();
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an election, so that a change of leader does not make a host unready.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of the latest probe. Clones share it.
#[derive(Clone, Default)]
pub struct QuorumProbe(Arc<Mutex<Option<String>>>);

impl QuorumProbe {
    pub fn start(store: &Store, members: Arc<dyn MembershipControl>) -> Self {
        let probe = Self::default();
        let (shared, probed) = (probe.clone(), store.clone());
        store.env().start_task_fn(TASK, async move || shared.probe(&probed, &*members).await);
        probe
    }

    /// Why the latest probe failed, if it did.
    pub fn failure(&self) -> Option<String> {
        self.0.lock().clone()
    }

    async fn probe(&self, store: &Store, members: &dyn MembershipControl) -> TaskResult {
        let env = store.env();
        let is_single_host = members.state().hosts.len() < 2;
        let deadline = Deadline::after(env.monotonic(), PROBE_TIMEOUT);
        let failure = match is_single_host {
            true => None,
            false => store.read_index(deadline).await.err().map(|it| it.to_string()),
        };
        self.0.lock().clone_from(&failure);
        report::show("isSingleHost", is_single_host);
        let Some(cause) = failure else { return Ok(Next::After(PROBE_INTERVAL)) };
        Err(TaskError::new(format!("failed to reach a quorum: {cause}"))
            .retry_after(RETRY_INTERVAL))
    }
}
