//! The `Store` handle (propose, read, watch) and an in-memory log that replaces openraft in tests.
//!
//! A `SharedState` holds the state machine, and a `Log` decides which commands are applied to it and in what order.
//! Readers take a short read lock and share bytes. Changes are routed by key, so they wake only the matching watchers.
//! The log is either openraft (`kactor-replica`) or `InMemoryLog`; both use the same apply code.

#![forbid(unsafe_code)]

mod hub;
mod in_memory_log;
mod key_index;
mod leadership;
mod log;
mod maintenance;
mod membership;
mod mirror;
mod reserve_priority;
mod resource_revisions;
mod shared_state;
mod store;
mod traces;
mod waiters;
mod watch;

pub use hub::WATCH_BUFFER_LEN_MAX;
pub use in_memory_log::InMemoryLog;
pub use kactor_state::{
    Change, ClusterState, Command, CommandOutcome, CompactedError, CompactionPolicy, DerivedData,
    LEVEL_0_3, LEVEL_0_4, Page, ScanPage, StoredObject, parse_counter,
};
pub use key_index::IndexFn;
pub use leadership::{Leadership, LeadershipState};
pub use log::{
    ApplyFailure, CheckpointStatus, Log, LogStatus, ReadError, RetainedLog, SnapshotTransfer,
    SyncLatency, TransferDirection, WriteState,
};
pub use maintenance::{run_maintenance_loop, start_maintenance};
pub use membership::{MemberProgress, MembershipControl, MembershipError, MembershipState};
pub use mirror::{MirrorEvent, MirrorWatch};
pub use reserve_priority::ReservePriority;
pub use shared_state::{ApplyObserver, SharedState};
pub use store::Store;
pub use watch::{Watch, WatchClosed, WatchItem};
