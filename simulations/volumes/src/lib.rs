//! Runs the real actors for local volumes against models of disks, a bucket and pods. Only its own tests use it.

#![forbid(unsafe_code)]

mod agent;
mod bucket;
pub mod cluster;
mod commands;
pub mod control;
mod controllers;
mod disk;
pub mod file_tree;
mod final_check;
pub mod model;
mod network;
mod oracles;
pub mod random;
mod restores;
pub mod run;
pub mod step;
pub mod truth;

#[cfg(test)]
mod tests;
