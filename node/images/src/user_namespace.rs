//! Idmapped bind mounts, which make host directories appear owned by the users of a user namespace.
//!
//! Files owned by UID 0 on disk belong to the namespace's root, and files that it writes belong to UID 0 on disk.
//! Requires Linux 5.12 and file system support. overlayfs itself cannot be idmapped, but its layers can be since 5.19.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A pod's user namespace.
#[derive(Debug)]
pub struct IdmapNamespace {
    pub namespace: File,
    /// The host ID of the namespace's root.
    pub host_id_base: u32,
}

// linux/mount.h, linux/fcntl.h
const OPEN_TREE_CLONE: libc::c_uint = 1;
const AT_RECURSIVE: libc::c_uint = 0x8000;
const AT_EMPTY_PATH: libc::c_uint = 0x1000;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 4;
const MOUNT_ATTR_RDONLY: u64 = 1;
const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;
/// Submounts propagate from the host, and unmounting them does not affect the host's mounts.
const MS_SLAVE: u64 = 1 << 19;

impl IdmapNamespace {
    /// Recursively bind-mounts `source` at `target`, with the namespace's ID mapping.
    pub fn bind(&self, source: &Path, target: &Path) -> io::Result<()> {
        bind(source, target, MOUNT_ATTR_IDMAP, self.namespace.as_raw_fd())
    }

    /// Like `bind`, but read-only.
    pub fn bind_read_only(&self, source: &Path, target: &Path) -> io::Result<()> {
        bind(source, target, MOUNT_ATTR_IDMAP | MOUNT_ATTR_RDONLY, self.namespace.as_raw_fd())
    }

    /// Bind-mounts a directory without ID mapping, because the namespace's users already own it.
    pub fn bind_unmapped(&self, source: &Path, target: &Path) -> io::Result<()> {
        bind(source, target, 0, 0)
    }
}

fn bind(source: &Path, target: &Path, attributes: u64, namespace: i32) -> io::Result<()> {
    let source = CString::new(source.as_os_str().as_bytes())?;
    let target = CString::new(target.as_os_str().as_bytes())?;
    let empty_path = c"".as_ptr();
    let flags = OPEN_TREE_CLONE | AT_RECURSIVE | libc::O_CLOEXEC as libc::c_uint;
    // SAFETY: the path is NUL-terminated and outlives the call.
    let tree = check_syscall(unsafe {
        libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, source.as_ptr(), flags)
    })?;
    let tree = i32::try_from(tree).map_err(io::Error::other)?;
    // SAFETY: the descriptor was just opened and has no other owner.
    let tree = unsafe { OwnedFd::from_raw_fd(tree) };
    // `struct mount_attr`: `attr_set`, `attr_clr`, `propagation` and `userns_fd`.
    let namespace = u64::try_from(namespace).map_err(io::Error::other)?;
    let mount_attr: [u64; 4] = [attributes, 0, MS_SLAVE, namespace];
    // SAFETY: the descriptor is open, the path is empty, and `mount_attr` is valid for the given size.
    check_syscall(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            empty_path,
            AT_EMPTY_PATH | AT_RECURSIVE,
            mount_attr.as_ptr(),
            size_of_val(&mount_attr),
        )
    })?;
    // SAFETY: the descriptor is open; both paths are NUL-terminated and outlive the call.
    check_syscall(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            tree.as_raw_fd(),
            empty_path,
            libc::AT_FDCWD,
            target.as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH,
        )
    })?;
    Ok(())
}

fn check_syscall(result: libc::c_long) -> io::Result<libc::c_long> {
    match result {
        0.. => Ok(result),
        _ => Err(io::Error::last_os_error()),
    }
}
