//! Opens a file through an overlayfs mount that has no upper layer and is not attached to any mount point.
//!
//! Unlike a read-only bind mount, such a mount cannot be made writable. It shares the file's page cache, appears in no
//! mount table, and is freed when the last reference to it is closed.

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::ptr::null;

// linux/mount.h
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
/// For these flags, `MS_*` and `MOUNT_ATTR_*` have the same values.
const ATTRIBUTES: u64 = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV;

/// Reopens an executable. `empty_dir` is created, because overlayfs requires a second layer.
pub fn reopen(source: &File, empty_dir: &Path) -> io::Result<File> {
    let path = fs::read_link(path_of(source))?;
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::NotFound)?;
    fs::create_dir_all(empty_dir)?;
    let mount = mount(&File::open(dir)?, &File::open(empty_dir)?)?;
    let file = File::open(Path::new(&path_of(&mount)).join(name))?;
    // Do not compare device numbers, because the overlay has its own.
    let identity = |it: fs::Metadata| (it.ino(), it.len(), it.mtime(), it.mtime_nsec());
    if identity(file.metadata()?) != identity(source.metadata()?) {
        return Err(io::Error::other("the file has been replaced, or is a mount point"));
    }
    // A security module may allow the mount but forbid running programs from it.
    let path = CString::new(path_of(&file))?;
    // SAFETY: the path is NUL-terminated and outlives the call.
    check_syscall(unsafe { libc::access(path.as_ptr(), libc::X_OK) }.into())?;
    Ok(file)
}

fn mount(top: &File, bottom: &File) -> io::Result<OwnedFd> {
    // SAFETY: the name is NUL-terminated, and the returned descriptor has no other owner.
    let context = unsafe {
        let fd = libc::syscall(libc::SYS_fsopen, c"overlay".as_ptr(), FSOPEN_CLOEXEC);
        OwnedFd::from_raw_fd(check_syscall(fd)?)
    };
    let configure = |command: libc::c_uint, option: Option<(&CStr, &CStr)>| {
        let (key, value) = option.map_or((null(), null()), |it| (it.0.as_ptr(), it.1.as_ptr()));
        // SAFETY: the descriptor is open. The strings are NUL-terminated, or null for a command that takes none.
        check_syscall(unsafe {
            libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), command, key, value, 0)
        })
    };
    // The paths of descriptors need no escaping, and fit into the 256 bytes that a value may have.
    let layers = CString::new(format!("{}:{}", path_of(top), path_of(bottom)))?;
    configure(FSCONFIG_SET_STRING, Some((c"lowerdir", &layers)))?;
    configure(FSCONFIG_SET_STRING, Some((c"xino", c"off")))?; // Keeps the inode numbers of files.
    configure(FSCONFIG_CMD_CREATE, None)?;
    // SAFETY: the call takes integers, and the returned descriptor has no other owner.
    unsafe {
        let fd = libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), FSMOUNT_CLOEXEC, ATTRIBUTES);
        Ok(OwnedFd::from_raw_fd(check_syscall(fd)?))
    }
}

/// Returns a path that is valid in this process, and in a child until it executes a program.
pub fn path_of(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn check_syscall(result: libc::c_long) -> io::Result<i32> {
    i32::try_from(result).ok().filter(|it| *it >= 0).ok_or_else(io::Error::last_os_error)
}
