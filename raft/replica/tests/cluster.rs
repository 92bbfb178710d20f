//! Tests of several replicas in one simulation: elections, replication, partitions, crashes and membership.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

mod archive;
mod batches;
mod catch_up;
mod compaction;
mod consistency_check;
mod feature_levels;
mod forwarding;
mod full_disk;
mod harness;
mod interceptor;
mod leadership;
mod membership;
mod pipelining;
mod rejected_entries;
mod replication;
mod rollback;
mod sender_identity;
mod snapshots;
