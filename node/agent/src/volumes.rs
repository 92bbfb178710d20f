//! A pod's volumes: from PVCs, CSI drivers and API objects to directories on the host.
//!
//! `setup` is the entry point. It resolves PVCs (`pvc`), mounts CSI volumes (`csi`), and has a `VolumeBackend` (defined
//! in `backend`, implemented in `host_volumes`) create the directories and files.

mod access_modes;
pub(crate) mod backend;
mod certificate_files;
pub(crate) mod csi;
pub(crate) mod csi_node_info;
pub(crate) mod env_files;
pub(crate) mod error;
pub mod host_volumes;
pub(crate) mod local_volume_quota;
pub(crate) mod local_volumes;
pub(crate) mod nested_mounts;
mod plugin_name;
pub(crate) mod pod_certificates;
pub(crate) mod pvc;
mod requests;
mod selinux;
pub(crate) mod setup;
pub(crate) mod sub_paths;
mod trust_bundles;

use std::sync::Arc;

use kactor_csi::PodVolumeStats;
use kactor_interfaces::{ControlPlaneClient, LocalVolumeOwner, PodMetrics, VolumeStatsProvider};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;

use crate::node::host_addresses::HostAddresses;
use crate::node::node_config::NodeConfig;
use crate::object_cache::ObjectCache;
use crate::reference_fetcher::ReferenceFetcher;
use crate::volumes::backend::VolumeBackend;
use crate::volumes::local_volume_quota::QuotaTracker;
use crate::volumes::local_volumes::ActiveReclaims;
use crate::volumes::pod_certificates::PodCertificates;

/// The dependencies for setting up, expanding and reclaiming volumes.
#[derive(Clone)]
pub(crate) struct VolumeContext {
    pub env: Env,
    pub metrics: Arc<PodMetrics>,
    pub control_plane: Arc<dyn ControlPlaneClient>,
    pub volumes: Arc<dyn VolumeBackend>,
    pub owner: Option<Arc<dyn LocalVolumeOwner>>,
    pub references: ReferenceFetcher,
    pub objects: Arc<ObjectCache>,
    pub certificates: Arc<PodCertificates>,
    pub config: Arc<NodeConfig>,
    pub addresses: HostAddresses,
    pub quotas: Arc<QuotaTracker>,
    pub reclaims: Arc<ActiveReclaims>,
    /// Used to record trace events for `kactor why`. Set once the node has started.
    pub system: Option<ActorSystem>,
}

impl VolumeStatsProvider for VolumeContext {
    fn usage_of(&self, pod_uid: &str) -> Vec<PodVolumeStats> {
        let csi = self.volumes.csi().map(|it| it.usage_of(pod_uid)).unwrap_or_default();
        [csi, self.quotas.usage_of(pod_uid)].concat()
    }
}
