//! Handles Raft RPCs from other replicas: the layer between the `raft` actor and openraft.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{Either, select};
use kactor_json::{Value, json};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::{
    AgreeOnRejected, AnnounceBoot, AppendEntries, AppendReply, BootReply, CompareState,
    InstallSnapshot, LogId, RaftHeader, RaftRejection, RaftVote, RejectedReply, RequestVote,
    SnapshotEnd, SnapshotReply, StateChecksums, TransferLeader, TransferReply, VoteKind, VoteReply,
};
use kactor_runtime::MessageOrigin;
use kactor_state::ClusterState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, VoteResponse};

use crate::convert::{self, ConvertError};
use crate::only_voter::CommittedLog;
use crate::raft_log::RaftLog;
use crate::raft_types::{TypeConfig, Vote};
use crate::record::LogIdRecord;
use crate::rejected_entries::RejectError;
use crate::snapshot_receiver::{
    ChunkOutcome, InstallOutcome, SnapshotReceiver, TransferId, transfer_id_of,
};
use crate::state_machine::{Snapshot, SnapshotBody, install_bytes};
use crate::transport::RaftPeer;
use crate::voter_rollback::{VoterRollbackRecord, describe_rollback};

/// A heartbeat that takes longer than this is assumed to be waiting for an earlier sync.
const HEARTBEAT_WAIT_MAX: Duration = Duration::from_millis(20);
/// How long to wait for the checksums at a requested index.
const COMPARE_WAIT_MAX: Duration = Duration::from_secs(20);

pub(crate) struct RpcHandler {
    pub log: Arc<RaftLog>,
    pub snapshots: SnapshotReceiver,
    /// The highest term of any request for a vote or to append that was passed to openraft.
    highest_term: AtomicU64,
    /// The last entry that an earlier run had applied when it found the only voter's rollback.
    applied_before_start: Option<LogId>,
    /// The content of the file `voter-rollback`. Locked while it is written.
    saved_rollback: tokio::sync::Mutex<Option<VoterRollbackRecord>>,
}

type RpcResult<T> = Result<T, RaftRejection>;

fn stopped_rejection(_: RaftError<TypeConfig>) -> RaftRejection {
    RaftRejection::Stopped
}

fn malformed_rejection(error: ConvertError) -> RaftRejection {
    RaftRejection::Malformed { reason: error.to_string() }
}

/// Returns the state if the snapshot is complete, or else the response to the chunk.
fn complete_or_response(
    outcome: ChunkOutcome,
) -> Result<(Box<ClusterState>, SnapshotEnd), RpcResult<SnapshotReply>> {
    Err(match outcome {
        ChunkOutcome::Complete { state, end } => return Ok((state, end)),
        ChunkOutcome::Next { offset } => Ok(SnapshotReply::Next { offset }),
        ChunkOutcome::Unknown => Ok(SnapshotReply::Unknown),
        ChunkOutcome::Corrupt { error } => {
            Ok(SnapshotReply::Damaged { reason: kactor_protocol::ErrorChain(&error).to_string() })
        }
        ChunkOutcome::Full => Err(RaftRejection::Full),
    })
}

impl RpcHandler {
    pub fn new(
        log: Arc<RaftLog>,
        snapshots: SnapshotReceiver,
        rollback: Option<VoterRollbackRecord>,
    ) -> Self {
        if let Some(rollback) = rollback {
            log.peer_problems.record_data_loss(rollback.voter, describe_rollback(&log.host));
        }
        Self {
            log,
            snapshots,
            highest_term: AtomicU64::new(0),
            applied_before_start: rollback.map(VoterRollbackRecord::applied_id),
            saved_rollback: tokio::sync::Mutex::new(rollback),
        }
    }

    /// Checks that the message is addressed to this replica and that the sending host matches the replica ID in the
    /// header.
    pub fn check_header(
        &self,
        header: &RaftHeader,
        vote: Option<RaftVote>,
        origin: &MessageOrigin,
    ) -> RpcResult<()> {
        if *header.cluster != *self.log.cluster {
            return Err(RaftRejection::OtherCluster { ours: self.log.cluster.to_string() });
        }
        if header.to != self.log.id {
            return Err(RaftRejection::OtherReplica { ours: self.log.id });
        }
        self.check_sender(header.from, vote, origin).map_err(|reason| {
            tracing::warn!(
                reason,
                "rejected a Raft message whose sender does not match its replica ID"
            );
            RaftRejection::Malformed { reason }
        })
    }

    /// A host may only send as its own replica. A replica missing from the local membership is trusted, because this
    /// replica may be lagging.
    fn check_sender(
        &self,
        sender: ReplicaId,
        vote: Option<RaftVote>,
        origin: &MessageOrigin,
    ) -> Result<(), String> {
        if let Some(candidate) = vote.map(|it| it.voted_for).filter(|it| *it != sender) {
            return Err(format!(
                "sender mismatch: the RPC from replica {sender} names replica {candidate} as leader or candidate"
            ));
        }
        let MessageOrigin::Peer { host, .. } = origin else { return Ok(()) };
        let metrics = self.log.raft.metrics();
        let current = metrics.borrow_watched();
        match current.membership_config.get_node(&sender.0).map(|it| it.addr.as_str()) {
            Some(member_host) if !member_host.is_empty() && member_host != host.as_str() => {
                Err(format!("host {host} claims to be replica {sender}, which is on {member_host}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns once the sender has checked that this replica did not start from a rolled-back disk (see
    /// `rollback_detector.rs`), after which the sender may count this replica's responses.
    pub async fn ensure_confirmed(&self, sender: ReplicaId, from: &MessageOrigin) -> RpcResult<()> {
        let MessageOrigin::Peer { host, .. } = from else { return Ok(()) };
        let log = &self.log;
        let (cluster, from) = (log.cluster.clone(), log.id.0);
        let peer = RaftPeer { id: sender.0, host: host.to_string(), cluster, from };
        let result = log
            .rollback_detector
            .ensure_confirmed(&*log.transport, &peer, &log.state_machine)
            .await;
        result.map_err(|_| match log.rollback_detector.retirement_reason() {
            Some(_) => RaftRejection::Stopped,
            None => RaftRejection::Unconfirmed,
        })
    }

    /// Handles a peer's announcement of a boot (process start): checks that its disk was not rolled back.
    pub async fn confirm_boot(
        &self,
        message: AnnounceBoot,
        origin: &MessageOrigin,
    ) -> RpcResult<BootReply> {
        let AnnounceBoot { header, boot, vote, last } = message;
        let (log, id) = (&self.log, header.from.0);
        let host = match origin {
            MessageOrigin::Peer { host, .. } => host.as_str(),
            MessageOrigin::Local(_) => &log.host,
        };
        let lost_entry = log
            .acks
            .lost_entry(id, vote, last)
            .or_else(|| self.committed_log()?.entry_lost_by_only_voter(header.from, vote, last));
        let members = log.raft.metrics().borrow_watched().membership_config.clone();
        let members = members.nodes().map(|(id, _)| *id).collect();
        let reply =
            log.rollback_detector.handle_announcement(id, boot, members, lost_entry).await?;
        if reply != BootReply::Confirmed {
            log.peer_problems.record_rollback(id, host);
        }
        Ok(reply)
    }

    fn committed_log(&self) -> Option<CommittedLog> {
        let metrics = self.log.raft.metrics();
        let current = metrics.borrow_watched();
        let applied =
            current.last_applied.map(convert::log_id_to_wire).max(self.applied_before_start)?;
        let mut voters = current.membership_config.voter_ids();
        let only_voter = voters.next().filter(|_| voters.next().is_none()).map(ReplicaId);
        Some(CommittedLog { only_voter, applied })
    }

    /// Records that the only voter has another entry where this replica has applied one. That voter has lost committed
    /// entries, and this replica may have the last copy of them.
    async fn reject_rolled_back_voter(&self, voter: ReplicaId, applied: LogId) -> RaftRejection {
        let applied = LogIdRecord { term: applied.term, index: applied.index };
        let record = VoterRollbackRecord { voter: voter.0, applied };
        let mut saved = self.saved_rollback.lock().await;
        if *saved != Some(record) && record.write(&self.log.env, &self.log.disk_space.dir).await {
            *saved = Some(record);
        }
        let reason = describe_rollback(&self.log.host);
        self.log.peer_problems.record_data_loss(voter.0, reason.clone());
        RaftRejection::Malformed { reason }
    }

    /// Merges a peer's set of rejected entries into ours. These are log entries that an administrator has marked to be
    /// skipped, because applying them panics.
    pub async fn agree_on_rejected(&self, message: AgreeOnRejected) -> RpcResult<RejectedReply> {
        let to_record = |it: &LogId| LogIdRecord { term: it.term, index: it.index };
        let to_wire = |it: &LogIdRecord| LogId { term: it.term, index: it.index };
        let theirs = message.entries.iter().map(to_record).collect();
        let state_machine = &self.log.state_machine;
        Ok(match state_machine.adopt_rejected(&theirs).await {
            Err(RejectError::AlreadyApplied(entry)) => {
                RejectedReply::Applied { entry: to_wire(&entry) }
            }
            Err(RejectError::WriteFailed(error)) if error.is_disk_full() => {
                return Err(RaftRejection::Full);
            }
            Err(RejectError::WriteFailed(_)) => return Err(RaftRejection::Stopped),
            Err(error @ RejectError::TooMany) => {
                return Err(RaftRejection::Malformed { reason: error.to_string() });
            }
            Ok(()) => RejectedReply::Agreed {
                entries: state_machine.rejected_entries.entries().iter().map(to_wire).collect(),
            },
        })
    }

    /// Handles AppendEntries. Heartbeats are accepted even on a full disk: they write nothing, and without them this
    /// replica would start elections.
    pub async fn append(&self, message: AppendEntries) -> RpcResult<AppendReply> {
        self.log.record_leader_contact();
        let mut request = convert::append_from_wire(&message).map_err(malformed_rejection)?;
        let ids = request.entries.iter().map(|it| convert::log_id_to_wire(it.log_id));
        let (sender, ids) = (message.header.from, message.previous.into_iter().chain(ids));
        let contradicted = self.committed_log().filter(|it| !it.keeps_applied(sender, ids));
        if let Some(committed) = contradicted {
            return Err(self.reject_rolled_back_voter(sender, committed.applied).await);
        }
        if !message.entries.is_empty() {
            if let Err(rejection) = self.log.check_append_capacity() {
                // After a restart, a full journal empties only once this replica learns what is committed.
                request.entries.retain(|it| Some(it.log_id.index) <= self.last_log_index());
                self.log.check_append_space(&request)?;
                let is_known = request.entries.len() == message.entries.len();
                return match self.pass_append(&message, request).await? {
                    AppendReply::Success | AppendReply::PartialSuccess { .. } if !is_known => {
                        Err(rejection)
                    }
                    reply => Ok(reply),
                };
            }
            self.log.check_append_space(&request)?;
        }
        self.pass_append(&message, request).await
    }

    fn last_log_index(&self) -> Option<u64> {
        self.log.raft.metrics().borrow_watched().last_log_index
    }

    /// `request` may have fewer entries than `message`.
    async fn pass_append(
        &self,
        message: &AppendEntries,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcResult<AppendReply> {
        self.highest_term.fetch_max(message.vote.term, Ordering::SeqCst);
        let bounds = convert::AppendBounds::of(&request);
        let appended = pin!(self.log.raft.append_entries(request));
        let reply = match message.entries.is_empty() {
            false => appended.await,
            true => match select(appended, self.log.env.sleep(HEARTBEAT_WAIT_MAX)).await {
                Either::Left((reply, _)) => reply,
                // openraft has received the heartbeat but responds only after the current sync. A slow disk must not
                // make the leader lose its lease, and everything acknowledged here is already on disk.
                Either::Right((_, _)) if self.is_durable(message) => {
                    return Ok(AppendReply::Success);
                }
                Either::Right((_, appended)) => appended.await,
            },
        };
        Ok(convert::append_reply_to_wire(reply.map_err(stopped_rejection)?, bounds))
    }

    /// Returns whether this leader's vote and the heartbeat's previous entry are on disk.
    fn is_durable(&self, message: &AppendEntries) -> bool {
        // openraft publishes its progress some time after it has answered a later leader.
        if message.vote.term < self.highest_term.load(Ordering::SeqCst) {
            return false;
        }
        let Some(flushed) = self.log.raft.watch_log_progress().get() else { return false };
        let last = flushed.last_log_id.map(convert::log_id_to_wire);
        convert::vote_to_wire(&flushed.vote) == message.vote && message.previous <= last
    }

    pub async fn state_checksums(&self, message: CompareState) -> RpcResult<StateChecksums> {
        let checksums = self.log.state_machine.checksum_requests.register(
            &self.log.shared_state,
            message.index,
            message.range,
        );
        match select(checksums, self.log.env.sleep(COMPARE_WAIT_MAX)).await {
            Either::Left((Ok(checksums), _)) => Ok(checksums),
            _ => Ok(StateChecksums::AlreadyApplied {
                applied: self.log.shared_state.read().applied_index(),
            }),
        }
    }

    pub async fn vote(&self, message: RequestVote) -> RpcResult<VoteReply> {
        let own = self.log.raft.metrics().borrow_watched().vote;
        let request = convert::vote_request_from_wire(&message, own);
        let reply = match message.kind {
            // A leader that campaigns has restarted, but openraft would still protect its lease, against itself. A
            // pre-vote binds nobody.
            VoteKind::Pre if request.leadership_transfer_from.is_some() => {
                let progress = self.log.raft.watch_log_progress().get();
                let last = progress.and_then(|it| it.last_log_id);
                Ok(VoteResponse::new(own, last, request.last_log_id >= last))
            }
            VoteKind::Pre => self.log.raft.pre_vote(request).await,
            VoteKind::Real | VoteKind::Transfer => {
                self.highest_term.fetch_max(message.vote.term, Ordering::SeqCst);
                self.log.raft.vote(request).await
            }
        };
        Ok(convert::vote_reply_to_wire(&reply.map_err(stopped_rejection)?))
    }

    pub async fn install_snapshot_chunk(
        &self,
        message: InstallSnapshot,
        host: &str,
    ) -> RpcResult<SnapshotReply> {
        let vote = convert::vote_from_wire(message.vote);
        if let Some(higher_vote) = self.higher_vote(&vote) {
            return Ok(SnapshotReply::Done { vote: convert::vote_to_wire(&higher_vote) });
        }
        if self.log.disk_space.is_low() {
            return Err(RaftRejection::Full);
        }
        let (from, n_bytes) = (message.header.from.0, message.chunk.len() as u64);
        if n_bytes > 0 {
            self.log.transfers.record_incoming(from, host, message.offset + n_bytes);
        }
        match message.end {
            Some(_) => self.handle_last_chunk(vote, message).await,
            None => match complete_or_response(self.snapshots.receive(message).await) {
                Ok(_) => unreachable!("only the last chunk completes a snapshot"),
                Err(response) => response,
            },
        }
    }

    /// Handles the last chunk. The snapshot is installed only once even if the chunk is resent, since the response is
    /// slow and may be lost.
    async fn handle_last_chunk(
        &self,
        vote: Vote,
        message: InstallSnapshot,
    ) -> RpcResult<SnapshotReply> {
        let transfer_id = transfer_id_of(&message);
        let file_bytes = message.offset + message.chunk.len() as u64;
        let mut last_install = self.snapshots.last_install.lock().await;
        match &*last_install {
            Some((id, InstallOutcome::Installed(reply))) if *id == transfer_id => {
                return Ok(reply.clone());
            }
            Some((id, InstallOutcome::NeedsSpace { needed_free_bytes: free_bytes }))
                if *id == transfer_id && self.log.disk_space.free_bytes() < *free_bytes =>
            {
                return Err(RaftRejection::Full);
            }
            _ => {}
        }
        let (state, end) = match complete_or_response(self.snapshots.receive(message).await) {
            Ok(complete) => complete,
            Err(response) => return response,
        };
        let needed_bytes = install_bytes(&state);
        if self.log.disk_space.free_bytes() < needed_bytes {
            let free_bytes = needed_bytes.saturating_sub(file_bytes);
            if self.log.disk_space.free_bytes() < free_bytes {
                return Err(self.reject_for_space(&mut last_install, transfer_id, free_bytes));
            }
            // Free the space used by the received file. If this replica stops now, the transfer restarts.
            self.snapshots.discard().await;
        }
        let reply = match self.install_snapshot(vote, state, &end).await {
            // Something else used the space in the meantime.
            Err(RaftRejection::Full) => {
                let free_bytes = needed_bytes.saturating_sub(file_bytes);
                return Err(self.reject_for_space(&mut last_install, transfer_id, free_bytes));
            }
            installed => installed?,
        };
        *last_install = Some((transfer_id, InstallOutcome::Installed(reply.clone())));
        self.snapshots.discard().await;
        self.log.transfers.finish_incoming();
        Ok(reply)
    }

    fn reject_for_space(
        &self,
        last_install: &mut Option<(TransferId, InstallOutcome)>,
        transfer_id: TransferId,
        free_bytes: u64,
    ) -> RaftRejection {
        *last_install =
            Some((transfer_id, InstallOutcome::NeedsSpace { needed_free_bytes: free_bytes }));
        self.log.transfers.set_needed_bytes(free_bytes);
        RaftRejection::Full
    }

    async fn install_snapshot(
        &self,
        vote: Vote,
        state: Box<ClusterState>,
        end: &SnapshotEnd,
    ) -> RpcResult<SnapshotReply> {
        let meta = convert::snapshot_end_from_wire(end).map_err(malformed_rejection)?;
        if let Some(reason) = self.log.state_machine.unsupported_level_error(state.feature_level())
        {
            tracing::error!(reason, "cannot install the leader's snapshot");
            return Err(RaftRejection::Malformed { reason });
        }
        let state_machine = &self.log.state_machine;
        if let Err(error) = state_machine.prepare(&meta, &state).await {
            if error.is_disk_full() {
                tracing::warn!(error = %kactor_protocol::ErrorChain(&error), "snapshot received; waiting for disk space to install it");
                return Err(RaftRejection::Full);
            }
            state_machine.fail(error);
            return Err(RaftRejection::Stopped);
        }
        let snapshot = Snapshot { meta, snapshot: SnapshotBody::State(state) };
        let installed = self.log.raft.install_full_snapshot(vote, snapshot).await;
        state_machine.discard_prepared().await;
        let reply = installed.map_err(|_| RaftRejection::Stopped)?;
        Ok(SnapshotReply::Done { vote: convert::vote_to_wire(&reply.vote) })
    }

    /// Returns the local vote if its term is higher than that of `vote`.
    fn higher_vote(&self, vote: &Vote) -> Option<Vote> {
        let ours = self.log.raft.metrics().borrow_watched().vote;
        (ours.leader_id().term > vote.leader_id().term).then_some(ours)
    }

    pub async fn transfer_leader(&self, message: TransferLeader) -> RpcResult<TransferReply> {
        let result =
            self.log.raft.handle_transfer_leader(convert::transfer_from_wire(&message)).await;
        Ok(convert::transfer_reply_to_wire(result.map_err(|_| RaftRejection::Stopped)?))
    }

    pub fn report(&self) -> Value {
        let metrics = self.log.raft.metrics();
        let current = metrics.borrow_watched();
        json!({
            "replica": self.log.id.0,
            "state": format!("{:?}", current.state),
            "term": current.current_term,
            "leader": current.current_leader,
            "voters": current.membership_config.membership().get_joint_config(),
            "members": current.membership_config.nodes().map(|(id, node)| (id.to_string(), node.addr.clone()))
                .collect::<std::collections::BTreeMap<_, _>>(),
        })
    }
}
