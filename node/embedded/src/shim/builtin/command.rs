//! Finds and executes a container's command. The errors have runc's wording, which is what people search for.

use std::ffi::CString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::fs::{Access, AtFlags, CWD, FileType, accessat, statat};
use rustix::io::Errno;

use super::confinement::PendingFilter;
use crate::shim::process::exit;

/// runc's exit code when execve fails.
const EXEC_FAILED: i32 = 255;

pub struct ReadyCommand {
    program: CString,
    args: Vec<CString>,
    env: Vec<CString>,
    filter: Option<PendingFilter>,
}

#[derive(Debug, thiserror::Error)]
enum CommandError {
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
    /// Has no value, which may be a Secret's.
    #[error("invalid environment variable {0:?}: value contains nul byte")]
    NulInVariable(String),
}

impl ReadyCommand {
    /// Looks for the command as the container's user. An error here means that the container has not started.
    pub fn find(
        args: &[String],
        env: &[String],
        filter: Option<PendingFilter>,
    ) -> io::Result<Self> {
        let name = args.first().map_or("", String::as_str);
        let program = find_executable(name, env).map_err(io::Error::other)?;
        let variable = |it: &String| {
            let name = || it.split('=').next().unwrap_or_default().to_owned();
            CString::new(it.as_str())
                .map_err(|_| io::Error::other(CommandError::NulInVariable(name())))
        };
        let args = args.iter().map(|it| CString::new(it.as_str()));
        Ok(Self {
            program: CString::new(program.as_os_str().as_bytes())?,
            args: args.collect::<Result<_, _>>()?,
            env: env.iter().map(variable).collect::<Result<_, _>>()?,
            filter,
        })
    }

    /// The container already counts as started, so a failure goes to its stderr, as in runc.
    pub fn execute(self) -> ! {
        // Allocate now, because the seccomp filter may forbid it.
        let pointers = |list: &[CString]| -> Vec<*const libc::c_char> {
            list.iter().map(|it| it.as_ptr()).chain([std::ptr::null()]).collect()
        };
        let (args, env) = (pointers(&self.args), pointers(&self.env));
        let error = self.filter.as_ref().and_then(|it| it.install().err()).unwrap_or_else(|| {
            // SAFETY: the strings are NUL-terminated, the arrays end with a null pointer, and all outlive the call.
            unsafe { libc::execve(self.program.as_ptr(), args.as_ptr(), env.as_ptr()) };
            io::Error::last_os_error()
        });
        let text = format!("exec {}: {}\n", self.program.to_string_lossy(), describe(&error));
        let _ = io::stderr().write_all(text.as_bytes()); // The exit code still reports the failure.
        exit(EXEC_FAILED)
    }
}

/// Formats an error as Go does: `no such file or directory`.
fn describe(error: &io::Error) -> String {
    let text = error.to_string().to_lowercase();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// Resolves the command using the PATH of its own environment.
fn find_executable(name: &str, env: &[String]) -> Result<PathBuf, CommandError> {
    if name.is_empty() {
        return Err(CommandError::NoCommand);
    }
    if name.starts_with("/proc/self/") || name.starts_with("/proc/thread-self/") {
        return Ok(name.into()); // These links resolve only once the process has entered the PID namespace.
    }
    if name.contains('/') {
        // A relative path is resolved against the working directory.
        return check_executable(PathBuf::from(name), name);
    }
    let path = env.iter().filter_map(|it| it.strip_prefix("PATH=")).next_back().unwrap_or_default();
    let mut denied = false;
    for dir in path.split(':').filter(|it| !it.is_empty()) {
        match check_executable(PathBuf::from(dir).join(name), name) {
            Ok(path) => return Ok(path),
            Err(error) => denied |= matches!(error, CommandError::PermissionDenied(_)),
        }
    }
    match denied {
        true => Err(CommandError::PermissionDenied(name.to_owned())),
        false => Err(CommandError::NotInPath(name.to_owned())),
    }
}

fn check_executable(path: PathBuf, name: &str) -> Result<PathBuf, CommandError> {
    let stat = statat(CWD, &path, AtFlags::empty()).map_err(|error| match error {
        Errno::ACCESS | Errno::PERM => CommandError::PermissionDenied(name.to_owned()),
        Errno::NOTDIR => CommandError::NotADirectory(name.to_owned()),
        _ => CommandError::Missing(name.to_owned()),
    })?;
    if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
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
            let found = find_executable(name, &["PATH=/etc".to_owned()]);
            assert_eq!(found.unwrap_err().to_string(), expected);
        }
    }
}
