//! Operations on the current process, for the shim and its helper processes. All of them are single-threaded.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;

use super::error_context::with_context;

/// Returns the child's PID in the parent, and `None` in the child.
pub fn fork() -> io::Result<Option<i32>> {
    // SAFETY: this process is single-threaded, so the child may run any code.
    match unsafe { libc::fork() } {
        0 => Ok(None),
        pid @ 1.. => Ok(Some(pid)),
        _ => Err(with_context("forking")(io::Error::last_os_error())),
    }
}

/// Exits without running destructors or exit handlers, whose state another process may share.
pub fn exit(code: i32) -> ! {
    // SAFETY: `_exit` terminates the process, so no state is used afterward.
    unsafe { libc::_exit(code) }
}

pub fn set_name(name: &CStr) {
    // SAFETY: the name is NUL-terminated.
    unsafe { libc::prctl(libc::PR_SET_NAME, name.as_ptr(), 0, 0, 0) };
}

pub fn become_subreaper() {
    // SAFETY: the call takes integers and affects only this process.
    unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) };
}

pub fn join_cgroups(dirs: &[PathBuf]) -> io::Result<()> {
    dirs.iter().try_for_each(|dir| {
        fs::write(dir.join("cgroup.procs"), "0")
            .map_err(with_context(format_args!("joining {}", dir.display())))
    })
}

/// Moves a standard stream to a close-on-exec descriptor, and puts /dev/null in its place.
pub fn take_stream(stream: impl AsFd) -> io::Result<OwnedFd> {
    let taken = stream.as_fd().try_clone_to_owned()?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // SAFETY: both descriptors are open, and remain so.
    match unsafe { libc::dup2(null.as_raw_fd(), stream.as_fd().as_raw_fd()) } {
        0.. => Ok(taken),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the command line up to the first flag, including `argv[0]`.
pub fn command_prefix() -> Vec<String> {
    std::env::args().take_while(|it| !it.starts_with("--")).collect()
}

/// Replaces what `ps` shows after `command_prefix`, as far as the original command line has space. The first argument
/// must be a flag. Afterward, `std::env::args` is meaningful only up to that flag.
pub fn set_arguments(args: &[&str]) {
    let Some(area) = argument_area() else { return };
    let mut bytes = format!("{}\0{}", command_prefix().join("\0"), args.join("\0")).into_bytes();
    bytes.resize(area.len() - 1, 0);
    let start = std::ptr::with_exposed_provenance_mut(area.start);
    // SAFETY: the area is a writable part of this process's stack, to which no reference exists. Its final NUL is kept,
    // so every pointer in `argv` still leads to a terminated string.
    unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), start, bytes.len()) };
}

/// Returns the addresses of the command line: fields 48 and 49 in proc_pid_stat(5), where the name is field 2.
fn argument_area() -> Option<Range<usize>> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(45).map(|it| it.parse().ok());
    Some(fields.next()??..fields.next()??).filter(|it| !it.is_empty())
}
