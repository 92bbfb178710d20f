//! The device plugin manager: plugins register, advertise their devices, and return the settings that containers need
//! to use them.
//!
//! Follows the kubelet's devicemanager. Plugins register again when `kubelet.sock` is recreated. A pod keeps its
//! devices until they are released, even across a node restart. `Allocate` is called once per container and resource.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_plugins::checkpoint::Checkpoint;
use kactor_plugins::{
    GrpcCallError, GrpcCode, GrpcResponse, PluginClient, clear_sockets_and_bind, serve,
};
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;

use crate::PluginTimeouts;
use crate::device_pool::{DeviceCandidates, DeviceCounts, DevicePool};
use crate::error::DevicePluginError;
use crate::health::{DeviceHealth, HealthByDevice};
use crate::messages::{
    AllocateRequest, AllocateResponse, ContainerPreferredAllocationRequest, DeviceIds,
    DevicePluginOptions, Empty, ListAndWatchResponse, PreferredAllocationRequest,
    PreferredAllocationResponse, RegisterRequest,
};
use crate::run_options::ContainerRunOptions;
use crate::state::{ContainerDeviceRequest, DeviceAllocation, DeviceState};

const REGISTRATIONS: TaskSpec =
    TaskSpec::new("device-plugins", Executor::Node, "accepts registrations of device plugins");
const PLUGIN_WATCH: TaskSpec =
    TaskSpec::new("device-plugin", Executor::Node, "receives a plugin's list of devices");
const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";
/// How long a registered plugin may take to start listening, and the interval between connection attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying to bind the registration socket.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A registered plugin. `generation` identifies the registration.
#[derive(Clone)]
struct PluginEndpoint {
    plugin: PluginClient,
    options: DevicePluginOptions,
    generation: u64,
}

#[derive(Default)]
struct DevicePluginManagerState {
    plugins: BTreeMap<String, PluginEndpoint>,
    pools: BTreeMap<String, DevicePool>,
    /// The `ListAndWatch` task of each resource.
    watchers: BTreeMap<String, TaskHandle>,
    last_generation: u64,
    /// Terminated pods whose devices have not been released yet.
    terminated: BTreeSet<String>,
}

pub struct DevicePluginManager {
    env: Env,
    dir: PathBuf,
    timeouts: PluginTimeouts,
    checkpoint: Checkpoint<DeviceState>,
    inner: Mutex<DevicePluginManagerState>,
    counts: watch::Sender<DeviceCounts>,
    health_changes: watch::Sender<()>,
}

impl DevicePluginManager {
    pub(crate) fn start(
        env: &Env,
        dir: &Path,
        checkpoint_path: &Path,
        timeouts: PluginTimeouts,
    ) -> io::Result<Arc<Self>> {
        let checkpoint: Checkpoint<DeviceState> =
            Checkpoint::open(env.clone(), checkpoint_path.to_owned()).map_err(extend_remedy)?;
        let manager = Arc::new(Self {
            env: env.clone(),
            dir: dir.to_owned(),
            timeouts,
            checkpoint,
            inner: Mutex::default(),
            counts: watch::Sender::new(DeviceCounts::new()),
            health_changes: watch::Sender::new(()),
        });
        manager.publish_counts();
        let server = manager.clone();
        env.start_pump(REGISTRATIONS, async move || server.clone().serve_registrations().await);
        Ok(manager)
    }

    /// Subscribes to the node's device counts. A resource whose plugin is gone stays listed with a count of zero.
    pub fn subscribe(&self) -> watch::Receiver<DeviceCounts> {
        self.counts.subscribe()
    }

    /// Subscribes to changes in the health of any plugin's devices.
    pub fn subscribe_health(&self) -> watch::Receiver<()> {
        self.health_changes.subscribe()
    }

    /// Returns the health of a container's devices, by resource name.
    pub fn device_health(&self, pod: &str, container: &str) -> BTreeMap<String, HealthByDevice> {
        let devices = self.container_devices(pod, container);
        let inner = self.inner();
        let mut health: BTreeMap<String, HealthByDevice> = BTreeMap::new();
        for (resource, id) in devices {
            let status = inner.pools.get(&resource).map(|it| it.health(&id)).unwrap_or_default();
            let device = DeviceHealth { status, message: String::new() };
            health.entry(resource).or_default().insert(id, device);
        }
        health
    }

    /// Returns the UIDs of the pods that have devices.
    pub fn pods(&self) -> BTreeSet<String> {
        self.checkpoint.inspect(DeviceState::pods)
    }

    /// Returns the resource name and ID of each device of a container.
    pub(crate) fn container_devices(&self, pod: &str, container: &str) -> Vec<(String, String)> {
        self.checkpoint.inspect(|state| {
            let allocations = state.container_allocations(pod, container);
            allocations
                .flat_map(|it| it.ids.iter().map(|id| (it.resource.clone(), id.clone())))
                .collect()
        })
    }

    /// Returns the resource name and ID of each healthy device, allocated or not.
    pub(crate) fn healthy_devices(&self) -> Vec<(String, String)> {
        let inner = self.inner();
        let pools = inner.pools.iter();
        pools.flat_map(|(name, it)| it.healthy().map(|id| (name.clone(), id.clone()))).collect()
    }

    fn inner(&self) -> MutexGuard<'_, DevicePluginManagerState> {
        self.inner.lock()
    }

    fn publish_counts(&self) {
        let now = self.env.monotonic();
        let resources = self.checkpoint.inspect(|it| it.resources.clone());
        let counts: DeviceCounts = {
            let inner = self.inner();
            let count = |it: &String| {
                inner.pools.get(it).map(|it| it.count(now, self.timeouts.stop_grace_period))
            };
            let counted = resources.into_iter().map(|it| {
                let count = count(&it).unwrap_or_default();
                (it, count)
            });
            counted.collect()
        };
        self.counts.send_if_modified(|it| {
            let changed = *it != counts;
            *it = counts;
            changed
        });
    }

    async fn serve_registrations(self: Arc<Self>) {
        report::waits_for("its socket");
        let mut last_error = String::new();
        loop {
            match clear_sockets_and_bind(&self.dir, SOCKET).await {
                Ok(listener) => {
                    let manager = self.clone();
                    let handler = move |method: &str, request| match method {
                        "/v1beta1.Registration/Register" => GrpcResponse::unary(request, |it| {
                            manager.register(it).map(|()| Empty {})
                        }),
                        other => GrpcResponse::unimplemented(other),
                    };
                    serve(self.env.clone(), listener, handler).await;
                }
                Err(error) => {
                    let (dir, cause) = (self.dir.display(), error.to_string());
                    if last_error != cause {
                        tracing::warn!(%dir, cause, "failed to serve device plugin registration; will retry");
                    }
                    report::error("failed to listen", &cause);
                    last_error = cause;
                }
            }
            self.env.sleep(LISTEN_RETRY_INTERVAL).await;
        }
    }

    fn register(self: &Arc<Self>, request: RegisterRequest) -> Result<(), (GrpcCode, String)> {
        validate_registration(&request).map_err(|it| (GrpcCode::UNKNOWN, it.to_string()))?;
        let socket = self.dir.join(request.endpoint.trim_start_matches('/'));
        let endpoint = {
            let mut inner = self.inner();
            inner.last_generation += 1;
            let endpoint = PluginEndpoint {
                plugin: PluginClient::new(self.env.clone(), socket),
                options: request.options.unwrap_or_default(),
                generation: inner.last_generation,
            };
            inner.plugins.insert(request.resource_name.clone(), endpoint.clone());
            endpoint
        };
        tracing::info!(resource = request.resource_name, "registered device plugin");
        let resource = request.resource_name;
        let (manager, watched) = (self.clone(), resource.clone());
        let watcher = self.env.start_pump(PLUGIN_WATCH.instance(&watched), async move || {
            manager.clone().watch_plugin(watched.clone(), endpoint.clone()).await;
        });
        let previous = self.inner().watchers.insert(resource, watcher);
        if let Some(previous) = previous {
            previous.abort();
        }
        Ok(())
    }

    /// Returns whether `generation` is still the latest plugin registration for the resource.
    fn is_latest(&self, resource: &str, generation: u64) -> bool {
        self.inner().plugins.get(resource).is_some_and(|it| it.generation == generation)
    }

    /// Tracks the plugin's device list until it disconnects. A restarted plugin registers again.
    async fn watch_plugin(self: Arc<Self>, resource: String, endpoint: PluginEndpoint) {
        report::waits_for("a list of devices");
        let is_new = self.checkpoint.inspect(|it| !it.resources.contains(&resource));
        let written = match is_new {
            true => {
                self.checkpoint.update(|it| it.resources.insert(resource.clone())).await.map(|_| ())
            }
            false => Ok(()),
        };
        if let Err(error) = written {
            tracing::warn!(resource, %error, "failed to checkpoint device plugin resource; it may be lost on restart");
            report::error("failed to checkpoint the resource", error);
        }
        let deadline = self.env.monotonic() + CONNECT_TIMEOUT;
        let result = loop {
            let on_list = |it: ListAndWatchResponse| {
                report::success();
                report::show("devices", it.devices.len());
                self.update_devices(&resource, endpoint.generation, it)
            };
            let result = endpoint
                .plugin
                .call_streaming("/v1beta1.DevicePlugin/ListAndWatch", &Empty {}, on_list)
                .await;
            let not_listening = matches!(result, Err(GrpcCallError::Unreachable { .. }));
            if !not_listening || self.env.monotonic() >= deadline {
                break result;
            }
            self.env.sleep(CONNECT_RETRY_INTERVAL).await;
        };
        if !self.is_latest(&resource, endpoint.generation) {
            return;
        }
        let cause = result.err().map(|it| it.to_string()).unwrap_or_default();
        tracing::warn!(
            resource,
            cause,
            "device plugin disconnected; its devices are no longer allocatable"
        );
        report::error("the plugin disconnected", cause);
        report::waits_for("the plugin to register again");
        let now = self.env.monotonic();
        self.inner().pools.entry(resource).or_default().mark_disconnected(now);
        self.health_changes.send_replace(());
        self.publish_counts();
        self.env.sleep(self.timeouts.stop_grace_period).await;
        self.publish_counts();
    }

    fn update_devices(&self, resource: &str, generation: u64, list: ListAndWatchResponse) {
        if !self.is_latest(resource, generation) {
            return;
        }
        let devices = list.devices.into_iter().map(|it| (it.id, it.health == "Healthy"));
        let mut pool = DevicePool::default();
        pool.set_devices(devices.collect());
        let previous = self.inner().pools.insert(resource.to_owned(), pool.clone());
        self.health_changes.send_if_modified(|_| previous != Some(pool));
        self.publish_counts();
    }

    /// Allocates devices to a pod's containers, in start order. Existing allocations are kept. On failure, all of the
    /// pod's devices are released.
    pub async fn allocate(
        &self,
        pod: &str,
        requests: &[ContainerDeviceRequest],
    ) -> Result<(), DevicePluginError> {
        let mut reusable: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for request in requests {
            for (resource, count) in request.resources.iter().filter(|it| *it.1 > 0) {
                // Other extended resources do not come from a plugin; they were written directly to the node's status.
                if !self.checkpoint.inspect(|it| it.resources.contains(resource)) {
                    continue;
                }
                let reusable = reusable.entry(resource.as_str()).or_default();
                let allocated = self
                    .allocate_resource(pod, (request, resource.as_str()), *count, reusable)
                    .await;
                match allocated {
                    Ok(ids) if request.is_reusable => reusable.extend(ids),
                    Ok(ids) => reusable.retain(|it| !ids.contains(it)),
                    Err(cause) => {
                        self.release(pod).await?;
                        return Err(cause);
                    }
                }
            }
        }
        Ok(())
    }

    async fn allocate_resource(
        &self,
        pod: &str,
        (request, resource): (&ContainerDeviceRequest, &str),
        count: usize,
        reusable: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, DevicePluginError> {
        let container = &request.container;
        let existing = self.checkpoint.inspect(|it| it.find(pod, container, resource).cloned());
        let ids = match existing {
            Some(DeviceAllocation { ids, run_options: Some(_), .. }) => return Ok(ids),
            Some(it) => it.ids,
            None => self.reserve(pod, (request, resource), count, reusable).await?,
        };
        let container_requests = vec![DeviceIds { ids: ids.iter().cloned().collect() }];
        let response: AllocateResponse =
            self.call(resource, "Allocate", &AllocateRequest { container_requests }).await?;
        let container_response = response.container_responses.into_iter().next();
        let container_response = container_response
            .ok_or_else(|| DevicePluginError::EmptyResponse { resource: resource.to_owned() })?;
        let allocation = DeviceAllocation {
            pod: pod.to_owned(),
            container: container.clone(),
            resource: resource.to_owned(),
            ids: ids.clone(),
            run_options: Some(container_response.into()),
        };
        self.checkpoint.update(|it| it.insert(allocation)).await?;
        Ok(ids)
    }

    /// Chooses devices and checkpoints them, so that no other container gets them.
    async fn reserve(
        &self,
        pod: &str,
        (request, resource): (&ContainerDeviceRequest, &str),
        count: usize,
        reusable: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, DevicePluginError> {
        let candidates = |state: &DeviceState| {
            let inner = self.inner();
            let pool = inner.pools.get(resource).cloned().unwrap_or_default();
            pool.candidates(resource, count, &state.in_use(resource, &inner.terminated), reusable)
        };
        let initial_candidates = self.checkpoint.inspect(candidates)?;
        let options = self.inner().plugins.get(resource).map(|it| it.options);
        let has_preference = options.is_some_and(|it| it.get_preferred_allocation_available);
        let preferred = match has_preference && initial_candidates.reused.len() < count {
            true => self.preferred_allocation(resource, initial_candidates).await,
            false => Vec::new(),
        };
        let reserved =
            self.checkpoint.update(|it| -> Result<BTreeSet<String>, DevicePluginError> {
                // Another pod may have reserved devices during the call to the plugin.
                let ids = candidates(it)?.choose(&preferred);
                it.insert(DeviceAllocation {
                    pod: pod.to_owned(),
                    container: request.container.clone(),
                    resource: resource.to_owned(),
                    ids: ids.clone(),
                    run_options: None,
                });
                Ok(ids)
            });
        reserved.await?
    }

    /// Returns the plugin's preferred devices, or none if the call fails.
    async fn preferred_allocation(
        &self,
        resource: &str,
        candidates: DeviceCandidates,
    ) -> Vec<String> {
        let request = ContainerPreferredAllocationRequest {
            available: candidates.reused.iter().chain(&candidates.free).cloned().collect(),
            must_include: candidates.reused.into_iter().collect(),
            size: i32::try_from(candidates.count).unwrap_or(i32::MAX),
        };
        let request = PreferredAllocationRequest { container_requests: vec![request] };
        let response: Result<PreferredAllocationResponse, _> =
            self.call(resource, "GetPreferredAllocation", &request).await;
        match response {
            Ok(it) => it.container_responses.into_iter().flat_map(|it| it.ids).collect(),
            Err(error) => {
                tracing::warn!(
                                    resource,
                %error,
                "failed to get the device plugin's preferred allocation"
                                );
                Vec::new()
            }
        }
    }

    async fn call<A: Message + Default>(
        &self,
        resource: &str,
        method: &str,
        request: &impl Message,
    ) -> Result<A, DevicePluginError> {
        let plugin = self.inner().plugins.get(resource).map(|it| it.plugin.clone());
        let plugin = plugin
            .ok_or_else(|| DevicePluginError::NotRegistered { resource: resource.to_owned() })?;
        let method = format!("/v1beta1.DevicePlugin/{method}");
        Ok(plugin.call(&method, request, self.timeouts.call_timeout).await?)
    }

    /// Returns a plugin's resource that the container requests but has no devices of.
    pub fn unallocated_resource(
        &self,
        pod: &str,
        request: &ContainerDeviceRequest,
    ) -> Option<String> {
        self.checkpoint.inspect(|state| {
            let mut requested = request.resources.iter().filter(|it| *it.1 > 0).map(|it| it.0);
            requested
                .find(|it| {
                    state.resources.contains(it.as_str())
                        && state.find(pod, &request.container, it).is_none()
                })
                .cloned()
        })
    }

    /// Returns the container's run options, after calling `PreStartContainer` on the plugins that require it.
    pub async fn run_options(
        &self,
        pod: &str,
        container: &str,
    ) -> Result<ContainerRunOptions, DevicePluginError> {
        let allocations: Vec<DeviceAllocation> = self
            .checkpoint
            .inspect(|it| it.container_allocations(pod, container).cloned().collect());
        let mut run_options = ContainerRunOptions::default();
        for it in allocations {
            let options = self.inner().plugins.get(&it.resource).map(|it| it.options);
            if options.is_some_and(|it| it.pre_start_required) {
                let request = DeviceIds { ids: it.ids.into_iter().collect() };
                self.call::<Empty>(&it.resource, "PreStartContainer", &request).await?;
            }
            run_options.merge(it.run_options.unwrap_or_default());
        }
        Ok(run_options)
    }

    /// Marks the pod as terminated, so that other pods may use its devices before they are released.
    pub fn mark_terminated(&self, pod: &str) {
        if self.checkpoint.inspect(|it| it.pods().contains(pod)) {
            self.inner().terminated.insert(pod.to_owned());
        }
    }

    /// Releases the pod's devices. Idempotent.
    pub async fn release(&self, pod: &str) -> io::Result<()> {
        if self.checkpoint.inspect(|it| it.pods().contains(pod)) {
            self.checkpoint.update(|it| it.remove_pod(pod)).await?;
        }
        self.inner().terminated.remove(pod);
        Ok(())
    }
}

/// Only the checkpoint tells which resources come from plugins. Without it, a pod that starts before its plugin has
/// registered gets no devices.
fn extend_remedy(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    let message = format!(
        "{error}; once the device plugins run again, delete the pods that use them, because those may have started \
         without their devices"
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Why a plugin's registration is rejected.
#[derive(Debug, thiserror::Error)]
enum RegisterRequestError {
    #[error(
        "requested API version {version:?} is not supported by kubelet. Supported versions are [{VERSION:?}]"
    )]
    UnsupportedVersion { version: String },
    #[error("the ResourceName {name:?} is invalid")]
    InvalidResourceName { name: String },
    #[error("the registration request has no endpoint")]
    NoEndpoint,
}

fn validate_registration(request: &RegisterRequest) -> Result<(), RegisterRequestError> {
    let (version, name) = (&request.version, &request.resource_name);
    if version != VERSION {
        return Err(RegisterRequestError::UnsupportedVersion { version: version.clone() });
    }
    let is_extended = name.split_once('/').is_some_and(|(domain, name)| {
        let is_native = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
        !domain.is_empty() && !name.is_empty() && !is_native && !domain.starts_with("requests.")
    });
    if !is_extended {
        return Err(RegisterRequestError::InvalidResourceName { name: name.clone() });
    }
    if request.endpoint.is_empty() {
        return Err(RegisterRequestError::NoEndpoint);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_version_and_resource_name() {
        for (version, name, expected) in [
            ("v1beta1", "example.com/gpu", None),
            ("v1alpha", "example.com/gpu", Some("API version")),
            ("v1beta1", "gpu", Some("\"gpu\" is invalid")),
            ("v1beta1", "kubernetes.io/gpu", Some("is invalid")),
            ("v1beta1", "requests.example.com/gpu", Some("is invalid")),
        ] {
            let request = RegisterRequest {
                version: version.to_owned(),
                endpoint: "gpu.sock".to_owned(),
                resource_name: name.to_owned(),
                options: None,
            };
            let cause = validate_registration(&request).err().map(|it| it.to_string());
            assert_eq!(cause.is_some(), expected.is_some(), "{name}");
            assert!(cause.unwrap_or_default().contains(expected.unwrap_or_default()), "{name}");
        }
    }
}
