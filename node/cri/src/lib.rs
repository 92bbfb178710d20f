//! The CRI runtime driver: runs pods in containerd or another local runtime that implements the Container Runtime
//! Interface.
//!
//! CRI does not cover some things that kactor manages (networking, PID limits, log rotation, stop signals). Since
//! everything is on one host, the driver handles these itself. All pod state is stored in sandbox and container
//! annotations, so a new agent recovers it from the runtime.

#![forbid(unsafe_code)]

mod api;
mod config;
mod driver;
mod images;
mod labels;
mod limits;
mod orphans;
mod pod_network;
mod relist;
mod remove;
mod runtime;
mod runtime_features;
mod sessions;
mod signal;
mod slices;
mod state_version;
mod status;
mod stream;
mod tmpfs;
mod user_namespace;

pub use driver::{CriConfig, CriDriver, recorded_socket};
pub use remove::purge_node;
pub use runtime::{CriImplementation, CriRuntime, ENDPOINT, socket_path};
