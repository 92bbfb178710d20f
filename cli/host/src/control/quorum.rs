//! Checks that this control host can still reach a quorum, for `/readyz`, `kactor status` and workers' sessions.
//!
//! Knowing a leader does not prove this, because a partitioned host remembers its last leader. Only a successful
//! linearizable read proves it.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_store::{MembershipControl, Store};
use parking_lot::Mutex;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an election, so that a change of leader does not make a host unready.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of the latest probe. Clones share it.
#[derive(Clone, Default)]
pub(super) struct QuorumProbe(Arc<Mutex<Option<String>>>);

impl QuorumProbe {
    pub fn start(store: &Store, members: Arc<dyn MembershipControl>) -> Self {
        let probe = Self::default();
        store.env().spawn(Executor::Control, probe.clone().run(store.clone(), members));
        probe
    }

    /// Why the latest probe failed, if it did.
    pub fn failure(&self) -> Option<String> {
        self.0.lock().clone()
    }

    async fn run(self, store: Store, members: Arc<dyn MembershipControl>) {
        let env = store.env().clone();
        loop {
            let is_single_host = members.state().hosts.len() < 2;
            let deadline = Deadline::after(env.monotonic(), PROBE_TIMEOUT);
            let failure = match is_single_host {
                true => None,
                false => store.read_index(deadline).await.err().map(|it| it.to_string()),
            };
            let delay = if failure.is_some() { RETRY_INTERVAL } else { PROBE_INTERVAL };
            *self.0.lock() = failure;
            env.sleep(delay).await;
        }
    }
}
