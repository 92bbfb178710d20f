//! The store's status report, for `kactor inspect store`, `kactor raft` and `kactor status`.
//!
//! It contains only numbers and resource names, never keys or bodies. All values are maintained incrementally, so its
//! cost does not depend on the store's size.
//!
//! Several JSON keys, such as `reign` and `trouble`, differ from their field names because the released `-o json`
//! output must not change.

use kactor_state::ClusterState;
use kactor_store::{LogStatus, SnapshotTransfer, Store, TransferDirection, WriteState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The store's status.
///
/// Missing fields take their defaults, so that reports of other kactor versions can be read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StoreReport {
    pub replica: u64,
    pub leader: Option<u64>,
    #[serde(rename = "leads")]
    pub is_leader: bool,
    pub term: u64,
    /// The fencing token that each new leader increments.
    #[serde(rename = "reign")]
    pub leader_epoch: u64,
    /// The restore epoch, which increases with every restore or recovery.
    #[serde(rename = "epoch")]
    pub restore_epoch: u64,
    pub revision: u64,
    pub compacted: u64,
    pub feature_level: u32,
    pub log: LogReport,
    pub journal: JournalReport,
    pub checkpoint: CheckpointReport,
    pub state: StateReport,
    pub watchers: usize,
    pub proposals_waiting: usize,
    /// Whether writes are accepted (`open`), only forwarded to the leader, refused or stopped.
    #[serde(rename = "writes")]
    pub write_status: String,
    pub transfers: Vec<TransferReport>,
    #[serde(rename = "stopped_at")]
    pub apply_failure: Option<ApplyFailureReport>,
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
}

/// Indexes in the Raft log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LogReport {
    /// A follower that lacks an earlier entry needs a snapshot.
    pub first: u64,
    /// The entries before this one are in sled.
    pub first_in_journal: u64,
    /// Their size, compressed.
    pub sled_bytes: u64,
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JournalReport {
    pub bytes: u64,
    pub segments: u64,
    pub syncs: u64,
    pub sync_us: SyncReport,
}

/// Durations of syncs, in microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SyncReport {
    pub last: u64,
    pub p50: u64,
    pub p99: u64,
    pub max: u64,
    /// The number of syncs that the percentiles cover.
    #[serde(rename = "of_last")]
    pub n_recent: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CheckpointReport {
    pub index: Option<u64>,
    pub age_ms: Option<u64>,
    pub pending_bytes: u64,
    pub disk_bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StateReport {
    pub objects: u64,
    pub live_bytes: u64,
    #[serde(rename = "past_bytes")]
    pub history_bytes: u64,
    pub checksum: String,
    #[serde(rename = "kinds")]
    pub resources: Vec<ResourceReport>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ResourceReport {
    #[serde(rename = "kind")]
    pub resource: String,
    pub objects: u64,
    pub bytes: u64,
    pub checksum: String,
}

/// A snapshot transfer in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TransferReport {
    /// `to` if this replica sends the snapshot to `host`, or `from` if it receives the snapshot from `host`.
    pub direction: String,
    pub replica: u64,
    pub host: String,
    pub bytes: u64,
    pub bytes_total: Option<u64>,
    pub age_ms: u64,
}

impl TransferReport {
    pub fn is_outgoing(&self) -> bool {
        self.direction == "to"
    }
}

/// The log entry that could not be applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ApplyFailureReport {
    pub index: u64,
    pub cause: String,
}

/// Returns the store's current status.
pub fn build_report(store: &Store) -> StoreReport {
    let log = store.status();
    let leadership = store.leadership().current();
    let state = store.shared_state().read();
    let checksum = state
        .checksums()
        .values()
        .fold(0_u64, |sum, it| sum.wrapping_add(it.hash_sum).rotate_left(1));
    StoreReport {
        replica: log.replica.0,
        leader: leadership.leader.map(|it| it.0),
        is_leader: leadership.local_epoch.is_some(),
        term: log.term,
        leader_epoch: state.leader_epoch().0,
        restore_epoch: state.restore_epoch(),
        revision: state.revision().0,
        compacted: state.compacted().0,
        feature_level: state.feature_level(),
        log: LogReport {
            first: log.retained.first_index,
            first_in_journal: log.retained.journal_index,
            sled_bytes: log.retained.archive_bytes,
            last: log.last_index,
            committed: log.committed_index,
            applied: log.applied_index,
        },
        journal: JournalReport {
            bytes: log.journal_bytes,
            segments: log.journal_segments,
            syncs: log.n_syncs,
            sync_us: SyncReport {
                last: log.sync_us_last,
                p50: log.sync_latency.p50_us,
                p99: log.sync_latency.p99_us,
                max: log.sync_us_max,
                n_recent: log.sync_latency.n_recent,
            },
        },
        checkpoint: CheckpointReport {
            index: log.checkpoint.index,
            age_ms: log.checkpoint.age.map(|it| it.as_millis() as u64),
            pending_bytes: log.checkpoint.pending_bytes,
            disk_bytes: log.checkpoint.disk_bytes,
        },
        state: StateReport {
            objects: state.n_objects(),
            live_bytes: state.live_bytes(),
            history_bytes: state.history_bytes(),
            checksum: format!("{checksum:016x}"),
            resources: resource_stats(&state),
        },
        watchers: store.shared_state().n_watchers(),
        proposals_waiting: store.n_proposals(),
        write_status: write_status(&log).to_owned(),
        transfers: transfers(store),
        apply_failure: log
            .apply_failure
            .map(|it| ApplyFailureReport { index: it.index, cause: it.cause }),
        problem: log.problem,
    }
}

/// Returns the object count, size and checksum of each resource.
pub fn resource_stats(state: &ClusterState) -> Vec<ResourceReport> {
    let to_report = |(range, sum): (&String, &kactor_state::RangeChecksum)| ResourceReport {
        resource: resource_name(range),
        objects: sum.n_objects,
        bytes: state.range_bytes(range),
        checksum: format!("{:016x}", sum.hash_sum),
    };
    state.checksums().iter().map(to_report).collect()
}

/// Converts a key prefix to kubectl's resource name: `/apps/deployments/` becomes `deployments.apps`.
pub fn resource_name(range: &str) -> String {
    let mut parts = range.split('/').skip(1);
    let (group, resource) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    match group {
        "" => resource.to_owned(),
        group => format!("{resource}.{group}"),
    }
}

/// Returns the snapshot transfers in progress.
fn transfers(store: &Store) -> Vec<TransferReport> {
    let to_report = |it: SnapshotTransfer| TransferReport {
        direction: match it.direction {
            TransferDirection::Outgoing => "to".to_owned(),
            TransferDirection::Incoming => "from".to_owned(),
        },
        replica: it.replica.0,
        host: it.host,
        bytes: it.bytes,
        bytes_total: it.bytes_total,
        age_ms: it.age.as_millis() as u64,
    };
    store.transfers().into_iter().map(to_report).collect()
}

/// Describes how this host handles writes. A follower with a full disk can still forward them to the leader.
fn write_status(log: &LogStatus) -> &'static str {
    let is_follower = log.leader.is_some_and(|it| it != log.replica);
    match (&log.apply_failure, log.write_state) {
        (None, WriteState::Open) => "open",
        (None, WriteState::Full { .. }) if is_follower => {
            "by way of the leader: the disk is almost full"
        }
        (None, WriteState::Full { .. }) => "refused: the disk is almost full",
        _ => "stopped",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_names_match_kubectl() {
        assert_eq!(resource_name("//pods/"), "pods");
        assert_eq!(resource_name("/apps/deployments/"), "deployments.apps");
    }
}
