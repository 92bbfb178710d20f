//! Cluster membership: host records, join tokens and the choice of Raft voters.
//!
//! `join_policy` and `membership_policy` are pure functions, `records` stores their data, and the actors do the IO. A
//! host's permissions follow only from its record, never from what it claims.

#![forbid(unsafe_code)]

pub mod announce_actor;
mod failure_reports;
pub mod failure_reports_actor;
pub mod host;
pub mod hosts_actor;
pub mod join;
pub mod join_policy;
pub mod maintenance;
pub mod membership_actor;
pub mod membership_policy;
pub mod old_cluster;
pub mod origin;
pub mod records;
pub mod rejoin;
pub mod rejoin_actor;
pub mod role_actor;
pub mod role_policy;
pub mod split_brain;
pub mod token;
pub mod unreadable;

#[cfg(test)]
mod formats;
