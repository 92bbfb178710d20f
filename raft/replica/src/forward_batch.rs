//! Sends a batch of a follower's writes to the leader in one message, and distributes the results.
//!
//! The reply also says up to which entry the log is committed. The follower passes that to Raft as if a heartbeat had
//! carried it, so it can apply the writes without waiting for another message.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select};
use kactor_protocol::HostId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::{ReplicaId, TraceId};
use kactor_protocol::raft::{APPEND_BYTES_MAX, BatchedProposal, LogId, ProposeBatch, RaftHeader};
use kactor_protocol::store::{CommitResult, Propose, ProposeError};
use kactor_protocol::time::Deadline;
use kactor_runtime::{TraceContext, current_trace};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::convert;
use crate::forward_batcher::BatchQueue;
use crate::log_store::proposal_size_bound;
use crate::raft_log::RaftLog;
use crate::raft_types::Vote;

/// How long the results are held back until the batch is applied locally, which saves each caller a wakeup. Callers
/// wait longer on their own.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(10);
/// After a leader has rejected `ProposeBatch` as unsupported, writes are sent to it one by one for this long. Then a
/// batch is tried again, in case the leader has been upgraded.
const UNSUPPORTED_PERIOD: Duration = Duration::from_secs(60);

pub(crate) struct ForwardedWrite {
    proposal: Propose,
    deadline: Deadline,
    trace: TraceId,
    outcome: oneshot::Sender<ForwardOutcome>,
}

#[derive(Clone)]
pub(crate) enum ForwardOutcome {
    Replied(Result<Result<CommitResult, ProposeError>, Rejection>),
    /// Nothing was sent, because no other replica is known to be the leader.
    NoLeader,
    /// Another replica became the leader before a reply arrived. The write may or may not be committed.
    LeaderReplaced,
}

impl ForwardedWrite {
    /// Dropping the receiver cancels the write, unless it has been sent.
    pub fn new(proposal: Propose, deadline: Deadline) -> (Self, oneshot::Receiver<ForwardOutcome>) {
        let (outcome, receiver) = oneshot::channel();
        (Self { proposal, deadline, trace: current_trace().0, outcome }, receiver)
    }

    fn is_canceled(&self) -> bool {
        self.outcome.is_closed()
    }

    fn complete(self, outcome: ForwardOutcome) {
        let _ = self.outcome.send(outcome); // The caller may have stopped waiting.
    }
}

/// Remembers a leader of an earlier release, which does not support `ProposeBatch`.
#[derive(Default)]
pub(crate) struct BatchSupport {
    unsupported_until: Mutex<Option<(ReplicaId, Duration)>>,
}

impl BatchSupport {
    fn record_unsupported(&self, leader: ReplicaId, now: Duration) {
        let mut until = self.unsupported_until.lock();
        *until = Some((leader, now + UNSUPPORTED_PERIOD));
    }

    fn is_supported(&self, leader: ReplicaId, now: Duration) -> bool {
        let until = self.unsupported_until.lock();
        until.is_none_or(|(id, until)| id != leader || now >= until)
    }
}

/// Forwards the writes in `queue` until it is dropped.
pub(crate) async fn forward_batches(log: Arc<RaftLog>, queue: BatchQueue<ForwardedWrite>) {
    // A panic fails the writes of one batch, and must not end the task that all writes share.
    let send = |writes| AssertUnwindSafe(log.forward_batch(writes)).catch_unwind().map(drop);
    queue.run(&log.env, send).await;
}

/// Splits the writes into runs that each fit into a message.
fn split_by_size(writes: impl Iterator<Item = ForwardedWrite>) -> Vec<Vec<ForwardedWrite>> {
    let mut messages: Vec<Vec<_>> = Vec::new();
    let mut n_bytes = 0;
    for write in writes {
        let size = proposal_size_bound(&write.proposal);
        n_bytes += size;
        match messages.last_mut() {
            Some(message) if n_bytes <= APPEND_BYTES_MAX => message.push(write),
            _ => {
                messages.push(vec![write]);
                n_bytes = size;
            }
        }
    }
    messages
}

impl RaftLog {
    async fn forward_batch(&self, writes: Vec<ForwardedWrite>) {
        let writes = writes.into_iter().filter(|it| !it.is_canceled());
        let Some((leader, Some(host))) = self.leader().filter(|(id, _)| *id != self.id) else {
            return writes.for_each(|it| it.complete(ForwardOutcome::NoLeader));
        };
        let messages = split_by_size(writes).into_iter();
        join_all(messages.map(|writes| self.forward_message((leader, &host), writes))).await;
    }

    /// `writes` must not be empty.
    async fn forward_message(&self, leader: (ReplicaId, &HostId), writes: Vec<ForwardedWrite>) {
        if !self.batch_support.is_supported(leader.0, self.env.monotonic()) {
            return self.forward_one_by_one(leader, writes).await;
        }
        let deadline = writes.iter().map(|it| it.deadline).fold(writes[0].deadline, Deadline::max);
        let to_batched = |write: &ForwardedWrite| BatchedProposal {
            proposal: write.proposal.clone(),
            earlier_by_ms: deadline.remaining(write.deadline.at()).as_millis() as u64,
        };
        let header = RaftHeader { cluster: self.cluster.to_string(), from: self.id, to: leader.0 };
        let batch = ProposeBatch { header, proposals: writes.iter().map(to_batched).collect() };
        // A message belongs to one trace. The other writes continue theirs when they are applied.
        let request = self.transport.propose_batch(leader.1, batch, deadline);
        let request = TraceContext::resume(writes[0].trace, request);
        let is_canceled = || writes.iter().all(ForwardedWrite::is_canceled);
        let outcome = match self.wait_for_reply(leader.0, request, is_canceled).await {
            Some(Ok(reply)) => {
                if let Some(committed) = reply.committed {
                    self.apply_committed(leader.0, committed).await;
                }
                for (write, result) in writes.into_iter().zip(reply.results) {
                    write.complete(ForwardOutcome::Replied(Ok(result)));
                }
                return;
            }
            Some(Err(Rejection::Unsupported { .. })) => {
                self.batch_support.record_unsupported(leader.0, self.env.monotonic());
                return self.forward_one_by_one(leader, writes).await;
            }
            Some(Err(rejection)) => ForwardOutcome::Replied(Err(rejection)),
            None => ForwardOutcome::LeaderReplaced,
        };
        writes.into_iter().for_each(|it| it.complete(outcome.clone()));
    }

    async fn forward_one_by_one(&self, leader: (ReplicaId, &HostId), writes: Vec<ForwardedWrite>) {
        let forward = async |write: ForwardedWrite| {
            let request = self.transport.propose(leader.1, write.proposal.clone(), write.deadline);
            let request = TraceContext::resume(write.trace, request);
            let reply = self.wait_for_reply(leader.0, request, || write.is_canceled()).await;
            write.complete(reply.map_or(ForwardOutcome::LeaderReplaced, ForwardOutcome::Replied));
        };
        join_all(writes.into_iter().map(forward)).await;
    }

    /// Passes the commit index from the leader's reply to the local Raft node, and waits up to `APPLY_WAIT_MAX` until
    /// this replica has applied the entries up to it.
    async fn apply_committed(&self, leader: ReplicaId, committed: LogId) {
        // Without a previous entry, this cannot conflict with the log. Raft commits only as far as the log is known to
        // match that of this leader, and ignores the request if it knows a later one.
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(committed.term, leader.0),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(convert::log_id_from_wire(committed)),
        };
        let notify_raft = async {
            if self.rollback_detector.is_confirmed_by(leader.0) {
                // The response only comes after the current sync, and nobody needs it.
                let _ = self.raft.append_entries(heartbeat).await;
            }
            std::future::pending::<()>().await;
        };
        let applied = pin!(self.shared_state.wait_for_index(committed.index));
        let timeout = self.env.sleep(APPLY_WAIT_MAX);
        select(select(applied, pin!(notify_raft)), timeout).await;
    }
}
