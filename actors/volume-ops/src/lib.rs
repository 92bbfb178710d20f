//! The control plane's part in moving, cloning, backing up and restoring local volumes.

#![forbid(unsafe_code)]

pub mod backups;
pub mod hook_annotations;
pub mod messages;
pub mod records;
pub mod recovery_marker;
pub mod report;
pub mod settings;
pub mod transfers;
