//! The CRI driver in the node agent. It keeps no state of its own and queries the runtime every time.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_drivers::cgroups::{Hierarchy, pod_path};
use kactor_drivers::cri_log::{CriLog, rotated_path};
use kactor_drivers::features::{Features, wants_recursive_read_only};
use kactor_drivers::{
    AttachSpec, CgroupLimits, ContainerId, ContainerSpec, ContainerState, ContainerStats, CpuSet,
    Driver, DriverError, DriverEvent, DriverEventPublisher, DriverEventReceiver, ExecSession,
    ExecSpec, ExitReason, FreezeGate, Image, OnDrop, PodAccess, RegistryAuth, SandboxId,
    SandboxSpec, SandboxStatus, validation,
};
use kactor_plugins::GrpcCallError;
use kactor_runtime::env::{Env, durable};

use crate::api::{self, container};
use crate::config::{self, CgroupFeatures, CriContainerContext, RUNTIME_NAME};
use crate::limits;
use crate::pod_network::{CniDirs, wait_until_ready};
use crate::relist;
use crate::runtime::{CriRuntime, OPERATION_TIMEOUT, QUERY_TIMEOUT, ignore_not_found};
use crate::runtime_features;
use crate::signal;
use crate::state_version;
use crate::status::{CriContainer, CriSandbox, running_pid};
use crate::tmpfs;
use crate::user_namespace;

/// Poll interval while waiting for a signaled container to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const SOCKET_FILE: &str = "socket";

pub struct CriConfig {
    /// Identifies this node on a host that runs several. It is part of the labels of everything that the driver
    /// creates.
    pub node_id: String,
    /// Directory for the driver's own state: the runtime's socket path, resized limits and tmpfs mounts.
    pub state_dir: PathBuf,
    pub socket: PathBuf,
}

#[derive(Clone)]
pub struct CriDriver {
    inner: Arc<CriDriverInner>,
}

pub(crate) struct CriDriverInner {
    pub node_id: String,
    pub state_dir: PathBuf,
    pub runtime: CriRuntime,
    pub env: Env,
    pub events: DriverEventPublisher,
    pub hierarchy: Hierarchy,
    freeze_gate: FreezeGate,
}

/// Returns the recorded socket of the runtime that runs this node's pods, or `None` if the node never used a CRI
/// runtime.
pub fn recorded_socket(state_dir: &Path) -> Result<Option<PathBuf>, DriverError> {
    state_version::check(state_dir)?;
    let path = state_dir.join(SOCKET_FILE);
    match std::fs::read_to_string(&path) {
        // Earlier versions did not sync the file, so a power cut may have left it empty.
        Ok(socket) if socket.trim().is_empty() => Ok(None),
        Ok(socket) => Ok(Some(PathBuf::from(socket.trim()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DriverError::io(format!("reading {}", path.display()), error)),
    }
}

fn init_state_dir(config: &CriConfig) -> Result<(), DriverError> {
    state_version::init(&config.state_dir)?;
    let write_error =
        |it| DriverError::io(format!("writing to {}", config.state_dir.display()), it);
    std::fs::create_dir_all(limits::limits_dir(&config.state_dir)).map_err(write_error)?;
    let socket = config.socket.display().to_string();
    state_version::write_if_changed(&config.state_dir.join(SOCKET_FILE), &socket)
        .map_err(write_error)
}

impl CriDriver {
    /// Starts the driver and adopts the existing pods. Fails if kactor is not running as root or the runtime does not
    /// respond.
    pub async fn start(config: CriConfig, env: Env) -> Result<Self, DriverError> {
        let start_error = |reason: &str| DriverError::Runtime {
            operation: "starting the CRI runtime driver".to_owned(),
            reason: reason.to_owned(),
        };
        if !nix::unistd::geteuid().is_root() {
            return Err(start_error(
                "--runtime cri needs root: start kactor as root, or with --runtime hollow",
            ));
        }
        let hierarchy =
            Hierarchy::detect().map_err(|it| DriverError::io("detecting cgroups", it))?;
        let hierarchy = hierarchy.ok_or_else(|| {
            start_error("no cgroups are mounted at /sys/fs/cgroup: mount cgroup2 there")
        })?;
        let runtime = CriRuntime::connect(&config.socket, &env).await?;
        let (_, runtime_config) = runtime.status().await?;
        let systemd_cgroup =
            &runtime_config["containerd"]["runtimes"]["runc"]["options"]["SystemdCgroup"];
        if systemd_cgroup.as_bool() == Some(true) {
            return Err(start_error(
                "containerd uses the systemd cgroup driver, but kactor manages cgroups directly; set \
                     SystemdCgroup = false in /etc/containerd/config.toml",
            ));
        }
        CniDirs::from_runtime_config(&runtime_config).install()?;
        wait_until_ready(&runtime, &env).await?;
        init_state_dir(&config)?;
        let CriConfig { node_id, state_dir, .. } = config;
        let events = DriverEventPublisher::default();
        let inner = Arc::new(CriDriverInner {
            node_id,
            state_dir,
            runtime,
            env: env.clone(),
            events,
            hierarchy,
            freeze_gate: FreezeGate::default(),
        });
        relist::start(inner.clone());
        Ok(Self { inner })
    }
}

impl CriDriverInner {
    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, DriverError> {
        validation::validate_sandbox(RUNTIME_NAME, spec)?;
        if !self.list_pods(Some(&spec.id)).await?.is_empty() {
            return Err(DriverError::AlreadyExists { what: format!("sandbox {}", spec.id) });
        }
        if spec.user_namespace {
            runtime_features::require_user_namespaces(&self.runtime.status().await?.0)?;
            let pods = self.list_pods(None).await?;
            let running = pods.iter().filter(|it| it.is_ready).map(|it| &it.spec);
            user_namespace::require_known_ranges(&self.state_dir, running)?;
        }
        if let Err(error) = self.run_sandbox(spec).await {
            // Report the first error. `list` reports any leftovers as `Lost`.
            let _ = self.remove_pod(&spec.id).await;
            return Err(error);
        }
        self.sandbox_status(&spec.id).await
    }

    async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<(), DriverError> {
        let cgroup = pod_path(&self.node_id, spec.qos, &spec.id);
        let userns_host_id_base = user_namespace::allocate(&self.state_dir, spec)?;
        let config =
            Some(config::sandbox_config(&self.node_id, spec, &cgroup, userns_host_id_base)?);
        let created = self.hierarchy.create(&cgroup, &spec.resources);
        created.map_err(|it| DriverError::io("creating the pod's cgroup", it))?;
        let runtime_handler = spec.runtime_handler.clone().unwrap_or_default();
        let request = api::RunPodSandboxRequest { config, runtime_handler };
        let created: Result<api::IdMessage, GrpcCallError> =
            self.runtime.call("RunPodSandbox", &request, OPERATION_TIMEOUT).await;
        created
            .map(drop)
            .map_err(|it| self.runtime.convert_error(format!("creating sandbox {}", spec.id), it))
    }

    async fn create_container(&self, spec: &ContainerSpec) -> Result<(), DriverError> {
        validation::validate_container(spec)?;
        let pod = self.pod(&spec.id.sandbox).await?;
        if !pod.is_ready {
            let what = format!("sandbox {}", spec.id.sandbox);
            return Err(DriverError::WrongState { what, state: "lost", wanted: "ready" });
        }
        if self.find_container(&spec.id).await?.is_some() {
            return Err(DriverError::AlreadyExists { what: format!("container {}", spec.id) });
        }
        let no_image = || DriverError::ImageNotFound { reference: spec.image.clone() };
        let image = self.image(&spec.image).await?.ok_or_else(no_image)?;
        let pid_target = match &spec.pid_target {
            Some(id) => Some(self.require_running(id).await?.cri_id),
            None => None,
        };
        signal::stop_signal(spec)?;
        if spec.security.without_image_groups {
            runtime_features::require_strict_groups(&self.runtime.status().await?.0)?;
        }
        if wants_recursive_read_only(spec) {
            let requirement =
                "a runtime that reports support for it, such as containerd 2.0 on Linux 5.12";
            let features = runtime_features::features(&self.runtime.status().await?.0);
            features.check_mounts(RUNTIME_NAME, spec, requirement)?;
        }
        let request = self.create_request(spec, &pod, &image, pid_target.as_deref())?;
        if let Some(dir) = spec.log_path.parent() {
            std::fs::create_dir_all(dir)
                .map_err(|it| DriverError::io(format!("creating {}", dir.display()), it))?;
        }
        let mut result = tmpfs::mount_all(&self.state_dir, spec);
        if result.is_ok() {
            let created: Result<api::IdMessage, GrpcCallError> =
                self.runtime.call("CreateContainer", &request, OPERATION_TIMEOUT).await;
            result = created
                .map(drop)
                .map_err(|it| self.runtime.convert_error(format!("creating {}", spec.id), it));
        }
        if result.is_err() {
            // Report the first error. Any leftovers are removed with the pod.
            let _ = tmpfs::remove_container(&self.state_dir, &spec.id);
        }
        result
    }

    fn create_request(
        &self,
        spec: &ContainerSpec,
        pod: &CriSandbox,
        image: &Image,
        pid_target: Option<&str>,
    ) -> Result<api::CreateContainerRequest, DriverError> {
        let cgroup = self.pod_cgroup(pod);
        let context = CriContainerContext {
            node_id: &self.node_id,
            pod: &pod.spec,
            cgroup_parent: &cgroup,
            userns_host_id_base: user_namespace::first_host_id(&self.state_dir, &pod.spec)?,
            image,
            pid_target,
            tmpfs_root: &tmpfs::container_dir(&self.state_dir, &spec.id),
            cgroup_features: self.cgroup_features(&cgroup),
        };
        let (config, sandbox_config) = config::container_config(spec, &context)?;
        Ok(api::CreateContainerRequest {
            pod_sandbox_id: pod.cri_id.clone(),
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        })
    }

    pub fn pod_cgroup(&self, pod: &CriSandbox) -> String {
        pod_path(&self.node_id, pod.spec.qos, &pod.spec.id)
    }

    pub fn cgroup_features(&self, cgroup: &str) -> CgroupFeatures {
        CgroupFeatures {
            has_swap_accounting: self.hierarchy.swap_accounting(cgroup).is_some(),
            is_v2: matches!(self.hierarchy, Hierarchy::V2(_)),
            has_hugetlb: self.hierarchy.has_hugetlb(),
        }
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        let cri_container = self.require_container(id).await?;
        if cri_container.state != container::CREATED {
            let state = if cri_container.is_running() { "already started" } else { "exited" };
            let what = format!("container {id}");
            return Err(DriverError::WrongState { what, state, wanted: "created" });
        }
        self.set_pids_limit(&cri_container).await?;
        let request = api::IdMessage { id: cri_container.cri_id.clone() };
        let started: Result<(), GrpcCallError> =
            self.runtime.call("StartContainer", &request, OPERATION_TIMEOUT).await;
        let Err(error) = started else {
            self.events.publish(DriverEvent::ContainerStarted(id.clone()));
            return Ok(());
        };
        match self.state_of(&cri_container.cri_id).await? {
            Some(ContainerState::Exited { reason: ExitReason::StartFailed, message, .. }) => {
                Err(DriverError::Start { what: id.to_string(), reason: message })
            }
            _ => Err(self.runtime.convert_error(format!("starting {id}"), error)),
        }
    }

    /// Sets the container's PID limit under cgroup v1. CRI has no field for it, so it is written to the container's
    /// cgroup before the runtime starts the container.
    async fn set_pids_limit(&self, cri_container: &CriContainer) -> Result<(), DriverError> {
        let (Some(limit), Hierarchy::V1(_)) =
            (cri_container.spec.resources.pids_max, &self.hierarchy)
        else {
            return Ok(());
        };
        let pod = self.pod(&cri_container.id.sandbox).await?;
        let cgroup = self.container_cgroup(&self.pod_cgroup(&pod), &cri_container.cri_id);
        let Some(dir) = self.hierarchy.dir("pids", &cgroup) else { return Ok(()) };
        let written = std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::write(dir.join("pids.max"), limit.to_string()));
        written.map_err(|it| DriverError::io(format!("setting {}/pids.max", dir.display()), it))
    }

    async fn stop(&self, id: &ContainerId, mut grace: Duration) -> Result<(), DriverError> {
        let Some(cri_container) = self.find_container(id).await? else { return Ok(()) };
        if cri_container.state == container::CREATED || cri_container.state == container::EXITED {
            return Ok(());
        }
        // Runtimes send only the image's stop signal, so send a custom one directly.
        if let (Some(stop_signal), false) =
            (signal::stop_signal(&cri_container.spec)?, grace.is_zero())
        {
            let state = self.state_of(&cri_container.cri_id).await?;
            if let Some(pid) = state.as_ref().and_then(running_pid) {
                signal::send(pid, stop_signal);
                if self.wait_for_exit(&cri_container.cri_id, grace).await? {
                    return Ok(());
                }
                grace = Duration::ZERO;
            }
        }
        let seconds = grace.as_secs() + u64::from(grace.subsec_nanos() > 0);
        let request = api::StopContainerRequest {
            container_id: cri_container.cri_id,
            timeout: i64::try_from(seconds).unwrap_or(i64::MAX),
        };
        let stopped = self
            .runtime
            .call("StopContainer", &request, grace.saturating_add(OPERATION_TIMEOUT))
            .await;
        ignore_not_found(stopped)
            .map_err(|it| self.runtime.convert_error(format!("stopping {id}"), it))
    }

    async fn wait_for_exit(&self, cri_id: &str, grace: Duration) -> Result<bool, DriverError> {
        let deadline = self.env.monotonic().saturating_add(grace);
        loop {
            match self.state_of(cri_id).await? {
                Some(ContainerState::Running { .. }) => {}
                _ => return Ok(true),
            }
            let remaining = deadline.saturating_sub(self.env.monotonic());
            if remaining.is_zero() {
                return Ok(false);
            }
            self.env.sleep(remaining.min(EXIT_POLL_INTERVAL)).await;
        }
    }

    async fn stats(&self, id: &ContainerId) -> Result<ContainerStats, DriverError> {
        let cri_container = self.require_container(id).await?;
        let pod = self.pod(&id.sandbox).await?;
        let cgroup = self.container_cgroup(&self.pod_cgroup(&pod), &cri_container.cri_id);
        Ok(self.hierarchy.stats(&cgroup))
    }

    async fn writable_layer_bytes(&self, id: &ContainerId) -> Result<u64, DriverError> {
        let request = api::IdMessage { id: self.require_container(id).await?.cri_id };
        let response = self.runtime.call("ContainerStats", &request, QUERY_TIMEOUT).await;
        let response: api::ContainerStatsResponse =
            response.map_err(|it| self.runtime.convert_error(format!("measuring {id}"), it))?;
        let layer = response.stats.and_then(|it| it.writable_layer);
        let used = layer.and_then(|it| it.used_bytes).map(|it| it.value);
        Ok(used.and_then(|it| u64::try_from(it).ok()).unwrap_or_default())
    }

    /// Has the runtime create a running container's log again.
    pub async fn reopen_log(&self, cri_container: &CriContainer) -> Result<(), DriverError> {
        let (id, path) = (&cri_container.id, &cri_container.spec.log_path);
        let operation = format!("reopening the log of {id}");
        if let Some(Err(error)) = path.parent().map(std::fs::create_dir_all) {
            return Err(DriverError::io(operation, error));
        }
        let request = api::IdMessage { id: cri_container.cri_id.clone() };
        let reopened: Result<(), GrpcCallError> =
            self.runtime.call("ReopenContainerLog", &request, QUERY_TIMEOUT).await;
        match reopened {
            Err(error) if self.require_container(id).await?.is_running() => {
                Err(self.runtime.convert_error(operation, error))
            }
            _ => Ok(()),
        }
    }

    /// Rotates a container's log: renames the files, then requests that the runtime reopen the log path.
    pub async fn rotate_log(&self, cri_container: &CriContainer) -> Result<(), DriverError> {
        let (id, spec) = (&cri_container.id, &cri_container.spec);
        let rotated = CriLog::open(&spec.log_path, spec.log_bytes_max, spec.log_files_max)
            .and_then(|mut it| it.rotate());
        rotated.map_err(|it| DriverError::io(format!("rotating the log of {id}"), it))?;
        if !cri_container.is_running() {
            return Ok(());
        }
        let request = api::IdMessage { id: cri_container.cri_id.clone() };
        let reopened: Result<(), GrpcCallError> =
            self.runtime.call("ReopenContainerLog", &request, QUERY_TIMEOUT).await;
        let Err(error) = reopened else { return Ok(()) };
        if error.is_outcome_known() && spec.log_files_max > 0 {
            // The runtime keeps writing to the renamed file. Move it back so that it stays readable, and rotate it at
            // the next check.
            let _ = durable::rename_disposable(&rotated_path(&spec.log_path, 1), &spec.log_path);
        }
        match self.require_container(id).await?.is_running() {
            true => Err(self.runtime.convert_error(format!("rotating the log of {id}"), error)),
            false => Ok(()), // The container exited in the meantime.
        }
    }
}

#[async_trait]
impl Driver for CriDriver {
    fn name(&self) -> &'static str {
        RUNTIME_NAME
    }

    fn version(&self) -> String {
        format!("{}://{}", self.inner.runtime.kind.scheme(), self.inner.runtime.version)
    }

    async fn features(&self) -> Result<Option<Features>, DriverError> {
        Ok(Some(runtime_features::features(&self.inner.runtime.status().await?.0)))
    }

    fn has_runtime_handlers(&self) -> bool {
        true
    }

    fn enforces_apparmor(&self) -> bool {
        kactor_drivers::features::has_apparmor()
    }

    fn events(&self) -> DriverEventReceiver {
        self.inner.events.subscribe()
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        self.inner.image(reference).await
    }

    async fn pull_image(&self, reference: &str, auth: &RegistryAuth) -> Result<Image, DriverError> {
        self.inner.pull_image(reference, auth).await
    }

    async fn import_images(&self, tarball: &Path) -> Result<Vec<Image>, DriverError> {
        self.inner.import_images(tarball).await
    }

    async fn images(&self) -> Result<Vec<Image>, DriverError> {
        self.inner.images().await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), DriverError> {
        self.inner.remove_image(reference).await
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, DriverError> {
        self.inner.create_sandbox(spec).await
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), DriverError> {
        validation::validate_ids(id, None)?;
        let _pass = self.inner.freeze_gate.enter(id, PodAccess::Stop).await;
        self.inner.remove_pod(id).await
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, DriverError> {
        self.inner.sandboxes(None).await
    }

    async fn sandbox(&self, id: &SandboxId) -> Result<SandboxStatus, DriverError> {
        validation::validate_ids(id, None)?;
        self.inner.sandbox_status(id).await
    }

    async fn resize_sandbox(
        &self,
        id: &SandboxId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        validation::validate_ids(id, None)?;
        self.inner.resize_pod(id, limits).await
    }

    fn freeze_gate(&self) -> Option<&FreezeGate> {
        Some(&self.inner.freeze_gate)
    }

    fn freezer_cgroups(&self, sandbox: &SandboxSpec) -> Vec<PathBuf> {
        let cgroup = pod_path(&self.inner.node_id, sandbox.qos, &sandbox.id);
        Vec::from_iter(self.inner.hierarchy.dir("freezer", &cgroup))
    }

    async fn create_container(&self, spec: &ContainerSpec) -> Result<(), DriverError> {
        let _pass = self.inner.freeze_gate.enter(&spec.id.sandbox, PodAccess::Call).await;
        self.inner.create_container(spec).await
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        self.inner.start_container(id).await
    }

    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Stop).await;
        self.inner.stop(id, grace).await
    }

    async fn remove_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        self.inner.stop(id, Duration::ZERO).await?;
        self.inner.remove_container(id).await
    }

    async fn resize_container(
        &self,
        id: &ContainerId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        self.inner.resize_container(id, limits).await
    }

    async fn set_container_cpuset(
        &self,
        id: &ContainerId,
        cpus: &CpuSet,
    ) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        self.inner.set_cpuset(id, cpus).await
    }

    async fn stats(&self, id: &ContainerId) -> Result<ContainerStats, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        self.inner.stats(id).await
    }

    async fn writable_layer_bytes(&self, id: &ContainerId) -> Result<u64, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        self.inner.writable_layer_bytes(id).await
    }

    async fn rotate_log(&self, id: &ContainerId) -> Result<(), DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let cri_container = self.inner.require_container(id).await?;
        self.inner.rotate_log(&cri_container).await
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        let _pass = self.inner.freeze_gate.enter(&id.sandbox, PodAccess::Call).await;
        match spec.on_drop {
            OnDrop::Detach => self.inner.exec(id, spec).await,
            OnDrop::Kill => self.inner.exec_sync(id, spec).await,
        }
    }

    async fn attach(
        &self,
        id: &ContainerId,
        spec: &AttachSpec,
    ) -> Result<ExecSession, DriverError> {
        validation::validate_ids(&id.sandbox, Some(id))?;
        self.inner.attach(id, spec).await
    }

    async fn purge(&self) -> Result<(), DriverError> {
        self.inner.purge().await
    }
}
