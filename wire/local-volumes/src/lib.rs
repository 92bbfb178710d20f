//! What hosts, the control plane and the commands must agree on about the data of local volumes. It does no I/O.

#![forbid(unsafe_code)]

pub mod backup;
pub mod choice;
pub mod commands;
pub mod disk_marker;
pub mod failover;
pub mod identity;
pub mod mount;
pub mod records;
pub mod report;
pub mod requests;
pub mod standby;
pub mod survey;
pub mod tags;
pub mod transfer;
pub mod trash;
