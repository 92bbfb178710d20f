//! A fake device plugin and a fake DRA driver, with fault injection.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_devices::messages::{
    AllocateRequest, AllocateResponse, CdiDevice, ClaimsRequest, ContainerAllocateResponse,
    DeviceIdentifier, DeviceIds, DevicePluginOptions, DeviceSpec, Empty, ListAndWatchResponse,
    NodePrepareResourceResponse, NodePrepareResourcesResponse, NodeUnprepareResourceResponse,
    NodeUnprepareResourcesResponse, NodeWatchResourcesResponse, PluginDevice, PluginInfo,
    PreferredAllocationRequest, PreferredAllocationResponse, PreparedDevice, RegisterRequest,
    RegistrationStatus, ReportedDeviceHealth,
};
use kactor_plugins::{GrpcCode, GrpcResponse, GrpcStreamSender, PluginClient, serve};
use kactor_runtime::env::{Env, Executor};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::{UnixListener, UnixStream};

pub const GPU: &str = "example.com/gpu";
pub const DRIVER: &str = "dra.example.com";

#[derive(Default)]
pub struct FakePluginState {
    /// Device IDs, each with whether it is healthy.
    devices: BTreeMap<String, bool>,
    /// The open `ListAndWatch` streams.
    watchers: Vec<GrpcStreamSender>,
    /// Calls that never get a response.
    hung_calls: Vec<GrpcStreamSender>,
    pub calls: Vec<String>,
    pub hangs: bool,
    pub fails: bool,
    /// Whether the devices also have CDI names.
    pub has_cdi: bool,
}

impl FakePluginState {
    fn list(&self) -> ListAndWatchResponse {
        let device = |(id, is_healthy): (&String, &bool)| PluginDevice {
            id: id.clone(),
            health: if *is_healthy { "Healthy" } else { "Unhealthy" }.to_owned(),
        };
        ListAndWatchResponse { devices: self.devices.iter().map(device).collect() }
    }

    fn allocate_response(&self, ids: &[String]) -> ContainerAllocateResponse {
        let device = |id: &String| DeviceSpec {
            container_path: format!("/dev/{id}"),
            host_path: "/dev/null".to_owned(),
            permissions: "rw".to_owned(),
        };
        let cdi_ids = ids.iter().filter(|_| self.has_cdi);
        ContainerAllocateResponse {
            envs: [("GPUS".to_owned(), ids.join(","))].into(),
            devices: ids.iter().map(device).collect(),
            cdi_devices: cdi_ids.map(|it| CdiDevice { name: format!("{GPU}={it}") }).collect(),
            ..ContainerAllocateResponse::default()
        }
    }

    /// Records the call. Returns a response if a fault is injected.
    fn record_call(&mut self, call: String) -> Option<GrpcResponse> {
        self.calls.push(call);
        if self.hangs {
            let (sender, response) = GrpcResponse::streaming();
            self.hung_calls.push(sender);
            return Some(response);
        }
        let fail = |_: Empty| Err::<Empty, _>((GrpcCode::INTERNAL, "injected failure".to_owned()));
        self.fails.then(|| GrpcResponse::unary(Bytes::from_static(&[0; 5]), fail))
    }

    fn handle(&mut self, method: &str, request: Bytes) -> GrpcResponse {
        let call = method.rsplit('/').next().unwrap().to_owned();
        match call.as_str() {
            "ListAndWatch" => {
                let (sender, response) = GrpcResponse::streaming();
                assert!(sender.send(&self.list()));
                self.watchers.push(sender);
                response
            }
            "GetPreferredAllocation" => {
                GrpcResponse::unary(request, |it: PreferredAllocationRequest| {
                    let container_request = &it.container_requests[0];
                    let size = usize::try_from(container_request.size).unwrap();
                    // Prefer the last devices.
                    let ids =
                        container_request.available.iter().rev().take(size).cloned().collect();
                    Ok(PreferredAllocationResponse { container_responses: vec![DeviceIds { ids }] })
                })
            }
            "Allocate" => match self.record_call(call) {
                Some(fault) => fault,
                None => GrpcResponse::unary(request, |it: AllocateRequest| {
                    let ids = &it.container_requests[0].ids;
                    Ok(AllocateResponse { container_responses: vec![self.allocate_response(ids)] })
                }),
            },
            "PreStartContainer" => {
                self.calls.push(call);
                GrpcResponse::unary(request, |_: DeviceIds| Ok(Empty {}))
            }
            other => GrpcResponse::unimplemented(other),
        }
    }
}

/// Serves a socket until the executors stop. Returns once the socket exists.
async fn listen<F>(env: &Env, socket: &Path, handler: F)
where
    F: Fn(&str, Bytes) -> GrpcResponse + Send + Sync + 'static,
{
    let _ = fs::remove_file(socket);
    let (task_env, path) = (env.clone(), socket.to_owned());
    env.spawn(Executor::Node, async move {
        let listener = UnixListener::bind(path).unwrap();
        serve(task_env, listener, handler).await;
    });
    while !socket.exists() {
        env.sleep(Duration::from_millis(10)).await;
    }
}

/// A fake device plugin with devices named `a`, `b` and so on.
pub struct GpuPlugin {
    state: Arc<Mutex<FakePluginState>>,
}

impl GpuPlugin {
    /// Starts listening, and registers as soon as the node accepts connections.
    pub async fn start(env: &Env, root: &Path, devices: &str) -> Self {
        let dir = root.join("device-plugins");
        let kubelet = PluginClient::new(env.clone(), dir.join("kubelet.sock"));
        let devices = devices.split(' ').map(|it| (it.to_owned(), true)).collect();
        let state = Arc::new(Mutex::new(FakePluginState { devices, ..FakePluginState::default() }));
        // The socket file exists as soon as `bind` returns, but connections are refused until `listen`.
        while UnixStream::connect(dir.join("kubelet.sock")).await.is_err() {
            env.sleep(Duration::from_millis(10)).await;
        }
        let shared = state.clone();
        let handler = move |method: &str, request| shared.lock().handle(method, request);
        listen(env, &dir.join("gpu.sock"), handler).await;
        let request = RegisterRequest {
            version: "v1beta1".to_owned(),
            endpoint: "gpu.sock".to_owned(),
            resource_name: GPU.to_owned(),
            options: Some(DevicePluginOptions {
                pre_start_required: true,
                get_preferred_allocation_available: true,
            }),
        };
        let method = "/v1beta1.Registration/Register";
        kubelet.call::<Empty>(method, &request, Duration::from_secs(20)).await.unwrap();
        Self { state }
    }

    pub fn state(&self) -> MutexGuard<'_, FakePluginState> {
        self.state.lock()
    }

    pub fn mark_unhealthy(&self, id: &str) {
        let mut state = self.state();
        state.devices.insert(id.to_owned(), false);
        let list = state.list();
        state.watchers.retain(|it| it.send(&list));
    }

    /// Closes all open streams and calls.
    pub fn crash(&self) {
        let mut state = self.state();
        state.watchers.clear();
        state.hung_calls.clear();
    }
}

/// The state of the fake DRA driver.
#[derive(Default)]
pub struct DraState {
    pub prepared: Vec<String>,
    pub call_count: usize,
    pub fails: bool,
    pub has_cdi: bool,
    /// Whether the devices are for all requests of a claim, instead of the request with their name.
    pub serves_all_requests: bool,
    /// The open health streams.
    pub health_watchers: Vec<GrpcStreamSender>,
    health: NodeWatchResourcesResponse,
}

impl DraState {
    /// Reports the health of device `one`, now and on later streams.
    pub fn report_health(&mut self, health: i32, message: &str, timeout_seconds: i64) {
        let id = DeviceIdentifier { pool_name: "pool".to_owned(), device_name: "one".to_owned() };
        self.health.devices = vec![ReportedDeviceHealth {
            device: Some(id),
            health,
            health_check_timeout_seconds: timeout_seconds,
            message: message.to_owned(),
        }];
        self.health_watchers.retain(|it| it.send(&self.health));
    }

    fn handle(&mut self, method: &str, request: Bytes) -> GrpcResponse {
        let error = if self.fails { "injected failure" } else { "" }.to_owned();
        match method {
            "/pluginregistration.Registration/GetInfo" => {
                GrpcResponse::unary(request, |_: Empty| {
                    Ok(PluginInfo {
                        kind: "DRAPlugin".to_owned(),
                        name: DRIVER.to_owned(),
                        endpoint: String::new(),
                        supported_versions: vec!["v1.DRAPlugin".to_owned()],
                    })
                })
            }
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                GrpcResponse::unary(request, |it: RegistrationStatus| {
                    assert!(it.plugin_registered, "{}", it.error);
                    Ok(Empty {})
                })
            }
            // Only the older version, so the node has to fall back to it.
            "/v1alpha1.DRAResourceHealth/NodeWatchResources" => {
                let (sender, response) = GrpcResponse::streaming();
                assert!(sender.send(&self.health));
                self.health_watchers.push(sender);
                response
            }
            "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources" => {
                GrpcResponse::unary(request, |it: ClaimsRequest| {
                    let uid = it.claims[0].uid.clone();
                    self.call_count += 1;
                    self.prepared.push(uid.clone());
                    let (has_cdi, serves_all) = (self.has_cdi, self.serves_all_requests);
                    let device = |request: &str| PreparedDevice {
                        request_names: Vec::from_iter((!serves_all).then(|| request.to_owned())),
                        cdi_device_ids: match has_cdi {
                            true => vec![format!("{DRIVER}/x={uid}-{request}")],
                            false => Vec::new(),
                        },
                        pool_name: "pool".to_owned(),
                        device_name: request.to_owned(),
                        share_id: Some(format!("share-{request}")),
                    };
                    let devices = vec![device("one"), device("two")];
                    let response = NodePrepareResourceResponse { devices, error };
                    Ok(NodePrepareResourcesResponse { claims: [(uid, response)].into() })
                })
            }
            "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources" => {
                GrpcResponse::unary(request, |it: ClaimsRequest| {
                    let uid = it.claims[0].uid.clone();
                    self.call_count += 1;
                    if error.is_empty() {
                        self.prepared.retain(|it| *it != uid);
                    }
                    let response = NodeUnprepareResourceResponse { error };
                    Ok(NodeUnprepareResourcesResponse { claims: [(uid, response)].into() })
                })
            }
            other => GrpcResponse::unimplemented(other),
        }
    }
}

pub async fn start_driver(env: &Env, root: &Path) -> Arc<Mutex<DraState>> {
    let dir = root.join("plugins_registry");
    fs::create_dir_all(&dir).unwrap();
    let state = Arc::new(Mutex::new(DraState::default()));
    let shared = state.clone();
    let handler = move |method: &str, request| shared.lock().handle(method, request);
    listen(env, &dir.join("dra-reg.sock"), handler).await;
    state
}
