//! Decides when a container's process enters its PID namespace.
//!
//! Only a process inside a PID namespace can mount its procfs, but there the other containers could see it while it
//! still has the host's root and privileges. So a container that joins a namespace binds a procfs that exists already.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kactor_images::mount_tree::{MountAttributes, clone_tree, set_attributes};
use rustix::fs::{AtFlags, PROC_SUPER_MAGIC, fstatfs, statat};
use rustix::thread::move_into_link_name_space;

use crate::layout::PINNED_PROCFS;
use crate::oci_spec::{NamespaceKind, OciSpec};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PidEntry {
    /// The container uses the host's namespace.
    Never,
    /// The namespace is new, or has no procfs to bind.
    BeforeMounts,
    Confined,
}

/// Also returns the mount for the container's /proc, if it does not mount its own.
pub fn plan(spec: &OciSpec) -> io::Result<(PidEntry, Option<OwnedFd>)> {
    Ok(match spec.namespace(NamespaceKind::Pid).map(|it| it.path.as_deref()) {
        None => (PidEntry::Never, None),
        Some(None) => (PidEntry::BeforeMounts, None),
        Some(Some(path)) if path.starts_with("/proc") => match procfs_of_target(path)? {
            Some(procfs) => (PidEntry::Confined, Some(procfs)),
            None => (PidEntry::BeforeMounts, None),
        },
        Some(Some(path)) => {
            let procfs = clone_tree(&path.with_file_name(PINNED_PROCFS), false)?;
            let writable =
                MountAttributes { attr_clr: libc::MOUNT_ATTR_RDONLY, ..Default::default() };
            set_attributes(&procfs, &writable, false)?;
            (PidEntry::Confined, Some(procfs))
        }
    })
}

/// `namespace` is `/proc/PID/ns/pid` of the target of an ephemeral container. Returns `None` if the target has replaced
/// its /proc, which takes a hostPath volume or the right to mount.
fn procfs_of_target(namespace: &Path) -> io::Result<Option<OwnedFd>> {
    let (host, expected) = (File::open("/proc/self/ns/mnt")?, fs::metadata(namespace)?.ino());
    move_into_link_name_space(File::open(namespace.with_file_name("mnt"))?.as_fd(), None)?;
    let procfs = clone_tree(Path::new("/proc"), false);
    move_into_link_name_space(host.as_fd(), None)?;
    Ok(procfs.ok().filter(|it| {
        fstatfs(it).is_ok_and(|it| it.f_type == PROC_SUPER_MAGIC)
            && statat(it, "1/ns/pid", AtFlags::empty()).is_ok_and(|it| it.st_ino == expected)
    }))
}
