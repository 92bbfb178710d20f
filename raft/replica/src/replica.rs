//! Starting and stopping a replica.
//!
//! Raft and its timers run on `Executor::Raft`, the journal writer on `Executor::Journal`, and checkpoints on
//! `Executor::Blocking`. The `Log` implementation is in `raft_log.rs`. When the disk fails, `failed` resolves and the
//! caller must exit the process; nothing is retried.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::StateComparison;
use kactor_protocol::store::{CommitResult, Propose, ProposeError};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::TaskSpec;
use kactor_state::{ClusterState, Command, CompactionPolicy, FEATURE_LEVEL_MAX};
use kactor_store::{ApplyObserver, MembershipControl, MembershipError, SharedState, Store};
use openraft::async_runtime::WatchReceiver;
use openraft::impls::BasicNode;
use openraft::{Config, SnapshotPolicy};
use tokio::sync::oneshot;

use crate::archive::{Archive, ArchiveConfig, archive_released_entries};
use crate::burst_compaction::compact_during_bursts;
use crate::consistency_check::{CompareError, ConsistencyReport, start_consistency_checks};
use crate::core_exit::watch_for_core_exit;
use crate::data_dir::{self, DataDirError, ReplicaIdentity};
use crate::disk_failure::DiskFailure;
use crate::disk_space::DiskSpace;
use crate::follower_health::LastIndexSamples;
use crate::forward_batch::{BatchSupport, forward_batches};
use crate::forward_batcher::ForwardBatcher;
use crate::forwarding_hosts::ForwardingHosts;
use crate::idle_ticks::pause_ticks_while_alone;
use crate::journal::{JournalError, RecoveredLog, SEGMENT_BYTES};
use crate::journal_writer::JournalWriter;
use crate::leader_lease;
use crate::log_store::{LogStore, READ_LEN_MAX};
use crate::membership::start_disk_checks;
use crate::network::{AckTracker, PeerClientFactory};
use crate::open::{self, OpenedStorage};
use crate::peer_problems::PeerProblems;
use crate::raft_log::{Raft, RaftLog, checkpoint_when_due, release_when_large, watch_leadership};
use crate::raft_types::seed_thread;
use crate::record::PayloadRecord;
use crate::rejected_entries::RejectedEntries;
use crate::retention::release_after_checkpoints;
use crate::rollback_detector::RollbackDetector;
use crate::rpc_handler::RpcHandler;
use crate::snapshot_receiver::SnapshotReceiver;
use crate::state_db::{StateDb, StateDbError};
use crate::state_machine::{StateMachine, StateMachineStorage};
use crate::transfers::TransferTracker;
use crate::transport::RaftTransport;
use crate::voter_rollback::VoterRollbackRecord;

/// How long to wait for a checkpoint before requesting it again.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    pub identity: ReplicaIdentity,
    /// The host name by which peers reach this replica. Empty for a standalone replica.
    pub host: String,
    pub dir: PathBuf,
    pub segment_bytes: u64,
    /// Writes are rejected while less disk space than this is free.
    pub reserve_bytes: u64,
    pub bootstrap: BootstrapMode,
    /// Where entries go when they leave the journal. Without it, a follower that lacks them needs a snapshot.
    pub archive: Option<ArchiveConfig>,
    /// Observes everything applied on this replica. `None` in production.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// The highest supported feature level (the cluster-wide version that gates new behavior). Tests lower it to
    /// simulate an older binary.
    pub feature_level_max: u32,
}

impl ReplicaConfig {
    pub fn new(identity: ReplicaIdentity, dir: PathBuf) -> Self {
        Self {
            identity,
            host: String::new(),
            dir,
            segment_bytes: SEGMENT_BYTES,
            reserve_bytes: kactor_disk_budget::STORE_BYTES,
            bootstrap: BootstrapMode::NewCluster,
            archive: None,
            observer: None,
            feature_level_max: FEATURE_LEVEL_MAX,
        }
    }
}

/// How a replica without any state starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Becomes the first member of a new cluster.
    NewCluster,
    /// Waits to be added to an existing cluster.
    Joining,
}

/// An error starting a replica.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaStartError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    StateDb(#[from] StateDbError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(
        "the cluster is at feature level {cluster}, but this kactor supports up to {supported}; use a \
             newer kactor"
    )]
    UnsupportedFeatureLevel { cluster: u32, supported: u32 },
    #[error("failed to start Raft while {operation}")]
    Raft {
        operation: &'static str,
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
}

impl ReplicaStartError {
    fn raft(operation: &'static str, source: impl Error + Send + Sync + 'static) -> Self {
        Self::Raft { operation, source: Box::new(source) }
    }

    /// Returns whether the stored data is corrupt and must be restored from another replica or a snapshot.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::DataDir(it) => it.is_corruption(),
            Self::StateDb(it) => it.is_corruption(),
            Self::Journal(it) => it.is_corruption(),
            Self::UnsupportedFeatureLevel { .. } | Self::Raft { .. } => false,
        }
    }
}

/// A running replica.
pub struct Replica {
    pub(crate) log: Arc<RaftLog>,
    store: Store,
    rpc_handler: Arc<RpcHandler>,
    tasks: Vec<TaskHandle>,
    /// Reports an unexpected exit of the Raft core.
    exit_watcher: TaskHandle,
}

impl Replica {
    /// Recovers the directory's data and joins the cluster. Must be polled on an executor that may block.
    pub fn start(
        env: Env,
        config: ReplicaConfig,
        state_db: Box<dyn StateDb>,
        transport: Arc<dyn RaftTransport>,
    ) -> BoxFuture<'static, Result<Self, ReplicaStartError>> {
        // An `async fn` is compiled in each crate that awaits it. Boxing keeps one copy of openraft.
        Box::pin(Self::recover_and_start(env, config, state_db, transport))
    }

    async fn recover_and_start(
        env: Env,
        config: ReplicaConfig,
        mut state_db: Box<dyn StateDb>,
        transport: Arc<dyn RaftTransport>,
    ) -> Result<Self, ReplicaStartError> {
        data_dir::claim(&env.disk, &config.dir, &config.identity).await?;
        let (dir, segment_bytes) = (&config.dir, config.segment_bytes);
        let OpenedStorage { checkpoint, journal, recovered, data_loss } =
            open::open::<ReplicaStartError>(&env.disk, dir, segment_bytes, state_db.as_mut())
                .await?;
        open::check_owner(
            &config.dir,
            (config.identity.replica, &config.host),
            checkpoint.as_ref(),
            &recovered,
        )?;
        let state_level = checkpoint.as_ref().map_or(0, |it| it.state.feature_level());
        check_feature_level(
            state_level.max(journal_feature_level(&recovered)),
            config.feature_level_max,
        )?;
        let last_log_id =
            recovered.last_id().max(checkpoint.as_ref().and_then(|it| it.meta.last_applied));
        let voter_rollback = VoterRollbackRecord::read(env.disk.as_ref(), &config.dir)?;
        let failure = DiskFailure::default();
        let on_disk = (recovered.vote, last_log_id);
        let own_vote = recovered.vote.filter(|it| it.voted_for == config.identity.replica);
        let replica_dir = (config.dir.as_path(), config.identity.replica);
        let rollback_detector =
            RollbackDetector::start(&env, replica_dir, on_disk, failure.clone()).await?;
        if let Some(error) = &data_loss {
            rollback_detector.retire(error).await;
        }
        let writer = JournalWriter::start(&env, journal, failure.clone());
        let (meta, state) = match checkpoint {
            Some(checkpoint) => (Some(checkpoint.meta), checkpoint.state),
            None => (None, ClusterState::new()),
        };
        let shared_state = SharedState::with_observer(state, config.observer.clone());
        let disk_space = DiskSpace::new(env.clone(), config.dir.clone(), config.reserve_bytes);
        let rejected = Arc::new(RejectedEntries::open(&env, &config.dir, failure.clone())?);
        let feature_level_max = config.feature_level_max;
        let storage_failure = failure.clone();
        let storage = StateMachineStorage {
            state_db,
            loaded_meta: meta,
            feature_level_max,
            rejected_entries: rejected,
            writer: writer.clone(),
            disk_failure: storage_failure,
        };
        let state_machine =
            StateMachine::new(&env, shared_state.clone(), storage, disk_space.clone());
        let purged_index = recovered.purged.map(|it| it.index);
        let archive = Archive::new(&env, config.archive.clone(), purged_index);
        let log_store =
            LogStore::new(recovered, writer.clone(), archive, Some(state_machine.progress.clone()));
        let peer_problems = Arc::new(PeerProblems::default());
        let acks = AckTracker::new(peer_problems.clone());
        let forwarding_hosts = Arc::new(ForwardingHosts::default());
        let transfers = TransferTracker::new(&env, &config.dir, config.segment_bytes);
        let clients = PeerClientFactory {
            transport: transport.clone(),
            cluster: config.identity.cluster.as_str().into(),
            local_id: config.identity.replica,
            acks: acks.clone(),
            forwarding_hosts: forwarding_hosts.clone(),
            rollback_detector: rollback_detector.clone(),
            state_machine: state_machine.clone(),
            log_store: log_store.clone(),
            transfers: transfers.clone(),
            disk_space: disk_space.clone(),
        };
        let cluster = clients.cluster.clone();
        let raft =
            start_raft(&env, &config, log_store.clone(), state_machine.clone(), clients).await?;
        let id = ReplicaId(config.identity.replica);
        let now_ms = u64::try_from(env.monotonic().as_millis()).unwrap_or(u64::MAX);
        let (forward_batcher, forward_queue) = ForwardBatcher::new();
        let log = Arc::new(RaftLog {
            forward_batcher,
            batch_support: BatchSupport::default(),
            id,
            host: config.host,
            cluster,
            peer_problems,
            disk_failure: failure,
            rollback_detector,
            acks,
            forwarding_hosts,
            leader_contact_ms: AtomicU64::new(now_ms),
            overdue_index: AtomicU64::new(0),
            env: env.clone(),
            disk_space,
            journal_reserve: parking_lot::Mutex::default(),
            raft,
            writer,
            log_store,
            progress: state_machine.progress.clone(),
            shared_state: shared_state.clone(),
            state_machine,
            transport,
            feature_level_max: config.feature_level_max,
            last_index_samples: LastIndexSamples::default(),
            write_fence: Arc::default(),
            transfers,
        });
        let snapshots = SnapshotReceiver::new(&env, log.transfers.dir().to_owned());
        let rpc_handler = Arc::new(RpcHandler::new(log.clone(), snapshots, voter_rollback));
        let store = Store::new(env.clone(), shared_state, log.clone());
        // Not on Raft's executor, because it compresses.
        let archive_spec =
            TaskSpec::new("raft/archive", Executor::Control, "moves old log entries to sled");
        let archived = log.clone();
        let tasks = vec![
            env.start_pump(archive_spec, async move || {
                archive_released_entries(archived.clone()).await
            }),
            env.spawn(Executor::Raft, forward_batches(log.clone(), forward_queue)),
            env.spawn(Executor::Raft, confirm_with_voters(log.clone(), own_vote.map(|it| it.term))),
            follow(&log, "raft/leadership", "starts and publishes leader epochs", watch_leadership),
            follow(&log, "raft/checkpoints", "requests checkpoints", checkpoint_when_due),
            follow(&log, "raft/journal-size", "releases a large journal", release_when_large),
            follow(
                &log,
                "raft/retention",
                "releases checkpointed entries",
                release_after_checkpoints,
            ),
            start_consistency_checks(log.clone()).into(),
            start_disk_checks(log.clone()).into(),
            follow(
                &log,
                "raft/ticks",
                "pauses the timer of a sole member",
                pause_ticks_while_alone,
            ),
        ];
        let exit_watcher = env.spawn(Executor::Raft, watch_for_core_exit(log.clone()));
        Ok(Self { log, store, rpc_handler, tasks, exit_watcher })
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn id(&self) -> ReplicaId {
        self.log.id
    }

    /// How long the journal's current write has waited for the disk; zero if there is none. Takes no lock.
    pub fn sync_wait(&self) -> Duration {
        self.log.writer.stats.sync_wait(self.log.env.monotonic())
    }

    /// Returns the reason if this replica was retired (permanently excluded from Raft) after a disk rollback. Its host
    /// then needs a new replica.
    pub fn retirement_reason(&self) -> Option<String> {
        self.log.rollback_detector.retirement_reason()
    }

    /// Resolves when this replica has failed to apply an entry and a peer reports that an administrator has rejected
    /// the entry. The replica can then be restarted and will skip the entry.
    pub async fn wait_failed_entry_rejected(&self) {
        self.log.state_machine.failed_entry_rejected.notified().await;
    }

    /// While this flag is set, the replica rejects all proposals. Elections and reads continue.
    pub fn write_fence(&self) -> Arc<AtomicBool> {
        self.log.write_fence.clone()
    }

    /// Expires objects and compacts the history while this replica is the leader. Runs until it is dropped.
    pub async fn run_maintenance(&self, policy: CompactionPolicy) {
        let periodic = kactor_store::run_maintenance_loop(self.store.clone(), policy);
        let bursts = compact_during_bursts(self.log.clone(), self.store.clone(), policy);
        futures::future::join(periodic, bursts).await;
    }

    /// Returns the handle for reading and changing the Raft membership.
    pub fn members(&self) -> Arc<dyn MembershipControl> {
        self.log.clone()
    }

    /// Runs a consistency check now. Succeeds only on the leader, which also runs one every few minutes.
    pub async fn check_consistency(&self) -> Result<ConsistencyReport, CompareError> {
        self.log.check_consistency().await
    }

    /// Requests that the current leader run a consistency check now.
    pub async fn check_consistency_via_leader(
        &self,
        deadline: Deadline,
    ) -> Result<StateComparison, CompareError> {
        self.log.check_consistency_via_leader(deadline).await
    }

    /// Transfers leadership to another voter, so that stopping this replica does not cost an election. Takes bounded
    /// time, and fails if this replica is still the leader. Does nothing on a follower or a sole voter.
    pub async fn step_down(&self) -> Result<(), MembershipError> {
        let is_sole_voter = self.log.raft.voter_ids().count() < 2;
        if is_sole_voter || !self.log.raft.is_leader() {
            return Ok(());
        }
        self.log.step_down().await
    }

    /// Appends a proposal forwarded by another host. Fails with `NotLeader` on a follower.
    pub(crate) async fn propose_locally(
        &self,
        proposal: Propose,
        deadline: Deadline,
    ) -> Result<CommitResult, ProposeError> {
        proposal.check()?;
        let env = &self.log.env;
        let command = Command::Transact { now: env.wall(), proposal };
        let submitted = pin!(self.log.submit_locally(command, deadline));
        match select(submitted, env.clock.sleep_until(deadline.at())).await {
            Either::Left((outcome, _)) => outcome?.into_commit_result(),
            Either::Right(_) => Err(ProposeError::Timeout),
        }
    }

    pub(crate) fn log(&self) -> &Arc<RaftLog> {
        &self.log
    }

    pub(crate) fn rpc_handler(&self) -> Arc<RpcHandler> {
        self.rpc_handler.clone()
    }

    /// Resolves with the cause and remedy when the disk has failed. The process must then exit without syncing again.
    pub async fn failed(&self) -> Arc<str> {
        self.log.disk_failure.reported().await
    }

    /// Checkpoints the state machine, so that the log before it can be purged.
    pub async fn checkpoint(&self) -> Result<(), ProposeError> {
        let target = self.log.shared_state.read().applied_index();
        // Do not wait on openraft's metrics channel: every request updates it, which would cause a busy loop on a slow
        // disk.
        let mut progress = self.log.raft.watch_snapshot_progress();
        loop {
            // A request is ignored while a checkpoint is in progress, so request again after that checkpoint finishes.
            self.log.raft.trigger().snapshot().await.map_err(|_| ProposeError::Stopped)?;
            // openraft calls a checkpoint a snapshot. One taken before the last restart appears only in its metrics.
            let last_snapshot = self.log.raft.metrics().borrow_watched().snapshot;
            if progress.get().max(last_snapshot).is_some_and(|it| it.index >= target) {
                return Ok(());
            }
            // No progress is signaled for a checkpoint of the same entries as the last one, so retry after a delay too.
            let retry = self.log.env.sleep(CHECKPOINT_RETRY_INTERVAL);
            if let Either::Left((Err(_), _)) = select(pin!(progress.changed()), pin!(retry)).await {
                return Err(ProposeError::Stopped);
            }
        }
    }

    /// Shuts the replica down and releases its directory. The process may keep running.
    pub async fn stop(self) {
        self.shutdown().await;
    }

    /// Stops Raft and closes the storage.
    pub async fn shutdown(&self) {
        self.exit_watcher.abort();
        self.log.shared_state.stop();
        let _ = self.log.raft.shutdown().await;
        self.log.log_store.close().await;
        self.log.state_machine.close().await;
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.exit_watcher.abort();
        self.tasks.iter().for_each(TaskHandle::abort);
    }
}

/// Supervises a loop that follows one of openraft's streams of metrics or progress.
fn follow<F: Future<Output = ()> + 'static>(
    log: &Arc<RaftLog>,
    name: &'static str,
    description: &'static str,
    run: fn(Arc<RaftLog>) -> F,
) -> TaskHandle {
    let (spec, followed) = (TaskSpec::new(name, Executor::Raft, description), log.clone());
    log.env.start_pump(spec, async move || run(followed.clone()).await)
}

/// Asks the other voters to check that this replica did not start from a rolled-back disk.
///
/// `own_term` is the term on disk, if this replica voted for itself in it.
async fn confirm_with_voters(log: Arc<RaftLog>, own_term: Option<u64>) {
    let members = log.state();
    let voters: Vec<_> = log.peers().filter(|it| members.is_voter(ReplicaId(it.id))).collect();
    log.rollback_detector
        .confirm_with_voters(&log.env, &*log.transport, &voters, &log.state_machine)
        .await;
    if let Some(term) = own_term.filter(|_| !voters.is_empty()) {
        campaign_early(&log, term).await;
    }
}

/// Spares a cluster whose hosts start together the election timeout. The last leader has the longest log and no rival.
///
/// A voter refuses the pre-vote while it confirms its own boot, or if it follows another leader. That changes nothing.
async fn campaign_early(log: &RaftLog, term: u64) {
    const TRIES: u32 = 10;
    for _ in 0..TRIES {
        if log.raft.metrics().borrow_watched().current_term > term {
            return;
        }
        let _ = log.raft.trigger().elect(true).await; // It fails only if Raft has stopped.
        log.env.sleep(leader_lease::LEASE / 2 / TRIES).await;
    }
}

fn raft_config(cluster: &str) -> Config {
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: 100,
        election_timeout_min: leader_lease::LEASE.as_millis() as u64 / 2,
        election_timeout_max: leader_lease::LEASE.as_millis() as u64,
        max_payload_entries: READ_LEN_MAX as u64,
        snapshot_policy: SnapshotPolicy::Never,
        // `archive/writer.rs` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // A leader restarting in its old term would not know about entries committed meanwhile and would serve stale
        // reads. It must win a new term (Raft §8).
        enable_leader_restore: Some(false),
        ..Config::default()
    }
}

/// Creates the Raft instance on its own executor, so that all its tasks run there.
async fn start_raft(
    env: &Env,
    config: &ReplicaConfig,
    log_store: LogStore,
    state_machine: StateMachine,
    clients: PeerClientFactory,
) -> Result<Raft, ReplicaStartError> {
    let (done, result) = oneshot::channel();
    let seed = env.random_u64();
    let config = config.clone();
    env.spawn(Executor::Raft, async move {
        seed_thread(seed);
        let _ = done.send(build_raft(config, log_store, state_machine, clients).await);
    });
    result.await.map_err(|it| ReplicaStartError::raft("waiting for its executor", it))?
}

async fn build_raft(
    config: ReplicaConfig,
    log_store: LogStore,
    state_machine: StateMachine,
    clients: PeerClientFactory,
) -> Result<Raft, ReplicaStartError> {
    let id = config.identity.replica;
    let settings = raft_config(&config.identity.cluster)
        .validate()
        .map_err(|it| ReplicaStartError::raft("validating its configuration", it))?;
    let raft = Raft::new(id, Arc::new(settings), clients, log_store, state_machine)
        .await
        .map_err(|it| ReplicaStartError::raft("loading the log", it))?;
    let is_initialized = raft
        .is_initialized()
        .await
        .map_err(|it| ReplicaStartError::raft("reading its state", it))?;
    if !is_initialized && config.bootstrap == BootstrapMode::NewCluster {
        let members = BTreeMap::from([(id, BasicNode { addr: config.host })]);
        raft.initialize(members)
            .await
            .map_err(|it| ReplicaStartError::raft("initializing the cluster", it))?;
    } else if raft.voter_ids().eq([id]) {
        // The sole voter does not need to wait for an election timeout.
        raft.trigger()
            .elect(false)
            .await
            .map_err(|it| ReplicaStartError::raft("starting an election", it))?;
    }
    Ok(raft)
}

/// Returns the highest feature level set in the journal, committed or not. A level is proposed only once every host
/// supports it.
fn journal_feature_level(recovered: &RecoveredLog) -> u32 {
    let levels = recovered.entries.values().filter_map(|it| match &it.payload {
        PayloadRecord::Command(command) => match **command {
            Command::SetFeatureLevel { level, .. } => Some(level),
            _ => None,
        },
        _ => None,
    });
    levels.max().unwrap_or(0)
}

/// Rejects an unsupported feature level, since this binary would apply the log differently from other hosts.
fn check_feature_level(cluster_level: u32, supported_level: u32) -> Result<(), ReplicaStartError> {
    if cluster_level > supported_level {
        Err(ReplicaStartError::UnsupportedFeatureLevel {
            cluster: cluster_level,
            supported: supported_level,
        })
    } else {
        Ok(())
    }
}
