//! The guard process: freezes cgroups, and thaws them when its standard input is closed or the limit has passed.
//!
//! Like a shim, it has a session and a cgroup of its own, so that what ends or stops kactor does not reach it.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use kactor_drivers::cgroups::{Hierarchy, freezer, tracking_dirs};
use kactor_restic::Pause;
use nix::sys::signal::SigSet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// A line of the guard's standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum GuardMessage {
    Frozen,
    Thawed(Pause),
    /// In place of both others.
    Failed(String),
}

/// The arguments are the limit in milliseconds, the path of the guard's own cgroup (if empty, it stays in
/// its parent's), and the directories to freeze.
pub fn guard_main(args: &[String]) -> ExitCode {
    let [limit, own_cgroup, cgroups @ ..] = args else { return ExitCode::FAILURE };
    let Ok(limit) = limit.parse().map(Duration::from_millis) else { return ExitCode::FAILURE };
    detach(own_cgroup, super::GUARD_COMMAND);
    let cgroups: Vec<PathBuf> = cgroups.iter().map(PathBuf::from).collect();
    send(&hold(&cgroups, limit, &io::stdin(), || send(&GuardMessage::Frozen)));
    ExitCode::SUCCESS
}

/// The guard also works where these calls are denied, so errors are ignored.
pub(crate) fn detach(cgroup: &str, name: &str) {
    let _ = SigSet::all().thread_block();
    let _ = rustix::process::setsid();
    // Without "kactor" in its name, it survives `pkill -9 kactor`.
    let _ = std::fs::write("/proc/self/comm", name);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    if !cgroup.is_empty()
        && let Ok(Some(hierarchy)) = Hierarchy::detect()
    {
        for dir in hierarchy.managed_dirs(cgroup).into_iter().chain(tracking_dirs(cgroup)) {
            let _ = std::fs::create_dir_all(&dir);
            let _ = std::fs::write(dir.join("cgroup.procs"), "0");
        }
    }
}

fn send(message: &GuardMessage) {
    let line = serde_json::to_string(message).unwrap_or_default() + "\n";
    let _ = io::stdout().write_all(line.as_bytes()); // kactor may be gone.
}

/// Keeps the cgroups frozen until `release` is readable or closed. Returns the last message.
#[expect(clippy::disallowed_methods, reason = "this process has no Env")]
fn hold(
    cgroups: &[PathBuf],
    limit: Duration,
    release: &impl AsFd,
    on_frozen: impl FnOnce(),
) -> GuardMessage {
    let start = Instant::now();
    let are_frozen = || cgroups.iter().all(|it| freezer::is_frozen(it));
    let is_released = || {
        let result = poll(&mut [PollFd::new(release, PollFlags::IN)], Some(&POLL_INTERVAL));
        !matches!(result, Ok(0) | Err(Errno::INTR))
    };
    let frozen = loop {
        match cgroups.iter().try_for_each(|it| freezer::freeze(it)) {
            Err(error) => break Err(error.to_string()),
            Ok(()) if are_frozen() => break Ok(()),
            Ok(()) if is_released() || start.elapsed() >= limit => {
                break Err(format!("a process did not stop within {limit:?}"));
            }
            Ok(()) => {}
        }
    };
    let has_held = frozen.map(|()| {
        on_frozen();
        while are_frozen() && start.elapsed() < limit {
            if is_released() {
                return are_frozen();
            }
        }
        false
    });
    for cgroup in cgroups {
        let _ = freezer::thaw(cgroup); // kactor tries again, and reports it.
    }
    match has_held {
        Ok(has_held) => GuardMessage::Thawed(Pause { length: start.elapsed(), has_held }),
        Err(cause) => GuardMessage::Failed(cause),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn always_thaws_and_tells_whether_the_freeze_has_held() {
        let (long, short) = (Duration::from_secs(600), Duration::from_millis(30));
        for (case, limit, expected) in [
            ("released", long, Some(true)),
            ("never released", short, Some(false)),
            ("thawed by another", long, Some(false)),
            ("never frozen", short, None),
        ] {
            let [v1, v2] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let files = [v1.path().join("freezer.state"), v2.path().join("cgroup.freeze")];
            files.iter().for_each(|it| fs::write(it, "").unwrap());
            let events = format!("populated 1\nfrozen {}\n", u8::from(case != "never frozen"));
            fs::write(v2.path().join("cgroup.events"), events).unwrap();
            let states = || files.each_ref().map(|it| fs::read_to_string(it).unwrap());
            let (release, mut host) = io::pipe().unwrap();
            let cgroups = [v1.path().to_owned(), v2.path().to_owned()];
            let last = hold(&cgroups, limit, &release, || {
                assert_eq!(states(), ["FROZEN", "1"]);
                match case {
                    "released" => host.write_all(b"x").unwrap(),
                    "thawed by another" => freezer::thaw(v1.path()).unwrap(),
                    _ => {}
                }
            });
            let has_held =
                if let GuardMessage::Thawed(it) = last { Some(it.has_held) } else { None };
            assert_eq!(has_held, expected, "{case}");
            assert_eq!(states(), ["THAWED", "0"], "{case}");
        }
    }
}
