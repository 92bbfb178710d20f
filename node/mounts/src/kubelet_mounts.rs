//! Exposes a pod's volumes at the kubelet's paths: `KUBELET_DIR/pods/UID/volumes/kubernetes.io~KIND/NAME`.
//!
//! CSI drivers and backup agents look for volumes there, and node-exporter ignores mounts only there. A volume that is
//! a file system of its own is mounted at that path directly. Any other keeps its data in kactor's data directory and is
//! bind-mounted.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;

use crate::host::remove_mount_points;
use crate::volume_spec::{Projection, Volume, VolumeSource};
use crate::{file_system, sub_path};

const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
const LOCAL: &str = "kubernetes.io~local-volume";
const CONFIG_MAP: &str = "kubernetes.io~configmap";
const SECRET: &str = "kubernetes.io~secret";
const DOWNWARD_API: &str = "kubernetes.io~downward-api";
const PROJECTED: &str = "kubernetes.io~projected";
const PLUGIN_DIRS: [&str; 6] = [EMPTY_DIR, LOCAL, CONFIG_MAP, SECRET, DOWNWARD_API, PROJECTED];

/// Serializes mounting, because the containers of a pod prepare their volumes concurrently and the mounts would
/// otherwise stack.
static MOUNT_LOCK: Mutex<()> = Mutex::new(());

/// One pod's directory under the kubelet directory.
#[derive(Debug, Clone)]
pub struct KubeletMounts {
    pub(crate) dir: PathBuf,
}

impl KubeletMounts {
    pub fn new(kubelet_dir: &Path, pod_uid: &str) -> Self {
        Self { dir: kubelet_dir.join("pods").join(pod_uid) }
    }

    /// Returns the volume's path, if it is of a type that the node stores or mounts itself.
    pub(crate) fn path(&self, volume: &Volume) -> Option<PathBuf> {
        let (kind, name) = match &volume.source {
            VolumeSource::EmptyDir { .. } | VolumeSource::HugePages { .. } => {
                (EMPTY_DIR, &volume.name)
            }
            VolumeSource::FileSystem(it) => (it.plugin_dir(), &volume.name),
            VolumeSource::LocalDir { volume: persistent_volume } => {
                (LOCAL, &persistent_volume.name)
            }
            VolumeSource::Projected { sources, .. } => match sources.as_slice() {
                [Projection::ConfigMap { .. }] => (CONFIG_MAP, &volume.name),
                [Projection::Secret { .. }] => (SECRET, &volume.name),
                [Projection::DownwardApi { .. }] => (DOWNWARD_API, &volume.name),
                _ => (PROJECTED, &volume.name),
            },
            _ => return None,
        };
        Some(self.dir.join("volumes").join(kind).join(name))
    }

    /// Bind-mounts the volume whose data is at `source`, if it is of a type that the node stores itself. Idempotent.
    pub(crate) fn expose(&self, volume: &Volume, source: &Path) -> io::Result<()> {
        // A stat of an unresponsive NFS server or disk would hang with the lock held.
        let is_stored = !matches!(volume.source, VolumeSource::FileSystem(_));
        let Some(target) = self.path(volume).filter(|_| is_stored) else { return Ok(()) };
        let _guard = MOUNT_LOCK.lock();
        if !source.exists() || is_same_dir(source, &target) {
            return Ok(());
        }
        bind(source, &target)
    }

    /// Unmounts all volumes but those of CSI drivers. It removes only empty directories, so it can never delete data on
    /// a disk.
    pub fn remove(&self) -> io::Result<()> {
        sub_path::unbind_all(&self.dir.join(sub_path::SUB_PATHS_DIR))?;
        let volumes = self.dir.join("volumes");
        // These do not hold the lock, because unmounting a disk waits for its writes.
        for plugin_dir in file_system::PLUGIN_DIRS.map(|it| volumes.join(it)) {
            unbind_entries(&plugin_dir)?;
            remove_mount_points(&plugin_dir)?;
        }
        let _guard = MOUNT_LOCK.lock();
        PLUGIN_DIRS.iter().try_for_each(|it| unbind_entries(&volumes.join(it)))?;
        // These directories cannot be removed while a CSI volume is published under them.
        let _ = fs::remove_dir(volumes).and_then(|()| fs::remove_dir(&self.dir));
        Ok(())
    }
}

fn unbind_entries(plugin_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(plugin_dir).into_iter().flatten() {
        unbind(&entry?.path())?;
    }
    let _ = fs::remove_dir(plugin_dir);
    Ok(())
}

/// The UIDs of the pods that have the local PV `name`, whose data is in `dir`, mounted.
pub fn pods_with_local_volume(kubelet_dir: &Path, name: &str, dir: &Path) -> Vec<String> {
    let pods = fs::read_dir(kubelet_dir.join("pods")).into_iter().flatten().flatten();
    pods.filter(|it| is_same_dir(dir, &it.path().join("volumes").join(LOCAL).join(name)))
        .map(|it| it.file_name().to_string_lossy().into_owned())
        .collect()
}

/// Whether both paths refer to the same directory, as they do after `bind`.
pub fn is_same_dir(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    id(a).is_some_and(|it| Some(it) == id(b))
}

/// Creates `target` and bind-mounts `source` on it. Mounts and unmounts under `target` do not propagate back.
pub fn bind(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(mount(None::<&str>, target, None::<&str>, MsFlags::MS_SLAVE, None::<&str>)?)
}

/// Undoes `bind`. The directory stays if it is not empty.
pub fn unbind(target: &Path) -> io::Result<()> {
    match umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        // Not mounted: the host was rebooted, or `bind` failed.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(error) => return Err(error.into()),
    }
    let _ = fs::remove_dir(target);
    Ok(())
}
