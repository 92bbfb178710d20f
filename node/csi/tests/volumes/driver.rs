//! A fake CSI driver: it enforces the specification's call order, is idempotent, and injects faults on request.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kactor_csi::messages::{
    Empty, NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetCapabilitiesResponse,
    NodeGetInfoResponse, NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse,
    NodePublishVolumeRequest, NodeRpc, NodeServiceCapability, NodeStageVolumeRequest,
    NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, PluginInfo, RegistrationStatus, Topology,
    VolumeCapability, VolumeUsage,
};
use kactor_plugins::{GrpcCode, GrpcResponse, serve};
use kactor_runtime::env::{Env, Executor};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::UnixListener;

pub const NAME: &str = "test.csi.example";

/// The fault to inject into the next mutating call.
#[derive(Debug, Clone, Copy)]
pub enum InjectedFault {
    /// The call fails without any effect.
    FailBefore(GrpcCode),
    /// The call takes effect but returns an error.
    FailAfter(GrpcCode),
}

#[derive(Default)]
pub struct FakeState {
    /// Volume ID → staging path.
    staged: BTreeMap<String, String>,
    /// Target path → volume ID.
    published: BTreeMap<String, String>,
    /// Every mutating call, as a short method name and its pod.
    pub calls: Vec<String>,
    pub fault: Option<InjectedFault>,
    /// Like `fault`, but waits for the next unstage call.
    pub unstage_fault: Option<InjectedFault>,
    /// The used part of each volume's 100 bytes; `None` makes the stats call fail.
    pub used_bytes: Option<i64>,
    /// The registration status that the node reported.
    pub is_registered: Option<bool>,
    /// Whether the driver advertises VOLUME_MOUNT_GROUP.
    pub supports_mount_group: bool,
    /// The `volume_mount_group` of each stage and publish call.
    pub mount_groups: Vec<String>,
    /// The mount options of all stage and publish calls.
    pub mount_flags: Vec<String>,
}

type CallStatus = (GrpcCode, String);

fn reject<T>(reason: &str) -> Result<T, CallStatus> {
    Err((GrpcCode::FAILED_PRECONDITION, reason.to_owned()))
}

impl FakeState {
    fn record_capability(&mut self, capability: Option<&VolumeCapability>) {
        let mount = capability.and_then(|it| it.mount.as_ref());
        self.mount_groups.extend(mount.map(|it| it.volume_mount_group.clone()));
        self.mount_flags.extend(mount.into_iter().flat_map(|it| it.mount_flags.clone()));
    }

    fn stage(&mut self, it: NodeStageVolumeRequest) -> Result<Empty, CallStatus> {
        self.record_capability(it.volume_capability.as_ref());
        if !Path::new(&it.staging_target_path).is_dir() {
            return reject("the staging directory does not exist");
        }
        let staging_path =
            self.staged.entry(it.volume_id).or_insert(it.staging_target_path.clone());
        if *staging_path == it.staging_target_path {
            Ok(Empty {})
        } else {
            reject("staged elsewhere")
        }
    }

    fn publish(&mut self, it: NodePublishVolumeRequest) -> Result<Empty, CallStatus> {
        self.record_capability(it.volume_capability.as_ref());
        let target = PathBuf::from(&it.target_path);
        // A volume without a staging path is an ephemeral one.
        let staged = self.staged.get(&it.volume_id);
        if !it.staging_target_path.is_empty() && staged != Some(&it.staging_target_path) {
            return reject("the volume is not staged at that path");
        }
        if !target.parent().is_some_and(Path::is_dir) {
            return reject("the target's parent directory does not exist");
        }
        match it.volume_capability.is_some_and(|it| it.block.is_some() && it.mount.is_none()) {
            true => fs::write(&target, "").unwrap(),
            false => fs::create_dir_all(&target).unwrap(),
        }
        self.published.insert(it.target_path, it.volume_id);
        Ok(Empty {})
    }

    fn unpublish(&mut self, it: NodeUnpublishVolumeRequest) -> Result<Empty, CallStatus> {
        if self.published.remove(&it.target_path).is_some() {
            let target = Path::new(&it.target_path);
            let removed =
                if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) };
            removed.unwrap();
        }
        Ok(Empty {})
    }

    fn unstage(&mut self, it: NodeUnstageVolumeRequest) -> Result<Empty, CallStatus> {
        if self.published.values().any(|volume| *volume == it.volume_id) {
            return reject("the volume is still published");
        }
        self.staged.remove(&it.volume_id);
        Ok(Empty {})
    }

    fn expand(
        &mut self,
        it: NodeExpandVolumeRequest,
    ) -> Result<NodeExpandVolumeResponse, CallStatus> {
        if !self.published.contains_key(&it.volume_path) {
            return reject("the volume is not published at that path");
        }
        let capacity_bytes = it.capacity_range.map_or(0, |it| it.required_bytes);
        Ok(NodeExpandVolumeResponse { capacity_bytes })
    }

    fn measure(
        &self,
        it: NodeGetVolumeStatsRequest,
    ) -> Result<NodeGetVolumeStatsResponse, CallStatus> {
        let is_mounted = self.published.get(&it.volume_path) == Some(&it.volume_id)
            && self.staged.get(&it.volume_id) == Some(&it.staging_target_path);
        let Some(used) = self.used_bytes.filter(|_| is_mounted) else {
            return reject("stats are unavailable");
        };
        let bytes =
            VolumeUsage { available: 100 - used, total: 100, used, unit: VolumeUsage::BYTES };
        let invalid = VolumeUsage { available: -1, total: 1, used: 2, unit: VolumeUsage::INODES };
        Ok(NodeGetVolumeStatsResponse { usage: vec![invalid, bytes] })
    }

    /// Records the call and executes it, subject to the pending fault.
    fn run_mutating_call<T>(
        &mut self,
        call: String,
        work: impl FnOnce(&mut Self) -> Result<T, CallStatus>,
    ) -> Result<T, CallStatus> {
        if call == "unstage" && self.unstage_fault.is_some() {
            self.fault = self.unstage_fault.take();
        }
        self.calls.push(call);
        match self.fault.take() {
            None => work(self),
            Some(InjectedFault::FailBefore(code)) => Err((code, "injected fault".to_owned())),
            Some(InjectedFault::FailAfter(code)) => {
                work(self)?;
                Err((code, "injected fault".to_owned()))
            }
        }
    }

    /// Whether no volume is staged or published.
    pub fn is_empty(&self) -> bool {
        self.staged.is_empty() && self.published.is_empty()
    }
}

#[derive(Clone)]
pub struct FakeCsiDriver {
    state: Arc<Mutex<FakeState>>,
    pub registration_socket: PathBuf,
    pub endpoint: PathBuf,
}

impl FakeCsiDriver {
    /// Listens under the kubelet directory `root`.
    pub fn start(env: &Env, root: &Path) -> Self {
        let (registry, plugin_dir) =
            (root.join("plugins_registry"), root.join("plugins").join(NAME));
        fs::create_dir_all(&registry).unwrap();
        fs::create_dir_all(&plugin_dir).unwrap();
        let driver = Self {
            state: Arc::default(),
            registration_socket: registry.join("test-reg.sock"),
            endpoint: plugin_dir.join("csi.sock"),
        };
        for socket in [&driver.registration_socket, &driver.endpoint] {
            let listener = UnixListener::bind(socket).unwrap();
            let server = driver.clone();
            let handler = move |method: &str, request| server.handle(method, request);
            env.spawn(Executor::Node, serve(env.clone(), listener, handler));
        }
        driver
    }

    pub fn state(&self) -> MutexGuard<'_, FakeState> {
        self.state.lock()
    }

    /// Returns the calls since the previous invocation.
    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.state().calls)
    }

    fn handle(&self, method: &str, request: Bytes) -> GrpcResponse {
        let mut state = self.state();
        match method.rsplit('/').next().unwrap_or_default() {
            "GetInfo" => GrpcResponse::unary(request, |_: Empty| {
                Ok(PluginInfo {
                    kind: "CSIPlugin".to_owned(),
                    name: NAME.to_owned(),
                    endpoint: self.endpoint.to_string_lossy().into_owned(),
                    supported_versions: vec!["1.0.0".to_owned()],
                })
            }),
            "NotifyRegistrationStatus" => GrpcResponse::unary(request, |it: RegistrationStatus| {
                state.is_registered = Some(it.plugin_registered);
                Ok(Empty {})
            }),
            "NodeGetInfo" => GrpcResponse::unary(request, |_: Empty| {
                let segments = [("zone.example".to_owned(), "a".to_owned())].into();
                Ok(NodeGetInfoResponse {
                    node_id: "node-7".to_owned(),
                    max_volumes_per_node: 3,
                    accessible_topology: Some(Topology { segments }),
                })
            }),
            "NodeGetCapabilities" => GrpcResponse::unary(request, |_: Empty| {
                let rpcs = [
                    NodeRpc::STAGE_UNSTAGE_VOLUME,
                    NodeRpc::EXPAND_VOLUME,
                    NodeRpc::GET_VOLUME_STATS,
                ];
                let capability = |kind| NodeServiceCapability { rpc: Some(NodeRpc { kind }) };
                let mount_group = state.supports_mount_group.then_some(NodeRpc::VOLUME_MOUNT_GROUP);
                let capabilities = rpcs.into_iter().chain(mount_group).map(capability).collect();
                Ok(NodeGetCapabilitiesResponse { capabilities })
            }),
            "NodeStageVolume" => GrpcResponse::unary(request, |it| {
                state.run_mutating_call("stage".to_owned(), |fake| fake.stage(it))
            }),
            "NodeUnstageVolume" => GrpcResponse::unary(request, |it| {
                state.run_mutating_call("unstage".to_owned(), |fake| fake.unstage(it))
            }),
            "NodePublishVolume" => GrpcResponse::unary(request, |it: NodePublishVolumeRequest| {
                let call = format!("publish {}", pod_uid_from_target(&it.target_path));
                state.run_mutating_call(call, |fake| fake.publish(it))
            }),
            "NodeUnpublishVolume" => {
                GrpcResponse::unary(request, |it: NodeUnpublishVolumeRequest| {
                    let call = format!("unpublish {}", pod_uid_from_target(&it.target_path));
                    state.run_mutating_call(call, |fake| fake.unpublish(it))
                })
            }
            "NodeExpandVolume" => GrpcResponse::unary(request, |it| {
                state.run_mutating_call("expand".to_owned(), |fake| fake.expand(it))
            }),
            "NodeGetVolumeStats" => GrpcResponse::unary(request, |it| state.measure(it)),
            other => GrpcResponse::unimplemented(other),
        }
    }
}

/// Extracts the pod UID from `ROOT/pods/UID/volumes/…`, or `…/publish/NAME/UID` for a block device.
fn pod_uid_from_target(target: &str) -> &str {
    match target.split_once("/pods/") {
        Some((_, rest)) => rest.split('/').next().unwrap_or_default(),
        None => target.rsplit('/').next().unwrap_or_default(),
    }
}
