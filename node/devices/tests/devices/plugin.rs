//! A device plugin and a driver of dynamic resources for tests: they do as they are told, also badly.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kactor_devices::messages::{
    AllocateRequest, AllocateResponse, CdiDevice, ClaimsRequest, ContainerAllocateResponse,
    DeviceIds, DevicePluginOptions, DeviceSpec, Empty, ListAndWatchResponse,
    NodePrepareResourceResponse, NodePrepareResourcesResponse, NodeUnprepareResourceResponse,
    NodeUnprepareResourcesResponse, PluginDevice, PluginInfo, PreferredAllocationRequest,
    PreferredAllocationResponse, PreparedDevice, RegisterRequest, RegistrationStatus,
};
use kactor_plugins::{Answered, Code, Plugin, Teller, serve};
use kactor_runtime::env::{Env, Lane};
use tokio::net::UnixListener;

pub const GPU: &str = "example.com/gpu";
pub const DRIVER: &str = "dra.example.com";

#[derive(Default)]
pub struct State {
    /// With whether they are well.
    devices: BTreeMap<String, bool>,
    /// Who follows the list.
    lists: Vec<Teller>,
    /// Calls that get no answer.
    open: Vec<Teller>,
    pub calls: Vec<String>,
    pub hangs: bool,
    pub refuses: bool,
    /// Its devices have CDI names, too.
    pub has_cdi: bool,
}

impl State {
    fn list(&self) -> ListAndWatchResponse {
        let device = |(id, is_well): (&String, &bool)| PluginDevice {
            id: id.clone(),
            health: if *is_well { "Healthy" } else { "Unhealthy" }.to_owned(),
        };
        ListAndWatchResponse { devices: self.devices.iter().map(device).collect() }
    }

    fn equipment(&self, ids: &[String]) -> ContainerAllocateResponse {
        let device = |id: &String| DeviceSpec {
            container_path: format!("/dev/{id}"),
            host_path: "/dev/null".to_owned(),
            permissions: "rw".to_owned(),
        };
        let named = ids.iter().filter(|_| self.has_cdi);
        ContainerAllocateResponse {
            envs: [("GPUS".to_owned(), ids.join(","))].into(),
            devices: ids.iter().map(device).collect(),
            cdi_devices: named.map(|it| CdiDevice { name: format!("{GPU}={it}") }).collect(),
            ..ContainerAllocateResponse::default()
        }
    }

    /// Writes the call down; an answer, if it is to be none of the ordinary ones.
    fn called(&mut self, call: String) -> Option<Answered> {
        self.calls.push(call);
        if self.hangs {
            let (teller, answered) = Answered::many();
            self.open.push(teller);
            return Some(answered);
        }
        let refuse = |_: Empty| Err::<Empty, _>((Code::INTERNAL, "as it was told".to_owned()));
        self.refuses.then(|| Answered::with(Bytes::from_static(&[0; 5]), refuse))
    }

    fn answer(&mut self, method: &str, request: Bytes) -> Answered {
        let call = method.rsplit('/').next().unwrap().to_owned();
        match call.as_str() {
            "ListAndWatch" => {
                let (teller, answered) = Answered::many();
                assert!(teller.tell(&self.list()));
                self.lists.push(teller);
                answered
            }
            "GetPreferredAllocation" => {
                Answered::with(request, |it: PreferredAllocationRequest| {
                    let asked = &it.container_requests[0];
                    let size = usize::try_from(asked.size).unwrap();
                    // The last ones.
                    let ids = asked.available.iter().rev().take(size).cloned().collect();
                    Ok(PreferredAllocationResponse { container_responses: vec![DeviceIds { ids }] })
                })
            }
            "Allocate" => match self.called(call) {
                Some(odd) => odd,
                None => Answered::with(request, |it: AllocateRequest| {
                    let ids = &it.container_requests[0].ids;
                    Ok(AllocateResponse { container_responses: vec![self.equipment(ids)] })
                }),
            },
            "PreStartContainer" => {
                self.calls.push(call);
                Answered::with(request, |_: DeviceIds| Ok(Empty {}))
            }
            other => Answered::unknown(other),
        }
    }
}

/// Serves at a socket for as long as the lanes live; comes back when somebody can connect.
async fn listen<F>(env: &Env, socket: &Path, answer: F)
where
    F: Fn(&str, Bytes) -> Answered + Send + Sync + 'static,
{
    let _ = fs::remove_file(socket);
    let (of, at) = (env.clone(), socket.to_owned());
    env.spawn(Lane::Node, async move {
        let listener = UnixListener::bind(at).unwrap();
        serve(of, listener, answer).await;
    });
    while !socket.exists() {
        env.sleep(Duration::from_millis(10)).await;
    }
}

/// Has devices that are called `a`, `b` and so on.
pub struct GpuPlugin {
    state: Arc<Mutex<State>>,
}

impl GpuPlugin {
    /// Listens, and registers as soon as the node takes that.
    pub async fn start(env: &Env, root: &Path, devices: &str) -> Self {
        let folder = root.join("device-plugins");
        let kubelet = Plugin::new(env.clone(), folder.join("kubelet.sock"));
        let devices = devices.split(' ').map(|it| (it.to_owned(), true)).collect();
        let state = Arc::new(Mutex::new(State { devices, ..State::default() }));
        while !folder.join("kubelet.sock").exists() {
            env.sleep(Duration::from_millis(10)).await;
        }
        let of = state.clone();
        let answer = move |method: &str, request| of.lock().unwrap().answer(method, request);
        listen(env, &folder.join("gpu.sock"), answer).await;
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

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn falls_ill(&self, id: &str) {
        let mut state = self.state();
        state.devices.insert(id.to_owned(), false);
        let list = state.list();
        assert!(state.lists.iter().all(|it| it.tell(&list)));
    }

    /// Ends what it had under way.
    pub fn crash(&self) {
        let mut state = self.state();
        state.lists.clear();
        state.open.clear();
    }
}

/// Prepares claims, and remembers which.
#[derive(Default)]
pub struct DraState {
    pub prepared: Vec<String>,
    pub n_calls: usize,
    pub refuses: bool,
    pub has_cdi: bool,
}

impl DraState {
    fn answer(&mut self, method: &str, request: Bytes) -> Answered {
        let error = if self.refuses { "as it was told" } else { "" }.to_owned();
        match method {
            "/pluginregistration.Registration/GetInfo" => Answered::with(request, |_: Empty| {
                Ok(PluginInfo {
                    kind: "DRAPlugin".to_owned(),
                    name: DRIVER.to_owned(),
                    endpoint: String::new(),
                    supported_versions: vec!["v1.DRAPlugin".to_owned()],
                })
            }),
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                Answered::with(request, |it: RegistrationStatus| {
                    assert!(it.plugin_registered, "{}", it.error);
                    Ok(Empty {})
                })
            }
            "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources" => {
                Answered::with(request, |it: ClaimsRequest| {
                    let uid = it.claims[0].uid.clone();
                    self.n_calls += 1;
                    self.prepared.push(uid.clone());
                    let has_cdi = self.has_cdi;
                    let device = |request: &str| PreparedDevice {
                        request_names: vec![request.to_owned()],
                        cdi_device_ids: match has_cdi {
                            true => vec![format!("{DRIVER}/x={uid}-{request}")],
                            false => Vec::new(),
                        },
                        pool_name: "pool".to_owned(),
                        device_name: request.to_owned(),
                    };
                    let devices = vec![device("one"), device("two")];
                    let said = NodePrepareResourceResponse { devices, error };
                    Ok(NodePrepareResourcesResponse { claims: [(uid, said)].into() })
                })
            }
            "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources" => {
                Answered::with(request, |it: ClaimsRequest| {
                    let uid = it.claims[0].uid.clone();
                    self.n_calls += 1;
                    if error.is_empty() {
                        self.prepared.retain(|it| *it != uid);
                    }
                    let said = NodeUnprepareResourceResponse { error };
                    Ok(NodeUnprepareResourcesResponse { claims: [(uid, said)].into() })
                })
            }
            other => Answered::unknown(other),
        }
    }
}

pub async fn start_driver(env: &Env, root: &Path) -> Arc<Mutex<DraState>> {
    let folder = root.join("plugins_registry");
    fs::create_dir_all(&folder).unwrap();
    let state = Arc::new(Mutex::new(DraState::default()));
    let of = state.clone();
    let answer = move |method: &str, request| of.lock().unwrap().answer(method, request);
    listen(env, &folder.join("dra-reg.sock"), answer).await;
    state
}
