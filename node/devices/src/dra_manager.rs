//! Dynamic resource allocation: a ResourceClaim is prepared before the first pod on this node uses it, and unprepared
//! after the last such pod is done with it.
//!
//! Follows the kubelet's DRA manager. Claims are prepared again after each node restart, as drivers expect, because a
//! reboot may have removed what they set up for containers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use kactor_plugins::checkpoint::Checkpoint;
use kactor_plugins::registry::{NodePluginRegistry, PluginHandler, PluginInfo, SCAN_INTERVAL};
use kactor_plugins::{KeyedMutex, PluginClient};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec, Value, json};
use kactor_runtime::watch;
use parking_lot::Mutex;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::PluginTimeouts;
use crate::error::DraError;
use crate::health::HealthByDevice;
use crate::health_monitor::{DriverEndpoint, HealthMonitor};
use crate::messages::{
    CdiDevice, ClaimsRequest, DraClaim, NodePrepareResourcesResponse,
    NodeUnprepareResourcesResponse,
};
use crate::pod_resources::messages::{ClaimResource, DynamicResource};

const TASK: TaskSpec = TaskSpec::new("dra/drivers", Executor::Node, "registers DRA drivers");
/// The gRPC service that a driver must support.
const SERVICE: &str = "v1.DRAPlugin";

/// An allocated ResourceClaim of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllocatedClaim {
    /// The claim's name in the pod spec.
    pub pod_claim_name: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The drivers of its devices.
    pub drivers: BTreeSet<String>,
}

/// The checkpointed state, keyed by claim UID.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct ClaimInfoCache(BTreeMap<String, ClaimInfo>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct ClaimInfo {
    namespace: String,
    name: String,
    drivers: BTreeSet<String>,
    /// The UIDs of the pods that use the claim, each with the names that the pod's spec gives the claim.
    pods: BTreeMap<String, BTreeSet<String>>,
    /// `None` until all drivers have prepared the claim since the node started.
    #[serde(skip)]
    devices: Option<Vec<DraDevice>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct DraDevice {
    driver: String,
    pool: String,
    device: String,
    /// Empty means all requests of the claim.
    requests: Vec<String>,
    cdi_devices: Vec<String>,
    share_id: Option<String>,
}

impl DraDevice {
    /// The device's ID in a pod's status.
    fn status_id(&self) -> String {
        match self.cdi_devices.first() {
            Some(id) => id.clone(),
            None => format!("{}/{}/{}", self.driver, self.pool, self.device),
        }
    }
}

impl ClaimInfoCache {
    /// Records that the pod uses the claim. Returns whether the claim is already prepared.
    fn add_pod_reference(&mut self, pod: &str, claim: &AllocatedClaim) -> bool {
        let info = self.0.entry(claim.uid.clone()).or_default();
        (info.namespace, info.name) = (claim.namespace.clone(), claim.name.clone());
        info.drivers.extend(claim.drivers.iter().cloned());
        info.pods.entry(pod.to_owned()).or_default().insert(claim.pod_claim_name.clone());
        info.devices.is_some()
    }

    fn claims_of_pod(&self, pod: &str) -> Vec<String> {
        let used = self.0.iter().filter(|(_, it)| it.pods.contains_key(pod));
        used.map(|(uid, _)| uid.clone()).collect()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the driver supports {:?}, but {SERVICE} is required", versions.join(", "))]
struct UnsupportedDriverError {
    versions: Vec<String>,
}

/// Registers DRA drivers.
#[derive(Default)]
struct DraPluginHandler {
    next_generation: AtomicU64,
}

#[async_trait]
impl PluginHandler for DraPluginHandler {
    type Registered = (String, DriverEndpoint);
    type Error = UnsupportedDriverError;
    const KIND: &'static str = "DRAPlugin";

    async fn register(
        &self,
        plugin: PluginClient,
        info: &PluginInfo,
    ) -> Result<(String, DriverEndpoint), UnsupportedDriverError> {
        match info.supported_versions.iter().any(|it| it == SERVICE) {
            true => {
                let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
                Ok((info.name.clone(), DriverEndpoint { plugin, generation }))
            }
            false => Err(UnsupportedDriverError { versions: info.supported_versions.clone() }),
        }
    }
}

pub struct DraManager {
    env: Env,
    timeouts: PluginTimeouts,
    checkpoint: Checkpoint<ClaimInfoCache>,
    drivers: Mutex<BTreeMap<String, DriverEndpoint>>,
    health: Arc<HealthMonitor>,
    locks: KeyedMutex,
}

impl DraManager {
    pub(crate) fn start(
        env: &Env,
        registry: &Path,
        checkpoint_path: &Path,
        timeouts: PluginTimeouts,
    ) -> io::Result<Arc<Self>> {
        let manager = Arc::new(Self {
            env: env.clone(),
            timeouts,
            checkpoint: Checkpoint::open(env.clone(), checkpoint_path.to_owned())?,
            drivers: Mutex::default(),
            health: HealthMonitor::new(env.clone()),
            locks: KeyedMutex::default(),
        });
        let (scanned, dir) = (manager.clone(), registry.to_owned());
        env.start_task(TASK, move || {
            // The generations of a new registry start over, so none of the running streams may pass for current.
            scanned.health.sync(&BTreeMap::new());
            let registry = NodePluginRegistry::new(
                scanned.env.clone(),
                dir.clone(),
                DraPluginHandler::default(),
            );
            DraDriverScan { manager: scanned.clone(), registry }
        });
        Ok(manager)
    }

    /// Returns the UIDs of the pods that have claims.
    pub fn pods(&self) -> BTreeSet<String> {
        self.checkpoint.inspect(|it| it.0.values().flat_map(|it| it.pods.keys().cloned()).collect())
    }

    /// Prepares the pod's claims that are not prepared yet.
    pub async fn prepare(&self, pod: &str, claims: &[AllocatedClaim]) -> Result<(), DraError> {
        // Fail before writing the checkpoint if a driver is missing.
        for driver in claims.iter().flat_map(|it| &it.drivers) {
            self.driver(driver)?;
        }
        for claim in claims {
            self.prepare_claim(pod, claim).await?;
        }
        Ok(())
    }

    async fn prepare_claim(&self, pod: &str, claim: &AllocatedClaim) -> Result<(), DraError> {
        let _guard = self.locks.lock(&claim.uid).await;
        if self.update(|it| it.add_pod_reference(pod, claim)).await? {
            return Ok(());
        }
        let mut devices = Vec::new();
        for driver in &claim.drivers {
            const METHOD: &str = "NodePrepareResources";
            let name = DraClaim {
                namespace: claim.namespace.clone(),
                uid: claim.uid.clone(),
                name: claim.name.clone(),
            };
            let mut response: NodePrepareResourcesResponse =
                self.call(driver, METHOD, name).await?;
            let result =
                response.claims.remove(&claim.uid).ok_or(DraError::Skipped { method: METHOD })?;
            check_result(METHOD, &claim.name, &result.error)?;
            devices.extend(result.devices.into_iter().map(|it| DraDevice {
                driver: driver.clone(),
                pool: it.pool_name,
                device: it.device_name,
                requests: it.request_names,
                cdi_devices: it.cdi_device_ids,
                share_id: it.share_id,
            }));
        }
        self.checkpoint.update_in_memory(|it| {
            it.0.entry(claim.uid.clone()).or_default().devices = Some(devices)
        });
        Ok(())
    }

    /// Returns the CDI devices of a claim, or of one of its requests if `request` is not empty.
    pub fn cdi_devices(
        &self,
        pod: &str,
        pod_claim_name: &str,
        request: &str,
    ) -> Result<Vec<String>, DraError> {
        let devices = self.prepared_devices(pod, pod_claim_name, request)?;
        Ok(devices.into_iter().flat_map(|it| it.cdi_devices).collect())
    }

    /// Returns the health of the devices that `cdi_devices` selects. It is empty unless the claim is prepared.
    pub fn device_health(&self, pod: &str, pod_claim_name: &str, request: &str) -> HealthByDevice {
        let devices = self.prepared_devices(pod, pod_claim_name, request).unwrap_or_default();
        let health =
            |it: &DraDevice| (it.status_id(), self.health.get(&it.driver, &it.pool, &it.device));
        devices.iter().map(health).collect()
    }

    /// Subscribes to changes in the health of any driver's devices.
    pub fn subscribe_health(&self) -> watch::Receiver<()> {
        self.health.subscribe()
    }

    fn prepared_devices(
        &self,
        pod: &str,
        pod_claim_name: &str,
        request: &str,
    ) -> Result<Vec<DraDevice>, DraError> {
        self.checkpoint.inspect(|it| {
            let mut claims = it.0.values();
            let claim =
                claims.find(|it| it.pods.get(pod).is_some_and(|it| it.contains(pod_claim_name)));
            let devices = claim.and_then(|it| it.devices.as_ref());
            let devices =
                devices.ok_or_else(|| DraError::NotPrepared(pod_claim_name.to_owned()))?;
            let matches_request = |it: &&DraDevice| {
                request.is_empty()
                    || it.requests.is_empty()
                    || it.requests.iter().any(|it| it == request)
            };
            Ok(devices.iter().filter(matches_request).cloned().collect())
        })
    }

    /// Returns the pod's claims with the given names, each with all its prepared devices.
    pub(crate) fn dynamic_resources(
        &self,
        pod: &str,
        pod_claim_names: &BTreeSet<String>,
    ) -> Vec<DynamicResource> {
        let resource = |it: &DraDevice| ClaimResource {
            cdi_devices: it.cdi_devices.iter().map(|it| CdiDevice { name: it.clone() }).collect(),
            driver_name: it.driver.clone(),
            pool_name: it.pool.clone(),
            device_name: it.device.clone(),
            share_id: it.share_id.clone(),
        };
        let is_named =
            |it: &&ClaimInfo| it.pods.get(pod).is_some_and(|it| !it.is_disjoint(pod_claim_names));
        self.checkpoint.inspect(|cache| {
            let claims = cache.0.values().filter(is_named).map(|it| DynamicResource {
                claim_name: it.name.clone(),
                claim_namespace: it.namespace.clone(),
                claim_resources: it.devices.iter().flatten().map(resource).collect(),
            });
            claims.collect()
        })
    }

    /// Unprepares the claims that only this pod uses. Idempotent.
    pub async fn release(&self, pod: &str) -> Result<(), DraError> {
        for uid in self.checkpoint.inspect(|it| it.claims_of_pod(pod)) {
            let _guard = self.locks.lock(&uid).await;
            let Some(info) = self.checkpoint.inspect(|it| it.0.get(&uid).cloned()) else {
                continue;
            };
            if info.pods.len() == 1 {
                self.unprepare(&uid, &info).await?;
            }
            self.update(|it| match it.0.get_mut(&uid) {
                Some(info) if info.pods.len() > 1 => drop(info.pods.remove(pod)),
                _ => drop(it.0.remove(&uid)),
            })
            .await?;
        }
        Ok(())
    }

    async fn unprepare(&self, uid: &str, info: &ClaimInfo) -> Result<(), DraError> {
        const METHOD: &str = "NodeUnprepareResources";
        for driver in &info.drivers {
            let name = DraClaim {
                namespace: info.namespace.clone(),
                uid: uid.to_owned(),
                name: info.name.clone(),
            };
            let response: NodeUnprepareResourcesResponse = self.call(driver, METHOD, name).await?;
            let result = response.claims.get(uid).ok_or(DraError::Skipped { method: METHOD })?;
            check_result(METHOD, &info.name, &result.error)?;
        }
        Ok(())
    }

    async fn update<T>(
        &self,
        update: impl FnOnce(&mut ClaimInfoCache) -> T,
    ) -> Result<T, DraError> {
        self.checkpoint.update(update).await.map_err(DraError::Checkpoint)
    }

    fn driver(&self, name: &str) -> Result<PluginClient, DraError> {
        let drivers = self.drivers.lock();
        drivers
            .get(name)
            .map(|it| it.plugin.clone())
            .ok_or_else(|| DraError::NotRegistered(name.to_owned()))
    }

    async fn call<A: Message + Default>(
        &self,
        driver: &str,
        method: &'static str,
        claim: DraClaim,
    ) -> Result<A, DraError> {
        let request = ClaimsRequest { claims: vec![claim] };
        let path = format!("/k8s.io.kubelet.pkg.apis.dra.{SERVICE}/{method}");
        let response = self.driver(driver)?.call(&path, &request, self.timeouts.call_timeout).await;
        response.map_err(|source| DraError::Call { method, source })
    }
}

fn check_result(method: &'static str, claim: &str, error: &str) -> Result<(), DraError> {
    match error {
        "" => Ok(()),
        message => {
            Err(DraError::Failed { method, claim: claim.to_owned(), message: message.to_owned() })
        }
    }
}

struct DraDriverScan {
    manager: Arc<DraManager>,
    registry: NodePluginRegistry<DraPluginHandler>,
}

impl Task for DraDriverScan {
    async fn activate(&mut self) -> TaskResult {
        self.registry.scan().await;
        let drivers: BTreeMap<String, DriverEndpoint> =
            self.registry.registered().into_iter().cloned().collect();
        self.manager.health.sync(&drivers);
        *self.manager.drivers.lock() = drivers;
        Ok(Next::After(SCAN_INTERVAL))
    }

    fn state(&self) -> Value {
        json!({ "drivers": self.registry.registered().len() })
    }
}

#[cfg(test)]
mod tests {
    use kactor_plugins::versioned;

    use super::*;

    #[test]
    fn checkpoint_v1_round_trips() {
        const GOLDEN: &str = r#"{"version":1,"cu":{"namespace":"d","name":"c","drivers":["x.io"],"pods":{"pu":["gpu"]}}}"#;
        let text = |it: &str| it.to_owned();
        let claim = AllocatedClaim {
            pod_claim_name: text("gpu"),
            namespace: text("d"),
            name: text("c"),
            uid: text("cu"),
            drivers: [text("x.io")].into(),
        };
        let mut cache = ClaimInfoCache::default();
        cache.add_pod_reference("pu", &claim);
        assert_eq!(String::from_utf8(versioned::serialize(&cache).unwrap()).unwrap(), GOLDEN);
        let parsed: ClaimInfoCache =
            versioned::parse(Path::new("claims.json"), GOLDEN.as_bytes()).unwrap();
        assert_eq!(parsed, cache);
    }
}
