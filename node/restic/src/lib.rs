//! Backs up and restores the content of volumes in restic's repository format. See the README for the design.

#![forbid(unsafe_code)]

mod backend;
mod backup;
mod btrfs;
mod capture;
mod cipher;
mod clock;
mod content;
mod directory;
mod error;
mod lock;
mod node;
mod prune;
mod repository;
mod restore;
mod run;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod verify;
mod walk;

pub use capture::remove_scratch;
pub use directory::DirectoryStore;
pub use kactor_volume_model::backup::*;
pub use run::{RepositoryAccess, run};
pub use store::{Store, StoredFile};
