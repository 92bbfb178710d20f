//! Keeps the cluster's keys and CAs equal on all hosts, rotates them, and issues the hosts' certificates.

#![forbid(unsafe_code)]

pub mod ca_rotation;
pub mod ca_sync;
pub mod ca_sync_actor;
pub mod certificates;
pub mod key_proof;
pub mod key_rotation;
