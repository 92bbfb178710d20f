//! Process operations for the shim and its helper processes. All of them are single-threaded.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal};
use rustix::stdio::{dup2_stdin, dup2_stdout};

use super::error_context::with_context;

/// Returns the child's PID in the parent, and `None` in the child.
pub fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: this process is single-threaded, so the child may run any code.
    child_pid(unsafe { libc::fork() }.into())
}

/// Like `fork`, with `CLONE_PARENT` or the flags of new namespaces. libc keeps the parent's thread ID in the child, which
/// must therefore not use the pthread functions.
pub fn clone(flags: libc::c_int) -> io::Result<Option<Pid>> {
    assert_eq!(flags & libc::CLONE_VM, 0);
    let flags = (flags | libc::SIGCHLD) as libc::c_ulong;
    // SAFETY: `clone` without a stack or shared memory is a fork, and this process is single-threaded.
    child_pid(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
}

fn child_pid(result: libc::c_long) -> io::Result<Option<Pid>> {
    match i32::try_from(result) {
        Ok(pid @ 0..) => Ok(Pid::from_raw(pid)),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Calls kill(2). A container's stop signal may be a real-time signal, which rustix and nix cannot send safely.
pub fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: `kill` takes only integers.
    match unsafe { libc::kill(pid, signal) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Exits without running destructors or exit handlers, whose state another process may share.
pub fn exit(code: i32) -> ! {
    // SAFETY: `_exit` terminates the process, so no state is used afterward.
    unsafe { libc::_exit(code) }
}

pub fn set_name(name: &CStr) {
    let _ = rustix::thread::set_name(name);
}

pub fn become_subreaper() {
    let _ = set_child_subreaper(Some(getpid()));
}

pub fn die_with_parent() {
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
}

/// Closes all descriptors except the standard streams and `kept`. Call this only in a forked child that never returns
/// to their owners.
pub fn close_descriptors_except(kept: BorrowedFd<'_>) -> io::Result<()> {
    let kept = kept.as_raw_fd();
    assert!(kept > 2);
    for (first, last) in [(3, kept - 1), (kept + 1, i32::MAX)] {
        // SAFETY: the call takes integers, and the closed descriptors are not used again.
        if first <= last && unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

pub fn set_oom_score(score: i32) -> io::Result<()> {
    fs::write("/proc/self/oom_score_adj", score.to_string())
}

/// Resets what a program would inherit from the shim or its ancestors (`nohup`, a service manager).
pub fn reset_inherited_state() {
    /// The highest signal number. Resetting SIGKILL and SIGSTOP fails harmlessly.
    const LAST_SIGNAL: libc::c_long = 64;
    /// The kernel's `struct sigaction`, zeroed: SIG_DFL, no flags, no restorer, an empty mask.
    const DEFAULT_ACTION: [u64; 4] = [0; 4];
    let _ = SigSet::empty().thread_set_mask();
    // Use the raw system call: libc refuses to change its internal signals 32 and 33, which some ancestors leave
    // ignored.
    for signal in 1..=LAST_SIGNAL {
        let (size, old) = (size_of::<u64>(), std::ptr::null_mut::<u64>());
        // SAFETY: the action outlives the call, and installs no handler.
        unsafe {
            libc::syscall(libc::SYS_rt_sigaction, signal, DEFAULT_ACTION.as_ptr(), old, size)
        };
    }
    // kactor's allocator disables transparent huge pages.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}

pub fn join_cgroups(dirs: &[PathBuf]) -> io::Result<()> {
    dirs.iter().try_for_each(|dir| {
        fs::write(dir.join("cgroup.procs"), "0")
            .map_err(with_context(format_args!("joining {}", dir.display())))
    })
}

/// Moves stdin to a close-on-exec descriptor, and puts /dev/null in its place.
pub fn take_stdin() -> io::Result<OwnedFd> {
    let taken = io::stdin().as_fd().try_clone_to_owned()?;
    dup2_stdin(open_null()?)?;
    Ok(taken)
}

/// Like `take_stdin`, for stdout.
pub fn take_stdout() -> io::Result<OwnedFd> {
    let taken = io::stdout().as_fd().try_clone_to_owned()?;
    dup2_stdout(open_null()?)?;
    Ok(taken)
}

fn open_null() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/null")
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

/// Returns the Unix time in milliseconds.
pub(super) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
