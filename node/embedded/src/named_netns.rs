//! Exposes a pod's network namespace in `/run/netns`, where `ip netns` and CNI plugins that run in pods expect it.
//!
//! The entry is a second mount of the namespace that the shim has pinned (bind-mounted) in the pod's run directory.
//! Pods created by earlier releases have no such entry.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_bind_recursive, mount_change};

use kactor_protocol::fnv;

use crate::layout::PodLayout;

const NETNS_DIR: &str = "/run/netns";

/// Returns the entry's path. It is derived from the pod's run directory, because several kactor nodes on a host share
/// `/run/netns` and their static pods may have the same UID.
pub fn path(pod: &PodLayout) -> PathBuf {
    let components = pod.run_dir.components().map(|it| it.as_os_str().as_bytes());
    let hash = components.fold(fnv::OFFSET_BASIS_64, fnv::extend_64);
    Path::new(NETNS_DIR).join(format!("kactor-{hash:016x}"))
}

/// Returns the pod's `/run/netns` entry if it has one, or else the pinned namespace.
pub fn locate(pod: &PodLayout) -> PathBuf {
    let (entry, pinned) = (path(pod), pod.namespace("net"));
    let inode = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    if inode(&entry).is_some_and(|it| Some(it) == inode(&pinned)) { entry } else { pinned }
}

pub fn create(pod: &PodLayout) -> io::Result<()> {
    make_dir_shared()?;
    let entry = path(pod);
    File::create(&entry)?;
    Ok(mount_bind(pod.namespace("net"), &entry)?)
}

/// Makes the directory a shared mount, as `ip netns` and containerd do. If one of them did so later, its recursive bind
/// mount would cover kactor's existing mounts, which could then no longer be unmounted.
fn make_dir_shared() -> io::Result<()> {
    let dir = Path::new(NETNS_DIR);
    fs::create_dir_all(dir)?;
    let lock = File::open(dir)?;
    lock.lock()?;
    let share = || mount_change(dir, MountPropagationFlags::SHARED | MountPropagationFlags::REC);
    match share() {
        // The directory is not a mount point yet.
        Err(Errno::INVAL) => Ok(mount_bind_recursive(dir, dir).and_then(|()| share())?),
        other => Ok(other?),
    }
}
