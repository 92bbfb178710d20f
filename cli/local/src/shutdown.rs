//! Lets the pods of nodes end before the nodes are powered off, as the end of a machine's shutdown does.
//!
//! kactor stops first, so that it neither restarts the containers nor reports their exits. Each pod's shim then passes
//! SIGTERM on as its containers' stop signal. All of it is done from outside, so it also works on nodes of 0.3.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_runtime::env::Env;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::process::{self, LockedProcess};

const KACTOR_TIMEOUT: Duration = Duration::from_secs(5);
/// A shim kills its containers after 8 s.
const PODS_TIMEOUT: Duration = Duration::from_secs(10);

/// Leaves the init processes suspended, or they would restart kactor. The caller kills them.
pub fn terminate_pods(inits: &[LockedProcess]) {
    inits.iter().for_each(|it| it.signal(Signal::STOP));
    let namespaces = inits.iter().filter_map(|it| fs::read_link(it.proc_path("ns/pid")).ok());
    let namespaces = Vec::from_iter(namespaces);
    let is_kactor = |dir: &Path| {
        fs::read(dir.join("cmdline")).is_ok_and(|it| it.starts_with(b"/kactor/bin/kactor\0up\0"))
    };
    terminate(&find(&namespaces, is_kactor), KACTOR_TIMEOUT);
    let is_shim = |dir: &Path| fs::read(dir.join("comm")).is_ok_and(|it| it == b"kactor-shim\n");
    terminate(&find(&namespaces, is_shim), PODS_TIMEOUT);
}

/// Returns the processes of these PID namespaces whose directory in /proc matches.
fn find(namespaces: &[PathBuf], matches: impl Fn(&Path) -> bool) -> Vec<OwnedFd> {
    let open = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        // It is opened before the checks, so a reused PID cannot lead a signal to another process.
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        let namespace = fs::read_link(entry.path().join("ns/pid")).ok()?;
        (namespaces.contains(&namespace) && matches(&entry.path())).then_some(pidfd)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(open).collect()
}

fn terminate(processes: &[OwnedFd], timeout: Duration) {
    let signal_all = |signal| {
        for pidfd in processes {
            let _ = pidfd_send_signal(pidfd, signal); // It may have exited.
        }
    };
    let env = Env::host();
    let deadline = env.monotonic() + timeout;
    signal_all(Signal::TERM);
    for pidfd in processes {
        let _ = process::has_exited_within(pidfd, deadline.saturating_sub(env.monotonic()));
    }
    signal_all(Signal::KILL);
}
