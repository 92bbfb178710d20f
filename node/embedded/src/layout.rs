//! The directory and file names of the embedded runtime on one node.
//!
//! `state_dir` survives a reboot and holds the pod records. `run_dir` is on tmpfs and holds sockets and mounts. Names
//! come from Kubernetes and are validated before they become paths.

use std::path::{Path, PathBuf};

use kactor_drivers::cgroups::instance_path;
use kactor_drivers::{ContainerId, SandboxId};
use kactor_runtime::env::durable::{self, FileAccess};

/// The name of the procfs of a shared PID namespace, beside the pinned namespaces.
pub const PINNED_PROCFS: &str = "proc";
/// The name of a gVisor sandbox's cgroup, in the pod's cgroup.
pub const GVISOR_CGROUP: &str = "sandbox";
/// The name of the pause process's cgroup, in the pod's cgroup.
pub const PAUSE_CGROUP: &str = "pause";

/// A shim is outside its pod's cgroup, so that it survives and answers when the pod is at its limits.
pub fn shim_cgroup(node_id: &str, pod: &SandboxId) -> String {
    format!("{}/shims/pod{pod}", instance_path(node_id))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLayout {
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub mounts_dir: PathBuf,
}

impl NodeLayout {
    pub fn pods(&self) -> PathBuf {
        self.state_dir.join("pods")
    }

    /// An empty directory. Shims run from a read-only overlayfs mount of kactor's binary, which needs a second layer.
    pub fn empty_layer_dir(&self) -> PathBuf {
        self.run_dir.join("empty")
    }

    pub fn pod(&self, id: &SandboxId) -> PodLayout {
        PodLayout {
            state_dir: self.pods().join(&id.0),
            run_dir: self.run_dir.join("pods").join(&id.0),
        }
    }
}

/// One pod's directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodLayout {
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
}

impl PodLayout {
    /// The agent's record of the sandbox.
    pub fn sandbox_json(&self) -> PathBuf {
        self.state_dir.join("sandbox.json")
    }

    /// The shim's startup configuration.
    pub fn shim_json(&self) -> PathBuf {
        self.state_dir.join("shim.json")
    }

    /// Locked with flock while the shim is running.
    pub fn lock_file(&self) -> PathBuf {
        self.state_dir.join("shim.lock")
    }

    /// The shim's fatal error, if any.
    pub fn shim_error(&self) -> PathBuf {
        self.state_dir.join("shim.err")
    }

    pub fn containers(&self) -> PathBuf {
        self.state_dir.join("containers")
    }

    /// Image volumes, each in a directory with the same layout as a container's.
    pub fn image_volumes(&self) -> PathBuf {
        self.state_dir.join("images")
    }

    pub fn container(&self, id: &ContainerId) -> ContainerLayout {
        ContainerLayout::new(self.containers().join(container_dir_name(id)))
    }

    pub fn socket(&self) -> PathBuf {
        self.run_dir.join("shim.sock")
    }

    pub fn namespace(&self, kind: &str) -> PathBuf {
        self.run_dir.join("ns").join(kind)
    }

    /// The `--root` of an installed runtime.
    pub fn installed_runtime_state(&self) -> PathBuf {
        self.run_dir.join("runtime")
    }

    /// A link to the pod's directory in `NodeLayout::mounts_dir`. Pods of 0.2 and earlier have none.
    pub fn mounts_link(&self) -> PathBuf {
        self.state_dir.join("mounts")
    }

    /// The idmapped volumes of a container in a user namespace.
    pub fn idmapped_volumes(&self, container: &str) -> PathBuf {
        self.mounts_link().read_link().unwrap_or_else(|_| self.idmapped_root()).join(container)
    }

    /// A link into the directory of `mounts_link`, if the pod has one.
    pub fn shm(&self) -> PathBuf {
        self.run_dir.join("shm")
    }

    /// Holds the root of a container in a user namespace.
    pub fn idmapped_dir(&self, container: &str) -> PathBuf {
        self.idmapped_root().join(container)
    }

    /// The parent of all `idmapped_dir`s. Its name, `shown`, is part of the on-disk layout.
    pub fn idmapped_root(&self) -> PathBuf {
        self.run_dir.join("shown")
    }

    /// Empty directories that serve as mount points for a container's cgroups.
    pub fn cgroup_mount_points(&self) -> PathBuf {
        self.run_dir.join("cgroup")
    }
}

/// Returns `<name>.<attempt>`. Container names contain no dot.
pub fn container_dir_name(id: &ContainerId) -> String {
    format!("{}.{}", id.name, id.attempt)
}

/// The inverse of [`container_dir_name`].
pub fn parse_container_dir_name(sandbox: &SandboxId, dir_name: &str) -> Option<ContainerId> {
    let (name, attempt) = dir_name.rsplit_once('.')?;
    let attempt = attempt.parse().ok()?;
    Some(ContainerId { sandbox: sandbox.clone(), name: name.to_owned(), attempt })
}

/// One container's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerLayout {
    pub dir: PathBuf,
}

impl ContainerLayout {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// The agent's record of the container.
    pub fn container_json(&self) -> PathBuf {
        self.dir.join("container.json")
    }

    /// The shim's launch configuration for the container.
    pub fn launch_json(&self) -> PathBuf {
        self.dir.join("launch.json")
    }

    /// The shim's record of the container's state.
    pub fn state_json(&self) -> PathBuf {
        self.dir.join("state.json")
    }

    pub fn bundle(&self) -> PathBuf {
        self.dir.join("bundle")
    }

    pub fn config_json(&self) -> PathBuf {
        self.bundle().join("config.json")
    }

    pub fn rootfs(&self) -> PathBuf {
        self.dir.join("rootfs")
    }

    /// The writable layer, if the root file system is an overlay.
    pub fn upper(&self) -> PathBuf {
        self.dir.join("upper")
    }

    /// The directory with one subdirectory for each `VOLUME` of the image.
    pub fn declared_volumes(&self) -> PathBuf {
        self.dir.join("volumes")
    }

    /// The bundle that the shim derives from `bundle` for an installed runtime.
    pub fn runtime_bundle(&self) -> PathBuf {
        self.dir.join("runtime-bundle")
    }

    /// Lists the sockets and terminal links that the shims of 0.1 create for each exec and never remove. They are in
    /// use only while the shim starts the process.
    pub fn exec_files(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let dir = self.dir.join("runtime").join(self.dir.file_name().unwrap_or_default());
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries
            .filter(|it| it.file_name().as_encoded_bytes().starts_with(b"tenant-"))
            .map(|it| it.path())
    }
}

/// Reads a JSON file. Returns `None` if it is missing or invalid, as after a power loss.
pub fn read_json<T: for<'a> serde::Deserialize<'a>>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Atomically writes a JSON file that only a running shim uses. It is not synced, because no shim survives a reboot.
pub fn write_json<T: serde::Serialize>(path: &Path, value: &T) -> std::io::Result<()> {
    durable::replace_disposable(path, &serde_json::to_vec(value)?, FileAccess::Everyone)
}

/// Durably writes a record that is read after a reboot: `sandbox.json`, `container.json` or `state.json`.
pub fn write_record<T: serde::Serialize>(path: &Path, value: &T) -> std::io::Result<()> {
    durable::replace(path, &serde_json::to_vec(value)?, FileAccess::Everyone)
}
