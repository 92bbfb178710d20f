//! This crate's integration tests, in one binary.

mod compaction;
mod feature_levels;
mod golden;
mod memory;
mod model;
