//! Backups of local volumes: when they are made, how long they are kept, and how they are restored.
//!
//! Each host does the work for its own volumes (`service.rs`), with its own settings (`config.rs`). What has happened
//! and what is still to do is in annotations of the PVs, so it survives the loss of a host. A node may
//! not read or write these itself, so it asks its control host (`actors/volume-ops`).
//!
//! ```text
//! schedule, `kactor volume backup`    --> backups.rs:  pre hooks, backup, post hooks, verification, retention
//! a `RestoreOrder` on a PV, from
//! `kactor volume restore` or from
//! `kactor snapshot restore`           --> restores.rs: fill a staging directory, stop the pods, swap
//! ```

#![forbid(unsafe_code)]

mod backups;
pub mod commands;
pub mod config;
pub mod engine;
pub mod freezer;
mod hooks;
pub mod requests;
mod restores;
mod scratch;
pub mod service;
mod unfinished;
mod volume_users;
