//! The control plane's part in moving, cloning, backing up and restoring local volumes.

#![forbid(unsafe_code)]

mod backup_check;
pub mod backups;
pub mod evidence;
pub mod failover;
#[cfg(test)]
mod fixture;
mod hook_annotations;
pub mod leader;
pub mod plan;
pub mod recovery_marker;
pub mod report;
pub mod selection;
pub mod settings;
pub mod standby;
pub mod survey;
