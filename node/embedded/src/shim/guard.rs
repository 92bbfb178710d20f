//! The guard: a process that keeps kactor's binary from being overwritten in place while shims run from it.
//!
//! The kernel refuses writes to a running program (ETXTBSY), but shims run from a read-only overlayfs mount (the sealed
//! executable), which leaves the underlying file writable. `cp` onto the binary would therefore crash every shim. The
//! guard runs from the file itself and never enters a container. It starts the launcher (the process that forks the
//! shims), and exits when its last descendant has exited. Shims do not depend on it otherwise.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use rustix::process::{WaitOptions, setsid, wait};

use super::error_context::with_context;
use super::launcher::{LAUNCHER_FLAG, report_error};
use super::process;
use crate::cgroups::{Hierarchy, tracking_dirs};
use crate::sealed_executable::path_of;

/// `kactor shim --guard PODS_DIR CGROUP` runs the guard. Its stdin is the socket for the launcher, and its stdout is
/// the sealed executable. `PODS_DIR` identifies the node in `ps`.
pub const GUARD_FLAG: &str = "--guard";

/// The space that the launcher's command line reserves for a shim's arguments: the maximum length of a file name.
const POD_NAME_BYTES_MAX: usize = 255;

/// That of kactor's systemd unit. When the host runs out of memory, the kernel must kill a container before its shim.
const OOM_SCORE: i32 = -999;

pub fn main(pods_dir: &str, cgroup: &str) -> ExitCode {
    let (Ok(socket), Ok(sealed)) = (process::take_stdin(), process::take_stdout()) else {
        return ExitCode::FAILURE;
    };
    let socket = UnixStream::from(socket);
    if let Err(error) = start(&socket, sealed.into(), pods_dir, cgroup) {
        return report_error(&socket, &error);
    }
    drop(socket); // The main kactor process must read EOF when the launcher exits.
    while wait(WaitOptions::empty()).is_ok() {} // No signal handler can interrupt the call.
    ExitCode::SUCCESS
}

fn start(socket: &UnixStream, sealed: File, pods_dir: &str, cgroup: &str) -> io::Result<()> {
    setsid().map_err(with_context("creating a session"))?;
    if process::fork().map_err(with_context("forking"))?.is_some() {
        process::exit(0); // init adopts the guard, which must outlive kactor.
    }
    process::set_name(c"kactor-guard");
    process::become_subreaper();
    let hierarchy =
        Hierarchy::detect()?.ok_or_else(|| io::Error::other("no cgroups are mounted"))?;
    process::join_cgroups(&hierarchy.managed_dirs(cgroup))?;
    leave_starter(&hierarchy, cgroup);
    let mut command = process::command_prefix().into_iter();
    Command::new(path_of(&sealed))
        .arg0(command.next().unwrap_or_default())
        .args(command)
        .args([LAUNCHER_FLAG, pods_dir, &" ".repeat(POD_NAME_BYTES_MAX)])
        .stdin(OwnedFd::from(socket.try_clone()?))
        .spawn()
        .map(drop)
        .map_err(with_context("executing the launcher"))
}

/// The guard, the launcher and the shims outlive kactor, so they must not depend on whether a login session or a
/// service started it. Not every host allows these changes, and pods work without them.
fn leave_starter(hierarchy: &Hierarchy, cgroup: &str) {
    let _ = process::set_oom_score(OOM_SCORE);
    // Under cgroup v1, systemd finds a session's processes in a hierarchy without controllers.
    if matches!(hierarchy, Hierarchy::V1(_)) {
        for dir in tracking_dirs(cgroup) {
            let _ = std::fs::create_dir_all(&dir).and_then(|()| process::join_cgroups(&[dir]));
        }
    }
}
