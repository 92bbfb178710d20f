//! The runtime driver, which runs in the node agent: prepares what a pod's shim runs, sends requests to the shim, and
//! reads the records that the shim writes.
//!
//! The driver keeps no state of its own: `list` reads the directories, so a new agent finds what the previous one left.
//! Blocking work (unpacking, mounting, removing) runs on `Executor::Blocking`, and communication with shims is
//! asynchronous.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use kactor_drivers::features::{self, Features, LINUX_RECURSIVE_READ_ONLY};
use kactor_drivers::image::{ImageProgress, Offer, SharedContent};
use kactor_drivers::validation;
use kactor_drivers::{
    AttachSpec, CgroupLimits, ContainerId, ContainerSpec, ContainerState, ContainerStats, CpuSet,
    Driver, DriverError, DriverEvent, DriverEventPublisher, DriverEventReceiver, ExecSession,
    ExecSpec, FreezeGate, Image, OnDrop, PodAccess, RegistryAuth, SandboxId, SandboxSpec,
    SandboxStatus, Stdin, Terminal,
};
use kactor_images::ImageStore;
use kactor_images::error::driver_error;
use kactor_images::registry::hosts::RegistryHosts;
use kactor_mounts::usage;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;

use crate::apparmor;
use crate::cgroups::{Hierarchy, child_dirs, pod_path};
use crate::config_json::RUNTIME_NAME;
use crate::layout::{NodeLayout, container_dir_name, parse_container_dir_name};
use crate::protocol::{KillScope, ShimErrorKind, ShimReply, ShimRequest};
use crate::runtime_handlers::{RuntimeHandler, RuntimeHandlers};
use crate::sealed_executable::SealedExecutable;

mod connection;
mod container_cgroup;
mod declared_volumes;
mod exec_files;
mod image_eviction;
mod image_volume;
mod installed_runtime;
mod launcher_client;
mod legacy_shim;
mod mount_checks;
mod pid_target;
mod prepare;
mod pulls;
mod remove;
mod resize;
mod run_dir;
mod sessions;
mod shared_images;
pub mod start_check;
mod startup;
mod status;
mod unsaved_exits;
mod user_namespace;
mod written_directories;

use connection::ShimConnection;
use image_eviction::{ImageUse, ImageUses};

const SHIM_WATCH: TaskSpec =
    TaskSpec::new("shim", Executor::Node, "relays the exits of a pod's containers");
pub use remove::purge_node;

/// How to start a shim: an executable, and arguments that precede the shim's own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimProgram {
    pub program: PathBuf,
    pub args: Vec<String>,
}

impl ShimProgram {
    /// Returns `kactor shim …`, using the running executable.
    pub fn current_exe() -> Self {
        Self { program: PathBuf::from("/proc/self/exe"), args: vec!["shim".to_owned()] }
    }
}

pub struct EmbeddedConfig {
    /// Identifies this node on a host that runs several. It is part of the name of everything that is created outside
    /// `state_dir` and `run_dir`.
    pub node_id: String,
    /// Persistent directory for pod records and the containers' writable layers.
    pub state_dir: PathBuf,
    /// Directory on tmpfs for sockets and namespaces. Keep the path short.
    pub run_dir: PathBuf,
    /// Directory for the pods' mounts. Monitoring agents skip the mounts below the kubelet directory.
    pub mounts_dir: PathBuf,
    pub runtime_handlers: Vec<RuntimeHandler>,
    pub images: Arc<ImageStore>,
    pub registries: Arc<RegistryHosts>,
    pub shim: ShimProgram,
}

/// The first Linux version with `mount_setattr`, which every container mount needs.
pub const LINUX_MIN: (u32, u32) = (5, 12);

/// The timeout for forking a shim. It applies a second time to the shim's setup.
const SHIM_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before checking whether a shim is alive, because an exiting shim closes its socket before it releases its
/// lock.
const SHIM_EXIT_DELAY: Duration = Duration::from_millis(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const KILL_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before reconnecting to a shim that closed the watch connection.
const REWATCH_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct EmbeddedDriver {
    inner: Arc<EmbeddedDriverInner>,
}

struct EmbeddedDriverInner {
    node_id: String,
    layout: NodeLayout,
    runtime_handlers: RuntimeHandlers,
    images: Arc<ImageStore>,
    registries: Arc<RegistryHosts>,
    hierarchy: Hierarchy,
    shim: ShimProgram,
    shim_executable: SealedExecutable,
    /// The socket to the most recent launcher (the process that forks the shims), which may have exited.
    launcher: Mutex<Option<UnixStream>>,
    /// The capabilities that this process can grant.
    bounding_set: BTreeSet<String>,
    env: Env,
    events: DriverEventPublisher,
    /// Serializes image volume mounts, since containers of one pod start concurrently and may share a volume.
    image_mount_lock: Mutex<()>,
    /// Held while a user namespace ID range is allocated to a pod.
    id_range_lock: Mutex<()>,
    /// Held while the limits and the record of a pod or container are changed.
    resize_lock: Mutex<()>,
    unsaved_exits: unsaved_exits::UnsavedExits,
    image_uses: ImageUses,
    /// The names of the pods that had the shim of an earlier revision when the driver started.
    unsafe_pods: Mutex<BTreeMap<SandboxId, String>>,
    apparmor_update: tokio::sync::OnceCell<()>,
    is_selinux_enforcing: bool,
    freeze_gate: FreezeGate,
    /// Why the last `start_check` failed.
    start_problem: Mutex<Option<String>>,
}

impl EmbeddedDriver {
    /// Publishes a pod's container exits until its shim is gone.
    fn watch(&self, id: SandboxId) {
        let inner = self.inner.clone();
        let mut has_run = false;
        self.inner.env.start_pump(SHIM_WATCH.instance(&id), async move || {
            if std::mem::replace(&mut has_run, true) {
                inner.events.publish(DriverEvent::Resync); // Exits were missed during the restart.
            }
            inner.watch(id.clone()).await;
        });
    }

    /// Runs `work` on the blocking executor.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&EmbeddedDriverInner) -> Result<T, DriverError> + Send + 'static,
    ) -> Result<T, DriverError> {
        let inner = self.inner.clone();
        let result = self.inner.env.blocking(async move { work(&inner) }).await;
        result.unwrap_or_else(|| {
            let reason = "the blocking executor has stopped".to_owned();
            Err(DriverError::Runtime {
                operation: "running a container runtime operation".to_owned(),
                reason,
            })
        })
    }

    async fn start_shim(&self, id: &SandboxId) -> Result<(), DriverError> {
        const OPERATION: &str = "starting the pod's shim";
        let io_error = |it| DriverError::io(OPERATION, it);
        let pod = self.inner.layout.pod(id);
        let error_file = pod.shim_error();
        let progress =
            self.blocking(move |inner| inner.launch_shim(&pod).map_err(io_error)).await?;
        progress.set_nonblocking(true).map_err(io_error)?;
        let mut progress = tokio::net::UnixStream::from_std(progress).map_err(io_error)?;
        futures::select_biased! {
            _closed = progress.read_u8().fuse() => {}
            () = self.inner.env.sleep(SHIM_START_TIMEOUT).fuse() => {
                let limit_ms = SHIM_START_TIMEOUT.as_millis() as u64;
                return Err(DriverError::Timeout { operation: OPERATION.to_owned(), limit_ms });
            }
        }
        if let Ok(reason) = std::fs::read_to_string(error_file) {
            return Err(DriverError::Runtime { operation: OPERATION.to_owned(), reason });
        }
        let mut connection = self.connect(id)?;
        match connection.call(&ShimRequest::Hello, &self.inner.env).await? {
            ShimReply::Hello { .. } => Ok(()),
            other => Err(connection.unexpected_reply_error(&other)),
        }
    }

    fn connect(&self, id: &SandboxId) -> Result<ShimConnection, DriverError> {
        ShimConnection::open(&self.inner.layout.pod(id), id)
    }

    /// Sends a request that expects the reply `Done`.
    async fn call(&self, id: &ContainerId, request: ShimRequest) -> Result<(), DriverError> {
        let mut connection = self.connect(&id.sandbox)?;
        match connection.call(&request, &self.inner.env).await? {
            ShimReply::Done => Ok(()),
            ShimReply::Rejected { kind, reason } => Err(shim_error(id, kind, reason)),
            other => Err(connection.unexpected_reply_error(&other)),
        }
    }

    /// Waits for the container to exit. Returns `false` on timeout.
    async fn wait(&self, id: &ContainerId, timeout: Duration) -> Result<bool, DriverError> {
        let mut connection = self.connect(&id.sandbox)?;
        connection.send(&ShimRequest::Wait { container: container_dir_name(id) }).await?;
        let mut sleep = self.inner.env.sleep(timeout).fuse();
        let reply = {
            let mut reply = std::pin::pin!(connection.receive().fuse());
            futures::select_biased! {
                reply = reply => reply?,
                () = sleep => return Ok(false),
            }
        };
        match reply {
            ShimReply::Exited { exit, .. } => {
                let layout = self.inner.layout.pod(&id.sandbox).container(id);
                self.inner.unsaved_exits.record_if_unsaved(id, &layout, exit);
                Ok(true)
            }
            ShimReply::Rejected { kind, reason } => Err(shim_error(id, kind, reason)),
            other => Err(connection.unexpected_reply_error(&other)),
        }
    }

    async fn state(&self, id: &ContainerId) -> Result<Option<ContainerState>, DriverError> {
        let id = id.clone();
        self.blocking(move |inner| Ok(inner.container(&id)?.map(|it| it.state))).await
    }
}

/// The first Linux version that supports overlayfs on idmapped mounts.
const LINUX_USER_NAMESPACES: (u32, u32) = (5, 19);

fn host_features() -> Features {
    let linux = features::kernel_version();
    Features {
        recursive_read_only: linux >= LINUX_RECURSIVE_READ_ONLY,
        // The pods' ranges of IDs lie beyond those that a user namespace gets.
        user_namespaces: linux >= LINUX_USER_NAMESPACES && !features::is_in_user_namespace(),
        strict_groups: true,
    }
}

fn shim_error(id: &ContainerId, kind: ShimErrorKind, reason: String) -> DriverError {
    let container = id.to_string();
    match kind {
        ShimErrorKind::NoContainer => DriverError::ContainerNotFound(id.clone()),
        ShimErrorKind::NotRunning => {
            DriverError::WrongState { what: container, state: "exited", wanted: "running" }
        }
        ShimErrorKind::AlreadyStarted => {
            DriverError::WrongState { what: container, state: "already started", wanted: "created" }
        }
        ShimErrorKind::StartFailed => DriverError::Start { what: container, reason },
        ShimErrorKind::Unsupported | ShimErrorKind::Failed | ShimErrorKind::Other => {
            DriverError::Runtime { operation: container, reason }
        }
    }
}

impl EmbeddedDriverInner {
    async fn watch(&self, id: SandboxId) {
        report::waits_for("a container to exit");
        loop {
            let Err(error) = self.watch_once(&id).await;
            self.env.sleep(SHIM_EXIT_DELAY).await;
            // If the shim is still alive, it closed the connection. Reconnect so that exits keep being reported.
            if !status::is_shim_alive(&self.layout.pod(&id)) {
                break;
            }
            report::error("lost the connection to the shim", kactor_runtime::ErrorChain(&error));
            self.events.publish(DriverEvent::Resync);
            self.env.sleep(REWATCH_DELAY).await;
        }
        // Do not report `SandboxLost` for a pod that was removed.
        if self.layout.pod(&id).sandbox_json().exists() {
            self.events.publish(DriverEvent::SandboxLost(id));
        }
    }

    async fn watch_once(&self, id: &SandboxId) -> Result<std::convert::Infallible, DriverError> {
        let mut connection = ShimConnection::open(&self.layout.pod(id), id)?;
        self.request_exits(id, &mut connection).await?;
        loop {
            report::success();
            if let ShimReply::Exited { container, exit } = connection.receive().await?
                && let Some(id) = parse_container_dir_name(id, &container)
            {
                let layout = self.layout.pod(&id.sandbox).container(&id);
                self.unsaved_exits.record_if_unsaved(&id, &layout, exit);
                self.events.publish(DriverEvent::ContainerExited(id));
            }
        }
    }

    /// Subscribes to future exits, and requests past exits that are missing from the records. The shim replies to
    /// `Wait` immediately if the container has already exited.
    async fn request_exits(
        &self,
        id: &SandboxId,
        shim: &mut ShimConnection,
    ) -> Result<(), DriverError> {
        let containers =
            self.sandbox(id).ok().flatten().map(|it| it.containers).unwrap_or_default();
        let not_exited =
            containers.iter().filter(|it| !matches!(it.state, ContainerState::Exited { .. }));
        // On a connection, each `Wait` or `Watch` replaces the previous subscription. An exit between these requests is
        // not reported, just as when no client is connected. If the shim also failed to write the exit record, the exit
        // is discovered when the container is stopped.
        for container in not_exited {
            shim.send(&ShimRequest::Wait { container: container_dir_name(container.id()) }).await?;
        }
        shim.send(&ShimRequest::Watch).await
    }

    fn cgroup(&self, sandbox: &SandboxSpec) -> String {
        pod_path(&self.node_id, sandbox.qos, &sandbox.id)
    }
}

#[async_trait]
impl Driver for EmbeddedDriver {
    fn name(&self) -> &'static str {
        RUNTIME_NAME
    }

    fn version(&self) -> String {
        format!("{RUNTIME_NAME}://{}", env!("CARGO_PKG_VERSION"))
    }

    async fn features(&self) -> Result<Option<Features>, DriverError> {
        Ok(Some(host_features()))
    }

    fn has_runtime_handlers(&self) -> bool {
        true
    }

    async fn installed_handlers(&self) -> BTreeSet<String> {
        self.blocking(|inner| Ok(inner.runtime_handlers.installed())).await.unwrap_or_default()
    }

    fn pods_with_unsafe_shims(&self) -> Vec<String> {
        self.inner.unsafe_pods.lock().values().cloned().collect()
    }

    fn bypasses_selinux(&self) -> bool {
        self.inner.is_selinux_enforcing
    }

    fn not_ready_reason(&self) -> Option<String> {
        self.inner.start_problem.lock().clone()
    }

    fn enforces_apparmor(&self) -> bool {
        kactor_drivers::features::has_apparmor()
    }

    fn events(&self) -> DriverEventReceiver {
        self.inner.events.subscribe()
    }

    fn owns_images(&self) -> bool {
        true
    }

    fn take_image_damage(&self) -> Option<String> {
        self.inner.images.take_damage()
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        let reference = reference.to_owned();
        self.blocking(move |inner| {
            inner.images.image(&reference).map_err(|it| driver_error(&reference, it))
        })
        .await
    }

    async fn reserve_image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        let image = self.image(reference).await?;
        Ok(image.inspect(|it| self.inner.record_image_use(&it.id, ImageUse::Reserved)))
    }

    async fn pull_image(&self, reference: &str, auth: &RegistryAuth) -> Result<Image, DriverError> {
        self.with_image_space(|| self.pull(reference, auth)).await
    }

    async fn image_progress(&self, reference: &str) -> Option<ImageProgress> {
        let reference = reference.to_owned();
        self.blocking(move |inner| Ok(inner.images.progress(&reference))).await.ok().flatten()
    }

    fn shares_images(&self) -> bool {
        self.inner.registries.embedded_registry.is_some()
    }

    async fn pull_imported_image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        self.with_image_space(|| self.pull_imported(reference)).await
    }

    async fn pull_image_from_peer(
        &self,
        reference: &str,
        auth: &RegistryAuth,
    ) -> Result<Option<Image>, DriverError> {
        self.with_image_space(|| self.pull_from_peer(reference, auth)).await
    }

    async fn open_shared_content(
        &self,
        reference: &str,
        content: SharedContent<'_>,
    ) -> Result<Offer, DriverError> {
        self.open_shared(reference, content).await
    }

    async fn import_images(&self, tarball: &Path) -> Result<Vec<Image>, DriverError> {
        self.with_image_space(|| self.import(tarball)).await
    }

    async fn images(&self) -> Result<Vec<Image>, DriverError> {
        self.blocking(|inner| inner.images.images().map_err(|it| driver_error("all images", it)))
            .await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), DriverError> {
        let reference = reference.to_owned();
        self.blocking(move |inner| {
            inner.forget_damaged_images()?;
            let used_image_ids = inner.used_image_ids()?;
            let count_containers = |id: &str| used_image_ids.iter().filter(|it| *it == id).count();
            let removed = inner.images.remove(&reference, &count_containers);
            removed.map_err(|it| driver_error(&reference, it))
        })
        .await
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, DriverError> {
        validation::validate_ids(&spec.id, None)?;
        let id = spec.id.clone();
        let runtime = self.find_runtime(spec).await?;
        // In the status, a handler means that the pod may have a kernel of its own.
        let runtime_handler = spec.runtime_handler.clone().filter(|_| runtime.is_some());
        let spec = SandboxSpec { runtime_handler, ..spec.clone() };
        self.blocking(move |inner| inner.prepare_sandbox(&spec, runtime)).await?;
        if let Err(error) = self.start_shim(&id).await {
            // Report the first error. The next `list` finds any leftovers.
            let _ = self.remove_sandbox(&id).await;
            return Err(error);
        }
        self.watch(id.clone());
        self.sandbox(&id).await
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), DriverError> {
        validation::validate_ids(id, None)?;
        let _pass = self.inner.freeze_gate.enter(id, PodAccess::Stop).await;
        let id = id.clone();
        self.blocking(move |inner| inner.remove_sandbox(&id)).await
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, DriverError> {
        self.blocking(|inner| inner.list()).await
    }

    async fn sandbox(&self, id: &SandboxId) -> Result<SandboxStatus, DriverError> {
        validation::validate_ids(id, None)?;
        let id = id.clone();
        self.blocking(move |inner| {
            inner.sandbox(&id)?.ok_or_else(|| DriverError::SandboxNotFound(id.clone()))
        })
        .await
    }

    async fn resize_sandbox(
        &self,
        id: &SandboxId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        validation::validate_ids(id, None)?;
        let (id, limits) = (id.clone(), limits.clone());
        self.blocking(move |inner| inner.resize_sandbox(&id, &limits)).await
    }

    async fn mount_image(
        &self,
        id: &SandboxId,
        volume: &str,
        reference: &str,
    ) -> Result<PathBuf, DriverError> {
        validation::validate_ids(id, None)?;
        let mount = || {
            let (id, volume, reference) = (id.clone(), volume.to_owned(), reference.to_owned());
            self.blocking(move |inner| inner.mount_image(&id, &volume, &reference))
        };
        self.with_image_space(mount).await
    }

    fn freeze_gate(&self) -> Option<&FreezeGate> {
        Some(&self.inner.freeze_gate)
    }

    fn freezer_cgroups(&self, sandbox: &SandboxSpec) -> Vec<PathBuf> {
        let pod = self.pod_cgroups(sandbox);
        // Up to kactor 0.3 the shim is in the pod's cgroup, and it must keep answering.
        pod.iter().flat_map(|it| child_dirs(it)).filter(|it| !it.ends_with("shim")).collect()
    }

    fn pod_cgroups(&self, sandbox: &SandboxSpec) -> Vec<PathBuf> {
        Vec::from_iter(self.inner.hierarchy.dir("freezer", &self.inner.cgroup(sandbox)))
    }

    async fn create_container(&self, spec: &ContainerSpec) -> Result<(), DriverError> {
        validation::validate_ids(&spec.id.sandbox, Some(&spec.id))?;
        let create = || async {
            let spec = spec.clone();
            let apparmor =
                apparmor::prepare(&spec, &self.inner.apparmor_update, &self.inner.env).await?;
            self.blocking(move |inner| inner.prepare_container(&spec, apparmor)).await
        };
        self.with_image_space(create).await
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        match self.state(id).await? {
            None => return Err(DriverError::ContainerNotFound(id.clone())),
            Some(ContainerState::Created) => {}
            Some(ContainerState::Running { .. }) => {
                return Err(shim_error(id, ShimErrorKind::AlreadyStarted, String::new()));
            }
            Some(ContainerState::Exited { .. }) => {
                return Err(shim_error(id, ShimErrorKind::NotRunning, String::new()));
            }
        }
        self.call(id, ShimRequest::Start { container: container_dir_name(id) }).await?;
        self.inner.events.publish(DriverEvent::ContainerStarted(id.clone()));
        Ok(())
    }

    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        if !matches!(self.state(id).await?, Some(ContainerState::Running { .. })) {
            return Ok(());
        }
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Stop).await;
        let container = container_dir_name(id);
        if !grace.is_zero() {
            let container_id = id.clone();
            let signal = self.blocking(move |inner| inner.stop_signal(&container_id)).await?;
            let kill = ShimRequest::Kill {
                container: container.clone(),
                signal,
                scope: KillScope::InitProcess,
            };
            self.call(id, kill).await?;
            if self.wait(id, grace).await? {
                return Ok(());
            }
        }
        for scope in [KillScope::InitProcess, KillScope::All] {
            let signal = libc::SIGKILL;
            self.call(id, ShimRequest::Kill { container: container.clone(), signal, scope })
                .await?;
        }
        match self.wait(id, KILL_TIMEOUT).await? {
            true => Ok(()),
            false => Err(DriverError::Timeout {
                operation: format!("killing {id}"),
                limit_ms: KILL_TIMEOUT.as_millis() as u64,
            }),
        }
    }

    async fn remove_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        self.stop_container(id, Duration::ZERO).await?;
        let forget = ShimRequest::Forget { container: container_dir_name(id) };
        match self.call(id, forget).await {
            // If the shim is not running, it has no container state to remove.
            Ok(()) | Err(DriverError::Unreachable { .. }) => {}
            Err(error) => return Err(error),
        }
        let id = id.clone();
        self.blocking(move |inner| inner.remove_container(&id)).await
    }

    async fn resize_container(
        &self,
        id: &ContainerId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let (id, limits) = (id.clone(), limits.clone());
        self.blocking(move |inner| inner.resize_container(&id, &limits)).await
    }

    async fn set_container_cpuset(
        &self,
        id: &ContainerId,
        cpus: &CpuSet,
    ) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let (id, cpus) = (id.clone(), cpus.clone());
        self.blocking(move |inner| inner.set_cpuset(&id, &cpus)).await
    }

    async fn stats(&self, id: &ContainerId) -> Result<ContainerStats, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        self.container_stats(id.clone()).await
    }

    async fn writable_layer_bytes(&self, id: &ContainerId) -> Result<u64, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let layout = self.inner.layout.pod(&id.sandbox).container(id);
        self.blocking(move |_| {
            let dirs = [layout.upper(), layout.declared_volumes()];
            let used: std::io::Result<u64> = dirs.iter().map(|it| usage::used_bytes(it)).sum();
            used.map_err(|it| DriverError::io(format!("measuring {}", layout.dir.display()), it))
        })
        .await
    }

    async fn written_directories(&self, container: &ContainerSpec) -> Option<Vec<String>> {
        validation::validate_ids(&container.id.sandbox, Some(&container.id)).ok()?;
        let upper = self.inner.layout.pod(&container.id.sandbox).container(&container.id).upper();
        let targets = Vec::from_iter(container.mounts.iter().map(|it| PathBuf::from(&it.target)));
        self.blocking(move |_| Ok(written_directories::find(&upper, &targets))).await.ok()?
    }

    async fn rotate_log(&self, id: &ContainerId) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        self.call(id, ShimRequest::RotateLog { container: container_dir_name(id) }).await
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        spec.program()?;
        let size = spec.size.unwrap_or(kactor_drivers::WindowSize { columns: 0, rows: 0 });
        let request = ShimRequest::Exec {
            container: container_dir_name(id),
            args: spec.command.clone(),
            stdin: spec.stdin != Stdin::Closed,
            terminal: spec.terminal == Terminal::Tty,
            columns: size.columns,
            rows: size.rows,
            kill_on_disconnect: spec.on_drop == OnDrop::Kill,
        };
        let session = self.open_session(id, request, spec.stdin).await;
        self.remove_exec_files(id.sandbox.clone());
        session
    }

    async fn attach(
        &self,
        id: &ContainerId,
        spec: &AttachSpec,
    ) -> Result<ExecSession, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let stdin = spec.stdin != Stdin::Closed;
        let request = ShimRequest::Attach { container: container_dir_name(id), stdin };
        self.open_session(id, request, spec.stdin).await
    }

    async fn purge(&self) -> Result<(), DriverError> {
        self.blocking(|inner| {
            remove::purge(&inner.layout, &inner.hierarchy, &inner.node_id)?;
            inner.images.clear().map_err(|it| driver_error("all images", it))
        })
        .await
    }
}
