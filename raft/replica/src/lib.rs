//! A Raft replica: the openraft integration, journal (WAL), checkpoints and snapshots.
//!
//! This is the only crate that uses openraft and sled. Writes are acknowledged once they are in the journal
//! (`journal.rs`, on `Env`'s disk). The state machine is checkpointed (`state_db.rs`) off the write path.
//! Older entries move to sled (`archive.rs`), for followers that lag behind.
//! Entries are applied to the `SharedState` of `kactor-store`, and higher layers only see a `kactor_store::Store`.

mod append_batch;
mod append_pipeline;
pub mod archive;
mod boots;
mod burst_compaction;
mod checksum_requests;
mod chunk_pacing;
mod commit_delay;
mod consistency_check;
mod convert;
mod core_exit;
pub mod data_dir;
mod disk_failure;
mod disk_reserve;
mod disk_space;
mod follower_health;
mod forward;
mod forward_batch;
mod forward_batcher;
mod forwarding_hosts;
mod idle_ticks;
mod installed_snapshot;
pub mod journal;
mod journal_end;
mod journal_reserve;
mod journal_writer;
mod leader_lease;
mod log_store;
mod membership;
mod message_transport;
mod network;
mod only_voter;
mod open;
mod page_cache;
mod peer_problems;
pub mod raft_actor;
mod raft_log;
mod raft_types;
mod raft_watch;
mod read_quorum;
pub mod record;
pub mod recovery;
pub mod rejected_entries;
mod replica;
mod report;
mod resend;
mod retention;
mod rollback_detector;
mod rpc_handler;
mod sled_garbage;
pub mod snapshot_file;
mod snapshot_receiver;
mod snapshot_sender;
mod snapshot_source;
mod stalled;
pub mod state_db;
mod state_machine;
mod storage_check;
mod storage_damage;
pub mod store_actor;
mod transfers;
mod transport;
mod voter_rollback;

pub use boots::BootsRecord;
pub use consistency_check::{CompareError, ConsistencyReport};
pub use installed_snapshot::InstalledSnapshotRecord;
pub use message_transport::MessageTransport;
pub use raft_types::{TypeConfig, Vote};
pub use replica::{BootstrapMode, Replica, ReplicaConfig, ReplicaStartError};
pub use report::{
    ApplyFailureReport, CheckpointReport, JournalReport, LogReport, ResourceReport, StateReport,
    StoreReport, SyncReport, TransferReport, build_report, resource_name, resource_stats,
};
pub use state_machine::{CHECKPOINT_BYTES, SnapshotBody, SnapshotMeta};
pub use transport::{BootInfo, NoPeers, RaftPeer, RaftTransport, SnapshotChunks};
pub use voter_rollback::VoterRollbackRecord;

/// The default log filter: warnings from everything except openraft, which warns about normal conditions. openraft's
/// `Raft` handle even logs an error when requests are in flight at shutdown, so that module is silenced. If the Raft
/// core exits unexpectedly, the replica logs the exit and its cause itself.
pub const LOG_FILTER: &str = "warn,openraft=error,openraft::raft::raft_inner=off";
