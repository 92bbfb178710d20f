//! `Driver`: the node agent's interface to a container runtime: sandboxes, containers, images and exec sessions.
//!
//! A pod's lifecycle is `create_sandbox` (after which the caller sets up `SandboxStatus::netns`), then for each
//! container `create_container`, `start_container`, …, `stop_container`, `remove_container`, and finally
//! `remove_sandbox`. Every call is safe to repeat after a crash: creating something that exists returns
//! `AlreadyExists`, and stopping or removing something that is gone succeeds. Drivers keep no authoritative state in
//! memory, so `list` returns the same result after a restart.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::cgroups::CgroupDriver;
use crate::cpu_set::CpuSet;
use crate::error::DriverError;
use crate::event::DriverEventReceiver;
use crate::features::Features;
use crate::freeze_gate::FreezeGate;
use crate::image::{Image, ImageProgress, Offer, RegistryAuth, SharedContent};
use crate::session::{
    AttachSpec, EXEC_OUTPUT_BYTES_MAX, ExecOutput, ExecSession, ExecSpec, OnDrop,
};
use crate::spec::{
    CgroupLimits, ContainerId, ContainerSpec, SandboxId, SandboxSpec, Stdin, Terminal,
};
use crate::status::{ContainerStats, SandboxStatus};

/// A container runtime on this host. Object safe: the agent holds an `Arc<dyn Driver>`.
#[async_trait]
pub trait Driver: Send + Sync {
    /// Returns the driver's name, such as `embedded`, `docker` or `hollow`. It is used as the scheme of `containerID`s
    /// and in messages.
    fn name(&self) -> &'static str;

    /// Name and version for `status.nodeInfo.containerRuntimeVersion`: `embedded://0.1.0`.
    fn version(&self) -> String;

    /// Whether its containers disappear when this process exits, so that their exit status is never available.
    fn is_ephemeral(&self) -> bool {
        false
    }

    /// Returns the currently supported features; the runtime may be upgraded while kactor runs. Returns `None` if
    /// containers are simulated.
    async fn features(&self) -> Result<Option<Features>, DriverError> {
        Ok(None)
    }

    /// Whether the runtime itself resolves RuntimeClass handlers (`SandboxSpec::runtime_handler`).
    fn has_runtime_handlers(&self) -> bool {
        false
    }

    /// The handlers that this node is known to have besides the default one, for its status.
    async fn installed_handlers(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// The pods, as `NAMESPACE/NAME`, that run under the shim of an earlier version with faults in its confinement.
    fn pods_with_unsafe_shims(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether SELinux was enforcing when the driver started, although this driver labels no container.
    fn bypasses_selinux(&self) -> bool {
        false
    }

    /// Why no container can start on this host, if that is known.
    fn not_ready_reason(&self) -> Option<String> {
        None
    }

    /// Whether its containers can be confined by AppArmor on this host.
    fn enforces_apparmor(&self) -> bool {
        false
    }

    /// Subscribes to future container exits and sandbox failures. An event only signals that the caller should call
    /// `list`; see the `event` module.
    fn events(&self) -> DriverEventReceiver;

    // --- images

    /// Whether only this node's pods use the image store, so that unused images can be garbage-collected when the disk
    /// fills up.
    fn owns_images(&self) -> bool {
        false
    }

    /// Describes the damage that the driver has last found in its image store, once.
    fn take_image_damage(&self) -> Option<String> {
        None
    }

    /// Looks up a local image by reference or ID.
    async fn image(&self, reference: &str) -> Result<Option<Image>, DriverError>;
    /// Looks up an image that a container or volume is about to use. A runtime that removes images to make room for a
    /// pull keeps this one for a while.
    async fn reserve_image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        self.image(reference).await
    }
    /// Pulls an image. Always contacts the registry, because only that proves that these credentials grant access to
    /// the image.
    async fn pull_image(&self, reference: &str, auth: &RegistryAuth) -> Result<Image, DriverError>;
    /// Returns `None` unless the image's layers are being downloaded or unpacked, and the runtime can tell.
    async fn image_progress(&self, _reference: &str) -> Option<ImageProgress> {
        None
    }
    /// Whether `--embedded-registry` is on.
    fn shares_images(&self) -> bool {
        false
    }
    /// Pulls an image that was imported on another host. Returns `None` if there is none, or if this runtime does not
    /// share images.
    async fn pull_imported_image(&self, _reference: &str) -> Result<Option<Image>, DriverError> {
        Ok(None)
    }
    /// Pulls an image from a host that has pulled it with the same credentials, or without any. Returns `None` like
    /// `pull_imported_image`.
    async fn pull_image_from_peer(
        &self,
        _reference: &str,
        _auth: &RegistryAuth,
    ) -> Result<Option<Image>, DriverError> {
        Ok(None)
    }
    /// Offers nothing unless this host has the content and another host may read it.
    async fn open_shared_content(
        &self,
        _reference: &str,
        _content: SharedContent<'_>,
    ) -> Result<Offer, DriverError> {
        Ok(Offer::Nothing)
    }
    /// Atomically imports the images of a `docker save` or OCI layout tarball.
    async fn import_images(&self, tarball: &Path) -> Result<Vec<Image>, DriverError>;
    /// Lists local images, sorted by ID.
    async fn images(&self) -> Result<Vec<Image>, DriverError>;
    /// Untags a reference; removing the last tag also deletes the content. Returns `ImageInUse` while a container uses
    /// the image.
    async fn remove_image(&self, reference: &str) -> Result<(), DriverError>;

    // --- sandboxes

    /// Creates the namespaces and the cgroup. Returns `AlreadyExists` if the pod already has a sandbox, even a `Lost`
    /// one.
    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, DriverError>;
    /// Kills any remaining processes and removes everything except the logs. Succeeds if the sandbox does not exist.
    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), DriverError>;
    /// Lists all sandboxes that belong to this node, sorted by ID.
    async fn list(&self) -> Result<Vec<SandboxStatus>, DriverError>;
    /// Returns one sandbox with its containers, or `SandboxNotFound`.
    async fn sandbox(&self, id: &SandboxId) -> Result<SandboxStatus, DriverError>;

    /// Where to look for the cgroups above the pods.
    fn cgroup_driver(&self) -> CgroupDriver {
        CgroupDriver::Cgroupfs
    }

    /// Updates the pod-level limits of a running sandbox. Its status may keep reporting the old ones. Fields that are
    /// `None` are unchanged. A driver without pod-level cgroups may do nothing.
    async fn resize_sandbox(
        &self,
        _id: &SandboxId,
        _limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        Ok(())
    }

    /// Mounts an image as a volume of the sandbox's pod and returns the directory. The mount is removed with the
    /// sandbox.
    async fn mount_image(
        &self,
        _id: &SandboxId,
        _volume: &str,
        _reference: &str,
    ) -> Result<PathBuf, DriverError> {
        Err(DriverError::Unsupported {
            driver: self.name(),
            field: "volumes[].image",
            reason: "image volumes are not implemented".to_owned(),
        })
    }

    /// The gate that this driver's calls pass before they start, change or stop a process. `None` if its pods cannot
    /// be frozen.
    fn freeze_gate(&self) -> Option<&FreezeGate> {
        None
    }

    /// The directories of the cgroups that hold all of a pod's containers, in the freezer's hierarchy.
    fn freezer_cgroups(&self, _sandbox: &SandboxSpec) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Like `freezer_cgroups`, but they also hold the containers that the pod gets later.
    fn pod_cgroups(&self, sandbox: &SandboxSpec) -> Vec<PathBuf> {
        self.freezer_cgroups(sandbox)
    }

    // --- containers

    /// Creates the container without starting it.
    async fn create_container(&self, spec: &ContainerSpec) -> Result<(), DriverError>;
    /// Starts a created container. Returns `DriverError::Start` if the command cannot be executed; the container is
    /// then `Exited` with `StartFailed`.
    async fn start_container(&self, id: &ContainerId) -> Result<(), DriverError>;
    /// Sends the stop signal, waits up to `grace`, then kills the container. Returns when the container has exited. A
    /// zero grace period kills immediately. Succeeds if the container has exited or does not exist. A second call with
    /// a shorter grace period also shortens the wait of the first call.
    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), DriverError>;
    /// Kills the container if it is running and removes everything except its log. Succeeds if it does not exist.
    async fn remove_container(&self, id: &ContainerId) -> Result<(), DriverError>;
    /// Updates the limits of a running container; its status then reports the new limits. Fields that are `None` are
    /// unchanged.
    async fn resize_container(
        &self,
        id: &ContainerId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError>;
    /// Pins a running container to these CPUs and changes nothing else. The container's status need not report the new
    /// cpuset.
    async fn set_container_cpuset(
        &self,
        _id: &ContainerId,
        _cpus: &CpuSet,
    ) -> Result<(), DriverError> {
        Err(DriverError::Unsupported {
            driver: self.name(),
            field: "--cpu-manager-policy",
            reason: "CPU pinning is not implemented".to_owned(),
        })
    }
    async fn stats(&self, id: &ContainerId) -> Result<ContainerStats, DriverError>;
    /// Returns the disk usage of the container's writable layer. May take as long as `du`. A driver whose containers
    /// write nothing can keep the default.
    async fn writable_layer_bytes(&self, _id: &ContainerId) -> Result<u64, DriverError> {
        Ok(0)
    }
    /// Returns some of the topmost directories in which the container has written files to its writable layer, in a
    /// bounded time. `None` if the runtime cannot tell.
    async fn written_directories(&self, _container: &ContainerSpec) -> Option<Vec<String>> {
        None
    }

    /// Rotates the container's log file now.
    async fn rotate_log(&self, id: &ContainerId) -> Result<(), DriverError>;

    // --- sessions

    /// Starts a process in a running container, with its namespaces, user, environment and cgroup. Returns
    /// `DriverError::Start` if the command cannot be executed. Dropping this future is equivalent to dropping the
    /// session.
    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, DriverError>;
    /// Attaches to the streams of the container's main process. Only new output is delivered.
    async fn attach(&self, id: &ContainerId, spec: &AttachSpec)
    -> Result<ExecSession, DriverError>;

    /// Kills and removes everything that this driver created for this node, including image content.
    async fn purge(&self) -> Result<(), DriverError>;
}

/// Runs a command to completion for an exec probe or hook and collects its output, truncating each stream at
/// `EXEC_OUTPUT_BYTES_MAX`. The caller enforces the timeout: dropping this future kills the process.
pub async fn exec_sync(
    driver: &dyn Driver,
    id: &ContainerId,
    command: Vec<String>,
) -> Result<ExecOutput, DriverError> {
    let spec = ExecSpec {
        command,
        stdin: Stdin::Closed,
        terminal: Terminal::None,
        size: None,
        on_drop: OnDrop::Kill,
    };
    let mut session = driver.exec(id, &spec).await?;
    let (stdout, stderr) = (session.stdout.take(), session.stderr.take());
    let (stdout, stderr, exit) =
        futures::join!(read_bounded(stdout), read_bounded(stderr), session.exit);
    Ok(ExecOutput { stdout, stderr, code: exit?.code })
}

/// Reads to EOF but keeps only the first bytes. The rest is discarded so that the process does not block.
async fn read_bounded(stream: Option<Box<dyn AsyncRead + Send + Unpin>>) -> Vec<u8> {
    let mut output = Vec::new();
    let Some(mut stream) = stream else {
        return output;
    };
    let mut buffer = [0_u8; 4096];
    loop {
        match stream.read(&mut buffer).await {
            Ok(0) | Err(_) => return output, // A closed terminal returns EIO.
            Ok(n) => {
                let remaining = EXEC_OUTPUT_BYTES_MAX - output.len();
                output.extend_from_slice(&buffer[..n.min(remaining)]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keeps_only_the_start_of_long_exec_output() {
        let stream = b"start".chain(tokio::io::repeat(b'x').take(1 << 20));
        let output = read_bounded(Some(Box::new(stream))).await;
        assert_eq!(output.len(), EXEC_OUTPUT_BYTES_MAX);
        assert!(output.starts_with(b"start"));
    }
}
