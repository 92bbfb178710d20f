//! The last steps before a container's command runs: path lookup, the seccomp filter, and resetting signals.
//!
//! The shim is the pod's supervisor process; it creates containers with youki's libcontainer.
//!
//! libcontainer is built without the C library libseccomp, so filters are installed here. That needs CAP_SYS_ADMIN
//! unless no_new_privs is set. `config_json` adds the capability to the permitted and effective sets but not the
//! bounding set, so the following execve drops it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use kactor_protocol::ErrorChain;
use libcontainer::oci_spec::runtime::{Process, Spec};
use libcontainer::workload::{Executor, ExecutorError, ExecutorValidationError};
use nix::sys::signal::SigSet;
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::exec_user::ExecUser;
use super::process::{die_with_parent, exit};
use crate::protocol::{ContainerLaunchConfig, SeccompMode};
use crate::seccomp::{self, SockFilter};

#[derive(Clone)]
pub struct CommandExecutor {
    seccomp: SeccompMode,
    filter: Vec<SockFilter>,
    start_signal_fd: Option<RawFd>,
    sets_controlling_terminal: bool,
    exec_user: Option<Arc<ExecUser>>,
}

/// Why a container's command cannot run, in runc's wording.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("no process is configured")]
    NoProcess,
    #[error("no command specified")]
    NoCommand,
    #[error("exec: {0:?}: stat {path}: no such file or directory", path = .0.escape_debug())]
    Missing(String),
    #[error("exec: {0:?}: executable file not found in $PATH")]
    NotInPath(String),
    #[error("exec: {0:?}: permission denied")]
    PermissionDenied(String),
    #[error("exec: {0:?}: not a directory")]
    NotADirectory(String),
    #[error("exec: {0:?}: is a directory")]
    IsADirectory(String),
    #[error("failed to set the controlling terminal")]
    ControllingTerminal(#[source] io::Error),
    #[error("failed to join the pod's user namespace: {0}")]
    UserNamespace(io::Error),
    #[error("failed to install the seccomp filter")]
    Seccomp(#[source] io::Error),
    #[error("exec {}: {}", program.display(), describe(error))]
    Exec { program: PathBuf, error: io::Error },
}

/// runc's exit code when execve fails.
const EXEC_FAILED: i32 = 255;

impl CommandExecutor {
    pub fn new(launch: &ContainerLaunchConfig) -> Self {
        Self {
            seccomp: launch.seccomp,
            filter: launch.seccomp_filter.clone(),
            start_signal_fd: None,
            sets_controlling_terminal: false,
            exec_user: None,
        }
    }

    /// Makes the process wait for a byte on `start_signal_fd` before it runs its command. libcontainer starts an exec
    /// process immediately, but the shim must first set the process's OOM score and the owner of its terminal.
    pub fn with_start_signal(self, start_signal_fd: RawFd) -> Self {
        Self { start_signal_fd: Some(start_signal_fd), ..self }
    }

    /// Sets whether the process makes its stdin its controlling terminal, which libcontainer does only for terminals
    /// that it creates.
    pub fn with_controlling_terminal(self, sets_controlling_terminal: bool) -> Self {
        Self { sets_controlling_terminal, ..self }
    }

    /// Sets the user namespace that an exec process joins.
    pub fn with_exec_user(self, exec_user: Option<ExecUser>) -> Self {
        Self { exec_user: exec_user.map(Arc::new), ..self }
    }

    /// Executes the command. Returns only on failure.
    fn execute(&self, process: Option<&Process>) -> Result<Infallible, CommandError> {
        let program = find_executable(process)?;
        let exec_error = |error| CommandError::Exec { program: program.clone(), error };
        let args = process.and_then(|it| it.args().as_ref()).cloned().unwrap_or_default();
        let args: Result<Vec<CString>, _> = args.into_iter().map(CString::new).collect();
        let args = args.map_err(|it| exec_error(it.into()))?;
        // Allocate now, because the seccomp filter may forbid it.
        let mut pointers: Vec<*const libc::c_char> = args.iter().map(|it| it.as_ptr()).collect();
        pointers.push(std::ptr::null());
        let path =
            CString::new(program.as_os_str().as_bytes()).map_err(|it| exec_error(it.into()))?;
        if let Some(start_signal_fd) = self.start_signal_fd {
            wait_for_start_signal(start_signal_fd).map_err(exec_error)?;
        }
        if self.sets_controlling_terminal {
            rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())
                .map_err(|it| CommandError::ControllingTerminal(it.into()))?;
        }
        reset_process_state();
        if let Some(filter) = self.filter(process) {
            seccomp::install(&filter).map_err(CommandError::Seccomp)?;
        }
        // SAFETY: the path and arguments are NUL-terminated, the array ends with a null pointer, and all outlive the
        // call.
        unsafe { libc::execv(path.as_ptr(), pointers.as_ptr()) };
        Err(exec_error(io::Error::last_os_error()))
    }

    /// Returns the seccomp filter, or `None` if the container is unconfined.
    fn filter(&self, process: Option<&Process>) -> Option<Vec<SockFilter>> {
        match self.seccomp {
            SeccompMode::Unconfined => None,
            SeccompMode::Localhost => Some(self.filter.clone()),
            SeccompMode::Default => {
                let capabilities = process.and_then(|it| it.capabilities().as_ref());
                let capabilities = capabilities.and_then(|it| it.bounding().as_ref());
                let capabilities: Option<BTreeSet<String>> =
                    capabilities.map(|it| it.iter().map(|it| it.to_string()).collect());
                Some(seccomp::default_profile(&capabilities.unwrap_or_default()))
            }
        }
    }
}

impl Executor for CommandExecutor {
    /// Runs once, inside the container. An error here reaches the agent before the container counts as started.
    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        let process = spec.process().as_ref();
        let entered = self.exec_user.as_ref().map_or(Ok(()), |it| it.enter(process));
        let found =
            entered.map_err(CommandError::UserNamespace).and_then(|()| find_executable(process));
        found.map(drop).map_err(|error| {
            let reason = error.to_string();
            tracing::error!("{reason}"); // The shim reports the first logged line.
            ExecutorValidationError::ArgValidationError(reason)
        })
    }

    /// Runs the command. The container already counts as started, so a failure goes to its stderr, as in runc.
    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let Err(error) = self.execute(spec.process().as_ref());
        // If the write fails, the exit code still reports the failure.
        let _ = io::stderr().write_all(format!("{}\n", ErrorChain(&error)).as_bytes());
        exit(EXEC_FAILED)
    }
}

/// Closes all descriptors except the standard streams and `start_signal_fd`, and then waits for one byte on the latter.
/// Closing them lets the libcontainer call in the shim return.
fn wait_for_start_signal(start_signal_fd: RawFd) -> io::Result<()> {
    const START_SIGNAL_FD: RawFd = 3;
    // SAFETY: the calls take integers. The caller executes a program or exits, so the owners of the closed descriptors
    // never run again; nothing else owns `START_SIGNAL_FD`.
    let mut start_signal_fd = unsafe {
        if libc::dup2(start_signal_fd, START_SIGNAL_FD) < 0
            || libc::syscall(libc::SYS_close_range, START_SIGNAL_FD + 1, u32::MAX, 0) < 0
        {
            return Err(io::Error::last_os_error());
        }
        File::from_raw_fd(START_SIGNAL_FD)
    };
    start_signal_fd.read_exact(&mut [0])
}

/// Formats an error in Go's wording, which is what people search for: `no such file or directory`.
fn describe(error: &io::Error) -> String {
    let text = error.to_string().to_lowercase();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// The highest signal number. Resetting SIGKILL and SIGSTOP fails harmlessly.
const LAST_SIGNAL: libc::c_long = 64;
/// The kernel's `struct sigaction`, zeroed: SIG_DFL, no flags, no restorer, an empty mask.
const DEFAULT_ACTION: [u64; 4] = [0; 4];

/// Resets the signal mask and dispositions inherited from the shim or its ancestors (`nohup`, a service manager), and
/// makes the process die with the shim.
fn reset_process_state() {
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
    die_with_parent();
    // kactor's allocator disables transparent huge pages, and the command would inherit that.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}

/// Resolves the command using the PATH of its own environment.
fn find_executable(process: Option<&Process>) -> Result<PathBuf, CommandError> {
    let process = process.ok_or(CommandError::NoProcess)?;
    let args = process.args().as_ref();
    let name = args.and_then(|it| it.first()).filter(|it| !it.is_empty());
    let name = name.ok_or(CommandError::NoCommand)?;
    if name.contains('/') {
        // A relative path is resolved against the working directory.
        return check_executable(PathBuf::from(name), name);
    }
    let env = process.env().iter().flatten();
    let path = env.filter_map(|it| it.strip_prefix("PATH=")).next_back().unwrap_or_default();
    let mut denied = false;
    for dir in path.split(':').filter(|it| !it.is_empty()) {
        match check_executable(PathBuf::from(dir).join(name), name) {
            Ok(path) => return Ok(path),
            Err(error) => denied |= matches!(error, CommandError::PermissionDenied(_)),
        }
    }
    match denied {
        true => Err(CommandError::PermissionDenied(name.clone())),
        false => Err(CommandError::NotInPath(name.clone())),
    }
}

fn check_executable(path: PathBuf, name: &str) -> Result<PathBuf, CommandError> {
    let metadata = std::fs::metadata(&path).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => CommandError::PermissionDenied(name.to_owned()),
        io::ErrorKind::NotADirectory => CommandError::NotADirectory(name.to_owned()),
        _ => CommandError::Missing(name.to_owned()),
    })?;
    if metadata.is_dir() {
        return Err(CommandError::IsADirectory(name.to_owned()));
    }
    // AT_EACCESS checks the effective IDs, as exec does.
    accessat(CWD, &path, Access::EXEC_OK, AtFlags::EACCESS)
        .map_err(|_| CommandError::PermissionDenied(name.to_owned()))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_errors_use_the_wording_of_runc() {
        for (name, expected) in [
            ("", "no command specified"),
            ("/no/a\tb", r#"exec: "/no/a\tb": stat /no/a\tb: no such file or directory"#),
            ("/etc", r#"exec: "/etc": is a directory"#),
            ("/etc/passwd/x", r#"exec: "/etc/passwd/x": not a directory"#),
            ("/etc/passwd", r#"exec: "/etc/passwd": permission denied"#),
            ("passwd", r#"exec: "passwd": permission denied"#),
            ("missing", r#"exec: "missing": executable file not found in $PATH"#),
        ] {
            let mut process = Process::default();
            process.set_args(Some(vec![name.to_owned()]));
            process.set_env(Some(vec!["PATH=/etc".to_owned()]));
            assert_eq!(find_executable(Some(&process)).unwrap_err().to_string(), expected);
        }
    }
}
