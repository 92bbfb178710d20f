//! Tracks snapshot transfers to and from this replica: their progress, and the log entries that they need.
//!
//! A follower that receives a snapshot also needs all later entries; otherwise it would need another snapshot, and
//! might never catch up. So the log retains those entries until the follower has caught up, as long as they take no
//! more journal space than the snapshot's size.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::ids::ReplicaId;
use kactor_runtime::env::{Disk, Env};
use kactor_store::{SnapshotTransfer, TransferDirection};
use parking_lot::{Mutex, MutexGuard};

use crate::transport::RaftPeer;

/// A follower that is fewer entries behind than this has caught up.
const CAUGHT_UP_LAG: u64 = 64;
/// How long a follower may take to catch up after installing a snapshot.
const CATCH_UP_MAX: Duration = Duration::from_secs(120);
/// An incoming transfer is no longer listed after this long without a chunk.
const INCOMING_IDLE_MAX: Duration = Duration::from_secs(10);
/// Bounds on the journal space retained for a transfer, which otherwise equals the snapshot's size.
const RETAINED_BYTES_MIN: u64 = 64 << 20;
const RETAINED_BYTES_MAX: u64 = 1 << 30;
/// File name prefix of outgoing snapshots. They are useless after a restart.
pub(crate) const OUTGOING_PREFIX: &str = "to-";
/// File name prefix of incoming snapshots. They are resumed after a restart.
pub(crate) const INCOMING_PREFIX: &str = "from-";

pub(crate) struct TransferTracker {
    env: Env,
    dir: PathBuf,
    segment_bytes: u64,
    active: Mutex<ActiveTransfers>,
}

#[derive(Default)]
struct ActiveTransfers {
    /// Keyed by the receiving replica.
    outgoing: BTreeMap<u64, OutgoingTransfer>,
    incoming: Option<IncomingTransfer>,
}

struct OutgoingTransfer {
    host: String,
    /// The snapshot's last log index.
    last_index: u64,
    started_at: Duration,
    bytes: u64,
    bytes_total: Option<u64>,
    stage: TransferStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferStage {
    /// Checking whether the follower is reachable.
    Probing,
    Sending,
    /// The snapshot is installed, and the follower is catching up on later entries.
    CatchingUp {
        until: Duration,
    },
}

struct IncomingTransfer {
    from: u64,
    host: String,
    bytes: u64,
    started_at: Duration,
    last_chunk_at: Duration,
    /// Set if the snapshot is complete but needs this much free space to be installed.
    needed_bytes: Option<u64>,
}

/// The log entries that must be retained for snapshot transfers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetentionHold {
    /// Retain the entries after this index.
    pub after_index: u64,
    /// The hold applies only while the journal has at most this many sealed segments.
    pub segments_max: u64,
}

impl TransferTracker {
    /// `dir` is the replica's directory. Removes outgoing snapshot files left by an earlier process.
    pub fn new(env: &Env, dir: &Path, segment_bytes: u64) -> Arc<Self> {
        let dir = dir.join("transfers");
        remove_files(env.disk.as_ref(), &dir, |name| name.starts_with(OUTGOING_PREFIX));
        let active = Mutex::default();
        Arc::new(Self { env: env.clone(), dir, segment_bytes, active })
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The directory for snapshot files in transit.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn lock(&self) -> MutexGuard<'_, ActiveTransfers> {
        self.active.lock()
    }

    /// Starts tracking a transfer to `peer` of a snapshot that ends at `last_index`.
    pub fn start_outgoing(self: &Arc<Self>, peer: &RaftPeer, last_index: u64) -> TransferGuard {
        let outgoing = OutgoingTransfer {
            host: peer.host.clone(),
            last_index,
            started_at: self.env.monotonic(),
            bytes: 0,
            bytes_total: None,
            stage: TransferStage::Probing,
        };
        self.lock().outgoing.insert(peer.id, outgoing);
        TransferGuard { transfers: self.clone(), to: peer.id, is_installed: false }
    }

    /// Records that `bytes` of an incoming snapshot have been received.
    pub fn record_incoming(&self, from: u64, host: &str, bytes: u64) {
        let last_chunk_at = self.env.monotonic();
        let mut active = self.lock();
        let previous = active.incoming.take().filter(|it| it.from == from && it.bytes <= bytes);
        let started_at = previous.as_ref().map_or(last_chunk_at, |it| it.started_at);
        let needed_bytes = previous.and_then(|it| it.needed_bytes);
        let host = host.to_owned();
        active.incoming =
            Some(IncomingTransfer { from, host, bytes, started_at, last_chunk_at, needed_bytes });
    }

    /// Records that the received snapshot needs `free_bytes` of free space to be installed.
    pub fn set_needed_bytes(&self, free_bytes: u64) {
        if let Some(incoming) = &mut self.lock().incoming {
            incoming.needed_bytes = Some(free_bytes);
        }
    }

    /// Returns the free space needed to install the received snapshot.
    pub fn needed_bytes(&self) -> Option<u64> {
        self.lock().incoming.as_ref()?.needed_bytes
    }

    /// Stops tracking the incoming transfer, after it was installed or canceled.
    pub fn finish_incoming(&self) {
        self.lock().incoming = None;
    }

    pub fn is_sending(&self) -> bool {
        !self.lock().outgoing.is_empty()
    }

    /// Returns the entries that the log must retain. `matched` returns a follower's match index, and `last_index` is
    /// the log's last index.
    pub fn retention_hold(
        &self,
        matched: impl Fn(u64) -> Option<u64>,
        last_index: u64,
    ) -> Option<RetentionHold> {
        let now = self.env.monotonic();
        let mut active = self.lock();
        let outgoing = &mut active.outgoing;
        let is_caught_up =
            |id: &u64| matched(*id).is_some_and(|it| it + CAUGHT_UP_LAG > last_index);
        outgoing.retain(|id, it| match it.stage {
            TransferStage::Probing | TransferStage::Sending => true,
            TransferStage::CatchingUp { until } => now < until && !is_caught_up(id),
        });
        let covered_index =
            |(id, it): (&u64, &OutgoingTransfer)| it.last_index.max(matched(*id).unwrap_or(0));
        let after = outgoing.iter().map(covered_index).min()?;
        let bytes = outgoing.values().filter_map(|it| it.bytes_total).max().unwrap_or(0);
        let bytes = bytes.clamp(RETAINED_BYTES_MIN, RETAINED_BYTES_MAX);
        Some(RetentionHold { after_index: after, segments_max: bytes / self.segment_bytes.max(1) })
    }

    pub fn list(&self) -> Vec<SnapshotTransfer> {
        let now = self.env.monotonic();
        let active = self.lock();
        let outgoing = active.outgoing.iter().filter(|(_, it)| it.stage == TransferStage::Sending);
        let outgoing = outgoing.map(|(id, it)| SnapshotTransfer {
            direction: TransferDirection::Outgoing,
            replica: ReplicaId(*id),
            host: it.host.clone(),
            bytes: it.bytes,
            bytes_total: it.bytes_total,
            age: now.saturating_sub(it.started_at),
        });
        let is_active =
            |it: &&IncomingTransfer| now.saturating_sub(it.last_chunk_at) < INCOMING_IDLE_MAX;
        let incoming = active.incoming.as_ref().filter(is_active).map(|it| SnapshotTransfer {
            direction: TransferDirection::Incoming,
            replica: ReplicaId(it.from),
            host: it.host.clone(),
            bytes: it.bytes,
            bytes_total: None,
            age: now.saturating_sub(it.started_at),
        });
        outgoing.chain(incoming).collect()
    }
}

/// Tracks one outgoing transfer. Dropping it before the snapshot is installed releases its retention hold.
pub(crate) struct TransferGuard {
    transfers: Arc<TransferTracker>,
    to: u64,
    is_installed: bool,
}

impl TransferGuard {
    fn update(&self, update: impl FnOnce(&mut OutgoingTransfer)) {
        if let Some(outgoing) = self.transfers.lock().outgoing.get_mut(&self.to) {
            update(outgoing);
        }
    }

    /// Marks the start of sending, with the snapshot's size if known.
    pub fn start_sending(&self, bytes_total: Option<u64>) {
        self.update(|it| (it.bytes_total, it.stage) = (bytes_total, TransferStage::Sending));
    }

    pub fn set_progress(&self, bytes: u64) {
        self.update(|it| it.bytes = bytes);
    }

    pub fn mark_installed(mut self) {
        self.is_installed = true;
        let until = self.transfers.env.monotonic() + CATCH_UP_MAX;
        self.update(|it| it.stage = TransferStage::CatchingUp { until });
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        if !self.is_installed {
            self.transfers.lock().outgoing.remove(&self.to);
        }
    }
}

/// Removes matching files. Failures are harmless and are retried at the next start.
pub(crate) fn remove_files(disk: &dyn Disk, dir: &Path, should_remove: impl Fn(&str) -> bool) {
    for name in disk.list(dir).unwrap_or_default().iter().filter(|it| should_remove(it)) {
        let path = dir.join(name);
        if let Err(error) = disk.remove_file(&path) {
            tracing::debug!(%error, path = %path.display(), "failed to remove a snapshot transfer file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u64 = 16 << 20;

    fn transfers() -> (tempfile::TempDir, Arc<TransferTracker>) {
        let dir = tempfile::tempdir().unwrap();
        let transfers = TransferTracker::new(&Env::host(), dir.path(), SEGMENT_BYTES);
        (dir, transfers)
    }

    fn peer(id: u64) -> RaftPeer {
        RaftPeer { id, host: format!("h{id}"), cluster: "c".into(), from: 1 }
    }

    #[test]
    fn retains_entries_after_oldest_snapshot_in_transit() {
        let (_dir, transfers) = transfers();
        let no_progress = |_| None;
        assert_eq!(transfers.retention_hold(no_progress, 900), None);
        let (first, second) =
            (transfers.start_outgoing(&peer(2), 500), transfers.start_outgoing(&peer(3), 700));
        let segments_max = RETAINED_BYTES_MIN / SEGMENT_BYTES;
        assert_eq!(
            transfers.retention_hold(no_progress, 900),
            Some(RetentionHold { after_index: 500, segments_max })
        );
        second.start_sending(Some(40 * SEGMENT_BYTES));
        drop(first);
        let hold = RetentionHold { after_index: 700, segments_max: 40 };
        assert_eq!(
            transfers.retention_hold(no_progress, 900),
            Some(hold),
            "the limit is the snapshot's size"
        );
        second.mark_installed();
        let matched = |it| move |_| Some(it);
        let hold = RetentionHold { after_index: 750, ..hold };
        assert_eq!(
            transfers.retention_hold(matched(750), 900),
            Some(hold),
            "entries are retained until the follower has caught up"
        );
        assert_eq!(transfers.retention_hold(matched(890), 900), None);
        assert!(!transfers.is_sending());
    }

    #[test]
    fn restart_removes_outgoing_files_and_keeps_incoming() {
        let (dir, transfers) = transfers();
        std::fs::create_dir_all(transfers.dir()).unwrap();
        for name in ["to-3-9", "from-1-7"] {
            std::fs::write(transfers.dir().join(name), b"x").unwrap();
        }
        let transfers = TransferTracker::new(&Env::host(), dir.path(), SEGMENT_BYTES);
        let remaining = transfers.env().disk.list(transfers.dir()).unwrap();
        assert_eq!(remaining, ["from-1-7"]);
    }

    #[test]
    fn lists_transfers_only_while_in_progress() {
        let (_dir, transfers) = transfers();
        let guard = transfers.start_outgoing(&peer(3), 500);
        assert_eq!(transfers.list(), [], "not listed while probing");
        guard.start_sending(Some(100));
        guard.set_progress(40);
        transfers.record_incoming(2, "h2", 7);
        let list = transfers.list();
        let entries: Vec<_> =
            list.iter().map(|it| (it.direction, it.replica.0, it.bytes, it.bytes_total)).collect();
        assert_eq!(
            entries,
            [
                (TransferDirection::Outgoing, 3, 40, Some(100)),
                (TransferDirection::Incoming, 2, 7, None)
            ]
        );
        guard.mark_installed();
        transfers.finish_incoming();
        assert_eq!(transfers.list(), []);
    }
}
