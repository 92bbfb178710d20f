//! Images: pulling them with a pod's credentials, image volumes, and garbage collection.

use std::sync::Arc;

use kactor_drivers::driver::Driver;
use kactor_images::PullRecords;
use kactor_images::node_credentials::NodeCredentials;
use kactor_interfaces::{ControlPlaneClient, PodMetrics};
use kactor_runtime::env::Env;

use crate::facts::ledger::FactLedger;
use crate::reference_fetcher::ReferenceFetcher;

pub(crate) mod access;
pub(crate) mod ensure;
pub mod image_gc;
pub(crate) mod image_volumes;
pub(crate) mod service_account;

/// The dependencies for pulling and mounting images.
pub(crate) struct ImageContext {
    pub env: Env,
    pub metrics: Arc<PodMetrics>,
    pub driver: Arc<dyn Driver>,
    pub control_plane: Arc<dyn ControlPlaneClient>,
    pub references: ReferenceFetcher,
    pub fact_ledger: Arc<FactLedger>,
    pub pull_records: Arc<PullRecords>,
    pub node_credentials: Option<Arc<dyn NodeCredentials>>,
    /// Whether the node started offline. It then uses its local images whatever the pull policy.
    pub is_offline: bool,
}
