//! A container's lifecycle hooks, and stopping it.

use std::sync::Arc;

use kactor_drivers::driver::Driver;
use kactor_interfaces::{PodMetrics, Prober};
use kactor_runtime::env::Env;

use crate::node::host_addresses::HostAddresses;

pub(crate) mod hooks;
pub mod stop;

/// The dependencies for running hooks and stopping containers.
pub struct LifecycleContext {
    pub env: Env,
    pub metrics: Arc<PodMetrics>,
    pub driver: Arc<dyn Driver>,
    pub prober: Arc<dyn Prober>,
    pub addresses: HostAddresses,
}
