//! Runs the real actors for local volumes against models of disks, a bucket and pods: in its own small cluster, and
//! in the whole clusters of `kactor-simulations` (`whole_cluster.rs`).

#![forbid(unsafe_code)]

mod agent;
mod bucket;
pub mod cluster;
mod commands;
pub mod control;
mod controllers;
mod disk;
mod fence;
pub mod file_tree;
mod final_check;
mod mirror;
pub mod model;
mod network;
mod oracles;
pub mod random;
mod restores;
pub mod run;
pub mod standby_sequence;
pub mod step;
mod transport;
pub mod truth;
pub mod whole_cluster;

#[cfg(test)]
mod tests;
