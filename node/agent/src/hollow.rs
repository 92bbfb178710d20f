//! The backends of a hollow node: no network, no volumes, and probes that always succeed.
//!
//! Together with the hollow driver they form a node with simulated pods. The pod CIDR is passed to the driver, which
//! assigns the simulated addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kactor_drivers::hollow::HollowDriver;
use kactor_drivers::spec::ContainerId;
use kactor_interfaces::{
    Duplex, HttpHookError, NetworkSetupError, NetworkWatchSink, PodDialError, PodDialer,
    PodNetworkBackend, PodNetworkError, PortMapping, Prober, ServiceLinkProvider,
};
use kactor_json::Value;
use kactor_mounts::content::VolumePayload;
use kactor_mounts::volume_spec::Volume;
use kactor_pod::environment::LinkedService;
use kactor_pod::probes::ProbeOutcome;
use kactor_pod::spec::{Container, HttpGetAction, Pod, Probe};
use kactor_protocol::node::NodeWatchKind;

use crate::volumes::backend::{VolumeBackend, VolumeBackendError};

/// No-op implementations of the network, volume, probe and port-forward traits for a hollow node.
pub struct HollowBackends {
    driver: Arc<HollowDriver>,
}

impl HollowBackends {
    pub fn new(driver: Arc<HollowDriver>) -> Self {
        Self { driver }
    }
}

#[async_trait]
impl PodNetworkBackend for HollowBackends {
    async fn attach(
        &self,
        _: &str,
        _: &Path,
        _: &[PortMapping],
    ) -> Result<Vec<IpAddr>, PodNetworkError> {
        Ok(Vec::new()) // Never called: hollow sandboxes have no network namespace.
    }

    async fn detach(&self, _: &str) -> Result<(), PodNetworkError> {
        Ok(())
    }

    fn cluster_dns(&self) -> Option<IpAddr> {
        None
    }
}

#[async_trait]
impl VolumeBackend for HollowBackends {
    async fn mount(
        &self,
        _: &Pod,
        volumes: &[Volume],
        _: BTreeMap<String, VolumePayload>,
        _: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeBackendError> {
        Ok(volumes
            .iter()
            .map(|it| (it.name.clone(), PathBuf::from("/hollow").join(&it.name)))
            .collect())
    }

    async fn unmount(&self, _: &str) -> Result<(), VolumeBackendError> {
        Ok(())
    }

    async fn write_file(
        &self,
        _: &str,
        name: &str,
        _: Vec<u8>,
    ) -> Result<PathBuf, VolumeBackendError> {
        Ok(PathBuf::from("/hollow").join(name))
    }

    async fn read_file(&self, _: &str, _: &str, _: usize) -> Vec<u8> {
        Vec::new()
    }

    fn local_volumes_dir(&self) -> PathBuf {
        PathBuf::from(kactor_model::volume_paths::HOLLOW_VOLUMES_DIR)
    }
}

impl NetworkWatchSink for HollowBackends {
    fn configure(&self, pod_cidr: &str) -> Result<(), NetworkSetupError> {
        self.driver.set_pod_cidr(pod_cidr).map_err(|it| NetworkSetupError(it.into()))
    }

    fn uses_objects(&self) -> bool {
        false
    }

    fn object_changed(&self, _: NodeWatchKind, _: &str, _: &str, _: Option<&Value>) {}

    fn complete_relist(&self, _: NodeWatchKind) {}
}

#[async_trait]
impl Prober for HollowBackends {
    async fn probe(
        &self,
        _: &ContainerId,
        _: &Container,
        _: &Probe,
        _: Option<&str>,
    ) -> ProbeOutcome {
        ProbeOutcome::Success
    }

    async fn run_http_hook(
        &self,
        _: &Container,
        _: &HttpGetAction,
        _: Option<&str>,
    ) -> Result<(), HttpHookError> {
        Ok(())
    }
}

impl ServiceLinkProvider for HollowBackends {
    fn for_namespace(&self, _: &str) -> Vec<LinkedService> {
        Vec::new()
    }
}

#[async_trait]
impl PodDialer for HollowBackends {
    async fn connect(&self, _: Option<&Path>, port: u16) -> Result<Box<dyn Duplex>, PodDialError> {
        Err(PodDialError::SimulatedPort { port })
    }
}
