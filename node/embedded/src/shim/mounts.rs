//! Mount operations on descriptors, which no other process can redirect by changing a path.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use kactor_images::mount_tree::{MountAttributes, set_attributes};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags, UnmountFlags,
    fsconfig_create, fsconfig_set_string, fsmount, fsopen, mount_change, move_mount, unmount,
};
use rustix::process::{chdir, fchdir, pivot_root};

/// The path of an open file. It is valid only while /proc is the host's.
pub fn path_of(file: impl AsFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()))
}

pub fn attach(mount: &OwnedFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(mount, c"", target, c"", flags)?)
}

/// Returns a tmpfs that is not attached to any mount point.
pub fn new_tmpfs() -> io::Result<OwnedFd> {
    let context = fsopen(c"tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, c"mode", c"755")?;
    fsconfig_create(&context)?;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NOSUID)?)
}

pub fn make_read_only(mount: &OwnedFd) -> io::Result<()> {
    let attr_set = libc::MOUNT_ATTR_RDONLY;
    set_attributes(mount, &MountAttributes { attr_set, ..MountAttributes::default() }, false)
}

/// Keeps changes to the mounts at and below `path` from reaching the host.
pub fn stop_propagation_to_host(path: &Path) -> io::Result<()> {
    Ok(mount_change(path, MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// Makes `new_root` the root of the mount namespace, and detaches all mounts of the host.
pub fn pivot(new_root: OwnedFd) -> io::Result<()> {
    let old_root = std::fs::File::open("/")?;
    fchdir(&new_root)?;
    pivot_root(c".", c".")?; // Puts the old root on top of the new one, so the image needs no directory for it.
    fchdir(&old_root)?;
    stop_propagation_to_host(Path::new("."))?;
    unmount(c".", UnmountFlags::DETACH)?;
    Ok(chdir(c"/")?)
}
