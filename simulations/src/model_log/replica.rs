//! One replica of `ModelLog`, the simulator's simplified replacement for Raft. It implements `Log`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use kactor_state::{Command, CommandOutcome};
use kactor_store::{
    CheckpointStatus, Log, LogStatus, ReadError, RetainedLog, SharedState, Store, SyncLatency,
    WriteState,
};
use tokio::sync::oneshot;

use super::{ModelLog, ModelPayload};

/// Stop looking for a leader this long before the deadline, so that the caller gets a definite error: nothing was
/// proposed.
const DEADLINE_MARGIN: Duration = Duration::from_millis(100);
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A replica during one run of its process.
#[derive(Clone)]
pub struct ModelReplica {
    pub(super) log: ModelLog,
    pub(super) id: ReplicaId,
    boot_id: u64,
    env: Env,
    shared_state: Arc<SharedState>,
}

/// The result of one attempt to reach the leader.
pub(super) enum LeaderAttempt<T> {
    Done(T),
    /// Nothing was proposed, so a retry is safe.
    NotSent,
}

impl ModelReplica {
    pub(super) fn new(
        log: ModelLog,
        (id, boot_id): (ReplicaId, u64),
        env: Env,
        shared_state: Arc<SharedState>,
    ) -> Self {
        Self { log, id, boot_id, env, shared_state }
    }

    pub fn id(&self) -> ReplicaId {
        self.id
    }

    pub fn shared_state(&self) -> &Arc<SharedState> {
        &self.shared_state
    }

    pub fn store(&self) -> Store {
        Store::new(self.env.clone(), self.shared_state.clone(), Arc::new(self.clone()))
    }

    fn is_alive(&self) -> bool {
        let model = self.log.lock();
        let running = model.replicas.get(&self.id).and_then(|it| it.running.as_ref());
        running.is_some_and(|it| it.boot_id == self.boot_id)
    }

    fn leader(&self) -> Option<ReplicaId> {
        let model = self.log.lock();
        model.replicas.get(&self.id)?.running.as_ref()?.leader
    }

    fn retry_deadline(&self, deadline: Deadline) -> Duration {
        let wait_limit = self.env.monotonic() + LEADER_WAIT_MAX;
        deadline.at().saturating_sub(DEADLINE_MARGIN).min(wait_limit)
    }

    pub(super) async fn simulate_network_hop(&self) {
        let delay = {
            let model = self.log.lock();
            model.timings.network_latency.sample(&model.rng)
        };
        self.env.sleep(delay).await;
    }

    pub(super) fn can_reach(&self, from: ReplicaId, to: ReplicaId) -> bool {
        self.log.lock().can_reach(from, to)
    }

    /// Appends to the log if `leader` is still the leader. The receiver completes only if the entry is committed.
    pub(super) fn append(
        &self,
        leader: ReplicaId,
        payload: ModelPayload,
    ) -> Option<oneshot::Receiver<CommandOutcome>> {
        let now = self.log.env.monotonic();
        let (done, reply) = oneshot::channel();
        {
            let mut model = self.log.lock();
            if model.live_leader() != Some(leader) {
                return None;
            }
            model.append(payload, now, Some(done));
        }
        self.log.wakeup.notify_one();
        Some(reply)
    }

    async fn submit_once(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> LeaderAttempt<Result<CommandOutcome, ProposeError>> {
        let Some(leader) = self.leader() else { return LeaderAttempt::NotSent };
        let is_local = leader == self.id;
        if !is_local && !matches!(command, Command::Transact { .. }) {
            // Other commands are proposed only by the leader's own actors and are not forwarded.
            return LeaderAttempt::Done(Err(ProposeError::NotLeader { leader: Some(leader) }));
        }
        if !is_local {
            self.simulate_network_hop().await;
            if !self.can_reach(self.id, leader) {
                return LeaderAttempt::NotSent;
            }
        }
        let Some(reply) = self.append(leader, ModelPayload::Command(command.clone())) else {
            return LeaderAttempt::NotSent;
        };
        let response = match select(reply, self.env.clock.sleep_until(deadline.at())).await {
            Either::Left((Ok(outcome), _)) => Some(outcome),
            Either::Left((Err(_), _)) | Either::Right(_) => None,
        };
        if !is_local {
            self.simulate_network_hop().await;
        }
        match response.filter(|_| is_local || self.can_reach(leader, self.id)) {
            Some(outcome) => {
                self.catch_up(&outcome, deadline).await;
                LeaderAttempt::Done(Ok(outcome))
            }
            None => LeaderAttempt::Done(Err(ProposeError::Timeout)),
        }
    }

    /// Waits for the local apply, so that a writer reads its own write and a rejected proposer sees the conflicting
    /// one.
    async fn catch_up(&self, outcome: &CommandOutcome, deadline: Deadline) {
        let last_index = self.log.lock().last_index();
        let reached = async {
            let _ = match outcome {
                CommandOutcome::Committed(it) => {
                    self.shared_state.wait_for_revision(it.revision).await
                }
                _ => self.shared_state.wait_for_index(last_index).await,
            };
        };
        select(std::pin::pin!(reached), self.env.clock.sleep_until(deadline.at())).await;
    }

    async fn read_once(&self) -> LeaderAttempt<u64> {
        let Some(leader) = self.leader() else { return LeaderAttempt::NotSent };
        let is_local = leader == self.id;
        if !is_local {
            self.simulate_network_hop().await;
            if !self.can_reach(self.id, leader) {
                return LeaderAttempt::NotSent;
            }
        }
        let read_point = {
            let model = self.log.lock();
            let leader_epoch = model.leader.as_ref().and_then(|it| it.leader_epoch);
            let is_established = model.live_leader() == Some(leader) && leader_epoch.is_some();
            is_established.then(|| (model.term, model.last_index()))
        };
        let Some((term, index)) = read_point else { return LeaderAttempt::NotSent };
        // The leader confirms its leadership with a quorum.
        self.simulate_network_hop().await;
        self.simulate_network_hop().await;
        let is_confirmed = {
            let model = self.log.lock();
            model.term == term && model.leader_with_quorum() == Some(leader)
        };
        let is_delivered = is_local || self.can_reach(leader, self.id);
        if is_confirmed && is_delivered {
            LeaderAttempt::Done(index)
        } else {
            LeaderAttempt::NotSent
        }
    }
}

#[async_trait]
impl Log for ModelReplica {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let retry_deadline = self.retry_deadline(deadline);
        loop {
            if !self.is_alive() {
                return Err(ProposeError::Stopped);
            }
            match self.submit_once(&command, deadline).await {
                LeaderAttempt::Done(reply) => return reply,
                LeaderAttempt::NotSent if self.env.monotonic() >= retry_deadline => {
                    return Err(ProposeError::NoQuorum);
                }
                LeaderAttempt::NotSent => self.env.sleep(LEADER_POLL_INTERVAL).await,
            }
        }
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        let retry_deadline = self.retry_deadline(deadline);
        loop {
            if !self.is_alive() {
                return Err(ReadError::Stopped);
            }
            match self.read_once().await {
                LeaderAttempt::Done(index) => return Ok(index),
                LeaderAttempt::NotSent if self.env.monotonic() >= retry_deadline => {
                    return Err(ReadError::NoLeader { leader: self.leader() });
                }
                LeaderAttempt::NotSent => self.env.sleep(LEADER_POLL_INTERVAL).await,
            }
        }
    }

    fn status(&self) -> LogStatus {
        let applied_index = self.shared_state.read().applied_index();
        let leader = self.leader();
        let model = self.log.lock();
        let is_leader = leader == Some(self.id);
        let committed_index = if is_leader { model.last_index() } else { applied_index };
        let n_pending = if is_leader { model.pending.len() as u64 } else { 0 };
        LogStatus {
            replica: self.id,
            term: model.term,
            leader,
            last_index: committed_index + n_pending,
            committed_index,
            applied_index,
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
