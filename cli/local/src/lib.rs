//! Local clusters: real hosts in namespaces of one machine, for root and for an ordinary user alike.
//!
//! The README describes the processes and why they are arranged in this way.

#![forbid(unsafe_code)]

mod cgroups;
mod change;
mod cluster;
mod dispatch;
mod keeper;
mod lifecycle;
mod network;
mod node;
mod node_root;
mod process;
mod proxy;
mod readiness;
mod registry;
mod requirements;
mod restarts;
mod saved;
mod shutdown;
pub mod spec;
mod step;
pub mod user_namespace;

pub use cgroups::nodes_get_cgroup_v2;
pub use change::SpecChange;
pub use cluster::{ClusterStore, LocalCluster, LocalNode, NodeState};
pub use dispatch::step_main;
pub use lifecycle::ClusterLock;
pub use process::has_exited_within;
pub use proxy::PROXY_NAME;
pub use readiness::{PodNetwork, StartEvent, StartOptions, WhenMissing, add_standard_class};
pub use requirements::check_requirements;
pub use saved::SavedState;
pub use step::STEP_COMMAND;
