//! A kactor host as a library: its data directory, joining a cluster, and starting a control host or a worker.
//!
//! `control` and `worker` create and connect all components of a host. README.md shows the layers below them.

#![forbid(unsafe_code)]

pub mod access;
mod actor_problems;
mod ca_sync;
mod ca_sync_actor;
pub mod config;
pub mod control;
mod file_monitor;
pub mod host_facts;
pub mod images;
pub mod imported_settings;
pub mod join;
pub mod logging;
pub mod network;
pub mod node;
mod peers;
pub mod rejoin;
pub mod release;
pub mod replica;
pub mod systemd;
#[cfg(debug_assertions)]
mod test_hooks;
pub mod upgrade;
pub mod worker;
