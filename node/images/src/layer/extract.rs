//! Writes one layer entry to disk, using only the descriptor of its parent directory.
//!
//! The last path component is never followed: an existing entry is removed first, so that an earlier entry cannot plant
//! a symlink for a later one to write through.

use std::ffi::{CStr, CString, OsString};
use std::io::{BufWriter, Write};
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags, chmodat,
    chownat, futimens, linkat, mkdirat, mkfifoat, mknodat, openat, setxattr, statat, symlinkat,
    unlinkat, utimensat,
};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::*;
use crate::rooted_dir::{c_string, create_dir};

/// `io::copy` alone would decompress and write 8 KiB at a time.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// The owner, mode and mtime of an entry.
pub(super) struct EntryMetadata {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub mtime: u64,
}

#[expect(clippy::too_many_arguments, reason = "a tar entry has this many parts")]
pub(super) fn extract_entry(
    root: &RootedDir,
    path: &Path,
    kind: EntryType,
    link_target: &[u8],
    content: &mut impl Read,
    metadata: &EntryMetadata,
    xattrs: &[(String, Vec<u8>)],
    display_path: &str,
) -> Result<(), ImageError> {
    let context = || format!("unpacking {display_path}");
    let (dir, name) = root.open_parent(path).io_context(context)?;
    match kind {
        EntryType::Directory => {
            let was_hidden = remove_unless_dir(&dir, &name).io_context(context)?;
            create_dir(&dir, &name, 0o700).io_context(context)?;
            if was_hidden {
                mark_opaque(root, path).io_context(context)?;
            }
        }
        EntryType::Regular | EntryType::Continuous => {
            remove_at(&dir, &name).io_context(context)?;
            let file = create_file(&dir, &name).io_context(context)?;
            let mut file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file);
            let copied = io::copy(content, &mut file).and_then(|_| file.flush());
            copied.map_err(|it| tar_error(display_path, it))?;
        }
        EntryType::Symlink => {
            remove_at(&dir, &name).io_context(context)?;
            let target = CString::new(link_target)
                .map_err(|reason| ImageError::malformed(display_path, reason))?;
            symlinkat(&target, &dir, &name).io_context(context)?;
            chown(&dir, &name, metadata).io_context(context)?;
            return set_mtime(&dir, &name, metadata.mtime).io_context(context);
        }
        EntryType::Link => return hard_link(root, &dir, &name, link_target, display_path),
        EntryType::Fifo => {
            remove_at(&dir, &name).io_context(context)?;
            mkfifoat(&dir, &name, Mode::from(0o600)).io_context(context)?;
        }
        EntryType::Char | EntryType::Block => {
            // Old images contain the usual /dev entries, which the runtime mounts over anyway.
            if path.starts_with("dev") {
                return Ok(());
            }
            return Err(ImageError::DeviceFile { path: display_path.to_owned() });
        }
        other => {
            let kind = char::from(other.as_byte());
            return Err(ImageError::UnsupportedEntryType { path: display_path.to_owned(), kind });
        }
    }
    chown(&dir, &name, metadata).io_context(context)?;
    for (attribute, value) in xattrs {
        set_xattr(root, path, attribute, value).io_context(context)?;
    }
    change_mode(&dir, &name, metadata.mode).io_context(context)?; // After chown, which clears the setuid bit.
    set_mtime(&dir, &name, metadata.mtime).io_context(context)
}

fn hard_link(
    root: &RootedDir,
    dir: &OwnedFd,
    name: &CStr,
    link_target: &[u8],
    display_path: &str,
) -> Result<(), ImageError> {
    let context = || format!("linking {display_path}");
    let target = normalize_path(link_target).map_err(|it| ImageError::PathEscape {
        path: display_path.to_owned(),
        reason: it.reason(),
    })?;
    let Some(target_name) = target.file_name() else {
        let reason = "it is a hard link to the root directory";
        return Err(ImageError::PathEscape { path: display_path.to_owned(), reason });
    };
    let target_dir = target.parent().unwrap_or(Path::new(""));
    let target_dir_fd = root.open_dir(target_dir).io_context(context)?;
    let target_name = c_string(target_name).io_context(context)?;
    if is_same_file(&target_dir_fd, &target_name, dir, name) {
        return Ok(());
    }
    remove_at(dir, name).io_context(context)?;
    // Without AT_SYMLINK_FOLLOW, a symlink is not followed.
    linkat(&target_dir_fd, &target_name, dir, name, AtFlags::empty()).io_context(context)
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
    chown(dir, name, metadata)?;
    change_mode(dir, name, metadata.mode)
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
    let entries = std::fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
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
        let path = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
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

/// Sets the overlayfs xattr `trusted.overlay.opaque`, which hides the directory's contents in lower layers.
pub(super) fn mark_opaque(root: &RootedDir, path: &Path) -> io::Result<()> {
    let dir = root.open_dir(path)?;
    Ok(set_xattr_by_fd(&dir, c"trusted.overlay.opaque", b"y")?)
}

fn set_xattr(root: &RootedDir, path: &Path, name: &str, value: &[u8]) -> io::Result<()> {
    let file = root.open_at(path, OFlags::PATH | OFlags::NOFOLLOW)?;
    let name = CString::new(name).map_err(|_| io::ErrorKind::InvalidInput)?;
    match set_xattr_by_fd(&file, &name, value) {
        // Without root or xattr support, continue: the image still runs, but the file lacks the attribute.
        Err(Errno::PERM | Errno::OPNOTSUPP) => Ok(()),
        other => Ok(other?),
    }
}

/// fsetxattr(2) rejects `O_PATH` descriptors, so this goes through /proc.
fn set_xattr_by_fd(file: &OwnedFd, name: &CStr, value: &[u8]) -> Result<(), Errno> {
    setxattr(format!("/proc/self/fd/{}", file.as_raw_fd()), name, value, XattrFlags::empty())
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

/// Sets the mode. This follows symlinks, so call it only for an entry that was just created and is not a symlink.
fn change_mode(dir: &OwnedFd, name: &CStr, mode: u32) -> io::Result<()> {
    Ok(chmodat(dir, name, Mode::from(mode), AtFlags::empty())?)
}

fn set_mtime(dir: &OwnedFd, name: &CStr, seconds: u64) -> io::Result<()> {
    Ok(utimensat(dir, name, &timestamps(seconds), AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Sets a directory's mtime, unless it has since been removed or is not readable.
pub(super) fn set_dir_mtime(root: &RootedDir, path: &Path, seconds: u64) -> io::Result<()> {
    match root.open_at(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW) {
        Ok(dir) => Ok(futimens(&dir, &timestamps(seconds))?),
        Err(_) => Ok(()),
    }
}

fn timestamps(seconds: u64) -> Timestamps {
    let time = Timespec { tv_sec: seconds as i64, tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}
