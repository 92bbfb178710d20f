//! A node's devices, as in the kubelet: extended resources from device plugins, and ResourceClaims that DRA drivers
//! prepare.
//!
//! `device_manager` watches device plugins and allocates their devices to containers. `dra_manager` calls DRA drivers
//! to prepare the claims that the scheduler allocated. Both checkpoint which devices each pod has, so that the
//! allocations survive a restart (`state`). The agent handles the API objects and applies a container's
//! `ContainerRunOptions`. `pod_resources` serves the PodResources API. `health_monitor` streams device health from
//! DRA drivers.

#![forbid(unsafe_code)]

mod device_manager;
mod device_pool;
mod dra_manager;
mod error;
mod health;
mod health_monitor;
pub mod messages;
pub mod pod_resources;
mod run_options;
mod state;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::Env;

pub use device_manager::DevicePluginManager;
pub use device_pool::{DeviceCount, DeviceCounts};
pub use dra_manager::{AllocatedClaim, DraManager};
pub use error::{DevicePluginError, DeviceShortageError, DraError};
pub use health::{DeviceHealth, HealthByDevice, HealthStatus};
pub use run_options::ContainerRunOptions;
pub use state::ContainerDeviceRequest;

/// Timeouts for plugins.
#[derive(Debug, Clone, Copy)]
pub struct PluginTimeouts {
    /// Timeout for each call.
    pub call_timeout: Duration,
    /// How long a disconnected plugin's devices stay in the node's capacity (the kubelet's endpointStopGracePeriod).
    pub stop_grace_period: Duration,
}

impl Default for PluginTimeouts {
    fn default() -> Self {
        Self { call_timeout: Duration::from_secs(60), stop_grace_period: Duration::from_secs(300) }
    }
}

pub struct NodeDevices {
    pub device_plugins: Arc<DevicePluginManager>,
    pub claims: Arc<DraManager>,
    /// The equivalent of `/var/lib/kubelet`.
    pub kubelet_dir: PathBuf,
    /// The directory of the PodResources API socket.
    pod_resources_dir: PathBuf,
}

impl NodeDevices {
    /// Loads the state from `state_dir`, and watches for plugins under `root` (the equivalent of `/var/lib/kubelet`)
    /// for as long as the node runs.
    pub fn start(
        env: &Env,
        root: &Path,
        state_dir: &Path,
        timeouts: PluginTimeouts,
    ) -> io::Result<Self> {
        let device_plugins = DevicePluginManager::start(
            env,
            &root.join("device-plugins"),
            &state_dir.join("devices.json"),
            timeouts,
        )?;
        let claims = DraManager::start(
            env,
            &root.join("plugins_registry"),
            &state_dir.join("claims.json"),
            timeouts,
        )?;
        Ok(Self {
            device_plugins,
            claims,
            kubelet_dir: root.to_owned(),
            pod_resources_dir: root.join(pod_resources::DIRECTORY),
        })
    }
}
