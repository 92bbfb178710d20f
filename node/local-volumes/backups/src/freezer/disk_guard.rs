//! The process that thaws a file system which a backup hook has frozen.
//!
//! kactor cannot do that itself: any of its threads may be blocked on that file system, and it may be killed between
//! the hooks. Only a file system that has blocked writes for a while is thawed, because a hypervisor also freezes
//! them, for the moment of its snapshot.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use kactor_mounts::frozen_disk;
use kactor_volume_owner::ports::DISK_FREEZE_LIMIT;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::guard::detach;

/// The guard answers with one byte, which is 1 if it has thawed a file system.
pub(super) const QUERY: u8 = b'?';
/// No hook runs any more.
pub(super) const RELEASE: u8 = b'.';
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// The first result may be from before the end of the hooks.
const LAST_PROBES: u32 = 2;

struct WatchedDisk {
    dir: File,
    device: u64,
    limit: Duration,
    /// Has a message whenever the file system was writable.
    probes: Receiver<()>,
    writable_at: Duration,
    n_probes_left: u32,
}

impl WatchedDisk {
    fn open(path: &str, limit: Duration) -> io::Result<Self> {
        let (dir, (sender, probes)) = (File::open(path)?, sync_channel(0));
        let (device, probed) = (dir.metadata()?.dev(), dir.try_clone()?);
        std::thread::Builder::new().spawn(move || {
            frozen_disk::wait_until_writable(&probed);
            while sender.send(()).is_ok() {
                frozen_disk::wait_until_writable(&probed);
            }
        })?;
        let (writable_at, n_probes_left) = (Duration::ZERO, LAST_PROBES);
        Ok(Self { dir, device, limit, probes, writable_at, n_probes_left })
    }

    /// Returns whether it has thawed the file system.
    fn check(&mut self, now: Duration) -> bool {
        let is_writable = self.probes.try_recv().is_ok();
        if !is_writable && now < self.writable_at + self.limit {
            return false;
        }
        (self.writable_at, self.n_probes_left) = (now, self.n_probes_left.saturating_sub(1));
        // Without the right to thaw, kactor's containers had none to freeze.
        !is_writable && frozen_disk::thaw(&self.dir).unwrap_or(false)
    }
}

/// The arguments are the path of the guard's own cgroup, the time that the pre hooks may take, and then for each
/// directory how long it may be frozen and its path. Times are in milliseconds.
pub fn disk_guard_main(args: &[String]) -> ExitCode {
    let parse = |text: &str| text.parse().ok().map(Duration::from_millis);
    let [own_cgroup, pre_hook_time, pairs @ ..] = args else { return ExitCode::FAILURE };
    let Some(pre_hook_time) = parse(pre_hook_time) else { return ExitCode::FAILURE };
    detach(own_cgroup, super::DISK_GUARD_COMMAND);
    let mut disks: Vec<WatchedDisk> = Vec::new();
    for pair in pairs.chunks(2) {
        let [limit, path] = pair else { return ExitCode::FAILURE };
        let Some(limit) = parse(limit) else { return ExitCode::FAILURE };
        match WatchedDisk::open(path, limit) {
            Ok(disk) => match disks.iter_mut().find(|it| it.device == disk.device) {
                Some(same) => same.limit = same.limit.min(limit),
                None => disks.push(disk),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(_) => return ExitCode::FAILURE,
        }
    }
    watch(&mut disks, pre_hook_time);
    ExitCode::SUCCESS
}

#[expect(clippy::disallowed_methods, reason = "this process has no Env")]
fn watch(disks: &mut [WatchedDisk], pre_hook_time: Duration) {
    let (start, input) = (Instant::now(), io::stdin());
    let (mut has_thawed, mut is_open, mut hooks_end) = (false, true, pre_hook_time);
    while disks.iter().any(|it| it.n_probes_left > 0) || is_open {
        let mut fds = Vec::from_iter(is_open.then(|| PollFd::new(&input, PollFlags::IN)));
        let mut byte = [0];
        if !matches!(poll(&mut fds, Some(&POLL_INTERVAL)), Ok(0) | Err(Errno::INTR)) {
            match (rustix::io::read(&input, &mut byte), byte) {
                (Ok(1), [QUERY]) => {
                    let mut output = io::stdout();
                    // kactor may be gone.
                    let _ = output.write_all(&[has_thawed.into()]).and_then(|()| output.flush());
                }
                (Ok(1), [RELEASE]) => (is_open, hooks_end) = (false, Duration::ZERO),
                // kactor has ended, and a pre hook may outlive it.
                _ => is_open = false,
            }
        }
        let now = start.elapsed();
        for disk in disks.iter_mut() {
            if !is_open {
                disk.limit = disk.limit.min(DISK_FREEZE_LIMIT);
            }
            has_thawed |= disk.check(now);
            if is_open || now < hooks_end {
                disk.n_probes_left = LAST_PROBES;
            }
        }
    }
}
