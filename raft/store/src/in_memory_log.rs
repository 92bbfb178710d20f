//! An in-process log that applies commands immediately. Used for tests and long simulations of the layers above the
//! log.
//!
//! It is not durable and cannot lose quorum. The simulator wraps it to inject delays, unknown outcomes and `NotLeader`
//! errors.

use std::sync::Arc;

use async_trait::async_trait;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use kactor_state::{ClusterState, Command, CommandOutcome, FEATURE_LEVEL_MAX};
use parking_lot::Mutex;

use crate::leadership::LeadershipState;
use crate::log::{
    CheckpointStatus, Log, LogStatus, ReadError, RetainedLog, SyncLatency, WriteState,
};
use crate::shared_state::SharedState;

const REPLICA: ReplicaId = ReplicaId(1);

pub struct InMemoryLog {
    shared_state: Arc<SharedState>,
    /// Locked while a command is applied, which defines the log order.
    last_index: Mutex<u64>,
}

impl InMemoryLog {
    pub fn new(env: Env) -> Self {
        let log =
            Self { shared_state: SharedState::new(ClusterState::new()), last_index: Mutex::new(0) };
        let now = env.wall();
        log.append(Command::SetFeatureLevel { now, level: FEATURE_LEVEL_MAX });
        let outcome = log.append(Command::BeginLeaderEpoch { now, leader: REPLICA });
        let CommandOutcome::LeaderEpochStarted(leader_epoch) = outcome else {
            unreachable!("this command always starts a leader epoch")
        };
        let leadership = LeadershipState { leader: Some(REPLICA), local_epoch: Some(leader_epoch) };
        log.shared_state.set_leadership(leadership);
        log
    }

    /// Continues from `state` without starting a new leader epoch (the fencing token that each new leader increments).
    pub fn from_state(state: ClusterState) -> Self {
        let last_index = Mutex::new(state.applied_index());
        Self { shared_state: SharedState::new(state), last_index }
    }

    pub fn shared_state(&self) -> &Arc<SharedState> {
        &self.shared_state
    }

    /// Applies a command immediately.
    pub fn append(&self, command: Command) -> CommandOutcome {
        let mut last_index = self.last_index.lock();
        *last_index += 1;
        self.shared_state.apply(*last_index, command).outcome
    }

    fn index(&self) -> u64 {
        *self.last_index.lock()
    }
}

#[async_trait]
impl Log for InMemoryLog {
    async fn submit(&self, command: Command, _: Deadline) -> Result<CommandOutcome, ProposeError> {
        if self.shared_state.is_stopped() {
            return Err(ProposeError::Stopped);
        }
        Ok(self.append(command))
    }

    async fn read_index(&self, _: Deadline) -> Result<u64, ReadError> {
        Ok(self.index())
    }

    fn status(&self) -> LogStatus {
        let index = self.index();
        LogStatus {
            replica: REPLICA,
            term: 1,
            leader: Some(REPLICA),
            last_index: index,
            committed_index: index,
            applied_index: index,
            retained: RetainedLog::default(),
            checkpoint: CheckpointStatus::default(),
            journal_bytes: 0,
            journal_segments: 0,
            n_syncs: 0,
            sync_us_last: 0,
            sync_us_max: 0,
            sync_latency: SyncLatency::default(),
            apply_failure: None,
            write_state: WriteState::Open,
            problem: None,
        }
    }
}
