//! The agent's state between its periodic checks.

use std::time::Duration;

use kactor_interfaces::NetworkSetupError;
use kactor_runtime::prelude::SpawnHandle;

use crate::eviction::pressure::PressureTracker;
use crate::images::image_gc::ImageRecords;
use crate::node::static_pods::StaticPods;
use crate::shutdown::periods::ShutdownEffect;

#[derive(Debug, Default)]
pub struct Housekeeping {
    pub pressure: PressureTracker,
    pub images: ImageRecords,
    pub static_pods: StaticPods,
    /// The cleanup after pods that are gone, while it runs or waits for its retry.
    pub sweep: Option<SpawnHandle>,
    /// The result of configuring the pod network with the node's pod CIDR.
    pub network_setup: Option<Result<(), NetworkSetupError>>,
    /// Since when a protection has been missing.
    pub unprotected_since: Option<Duration>,
    /// The last damage in the image store, and when it was found.
    pub image_damage: Option<(String, Duration)>,
    /// Until when new pods wait for the pods of an offline start to be confirmed or removed.
    pub delay_admission_until: Duration,
    /// Set if the host is shutting down. Never reset, because this process exits when the host shuts down.
    pub shutdown: Option<ShutdownEffect>,
}
