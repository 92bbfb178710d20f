//! Removes pods and containers completely: processes, mounts, cgroups and directories, including those left by a
//! crashed kactor.
//!
//! Relies only on directories and cgroups, so it needs neither a shim nor in-memory state. All operations are
//! idempotent, and all block.

use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use kactor_drivers::{ContainerId, ContainerState, DriverError, QosCgroup, SandboxId};
use kactor_images::rootfs;
use kactor_runtime::env::tree;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Pid, Signal, kill_process};

use super::EmbeddedDriverInner;
use super::status::is_shim_alive;
use super::user_namespace::unmount_tree;
use crate::cgroups::{Hierarchy, instance_path, pod_path};
use crate::layout::{
    ContainerLayout, NodeLayout, PINNED_PROCFS, PodLayout, container_dir_name, shim_cgroup,
};
use crate::sealed_executable::path_of;

/// How many times to poll for killed processes to exit. A process that is still alive after that is stuck in the
/// kernel.
const POLLS_MAX: u32 = 2000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A cgroup that stays busy may be a mount point, because a privileged container's mounts can propagate to the host.
const POLLS_PER_UNMOUNT: u32 = 50;

const QOS_CLASSES: [QosCgroup; 3] =
    [QosCgroup::Guaranteed, QosCgroup::Burstable, QosCgroup::BestEffort];

impl EmbeddedDriverInner {
    pub(super) fn remove_sandbox(&self, id: &SandboxId) -> Result<(), DriverError> {
        let pod = self.layout.pod(id);
        remove_pod(&pod, id, &self.hierarchy, &self.node_id)?;
        self.unsaved_exits.remove_matching(|it| it.sandbox == *id);
        self.unsafe_pods.lock().remove(id);
        Ok(())
    }

    /// Kills the attempt before `id` if it still runs although its records say otherwise, because one of them is
    /// missing or damaged. Two instances of a container would share its ports and volumes.
    pub(super) fn kill_unrecorded_attempt(&self, id: &ContainerId) -> Result<(), DriverError> {
        let Some(attempt) = id.attempt.checked_sub(1) else { return Ok(()) };
        let previous = ContainerId { attempt, ..id.clone() };
        let state = self.container(&previous)?.map(|it| it.state);
        if matches!(state, Some(ContainerState::Running { .. })) {
            return Ok(());
        }
        for class in QOS_CLASSES {
            let pod_cgroup = pod_path(&self.node_id, class, &id.sandbox);
            let cgroup = self.container_cgroup(&pod_cgroup, &previous);
            if !self.hierarchy.pids(&cgroup).is_empty() {
                tracing::warn!(
                    container = %previous,
                    "killing the processes of a container that is not recorded as running"
                );
                destroy_cgroup(&self.hierarchy, &cgroup)?;
            }
        }
        Ok(())
    }

    /// Removes a container that is no longer running.
    pub(super) fn remove_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        let pod = self.layout.pod(&id.sandbox);
        let layout = pod.container(id);
        for class in QOS_CLASSES {
            let pod_cgroup = pod_path(&self.node_id, class, &id.sandbox);
            destroy_cgroup(&self.hierarchy, &self.container_cgroup(&pod_cgroup, id))?;
        }
        let name = container_dir_name(id);
        for dir in
            [pod.idmapped_dir(&name), pod.idmapped_volumes(&name)].iter().filter(|it| it.exists())
        {
            unmount_tree(dir).and_then(|()| remove_dir(dir))?;
        }
        remove_container_dir(&layout)?;
        self.unsaved_exits.remove_matching(|it| it == id);
        Ok(())
    }
}

pub(super) fn remove_container_dir(layout: &ContainerLayout) -> Result<(), DriverError> {
    rootfs::unmount_rootfs(&layout.dir).map_err(|it| DriverError::Runtime {
        operation: format!("removing {}", layout.dir.display()),
        reason: it.to_string(),
    })?;
    remove_dir(&layout.dir)
}

fn remove_pod(
    pod: &PodLayout,
    id: &SandboxId,
    hierarchy: &Hierarchy,
    node_id: &str,
) -> Result<(), DriverError> {
    // The shim goes first, or it could start a process in a cgroup that has just been removed.
    destroy_cgroup(hierarchy, &shim_cgroup(node_id, id))?;
    for class in QOS_CLASSES {
        destroy_cgroup(hierarchy, &pod_path(node_id, class, id))?;
    }
    if !wait_for_shim_exit(pod, hierarchy) {
        let limit_ms = (POLL_INTERVAL * POLLS_MAX).as_millis() as u64;
        return Err(DriverError::Timeout {
            operation: format!("stopping the shim of pod {id}"),
            limit_ms,
        });
    }
    unmount_tree(&pod.idmapped_root())?;
    for dir in [pod.containers(), pod.image_volumes()] {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            remove_container_dir(&ContainerLayout::new(entry.path()))?;
        }
    }
    let named_netns = crate::named_netns::path(pod);
    unmount(&named_netns)?;
    // An entry that another process has mounted over must not block the pod's removal.
    if let Err(error) = fs::remove_file(&named_netns)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %named_netns.display(), %error, "failed to remove a network namespace");
    }
    for kind in ["user", "net", "uts", "ipc", "pid", PINNED_PROCFS] {
        unmount(&pod.namespace(kind))?;
    }
    unmount(&pod.shm())?;
    if let Ok(dir) = pod.mounts_link().read_link() {
        unmount(&dir.join("shm"))?;
        remove_dir(&dir)?;
    }
    remove_dir(&pod.run_dir)?;
    // Remove the sandbox's state file first, so that a remaining directory is recognized as a leftover.
    match fs::remove_file(pod.sandbox_json()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(DriverError::io(format!("removing pod {id}"), error))
        }
        _ => remove_dir(&pod.state_dir),
    }
}

/// Returns `false` on timeout. A shim that was still starting may take its lock afterwards, but it exits without
/// creating any namespace or mount, because its cgroup is gone.
fn wait_for_shim_exit(pod: &PodLayout, hierarchy: &Hierarchy) -> bool {
    for _ in 0..POLLS_MAX {
        if !is_shim_alive(pod) {
            return true;
        }
        if hierarchy.is_empty() {
            let _ = kill_shim(pod); // It may not listen yet.
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    false
}

/// Without a cgroup, only its socket identifies a shim. The containers and the pause process die with it.
fn kill_shim(pod: &PodLayout) -> io::Result<()> {
    let dir = fs::File::open(&pod.run_dir)?;
    let socket = UnixStream::connect(Path::new(&path_of(&dir)).join("shim.sock"))?;
    Ok(kill_process(socket_peercred(&socket)?.pid, Signal::KILL)?)
}

/// Kills all processes in a cgroup until it is empty, then removes it.
fn destroy_cgroup(hierarchy: &Hierarchy, path: &str) -> Result<(), DriverError> {
    for poll in 1..=POLLS_MAX {
        if poll % POLLS_PER_UNMOUNT == 0 {
            for dir in hierarchy.dirs(path) {
                let _ = unmount_tree(&dir); // Fails for a mount that was unmounted together with its peer.
            }
        }
        let pids = hierarchy.pids(path);
        if pids.is_empty() {
            match hierarchy.remove(path) {
                Ok(()) => return Ok(()),
                // The last process is still exiting.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                Err(error) => {
                    return Err(DriverError::io(format!("removing cgroup {path}"), error));
                }
            }
        }
        for pid in pids.into_iter().filter(|it| *it > 1).filter_map(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL); // The process may have exited.
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let limit_ms = (POLL_INTERVAL * POLLS_MAX).as_millis() as u64;
    Err(DriverError::Timeout { operation: format!("emptying cgroup {path}"), limit_ms })
}

fn unmount(path: &Path) -> Result<(), DriverError> {
    loop {
        match rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {} // Mounts can be stacked.
            Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
            Err(error) => {
                return Err(DriverError::io(
                    format!("unmounting {}", path.display()),
                    error.into(),
                ));
            }
        }
    }
}

/// Removes a directory tree. Mounts inside it belong to the host or a volume, so they are unmounted and never emptied.
fn remove_dir(dir: &Path) -> Result<(), DriverError> {
    // Reading the mount table is slow on a full node, and is rarely needed: the removal fails at a mount point.
    if tree::remove(dir).is_ok() {
        return Ok(());
    }
    unmount_tree(dir)?;
    match tree::remove(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(DriverError::io(format!("removing {}", dir.display()), error))
        }
        _ => Ok(()),
    }
}

/// Removes this node's directories in `mounts_dir` that no pod links to, as after a crash or a rollback to 0.2. No pod
/// may be created meanwhile.
pub(super) fn remove_stray_mounts(layout: &NodeLayout, node_id: &str) -> Result<(), DriverError> {
    for entry in fs::read_dir(&layout.mounts_dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some(uid) = name.strip_prefix(&format!("{node_id}-"))
            && !layout.pod(&SandboxId(uid.to_owned())).mounts_link().is_symlink()
        {
            unmount_tree(&entry.path()).and_then(|()| remove_dir(&entry.path()))?;
        }
    }
    Ok(())
}

/// Removes all pods, and this node's cgroup and directories. The caller removes the images.
pub(super) fn purge(
    layout: &NodeLayout,
    hierarchy: &Hierarchy,
    node_id: &str,
) -> Result<(), DriverError> {
    let mut ids = std::collections::BTreeSet::new();
    for dir in [layout.pods(), layout.run_dir.join("pods")] {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        ids.extend(entries.filter_map(|it| it.file_name().into_string().ok()));
    }
    for id in ids.into_iter().map(SandboxId) {
        remove_pod(&layout.pod(&id), &id, hierarchy, node_id)?;
    }
    destroy_cgroup(hierarchy, &instance_path(node_id))?;
    remove_stray_mounts(layout, node_id)?;
    remove_dir(&layout.pods())?;
    remove_dir(&layout.run_dir)
}

/// Kills and removes everything that the embedded runtime created for a node, for `kactor down --purge` when kactor is
/// not running. Images are removed with the data directory.
pub fn purge_node(node_id: &str, layout: &NodeLayout) -> Result<(), DriverError> {
    let hierarchy = Hierarchy::detect().map_err(|it| DriverError::io("detecting cgroups", it))?;
    match hierarchy {
        Some(hierarchy) => purge(layout, &hierarchy, node_id),
        None => Ok(()), // Without cgroups the driver never started.
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remove_dir_keeps_the_content_of_mounts() {
        if !rustix::process::geteuid().is_root() {
            return kactor_skip::skip("requires root");
        }
        let temp = tempfile::tempdir().unwrap();
        let path = |name: &str| temp.path().join(name);
        fs::create_dir(path("host")).unwrap();
        fs::write(path("host/file"), "kept").unwrap();
        for target in ["pod", "pod/deep/volume"].map(path) {
            fs::create_dir_all(&target).unwrap();
            let mut mount = std::process::Command::new("mount");
            assert!(mount.arg("--bind").args([path("host"), target]).status().unwrap().success());
            remove_dir(&path("pod")).unwrap();
            assert!(!path("pod").exists() && path("host/file").exists());
        }
    }
}
