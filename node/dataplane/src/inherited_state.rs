//! Identifies what a process passes on to the processes that it starts: its cgroups, priorities and resource limits.
//!
//! The dataplane outlives `kactor up`. One that was started from a login session would stay in it, and systemd would
//! end it with that session. So a `kactor up` that differs from the one that started the dataplane replaces it, by a
//! handover.

use kactor_protocol::fnv;
use nix::sys::resource::{Resource, getrlimit};

const FILES: [&str; 2] = ["/proc/self/cgroup", "/proc/self/oom_score_adj"];
const LIMITS: [Resource; 5] = [
    Resource::RLIMIT_AS,
    Resource::RLIMIT_CPU,
    Resource::RLIMIT_DATA,
    Resource::RLIMIT_FSIZE,
    Resource::RLIMIT_NPROC,
];

/// Returns a hash of this process's state. A part that cannot be read counts as empty.
pub fn fingerprint() -> String {
    let files = FILES.map(|it| std::fs::read_to_string(it).unwrap_or_default());
    let limits = LIMITS.map(|it| getrlimit(it).ok());
    // The dataplane raises the soft limit itself.
    let open_files_max = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(_, hard)| hard);
    let niceness = rustix::process::getpriority_process(None).ok();
    let text = format!("{files:?} {limits:?} {open_files_max:?} {niceness:?}");
    format!("{:016x}", fnv::hash_64(text.as_bytes()))
}
