//! Eviction: of pods that exceed their own storage limits, and of pods on a node under pressure.

use std::sync::Arc;

use kactor_drivers::driver::Driver;
use kactor_interfaces::LocalVolumeOwner;
use kactor_runtime::env::Env;

use crate::logs::pod_logs::PodLogs;
use crate::volumes::backend::VolumeBackend;

pub mod eviction_resource;
pub(crate) mod pressure;
pub(crate) mod reclaim;
pub(crate) mod storage_eviction;
pub mod thresholds;

/// The dependencies for measuring pods and removing unused images.
pub(crate) struct EvictionContext {
    pub env: Env,
    pub driver: Arc<dyn Driver>,
    pub volumes: Arc<dyn VolumeBackend>,
    pub volume_owner: Option<Arc<dyn LocalVolumeOwner>>,
    pub logs: PodLogs,
}
