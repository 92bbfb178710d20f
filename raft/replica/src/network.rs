//! openraft's network on top of `RaftTransport`: one client per peer, and a record of what each peer acknowledged.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use kactor_protocol::raft::{AppendReply, LogId, RaftVote, VoteKind};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;

use crate::append_pipeline::pipeline_appends;
use crate::commit_delay::delay_commits;
use crate::convert;
use crate::disk_space::DiskSpace;
use crate::forwarding_hosts::ForwardingHosts;
use crate::log_store::LogStore;
use crate::peer_problems::PeerProblems;
use crate::raft_types::{TypeConfig, Vote};
use crate::read_quorum::{ReadQuorum, TermPosition};
use crate::rollback_detector::RollbackDetector;
use crate::snapshot_sender::SnapshotSender;
use crate::state_machine::{Snapshot, SnapshotBody, StateMachine};
use crate::transfers::TransferTracker;
use crate::transport::{RaftPeer, RaftTransport, as_rejection};

/// Timeout for a peer to persist entries. Long enough that a slow disk does not cause repeated resends.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for an append without entries, which carries a commit index. Heartbeats have a shorter one.
const EMPTY_APPEND_TIMEOUT: Duration = Duration::from_millis(500);
/// Delays between attempts to reach a peer. The last one repeats.
const BACKOFF_MS: [u64; 4] = [50, 100, 200, 400];

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Creates one openraft network client per peer.
#[derive(Clone)]
pub(crate) struct PeerClientFactory {
    pub transport: Arc<dyn RaftTransport>,
    pub cluster: Arc<str>,
    pub local_id: u64,
    pub acks: AckTracker,
    pub forwarding_hosts: Arc<ForwardingHosts>,
    pub rollback_detector: Arc<RollbackDetector>,
    pub state_machine: StateMachine,
    pub log_store: LogStore,
    pub transfers: Arc<TransferTracker>,
    pub disk_space: DiskSpace,
}

/// The last entry that each peer acknowledged to this leader, as (term, index).
#[derive(Clone)]
pub(crate) struct AckTracker {
    last_acked: Arc<Mutex<BTreeMap<u64, (u64, u64)>>>,
    problems: Arc<PeerProblems>,
    pub read_quorum: Arc<ReadQuorum>,
}

impl AckTracker {
    pub fn new(problems: Arc<PeerProblems>) -> Self {
        Self { last_acked: Arc::default(), problems, read_quorum: Arc::default() }
    }

    /// Records a peer's acknowledgment. A peer that lacks an entry it acknowledged to the same leader has lost data.
    /// Such a response is not passed to openraft, which would keep relying on the peer. Instead, replication to the
    /// peer stops until it is replaced.
    fn record_reply(
        &self,
        peer: &RaftPeer,
        sent: SentRange,
        reply: &AppendReply,
    ) -> Result<(), io::Error> {
        if sent.last_index > sent.prev_index {
            self.problems.clear_rejection(peer.id);
        }
        let mut entries = self.last_acked.lock();
        let acked_index = entries.get(&peer.id).filter(|it| it.0 == sent.term).map_or(0, |it| it.1);
        match reply {
            AppendReply::Success if sent.last_index > acked_index => {
                entries.insert(peer.id, (sent.term, sent.last_index));
            }
            AppendReply::PartialSuccess { last: Some(last) } if last.index > acked_index => {
                entries.insert(peer.id, (sent.term, last.index));
            }
            AppendReply::Conflict if acked_index > 0 && sent.prev_index <= acked_index => {
                self.problems.record_lost_entry(peer.id, &peer.host, sent.prev_index);
                let reason = format!("replica {} lost entry {}", peer.id, sent.prev_index);
                return Err(io::Error::new(io::ErrorKind::NotConnected, reason));
            }
            _ => {}
        }
        Ok(())
    }

    /// Records a peer's rejection, so that the status can explain why it is not catching up.
    fn record_rejection(&self, peer: &RaftPeer, now: Duration, error: &io::Error) {
        if let Some(rejection) = as_rejection(error) {
            self.problems.record_rejection(peer.id, now, rejection);
        }
    }

    /// Returns the index that a peer acknowledged to this leader, if the peer's disk lacked that entry when its process
    /// started. Within one term, a follower never truncates acknowledged entries.
    pub fn lost_entry(
        &self,
        peer: u64,
        vote: Option<RaftVote>,
        last_log_id: Option<LogId>,
    ) -> Option<u64> {
        let entries = self.last_acked.lock();
        let (term, index) = *entries.get(&peer)?;
        let on_disk = (vote.map_or(0, |it| it.term), last_log_id.map_or(0, |it| it.index));
        let has_entry = on_disk.0 > term || (on_disk.0 == term && on_disk.1 >= index);
        (!has_entry).then_some(index)
    }
}

/// The range of entries in an append request.
#[derive(Clone, Copy)]
struct SentRange {
    term: u64,
    prev_index: u64,
    last_index: u64,
}

impl SentRange {
    fn new(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let prev_index = request.prev_log_id.map_or(0, |it| it.index);
        let last_index = request.entries.last().map_or(prev_index, |it| it.log_id.index);
        assert_eq!(
            request.entries.first().map(|it| it.log_id.index + request.entries.len() as u64 - 1),
            request.entries.last().map(|it| it.log_id.index),
            "the entries of an append are contiguous"
        );
        assert!(request.vote.is_committed(), "only an elected leader appends");
        Self { term: request.vote.leader_id().term, prev_index, last_index }
    }
}

pub(crate) struct PeerClient {
    peer: RaftPeer,
    shared: PeerClientFactory,
    /// The last entries that the peer has acknowledged were committed without it.
    was_outrun: AtomicBool,
}

impl PeerClient {
    /// Returns once the peer has checked that this replica did not start from a rolled-back disk (see
    /// `rollback_detector.rs`).
    async fn ensure_confirmed(&self) -> Result<(), RPCError<TypeConfig>> {
        self.confirm().await.map_err(rpc_error)
    }

    async fn confirm(&self) -> io::Result<()> {
        let PeerClientFactory { rollback_detector, transport, state_machine, .. } = &self.shared;
        rollback_detector.ensure_confirmed(&**transport, &self.peer, state_machine).await
    }

    /// Fails if the append is empty only because its entries are lost. Otherwise openraft would ask for them forever,
    /// and postpone their purge meanwhile. After an error it starts over, with a snapshot.
    fn ensure_not_lost(&self, request: &AppendEntriesRequest<TypeConfig>) -> RpcResult<()> {
        let next = request.prev_log_id.map_or(0, |it| it.index + 1);
        match request.entries.is_empty() && self.shared.log_store.is_lost(next) {
            true => {
                Err(rpc_error(io::Error::other(format!("entry {next} is no longer in the log"))))
            }
            false => Ok(()),
        }
    }

    /// openraft tells of no commit until the first entry of its term is committed. If that needs a follower that is far
    /// behind, the follower could apply nothing, and so could not make room in its journal for the rest.
    fn add_earlier_commits(&self, request: &mut AppendEntriesRequest<TypeConfig>) {
        let term_of = |it| convert::log_id_to_wire(it).term;
        if request.leader_commit.map(term_of) < Some(request.vote.leader_id().term) {
            let applied = self.shared.state_machine.last_applied();
            // Under a later vote, it may be an entry of another leader's log. The order of the two reads matters.
            if self.shared.log_store.vote() == Some(request.vote) {
                request.leader_commit = request.leader_commit.max(applied);
            }
        }
    }

    /// Whether neither the quorum nor a client waits for this peer.
    fn is_spare(&self) -> bool {
        let now = self.shared.transfers.env().monotonic();
        self.was_outrun.load(Ordering::Relaxed)
            && self.shared.forwarding_hosts.is_bystander(&self.peer.host, now)
    }

    /// Sends an append while `n_ahead` earlier ones are still in flight.
    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        empty_timeout: Duration,
        n_ahead: u32,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.ensure_confirmed().await?;
        let timeout = match n_ahead {
            0 if request.entries.is_empty() => empty_timeout,
            0 => APPEND_TIMEOUT,
            // It may have to wait for the sync in progress, and then shares the next one.
            _ => 2 * APPEND_TIMEOUT,
        };
        let (sent, bounds) = (SentRange::new(&request), convert::AppendBounds::of(&request));
        let read_quorum = &self.shared.acks.read_quorum;
        let sent_at = TermPosition { term: sent.term, sequence: read_quorum.next_sequence() };
        let reply = self.shared.transport.append(&self.peer, request, timeout).await;
        let now = self.shared.transfers.env().monotonic();
        let reply = reply.inspect_err(|it| self.shared.acks.record_rejection(&self.peer, now, it));
        let reply = reply.map_err(rpc_error)?;
        if n_ahead > 0 && reply == AppendReply::Conflict {
            // The request may have overtaken an earlier one, so this does not show that the peer has lost entries.
            // openraft retries, starting from the last acknowledged entry.
            let error = io::Error::other("a pipelined append arrived before its previous entry");
            return Err(RPCError::Network(NetworkError::new(&error)));
        }
        self.shared.acks.record_reply(&self.peer, sent, &reply).map_err(rpc_error)?;
        if sent.last_index > sent.prev_index {
            let applied = self.shared.state_machine.last_applied().map(|it| it.index);
            self.was_outrun.store(applied >= Some(sent.last_index), Ordering::Relaxed);
        }
        if !matches!(reply, AppendReply::HigherVote { .. }) {
            read_quorum.record_answer(self.peer.id, sent_at);
        }
        convert::append_reply_from_wire(reply, bounds)
            .ok_or_else(|| rpc_error(io::Error::other("a conflict with the start of the log")))
    }

    async fn send_snapshot(&self, vote: &Vote, snapshot: Snapshot) -> io::Result<Vote> {
        self.confirm().await?;
        let sender = SnapshotSender {
            transport: &*self.shared.transport,
            peer: &self.peer,
            transfers: &self.shared.transfers,
            disk_space: &self.shared.disk_space,
            vote: convert::vote_to_wire(vote),
        };
        sender.run(snapshot).await.map(convert::vote_from_wire)
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &openraft::impls::BasicNode) -> PeerClient {
        let peer = RaftPeer {
            id: target,
            host: node.addr.clone(),
            cluster: self.cluster.clone(),
            from: self.local_id,
        };
        PeerClient { peer, shared: self.clone(), was_outrun: AtomicBool::new(false) }
    }
}

/// Maps a timeout to an error that openraft retries immediately, and anything else to one that it retries with backoff.
fn rpc_error(error: io::Error) -> RPCError<TypeConfig> {
    match error.kind() {
        io::ErrorKind::TimedOut => RPCError::Network(NetworkError::new(&error)),
        _ => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotBody;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.append(request, EMPTY_APPEND_TIMEOUT, 0).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Only a heartbeat is a stream of one request. openraft sends no other until it has ended, so a lost one must not
        // take as long as the lease.
        let is_heartbeat = requests.size_hint() == (1, Some(1));
        let empty_timeout = if is_heartbeat { option.hard_ttl() } else { EMPTY_APPEND_TIMEOUT };
        let env = self.shared.transfers.env().clone();
        let (hosts, host) = (self.shared.forwarding_hosts.clone(), self.peer.host.clone());
        let requests = delay_commits(env.clone(), requests, move || {
            hosts.awaiting_commits.contains(&host, env.monotonic())
        });
        let client = &*self;
        let send = move |mut request, n_ahead| async move {
            if !is_heartbeat {
                client.ensure_not_lost(&request)?;
                client.add_earlier_commits(&mut request);
            }
            client.append(request, empty_timeout, n_ahead).await
        };
        let responses =
            pipeline_appends(client.shared.transfers.env().clone(), requests, send, || {
                client.is_spare()
            });
        Box::pin(async move { Ok(responses.boxed()) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ensure_confirmed().await?;
        let kind = match request.leadership_transfer_from {
            Some(_) => VoteKind::Transfer,
            None => VoteKind::Real,
        };
        self.shared
            .transport
            .vote(&self.peer, kind, request, option.hard_ttl())
            .await
            .map_err(rpc_error)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ensure_confirmed().await?;
        let timeout = option.hard_ttl();
        self.shared
            .transport
            .vote(&self.peer, VoteKind::Pre, request, timeout)
            .await
            .map_err(rpc_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = std::pin::pin!(self.send_snapshot(&vote, snapshot));
        let cancel = std::pin::pin!(cancel);
        match futures::future::select(send, cancel).await {
            futures::future::Either::Left((Ok(vote), _)) => Ok(SnapshotResponse::new(vote)),
            futures::future::Either::Left((Err(error), _)) => {
                Err(StreamingError::Unreachable(Unreachable::new(&error)))
            }
            futures::future::Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ensure_confirmed().await?;
        let timeout = option.hard_ttl();
        self.shared.transport.transfer_leader(&self.peer, request, timeout).await.map_err(rpc_error)
    }

    fn backoff(&self) -> Option<Backoff> {
        let last = BACKOFF_MS[BACKOFF_MS.len() - 1];
        let delays = BACKOFF_MS.into_iter().chain(std::iter::repeat(last));
        Some(Backoff::new(delays.map(Duration::from_millis)))
    }
}
