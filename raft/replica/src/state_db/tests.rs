//! Tests of the state machine database on a real disk: crashes, damaged files, and several stores in one process.

mod checkpoint_file;
mod concurrent_stores;
mod crashes;
mod full_disk;
mod sled_damage;
mod version_file;
mod workload;
