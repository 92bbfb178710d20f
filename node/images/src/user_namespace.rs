//! Idmapped bind mounts, which make host directories appear owned by the users of a user namespace.
//!
//! Files owned by UID 0 on disk belong to the namespace's root, and files that it writes belong to UID 0 on disk.
//! Requires Linux 5.12 and file system support. overlayfs itself cannot be idmapped, but its layers can be since 5.19.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{MountAttrFlags, MountPropagationFlags, MoveMountFlags, move_mount};

use crate::mount_tree::{MountAttributes, clone_tree, set_attributes};

/// A pod's user namespace.
#[derive(Debug)]
pub struct IdmapNamespace {
    pub namespace: File,
    /// The host ID of the namespace's root.
    pub host_id_base: u32,
}

impl IdmapNamespace {
    /// Recursively bind-mounts `source` at `target`, with the namespace's ID mapping.
    pub fn bind(&self, source: &Path, target: &Path) -> io::Result<()> {
        bind(source, target, MountAttrFlags::MOUNT_ATTR_IDMAP, Some(&self.namespace))
    }

    /// Like `bind`, but read-only.
    pub fn bind_read_only(&self, source: &Path, target: &Path) -> io::Result<()> {
        let flags = MountAttrFlags::MOUNT_ATTR_IDMAP | MountAttrFlags::MOUNT_ATTR_RDONLY;
        bind(source, target, flags, Some(&self.namespace))
    }

    /// Bind-mounts a directory without ID mapping, because the namespace's users already own it.
    pub fn bind_unmapped(&self, source: &Path, target: &Path) -> io::Result<()> {
        bind(source, target, MountAttrFlags::empty(), None)
    }
}

fn bind(
    source: &Path,
    target: &Path,
    flags: MountAttrFlags,
    namespace: Option<&File>,
) -> io::Result<()> {
    let tree = clone_tree(source, true)?;
    let attributes = MountAttributes {
        attr_set: flags.bits().into(),
        attr_clr: 0,
        // MS_SLAVE: submounts propagate from the host, and unmounting them does not affect the host's mounts.
        propagation: MountPropagationFlags::DOWNSTREAM.bits().into(),
        userns_fd: namespace.map_or(0, |it| it.as_raw_fd() as u64),
    };
    set_attributes(&tree, &attributes, true)?;
    Ok(move_mount(&tree, c"", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}
