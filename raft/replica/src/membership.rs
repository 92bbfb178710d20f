//! Membership changes and leadership transfer through openraft. openraft handles joint consensus; `actors/cluster`
//! decides which hosts should be members.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskRef, TaskResult, TaskSpec};
use kactor_store::{
    MemberProgress, MembershipControl, MembershipError, MembershipState, WriteState,
};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::impls::BasicNode;
use openraft::{ChangeMembers, Instant as _, ServerState};

use crate::raft_log::RaftLog;
use crate::raft_types::TypeConfig;

const TASK: TaskSpec =
    TaskSpec::new("raft/disk", Executor::Raft, "hands leadership over if the disk is unhealthy")
        .with_start_delay(DISK_CHECK_INTERVAL);
/// Timeout for a membership change. It may still commit later, which the membership state then shows.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the target of a leadership transfer may take to win: a few election timeouts.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Only a voter that responded this recently may become the new leader.
const SUCCESSOR_ACK_AGE_MAX: Duration = Duration::from_secs(2);
/// A sync that takes longer than an election timeout is too slow for a leader.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Delay between transfers, so that leadership does not rotate constantly when all disks are slow.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(60);
/// Interval between leader checks during a transfer.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Transfers leadership away if this leader's disk is slow, which would slow down every write; almost full, which
/// would reject writes that other replicas could accept; or damaged, which can make every snapshot that it sends fail.
pub(crate) fn start_disk_checks(log: Arc<RaftLog>) -> TaskRef {
    log.env.clone().start_task_fn(TASK, async move || check_disk(&log).await)
}

async fn check_disk(log: &RaftLog) -> TaskResult {
    log.sample_last_index(log.is_leader().then(|| log.state().last_index));
    let sync_time = log.writer.stats.sync_time(log.env.monotonic());
    let is_full = matches!(log.write_state(), WriteState::Full { .. });
    let is_damaged = log.progress.damage.blocks_rewrite();
    report::show("syncSeconds", sync_time.as_secs_f64());
    report::show("isFull", is_full);
    report::show("isDamaged", is_damaged);
    let is_healthy = sync_time < SLOW_SYNC_THRESHOLD && !is_full && !is_damaged;
    if is_healthy || !log.is_leader() || log.transfer_candidates().is_empty() {
        return Ok(Next::After(DISK_CHECK_INTERVAL));
    }
    tracing::warn!(
        ?sync_time,
        is_full,
        is_damaged,
        "the leader's disk is slow, full or damaged; transferring leadership"
    );
    let delay = TRANSFER_COOLDOWN + DISK_CHECK_INTERVAL;
    let result = log.step_down().await.map_err(TaskError::context("failed to transfer leadership"));
    result.map(|()| Next::After(delay)).map_err(|it| it.retry_after(delay))
}

impl RaftLog {
    fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    async fn change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), MembershipError> {
        self.with_timeout(CHANGE_TIMEOUT, async {
            let changed = self.raft.change_membership(change, true).await;
            changed.map(drop).map_err(membership_error)
        })
        .await
    }

    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T, MembershipError>>,
    ) -> Result<T, MembershipError> {
        match select(std::pin::pin!(work), self.env.sleep(timeout)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(MembershipError::NoQuorum),
        }
    }

    /// Returns the other responsive voters, most up to date first.
    fn transfer_candidates(&self) -> Vec<ReplicaId> {
        let state = self.state();
        let mut candidates: Vec<(u64, ReplicaId)> = state
            .progress
            .iter()
            .filter(|(id, _)| **id != self.id && state.is_voter(**id))
            .filter(|(_, it)| {
                it.since_last_ack.is_some_and(|elapsed| elapsed < SUCCESSOR_ACK_AGE_MAX)
            })
            .map(|(id, it)| (it.matched_index, *id))
            .collect();
        candidates.sort_unstable_by(|a, b| b.cmp(a));
        candidates.into_iter().map(|(_, id)| id).collect()
    }

    /// Transfers leadership to the best available voter, so that stopping this replica does not cost an election
    /// timeout.
    pub(crate) async fn step_down(&self) -> Result<(), MembershipError> {
        let mut result =
            Err(MembershipError::Rejected { reason: "no other voter is responding".into() });
        for successor in self.transfer_candidates() {
            if !self.is_leader() {
                return Ok(());
            }
            result = self.transfer_leader(successor).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

fn membership_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MembershipError {
    match error {
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(it) | ClientWriteError::LogEntryDiscarded(it),
        ) => MembershipError::NotLeader { leader: it.leader_id.map(ReplicaId) },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::InProgress(_) => MembershipError::Busy,
            other => MembershipError::Rejected { reason: other.to_string() },
        },
        RaftError::APIError(other) => MembershipError::Rejected { reason: other.to_string() },
        RaftError::Fatal(_) => MembershipError::Stopped,
    }
}

#[async_trait]
impl MembershipControl for RaftLog {
    fn state(&self) -> MembershipState {
        let metrics = self.raft.metrics();
        let current = metrics.borrow_watched();
        let effective = &current.membership_config;
        let ids = |it: &BTreeSet<u64>| it.iter().copied().map(ReplicaId).collect();
        // An invalid host name means that the member's host name has not been recorded yet, so the member is skipped.
        let hosts = effective.nodes().filter_map(|(id, node)| {
            HostId::new(&node.addr).ok().map(|host| (ReplicaId(*id), host))
        });
        let heartbeats = current.heartbeat.as_ref();
        let progress = current.replication.iter().flatten().map(|(id, matched)| {
            let last_ack = heartbeats.and_then(|it| it.get(id).copied().flatten());
            let progress = MemberProgress {
                matched_index: matched.as_ref().map_or(0, |it| it.index),
                since_last_ack: last_ack.map(|it| it.elapsed()),
            };
            (ReplicaId(*id), progress)
        });
        MembershipState {
            voters: effective.get_joint_config().iter().map(ids).collect(),
            hosts: hosts.collect(),
            is_committed: effective.log_id() == current.committed_membership_config.log_id(),
            progress: progress.collect(),
            last_index: current.last_log_index.unwrap_or(0),
        }
    }

    async fn add_learner(&self, id: ReplicaId, host: &HostId) -> Result<(), MembershipError> {
        let node = BasicNode { addr: host.to_string() };
        self.change(ChangeMembers::AddNodes([(id.0, node)].into())).await
    }

    async fn set_voters(&self, voters: BTreeSet<ReplicaId>) -> Result<(), MembershipError> {
        let ids = voters.into_iter().map(|it| it.0).collect();
        self.change(ChangeMembers::ReplaceAllVoters(ids)).await
    }

    async fn remove_learner(&self, id: ReplicaId) -> Result<(), MembershipError> {
        self.change(ChangeMembers::RemoveNodes([id.0].into())).await
    }

    async fn transfer_leader(&self, to: ReplicaId) -> Result<(), MembershipError> {
        if !self.is_leader() {
            let leader = self.leader().map(|(id, _)| id);
            return Err(MembershipError::NotLeader { leader });
        }
        if to == self.id || !self.state().is_voter(to) {
            let reason = format!("replica {} is not another voting member", to.0);
            return Err(MembershipError::Rejected { reason });
        }
        self.raft.trigger().transfer_leader(to.0).await.map_err(|_| MembershipError::Stopped)?;
        let deadline = self.env.monotonic() + TRANSFER_TIMEOUT;
        while self.is_leader() {
            if self.env.monotonic() >= deadline {
                let reason = format!("replica {} did not become the leader in time", to.0);
                return Err(MembershipError::Rejected { reason });
            }
            self.env.sleep(LEADER_POLL_INTERVAL).await;
        }
        Ok(())
    }
}
