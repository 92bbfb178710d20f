//! Intercepts each change that a process makes to a directory, so that a test can kill it or fill its disk at that
//! point.
//!
//! The kernel suspends the process at system calls that modify files or directory entries and notifies this module
//! (seccomp user notification, Linux 5.6). kactor therefore needs no test hooks and runs at nearly full speed. Writes
//! to other paths, sockets and pipes are not reported.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use libc::{c_long, c_uint};
use parking_lot::{Mutex, MutexGuard};

/// The descriptor number of the seccomp listener in the child: above those that it opens itself, below the usual limit.
const LISTENER_FD: RawFd = 1000;
/// Only this many consecutive identical operations on one file are reported; further ones usually just append to a new
/// file.
const CONSECUTIVE_MAX: u64 = 3;
/// How often to check that the process still exists.
const POLL_INTERVAL_MS: i32 = 200;
/// The unit of `st_blocks`, regardless of the file system's block size.
const BLOCK_BYTES: u64 = 512;
/// Maximum length of a path read from the process.
const PATH_BYTES_MAX: usize = 4096;

/// How a system call identifies what it modifies.
#[derive(Clone, Copy)]
enum SyscallTarget {
    /// A file descriptor in the first argument.
    File,
    /// A path in the first argument, or (`PathAt`) in the second, relative to a directory descriptor.
    Path,
    PathAt,
    /// Like `PathAt`, but only if the flags in the third argument create or truncate the file.
    OpenAt,
}

const SYSCALLS: &[(c_long, &str, SyscallTarget)] = &[
    (libc::SYS_write, "write", SyscallTarget::File),
    (libc::SYS_writev, "write", SyscallTarget::File),
    (libc::SYS_pwrite64, "write", SyscallTarget::File),
    (libc::SYS_pwritev, "write", SyscallTarget::File),
    (libc::SYS_ftruncate, "truncate", SyscallTarget::File),
    (libc::SYS_fallocate, "allocate", SyscallTarget::File),
    (libc::SYS_fsync, "sync", SyscallTarget::File),
    (libc::SYS_fdatasync, "sync", SyscallTarget::File),
    (libc::SYS_sync_file_range, "flush", SyscallTarget::File),
    (libc::SYS_openat, "create", SyscallTarget::OpenAt),
    (libc::SYS_mkdirat, "create", SyscallTarget::PathAt),
    (libc::SYS_unlinkat, "remove", SyscallTarget::PathAt),
    (libc::SYS_renameat2, "rename", SyscallTarget::PathAt),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_renameat, "rename", SyscallTarget::PathAt),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rename, "rename", SyscallTarget::Path),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mkdir, "create", SyscallTarget::Path),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_unlink, "remove", SyscallTarget::Path),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rmdir, "remove", SyscallTarget::Path),
];

/// A file system operation that the process is about to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileOperation {
    /// The sequence number, starting at 1.
    pub sequence: u64,
    pub kind: &'static str,
    /// Relative to the watched directory.
    pub path: PathBuf,
    /// Whether the operation needs to allocate disk space.
    pub allocates_space: bool,
}

impl FileOperation {
    /// Whether killing the process after this operation leaves a different state than killing it before.
    pub fn changes_state(&self) -> bool {
        !matches!(self.kind, "sync" | "flush")
    }
}

impl std::fmt::Display for FileOperation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.path.display())
    }
}

/// What to do with the intercepted process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterceptAction {
    Continue,
    /// Send SIGKILL; the operation is not performed.
    Kill,
}

/// Called before each operation.
pub type InterceptHook = Box<dyn FnMut(&FileOperation) -> InterceptAction + Send>;

/// Makes `command` install the seccomp filter when it is spawned.
pub fn prepare(command: &mut Command) {
    let install = install_filter();
    // SAFETY: the closure makes three system calls and only touches its own memory.
    unsafe { command.pre_exec(install) };
}

/// Returns the `pre_exec` closure that installs the filter.
pub fn install_filter() -> impl Fn() -> io::Result<()> + Send + Sync + 'static {
    let program = filter();
    move || {
        let length = libc::c_ushort::try_from(program.len()).expect("the BPF program is short");
        let program = libc::sock_fprog { len: length, filter: program.as_ptr().cast_mut() };
        let check_result =
            |it: c_long| if it < 0 { Err(io::Error::last_os_error()) } else { Ok(it) };
        // SAFETY: the BPF program is valid for the duration of the call, which copies it.
        unsafe {
            check_result(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0).into())?;
            let (mode, flags) =
                (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
            let result = libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program);
            let listener = RawFd::try_from(check_result(result)?).map_err(io::Error::other)?;
            check_result(libc::dup2(listener, LISTENER_FD).into())?;
        }
        Ok(())
    }
}

/// Builds a BPF program that notifies for the calls in `SYSCALLS` and allows all others.
fn filter() -> Vec<libc::sock_filter> {
    let statement = |code: c_uint, k: u32, jt: usize| libc::sock_filter {
        code: code as u16,
        jt: u8::try_from(jt).expect("the jump offset fits in a byte"),
        jf: 0,
        k,
    };
    let load = statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0); // Load the system call number.
    let jump_if_equal = |(index, call): (usize, &(c_long, &str, SyscallTarget))| {
        let code = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
        statement(
            code,
            u32::try_from(call.0).expect("a system call number fits in u32"),
            SYSCALLS.len() - index,
        )
    };
    let return_action = |action: u32| statement(libc::BPF_RET | libc::BPF_K, action, 0);
    let mut program = vec![load];
    program.extend(SYSCALLS.iter().enumerate().map(jump_if_equal));
    program.extend([
        return_action(libc::SECCOMP_RET_ALLOW),
        return_action(libc::SECCOMP_RET_USER_NOTIF),
    ]);
    program
}

/// Handles the notifications of one process until it exits.
#[derive(Clone)]
pub struct Interceptor {
    last_operation: Arc<Mutex<Option<FileOperation>>>,
}

impl Interceptor {
    /// Starts handling a process that was spawned after [`prepare`].
    ///
    /// # Panics
    /// If the seccomp listener cannot be obtained.
    #[track_caller]
    pub fn attach(pid: u32, dir: &Path, hook: InterceptHook) -> Self {
        let listener = listener_of(pid).expect("seccomp user notification needs Linux 5.6");
        let last_operation = Arc::new(Mutex::new(None));
        let (dir, last) = (dir.to_owned(), last_operation.clone());
        let worker = InterceptWorker { listener, pid, dir, last, hook, n_consecutive: 0 };
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        std::thread::spawn(move || worker.run());
        Self { last_operation }
    }

    /// Returns the last intercepted operation.
    pub fn last(&self) -> Option<FileOperation> {
        locked(&self.last_operation).clone()
    }
}

fn locked(last_operation: &Mutex<Option<FileOperation>>) -> MutexGuard<'_, Option<FileOperation>> {
    last_operation.lock()
}

fn listener_of(pid: u32) -> io::Result<OwnedFd> {
    let to_owned_fd = |it: c_long| match RawFd::try_from(it) {
        // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
        Ok(it) if it >= 0 => Ok(unsafe { OwnedFd::from_raw_fd(it) }),
        _ => Err(io::Error::last_os_error()),
    };
    // SAFETY: both calls only take integers.
    let process = to_owned_fd(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
    // SAFETY: as above.
    to_owned_fd(unsafe {
        libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), LISTENER_FD, 0)
    })
}

struct InterceptWorker {
    listener: OwnedFd,
    pid: u32,
    dir: PathBuf,
    last: Arc<Mutex<Option<FileOperation>>>,
    hook: InterceptHook,
    n_consecutive: u64,
}

impl InterceptWorker {
    fn run(mut self) {
        while self.wait_for_notification() {
            // SAFETY: the struct is plain data, for which all zeros is valid; the kernel requires it to be zeroed.
            let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            let fd = self.listener.as_raw_fd();
            // SAFETY: `call` is valid for the duration of the ioctl, which fills it.
            if unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) } != 0 {
                continue; // The calling thread has exited.
            }
            if self.handle(&call) == InterceptAction::Kill {
                let pid = i32::try_from(self.pid).expect("pids are positive");
                // SAFETY: kill only takes integers; the process is our child and has not been reaped.
                unsafe { libc::kill(pid, libc::SIGKILL) };
                return;
            }
            let mut response = libc::seccomp_notif_resp {
                id: call.id,
                val: 0,
                error: 0,
                flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
            };
            // SAFETY: as above. Failure means that the thread has exited and needs no response.
            unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
    }

    /// Waits for a notification. Returns false once the process has exited.
    fn wait_for_notification(&self) -> bool {
        loop {
            let fd = self.listener.as_raw_fd();
            let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
            // SAFETY: the single entry is valid for the duration of the call.
            let n_ready = unsafe { libc::poll(&raw mut poll, 1, POLL_INTERVAL_MS) };
            if n_ready > 0 && poll.revents & libc::POLLIN != 0 {
                return true;
            }
            let is_closed = poll.revents & (libc::POLLHUP | libc::POLLERR) != 0;
            if is_closed || !Path::new(&format!("/proc/{}", self.pid)).exists() {
                return false;
            }
        }
    }

    fn handle(&mut self, call: &libc::seccomp_notif) -> InterceptAction {
        let number = c_long::from(call.data.nr);
        let Some((_, kind, target)) = SYSCALLS.iter().find(|it| it.0 == number) else {
            return InterceptAction::Continue;
        };
        let Some(path) = modified_path(call, *target) else { return InterceptAction::Continue };
        let Ok(path) = path.strip_prefix(&self.dir).map(Path::to_owned) else {
            return InterceptAction::Continue;
        };
        let operation = {
            let mut last = locked(&self.last);
            let is_same = |it: &FileOperation| it.kind == *kind && it.path == path;
            self.n_consecutive =
                if last.as_ref().is_some_and(is_same) { self.n_consecutive + 1 } else { 1 };
            if self.n_consecutive > CONSECUTIVE_MAX {
                return InterceptAction::Continue;
            }
            let sequence = last.as_ref().map_or(0, |it| it.sequence) + 1;
            last.insert(FileOperation {
                sequence,
                kind,
                path,
                allocates_space: allocates_space(call, kind),
            })
            .clone()
        };
        (self.hook)(&operation)
    }
}

/// Returns the path that a call modifies, or `None` if it has none.
fn modified_path(call: &libc::seccomp_notif, target: SyscallTarget) -> Option<PathBuf> {
    let (thread, args) = (call.pid, &call.data.args);
    match target {
        SyscallTarget::File => fd_path(thread, args[0] as i32),
        SyscallTarget::Path => {
            Some(base_dir(thread, libc::AT_FDCWD)?.join(read_path(thread, args[0])?))
        }
        SyscallTarget::PathAt => {
            Some(base_dir(thread, args[0] as i32)?.join(read_path(thread, args[1])?))
        }
        SyscallTarget::OpenAt => {
            let flags = args[2] as i32;
            if flags & (libc::O_CREAT | libc::O_TRUNC) == 0 {
                return None;
            }
            let path = modified_path(call, SyscallTarget::PathAt)?;
            (flags & libc::O_TRUNC != 0 || !path.exists()).then_some(path)
        }
    }
}

/// Whether the call allocates disk space. Overwriting allocated bytes does not, so it succeeds even on a full disk.
fn allocates_space(call: &libc::seccomp_notif, kind: &str) -> bool {
    let (thread, args) = (call.pid, &call.data.args);
    if c_long::from(call.data.nr) != libc::SYS_pwrite64 {
        return matches!(kind, "create" | "write" | "allocate" | "rename");
    }
    let Ok(file) = std::fs::metadata(format!("/proc/{thread}/fd/{}", args[0] as i32)) else {
        return true;
    };
    let has_holes = file.blocks() * BLOCK_BYTES < file.len();
    has_holes || args[3].saturating_add(args[2]) > file.len()
}

/// Returns the directory that a relative path is resolved against.
fn base_dir(thread: u32, dir_fd: i32) -> Option<PathBuf> {
    match dir_fd {
        libc::AT_FDCWD => std::fs::read_link(format!("/proc/{thread}/cwd")).ok(),
        dir_fd => fd_path(thread, dir_fd),
    }
}

fn fd_path(thread: u32, fd: i32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{thread}/fd/{fd}")).ok().filter(|it| it.is_absolute())
}

/// Reads a NUL-terminated path from the process's memory.
fn read_path(thread: u32, address: u64) -> Option<PathBuf> {
    use std::os::unix::ffi::OsStringExt;
    let mut bytes = vec![0; PATH_BYTES_MAX];
    let n_read =
        File::open(format!("/proc/{thread}/mem")).ok()?.read_at(&mut bytes, address).ok()?;
    let end = bytes[..n_read].iter().position(|it| *it == 0)?;
    bytes.truncate(end);
    Some(std::ffi::OsString::from_vec(bytes).into())
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use super::*;

    #[test]
    fn intercepts_changes_in_directory_and_kills_at_one() {
        let dir = tempfile::tempdir().unwrap();
        // Use only shell builtins: a child process would outlive the shell.
        let script = "echo 1 >a; echo no >/dev/null; echo 2 >>a; echo 3 >b";
        let run = |kill_at: u64| {
            let mut command = Command::new("sh");
            command.args(["-c", script]).current_dir(dir.path()).stdout(Stdio::null());
            prepare(&mut command);
            let mut child = command.spawn().unwrap();
            let recorded = Arc::new(Mutex::new(Vec::new()));
            let hook = {
                let recorded = recorded.clone();
                move |operation: &FileOperation| {
                    recorded.lock().push(operation.to_string());
                    if operation.sequence == kill_at {
                        InterceptAction::Kill
                    } else {
                        InterceptAction::Continue
                    }
                }
            };
            Interceptor::attach(child.id(), dir.path(), Box::new(hook));
            let status = child.wait().unwrap();
            (status.success(), recorded.lock().clone())
        };
        let (succeeded, recorded) = run(u64::MAX);
        assert!(succeeded);
        assert_eq!(recorded, ["create a", "write a", "write a", "create b", "write b"]);
        let (succeeded, recorded) = run(3);
        assert!(!succeeded);
        assert_eq!(recorded, ["create a", "write a", "write a"]);
        assert_eq!(std::fs::read(dir.path().join("a")).unwrap(), b"1\n");
    }
}
