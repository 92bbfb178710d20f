//! Btrfs snapshots, through the `btrfs` program. A volume is a plain directory, so its whole subvolume is captured.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

const MAGIC: u32 = 0x9123_683E;
/// The inode number of the root of every subvolume.
const ROOT_INODE: u64 = 256;

pub(crate) fn holds(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|it| it.f_type as u32 == MAGIC)
}

pub(crate) fn is_subvolume(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|it| it.is_dir() && it.ino() == ROOT_INODE) && holds(path)
}

/// Creates a read-only snapshot at `target`, and returns the path of `volume` in it.
pub(crate) fn snapshot(volume: &Path, target: &Path) -> io::Result<PathBuf> {
    let (volume, stat) = (volume.canonicalize()?, fs::symlink_metadata(volume)?);
    let is_own = |it: &&Path| fs::metadata(it).is_ok_and(|it| it.dev() == stat.dev());
    let subvolume = volume.ancestors().take_while(is_own).find(|it| is_subvolume(it));
    let subvolume = subvolume.ok_or_else(|| io::Error::other("its subvolume is not mounted"))?;
    run(&[OsStr::new("snapshot"), OsStr::new("-r"), subvolume.as_os_str(), target.as_os_str()])?;
    let copy = target.join(volume.strip_prefix(subvolume).map_err(io::Error::other)?);
    // With a bind mount on the way, the same path leads to another directory in the snapshot.
    if fs::symlink_metadata(&copy)?.ino() != stat.ino() {
        return Err(io::Error::other("the volume is behind a bind mount"));
    }
    Ok(copy)
}

pub(crate) fn remove(snapshot: &Path) -> io::Result<()> {
    run(&[OsStr::new("delete"), snapshot.as_os_str()])
}

fn run(args: &[&OsStr]) -> io::Result<()> {
    let output = Command::new("btrfs").arg("subvolume").args(args).stdin(Stdio::null()).output();
    let output = output.map_err(|it| io::Error::other(format!("failed to run btrfs: {it}")))?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(())
}
