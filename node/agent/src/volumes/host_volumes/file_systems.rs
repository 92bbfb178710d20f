//! Runs host commands for pod volumes: `mount`, and `mkfs` for an unformatted disk.
//!
//! Every command is killed when its timeout expires, so an unresponsive NFS server or disk blocks only the pods that
//! use it. Upstream: mount-utils, whose messages are reused.

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_mounts::file_system::{FileSystemMount, MountOrigin};
use kactor_mounts::host::is_mount_point;
use kactor_mounts::volume_spec::{HostPathKind, VolumeSource};
use kactor_runtime::env::{Env, ProcessOutput};

use super::command::{CommandFailure, run};
use super::{HostVolumes, to_failure};
use crate::volumes::backend::VolumeBackendError;

const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// `mkfs` may first discard all blocks of a large disk.
const MKFS_TIMEOUT: Duration = Duration::from_secs(600);
/// Where `mount` looks for the NFS mount helper.
const NFS_HELPERS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];
/// Exit code of `blkid` if it found no signature on the disk, or could not read it.
const BLKID_NOT_FOUND: i32 = 2;

/// Why a file system could not be mounted.
#[derive(Debug, thiserror::Error)]
enum MountError {
    /// A command that inspects or formats the disk did not start, or timed out.
    #[error(transparent)]
    Run(#[from] io::Error),
    #[error("failed to read disk {disk}; not formatting it: {program}: {source}")]
    UnreadableDisk { disk: String, program: &'static str, source: CommandFailure },
    #[error("cannot mount unformatted disk {disk} as we are manipulating it in read-only mode")]
    UnformattedReadOnly { disk: String },
    #[error("{program} {disk} failed: {source}")]
    Format { program: String, disk: String, source: CommandFailure },
    #[error(
        "mount failed: {source}\nMounting command: mount\nMounting arguments: {command_line}{hint}"
    )]
    Mount { command_line: String, hint: &'static str, source: MountCommandError },
}

#[derive(Debug, thiserror::Error)]
enum MountCommandError {
    #[error(transparent)]
    Run(io::Error),
    #[error("{}\nOutput: {}", .0.status(), .0.output)]
    Failed(CommandFailure),
}

impl HostVolumes {
    /// Mounts the file system at `target` unless it is already mounted. A `local` volume may be a plain directory,
    /// which is then returned as its source.
    pub(super) async fn ensure_mounted_at(
        &self,
        file_system: &FileSystemMount,
        target: PathBuf,
    ) -> Result<Option<VolumeSource>, VolumeBackendError> {
        let disk = match file_system.path() {
            Some(path) => self.device_number(path.to_owned()).await?,
            None => None,
        };
        if let (Some(path), None) = (file_system.path(), disk) {
            if !file_system.options.is_empty() {
                let reason = format!(
                    "mountOptions are supported only for block devices, and {path} is not one"
                );
                return Err(VolumeBackendError { message: reason });
            }
            // The directory must already exist.
            let kind = HostPathKind::Directory;
            return Ok(Some(VolumeSource::HostPath { path: path.to_owned(), kind }));
        }
        self.mount_locked(disk, file_system, target).await.map(|()| None)
    }

    /// Mounts while holding the disk's lock, so that only one of two concurrent pods formats the disk. A hung disk
    /// blocks only the pods that use it.
    async fn mount_locked(
        &self,
        disk: Option<u64>,
        file_system: &FileSystemMount,
        target: PathBuf,
    ) -> Result<(), VolumeBackendError> {
        let _guard = match disk {
            Some(number) => Some(self.disk_locks.lock(&number.to_string()).await),
            None => None,
        };
        let mount_point = target.clone();
        let is_mounted = self.blocking(move || {
            let failed = |it| VolumeBackendError {
                message: format!("failed to create {}: {it}", mount_point.display()),
            };
            prepare_mount_point(&mount_point).map_err(failed)
        });
        if !is_mounted.await? {
            mount(&self.env, file_system, &target).await.map_err(|it| to_failure(&it))?;
        }
        Ok(())
    }

    /// Returns the device number if `path` is a block device. It is the same for all of the device's paths.
    async fn device_number(&self, path: String) -> Result<Option<u64>, VolumeBackendError> {
        // A missing path is reported later, as a missing directory.
        let stat =
            move || std::fs::metadata(path).ok().filter(|it| it.file_type().is_block_device());
        self.blocking(move || Ok(stat().map(|it| it.rdev()))).await
    }
}

/// Creates the mount point. Returns whether something is already mounted there.
fn prepare_mount_point(target: &Path) -> io::Result<bool> {
    let is_mounted = is_mount_point(target)?;
    if !is_mounted {
        std::fs::create_dir_all(target)?;
    }
    Ok(is_mounted)
}

async fn mount(env: &Env, file_system: &FileSystemMount, target: &Path) -> Result<(), MountError> {
    if let Some(path) = file_system.path() {
        format_if_empty(env, path, file_system.fs_type(), !file_system.may_format()).await?;
    }
    let arguments = file_system.arguments(target);
    let command_line = arguments.join(" ");
    let source = match run(env, "mount", arguments, MOUNT_TIMEOUT).await {
        Ok(it) if it.code == Some(0) => return Ok(()),
        Ok(it) => MountCommandError::Failed(CommandFailure::from(&it)),
        Err(error) => MountCommandError::Run(error),
    };
    let hint = match file_system.origin {
        MountOrigin::Nfs { .. } if !NFS_HELPERS.iter().any(|it| Path::new(it).exists()) => {
            "\nThis host has no mount.nfs, which comes with nfs-common or nfs-utils"
        }
        _ => "",
    };
    Err(MountError::Mount { command_line, hint, source })
}

/// Formats the disk only if it has no file system or partition table, as the kubelet does.
async fn format_if_empty(
    env: &Env,
    disk: &str,
    fs_type: &str,
    is_read_only: bool,
) -> Result<(), MountError> {
    let strings = |it: &[&str]| it.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
    let blkid_args = strings(&["-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", disk]);
    let probe = run(env, "blkid", blkid_args, MOUNT_TIMEOUT).await?;
    if probe.code != Some(BLKID_NOT_FOUND) {
        return Ok(());
    }
    let read_error = |program, it: &ProcessOutput| MountError::UnreadableDisk {
        disk: disk.to_owned(),
        program,
        source: it.into(),
    };
    if !probe.stderr.is_empty() {
        return Err(read_error("blkid", &probe));
    }
    // blkid hides some read errors, so read the first MiB. Use a subprocess, which can be killed if it hangs.
    let dd_args = strings(&[&format!("if={disk}"), "of=/dev/null", "bs=4096", "count=256"]);
    let read = run(env, "dd", dd_args, MOUNT_TIMEOUT).await?;
    if read.code != Some(0) {
        return Err(read_error("dd", &read));
    }
    if is_read_only {
        return Err(MountError::UnformattedReadOnly { disk: disk.to_owned() });
    }
    let arguments = match fs_type {
        "ext3" | "ext4" => strings(&["-F", "-m0", disk]),
        "xfs" => strings(&["-f", disk]),
        _ => strings(&[disk]),
    };
    let program = format!("mkfs.{fs_type}");
    let formatted = run(env, &program, arguments, MKFS_TIMEOUT).await?;
    match formatted.code {
        Some(0) => Ok(()),
        _ => {
            Err(MountError::Format { program, disk: disk.to_owned(), source: (&formatted).into() })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::{Either, select};
    use kactor_json::json;
    use kactor_mounts::volume_spec::{Volume, parse};
    use kactor_runtime::env::{BoxFuture, HostRuntime, ProcessSpec, Processes};
    use parking_lot::Mutex;

    use super::*;
    use crate::volumes::backend::VolumeBackend;

    /// Fake processes that exit with the configured code (`None`: never) and record their command lines.
    struct FakeProcesses {
        codes: Vec<(&'static str, Option<i32>)>,
        commands: Mutex<Vec<String>>,
    }

    impl Processes for FakeProcesses {
        fn id(&self) -> u32 {
            1
        }

        fn spawn_detached(&self, _: &ProcessSpec) -> io::Result<u32> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn run(
            &self,
            it: &ProcessSpec,
            _: Vec<u8>,
            _: usize,
        ) -> BoxFuture<io::Result<ProcessOutput>> {
            let program = it.program.display().to_string();
            let code = self.codes.iter().find(|(name, _)| *name == program).unwrap().1;
            self.commands.lock().push(format!("{program} {}", it.args.join(" ")));
            let is_silent = program == "blkid" && !it.args.iter().any(|it| it == "/dev/unreadable");
            let stderr = if is_silent { Vec::new() } else { b"tool output\n".to_vec() };
            Box::pin(async move {
                if code.is_none() {
                    std::future::pending::<()>().await;
                }
                Ok(ProcessOutput { code, stdout: Vec::new(), stderr })
            })
        }
    }

    fn fake_env(
        runtime: &HostRuntime,
        codes: &[(&'static str, Option<i32>)],
    ) -> (Env, Arc<FakeProcesses>) {
        let processes =
            Arc::new(FakeProcesses { codes: codes.to_vec(), commands: Mutex::default() });
        let mut env = runtime.env().clone();
        env.processes = processes.clone();
        (env, processes)
    }

    fn nfs_volume() -> Volume {
        parse(&[json!({"name": "v", "nfs": {"server": "s", "path": "/x"}})]).unwrap().remove(0)
    }

    #[test]
    fn mounts_nfs_under_pod_dir_and_reports_failure() {
        for (code, is_mounted) in [(0, true), (32, false)] {
            let (runtime, root) = (HostRuntime::start(), tempfile::tempdir().unwrap());
            let (env, processes) = fake_env(&runtime, &[("mount", Some(code))]);
            let backend = HostVolumes::new(env, root.path().to_owned());
            let work = async move {
                let mounted = backend.mount_file_system("u", &nfs_volume()).await;
                backend.unmount("u").await.unwrap();
                mounted
            };
            let mounted = runtime.block_on(work).unwrap();
            let target = root.path().join("pods/u/volumes/kubernetes.io~nfs/v");
            let arguments = format!("-t nfs -- s:/x {}", target.display());
            assert_eq!(*processes.commands.lock(), [format!("mount {arguments}")]);
            assert!(!root.path().join("pods/u").exists());
            match mounted {
                Ok(source) => assert!(is_mounted && source.is_none()),
                Err(it) => {
                    let expected = format!(
                        "mount failed: exit status 32\nOutput: tool output\nMounting command: mount\n\
                         Mounting arguments: {arguments}"
                    );
                    assert!(!is_mounted && it.message.starts_with(&expected), "{it}");
                }
            }
        }
    }

    #[test]
    fn kills_command_after_timeout() {
        let runtime = HostRuntime::start();
        let (env, _) = fake_env(&runtime, &[("mount", None)]);
        let work = async move { run(&env, "mount", vec![], Duration::from_millis(10)).await };
        let reason = runtime.block_on(work).unwrap().unwrap_err().to_string();
        assert_eq!(reason, "mount timed out after 10ms");
    }

    #[test]
    fn formats_only_empty_disk() {
        let mkfs = Some("mkfs.ext4 -F -m0 /dev/x");
        for (blkid_code, is_read_only, expected) in
            [(0, false, None), (2, false, mkfs), (2, true, None), (8, false, None)]
        {
            let runtime = HostRuntime::start();
            let (env, processes) = fake_env(
                &runtime,
                &[("blkid", Some(blkid_code)), ("dd", Some(0)), ("mkfs.ext4", Some(0))],
            );
            let work =
                async move { format_if_empty(&env, "/dev/x", "ext4", is_read_only).await.is_err() };
            assert_eq!(runtime.block_on(work).unwrap(), blkid_code == 2 && is_read_only);
            let commands = processes.commands.lock();
            assert_eq!(commands.get(2).map(String::as_str), expected, "{blkid_code}");
        }
    }

    #[test]
    fn does_not_format_unreadable_disk() {
        for (disk, dd_code, expected) in
            [("/dev/unreadable", 0, "blkid: exit status 2"), ("/dev/x", 1, "dd: exit status 1")]
        {
            let runtime = HostRuntime::start();
            let codes = [("blkid", Some(2)), ("dd", Some(dd_code)), ("mkfs.ext4", Some(0))];
            let (env, processes) = fake_env(&runtime, &codes);
            let work = async move { format_if_empty(&env, disk, "ext4", false).await };
            let reason = runtime.block_on(work).unwrap().unwrap_err().to_string();
            assert!(reason.ends_with(&format!("{expected}: tool output")), "{reason}");
            assert!(!processes.commands.lock().iter().any(|it| it.starts_with("mkfs")));
        }
    }

    #[test]
    fn hung_disk_does_not_block_other_disks() {
        let (runtime, root) = (HostRuntime::start(), tempfile::tempdir().unwrap());
        let (env, processes) = fake_env(&runtime, &[("blkid", Some(0)), ("mount", Some(0))]);
        let backend = HostVolumes::new(env, root.path().to_owned());
        let volume = json!({"spec": {"local": {"path": "/dev/x"}}});
        let file_system = kactor_mounts::file_system::from_pv(&volume).unwrap().unwrap();
        let (same_disk, other_disk) = (root.path().join("same"), root.path().join("other"));
        let work = async move {
            let _stalled = backend.disk_locks.lock("1").await;
            let same_disk = Box::pin(backend.mount_locked(Some(1), &file_system, same_disk));
            let other_disk = Box::pin(backend.mount_locked(Some(2), &file_system, other_disk));
            matches!(select(same_disk, other_disk).await, Either::Right((Ok(()), _)))
        };
        assert!(runtime.block_on(work).unwrap());
        assert_eq!(processes.commands.lock().len(), 2);
    }

    #[test]
    fn local_volume_can_be_a_directory() {
        let (runtime, root) = (HostRuntime::start(), tempfile::tempdir().unwrap());
        let backend = HostVolumes::new(runtime.env().clone(), root.path().to_owned());
        let path = root.path().display().to_string();
        let mut volume = json!({"spec": {"local": {"path": path}}});
        let plain = kactor_mounts::file_system::from_pv(&volume).unwrap().unwrap();
        volume["spec"]["mountOptions"] = json!(["noatime"]);
        let with_options = kactor_mounts::file_system::from_pv(&volume).unwrap().unwrap();
        let work = async move {
            let target = PathBuf::from("/nonexistent");
            (
                backend.ensure_mounted_at(&plain, target.clone()).await,
                backend.ensure_mounted_at(&with_options, target).await,
            )
        };
        let (source, rejected) = runtime.block_on(work).unwrap();
        let expected = VolumeSource::HostPath { path, kind: HostPathKind::Directory };
        assert_eq!(source.unwrap(), Some(expected));
        assert!(
            rejected
                .unwrap_err()
                .message
                .starts_with("mountOptions are supported only for block devices")
        );
    }
}
