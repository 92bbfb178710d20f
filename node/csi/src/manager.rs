//! CSI volumes on this node: staged once, published to each pod, and undone in reverse order.
//!
//! As the specification requires, each volume has at most one call in flight. A pod's termination waits until its
//! volumes are unpublished. A volume that is then unused is unstaged immediately, with periodic retries. The paths are
//! the kubelet's, because drivers run in pods that mount its directory. Upstream: pkg/volume/csi.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_model::csi_names;
use kactor_plugins::checkpoint::{Checkpoint, blocking};
use kactor_plugins::registry::{NodePluginRegistry, SCAN_INTERVAL};
use kactor_plugins::{GrpcCallError, KeyedMutex};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_runtime::watch;
use parking_lot::{Mutex, MutexGuard};

use crate::checkpoint;
use crate::driver::{CsiDriver, CsiDriverInfo, NodeCapabilities};
use crate::messages::{
    AccessMode, CapacityRange, Empty, MountVolume, NodeExpandVolumeRequest,
    NodeExpandVolumeResponse, NodePublishVolumeRequest, NodeStageVolumeRequest,
    NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, VolumeCapability,
};
use crate::registry::{CsiPluginHandler, drivers_by_name};
use crate::state::{CsiState, CsiVolumeId};

pub(crate) mod usage;

const DRIVER_SCAN: TaskSpec = TaskSpec::new("csi/drivers", Executor::Node, "registers CSI drivers");
const UNSTAGE: TaskSpec =
    TaskSpec::new("csi/unstage", Executor::Node, "unstages volumes that no pod uses")
        .with_start_delay(UNSTAGE_RETRY_INITIAL)
        .with_backoff(UNSTAGE_RETRY_INITIAL, UNSTAGE_RETRY_MAX);
/// Initial and maximum backoff for unstaging unused volumes.
const UNSTAGE_RETRY_INITIAL: Duration = Duration::from_secs(10);
const UNSTAGE_RETRY_MAX: Duration = Duration::from_secs(300);
/// The directories that driver pods expect to exist.
const KUBELET_SUBDIRS: [&str; 3] = ["plugins_registry", "plugins", "pods"];
/// The file next to a mount point that describes the volume. Drivers read it to find their mounts after a restart.
const VOLUME_DATA_FILE: &str = "vol_data.json";
/// Where raw block devices are staged and published.
const BLOCK_DEVICES_DIR: &str = "plugins/kubernetes.io/csi/volumeDevices";

#[derive(Debug, thiserror::Error)]
pub enum CsiError {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    DriverNotRegistered(String),
    #[error("the volume has already been unpublished from the pod")]
    Unpublished,
    /// It does not name the other pod or its label, which may belong to another tenant.
    #[error(
        "the volume is already mounted for another pod with a different SELinux label; give the pods the same \
         seLinuxOptions and seLinuxChangePolicy"
    )]
    SelinuxConflict,
    #[error(transparent)]
    Call(#[from] GrpcCallError),
    #[error("failed to {operation}: {source}")]
    Io { operation: &'static str, source: io::Error },
}

/// A request to publish a volume to a pod.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CsiMountRequest {
    pub driver: String,
    /// The CSI volume handle.
    pub handle: String,
    /// Whether this is an ephemeral inline volume, which is never staged.
    pub is_ephemeral: bool,
    /// Whether this is a raw block device, whose target is a device file rather than a directory.
    pub is_block: bool,
    pub pod_uid: String,
    /// The name of the PersistentVolume, or of the pod's inline volume.
    pub name: String,
    pub fs_type: String,
    pub options: Vec<String>,
    /// As in the API: `ReadWriteOnce` and so on.
    pub access_mode: String,
    pub is_read_only: bool,
    /// The attachment metadata from the VolumeAttachment.
    pub publish_context: BTreeMap<String, String>,
    pub volume_context: BTreeMap<String, String>,
    /// Pod information and tokens, which are added to the volume context when publishing.
    pub pod_context: BTreeMap<String, String>,
    pub stage_secrets: BTreeMap<String, String>,
    pub publish_secrets: BTreeMap<String, String>,
    /// The pod's fsGroup.
    pub fs_group: Option<u32>,
    /// The label for the `context` mount option.
    pub selinux_label: Option<String>,
    /// Whether this is a republish, which fails if the volume has been unpublished meanwhile.
    pub is_republish: bool,
}

/// A published volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedVolume {
    pub target_path: PathBuf,
    /// Whether the driver has applied the pod's fsGroup.
    pub has_fs_group: bool,
}

/// The CSI state that the node publishes to the API server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CsiNodeState {
    pub drivers: Vec<CsiDriverInfo>,
    /// Unique names of the volumes that must not be detached.
    pub in_use: BTreeSet<String>,
}

pub struct CsiManager {
    env: Env,
    /// The equivalent of `/var/lib/kubelet`.
    root: PathBuf,
    /// Timeout for each driver call.
    call_timeout: Duration,
    checkpoint: Checkpoint<CsiState>,
    /// Volumes that are about to be published, by pod UID.
    pending_volumes: Mutex<BTreeMap<String, BTreeSet<String>>>,
    drivers: Mutex<BTreeMap<String, CsiDriver>>,
    /// Volumes in use that no CSI driver manages.
    non_csi_volumes: Mutex<BTreeSet<String>>,
    node_state: watch::Sender<CsiNodeState>,
    /// The specification allows one call at a time per volume.
    volume_locks: KeyedMutex,
    usage_cache: Mutex<usage::UsageCache>,
}

impl CsiManager {
    /// Loads the state from `state_path`, and watches for drivers under `root` for as long as the node runs.
    pub fn start(
        env: &Env,
        root: &Path,
        state_path: &Path,
        call_timeout: Duration,
    ) -> io::Result<Arc<Self>> {
        for dir in KUBELET_SUBDIRS {
            // Use the same file mode as the kubelet: volumes are mounted under these directories, and other users of
            // the host must not reach them.
            let (path, mode) = (root.join(dir), fs::Permissions::from_mode(0o750));
            if let Err(error) =
                fs::create_dir_all(&path).and_then(|()| fs::set_permissions(&path, mode))
            {
                tracing::warn!(%error, dir, "failed to create a kubelet directory that CSI drivers need");
            }
        }
        let checkpoint = checkpoint::open(env.clone(), state_path.to_owned())?;
        let in_use = checkpoint.inspect(|it| it.names());
        let manager = Arc::new(Self {
            env: env.clone(),
            root: root.to_owned(),
            call_timeout,
            checkpoint,
            pending_volumes: Mutex::default(),
            drivers: Mutex::default(),
            non_csi_volumes: Mutex::default(),
            node_state: watch::Sender::new(CsiNodeState { drivers: Vec::new(), in_use }),
            volume_locks: KeyedMutex::default(),
            usage_cache: Mutex::default(),
        });
        let (for_scan, for_unstage) = (manager.clone(), manager.clone());
        env.start_task(DRIVER_SCAN, move || CsiDriverScan::new(for_scan.clone()));
        env.start_task_fn(UNSTAGE, async move || for_unstage.unstage_unused().await);
        Ok(manager)
    }

    /// Subscribes to the registered drivers and the volumes in use.
    pub fn subscribe(&self) -> watch::Receiver<CsiNodeState> {
        self.node_state.subscribe()
    }

    /// Returns the UIDs of pods that have volumes here or are about to.
    pub fn pods(&self) -> BTreeSet<String> {
        let mut pods = self.checkpoint.inspect(|it| it.pods());
        pods.extend(self.pending_volumes().keys().cloned());
        pods
    }

    fn pending_volumes(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<String>>> {
        self.pending_volumes.lock()
    }

    /// Reports the volume as in use until the pod's volumes are unpublished. The attach/detach controller must know
    /// that before the volume is mounted.
    pub fn mark_in_use(&self, mount: &CsiMountRequest) {
        let name = volume_id(mount).name();
        self.pending_volumes().entry(mount.pod_uid.clone()).or_default().insert(name);
        self.refresh_volumes_in_use();
        self.republish_state();
    }

    /// Replaces the set of in-use volumes that the node attaches itself.
    pub fn set_non_csi_volumes(&self, names: impl FnOnce() -> BTreeSet<String>) {
        // Compute the names under the lock, so that the later of two callers stores the newer set.
        let mut volumes = self.non_csi_volumes.lock();
        *volumes = names();
        drop(volumes);
        self.refresh_volumes_in_use();
    }

    /// Notifies subscribers even if nothing changed, because the API server may no longer have the state that the node
    /// reported.
    pub fn republish_state(&self) {
        self.node_state.send_if_modified(|_| true);
    }

    fn refresh_volumes_in_use(&self) {
        self.node_state.send_if_modified(|it| {
            let mut in_use = self.checkpoint.inspect(|it| it.names());
            in_use.extend(self.pending_volumes().values().flatten().cloned());
            in_use.extend(self.non_csi_volumes.lock().clone());
            let has_changed = it.in_use != in_use;
            it.in_use = in_use;
            has_changed
        });
    }

    /// Unstages volumes whose pods are gone, or that were never published to a pod.
    async fn unstage_unused(&self) -> TaskResult {
        let mut errors = Vec::new();
        for volume in self.checkpoint.inspect(|it| it.unpublished_volumes()) {
            let _guard = self.volume_locks.lock(&volume).await;
            if let Err(error) = self.unstage(&volume).await {
                errors.push(format!("failed to unstage volume {volume}: {error}"));
            }
        }
        if errors.is_empty() {
            Ok(Next::After(UNSTAGE_RETRY_INITIAL))
        } else {
            Err(TaskError::several(errors))
        }
    }

    fn driver(&self, name: &str) -> Result<CsiDriver, CsiError> {
        let drivers = self.drivers.lock();
        drivers.get(name).cloned().ok_or_else(|| CsiError::DriverNotRegistered(name.to_owned()))
    }

    async fn update_state<T>(
        &self,
        change: impl FnOnce(&mut CsiState) -> T,
    ) -> Result<T, CsiError> {
        let written = self.checkpoint.update(change).await;
        self.refresh_volumes_in_use();
        written.map_err(|source| CsiError::Io { operation: "save the CSI mount state", source })
    }

    async fn run_fs_op<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, CsiError> {
        blocking(&self.env, work).await.map_err(|source| CsiError::Io { operation, source })
    }

    /// Removes a target or staging path and its empty parents.
    async fn remove_mount_path(&self, path: &Path) -> Result<(), CsiError> {
        let base_dirs = KUBELET_SUBDIRS.map(|it| self.root.join(it));
        // The path may be from a time when the node had another kubelet directory.
        let Some(base_dir) = base_dirs.into_iter().find(|it| path.starts_with(it)) else {
            return Ok(());
        };
        let path = path.to_owned();
        self.run_fs_op("remove a volume's directory", move || remove_empty(&path, &base_dir)).await
    }

    /// Returns the pod's volume if it is published. `is_certain` means that the driver confirmed the mount.
    pub fn find_published(&self, mount: &CsiMountRequest) -> Option<PublishedVolume> {
        let target_path = self.target_path(mount);
        let name = volume_id(mount).name();
        self.checkpoint.inspect(|it| {
            let entry = it.get(&name)?.published.get(&target_path).filter(|it| it.is_certain)?;
            Some(PublishedVolume {
                target_path: target_path.clone(),
                has_fs_group: entry.has_fs_group,
            })
        })
    }

    /// Has the pod's volumes published again before they are next used. Publishing is idempotent.
    pub fn distrust_mounts(&self, pod_uid: &str) {
        self.checkpoint.update_in_memory(|it| it.mark_pod_uncertain(pod_uid));
    }

    /// Stages the volume if necessary and publishes it to the pod. A volume that is already published is published
    /// again, which some drivers require.
    pub async fn publish(&self, mount: &CsiMountRequest) -> Result<PublishedVolume, CsiError> {
        let id = volume_id(mount);
        let _guard = self.volume_locks.lock(&id.name()).await;
        if mount.is_republish && self.find_published(mount).is_none() {
            return Err(CsiError::Unpublished);
        }
        let driver = self.driver(&mount.driver)?;
        let selinux_label = self.resolve_selinux_label(mount).await?;
        let mount = &CsiMountRequest { selinux_label, ..mount.clone() };
        let staging = match driver.info.capabilities.stage_unstage && !mount.is_ephemeral {
            true => Some(self.stage(&driver, &id, mount).await?),
            false => None,
        };
        let target = self.target_path(mount);
        let parent = target.parent().unwrap_or(&target).to_owned();
        let data = volume_data(mount);
        self.run_fs_op("create a volume's target directory", move || {
            fs::create_dir_all(&parent)?;
            data.map_or(Ok(()), |it| write_volume_data(&parent, &it))
        })
        .await?;
        let pod = mount.pod_uid.as_str();
        let begin = |it: &mut CsiState| {
            it.set_selinux_label(&id, mount.selinux_label.as_deref());
            it.begin_publishing(&id, &target, pod)
        };
        let is_first = self.update_state(begin).await?;
        let request = NodePublishVolumeRequest {
            volume_id: mount.handle.clone(),
            publish_context: mount.publish_context.clone(),
            staging_target_path: staging.as_deref().map(path_string).unwrap_or_default(),
            target_path: path_string(&target),
            volume_capability: Some(capability(mount, driver.info.capabilities)),
            readonly: mount.is_read_only,
            secrets: mount.publish_secrets.clone(),
            volume_context: mount
                .volume_context
                .iter()
                .chain(&mount.pod_context)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
        };
        let result = driver.call::<Empty>("NodePublishVolume", &request, self.call_timeout).await;
        if let Err(error) = result {
            if has_no_effect(&error, is_first) && self.find_published(mount).is_none() {
                self.remove_mount_path(&target).await?;
                self.update_state(|it| it.mark_unpublished(&id.name(), &target)).await?;
            }
            return Err(error.into());
        }
        let has_fs_group = mount.fs_group.is_some() && driver.info.capabilities.volume_mount_group;
        self.update_state(|it| it.mark_published(&id, &target, has_fs_group)).await?;
        Ok(PublishedVolume { target_path: target, has_fs_group })
    }

    /// Returns the label to mount with. A pod that already has the volume keeps its label, even if the driver's
    /// settings have changed. An unused volume with another label is unstaged. Requires the volume's lock.
    async fn resolve_selinux_label(
        &self,
        mount: &CsiMountRequest,
    ) -> Result<Option<String>, CsiError> {
        let name = volume_id(mount).name();
        let record = self.checkpoint.inspect(|it| it.get(&name).cloned());
        if let Some(record) = record.filter(|it| it.selinux_label != mount.selinux_label) {
            if record.published.contains_key(&self.target_path(mount)) {
                return Ok(record.selinux_label);
            }
            if !record.published.is_empty() {
                return Err(CsiError::SelinuxConflict);
            }
            self.unstage(&name).await?;
        }
        Ok(mount.selinux_label.clone())
    }

    async fn stage(
        &self,
        driver: &CsiDriver,
        id: &CsiVolumeId,
        mount: &CsiMountRequest,
    ) -> Result<PathBuf, CsiError> {
        let name = id.name();
        let staged = self.checkpoint.inspect(|it| it.get(&name).and_then(|it| it.staged.clone()));
        if let Some(staged) = staged.filter(|it| it.is_certain) {
            return Ok(staged.path);
        }
        let staging_path = self.staging_path(mount);
        let (dir, data) = (staging_path.clone(), volume_data(mount));
        self.run_fs_op("create a volume's staging directory", move || {
            fs::create_dir_all(&dir)?;
            dir.parent().zip(data).map_or(Ok(()), |(parent, it)| write_volume_data(parent, &it))
        })
        .await?;
        let begin = |it: &mut CsiState| {
            it.set_selinux_label(id, mount.selinux_label.as_deref());
            it.begin_staging(id, &staging_path)
        };
        let is_first = self.update_state(begin).await?;
        let request = NodeStageVolumeRequest {
            volume_id: mount.handle.clone(),
            publish_context: mount.publish_context.clone(),
            staging_target_path: path_string(&staging_path),
            volume_capability: Some(capability(mount, driver.info.capabilities)),
            secrets: mount.stage_secrets.clone(),
            volume_context: mount.volume_context.clone(),
        };
        let result = driver.call::<Empty>("NodeStageVolume", &request, self.call_timeout).await;
        match result {
            Ok(_) => self.update_state(|it| it.end_staging(id, true)).await?,
            Err(error) => {
                // A volume that a pod uses may be staged from an earlier call.
                let is_unused = self
                    .checkpoint
                    .inspect(|it| it.get(&name).is_none_or(|it| it.published.is_empty()));
                if is_unused && has_no_effect(&error, is_first) {
                    self.remove_mount_path(&staging_path).await?;
                    self.update_state(|it| it.end_staging(id, false)).await?;
                }
                return Err(error.into());
            }
        }
        Ok(staging_path)
    }

    /// Unpublishes all volumes of a pod. Idempotent. A failure for one volume does not stop the others.
    pub async fn unpublish(&self, pod_uid: &str) -> Result<(), CsiError> {
        self.forget_usage(pod_uid);
        let had_pending = self.pending_volumes().remove(pod_uid).is_some();
        if had_pending {
            self.refresh_volumes_in_use();
        }
        let mut first_error = None;
        for (volume, target) in self.checkpoint.inspect(|it| it.pod_volumes(pod_uid)) {
            let _guard = self.volume_locks.lock(&volume).await;
            if let Err(error) = self.unpublish_volume(&volume, &target).await {
                first_error = first_error.or(Some(error));
            } else if let Err(error) = self.unstage(&volume).await {
                // A failure to unstage does not block the pod's termination.
                tracing::warn!(volume, %error, "failed to unstage volume; will retry");
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    async fn unpublish_volume(&self, volume: &str, target: &Path) -> Result<(), CsiError> {
        let record = self.checkpoint.inspect(|it| it.get(volume).cloned());
        let Some(record) = record.filter(|it| it.published.contains_key(target)) else {
            return Ok(()); // A concurrent call has already unpublished it.
        };
        let request = NodeUnpublishVolumeRequest {
            volume_id: record.handle.clone(),
            target_path: path_string(target),
        };
        let driver = self.driver(&record.driver)?;
        driver.call::<Empty>("NodeUnpublishVolume", &request, self.call_timeout).await?;
        self.remove_mount_path(target).await?;
        self.update_state(|it| it.mark_unpublished(volume, target)).await
    }

    /// Unstages the volume if no pod uses it any more.
    async fn unstage(&self, volume: &str) -> Result<(), CsiError> {
        let record = self.checkpoint.inspect(|it| it.get(volume).cloned());
        let Some(record) = record.filter(|it| it.published.is_empty()) else { return Ok(()) };
        let Some(staged) = record.staged else { return Ok(()) };
        let request = NodeUnstageVolumeRequest {
            volume_id: record.handle.clone(),
            staging_target_path: path_string(&staged.path),
        };
        let driver = self.driver(&record.driver)?;
        // A call that fails may still take effect.
        self.checkpoint.update_in_memory(|it| it.mark_staging_uncertain(volume));
        driver.call::<Empty>("NodeUnstageVolume", &request, self.call_timeout).await?;
        self.remove_mount_path(&staged.path).await?;
        self.update_state(|it| it.mark_unstaged(volume)).await
    }

    /// Expands a published volume's file system. Returns `false` if its driver does not support node expansion.
    pub async fn expand(
        &self,
        mount: &CsiMountRequest,
        bytes: i64,
        secrets: BTreeMap<String, String>,
    ) -> Result<bool, CsiError> {
        let name = volume_id(mount).name();
        let _guard = self.volume_locks.lock(&name).await;
        let driver = self.driver(&mount.driver)?;
        if !driver.info.capabilities.expand_volume {
            return Ok(false);
        }
        let staged = self.checkpoint.inspect(|it| it.get(&name).and_then(|it| it.staged.clone()));
        let request = NodeExpandVolumeRequest {
            volume_id: mount.handle.clone(),
            volume_path: path_string(&self.target_path(mount)),
            capacity_range: Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            staging_target_path: staged.map(|it| path_string(&it.path)).unwrap_or_default(),
            volume_capability: Some(capability(mount, driver.info.capabilities)),
            secrets,
        };
        driver
            .call::<NodeExpandVolumeResponse>("NodeExpandVolume", &request, self.call_timeout)
            .await?;
        Ok(true)
    }

    fn target_path(&self, mount: &CsiMountRequest) -> PathBuf {
        if mount.is_block {
            let published = self.root.join(BLOCK_DEVICES_DIR).join("publish");
            return published.join(&mount.name).join(&mount.pod_uid);
        }
        let volumes = self.root.join("pods").join(&mount.pod_uid).join("volumes");
        volumes.join("kubernetes.io~csi").join(&mount.name).join("mount")
    }

    fn staging_path(&self, mount: &CsiMountRequest) -> PathBuf {
        if mount.is_block {
            return self.root.join(BLOCK_DEVICES_DIR).join("staging").join(&mount.name);
        }
        let driver_dir = self.root.join("plugins/kubernetes.io/csi").join(&mount.driver);
        driver_dir.join(csi_names::hash(&[mount.handle.as_str()])).join("globalmount")
    }
}

fn volume_id(mount: &CsiMountRequest) -> CsiVolumeId {
    CsiVolumeId { driver: mount.driver.clone(), handle: mount.handle.clone() }
}

/// Returns the content of `VOLUME_DATA_FILE`, with the kubelet's keys. Raw block devices share a directory and have no
/// such file.
fn volume_data(mount: &CsiMountRequest) -> Option<String> {
    let data = serde_json::json!({
        "driverName": mount.driver,
        "volumeHandle": mount.handle,
        "specVolID": mount.name,
        "volumeLifecycleMode": if mount.is_ephemeral { "Ephemeral" } else { "Persistent" },
    });
    (!mount.is_block).then(|| data.to_string())
}

fn write_volume_data(dir: &Path, data: &str) -> io::Result<()> {
    let path = dir.join(VOLUME_DATA_FILE);
    // Some volumes are republished every minute, while their driver may be reading the file.
    if fs::read(&path).is_ok_and(|it| it == data.as_bytes()) {
        Ok(())
    } else {
        fs::write(path, data)
    }
}

fn path_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Whether this error proves that the operation had no effect. A failed connection proves that only for the first
/// attempt, because an earlier attempt may still have taken effect.
fn has_no_effect(error: &GrpcCallError, is_first: bool) -> bool {
    match error {
        GrpcCallError::Unreachable { .. } => is_first,
        other => other.is_outcome_known(),
    }
}

fn capability(mount: &CsiMountRequest, capabilities: NodeCapabilities) -> VolumeCapability {
    let group = mount.fs_group.filter(|_| capabilities.volume_mount_group);
    let context = mount.selinux_label.as_ref().map(|it| format!("context=\"{it}\""));
    let mounted = MountVolume {
        fs_type: mount.fs_type.clone(),
        mount_flags: mount.options.iter().cloned().chain(context).collect(),
        volume_mount_group: group.map(|it| it.to_string()).unwrap_or_default(),
    };
    VolumeCapability {
        block: mount.is_block.then_some(Empty {}),
        mount: (!mount.is_block).then_some(mounted),
        access_mode: Some(AccessMode { mode: access_mode(&mount.access_mode, capabilities) }),
    }
}

/// Converts a Kubernetes access mode to the CSI enum `VolumeCapability.AccessMode.Mode`.
fn access_mode(mode: &str, capabilities: NodeCapabilities) -> i32 {
    match (mode, capabilities.single_node_multi_writer) {
        ("ReadOnlyMany", _) => 3,
        ("ReadWriteMany", _) => 5,
        ("ReadWriteOncePod", true) => 6,
        (_, true) => 7,
        (_, false) => 1,
    }
}

/// Removes `dir` and its parents below `base_dir` while they are empty. Anything still mounted stays. For a block
/// device, `dir` is a file.
fn remove_empty(dir: &Path, base_dir: &Path) -> io::Result<()> {
    let parent = dir.parent();
    for dir in dir.ancestors().take_while(|it| *it != base_dir && it.starts_with(base_dir)) {
        if Some(dir) == parent {
            let _ = fs::remove_file(dir.join(VOLUME_DATA_FILE)); // The file may be missing, because earlier kactor versions did not write it.
        }
        match fs::remove_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => fs::remove_file(dir)?,
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Err(error),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(()),
            _ => {}
        }
    }
    Ok(())
}

struct CsiDriverScan {
    manager: Arc<CsiManager>,
    registry: NodePluginRegistry<CsiPluginHandler>,
}

impl CsiDriverScan {
    fn new(manager: Arc<CsiManager>) -> Self {
        let dir = manager.root.join(KUBELET_SUBDIRS[0]);
        Self {
            registry: NodePluginRegistry::new(manager.env.clone(), dir, CsiPluginHandler),
            manager,
        }
    }
}

impl Task for CsiDriverScan {
    async fn activate(&mut self) -> TaskResult {
        self.registry.scan().await;
        let drivers = drivers_by_name(&self.registry);
        let infos: Vec<CsiDriverInfo> = drivers.values().map(|it| it.info.clone()).collect();
        *self.manager.drivers.lock() = drivers;
        self.manager.node_state.send_if_modified(|it| {
            let has_changed = it.drivers != infos;
            it.drivers = infos;
            has_changed
        });
        Ok(Next::After(SCAN_INTERVAL))
    }

    fn state(&self) -> Value {
        json!({ "drivers": self.registry.registered().len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_access_modes_by_driver_capability() {
        let multi_writer =
            NodeCapabilities { single_node_multi_writer: true, ..NodeCapabilities::default() };
        for (mode, without_capability, with_capability) in [
            ("ReadWriteOnce", 1, 7),
            ("ReadWriteOncePod", 1, 6),
            ("ReadOnlyMany", 3, 3),
            ("ReadWriteMany", 5, 5),
        ] {
            let modes =
                (access_mode(mode, NodeCapabilities::default()), access_mode(mode, multi_writer));
            assert_eq!(modes, (without_capability, with_capability), "{mode}");
        }
    }

    #[test]
    fn removes_empty_parents_up_to_first_non_empty() {
        let root = tempfile::tempdir().unwrap();
        let path_of = |path: &str| root.path().join(path);
        fs::create_dir_all(path_of("pods/u/volumes/a/mount")).unwrap();
        fs::create_dir_all(path_of("pods/u/volumes/b")).unwrap();
        fs::write(path_of("pods/u/volumes/a/mount/device"), "").unwrap();
        remove_empty(&path_of("pods/u/volumes/a/mount/device"), &path_of("pods")).unwrap();
        assert!(!path_of("pods/u/volumes/a").exists() && path_of("pods/u/volumes/b").exists());
        remove_empty(&path_of("pods/u/volumes/b"), &path_of("pods")).unwrap();
        assert!(!path_of("pods/u").exists() && path_of("pods").exists());
    }
}
