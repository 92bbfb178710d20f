//! Writes one layer entry to disk, using only the descriptor of its parent directory.
//!
//! The last path component is never followed: an existing entry is removed first, so that an earlier entry cannot plant
//! a symlink for a later one to write through.

use std::ffi::{CStr, OsString};
use std::os::fd::OwnedFd;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags, chmodat,
    chownat, fstat, futimens, linkat, mkdirat, mkfifoat, mknodat, openat, setxattr, statat,
    symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::*;
use crate::rooted_dir::{c_string, create_dir, descriptor_path};

pub(super) fn write_file(
    root: &RootedDir,
    path: &Path,
    content: &mut TarContent<'_>,
    metadata: &EntryMetadata,
) -> io::Result<()> {
    replace(root, path, metadata, |dir, name| {
        let written = content.write_to(&create_file(dir, name)?);
        written.map_err(|it| io::Error::other(tar_error(&path.to_string_lossy(), it)))
    })
}

pub(super) fn write_symlink(
    root: &RootedDir,
    path: &Path,
    target: &[u8],
    metadata: &EntryMetadata,
) -> io::Result<()> {
    replace(root, path, metadata, |dir, name| Ok(symlinkat(target, dir, name)?))
}

pub(super) fn write_fifo(
    root: &RootedDir,
    path: &Path,
    metadata: &EntryMetadata,
) -> io::Result<()> {
    replace(root, path, metadata, |dir, name| Ok(mkfifoat(dir, name, Mode::from(0o600))?))
}

/// An existing directory keeps its content.
pub(super) fn write_dir(root: &RootedDir, path: &Path, metadata: &EntryMetadata) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    let was_hidden = remove_unless_dir(&dir, &name)?;
    create_dir(&dir, &name, 0o700)?;
    if was_hidden {
        mark_opaque(root, path)?;
    }
    apply_metadata(&dir, &name, metadata)
}

/// As in containerd, the link's metadata replaces that of its target.
pub(super) fn write_hard_link(
    root: &RootedDir,
    path: &Path,
    target: &Path,
    metadata: &EntryMetadata,
) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    let target_dir = root.open_dir(target.parent().unwrap_or(Path::new("")))?;
    let target_name = c_string(target.file_name().unwrap_or_default())?;
    if !is_same_file(&target_dir, &target_name, &dir, &name) {
        remove_at(&dir, &name)?;
        // Without AT_SYMLINK_FOLLOW, a symlink is not followed.
        linkat(&target_dir, &target_name, &dir, &name, AtFlags::empty())?;
    }
    apply_metadata(&dir, &name, metadata)
}

fn replace(
    root: &RootedDir,
    path: &Path,
    metadata: &EntryMetadata,
    create: impl FnOnce(&OwnedFd, &CStr) -> io::Result<()>,
) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    remove_at(&dir, &name)?;
    create(&dir, &name)?;
    apply_metadata(&dir, &name, metadata)
}

/// The order matters: a change of owner clears capabilities and the setuid bit, and an ACL changes the mode.
fn apply_metadata(dir: &OwnedFd, name: &CStr, metadata: &EntryMetadata) -> io::Result<()> {
    chown(dir, name, metadata)?;
    xattrs::write(dir, name, metadata)?;
    // chmod follows a symlink, and a hard link can be one.
    if !file_type(&stat_at(dir, name)?).is_symlink() {
        chmodat(dir, name, Mode::from(metadata.mode), AtFlags::empty())?;
    }
    Ok(utimensat(dir, name, &timestamps(metadata.mtime), AtFlags::SYMLINK_NOFOLLOW)?)
}

fn is_same_file(a_dir: &OwnedFd, a: &CStr, b_dir: &OwnedFd, b: &CStr) -> bool {
    match (stat_at(a_dir, a), stat_at(b_dir, b)) {
        (Ok(a), Ok(b)) => a.st_dev == b.st_dev && a.st_ino == b.st_ino,
        _ => false,
    }
}

fn stat_at(dir: &OwnedFd, name: &CStr) -> Result<Stat, Errno> {
    statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)
}

fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

fn is_whiteout(stat: &Stat) -> bool {
    file_type(stat).is_char_device() && stat.st_rdev == 0
}

/// Removes the entry unless it is a directory. Returns whether it was a whiteout, in which case lower directories must
/// stay hidden.
fn remove_unless_dir(dir: &OwnedFd, name: &CStr) -> io::Result<bool> {
    match stat_at(dir, name) {
        Ok(stat) if file_type(&stat).is_dir() => Ok(false),
        Ok(stat) => remove_at(dir, name).map(|()| is_whiteout(&stat)),
        Err(Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Creates an implicit parent directory. Replaces a whiteout, but fails on any other existing entry: a file is not a
/// directory, and a dangling symlink must not be followed.
pub(super) fn create_parent(
    dir: &OwnedFd,
    name: &CStr,
    metadata: &EntryMetadata,
) -> io::Result<()> {
    let was_whiteout = stat_at(dir, name).is_ok_and(|it| is_whiteout(&it));
    if was_whiteout {
        remove_at(dir, name)?;
    }
    mkdirat(dir, name, Mode::from(0o700))?;
    if was_whiteout {
        let parent = RootedDir::from(dir.try_clone()?);
        mark_opaque(&parent, Path::new(OsStr::from_bytes(name.to_bytes())))?;
    }
    apply_metadata(dir, name, metadata)
}

/// A directory that no layer describes belongs to root, and to the group of a setgid parent.
pub(super) fn default_dir_metadata(parent: &OwnedFd) -> io::Result<EntryMetadata> {
    let stat = fstat(parent)?;
    let gid = if Mode::from(stat.st_mode).contains(Mode::SGID) { stat.st_gid } else { 0 };
    Ok(EntryMetadata { gid, mode: 0o755, ..EntryMetadata::default() })
}

pub(super) fn exists(root: &RootedDir, path: &Path) -> bool {
    root.open_at(path, OFlags::PATH | OFlags::NOFOLLOW).is_ok()
}

pub(super) fn is_dir(root: &RootedDir, path: &Path) -> bool {
    root.open_at(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW).is_ok()
}

/// Lists a directory.
pub(super) fn list_dir(root: &RootedDir, path: &Path) -> io::Result<Vec<OsString>> {
    let dir = root.open_at(path, OFlags::RDONLY | OFlags::DIRECTORY)?;
    let entries = std::fs::read_dir(descriptor_path(&dir))?;
    entries.map(|it| it.map(|it| it.file_name())).collect()
}

pub(super) fn remove(root: &RootedDir, path: &Path) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    remove_at(&dir, &name)
}

/// Removes an entry recursively, without following symlinks. Succeeds if it does not exist.
fn remove_at(dir: &OwnedFd, name: &CStr) -> io::Result<()> {
    let stat = match stat_at(dir, name) {
        Ok(stat) => stat,
        Err(Errno::NOENT) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if file_type(&stat).is_dir() {
        // /proc/self/fd refers to the directory itself regardless of its path, and the removal follows no symlinks
        // below it.
        let name = std::ffi::OsStr::from_bytes(name.to_bytes());
        let path = descriptor_path(dir).join(name);
        return kactor_runtime::env::tree::remove(&path);
    }
    Ok(unlinkat(dir, name, AtFlags::empty())?)
}

/// Creates an overlayfs whiteout, a 0/0 character device. If this layer already has an entry with that name, the entry
/// is kept, and a directory becomes opaque.
pub(super) fn create_whiteout(root: &RootedDir, path: &Path) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    match stat_at(&dir, &name) {
        Ok(stat) if file_type(&stat).is_dir() => mark_opaque(root, path),
        Ok(_) => Ok(()),
        Err(Errno::NOENT) => Ok(mknodat(&dir, &name, FileType::CharacterDevice, Mode::empty(), 0)?),
        Err(error) => Err(error.into()),
    }
}

/// Sets the overlayfs xattr that hides the directory's contents in lower layers.
pub(super) fn mark_opaque(root: &RootedDir, path: &Path) -> io::Result<()> {
    let dir = root.open_dir(path)?;
    Ok(setxattr(descriptor_path(&dir), super::xattrs::opaque_name(), b"y", XattrFlags::empty())?)
}

fn create_file(dir: &OwnedFd, name: &CStr) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(dir, name, flags, Mode::from(0o600))?.into())
}

/// Sets the owner if running as root. Otherwise everything belongs to the current user.
fn chown(dir: &OwnedFd, name: &CStr, metadata: &EntryMetadata) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    // `from_raw` would panic on an ID of -1, which a layer may contain and which the kernel takes as "unchanged".
    let (uid, gid) = (Uid::from_raw_unchecked(metadata.uid), Gid::from_raw_unchecked(metadata.gid));
    Ok(chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Sets a directory's mtime, unless it has since been removed or is not readable.
pub(super) fn set_dir_mtime(root: &RootedDir, path: &Path, time: Timespec) -> io::Result<()> {
    match root.open_at(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW) {
        Ok(dir) => Ok(futimens(&dir, &timestamps(time))?),
        Err(_) => Ok(()),
    }
}

fn timestamps(time: Timespec) -> Timestamps {
    Timestamps { last_access: time, last_modification: time }
}
