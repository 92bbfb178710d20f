//! Detects that this replica's disk was rolled back, before the replica votes again, by comparing a boot counter with
//! the value that other replicas have stored.
//!
//! A replica that lost its vote may vote twice in one term, and one that lost entries may help elect a leader that
//! lacks acknowledged writes. So every start of the process, called a boot, increments a counter on disk before Raft
//! starts, and two replicas exchange no Raft messages until the peer has confirmed and persisted this boot. This needs
//! no leader. A peer that has stored a later boot reports the rollback. This replica is then retired: it stops
//! participating, and its host rejoins as a new replica (`kactor_cluster::rejoin_actor`).
//!
//! A rollback to a point after the last process start does not affect the counter; the leader detects it, because the
//! leader tracks which entries this replica acknowledged. A rollback cannot be detected if no responding peer has a
//! record of this replica, so at startup all other voters are queried briefly, not just a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{join_all, select};
use kactor_protocol::ErrorChain;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::{Boot, BootReply, LogId, RaftRejection, RaftVote, RejectedReply};
use kactor_runtime::env::{Disk, Env, Executor};
use kactor_runtime::watch;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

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
/// Maximum number of peers whose boots are stored. Above it, only current members are retained.
const PEER_BOOTS_MAX: usize = 64;
/// Maximum number of announcements waiting to be persisted.
const QUEUE_LEN: usize = 16;

/// The contents of the `boots` file. Its encoding is persisted and must stay compatible (`tests/golden`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootsRecord {
    /// The number of times that this replica has started.
    pub boot_count: u64,
    /// The last boot announced by each peer.
    pub peer_boots: BTreeMap<u64, Boot>,
}

/// Whether this replica participates in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Participation {
    /// Waiting for the other voters to confirm this boot.
    Confirming,
    Active,
    /// Permanently excluded, with the reason.
    Retired(String),
}

/// A peer's boot announcement, waiting to be persisted.
struct BootAnnouncement {
    from: u64,
    boot: Boot,
    members: BTreeSet<u64>,
    done: oneshot::Sender<Result<BootReply, RaftRejection>>,
}

pub(crate) struct RollbackDetector {
    boot_info: BootInfo,
    confirmed_by: Mutex<BTreeSet<u64>>,
    status: watch::Sender<Participation>,
    announcements: mpsc::Sender<BootAnnouncement>,
}

impl RollbackDetector {
    /// Durably increments the boot counter. Call it before Raft starts, on an executor that may block. `vote` and
    /// `last_log_id` are the values found on disk.
    pub async fn start(
        env: &Env,
        dir: &Path,
        (vote, last_log_id): (Option<VoteRecord>, Option<LogIdRecord>),
        failure: DiskFailure,
    ) -> Result<Arc<Self>, DataDirError> {
        let path = dir.join("boots");
        let mut record = match read_record(env.disk.as_ref(), &path, MAGIC) {
            Ok(record) => record.unwrap_or_default(),
            Err(error @ DataDirError::Corrupt { .. }) => {
                // Restart from zero. If peers have stored a later boot, this replica is replaced as after any data
                // loss.
                tracing::error!(%error, "the boot counter is corrupt; resetting it");
                BootsRecord::default()
            }
            Err(error) => return Err(error),
        };
        record.boot_count += 1;
        write_record(&env.disk, &path, MAGIC, &record).await?;
        let boot_info = BootInfo {
            boot: Boot { number: record.boot_count, nonce: env.random_u64() },
            vote: vote.map(|it| RaftVote {
                term: it.term,
                voted_for: ReplicaId(it.voted_for),
                committed: it.committed,
            }),
            last: last_log_id.map(|it| LogId { term: it.term, index: it.index }),
        };
        let (announcements, queue) = mpsc::channel(QUEUE_LEN);
        let writer = BootsWriter { disk: env.disk.clone(), path, record, failure };
        env.spawn(Executor::Journal, writer.run(queue));
        let (confirmed_by, status) =
            (Mutex::default(), watch::Sender::new(Participation::Confirming));
        Ok(Arc::new(Self { boot_info, confirmed_by, status, announcements }))
    }

    fn confirmed_by(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.confirmed_by.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the reason that this replica was retired, if it was.
    pub fn retirement_reason(&self) -> Option<String> {
        match &*self.status.borrow() {
            Participation::Retired(reason) => Some(reason.clone()),
            Participation::Confirming | Participation::Active => None,
        }
    }

    /// Retires this replica because its own disk shows that it lost data.
    pub fn retire(&self, error: &JournalError) {
        tracing::error!(error = %ErrorChain(error), "this replica lost data and will be replaced");
        self.status.send_replace(Participation::Retired(format!(
            "this host's store lost data ({error}); it has stopped participating and will rejoin as a new \
                 replica once a quorum of the other control hosts admits it"
        )));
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
        let reason = match transport.confirm_boot(peer, self.boot_info, REQUEST_TIMEOUT).await? {
            BootReply::Confirmed => {
                match sync_rejected_entries(transport, peer, state_machine).await? {
                    None => {
                        self.confirmed_by().insert(peer.id);
                        return Ok(());
                    }
                    Some(reason) => reason,
                }
            }
            BootReply::Outdated { known } => format!(
                "the peer recorded this replica's start count as {}, but this disk has {}",
                known.number, self.boot_info.boot.number
            ),
            BootReply::LostEntry { index } => {
                format!("this replica acknowledged entry {index}, which is missing")
            }
        };
        let reason = format!(
            "this host's store is inconsistent with the others, possibly after a disk rollback (reported \
                 by replica {} on {}: {reason}); it has stopped participating and will rejoin as a new replica \
                 once a quorum of the other control hosts admits it",
            peer.id, peer.host
        );
        self.status.send_if_modified(|status| {
            let is_new = !matches!(status, Participation::Retired(_));
            if is_new {
                tracing::error!("{reason}");
                *status = Participation::Retired(reason.clone());
            }
            is_new
        });
        Err(io::Error::new(io::ErrorKind::NotConnected, reason))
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
    ) -> Result<BootReply, RaftRejection> {
        let (done, reply) = oneshot::channel();
        // If the writer has exited, this replica has stopped.
        let _ = self.announcements.send(BootAnnouncement { from, boot, members, done }).await;
        reply.await.unwrap_or(Err(RaftRejection::Stopped))
    }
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
    /// The record as it is on disk.
    record: BootsRecord,
    failure: DiskFailure,
}

impl BootsWriter {
    async fn run(mut self, mut queue: mpsc::Receiver<BootAnnouncement>) {
        while let Some(BootAnnouncement { from, boot, members, done }) = queue.recv().await {
            let reply = match self.record_boot(from, boot, &members).await {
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

    async fn record_boot(
        &mut self,
        from: u64,
        boot: Boot,
        members: &BTreeSet<u64>,
    ) -> Result<BootReply, DataDirError> {
        let recorded_boot = self.record.peer_boots.get(&from).copied();
        let reply = check_boot(recorded_boot, boot);
        if reply == BootReply::Confirmed && recorded_boot != Some(boot) {
            let mut record = self.record.clone();
            record.peer_boots.insert(from, boot);
            if record.peer_boots.len() > PEER_BOOTS_MAX {
                record.peer_boots.retain(|id, _| *id == from || members.contains(id));
            }
            write_record(&self.disk, &self.path, MAGIC, &record).await?;
            self.record = record;
        }
        Ok(reply)
    }
}

/// Checks that a replica announcing `boot` has not been rolled back since it announced `recorded_boot`.
fn check_boot(recorded_boot: Option<Boot>, boot: Boot) -> BootReply {
    match recorded_boot {
        Some(recorded_boot) if recorded_boot != boot && recorded_boot.number >= boot.number => {
            BootReply::Outdated { known: recorded_boot }
        }
        _ => BootReply::Confirmed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_earlier_boot_and_cloned_disk() {
        let boot = |number, nonce| Boot { number, nonce };
        let known = Some(boot(5, 7));
        assert_eq!(check_boot(None, boot(1, 1)), BootReply::Confirmed);
        assert_eq!(check_boot(known, boot(5, 7)), BootReply::Confirmed, "a repeated announcement");
        assert_eq!(check_boot(known, boot(6, 1)), BootReply::Confirmed);
        for earlier in [boot(4, 7), boot(5, 8)] {
            assert_eq!(check_boot(known, earlier), BootReply::Outdated { known: boot(5, 7) });
        }
    }
}
