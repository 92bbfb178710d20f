//! Bounds what hooks can do between a pre hook and its post hook.
//!
//! A pre hook may lock a database, and reading a volume can take hours, so the post hooks have a deadline. It may also
//! freeze a file system, as Velero's example does. A local volume shares that with the backup, and often with the
//! cluster's store, so a guard thaws it. In both cases the backup goes on, without relying on the hooks.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use anyhow::Context;
use kactor_protocol::node_calls::PodHooks;
use kactor_text::format::format_duration;
use kactor_volume_model::backup::BackupRequest;

use crate::owner::Owner;
use crate::ports::{DISK_FREEZE_LIMIT, DiskGuard, GuardedDisk};

/// How long after the pre hooks the post hooks run at the latest, unless a pre hook has a longer timeout.
const WINDOW_DEFAULT: Duration = Duration::from_secs(10 * 60);
const GUARD_TIMEOUT: Duration = Duration::from_secs(30);

/// Why the pre hooks were not in effect during the whole read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HookLapse {
    Deadline(Duration),
    DiskThawed,
    GuardLost,
}

impl fmt::Display for HookLapse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadline(limit) => write!(
                f,
                "the volume was not read within {}, so the post hooks ran early; a longer timeout of the pre hook \
                 allows more",
                format_duration(limit.as_secs())
            ),
            Self::DiskThawed => f.write_str(
                "a hook froze a file system of the host, and kactor thawed it; remove fsfreeze from the hooks, \
                 because kactor freezes the pods instead",
            ),
            Self::GuardLost => {
                f.write_str("the process that watches the disks during hooks did not respond")
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct HookWindow {
    /// `None` without a post hook.
    limit: Option<Duration>,
    /// `None` without hooks, and after the post hooks.
    guard: tokio::sync::Mutex<Option<Box<dyn DiskGuard>>>,
    lapse: Cell<Option<HookLapse>>,
}

#[cfg(test)]
impl HookWindow {
    pub fn with_limit(limit: Duration) -> Self {
        Self { limit: Some(limit), ..Self::default() }
    }
}

impl Owner {
    /// Comes before the pre hooks, which must not run if it fails.
    pub(super) async fn open_hook_window(
        &self,
        pods: &[PodHooks],
        volumes: &[BackupRequest],
    ) -> anyhow::Result<HookWindow> {
        if pods.is_empty() {
            return Ok(HookWindow::default());
        }
        let timeouts = pods.iter().flat_map(|it| &it.pre).map(|it| it.timeout_ms);
        let pre_hook_time = Duration::from_millis(timeouts.max().unwrap_or(0));
        let (setup, limit) = (&self.host.setup, pre_hook_time.max(WINDOW_DEFAULT));
        let shared = volumes.iter().filter_map(|it| it.source.parent()).chain([&*setup.root]);
        let shared = shared.map(|it| GuardedDisk { dir: it.to_owned(), limit: DISK_FREEZE_LIMIT });
        // Freezing a disk that is mounted at the volume stops only its pods.
        let own = volumes.iter().map(|it| GuardedDisk { dir: it.source.clone(), limit });
        let start = async {
            let disks = Vec::from_iter(shared.chain(own));
            let mut guard = setup.backups.guard_disks(&disks, pre_hook_time)?;
            self.within(GUARD_TIMEOUT, "its first answer", guard.has_thawed()).await??;
            anyhow::Ok(guard)
        };
        let guard = start.await.context("failed to start the guard of the disks for the hooks")?;
        Ok(HookWindow {
            limit: pods.iter().any(|it| it.post.is_some()).then_some(limit),
            guard: Some(guard).into(),
            lapse: Cell::default(),
        })
    }

    pub(super) async fn find_lapse(&self, window: &HookWindow) -> Option<HookLapse> {
        if let Some(guard) = window.guard.lock().await.as_mut() {
            match self.within(GUARD_TIMEOUT, "the guard", guard.has_thawed()).await {
                Ok(Ok(false)) => {}
                Ok(Ok(true)) => window.lapse.set(Some(HookLapse::DiskThawed)),
                _ => window.lapse.set(window.lapse.get().or(Some(HookLapse::GuardLost))),
            }
        }
        window.lapse.get()
    }

    /// Call it when the pre hooks have ended. Runs the post hooks once `read_ended` is ready, or at their deadline, and
    /// returns their warnings.
    pub(crate) async fn close_hook_window(
        &self,
        window: &HookWindow,
        volume: &str,
        read_ended: impl Future,
    ) -> (anyhow::Result<Vec<String>>, Option<HookLapse>) {
        match window.limit {
            Some(limit) => {
                if self.within(limit, "the read", read_ended).await.is_err() {
                    window.lapse.set(Some(HookLapse::Deadline(limit)));
                }
            }
            None => drop(read_ended.await),
        }
        let result = self.run_post_hooks(volume).await;
        let lapse = self.find_lapse(window).await;
        if let Some(mut guard) = window.guard.lock().await.take() {
            guard.release().await;
        }
        match result {
            // `fsfreeze --unfreeze` fails if nothing is frozen.
            Err(error) if lapse == Some(HookLapse::DiskThawed) => {
                (Ok(vec![error.to_string()]), lapse)
            }
            result => (result, lapse),
        }
    }
}
