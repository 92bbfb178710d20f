//! Scheduled snapshots: when they are saved, how they are encrypted, where they go and how long they are kept.
//!
//! When a snapshot is due (`schedule.rs`), `scheduler.rs` writes it to a local directory (`writer.rs`), optionally
//! encrypted in the `age` file format (`age.rs`), and uploads it to S3 if configured (`s3.rs`). It also deletes old
//! snapshots, which it selects by file name (`names.rs`) and by whether they were read back
//! (`uploads.rs`), and records the successful run (`last_success.rs`).

#![forbid(unsafe_code)]

pub mod age;
pub mod backup_dir;
pub mod cluster_settings;
mod digest;
pub mod encode;
pub mod host_storage;
pub mod last_success;
pub mod listing;
mod names;
pub mod s3;
pub mod schedule;
pub mod scheduler;
pub mod settings;
pub mod storage;
#[cfg(debug_assertions)]
mod test_hooks;
pub mod trial;
pub mod uploads;
pub mod writer;
