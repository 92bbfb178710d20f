//! The Docker runtime driver: runs pods as containers of a local Docker Engine, using bollard.
//!
//! A pod's sandbox is a pause container that owns its namespaces, and the agent configures its network namespace. All
//! pod state is stored in container labels, so a new agent recovers it from dockerd. dockerd stores the containers'
//! output, and `logs` copies it entry by entry to the CRI log files.

#![forbid(unsafe_code)]

mod config;
mod driver;
mod engine;
mod frames;
mod images;
mod labels;
mod log_entries;
mod logs;
mod oom_group;
mod pause;
mod raw_streams;
mod remove;
mod sessions;
mod status;

pub use driver::{DockerConfig, DockerDriver, PauseProgram};
pub use engine::{DockerEngine, socket_path};
pub use pause::pause_main;
pub use remove::purge_node;
