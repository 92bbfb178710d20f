//! What programs of the host do for a pod's volumes: `mount`, and `mkfs` for a disk that holds nothing yet.
//!
//! Each has its time and is ended after it: a server that does not answer holds up its own pods alone. Upstream: mount-utils, with
//! its words.

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::{Command, Ended, Env};
use kactor_volumes::file_system::{FileSystem, Origin};
use kactor_volumes::host::is_mount_point;
use kactor_volumes::plan::{HostPathKind, Source};

use super::HostVolumes;
use crate::ports::VolumeFailure;

const MOUNT_MAX: Duration = Duration::from_secs(60);
/// A large disk may be emptied first.
const MAKE_MAX: Duration = Duration::from_secs(600);
const OUTPUT_BYTES_MAX: usize = 4096;
/// Where `mount` finds who speaks with NFS servers.
const NFS_PROGRAMS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];
/// `blkid` has found nothing on the disk, or could not read it.
const IS_EMPTY: i32 = 2;

impl HostVolumes {
    /// Mounts it there, if that was not done before. A `local` volume may be a plain folder, which is its source then.
    pub(super) async fn mount_one(
        &self,
        wanted: &FileSystem,
        at: PathBuf,
    ) -> Result<Option<Source>, VolumeFailure> {
        let disk = match wanted.path() {
            Some(path) => self.disk_at(path.to_owned()).await?,
            None => None,
        };
        if let (Some(path), None) = (wanted.path(), disk) {
            if !wanted.options.is_empty() {
                let why = format!("mountOptions are honoured for disks, and {path} is none");
                return Err(VolumeFailure { why });
            }
            // Whoever made the volume made its folder as well.
            let kind = HostPathKind::Directory;
            return Ok(Some(Source::HostPath { path: path.to_owned(), kind }));
        }
        self.mount_in_turn(disk, wanted, at).await.map(|()| None)
    }

    /// Of two pods that begin together, one makes the disk's file system. A disk that stalls holds up its own pods alone.
    async fn mount_in_turn(
        &self,
        disk: Option<u64>,
        wanted: &FileSystem,
        at: PathBuf,
    ) -> Result<(), VolumeFailure> {
        let _turn = match disk {
            Some(number) => Some(self.disks.take(&number.to_string()).await),
            None => None,
        };
        let point = at.clone();
        let is_mounted = self.blocking(move || {
            let failed = |it| VolumeFailure { why: format!("making {}: {it}", point.display()) };
            prepare(&point).map_err(failed)
        });
        if !is_mounted.await? {
            let mounted = mount(&self.env, wanted, &at).await;
            mounted.map_err(|why| VolumeFailure { why })?;
        }
        Ok(())
    }

    /// The device's number, which is the same under each of its names.
    async fn disk_at(&self, path: String) -> Result<Option<u64>, VolumeFailure> {
        // What is not there is refused as a folder.
        let look =
            move || std::fs::metadata(path).ok().filter(|it| it.file_type().is_block_device());
        self.blocking(move || Ok(look().map(|it| it.rdev()))).await
    }
}

/// Makes the mount point. True if something is mounted there.
fn prepare(at: &Path) -> io::Result<bool> {
    let is_mounted = is_mount_point(at)?;
    if !is_mounted {
        std::fs::create_dir_all(at)?;
    }
    Ok(is_mounted)
}

async fn mount(env: &Env, wanted: &FileSystem, at: &Path) -> Result<(), String> {
    if let Some(path) = wanted.path() {
        make_if_empty(env, path, wanted.fs_type(), !wanted.may_be_made()).await?;
    }
    let arguments = wanted.arguments(at);
    let told = arguments.join(" ");
    let why = match run(env, "mount", arguments, MOUNT_MAX).await {
        Ok(it) if it.code == Some(0) => return Ok(()),
        Ok(it) => format!("{}\nOutput: {}", status(&it), said(&it)),
        Err(why) => why,
    };
    let hint = match wanted.origin {
        Origin::Nfs { .. } if !NFS_PROGRAMS.iter().any(|it| Path::new(it).exists()) => {
            "\nThis host has no mount.nfs, which comes with nfs-common or nfs-utils"
        }
        _ => "",
    };
    Err(format!("mount failed: {why}\nMounting command: mount\nMounting arguments: {told}{hint}"))
}

/// As the kubelet does: what holds anything at all is left as it is.
async fn make_if_empty(
    env: &Env,
    disk: &str,
    fs_type: &str,
    is_read_only: bool,
) -> Result<(), String> {
    let texts = |it: &[&str]| it.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
    let look = texts(&["-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", disk]);
    let looked = run(env, "blkid", look, MOUNT_MAX).await?;
    if looked.code != Some(IS_EMPTY) {
        return Ok(());
    }
    let unread = |program: &str, it: &Ended| {
        let (status, said) = (status(it), said(it));
        format!("disk {disk} can't be read, and is left as it is: {program}: {status}: {said}")
    };
    if !looked.stderr.is_empty() {
        return Err(unread("blkid", &looked));
    }
    // blkid is silent about some errors. A program reads the first MiB, since one that stalls can be given up.
    let first = texts(&[&format!("if={disk}"), "of=/dev/null", "bs=4096", "count=256"]);
    let read = run(env, "dd", first, MOUNT_MAX).await?;
    if read.code != Some(0) {
        return Err(unread("dd", &read));
    }
    if is_read_only {
        return Err(format!(
            "cannot mount unformatted disk {disk} as we are manipulating it in read-only mode"
        ));
    }
    let arguments = match fs_type {
        "ext3" | "ext4" => texts(&["-F", "-m0", disk]),
        "xfs" => texts(&["-f", disk]),
        _ => texts(&[disk]),
    };
    let program = format!("mkfs.{fs_type}");
    let made = run(env, &program, arguments, MAKE_MAX).await?;
    match made.code {
        Some(0) => Ok(()),
        _ => Err(format!("{program} {disk} failed: {}: {}", status(&made), said(&made))),
    }
}

pub(super) fn status(it: &Ended) -> String {
    it.code.map_or("ended by a signal".to_owned(), |code| format!("exit status {code}"))
}

pub(super) fn said(it: &Ended) -> String {
    let all = [it.stdout.as_slice(), it.stderr.as_slice()].concat();
    String::from_utf8_lossy(&all).trim().to_owned()
}

async fn run(
    env: &Env,
    program: &str,
    args: Vec<String>,
    within: Duration,
) -> Result<Ended, String> {
    try_run(env, program, args, within).await.map_err(|it| it.to_string())
}

/// Whoever stops waiting for a program ends it, with all that it started.
pub(super) async fn try_run(
    env: &Env,
    program: &str,
    args: Vec<String>,
    within: Duration,
) -> io::Result<Ended> {
    let command = Command { program: PathBuf::from(program), args, env: Vec::new(), dir: None };
    let ran = env.processes.run(&command, Vec::new(), OUTPUT_BYTES_MAX);
    match select(ran, env.sleep(within)).await {
        Either::Left((ended, _)) => ended,
        Either::Right(_) => {
            Err(io::Error::other(format!("{program} has not ended within {within:?}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use kactor_runtime::env::{BoxFuture, Machine, Processes};
    use kactor_volumes::plan::{Volume, read};
    use serde_json::json;

    use super::*;
    use crate::ports::VolumeHost;

    /// Ends as it is told, `None`: never. Keeps what was asked of it.
    struct Programs {
        codes: Vec<(&'static str, Option<i32>)>,
        asked: Mutex<Vec<String>>,
    }

    impl Processes for Programs {
        fn id(&self) -> u32 {
            1
        }

        fn spawn_detached(&self, _: &Command) -> io::Result<u32> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn run(&self, it: &Command, _: Vec<u8>, _: usize) -> BoxFuture<io::Result<Ended>> {
            let program = it.program.display().to_string();
            let code = self.codes.iter().find(|(name, _)| *name == program).unwrap().1;
            self.asked.lock().unwrap().push(format!("{program} {}", it.args.join(" ")));
            let is_silent = program == "blkid" && !it.args.iter().any(|it| it == "/dev/closed");
            let stderr = if is_silent { Vec::new() } else { b"its words\n".to_vec() };
            Box::pin(async move {
                if code.is_none() {
                    std::future::pending::<()>().await;
                }
                Ok(Ended { code, stdout: Vec::new(), stderr })
            })
        }
    }

    fn with(machine: &Machine, codes: &[(&'static str, Option<i32>)]) -> (Env, Arc<Programs>) {
        let programs = Arc::new(Programs { codes: codes.to_vec(), asked: Mutex::default() });
        let mut env = machine.env().clone();
        env.processes = programs.clone();
        (env, programs)
    }

    fn share() -> Volume {
        read(&[json!({"name": "v", "nfs": {"server": "s", "path": "/x"}})]).unwrap().remove(0)
    }

    #[test]
    fn a_share_is_mounted_below_the_pods_volumes_and_a_refusal_is_told() {
        for (code, is_mounted) in [(0, true), (32, false)] {
            let (machine, root) = (Machine::start(), tempfile::tempdir().unwrap());
            let (env, programs) = with(&machine, &[("mount", Some(code))]);
            let host = HostVolumes::new(env, root.path().to_owned());
            let work = async move {
                let mounted = host.mount_file_system("u", &share()).await;
                host.unmount("u").await.unwrap();
                mounted
            };
            let mounted = machine.block_on(work).unwrap();
            let at = root.path().join("pods/u/volumes/kubernetes.io~nfs/v");
            let told = format!("-t nfs -- s:/x {}", at.display());
            assert_eq!(*programs.asked.lock().unwrap(), [format!("mount {told}")]);
            assert!(!root.path().join("pods/u").exists());
            match mounted {
                Ok(source) => assert!(is_mounted && source.is_none()),
                Err(it) => {
                    let words = format!(
                        "mount failed: exit status 32\nOutput: its words\nMounting command: mount\n\
                         Mounting arguments: {told}"
                    );
                    assert!(!is_mounted && it.why.starts_with(&words), "{it}");
                }
            }
        }
    }

    #[test]
    fn a_program_that_does_not_end_is_given_up() {
        let machine = Machine::start();
        let (env, _) = with(&machine, &[("mount", None)]);
        let work = async move { run(&env, "mount", vec![], Duration::from_millis(10)).await };
        let why = machine.block_on(work).unwrap().unwrap_err();
        assert_eq!(why, "mount has not ended within 10ms");
    }

    #[test]
    fn only_an_empty_disk_gets_a_file_system() {
        let made = Some("mkfs.ext4 -F -m0 /dev/x");
        for (found, is_read_only, expected) in
            [(0, false, None), (2, false, made), (2, true, None), (8, false, None)]
        {
            let machine = Machine::start();
            let (env, programs) =
                with(&machine, &[("blkid", Some(found)), ("dd", Some(0)), ("mkfs.ext4", Some(0))]);
            let work =
                async move { make_if_empty(&env, "/dev/x", "ext4", is_read_only).await.is_err() };
            assert_eq!(machine.block_on(work).unwrap(), found == 2 && is_read_only);
            let asked = programs.asked.lock().unwrap();
            assert_eq!(asked.get(2).map(String::as_str), expected, "{found}");
        }
    }

    #[test]
    fn a_disk_that_cannot_be_read_is_not_taken_for_empty() {
        for (disk, read, expected) in
            [("/dev/closed", 0, "blkid: exit status 2"), ("/dev/x", 1, "dd: exit status 1")]
        {
            let machine = Machine::start();
            let codes = [("blkid", Some(2)), ("dd", Some(read)), ("mkfs.ext4", Some(0))];
            let (env, programs) = with(&machine, &codes);
            let work = async move { make_if_empty(&env, disk, "ext4", false).await };
            let why = machine.block_on(work).unwrap().unwrap_err();
            assert!(why.ends_with(&format!("{expected}: its words")), "{why}");
            assert!(!programs.asked.lock().unwrap().iter().any(|it| it.starts_with("mkfs")));
        }
    }

    #[test]
    fn a_disk_that_stalls_holds_up_no_other() {
        let (machine, root) = (Machine::start(), tempfile::tempdir().unwrap());
        let (env, programs) = with(&machine, &[("blkid", Some(0)), ("mount", Some(0))]);
        let host = HostVolumes::new(env, root.path().to_owned());
        let volume = json!({"spec": {"local": {"path": "/dev/x"}}});
        let wanted = kactor_volumes::file_system::of_volume(&volume).unwrap().unwrap();
        let (same, other) = (root.path().join("same"), root.path().join("other"));
        let work = async move {
            let _stalled = host.disks.take("1").await;
            let same = Box::pin(host.mount_in_turn(Some(1), &wanted, same));
            let other = Box::pin(host.mount_in_turn(Some(2), &wanted, other));
            matches!(select(same, other).await, Either::Right((Ok(()), _)))
        };
        assert!(machine.block_on(work).unwrap());
        assert_eq!(programs.asked.lock().unwrap().len(), 2);
    }

    #[test]
    fn a_local_volume_may_be_a_folder() {
        let (machine, root) = (Machine::start(), tempfile::tempdir().unwrap());
        let host = HostVolumes::new(machine.env().clone(), root.path().to_owned());
        let path = root.path().display().to_string();
        let mut volume = json!({"spec": {"local": {"path": path}}});
        let plain = kactor_volumes::file_system::of_volume(&volume).unwrap().unwrap();
        volume["spec"]["mountOptions"] = json!(["noatime"]);
        let with_options = kactor_volumes::file_system::of_volume(&volume).unwrap().unwrap();
        let work = async move {
            let at = PathBuf::from("/never/made");
            (host.mount_one(&plain, at.clone()).await, host.mount_one(&with_options, at).await)
        };
        let (found, refused) = machine.block_on(work).unwrap();
        let expected = Source::HostPath { path, kind: HostPathKind::Directory };
        assert_eq!(found.unwrap(), Some(expected));
        assert!(refused.unwrap_err().why.starts_with("mountOptions are honoured for disks"));
    }
}
