//! Moves a cluster into and out of kactor.
//!
//! ```text
//! Source --read--> Inventory --rules--> Inventory, Plan, ClusterSettings --write--> data directory
//! ```

#![forbid(unsafe_code)]

mod bolt_file;
pub mod containerd;
pub mod destination;
mod dns_service;
pub mod export;
pub mod import;
pub mod inventory;
pub mod k3s;
pub mod k3s_config;
pub mod live;
mod local_path;
pub mod plan;
mod rules;
pub mod setting_files;
pub mod settings;
pub mod source;
pub mod workloads;
