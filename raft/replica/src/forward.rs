//! Forwards a follower's writes and linearizable reads to the leader, then waits for the local state to catch up.
//!
//! If the target is not the leader or cannot be reached, the request is retried until shortly before the deadline. A
//! request to a leader that has been replaced is canceled immediately, since the connection to a dead host takes
//! seconds to time out. A write with an unknown outcome is resent only if a duplicate is harmless (`resend.rs`). A
//! rejection of the duplicate does not show whether the original was committed, so the outcome stays unknown.

use std::future::Future;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_protocol::HostId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::{ReplicaId, Revision};
use kactor_protocol::raft::ReadIndexError;
use kactor_protocol::store::{Key, Propose, ProposeError, Retry};
use kactor_protocol::time::Deadline;
use kactor_state::{Command, CommandOutcome};
use kactor_store::ReadError;
use openraft::async_runtime::WatchReceiver;

use crate::forward_batch::{ForwardOutcome, ForwardedWrite};
use crate::raft_log::RaftLog;
use crate::resend::{CreateOutcome, ResendRule, UNREACHABLE_EPOCH, UnansweredCreate};

/// Give up this long before the deadline, so that the caller receives a definite error: nothing was proposed.
const DEADLINE_MARGIN: Duration = Duration::from_millis(100);
/// Maximum wait for a leader. Elections take a second or two, so a longer wait means that quorum is lost.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between checks for a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of one attempt to reach the leader.
enum ForwardAttempt<T> {
    Done(T),
    /// Nothing was proposed, so a retry is safe.
    NotSent,
    /// The leader did not respond, but may have accepted the request.
    Indeterminate,
    /// The leader did not respond to a create, and its key has been written since.
    PossiblyCreated,
}

/// Maps the result of resending a write whose first attempt had an unknown outcome: any error becomes `Timeout`.
fn resolve_resent_write(
    result: Result<CommandOutcome, ProposeError>,
) -> Result<CommandOutcome, ProposeError> {
    let error = match &result {
        Ok(CommandOutcome::Rejected(error)) | Err(error) => error,
        Ok(_) => return result,
    };
    tracing::debug!(%error, "resent write was rejected; the outcome of the first attempt is unknown");
    Err(ProposeError::Timeout)
}

impl RaftLog {
    pub(crate) async fn submit_via_leader(
        &self,
        mut command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let retry_deadline = self.retry_deadline(deadline);
        let mut is_indeterminate = false;
        loop {
            let attempt = self.submit_once(&command, deadline).await;
            match attempt {
                ForwardAttempt::Done(result) if is_indeterminate => {
                    return resolve_resent_write(result);
                }
                ForwardAttempt::Done(result) => return result,
                ForwardAttempt::NotSent | ForwardAttempt::Indeterminate
                    if self.env.monotonic() >= retry_deadline =>
                {
                    let no_leader = match attempt {
                        ForwardAttempt::Indeterminate => ProposeError::Timeout,
                        _ => self.no_leader_error(),
                    };
                    return if is_indeterminate {
                        resolve_resent_write(Err(no_leader))
                    } else {
                        Err(no_leader)
                    };
                }
                ForwardAttempt::Indeterminate => is_indeterminate = true,
                ForwardAttempt::PossiblyCreated => {
                    is_indeterminate = true;
                    let Command::Transact { proposal, .. } = &mut command else {
                        unreachable!("only transactions are forwarded")
                    };
                    proposal.leader_epoch = Some(UNREACHABLE_EPOCH);
                }
                ForwardAttempt::NotSent => {}
            }
            self.env.sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    async fn submit_once(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> ForwardAttempt<Result<CommandOutcome, ProposeError>> {
        let leader = self.raft.server_metrics().borrow_watched().current_leader.map(ReplicaId);
        match (leader, command) {
            (Some(id), _) if id == self.id => {
                match self.submit_locally(command.clone(), deadline).await {
                    Err(ProposeError::NotLeader { .. }) => ForwardAttempt::NotSent,
                    result => ForwardAttempt::Done(result),
                }
            }
            (Some(_), Command::Transact { proposal, .. }) => {
                self.forward(proposal.clone(), deadline).await
            }
            // Other commands are proposed only by the leader's own actors and are not forwarded.
            (Some(_), _) => ForwardAttempt::Done(Err(ProposeError::NotLeader { leader })),
            (None, _) => ForwardAttempt::NotSent,
        }
    }

    /// Waits for the reply to `request`. Drops the request and returns `None` once a replica other than `leader` is
    /// known to be the leader, or once `is_canceled` returns true.
    pub(crate) async fn wait_for_reply<T>(
        &self,
        leader: ReplicaId,
        request: impl Future<Output = T>,
        is_canceled: impl Fn() -> bool,
    ) -> Option<T> {
        let is_obsolete = async {
            while self.leader().is_none_or(|(id, _)| id == leader) && !is_canceled() {
                self.env.sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        match select(std::pin::pin!(request), std::pin::pin!(is_obsolete)).await {
            Either::Left((reply, _)) => Some(reply),
            Either::Right(_) => None,
        }
    }

    fn retry_deadline(&self, deadline: Deadline) -> Duration {
        let wait_limit = self.env.monotonic() + LEADER_WAIT_MAX;
        deadline.at().saturating_sub(DEADLINE_MARGIN).min(wait_limit)
    }

    fn no_leader_error(&self) -> ProposeError {
        match self.disk_failure.message().is_some() {
            true => ProposeError::Stopped,
            false => ProposeError::NoQuorum,
        }
    }

    async fn forward(
        &self,
        proposal: Propose,
        deadline: Deadline,
    ) -> ForwardAttempt<Result<CommandOutcome, ProposeError>> {
        match ResendRule::of(&proposal) {
            ResendRule::Always => self.forward_once(proposal, deadline).await,
            ResendRule::Create(key) => self.forward_create(proposal, key, deadline).await,
            ResendRule::Never => match self.forward_once(proposal, deadline).await {
                ForwardAttempt::Indeterminate => ForwardAttempt::Done(Err(ProposeError::Timeout)),
                attempt => attempt,
            },
        }
    }

    /// Forwards a create that is valid for one leader epoch. Without a reply, waits until the log shows its outcome.
    async fn forward_create(
        &self,
        proposal: Propose,
        key: Key,
        deadline: Deadline,
    ) -> ForwardAttempt<Result<CommandOutcome, ProposeError>> {
        let mut create = {
            let state = self.shared_state.read();
            UnansweredCreate { key, epoch: state.leader_epoch(), sent_at: state.revision() }
        };
        loop {
            let fenced = Propose { leader_epoch: Some(create.epoch), ..proposal.clone() };
            match self.forward_once(fenced, deadline).await {
                ForwardAttempt::Done(Err(ProposeError::StaleEpoch { current, .. }))
                    if current > create.epoch =>
                {
                    create.epoch = current;
                }
                ForwardAttempt::Indeterminate => break,
                attempt => return attempt,
            }
        }
        let retry_deadline = self.retry_deadline(deadline);
        while self.env.monotonic() < retry_deadline {
            let outcome = create.outcome(&self.shared_state.read());
            match outcome {
                CreateOutcome::Pending => self.env.sleep(LEADER_POLL_INTERVAL).await,
                CreateOutcome::NotApplied => return ForwardAttempt::NotSent,
                CreateOutcome::PossiblyApplied => return ForwardAttempt::PossiblyCreated,
            }
        }
        ForwardAttempt::Done(Err(ProposeError::Timeout))
    }

    async fn forward_once(
        &self,
        proposal: Propose,
        deadline: Deadline,
    ) -> ForwardAttempt<Result<CommandOutcome, ProposeError>> {
        let (write, outcome) = ForwardedWrite::new(proposal, deadline);
        self.forward_batcher.push(write).await;
        let result = match outcome.await {
            Ok(ForwardOutcome::Replied(result)) => result,
            Ok(ForwardOutcome::NoLeader) => return ForwardAttempt::NotSent,
            Ok(ForwardOutcome::LeaderReplaced) => return ForwardAttempt::Indeterminate,
            Err(_) => return ForwardAttempt::Done(Err(ProposeError::Stopped)),
        };
        match result {
            Ok(Ok(committed)) => {
                self.wait_applied_locally(committed.revision, deadline).await;
                ForwardAttempt::Done(Ok(CommandOutcome::Committed(committed)))
            }
            Ok(Err(ProposeError::NotLeader { .. })) => ForwardAttempt::NotSent,
            Ok(Err(error)) => {
                if error.retry() == Retry::AfterReread && !error.outcome_is_unknown() {
                    self.catch_up(deadline).await;
                }
                ForwardAttempt::Done(Err(error))
            }
            Err(rejection) => match rejection.retry() {
                Retry::Now | Retry::After { .. } => ForwardAttempt::NotSent,
                Retry::AfterReread if matches!(rejection, Rejection::Lost { .. }) => {
                    ForwardAttempt::Indeterminate
                }
                Retry::AfterReread => ForwardAttempt::Done(Err(ProposeError::Timeout)),
                Retry::Never => {
                    let host = self.leader().and_then(|(_, host)| host);
                    let host = host.as_ref().map_or("unknown", HostId::as_str);
                    tracing::warn!(%host, %rejection, "the leader rejects forwarded writes");
                    ForwardAttempt::Done(Err(ProposeError::NoQuorum))
                }
            },
        }
    }

    /// Waits until the client can read its own write on this replica. The write is committed even if this gives up.
    async fn wait_applied_locally(&self, revision: Revision, deadline: Deadline) {
        if self.shared_state.read().revision() >= revision {
            return;
        }
        let applied =
            self.wait_unless_stalled(self.shared_state.wait_for_revision(revision), || {});
        let timeout = self.env.clock.sleep_until(deadline.at().saturating_sub(DEADLINE_MARGIN));
        select(std::pin::pin!(applied), timeout).await;
    }

    /// Catches up with the leader, so that a proposer whose write was rejected retries from a state that includes the
    /// conflicting write.
    async fn catch_up(&self, deadline: Deadline) {
        let timeout = self.env.clock.sleep_until(deadline.at().saturating_sub(DEADLINE_MARGIN));
        select(std::pin::pin!(self.read_index_via_leader(deadline)), timeout).await;
    }

    /// Gets the leader's read index and waits until it is applied locally.
    pub(crate) async fn read_index_via_leader(&self, deadline: Deadline) -> Result<u64, ReadError> {
        let retry_deadline = self.retry_deadline(deadline);
        loop {
            let leader = self.leader();
            let result = match &leader {
                Some((id, _)) if *id == self.id => self
                    .with_deadline(retry_deadline, self.read_index_locally())
                    .await
                    .unwrap_or(Ok(Err(ReadIndexError::NoQuorum))),
                Some((id, Some(host))) => {
                    let request = self.transport.read_index(host, deadline);
                    let reply = self.wait_for_reply(*id, request, || false).await;
                    reply.unwrap_or(Ok(Err(ReadIndexError::NotLeader { leader: None })))
                }
                _ => Ok(Err(ReadIndexError::NotLeader { leader: None })),
            };
            match result {
                Ok(Ok(index)) => return self.wait_for_read_index(index).await.map(|()| index),
                Ok(Err(ReadIndexError::Stopped)) if self.is_local_leader(&leader) => {
                    return Err(ReadError::Stopped);
                }
                _ if self.env.monotonic() >= retry_deadline => {
                    return Err(ReadError::NoLeader { leader: leader.map(|(id, _)| id) });
                }
                // Reads have no side effects, so they can always be retried.
                _ => self.env.sleep(LEADER_POLL_INTERVAL).await,
            }
        }
    }

    fn is_local_leader(&self, leader: &Option<(ReplicaId, Option<HostId>)>) -> bool {
        leader.as_ref().is_some_and(|(id, _)| *id == self.id)
    }

    async fn with_deadline<T>(
        &self,
        deadline: Duration,
        work: impl Future<Output = T>,
    ) -> Option<Result<T, Rejection>> {
        match select(std::pin::pin!(work), self.env.clock.sleep_until(deadline)).await {
            Either::Left((output, _)) => Some(Ok(output)),
            Either::Right(_) => None,
        }
    }
}
