//! This crate's integration tests, in one binary.

mod cluster;
mod golden;
mod journal_crashes;
mod real_disk;
mod replica_crashes;
