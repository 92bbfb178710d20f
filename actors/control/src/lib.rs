//! Wires up the control plane components that run on top of a host's API server, and starts them in order.
//!
//! The binary and the simulator share this code; they differ only in the layers below (`Env`, the log, the transport)
//! and in how the API is served. Nothing that acts on the cluster starts before [`bootstrap`] completes, because
//! controllers, the scheduler and nodes would be denied by missing RBAC roles and back off.

#![forbid(unsafe_code)]

pub mod api_address;
pub mod cidrs;
mod control_plane;
mod csr_signer;
pub mod disabled_components;
mod endpoints;
mod host_monitor;
mod host_monitor_actor;
mod host_tasks;
mod hosts;
mod identity_lease;
pub mod ingress_polls;
pub mod load_balancer_pool;
pub mod manifest_sync;
mod quorum;
mod released_load_balancers;
mod returning_hosts;
mod role_label;
pub mod shared_settings;
pub mod status;
pub mod what_if;

pub use control_plane::{ControlPlane, ControlPlaneSettings, Failover, start_streams_actor};
pub use csr_signer::csr_signer_for;
pub use endpoints::{ApiEndpoints, bootstrap, publish_endpoints};
pub use host_monitor::{LinkActivity, ProbeOutcome};
pub use host_monitor_actor::HostNetwork;
pub use host_tasks::HostTasks;
pub use hosts::{HostActorsConfig, directory_entries, start_hosts};
pub use quorum::QuorumProbe;
