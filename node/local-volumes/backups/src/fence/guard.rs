//! The guard process: kills the pods of each volume whose lease has ended, for as long as it stays so.
//!
//! Like a shim, it has a session and a cgroup of its own, so that what ends or stops kactor does not reach it.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use kactor_drivers::cgroups::{child_dirs, freezer, pids_below};
use rustix::process::{Pid, Signal, kill_process};

use super::{BootClock, LEASE_GUARD_COMMAND, LEASES_DIR, UNTIL_FILE, covered_pods, try_lock};
use crate::freezer::guard::detach;

/// Also the longest that a pod runs on after the machine has resumed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A lease that comes and goes costs no new process, and kactor finds a guard that is about to end gone in time.
const IDLE_CHECKS_MAX: u32 = 4;
const LOCK_TRIES_MAX: u32 = 10;
const LOCK_RETRY: Duration = Duration::from_millis(7);

/// The arguments are the path of the guard's own cgroup, and the directory with the leases.
pub fn lease_guard_main(args: &[String]) -> ExitCode {
    let [own_cgroup, run_dir] = args else { return ExitCode::FAILURE };
    let run_dir = Path::new(run_dir);
    detach(own_cgroup, LEASE_GUARD_COMMAND);
    // Busy pods must not starve it. It also works where this is denied.
    let _ = rustix::process::setpriority_process(None, -20);
    let clock = BootClock::open();
    if clock.now().is_none() {
        return ExitCode::FAILURE;
    }
    let now = || clock.now().unwrap_or(Duration::MAX);
    loop {
        // kactor takes the lock for a moment to look for a guard.
        let lock = (0..LOCK_TRIES_MAX)
            .find_map(|_| try_lock(run_dir).ok().flatten().or_else(|| pause(LOCK_RETRY)));
        let Some(lock) = lock else { return ExitCode::FAILURE };
        let mut n_idle = 0;
        while n_idle < IDLE_CHECKS_MAX {
            n_idle = if enforce(&run_dir.join(LEASES_DIR), now()) { 0 } else { n_idle + 1 };
            pause::<()>(CHECK_INTERVAL);
        }
        drop(lock);
        // kactor may have written a lease and seen the lock just before.
        if !enforce(&run_dir.join(LEASES_DIR), now()) {
            return ExitCode::SUCCESS;
        }
    }
}

fn pause<T>(duration: Duration) -> Option<T> {
    std::thread::sleep(duration);
    None
}

/// Returns whether there is a lease.
fn enforce(leases: &Path, now: Duration) -> bool {
    let mut has_lease = false;
    for lease in child_dirs(leases) {
        let Ok(until) = fs::read_to_string(lease.join(UNTIL_FILE)) else { continue };
        has_lease = true;
        if until.parse().is_ok_and(|it| now < Duration::from_millis(it)) {
            continue;
        }
        covered_pods(&lease).iter().flat_map(|(_, cgroups)| cgroups).for_each(|it| kill(it));
    }
    has_lease
}

/// The freeze keeps a process from forking out of the list. One that was killed runs no more code of its own.
fn kill(cgroup: &Path) {
    // Up to kactor 0.3 the shim is in the pod's cgroup, and it must report the exits.
    let shim = pids_below(&cgroup.join("shim"));
    let writers = || pids_below(cgroup).into_iter().filter(|it| !shim.contains(it));
    if writers().next().is_none() {
        return;
    }
    let _ = freezer::freeze(cgroup); // Without it, the next round finds what is left.
    for pid in writers().filter_map(Pid::from_raw) {
        let _ = kill_process(pid, Signal::KILL); // It may have ended.
    }
    let _ = freezer::thaw(cgroup);
}
