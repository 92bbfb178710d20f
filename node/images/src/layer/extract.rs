//! Writes one layer entry to disk, using only the descriptor of its parent directory.
//!
//! The last path component is never followed: an existing entry is removed first, so that an earlier entry cannot plant
//! a symlink for a later one to write through.

use std::ffi::{CString, OsString};
use std::os::fd::{AsRawFd, OwnedFd};

use super::*;
use crate::rooted_dir::{c_string, create_dir};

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
            let mut file = create_file(&dir, &name).io_context(context)?;
            io::copy(content, &mut file).map_err(|it| tar_error(display_path, it))?;
        }
        EntryType::Symlink => {
            remove_at(&dir, &name).io_context(context)?;
            let target = CString::new(link_target)
                .map_err(|reason| ImageError::malformed(display_path, reason))?;
            // SAFETY: both strings are NUL-terminated and outlive the call.
            check_syscall(unsafe {
                libc::symlinkat(target.as_ptr(), dir.as_raw_fd(), name.as_ptr())
            })
            .io_context(context)?;
            return chown(&dir, &name, metadata).io_context(context);
        }
        EntryType::Link => return hard_link(root, &dir, &name, link_target, display_path),
        EntryType::Fifo => {
            remove_at(&dir, &name).io_context(context)?;
            // SAFETY: the name is NUL-terminated and outlives the call.
            check_syscall(unsafe { libc::mkfifoat(dir.as_raw_fd(), name.as_ptr(), 0o600) })
                .io_context(context)?;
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

/// Applies the metadata of the entry `./` to the root directory.
pub(super) fn set_root_metadata(dir: &Path, metadata: &EntryMetadata) -> Result<(), ImageError> {
    let name = c_string(dir.as_os_str()).io_context(|| "opening the root directory".to_owned())?;
    // SAFETY: the name is NUL-terminated and outlives the calls.
    let result = unsafe {
        if libc::geteuid() == 0 {
            libc::chown(name.as_ptr(), metadata.uid, metadata.gid);
        }
        libc::chmod(name.as_ptr(), metadata.mode)
    };
    check_syscall(result).io_context(|| "setting the mode of the root directory".to_owned())
}

fn hard_link(
    root: &RootedDir,
    dir: &OwnedFd,
    name: &CString,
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
    let target_dir_fd =
        root.open_at(target_dir, libc::O_PATH | libc::O_DIRECTORY).io_context(context)?;
    let target_name = c_string(target_name).io_context(context)?;
    if is_same_file(&target_dir_fd, &target_name, dir, name) {
        return Ok(());
    }
    remove_at(dir, name).io_context(context)?;
    // SAFETY: both names are NUL-terminated and outlive the call. Without AT_SYMLINK_FOLLOW, a symlink is not followed.
    let result = unsafe {
        libc::linkat(
            target_dir_fd.as_raw_fd(),
            target_name.as_ptr(),
            dir.as_raw_fd(),
            name.as_ptr(),
            0,
        )
    };
    check_syscall(result).io_context(context)
}

fn is_same_file(a_dir: &OwnedFd, a: &CString, b_dir: &OwnedFd, b: &CString) -> bool {
    match (stat_at(a_dir, a), stat_at(b_dir, b)) {
        (Ok(a), Ok(b)) => a.st_dev == b.st_dev && a.st_ino == b.st_ino,
        _ => false,
    }
}

fn stat_at(dir: &OwnedFd, name: &CString) -> io::Result<libc::stat> {
    // SAFETY: `stat` is plain data, and the kernel fills it before it is read.
    let mut stat: libc::stat = unsafe { std::mem::zeroed() };
    // SAFETY: the name is NUL-terminated and `stat` is writable; both outlive the call.
    let result = unsafe {
        libc::fstatat(dir.as_raw_fd(), name.as_ptr(), &raw mut stat, libc::AT_SYMLINK_NOFOLLOW)
    };
    check_syscall(result).map(|()| stat)
}

/// Removes the entry unless it is a directory. Returns whether it was a whiteout, in which case lower directories must
/// stay hidden.
fn remove_unless_dir(dir: &OwnedFd, name: &CString) -> io::Result<bool> {
    match stat_at(dir, name) {
        Ok(stat) if stat.st_mode & libc::S_IFMT == libc::S_IFDIR => Ok(false),
        Ok(stat) => {
            let is_whiteout = stat.st_mode & libc::S_IFMT == libc::S_IFCHR && stat.st_rdev == 0;
            remove_at(dir, name).map(|()| is_whiteout)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates an implicit parent directory. Replaces a whiteout, but fails on any other existing entry: a file is not a
/// directory, and a dangling symlink must not be followed.
pub(super) fn create_parent(
    dir: &OwnedFd,
    name: &CString,
    metadata: &EntryMetadata,
) -> io::Result<()> {
    let stat = stat_at(dir, name);
    let is_whiteout =
        stat.is_ok_and(|it| it.st_mode & libc::S_IFMT == libc::S_IFCHR && it.st_rdev == 0);
    if is_whiteout {
        remove_at(dir, name)?;
    }
    // SAFETY: the name is NUL-terminated and outlives the call.
    check_syscall(unsafe { libc::mkdirat(dir.as_raw_fd(), name.as_ptr(), 0o700) })?;
    if is_whiteout {
        let parent = RootedDir::from(dir.try_clone()?);
        mark_opaque(&parent, Path::new(OsStr::from_bytes(name.to_bytes())))?;
    }
    chown(dir, name, metadata)?;
    change_mode(dir, name, metadata.mode)
}

pub(super) fn exists(root: &RootedDir, path: &Path) -> bool {
    root.open_at(path, libc::O_PATH | libc::O_NOFOLLOW).is_ok()
}

pub(super) fn is_dir(root: &RootedDir, path: &Path) -> bool {
    root.open_at(path, libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW).is_ok()
}

/// Lists a directory.
pub(super) fn list_dir(root: &RootedDir, path: &Path) -> io::Result<Vec<OsString>> {
    let dir = root.open_at(path, libc::O_RDONLY | libc::O_DIRECTORY)?;
    let entries = std::fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
    entries.map(|it| it.map(|it| it.file_name())).collect()
}

pub(super) fn remove(root: &RootedDir, path: &Path) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    remove_at(&dir, &name)
}

/// Removes an entry recursively, without following symlinks. Succeeds if it does not exist.
fn remove_at(dir: &OwnedFd, name: &CString) -> io::Result<()> {
    let stat = match stat_at(dir, name) {
        Ok(stat) => stat,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if stat.st_mode & libc::S_IFMT == libc::S_IFDIR {
        // /proc/self/fd refers to the directory itself regardless of its path, and the removal follows no symlinks
        // below it.
        let name = std::ffi::OsStr::from_bytes(name.to_bytes());
        let path = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
        return kactor_runtime::env::tree::remove(&path);
    }
    // SAFETY: the name is NUL-terminated and outlives the call.
    check_syscall(unsafe { libc::unlinkat(dir.as_raw_fd(), name.as_ptr(), 0) })
}

/// Creates an overlayfs whiteout, a 0/0 character device. If this layer already has an entry with that name, the entry
/// is kept, and a directory becomes opaque.
pub(super) fn create_whiteout(root: &RootedDir, path: &Path) -> io::Result<()> {
    let (dir, name) = root.open_parent(path)?;
    match stat_at(&dir, &name) {
        Ok(stat) if stat.st_mode & libc::S_IFMT == libc::S_IFDIR => mark_opaque(root, path),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // SAFETY: the name is NUL-terminated and outlives the call.
            check_syscall(unsafe {
                libc::mknodat(dir.as_raw_fd(), name.as_ptr(), libc::S_IFCHR, 0)
            })
        }
        Err(error) => Err(error),
    }
}

/// Sets the overlayfs xattr `trusted.overlay.opaque`, which hides the directory's contents in lower layers.
pub(super) fn mark_opaque(root: &RootedDir, path: &Path) -> io::Result<()> {
    let dir = root.open_at(path, libc::O_PATH | libc::O_DIRECTORY)?;
    set_xattr_by_fd(&dir, c"trusted.overlay.opaque", b"y")
}

fn set_xattr(root: &RootedDir, path: &Path, name: &str, value: &[u8]) -> io::Result<()> {
    let file = root.open_at(path, libc::O_PATH | libc::O_NOFOLLOW)?;
    let name = CString::new(name).map_err(|_| io::ErrorKind::InvalidInput)?;
    match set_xattr_by_fd(&file, &name, value) {
        // Without root or xattr support, continue: the image still runs, but the file lacks the attribute.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::EOPNOTSUPP)) => {
            Ok(())
        }
        other => other,
    }
}

fn set_xattr_by_fd(file: &OwnedFd, name: &std::ffi::CStr, value: &[u8]) -> io::Result<()> {
    let path = CString::new(format!("/proc/self/fd/{}", file.as_raw_fd()))
        .map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: path and name are NUL-terminated, the value is a live slice of the given length.
    check_syscall(unsafe {
        libc::setxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0)
    })
}

fn create_file(dir: &OwnedFd, name: &CString) -> io::Result<File> {
    const FLAGS: i32 =
        libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL | libc::O_NOFOLLOW | libc::O_CLOEXEC;
    // SAFETY: the name is NUL-terminated and outlives the call.
    let fd = unsafe { libc::openat(dir.as_raw_fd(), name.as_ptr(), FLAGS, 0o600) };
    check_syscall(fd.min(0))?;
    // SAFETY: the descriptor was just opened and has no other owner.
    Ok(unsafe { std::os::fd::FromRawFd::from_raw_fd(fd) })
}

/// Sets the owner if running as root. Otherwise everything belongs to the current user.
fn chown(dir: &OwnedFd, name: &CString, metadata: &EntryMetadata) -> io::Result<()> {
    // SAFETY: geteuid has no preconditions; the name is NUL-terminated and outlives the call.
    let result = unsafe {
        if libc::geteuid() != 0 {
            return Ok(());
        }
        libc::fchownat(
            dir.as_raw_fd(),
            name.as_ptr(),
            metadata.uid,
            metadata.gid,
            libc::AT_SYMLINK_NOFOLLOW,
        )
    };
    check_syscall(result)
}

/// Sets the mode. This follows symlinks, so call it only for an entry that was just created and is not a symlink.
fn change_mode(dir: &OwnedFd, name: &CString, mode: u32) -> io::Result<()> {
    // SAFETY: the name is NUL-terminated and outlives the call.
    check_syscall(unsafe { libc::fchmodat(dir.as_raw_fd(), name.as_ptr(), mode, 0) })
}

fn set_mtime(dir: &OwnedFd, name: &CString, seconds: u64) -> io::Result<()> {
    let time = libc::timespec { tv_sec: seconds as libc::time_t, tv_nsec: 0 };
    let times = [time, time];
    // SAFETY: the name is NUL-terminated, `times` is an array of two; both outlive the call.
    check_syscall(unsafe {
        libc::utimensat(dir.as_raw_fd(), name.as_ptr(), times.as_ptr(), libc::AT_SYMLINK_NOFOLLOW)
    })
}

/// Sets a directory's mtime, unless it has since been removed or is not readable.
pub(super) fn set_dir_mtime(root: &RootedDir, path: &Path, seconds: u64) -> io::Result<()> {
    const FLAGS: i32 = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_NOFOLLOW;
    let Ok(dir) = root.open_at(path, FLAGS) else {
        return Ok(());
    };
    let time = libc::timespec { tv_sec: seconds as libc::time_t, tv_nsec: 0 };
    let times = [time, time];
    // SAFETY: the descriptor is open, `times` is an array of two; both outlive the call.
    check_syscall(unsafe { libc::futimens(dir.as_raw_fd(), times.as_ptr()) })
}

fn check_syscall(result: i32) -> io::Result<()> {
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
