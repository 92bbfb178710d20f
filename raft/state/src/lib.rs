//! The replicated MVCC state machine. It is pure: no async, no clock, no knowledge of Kubernetes.
//!
//! `ClusterState::apply(index, Command) -> ApplyResult` is total and deterministic: replicas that applied the same
//! commands are equal, and no command causes a panic. Snapshot formats and their migrations are in `snapshot.rs`.

#![forbid(unsafe_code)]

mod body_copy;
mod body_file;
mod checksum;
mod command;
mod compaction;
mod derived;
mod entries;
mod object;
mod packed;
mod record;
mod scan;
mod snapshot;
mod state;
mod transaction;

pub use body_copy::BodyCopy;
pub use body_file::{BodyFile, DamageFlag};
pub use checksum::{ObjectChecksum, ObjectMismatch, RangeChecksum, first_mismatch};
pub use command::{
    ApplyResult, Change, Command, CommandOutcome, FEATURE_LEVEL_MAX, LEVEL_0_3, LEVEL_0_4,
    LEVEL_ROTATED_KEYS,
};
pub use compaction::{CompactionPolicy, EXPIRY_BATCH_LEN_MAX};
pub use derived::DerivedData;
pub use object::{DamagedBodyError, StoredObject, parse_counter};
pub use record::{MetaRecord, StateLoader, StateRecordError, VersionRecord};
pub use scan::ScanPage;
pub use snapshot::{
    CHUNK_BYTES, SNAPSHOT_FORMAT, SnapshotError, SnapshotReader, SnapshotWriter, decode_snapshot,
};
pub use state::{ClusterState, CompactedError, Page, RESTORE_REVISION_JUMP};
