//! Backs up and restores the content of volumes in restic's repository format. See the README for the design.

#![forbid(unsafe_code)]

mod archive;
mod backend;
mod backup;
mod blobs;
mod btrfs;
mod capture;
mod cipher;
mod clock;
mod content;
mod directory;
mod error;
mod instant;
mod lock;
mod measure;
mod node;
mod pack;
mod parent;
mod prune;
mod repository;
mod restore;
mod resume;
mod run;
mod scan;
mod scratch;
mod session;
mod snapshot;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod verify;
mod walk;

pub use directory::{DirectoryStore, ReserveFn};
pub use instant::Caller;
pub use kactor_volume_model::backup::*;
pub use run::run;
pub use scratch::remove_scratch;
pub use session::RepositoryAccess;
pub use store::{Store, StoredFile};
