//! The current Raft leadership, as watched by leader-only actors and status reporting.

use kactor_protocol::ids::{LeaderEpoch, ReplicaId};
use kactor_runtime::watch;

/// This replica's view of leadership at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeadershipState {
    pub leader: Option<ReplicaId>,
    /// Set while this replica is the leader: its `BeginLeaderEpoch` has been applied locally and a quorum responded
    /// recently. Leader-only actors run while this is set, and attach the epoch to their proposals as a fencing token.
    pub local_epoch: Option<LeaderEpoch>,
}

/// A subscription to leadership changes.
#[derive(Debug, Clone)]
pub struct Leadership {
    receiver: watch::Receiver<LeadershipState>,
}

impl Leadership {
    pub(crate) fn new(receiver: watch::Receiver<LeadershipState>) -> Self {
        Self { receiver }
    }

    pub fn current(&self) -> LeadershipState {
        *self.receiver.borrow()
    }

    /// Waits for the next state change. Returns `None` once the store has been dropped.
    pub async fn changed(&mut self) -> Option<LeadershipState> {
        self.receiver.changed().await.ok()?;
        Some(*self.receiver.borrow_and_update())
    }
}
