//! The `Log` implementation of one replica: handles the store's submissions and reports the replica's status.
//!
//! The leader appends; followers forward to it (`forward.rs`). A leader's first command is `BeginLeaderEpoch`, which
//! increments the fencing token that leader-only actors attach to their writes. Leadership is published once that is
//! applied locally, and for as long as a quorum responds.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use kactor_protocol::HostId;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId};
use kactor_protocol::raft::{RaftRejection, ReadIndexError};
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_state::{Command, CommandOutcome};
use kactor_store::{
    LeadershipState, Log, LogStatus, ReadError, RetainedLog, SharedState, SnapshotTransfer,
    WriteState,
};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::impls::BasicNode;
use openraft::raft::ReadPolicy;
use openraft::{ChangeMembers, Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;

use crate::convert;
use crate::disk_failure::DiskFailure;
use crate::disk_reserve::frees_space;
use crate::disk_space::DiskSpace;
use crate::follower_health::LastIndexSamples;
use crate::forward_batch::{BatchSupport, ForwardedWrite};
use crate::forward_batcher::ForwardBatcher;
use crate::forwarding_hosts::ForwardingHosts;
use crate::journal_reserve::JournalReserve;
use crate::journal_writer::JournalWriter;
use crate::leader_lease::{self, LeaseStatus};
use crate::log_store::LogStore;
use crate::network::AckTracker;
use crate::peer_problems::PeerProblems;
use crate::raft_types::{RaftCommand, TypeConfig};
use crate::read_quorum::TermPosition;
use crate::rollback_detector::RollbackDetector;
use crate::state_machine::{ApplyProgress, StateMachine};
use crate::transfers::TransferTracker;
use crate::transport::RaftTransport;

/// The number of sealed (full) journal segments that triggers a checkpoint, regardless of how much changed.
const SEALED_SEGMENTS_BEFORE_CHECKPOINT: u64 = 4;
/// The number of sealed segments that may be retained after a checkpoint, for lagging followers.
const SEALED_SEGMENTS_RETAINED: u64 = 1;
/// The number of entries retained regardless of their size, which can be 4 MB each.
const ENTRIES_RETAINED_MIN: u64 = 8;
/// The number of sealed segments at which proposals wait for a checkpoint. The journal never exceeds this plus the
/// active segment and spares.
const SEALED_SEGMENTS_MAX: u64 = 8;
/// The status reports a problem after this long without contact with the leader or a quorum. An election takes less
/// time than this.
const NO_CONTACT_THRESHOLD: Duration = Duration::from_secs(3);
/// How long a proposal waits for journal space before it is rejected. It also gives up `CAPACITY_WAIT_MARGIN` before
/// its deadline.
const CAPACITY_WAIT_MAX: Duration = Duration::from_secs(10);
const CAPACITY_WAIT_MARGIN: Duration = Duration::from_millis(50);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

pub(crate) struct RaftLog {
    pub forward_batcher: ForwardBatcher<ForwardedWrite>,
    pub batch_support: BatchSupport,
    pub id: ReplicaId,
    /// This replica's host name. Empty if it is not reachable by other hosts.
    pub host: String,
    pub cluster: Arc<str>,
    pub peer_problems: Arc<PeerProblems>,
    pub disk_failure: DiskFailure,
    pub rollback_detector: Arc<RollbackDetector>,
    /// The entries that peers have acknowledged.
    pub acks: AckTracker,
    pub forwarding_hosts: Arc<ForwardingHosts>,
    /// The monotonic time of the last message from a leader.
    pub leader_contact_ms: AtomicU64,
    /// The highest read index that this replica did not apply in time.
    pub overdue_index: AtomicU64,
    pub env: Env,
    pub disk_space: DiskSpace,
    pub journal_reserve: Mutex<JournalReserve>,
    pub raft: Raft,
    pub writer: JournalWriter,
    pub log_store: LogStore,
    pub progress: Arc<ApplyProgress>,
    pub shared_state: Arc<SharedState>,
    pub state_machine: StateMachine,
    pub transport: Arc<dyn RaftTransport>,
    /// The highest supported feature level (the cluster-wide version that gates new behavior).
    pub feature_level_max: u32,
    pub last_index_samples: LastIndexSamples,
    /// Set while proposals are rejected because another Raft cluster with the same cluster identity (private keys) is
    /// accepting writes.
    pub write_fence: Arc<AtomicBool>,
    pub transfers: Arc<TransferTracker>,
}

/// Starts a leader epoch in each term in which this replica is the leader, and publishes the epoch while a quorum
/// responds.
pub(crate) async fn watch_leadership(log: Arc<RaftLog>) {
    report::waits_for("a change of leadership");
    let mut metrics = log.raft.metrics();
    let mut server_metrics = log.raft.server_metrics();
    let mut started_epoch: Option<(u64, LeaderEpoch)> = None;
    let mut host_recorded_term: Option<u64> = None;
    let mut retired = pin!(log.rollback_detector.wait_retired());
    let mut is_retired = log.rollback_detector.retirement_reason().is_some();
    loop {
        let (mut lease, mut leader) = lease_status(&metrics.borrow_watched());
        // A replica is retired once a rollback of its disk is detected, and must not act as the leader. It could still
        // elect itself, if the old data lists it as the only voter.
        lease.is_leader &= !is_retired;
        let mut was_rejected = false;
        if lease.is_leader && started_epoch.is_none_or(|(term, _)| term != lease.term) {
            let leader_epoch = log.begin_leader_epoch().await;
            was_rejected = leader_epoch.is_none();
            started_epoch =
                leader_epoch.map(|leader_epoch| (lease.term, leader_epoch)).or(started_epoch);
            // Read the lease status again, because a quorum has just acknowledged the epoch's first command.
            (lease, leader) = lease_status(&metrics.borrow_watched());
            lease.is_leader &= log.rollback_detector.retirement_reason().is_none();
        }
        let local_epoch = lease.active_epoch(started_epoch);
        log.shared_state.set_leadership(LeadershipState { leader, local_epoch });
        report::show("term", lease.term);
        report::show("isLeading", local_epoch.is_some());
        report::attempt(
            "failed to start a leader epoch",
            was_rejected.then_some("it was rejected"),
        );
        if lease.is_leader && host_recorded_term != Some(lease.term) {
            host_recorded_term = Some(lease.term);
            let log = log.clone();
            log.env.clone().spawn(Executor::Raft, async move { log.record_host_name().await });
        }
        if was_rejected {
            // During a leadership transfer, writes are rejected immediately and each rejection changes the metrics.
            // Sleep to avoid a busy loop.
            log.env.sleep(leader_lease::LEASE_CHECK_INTERVAL).await;
        }
        let lease_check = async {
            match lease.can_expire() || was_rejected {
                true => log.env.sleep(leader_lease::LEASE_CHECK_INTERVAL).await,
                false => std::future::pending().await,
            }
        };
        // The full metrics change several times per write. Only a leader that waits for a quorum needs them.
        let changed = async {
            match lease.is_leader && local_epoch.is_none() {
                true => metrics.changed().await,
                false => server_metrics.changed().await,
            }
        };
        let is_running = tokio::select! {
            biased;
            is_running = changed => is_running.is_ok(),
            () = &mut retired, if !is_retired => {
                is_retired = true;
                true
            }
            () = lease_check => true,
        };
        if !is_running {
            log.shared_state.stop();
            return;
        }
    }
}

fn lease_status(current_metrics: &RaftMetrics<TypeConfig>) -> (LeaseStatus, Option<ReplicaId>) {
    let lease = LeaseStatus {
        is_leader: current_metrics.state == ServerState::Leader,
        term: current_metrics.current_term,
        n_voters: current_metrics.membership_config.voter_ids().count(),
        since_quorum_ack: current_metrics.last_quorum_acked.as_ref().map(|it| it.elapsed()),
    };
    (lease, current_metrics.current_leader.map(ReplicaId))
}

pub(crate) async fn checkpoint_when_due(log: Arc<RaftLog>) {
    report::waits_for("a checkpoint to become due");
    loop {
        log.state_machine.checkpoint_due.notified().await;
        if log.raft.trigger().snapshot().await.is_err() {
            return;
        }
        report::success();
    }
}

/// Releases checkpointed entries once the journal exceeds one sealed segment, so that a few large entries cannot make it
/// grow. Below that size, entries are retained for lagging followers.
pub(crate) async fn release_when_large(log: Arc<RaftLog>) {
    report::waits_for("a checkpoint");
    let mut progress = log.raft.watch_snapshot_progress();
    loop {
        if let Some(last) = progress.get()
            && log.writer.stats.n_sealed.load(Ordering::Relaxed) > SEALED_SEGMENTS_RETAINED
        {
            let purge_index =
                log.limit_purge_index(last.index.saturating_sub(ENTRIES_RETAINED_MIN));
            if log.log_store.release(purge_index, last).await.is_err() {
                return;
            }
        }
        report::success();
        report::show("sealedSegments", log.writer.stats.n_sealed.load(Ordering::Relaxed));
        if progress.changed().await.is_err() {
            return;
        }
    }
}

impl RaftLog {
    async fn begin_leader_epoch(&self) -> Option<LeaderEpoch> {
        if self.shared_state.read().feature_level() == 0 {
            // Without a checkpoint, the feature level may be set by entries that are not applied yet. Setting it again
            // would raise it to this host's maximum, whatever the other hosts support.
            let last_index = self.raft.metrics().borrow_watched().last_log_index;
            let wait = self.raft.wait(Some(leader_lease::LEASE_CHECK_INTERVAL));
            wait.applied_index_at_least(last_index, "earlier entries are applied").await.ok()?;
        }
        let now = self.env.wall();
        if self.shared_state.read().feature_level() == 0 {
            let set_level = Command::SetFeatureLevel { now, level: self.feature_level_max };
            self.write(set_level).await.ok()?;
        }
        match self.write(Command::BeginLeaderEpoch { now, leader: self.id }).await.ok()? {
            CommandOutcome::LeaderEpochStarted(leader_epoch) => Some(leader_epoch),
            _ => None,
        }
    }

    /// Records this replica's host name in the membership if it is missing or outdated, as on the first host or after a
    /// restore.
    async fn record_host_name(&self) {
        let recorded_host = {
            let metrics = self.raft.metrics();
            let current_metrics = metrics.borrow_watched();
            current_metrics.membership_config.get_node(&self.id.0).map(|it| it.addr.clone())
        };
        if self.host.is_empty() || recorded_host.is_none_or(|it| it == self.host) {
            return;
        }
        let node = BasicNode { addr: self.host.clone() };
        let change = ChangeMembers::SetNodes([(self.id.0, node)].into());
        if let Err(error) = self.raft.change_membership(change, true).await {
            tracing::warn!(%error, "failed to record this replica's host name in the Raft membership");
        }
    }

    /// Returns the known leader and, if recorded, its host.
    pub fn leader(&self) -> Option<(ReplicaId, Option<HostId>)> {
        let metrics = self.raft.metrics();
        let current_metrics = metrics.borrow_watched();
        let id = current_metrics.current_leader?;
        let host = current_metrics
            .membership_config
            .get_node(&id)
            .and_then(|it| HostId::new(&it.addr).ok());
        Some((ReplicaId(id), host))
    }

    /// Fails while writes are fenced. `NoQuorum` means that nothing was proposed and that the caller may retry later.
    fn check_fence(&self) -> Result<(), ProposeError> {
        match self.is_write_fenced() {
            true => Err(ProposeError::NoQuorum),
            false => Ok(()),
        }
    }

    /// Appends to the local log. This replica must be the leader.
    pub async fn submit_locally(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        self.admit(&command, deadline).await?;
        self.write(command).await
    }

    /// Checks that this replica accepts writes, and waits until the journal has space. If this fails, the caller must
    /// not append `command`.
    pub async fn admit(&self, command: &Command, deadline: Deadline) -> Result<(), ProposeError> {
        self.check_fence()?;
        match self.write_state() {
            WriteState::Stopped => Err(ProposeError::Stopped),
            WriteState::Open if !self.is_quorum_low_on_space() => {
                *self.journal_reserve.lock() = JournalReserve::default();
                self.wait_for_capacity(deadline).await
            }
            _ if self.journal_has_space() && frees_space(command) => {
                self.wait_for_capacity(deadline).await
            }
            _ => self.admit_from_reserve(command, deadline).await,
        }
    }

    /// Confirms with a quorum that this replica is still the leader, and returns the read index.
    pub async fn read_index_locally(&self) -> Result<u64, ReadIndexError> {
        if self.rollback_detector.retirement_reason().is_some() {
            return Err(ReadIndexError::Stopped);
        }
        let sequence = self.acks.read_quorum.next_sequence();
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((id, _)) => {
                let term = convert::log_id_to_wire(*id.log_id()).term;
                self.confirm_read(TermPosition { term, sequence }).await.map(|()| id.index())
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(it))) => {
                Err(ReadIndexError::NotLeader { leader: it.leader_id.map(ReplicaId) })
            }
            Err(RaftError::APIError(_)) => Err(ReadIndexError::NoQuorum),
            Err(RaftError::Fatal(_)) => Err(ReadIndexError::Stopped),
        }
    }

    /// Repeats openraft's check of the quorum (see `read_quorum.rs`). The answers have usually arrived already.
    async fn confirm_read(&self, read: TermPosition) -> Result<(), ReadIndexError> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let voter_sets = membership.membership().get_joint_config();
        let confirmed = pin!(self.acks.read_quorum.wait_confirmed(self.id.0, voter_sets, read));
        let timeout = pin!(async { self.env.sleep(leader_lease::LEASE).await });
        match select(confirmed, timeout).await {
            Either::Left(_) => Ok(()),
            Either::Right(_) => Err(ReadIndexError::NoQuorum),
        }
    }

    async fn write(&self, command: Command) -> Result<CommandOutcome, ProposeError> {
        let written = self.raft.client_write(RaftCommand(command.into())).await;
        let response = written.map_err(|error| match error {
            RaftError::APIError(error) => to_propose_error(error),
            RaftError::Fatal(_) => ProposeError::Stopped,
        })?;
        response.data.0.ok_or(ProposeError::Stopped)
    }

    /// Returns whether writes are accepted. They are rejected before the disk is completely full, so that accepted ones
    /// can finish.
    pub fn write_state(&self) -> WriteState {
        if self.disk_failure.message().is_some()
            || self.rollback_detector.retirement_reason().is_some()
        {
            return WriteState::Stopped;
        }
        let is_full = self.writer.stats.is_full.load(Ordering::Relaxed);
        if is_full || self.disk_space.is_low() {
            let (free_bytes, reserve_bytes) =
                (self.disk_space.free_bytes(), self.disk_space.reserve_bytes);
            return WriteState::Full { free_bytes, reserve_bytes };
        }
        WriteState::Open
    }

    /// Records that a message from a leader arrived.
    pub fn record_leader_contact(&self) {
        let now_ms = u64::try_from(self.env.monotonic().as_millis()).unwrap_or(u64::MAX);
        self.leader_contact_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Checks whether this follower can accept entries. The leader resends rejected ones.
    pub fn check_append_capacity(&self) -> Result<(), RaftRejection> {
        let n_sealed = self.writer.stats.n_sealed.load(Ordering::Relaxed);
        if n_sealed >= SEALED_SEGMENTS_BEFORE_CHECKPOINT {
            self.state_machine.checkpoint_due.notify_one();
        }
        if n_sealed >= SEALED_SEGMENTS_MAX { Err(RaftRejection::Slow) } else { Ok(()) }
    }

    /// Describes a leadership problem in a cluster with several voters.
    fn leadership_problem(&self, current_metrics: &RaftMetrics<TypeConfig>) -> Option<String> {
        let n_voters = current_metrics.membership_config.voter_ids().count();
        if n_voters < 2 {
            return None;
        }
        if current_metrics.state == ServerState::Leader {
            let since_quorum_ack = current_metrics.last_quorum_acked.as_ref()?.elapsed();
            return (since_quorum_ack >= NO_CONTACT_THRESHOLD).then(|| {
                format!(
                    "a quorum of the {n_voters} voters has not responded for {} s; writes and consistent \
                         reads are rejected until enough control hosts are reachable again",
                    since_quorum_ack.as_secs()
                )
            });
        }
        let last_contact = Duration::from_millis(self.leader_contact_ms.load(Ordering::Relaxed));
        let since_contact = self.env.monotonic().saturating_sub(last_contact);
        let leader = current_metrics.current_leader.map_or("a leader".to_owned(), |id| {
            let node = current_metrics.membership_config.get_node(&id);
            format!("the leader, replica {id} on {}", node.map_or("?", |it| &it.addr))
        });
        (since_contact >= NO_CONTACT_THRESHOLD).then(|| {
            format!(
                "no contact with {leader} for {} s; this host rejects writes and consistent reads until \
                     enough control hosts are reachable again",
                since_contact.as_secs()
            )
        })
    }

    /// Whether half a segment is unused, or a spare one is allocated.
    pub fn journal_has_space(&self) -> bool {
        !self.writer.stats.is_full.load(Ordering::Relaxed)
    }

    /// Applies backpressure while checkpoints are slow, to bound the journal: waits for a checkpoint until shortly
    /// before the deadline. On error nothing was proposed.
    pub async fn wait_for_capacity(&self, deadline: Deadline) -> Result<(), ProposeError> {
        let stats = &self.writer.stats;
        if self.n_sealed_segments() < SEALED_SEGMENTS_BEFORE_CHECKPOINT {
            return Ok(());
        }
        let wait_until = deadline.at().saturating_sub(CAPACITY_WAIT_MARGIN);
        let wait_until = wait_until.min(self.env.monotonic() + CAPACITY_WAIT_MAX);
        let mut timeout = pin!(self.env.clock.sleep_until(wait_until));
        loop {
            let mut freed = pin!(stats.segments_freed.notified());
            freed.as_mut().enable();
            let n_sealed = self.n_sealed_segments();
            if n_sealed >= SEALED_SEGMENTS_BEFORE_CHECKPOINT {
                self.state_machine.checkpoint_due.notify_one();
            }
            if n_sealed < SEALED_SEGMENTS_MAX {
                return Ok(());
            }
            if let Either::Right(_) = select(freed, timeout.as_mut()).await {
                return Err(ProposeError::Overloaded);
            }
        }
    }
}

pub(crate) fn to_propose_error(error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(it) => {
            ProposeError::NotLeader { leader: it.leader_id.map(ReplicaId) }
        }
        // The entry was overwritten in the local log, but another leader may still commit it.
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Timeout,
        _ => ProposeError::NoQuorum,
    }
}

#[async_trait]
impl Log for RaftLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        self.check_fence()?;
        self.submit_via_leader(command, deadline).await
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        self.read_index_via_leader(deadline).await
    }

    fn is_write_fenced(&self) -> bool {
        self.write_fence.load(Ordering::Acquire)
    }

    fn is_stalled(&self) -> bool {
        // Within its reserve, a follower may refuse a large append and then receives nothing behind it.
        self.disk_space.is_low() || self.has_overdue_entry() || self.stall_reason().is_some()
    }

    fn is_retired(&self) -> bool {
        self.rollback_detector.retirement_reason().is_some()
    }

    fn transfers(&self) -> Vec<SnapshotTransfer> {
        self.transfers.list()
    }

    fn status(&self) -> LogStatus {
        let n_sealed = self.n_sealed_segments();
        let metrics = self.raft.metrics();
        let current_metrics = metrics.borrow_watched();
        let stats = &self.writer.stats;
        let write_state = self.write_state();
        let apply_failure = self.progress.apply_failure();
        let has_other_voters =
            current_metrics.membership_config.voter_ids().any(|it| it != self.id.0);
        let damage = self.progress.damage.problem(&self.disk_space.dir, has_other_voters);
        let problem = match (self.disk_failure.message(), &apply_failure, write_state) {
            (Some(message), ..) => Some(message.to_string()),
            _ if self.rollback_detector.retirement_reason().is_some() => {
                self.rollback_detector.retirement_reason()
            }
            (None, Some(failure), _) => Some(format!(
                "the store stopped because it failed to apply entry {} ({}); writes and consistent reads \
                     are rejected. If a newer kactor cannot apply it either, stop one \
                     control host and run `kactor recover --reject-entry {}` there, with its --data-dir if it \
                     has one",
                failure.index, failure.cause, failure.index
            )),
            _ if damage.is_some() => damage,
            (None, None, WriteState::Full { free_bytes, reserve_bytes }) => {
                Some(self.disk_full_problem(&current_metrics, (free_bytes, reserve_bytes)))
            }
            (None, None, WriteState::Open) if n_sealed >= SEALED_SEGMENTS_MAX => {
                Some("the disk is slow; writes are waiting for a checkpoint".to_owned())
            }
            _ => self
                .leadership_problem(&current_metrics)
                .or_else(|| {
                    self.peer_problems.first_problem(|id| {
                        current_metrics.membership_config.get_node(&id).is_some()
                    })
                })
                .or_else(|| self.replication_problem(&current_metrics))
                .or_else(|| self.progress.damage.identity_problem())
                .or_else(|| self.progress.damage.repaired_problem()),
        };
        LogStatus {
            replica: self.id,
            term: current_metrics.current_term,
            leader: current_metrics.current_leader.map(ReplicaId),
            last_index: current_metrics.last_log_index.unwrap_or(0),
            committed_index: current_metrics.local_committed.map_or(0, |it| it.index),
            applied_index: match &apply_failure {
                Some(failure) => failure.index.saturating_sub(1),
                None => self.shared_state.read().applied_index(),
            },
            retained: RetainedLog {
                first_index: self.log_store.archive.abandoned_index().map_or(0, |it| it + 1),
                journal_index: self.log_store.released_index().map_or(0, |it| it + 1),
                archive_bytes: self.log_store.archive.stored_bytes(),
            },
            checkpoint: self.progress.checkpoint(self.env.monotonic()),
            journal_bytes: stats.journal_bytes.load(Ordering::Relaxed),
            journal_segments: stats.journal_segments.load(Ordering::Relaxed),
            n_syncs: stats.n_syncs.load(Ordering::Relaxed),
            sync_us_last: stats.sync_us_last.load(Ordering::Relaxed),
            sync_us_max: stats.sync_us_max.load(Ordering::Relaxed),
            sync_latency: stats.latency(),
            apply_failure,
            write_state,
            problem,
        }
    }
}
