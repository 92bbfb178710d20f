//! Detects that this replica's disk was rolled back, before the replica votes again, by comparing a boot counter with
//! the value that other replicas have stored.
//!
//! A replica that lost its vote may vote twice in one term, and one that lost entries may help elect a leader that
//! lacks acknowledged writes. So each run of the process, called a boot, has a number on disk, and two replicas
//! exchange no Raft messages until the peer has confirmed and persisted this boot. This needs no leader. A peer that
//! has stored a later boot reports the rollback. This replica is then retired: it records that on its disk, stops
//! participating, and its host rejoins as a new replica (`kactor_cluster::rejoin_actor`).
//!
//! A replica first announces the last boot that it finds on its disk, and takes the next number only once a peer has
//! confirmed that one. Otherwise a few restarts would carry a rolled-back disk past the number that its peers know.
//!
//! A rollback to a point after the last process start does not affect the counter; the leader detects it, because the
//! leader tracks which entries this replica acknowledged. If this replica is the only voter, a learner that has applied
//! the lost entries detects it. A rollback cannot be detected if no responding peer has a record of this replica, so at
//! startup all other voters are queried briefly, not just a quorum.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select};
use kactor_protocol::ErrorChain;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::{Boot, BootReply, LogId, RaftRejection, RaftVote, RejectedReply};
use kactor_runtime::env::{Disk, Env, Executor};
use kactor_runtime::watch;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};

use crate::boots::{BootsRecord, BootsUpdate};
use crate::data_dir::{DataDirError, read_record, write_record};
use crate::disk_failure::DiskFailure;
use crate::journal::JournalError;
use crate::record::{LogIdRecord, VoteRecord};
use crate::rejected_entries::RejectError;
use crate::state_machine::StateMachine;
use crate::transport::{BootInfo, RaftPeer, RaftTransport};

const MAGIC: &[u8; 8] = b"KACTBOOT";
/// How long to wait for all other voters at startup before continuing with those that responded.
const CONFIRM_ALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between confirmation attempts. Peer connections may not be up yet when a host starts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of updates waiting to be persisted.
const QUEUE_LEN: usize = 16;

/// Whether this replica participates in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Participation {
    /// Waiting for the other voters to confirm this boot.
    Confirming,
    Active,
    /// Permanently excluded, with the reason.
    Retired(String),
}

/// A change of the `boots` file, waiting to be persisted.
struct PendingUpdate {
    update: BootsUpdate,
    done: oneshot::Sender<Result<BootReply, RaftRejection>>,
}

pub(crate) struct RollbackDetector {
    /// Describes this process's boot.
    boot_info: BootInfo,
    /// The last boot found on disk. `None` once this process's boot has replaced it there.
    previous_boot: Mutex<Option<Boot>>,
    confirmed_by: Mutex<BTreeSet<u64>>,
    status: watch::Sender<Participation>,
    updates: mpsc::Sender<PendingUpdate>,
}

impl RollbackDetector {
    /// Reads the `boots` file, or creates it. Call it before Raft starts, on an executor that may block. `vote` and
    /// `last_log_id` are the values found on disk.
    pub async fn start(
        env: &Env,
        (dir, local_id): (&Path, u64),
        (vote, last_log_id): (Option<VoteRecord>, Option<LogIdRecord>),
        failure: DiskFailure,
    ) -> Result<Arc<Self>, DataDirError> {
        let path = dir.join("boots");
        let record = match read_record(env.disk.as_ref(), &path, MAGIC) {
            Ok(record) => record.unwrap_or_default(),
            Err(error @ DataDirError::Corrupt { .. }) => {
                // Restart from zero. If peers have stored a later boot, this replica is replaced as after any data
                // loss.
                tracing::error!(%error, "the boot counter is corrupt; resetting it");
                BootsRecord::default()
            }
            Err(error) => return Err(error),
        };
        let boot = Boot { number: record.boot_count + 1, nonce: env.random_u64() };
        let previous_boot = record.last_boot(local_id);
        let participation = match record.is_retired(local_id) {
            true => Participation::Retired(retirement_message(
                "was found to have lost data before this start, possibly after a disk rollback",
            )),
            false => Participation::Confirming,
        };
        if let Participation::Retired(reason) = &participation {
            tracing::error!("{reason}");
        }
        let mut writer = BootsWriter { disk: env.disk.clone(), path, local_id, record, failure };
        if previous_boot.is_none() {
            writer.persist(BootsUpdate::Advance(boot)).await?;
        }
        let boot_info = BootInfo {
            boot,
            vote: vote.map(|it| RaftVote {
                term: it.term,
                voted_for: ReplicaId(it.voted_for),
                committed: it.committed,
            }),
            last: last_log_id.map(|it| LogId { term: it.term, index: it.index }),
        };
        let (updates, queue) = mpsc::channel(QUEUE_LEN);
        env.spawn(Executor::Journal, writer.run(queue));
        Ok(Arc::new(Self {
            boot_info,
            previous_boot: Mutex::new(previous_boot),
            confirmed_by: Mutex::default(),
            status: watch::Sender::new(participation),
            updates,
        }))
    }

    fn previous_boot(&self) -> MutexGuard<'_, Option<Boot>> {
        self.previous_boot.lock()
    }

    fn confirmed_by(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.confirmed_by.lock()
    }

    /// Returns the reason that this replica was retired, if it was.
    pub fn retirement_reason(&self) -> Option<String> {
        match &*self.status.borrow() {
            Participation::Retired(reason) => Some(reason.clone()),
            Participation::Confirming | Participation::Active => None,
        }
    }

    /// Retires this replica because its own disk shows that it lost data.
    pub async fn retire(&self, error: &JournalError) {
        self.retire_because(&format!("lost data ({})", ErrorChain(error))).await;
    }

    /// Stops participating, now and after a restart. Returns the reason as `kactor status` shows it.
    async fn retire_because(&self, finding: &str) -> String {
        let reason = retirement_message(finding);
        let is_new = self.status.send_if_modified(|status| {
            let is_new = !matches!(status, Participation::Retired(_));
            if is_new {
                *status = Participation::Retired(reason.clone());
            }
            is_new
        });
        if is_new {
            if let Err(error) = self.update(BootsUpdate::Retire).await {
                tracing::error!(%error, "failed to record that this replica has lost data");
            }
            tracing::error!("{reason}");
        }
        reason
    }

    /// Resolves once this replica has been retired.
    pub async fn wait_retired(&self) {
        let mut status = self.status.subscribe();
        if status.wait_for(|it| matches!(it, Participation::Retired(_))).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns once Raft messages may be exchanged with `peer`, or an error if they may not yet.
    pub async fn ensure_confirmed(
        &self,
        transport: &dyn RaftTransport,
        peer: &RaftPeer,
        state_machine: &StateMachine,
    ) -> io::Result<()> {
        if self.is_confirmed_by(peer.id) {
            return Ok(());
        }
        let mut status = self.status.subscribe();
        let _ = status.wait_for(|it| *it != Participation::Confirming).await;
        drop(status);
        match self.retirement_reason() {
            Some(reason) => Err(io::Error::new(io::ErrorKind::NotConnected, reason)),
            None => self.request_confirmation(transport, peer, state_machine).await,
        }
    }

    /// Returns whether this replica may exchange Raft messages with the peer.
    pub fn is_confirmed_by(&self, peer: u64) -> bool {
        *self.status.borrow() == Participation::Active && self.confirmed_by().contains(&peer)
    }

    async fn request_confirmation(
        &self,
        transport: &dyn RaftTransport,
        peer: &RaftPeer,
        state_machine: &StateMachine,
    ) -> io::Result<()> {
        if self.confirmed_by().contains(&peer.id) {
            return Ok(());
        }
        let cause = match self.announce_boot(transport, peer).await? {
            BootReply::Confirmed => {
                match sync_rejected_entries(transport, peer, state_machine).await? {
                    None => {
                        assert!(self.previous_boot().is_none(), "a confirmed boot is on disk");
                        self.confirmed_by().insert(peer.id);
                        return Ok(());
                    }
                    Some(reason) => reason,
                }
            }
            BootReply::Retired => {
                "the peer found earlier that this replica had lost entries".to_owned()
            }
            BootReply::Outdated { known } => format!(
                "the peer recorded start {} of this replica, which this disk lacks",
                known.number
            ),
            BootReply::LostEntry { index } => {
                format!("this replica acknowledged entry {index}, which is missing")
            }
        };
        let finding = format!(
            "is inconsistent with the others, possibly after a disk rollback (reported by replica {} on {}: \
             {cause})",
            peer.id, peer.host
        );
        Err(io::Error::new(io::ErrorKind::NotConnected, self.retire_because(&finding).await))
    }

    /// Announces this process's boot, after the previous one if no peer has confirmed that yet.
    async fn announce_boot(
        &self,
        transport: &dyn RaftTransport,
        peer: &RaftPeer,
    ) -> io::Result<BootReply> {
        let (boot, previous_boot) = (self.boot_info.boot, *self.previous_boot());
        if let Some(previous_boot) = previous_boot {
            let previous = BootInfo { boot: previous_boot, ..self.boot_info };
            match transport.confirm_boot(peer, previous, REQUEST_TIMEOUT).await? {
                BootReply::Confirmed => {}
                // A concurrent announcement of this process's boot has overtaken this one.
                BootReply::Outdated { known } if known == boot => {}
                rejection => return Ok(rejection),
            }
            let advanced = self.update(BootsUpdate::Advance(boot)).await;
            if advanced.map_err(io::Error::other)? != BootReply::Confirmed {
                return Err(io::Error::new(io::ErrorKind::NotConnected, "this replica is retired"));
            }
            *self.previous_boot() = None;
        }
        // A leader of an earlier release takes a late duplicate for a loss of the entries acknowledged since.
        if self.confirmed_by().contains(&peer.id) {
            return Ok(BootReply::Confirmed);
        }
        transport.confirm_boot(peer, self.boot_info, REQUEST_TIMEOUT).await
    }

    /// Asks all other voters to confirm this boot at startup, so that a rollback is detected before a quorum relies on
    /// this replica. Voters that do not respond are asked again when Raft first contacts them.
    pub async fn confirm_with_voters(
        &self,
        env: &Env,
        transport: &dyn RaftTransport,
        voters: &[RaftPeer],
        state_machine: &StateMachine,
    ) {
        let confirm = |peer| async move {
            while self.request_confirmation(transport, peer, state_machine).await.is_err()
                && self.retirement_reason().is_none()
            {
                env.sleep(RETRY_INTERVAL).await;
            }
        };
        let all = join_all(voters.iter().map(confirm));
        select(pin!(all), env.sleep(CONFIRM_ALL_TIMEOUT)).await;
        self.status.send_if_modified(|status| {
            let is_confirming = *status == Participation::Confirming;
            if is_confirming {
                *status = Participation::Active;
            }
            is_confirming
        });
    }

    /// Handles a peer's boot announcement. The boot is confirmed only after it has been persisted.
    pub async fn handle_announcement(
        &self,
        from: u64,
        boot: Boot,
        members: BTreeSet<u64>,
        lost_entry: Option<u64>,
    ) -> Result<BootReply, RaftRejection> {
        self.update(BootsUpdate::Announcement { from, boot, members, lost_entry }).await
    }

    async fn update(&self, update: BootsUpdate) -> Result<BootReply, RaftRejection> {
        let (done, reply) = oneshot::channel();
        // If the writer has exited, this replica has stopped.
        let _ = self.updates.send(PendingUpdate { update, done }).await;
        reply.await.unwrap_or(Err(RaftRejection::Stopped))
    }
}

fn retirement_message(finding: &str) -> String {
    format!(
        "this host's store {finding}; it has stopped participating and will rejoin as a new replica once a quorum \
         of the other control hosts admits it. If they cannot form one, run `kactor down && kactor recover \
         --keep-this-cluster` on the host with the newest data"
    )
}

/// Synchronizes with a peer the log entries that an administrator has rejected (`rejected_entries.rs`). Returns the
/// reason if one side has already applied such an entry.
async fn sync_rejected_entries(
    transport: &dyn RaftTransport,
    peer: &RaftPeer,
    state_machine: &StateMachine,
) -> io::Result<Option<String>> {
    let to_wire = |it: &LogIdRecord| LogId { term: it.term, index: it.index };
    let ours = state_machine.rejected_entries.entries().iter().map(to_wire).collect();
    let conflict = |index: u64, location: &str| {
        Some(format!("entry {index} was rejected by an administrator but applied {location}"))
    };
    Ok(match transport.agree_on_rejected(peer, ours, REQUEST_TIMEOUT).await? {
        RejectedReply::Applied { entry } => conflict(entry.index, "on the peer"),
        RejectedReply::Agreed { entries } => {
            let to_record = |it: &LogId| LogIdRecord { term: it.term, index: it.index };
            let theirs = entries.iter().map(to_record).collect();
            match state_machine.adopt_rejected(&theirs).await {
                Ok(()) => None,
                Err(RejectError::AlreadyApplied(it)) => conflict(it.index, "on this replica"),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    })
}

/// The only writer of the `boots` file while Raft runs.
struct BootsWriter {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    local_id: u64,
    /// The record as it is on disk.
    record: BootsRecord,
    failure: DiskFailure,
}

impl BootsWriter {
    async fn run(mut self, mut queue: mpsc::Receiver<PendingUpdate>) {
        while let Some(PendingUpdate { update, done }) = queue.recv().await {
            let reply = match self.persist(update).await {
                Ok(reply) => Ok(reply),
                // Nothing is lost: the peer retries and is confirmed once there is space.
                Err(error) if error.is_disk_full() => Err(RaftRejection::Full),
                Err(error) => {
                    self.failure.report(&error);
                    return;
                }
            };
            let _ = done.send(reply);
        }
    }

    async fn persist(&mut self, update: BootsUpdate) -> Result<BootReply, DataDirError> {
        let mut record = self.record.clone();
        let reply = record.apply(self.local_id, update);
        if record != self.record {
            write_record(&self.disk, &self.path, MAGIC, &record).await?;
            self.record = record;
        }
        Ok(reply)
    }
}
