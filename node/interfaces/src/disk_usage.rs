//! The disk usage of a pod, which the agent measures for the kubelet API.

use std::collections::BTreeMap;

use async_trait::async_trait;
use kactor_csi::PodVolumeStats;
use kactor_pod::spec::Pod;
use kactor_protocol::Timestamp;

/// What to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskUsageScope {
    /// Only PVCs, which needs no walk of a directory tree.
    Claims,
    All,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodDiskUsage {
    pub measured_at: Timestamp,
    /// By container name.
    pub containers: BTreeMap<String, ContainerDiskUsage>,
    /// The volumes that no CSI driver reports.
    pub volumes: Vec<PodVolumeStats>,
    /// What counts against the pod's `ephemeral-storage` limit.
    pub ephemeral_bytes: u64,
}

/// A value that could not be measured is `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContainerDiskUsage {
    pub writable_layer_bytes: Option<u64>,
    pub log_bytes: u64,
}

impl ContainerDiskUsage {
    pub fn total_bytes(self) -> u64 {
        self.writable_layer_bytes.unwrap_or(0).saturating_add(self.log_bytes)
    }
}

#[async_trait]
pub trait DiskUsageProvider: Send + Sync {
    /// May take as long as `du`.
    async fn measure(&self, pod: &Pod, scope: DiskUsageScope) -> PodDiskUsage;
}
