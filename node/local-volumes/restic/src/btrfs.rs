//! Btrfs snapshots, through the `btrfs` program. A volume is a plain directory, so its whole subvolume is captured.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

const MAGIC: u32 = 0x9123_683E;
/// The inode number of the root of every subvolume.
const ROOT_INODE: u64 = 256;
/// The inode number of the empty directory that stands for a nested subvolume in a snapshot.
const STUB_INODE: u64 = 2;

fn holds(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|it| it.f_type as u32 == MAGIC)
}

pub(crate) fn is_subvolume(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|it| it.is_dir() && it.ino() == ROOT_INODE) && holds(path)
}

pub(crate) fn is_subvolume_stub(dir: &fs::File, stat: &fs::Metadata) -> bool {
    stat.ino() == STUB_INODE && rustix::fs::fstatfs(dir).is_ok_and(|it| it.f_type as u32 == MAGIC)
}

/// Whether there are volumes, and one snapshot can hold them all.
pub(crate) fn share_subvolume(volumes: &[&Path]) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|it| it.dev());
    let Some(first) = volumes.first() else { return false };
    holds(first) && volumes.iter().all(|it| device(it) == device(first))
}

/// Creates a read-only snapshot of the volumes' subvolume at `target`, and returns their paths in it.
pub(crate) fn snapshot(volumes: &[&Path], target: &Path) -> io::Result<Vec<PathBuf>> {
    let (volume, stat) = (volumes[0].canonicalize()?, fs::symlink_metadata(volumes[0])?);
    let is_own = |it: &&Path| fs::metadata(it).is_ok_and(|it| it.dev() == stat.dev());
    let subvolume = volume.ancestors().take_while(is_own).find(|it| is_subvolume(it));
    let subvolume = subvolume.ok_or_else(|| io::Error::other("its subvolume is not mounted"))?;
    run(&[OsStr::new("snapshot"), OsStr::new("-r"), subvolume.as_os_str(), target.as_os_str()])?;
    let mut copies = Vec::new();
    for volume in volumes {
        let copy =
            target.join(volume.canonicalize()?.strip_prefix(subvolume).map_err(io::Error::other)?);
        // With a bind mount on the way, the same path leads to another directory in the snapshot.
        if fs::symlink_metadata(&copy)?.ino() != fs::symlink_metadata(volume)?.ino() {
            return Err(io::Error::other("the volume is behind a bind mount"));
        }
        copies.push(copy);
    }
    Ok(copies)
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
