//! Tests of sled as kactor uses it: several stores in one process, and crashes at every step of a checkpoint.

mod concurrent_stores;
mod crashes;
mod failed_sync;
mod full_disk;
mod repair;
mod version_file;
mod workload;
