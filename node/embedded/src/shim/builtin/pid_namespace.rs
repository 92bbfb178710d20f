//! Decides when a container's process enters its PID namespace.
//!
//! Only a process inside a PID namespace can mount its procfs, but there the other containers could see it while it
//! still has the host's root and privileges. So a container that joins a namespace binds a procfs that exists already.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kactor_images::mount_tree::clone_tree;
use rustix::fs::{AtFlags, PROC_SUPER_MAGIC, fstatfs, statat};
use rustix::thread::move_into_link_name_space;

use crate::layout::PINNED_PROCFS;
use crate::oci_spec::{NamespaceKind, OciSpec};
use crate::shim::error_context::with_context;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PidEntry {
    /// The container uses the host's namespace.
    Never,
    /// The namespace is new, so nobody else is in it.
    BeforeMounts,
    Confined,
}

/// Also returns the mount for the container's /proc, if it does not mount its own.
pub fn plan(spec: &OciSpec) -> io::Result<(PidEntry, Option<OwnedFd>)> {
    Ok(match spec.namespace(NamespaceKind::Pid).map(|it| it.path.as_deref()) {
        None => (PidEntry::Never, None),
        Some(None) => (PidEntry::BeforeMounts, None),
        Some(Some(path)) => {
            let context = with_context("failed to find the /proc of the shared PID namespace");
            (PidEntry::Confined, Some(existing_procfs(path).map_err(context)?))
        }
    })
}

/// `namespace` is pinned in the pod's run directory, or is `/proc/PID/ns/pid` of the target of an ephemeral container.
fn existing_procfs(namespace: &Path) -> io::Result<OwnedFd> {
    let procfs = match File::open(namespace.with_file_name("mnt")) {
        Ok(target) => {
            let host = File::open("/proc/self/ns/mnt")?;
            move_into_link_name_space(target.as_fd(), None)?;
            let procfs = clone_tree(Path::new("/proc"), false);
            move_into_link_name_space(host.as_fd(), None)?;
            procfs?
        }
        Err(_) => clone_tree(&namespace.with_file_name(PINNED_PROCFS), false)?,
    };
    let is_right = fstatfs(&procfs)?.f_type == PROC_SUPER_MAGIC
        && statat(&procfs, "1/ns/pid", AtFlags::empty())?.st_ino == fs::metadata(namespace)?.ino();
    if is_right {
        Ok(procfs)
    } else {
        Err(io::Error::other("the target container has replaced it"))
    }
}
