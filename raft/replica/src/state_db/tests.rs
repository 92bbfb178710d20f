//! Tests of the state machine database on a real disk: crashes, damaged files, and those of earlier releases.

mod checkpoint_file;
mod crashes;
mod generations;
mod sled_import;
mod version_file;
mod workload;
