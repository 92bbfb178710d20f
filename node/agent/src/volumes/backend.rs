//! The `VolumeBackend` trait: the file access and system calls behind a pod's volumes, which hollow nodes and tests
//! substitute.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use kactor_csi::CsiManager;
use kactor_drivers::spec::MountSource;
use kactor_mounts::content::VolumePayload;
use kactor_mounts::iscsi::Lun;
use kactor_mounts::local_dir::LocalVolume;
use kactor_mounts::quota::{QuotaUnavailable, QuotaUsage};
use kactor_mounts::sub_path::SubPath;
use kactor_mounts::volume_spec::{Volume, VolumeSource};
use kactor_pod::pod_files::HostNameConfig;
use kactor_pod::spec::Pod;

/// The standard kubelet directory.
pub(crate) const KUBELET_DIR: &str = "/var/lib/kubelet";

/// The subdirectory of a pod's directory for the files that belong to one container.
pub(crate) const CONTAINER_FILES_DIR: &str = "containers";

/// A failure to set up a pod's volumes or files. The message is used in the pod's Event.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct VolumeBackendError {
    pub message: String,
}

/// A pod's volumes and the files that the agent writes for its containers.
#[async_trait]
pub trait VolumeBackend: Send + Sync {
    /// Creates all volumes, updates the projected ones from `contents` (by volume name), and returns their host paths.
    /// `version` identifies this version of the files.
    async fn mount(
        &self,
        pod: &Pod,
        volumes: &[Volume],
        contents: BTreeMap<String, VolumePayload>,
        version: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeBackendError>;
    /// Mounts the volume with the host's `mount` command if it needs that. Returns a replacement source if it turns out
    /// to be a plain directory.
    async fn mount_file_system(
        &self,
        _pod_uid: &str,
        _volume: &Volume,
    ) -> Result<Option<VolumeSource>, VolumeBackendError> {
        Ok(None)
    }
    /// Reserves these ReadWriteOncePod PersistentVolumes until `unmount`, for a pod given by its UID and whether it is
    /// running. If another pod holds one, reserves none and returns its index.
    async fn reserve_for_single_pod(
        &self,
        _pod: (&str, bool),
        _volumes: Vec<String>,
    ) -> Result<Option<usize>, VolumeBackendError> {
        Ok(None)
    }
    /// Reports an iSCSI PersistentVolume as in use until `unmount`. The control plane must know that before the iSCSI
    /// login.
    async fn mark_lun_in_use(
        &self,
        _pod_uid: &str,
        _volume: &str,
    ) -> Result<(), VolumeBackendError> {
        Ok(())
    }
    /// Attaches the LUN until `unmount` and returns its device path. `secret` is the data of its Secret.
    async fn iscsi_login(
        &self,
        _pod_uid: &str,
        _lun: &Lun,
        _secret: &BTreeMap<String, String>,
    ) -> Result<PathBuf, VolumeBackendError> {
        Ok(PathBuf::from("/dev/null"))
    }
    /// The UIDs of pods that use iSCSI disks or are about to.
    fn iscsi_pods(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }
    /// The UIDs of all pods that have a directory of volumes and files.
    fn pods_with_dirs(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }
    /// Whether `unmount` has anything to remove.
    fn holds_pod(&self, _pod_uid: &str) -> bool {
        false
    }
    async fn unmount(&self, pod_uid: &str) -> Result<(), VolumeBackendError>;
    /// Writes an agent-managed file (`etc-hosts`, `resolv.conf`, `CONTAINER/termination-log`).
    async fn write_file(
        &self,
        pod_uid: &str,
        name: &str,
        content: Vec<u8>,
    ) -> Result<PathBuf, VolumeBackendError>;
    /// Reads the last `bytes_max` bytes of an agent-managed file. Returns an empty vector if the file does not exist.
    async fn read_file(&self, pod_uid: &str, name: &str, bytes_max: usize) -> Vec<u8>;
    /// Reads a file in a volume without following symlinks out of it. Returns `None` if it does not exist, and fails if
    /// it exceeds `bytes_max`.
    async fn read_file_in_volume(
        &self,
        _volume_dir: PathBuf,
        _path: PathBuf,
        _bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, VolumeBackendError> {
        Ok(None)
    }
    /// Bind-mounts a subPath to a location that containers cannot modify, and returns that path.
    async fn bind_sub_path(
        &self,
        _pod_uid: &str,
        sub_path: SubPath,
    ) -> Result<PathBuf, VolumeBackendError> {
        Ok(sub_path.volume_dir.join(sub_path.path))
    }
    /// Removes a container's subPath bind mounts once it has started.
    async fn unbind_sub_paths(&self, _pod_uid: &str, _container: &str) {}
    /// Creates a mount point inside a volume that is read-only for the container.
    async fn create_mount_point(&self, _nested: NestedMount) -> Result<(), VolumeBackendError> {
        Ok(())
    }
    /// Makes a container's log available to log collectors under this file name. Idempotent.
    async fn link_log(&self, _log: PathBuf, _name: String) {}
    /// Removes the links whose logs are gone.
    async fn prune_log_links(&self) {}
    /// The directory in which users and plugins expect the kubelet's files (`--kubelet-dir`).
    fn kubelet_dir(&self) -> PathBuf {
        PathBuf::from(KUBELET_DIR)
    }
    /// Resolves a seccomp profile under `kubelet_dir`, falling back to `/var/lib/kubelet`, which earlier versions used.
    async fn find_seccomp_profile(&self, path: PathBuf) -> Result<PathBuf, VolumeBackendError> {
        Ok(path)
    }
    /// The directory in which this node's new local PersistentVolumes are created.
    fn local_volumes_dir(&self) -> PathBuf;
    /// The directory of one local volume.
    fn local_volume_dir(&self, volume: &LocalVolume) -> PathBuf {
        volume.path.clone().unwrap_or_else(|| self.local_volumes_dir().join(&volume.name))
    }
    /// Sets the quota of a local volume and returns its usage, or why quotas are unavailable. Returns `None` if the
    /// directory does not exist yet.
    async fn apply_quota(
        &self,
        _volume: &LocalVolume,
        _bytes: u64,
    ) -> Result<Option<Result<QuotaUsage, QuotaUnavailable>>, VolumeBackendError> {
        Ok(None)
    }
    /// This node's CSI volume manager; `None` with simulated pods.
    fn csi(&self) -> Option<Arc<CsiManager>> {
        None
    }
    /// Returns the disk usage of the pod's ephemeral volumes, by name.
    async fn disk_usage(&self, _pod_uid: &str, _volumes: &[Volume]) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }
    /// Returns the disk usage of the files from `write_file`, which containers can write to.
    async fn file_usage(&self, _pod_uid: &str) -> u64 {
        0
    }
    /// Where the volume is on the host; `None` with simulated pods.
    fn host_path(&self, _pod_uid: &str, _volume: &Volume) -> Option<PathBuf> {
        None
    }
    /// Returns the host's name and hosts file.
    async fn host_names(&self) -> HostNameConfig {
        HostNameConfig::default()
    }
}

#[derive(Debug, Clone)]
pub struct NestedMount {
    /// The host path of the enclosing mount.
    pub parent_dir: PathBuf,
    /// The mount point, relative to `parent_dir`.
    pub path: PathBuf,
    /// What will be mounted there, which determines whether to create a file or a directory.
    pub source: MountSource,
}
