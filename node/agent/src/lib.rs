//! The node agent, kactor's kubelet: it registers the node and runs one actor per pod.
//!
//! The decisions about a pod are in `kactor-pod`, and the traits through which the agent reaches the control plane and
//! the network are in `kactor-interfaces`. The README shows how the modules depend on each other.

#![forbid(unsafe_code)]

pub mod action;
pub mod agent_actor;
mod api;
mod dependencies;
mod disk_usage;
mod eviction;
mod facts;
pub mod fuzz;
pub mod hollow;
mod images;
pub mod kubelet_config;
pub mod lifecycle;
mod logs;
mod node;
mod object_cache;
pub mod offline;
mod periodic;
pub mod pod_actions;
pub mod pod_actor;
mod prepare_error;
mod reference_fetcher;
mod resources;
pub mod session_client;
pub mod shutdown;
pub mod start;
pub mod start_limiter;
pub mod status_json;
mod streams;
mod token_cache;
mod volumes;

// The items that a binary or the simulator needs to configure and start a node.
pub use kactor_interfaces as ports;
pub use kactor_pod::{downward, pod_files};

pub use self::dependencies::AgentDependencies;
pub use self::eviction::{eviction_resource, thresholds};
pub use self::images::image_gc;
pub use self::node::node_config::NodeConfig;
pub use self::node::{cloud, host_addresses, node_object, node_options, stored_node};
pub use self::resources::{cpu_policy, qos_cgroups};
pub use self::streams::streams_actor;
pub use self::token_cache::TokenCache;
pub use self::volumes::backend::VolumeBackend;
pub use self::volumes::host_volumes;
