//! Pod volumes on a real host: implements the agent's `VolumeBackend` trait with `kactor-mounts`, on the blocking
//! executor.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_csi::CsiManager;
use kactor_drivers::spec::MountSource;
use kactor_mounts::confined_dir::ConfinedDir;
use kactor_mounts::content::VolumePayload;
use kactor_mounts::host::{PodVolumes, VolumeError};
use kactor_mounts::iscsi::Lun;
use kactor_mounts::kubelet_mounts::KubeletMounts;
use kactor_mounts::local_dir::LocalVolume;
use kactor_mounts::ownership::FsGroupChangePolicy;
use kactor_mounts::quota::{self, QuotaUnavailable, QuotaUsage};
use kactor_mounts::sub_path::SubPath;
use kactor_mounts::volume_spec::{Volume, VolumeSource};
use kactor_mounts::{local_dir, payload, usage};
use kactor_plugins::KeyedMutex;
use kactor_pod::pod_files::HostNameConfig;
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;
use nix::unistd::{AccessFlags, access};

use self::iscsi::IscsiInitiator;
use crate::volumes::backend::{
    CONTAINER_FILES_DIR, KUBELET_DIR, NestedMount, VolumeBackend, VolumeBackendError,
};

mod command;
mod file_systems;
mod iscsi;
mod log_links;
mod single_pod;

/// The name of the file to which a container writes its termination message.
const TERMINATION_LOG: &str = "termination-log";

/// Timeout for one CSI call (kubelet csiTimeout).
const CSI_TIMEOUT: Duration = Duration::from_secs(120);

/// Unmounts volumes under a directory that is about to be removed.
pub use kactor_mounts::host::{unmount_below, unmount_except_volumes, unmount_inside};

pub use kactor_mounts::kubelet_mounts::{bind, is_same_dir, unbind};

/// Removes the mounts in `kubelet_dir` of all pods whose volumes are under `root`.
pub fn remove_kubelet_bind_mounts(root: &Path, kubelet_dir: &Path) -> io::Result<()> {
    let mut pods = std::fs::read_dir(root.join("pods")).into_iter().flatten();
    pods.try_for_each(|it| {
        KubeletMounts::new(kubelet_dir, &it?.file_name().to_string_lossy()).remove()
    })
}

/// Returns the path of the file that records the CSI mounts.
fn csi_state_path(root: &Path) -> PathBuf {
    root.join("csi.json")
}

/// Unmounts all CSI volumes of a node whose pods are being removed, when the CSI drivers can no longer be called.
pub fn unmount_csi_volumes(root: &Path) -> io::Result<()> {
    let state_path = csi_state_path(root);
    kactor_csi::recorded_mounts(&state_path)?.iter().try_for_each(|it| unmount_below(it))?;
    match std::fs::remove_file(&state_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Pod volumes under one root directory, in the kubelet's layout.
pub struct HostVolumes {
    env: Env,
    root: PathBuf,
    kubelet_dir: PathBuf,
    /// Whether `kubelet_dir` is writable and separate from `root`.
    mounts_in_kubelet_dir: bool,
    csi_manager: Option<Arc<CsiManager>>,
    initiator: Option<IscsiInitiator>,
    /// Locks by device number, held while a disk is inspected and mounted.
    disk_locks: KeyedMutex,
    /// The directory of symlinks to container logs.
    log_links: Option<PathBuf>,
    /// Where new local volumes go, if not under `root`.
    new_volumes_dir: Option<PathBuf>,
}

impl HostVolumes {
    /// `root` is the equivalent of `/var/lib/kubelet`.
    pub fn new(env: Env, root: PathBuf) -> Self {
        Self {
            env,
            kubelet_dir: root.clone(),
            mounts_in_kubelet_dir: false,
            root,
            csi_manager: None,
            initiator: None,
            disk_locks: KeyedMutex::default(),
            log_links: None,
            new_volumes_dir: None,
        }
    }

    /// Enables CSI and iSCSI. CSI drivers put their sockets under `dir`, which they treat as `/var/lib/kubelet`.
    /// The node makes its own mounts there too.
    pub fn with_csi(self, dir: &Path) -> io::Result<Self> {
        // The path must be absolute, because CSI drivers have a different working directory.
        let dir = &std::path::absolute(dir)?;
        let csi_manager =
            CsiManager::start(&self.env, dir, &csi_state_path(&self.root), CSI_TIMEOUT)?;
        let sessions_path = self.root.join("iscsi.json");
        let initiator =
            Some(IscsiInitiator::open(self.env.clone(), sessions_path, csi_manager.clone())?);
        let is_writable = access(&dir.join("pods"), AccessFlags::W_OK).is_ok();
        let volumes = Self {
            csi_manager: Some(csi_manager),
            initiator,
            kubelet_dir: dir.clone(),
            mounts_in_kubelet_dir: is_writable && !is_same_dir(dir, &self.root),
            ..self
        };
        for uid in volumes.pods_with_dirs() {
            if let Err(error) = volumes.pod_volumes(&uid, None).adopt_memory_volumes() {
                tracing::warn!(
                    uid,
                    error = %ErrorChain(&error),
                    "failed to move a pod's volumes to the new kubelet directory; recreate the pod"
                );
            }
        }
        Ok(volumes)
    }

    /// Maintains symlinks to container logs in `dir`, which must be a sibling of the pod log directory.
    pub fn with_log_links(self, dir: PathBuf) -> Self {
        Self { log_links: Some(dir), ..self }
    }

    /// Puts new local volumes in `dir`. Existing volumes stay where their PVs say.
    pub fn with_new_volumes_dir(self, dir: Option<PathBuf>) -> Self {
        Self { new_volumes_dir: dir, ..self }
    }

    fn pod_volumes(&self, uid: &str, fs_group: Option<u32>) -> PodVolumes {
        let kubelet =
            self.mounts_in_kubelet_dir.then(|| KubeletMounts::new(&self.kubelet_dir, uid));
        PodVolumes::new(&self.root, uid, fs_group).with_kubelet_mounts(kubelet)
    }

    fn initiator(&self) -> Result<&IscsiInitiator, VolumeBackendError> {
        let unsupported = || VolumeBackendError {
            message: "this node does not support iscsi volumes".to_owned(),
        };
        self.initiator.as_ref().ok_or_else(unsupported)
    }

    fn pod_dir(&self, uid: &str) -> PathBuf {
        self.root.join("pods").join(uid)
    }

    /// Runs `work` on the blocking executor.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, VolumeBackendError> + Send + 'static,
    ) -> Result<T, VolumeBackendError> {
        let stopped = || VolumeBackendError { message: "kactor is stopping".to_owned() };
        self.env.blocking(async move { work() }).await.ok_or_else(stopped)?
    }
}

fn to_failure(error: &dyn std::error::Error) -> VolumeBackendError {
    VolumeBackendError { message: ErrorChain(error).to_string() }
}

fn mount_all(
    volumes: &PodVolumes,
    desired: &[Volume],
    contents: &BTreeMap<String, VolumePayload>,
    version: &str,
) -> Result<BTreeMap<String, PathBuf>, VolumeError> {
    let mut paths = BTreeMap::new();
    for volume in desired {
        let limit = match &volume.source {
            VolumeSource::EmptyDir { in_memory: true, size_limit: Some(limit) } => {
                kactor_model::quantity::from_json(limit)
                    .ok()
                    .and_then(|it| u64::try_from(it.value()).ok())
            }
            _ => None,
        };
        match contents.get(&volume.name) {
            Some(files) => drop(volumes.write(volume, files, version)?),
            None => volumes.set_up(volume, limit)?,
        }
        paths.insert(volume.name.clone(), volumes.path(volume));
    }
    Ok(paths)
}

/// Measures the disk usage of the volumes that count as the pod's ephemeral storage.
fn measure_usage(volumes: &PodVolumes, desired: &[Volume]) -> BTreeMap<String, u64> {
    let is_ephemeral = |it: &&Volume| match &it.source {
        VolumeSource::EmptyDir { in_memory, .. } => !in_memory,
        VolumeSource::Projected { .. } => true,
        VolumeSource::HostPath { .. }
        | VolumeSource::HugePages { .. }
        | VolumeSource::LocalDir { .. }
        | VolumeSource::Pvc { .. }
        | VolumeSource::FileSystem(_)
        | VolumeSource::Csi(_)
        | VolumeSource::Iscsi(_)
        | VolumeSource::CsiMounted { .. }
        | VolumeSource::Image { .. } => false,
    };
    let measured = desired.iter().filter(is_ephemeral).filter_map(|it| {
        // A failed measurement is retried at the next check.
        Some((it.name.clone(), usage::used_bytes(&volumes.path(it)).ok()?))
    });
    measured.collect()
}

/// Reads the hostname from the kernel, because `/etc/hostname` may be different or missing.
fn host_names() -> HostNameConfig {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let hostname = read("/proc/sys/kernel/hostname").trim().to_owned();
    HostNameConfig { hostname, hosts: read("/etc/hosts") }
}

/// Returns `path` (a file under `primary`), or the same relative path under `fallback` if only that exists.
fn with_fallback_dir(path: PathBuf, primary: &Path, fallback: &Path) -> PathBuf {
    let alternative = path.strip_prefix(primary).ok().map(|it| fallback.join(it));
    alternative.filter(|it| !path.exists() && it.exists()).unwrap_or(path)
}

fn write_file(path: &Path, content: &[u8]) -> std::io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    // Write in place, because a container has this inode bind-mounted. On a full disk that can leave the file
    // empty for the pod's running containers, so an unchanged file is left alone. The length is compared first, because
    // a container can make its termination log any size.
    let is_unchanged = path.metadata().is_ok_and(|it| it.len() == content.len() as u64)
        && std::fs::read(path).is_ok_and(|it| it == content);
    if !is_unchanged {
        std::fs::write(path, content)?;
    }
    // Any container user can read the file, but only the termination log is world-writable.
    let mode = if path.ends_with(TERMINATION_LOG) { 0o666 } else { 0o644 };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

#[async_trait]
impl VolumeBackend for HostVolumes {
    async fn mount(
        &self,
        pod: &Pod,
        volumes: &[Volume],
        contents: BTreeMap<String, VolumePayload>,
        version: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeBackendError> {
        let security = &pod.spec.security_context;
        let change_policy = match security.fs_group_change_policy.as_deref() {
            Some("OnRootMismatch") => FsGroupChangePolicy::OnRootMismatch,
            _ => FsGroupChangePolicy::Always,
        };
        let pod_volumes = self
            .pod_volumes(&pod.metadata.uid, security.fs_group)
            .with_fs_group_policy(change_policy);
        let (desired, version) = (volumes.to_vec(), version.to_owned());
        self.blocking(move || {
            let paths = mount_all(&pod_volumes, &desired, &contents, &version)
                .map_err(|it| to_failure(&it))?;
            // The bind mounts in the kubelet directory are for other software on the host. The pod itself does not need
            // them, so a failure is only logged.
            if let Err(error) = desired.iter().try_for_each(|it| pod_volumes.expose(it)) {
                tracing::warn!(
                    error = %ErrorChain(&error),
                    "failed to bind-mount a volume into the kubelet directory"
                );
            }
            Ok(paths)
        })
        .await
    }

    async fn mount_file_system(
        &self,
        pod_uid: &str,
        volume: &Volume,
    ) -> Result<Option<VolumeSource>, VolumeBackendError> {
        let VolumeSource::FileSystem(desired) = &volume.source else { return Ok(None) };
        let (pod_volumes, volume) = (self.pod_volumes(pod_uid, None), volume.clone());
        let target = self.blocking(move || {
            pod_volumes.reserve_path(&volume).map_err(|it| VolumeBackendError {
                message: format!("failed to create the pod's directory: {it}"),
            })
        });
        self.ensure_mounted_at(desired, target.await?).await
    }

    async fn reserve_for_single_pod(
        &self,
        (pod_uid, is_running): (&str, bool),
        volumes: Vec<String>,
    ) -> Result<Option<usize>, VolumeBackendError> {
        let (pods_dir, uid) = (self.root.join("pods"), pod_uid.to_owned());
        self.blocking(move || {
            single_pod::reserve(&pods_dir, (&uid, is_running), &volumes).map_err(|it| {
                VolumeBackendError { message: format!("failed to record the volume's pod: {it}") }
            })
        })
        .await
    }

    async fn mark_lun_in_use(&self, pod_uid: &str, volume: &str) -> Result<(), VolumeBackendError> {
        self.initiator()?.mark_in_use(pod_uid, volume).await.map_err(|it| to_failure(&it))
    }

    async fn iscsi_login(
        &self,
        pod_uid: &str,
        lun: &Lun,
        secret: &BTreeMap<String, String>,
    ) -> Result<PathBuf, VolumeBackendError> {
        self.initiator()?.log_in(pod_uid, lun, secret).await.map_err(|it| to_failure(&it))
    }

    fn iscsi_pods(&self) -> BTreeSet<String> {
        self.initiator.as_ref().map(IscsiInitiator::pods).unwrap_or_default()
    }

    fn pods_with_dirs(&self) -> BTreeSet<String> {
        let entries = std::fs::read_dir(self.root.join("pods")).into_iter().flatten().flatten();
        entries.filter_map(|it| it.file_name().into_string().ok()).collect()
    }

    fn holds_pod(&self, pod_uid: &str) -> bool {
        self.pod_dir(pod_uid).exists()
            || self.csi_manager.as_ref().is_some_and(|it| it.pods().contains(pod_uid))
            || self.iscsi_pods().contains(pod_uid)
    }

    async fn unmount(&self, pod_uid: &str) -> Result<(), VolumeBackendError> {
        if let Some(csi_manager) = &self.csi_manager {
            csi_manager.unpublish(pod_uid).await.map_err(|it| to_failure(&it))?;
        }
        let pod_volumes = self.pod_volumes(pod_uid, None);
        let dir = self.pod_dir(pod_uid);
        self.blocking(move || {
            pod_volumes.remove().map_err(|it| to_failure(&it))?;
            match kactor_runtime::env::tree::remove(&dir) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(VolumeBackendError {
                        message: format!("failed to remove {}: {error}", dir.display()),
                    })
                }
                _ => Ok(()),
            }
        })
        .await?;
        let Some(initiator) = &self.initiator else { return Ok(()) };
        initiator.log_out(pod_uid).await.map_err(|it| to_failure(&it))
    }

    async fn write_file(
        &self,
        pod_uid: &str,
        name: &str,
        content: Vec<u8>,
    ) -> Result<PathBuf, VolumeBackendError> {
        let path = self.pod_dir(pod_uid).join(name);
        self.blocking(move || match write_file(&path, &content) {
            Ok(()) => Ok(path),
            Err(error) => Err(VolumeBackendError {
                message: format!("failed to write {}: {error}", path.display()),
            }),
        })
        .await
    }

    async fn read_file(&self, pod_uid: &str, name: &str, bytes_max: usize) -> Vec<u8> {
        let path = self.pod_dir(pod_uid).join(name);
        let read = self.blocking(move || {
            use std::io::{Read, Seek, SeekFrom};
            let mut content = Vec::new();
            if let Ok(mut file) = std::fs::File::open(&path) {
                let len = file.metadata().map_or(0, |it| it.len());
                let _ = file.seek(SeekFrom::Start(len.saturating_sub(bytes_max as u64)));
                // A partial read is still useful.
                let _ = file.take(bytes_max as u64).read_to_end(&mut content);
            }
            Ok(content)
        });
        read.await.unwrap_or_default()
    }

    async fn read_file_in_volume(
        &self,
        dir: PathBuf,
        path: PathBuf,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, VolumeBackendError> {
        self.blocking(move || {
            let read = ConfinedDir::open(&dir).and_then(|it| it.read_at_most(&path, bytes_max));
            let reason = match read {
                Ok(content) => return Ok(Some(content)),
                Err(error) => match error.kind() {
                    io::ErrorKind::NotFound => return Ok(None),
                    io::ErrorKind::CrossesDevices => "the path escapes the volume".to_owned(),
                    io::ErrorKind::InvalidInput => "not a regular file".to_owned(),
                    io::ErrorKind::FileTooLarge => {
                        format!("the file is larger than {bytes_max} bytes")
                    }
                    _ => error.to_string(),
                },
            };
            Err(VolumeBackendError { message: reason })
        })
        .await
    }

    fn kubelet_dir(&self) -> PathBuf {
        self.kubelet_dir.clone()
    }

    async fn find_seccomp_profile(&self, path: PathBuf) -> Result<PathBuf, VolumeBackendError> {
        let kubelet_dir = self.kubelet_dir.clone();
        self.blocking(move || Ok(with_fallback_dir(path, &kubelet_dir, Path::new(KUBELET_DIR))))
            .await
    }

    fn local_volumes_dir(&self) -> PathBuf {
        self.new_volumes_dir.clone().unwrap_or_else(|| local_dir::volumes_dir(&self.root))
    }

    fn local_volume_dir(&self, volume: &LocalVolume) -> PathBuf {
        volume.dir(&self.root)
    }

    fn csi(&self) -> Option<Arc<CsiManager>> {
        self.csi_manager.clone()
    }

    async fn apply_quota(
        &self,
        volume: &LocalVolume,
        bytes: u64,
    ) -> Result<Option<Result<QuotaUsage, QuotaUnavailable>>, VolumeBackendError> {
        let (root, volume) = (self.root.clone(), volume.clone());
        self.blocking(move || {
            match volume.checked_dir(&root).and_then(|it| quota::apply(&it, bytes)) {
                Ok(result) => Ok(Some(result)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => {
                    let reason = format!(
                        "failed to set the project quota of volume {}: {error}",
                        volume.name
                    );
                    Err(VolumeBackendError { message: reason })
                }
            }
        })
        .await
    }

    async fn bind_sub_path(
        &self,
        pod_uid: &str,
        sub_path: SubPath,
    ) -> Result<PathBuf, VolumeBackendError> {
        let pod_volumes = self.pod_volumes(pod_uid, None);
        self.blocking(move || {
            let (volume, path) = (&sub_path.volume, sub_path.path.display());
            let failed =
                |it| VolumeBackendError { message: format!("volume {volume}: {path}: {it}") };
            pod_volumes.bind_sub_path(&sub_path).map_err(failed)
        })
        .await
    }

    async fn unbind_sub_paths(&self, pod_uid: &str, container: &str) {
        let pod_volumes = self.pod_volumes(pod_uid, None);
        let container = container.to_owned();
        let result = self.blocking(move || {
            let failed =
                |it| VolumeBackendError { message: format!("subPaths of {container}: {it}") };
            pod_volumes.unbind_sub_paths(&container).map_err(failed)
        });
        if let Err(error) = result.await {
            tracing::warn!(
                error = %ErrorChain(&error),
                "failed to unmount subPaths; they stay mounted until the pod's volumes are removed"
            );
        }
    }

    async fn create_mount_point(&self, nested: NestedMount) -> Result<(), VolumeBackendError> {
        self.blocking(move || {
            let is_dir = match &nested.source {
                MountSource::Host(source) => source.is_dir(),
                MountSource::Memory { .. } => true,
            };
            payload::create_mount_point(&nested.parent_dir, &nested.path, is_dir).map_err(|error| {
                VolumeBackendError {
                    message: format!(
                        "failed to create nested mount point {:?}: {error}",
                        nested.path
                    ),
                }
            })
        })
        .await
    }

    async fn link_log(&self, log: PathBuf, name: String) {
        let Some(dir) = self.log_links.clone() else { return };
        let link = move || log_links::link(&dir, &log, &name).map_err(|it| to_failure(&it));
        if let Err(error) = self.blocking(link).await {
            tracing::warn!(
                error = %ErrorChain(&error),
                "failed to create the symlink to a container log"
            );
        }
    }

    async fn prune_log_links(&self) {
        let Some(dir) = self.log_links.clone() else { return };
        let prune = move || log_links::prune(&dir).map_err(|it| to_failure(&it));
        if let Err(error) = self.blocking(prune).await {
            tracing::warn!(
                error = %ErrorChain(&error),
                "failed to remove stale symlinks to container logs"
            );
        }
    }

    async fn disk_usage(&self, pod_uid: &str, volumes: &[Volume]) -> BTreeMap<String, u64> {
        let pod_volumes = self.pod_volumes(pod_uid, None);
        let desired = volumes.to_vec();
        self.blocking(move || Ok(measure_usage(&pod_volumes, &desired))).await.unwrap_or_default()
    }

    async fn file_usage(&self, pod_uid: &str) -> u64 {
        let dir = self.pod_dir(pod_uid);
        let measure = move || {
            // A failed measurement is retried at the next check.
            let container_files = usage::used_bytes(&dir.join(CONTAINER_FILES_DIR)).unwrap_or(0);
            Ok(container_files.saturating_add(usage::top_level_file_bytes(&dir)))
        };
        self.blocking(measure).await.unwrap_or(0)
    }

    fn host_path(&self, pod_uid: &str, volume: &Volume) -> Option<PathBuf> {
        Some(self.pod_volumes(pod_uid, None).path(volume))
    }

    async fn host_names(&self) -> HostNameConfig {
        self.blocking(|| Ok(host_names())).await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn creates_and_removes_pod_files_and_volumes() {
        let temp = tempfile::tempdir().unwrap();
        let runtime = HostRuntime::start();
        let backend = HostVolumes::new(runtime.env().clone(), temp.path().to_owned());
        let pod = kactor_pod::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[],"volumes":[{"name":"d","emptyDir":{}}]}}"#,
        )
        .unwrap();
        let volumes = pod.spec.volumes.parse().unwrap();
        let paths = block_on(backend.mount(&pod, &volumes, BTreeMap::new(), "1")).unwrap();
        assert!(paths["d"].is_dir());
        let path =
            block_on(backend.write_file("u", "containers/a/termination-log", b"bye".to_vec()))
                .unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o666);
        let hosts = block_on(backend.write_file("u", "etc-hosts", b"127.0.0.1".to_vec())).unwrap();
        assert_eq!(mode(&hosts), 0o644, "containers must not be able to modify /etc/hosts");
        assert_eq!(block_on(backend.read_file("u", "containers/a/termination-log", 2)), b"ye");
        assert_eq!(block_on(backend.read_file("u", "missing", 2)), b"");
        block_on(backend.unmount("u")).unwrap();
        assert!(!temp.path().join("pods/u").exists());
        block_on(backend.unmount("u")).unwrap();
    }

    #[test]
    fn unchanged_pod_file_is_not_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let (path, epoch) = (dir.path().join("resolv.conf"), std::time::SystemTime::UNIX_EPOCH);
        write_file(&path, b"old").unwrap();
        std::fs::File::open(&path).unwrap().set_modified(epoch).unwrap();
        for (content, is_rewritten) in [(b"old", false), (b"new", true)] {
            write_file(&path, content).unwrap();
            assert_eq!(path.metadata().unwrap().modified().unwrap() != epoch, is_rewritten);
        }
    }

    #[test]
    fn seccomp_profile_falls_back_to_default_kubelet_dir() {
        let root = tempfile::tempdir().unwrap();
        let (primary, fallback) = (root.path().join("primary"), root.path().join("fallback"));
        for path in [primary.join("both"), fallback.join("both"), fallback.join("old")] {
            write_file(&path, b"{}").unwrap();
        }
        for (name, dir) in [("both", &primary), ("old", &fallback), ("none", &primary)] {
            assert_eq!(with_fallback_dir(primary.join(name), &primary, &fallback), dir.join(name));
        }
    }
}
