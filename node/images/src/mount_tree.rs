//! Bind mounts that are held by descriptor, so that they can be configured before or after they are attached.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{OpenTreeFlags, open_tree};

/// The kernel's `struct mount_attr`.
#[repr(C)]
#[derive(Debug, Default)]
pub struct MountAttributes {
    pub attr_set: u64,
    pub attr_clr: u64,
    pub propagation: u64,
    pub userns_fd: u64,
}

/// Returns a bind mount of `source` that is not attached to any mount point.
pub fn clone_tree(source: &Path, is_recursive: bool) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    flags.set(OpenTreeFlags::AT_RECURSIVE, is_recursive);
    Ok(open_tree(CWD, source, flags)?)
}

/// Calls mount_setattr(2), which rustix lacks.
pub fn set_attributes(
    mount: &OwnedFd,
    attributes: &MountAttributes,
    is_recursive: bool,
) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if is_recursive { libc::AT_RECURSIVE } else { 0 };
    let (attributes, size) = (std::ptr::from_ref(attributes), size_of::<MountAttributes>());
    // SAFETY: the path is NUL-terminated, and `attributes` is a `struct mount_attr` of the given size.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            attributes,
            size,
        )
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
