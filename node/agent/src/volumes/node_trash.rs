//! A node's trash of deleted local volumes, on the blocking executor, and the rule for when it gives up space.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kactor_disk_budget::FileSystem;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;
use kactor_volumes::trash::Trash;
use tokio::sync::Notify;

use crate::eviction::thresholds::{EvictionThreshold, disk_ladder};
use crate::kubelet_config::KubeletConfig;
use crate::volumes::backend::VolumeBackendError;

pub struct NodeTrash {
    env: Env,
    store: Arc<Trash>,
    /// Wakes the task that sweeps and publishes.
    pub(super) changed: Notify,
    /// Keeps an older list from overwriting a newer one.
    pub(super) publishing: tokio::sync::Mutex<()>,
}

/// Whether the trash must give up space on this file system. That is the case before pods would be evicted.
pub(super) fn is_short(disk: FileSystem, thresholds: &[EvictionThreshold]) -> bool {
    disk_ladder(thresholds, disk).must_trash_give_way()
}

impl NodeTrash {
    /// `root` is the kubelet directory.
    pub(crate) fn new(env: Env, root: PathBuf) -> Self {
        Self {
            env,
            store: Arc::new(Trash::new(root)),
            changed: Notify::new(),
            publishing: tokio::sync::Mutex::new(()),
        }
    }

    /// Runs `work` on the blocking executor. `action` completes "failed to".
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce(&Trash) -> io::Result<T> + Send + 'static,
    ) -> Result<T, VolumeBackendError> {
        let store = self.store.clone();
        let result = self.env.blocking(async move { work(&store) }).await;
        let result = result.unwrap_or_else(|| Err(io::Error::other("kactor is stopping")));
        result.map_err(|it| VolumeBackendError { message: format!("failed to {action}: {it}") })
    }

    /// Moves the data that a restore replaces into the trash. Unlike a deletion, this fails on a full disk.
    pub async fn keep_replaced(
        &self,
        volume: &kactor_json::Value,
    ) -> Result<(), VolumeBackendError> {
        let record = kactor_volumes::trash::TrashRecord::from_pv(volume, self.env.wall());
        let action = "move the replaced data into the trash";
        let result = self.run(action, move |trash| trash.put(&record, &|_| false)).await;
        self.changed.notify_one();
        result
    }

    /// Checks the annotation again, because the Node is a new one.
    pub(crate) fn republish(&self) {
        self.changed.notify_one();
    }

    /// Removes the entries that are due. Returns whether any are left.
    pub(crate) async fn sweep(&self, config: &Arc<KubeletConfig>) -> bool {
        let (now, config) = (self.env.wall(), config.clone());
        let sweep = self.run("read the volume trash", move |trash| {
            trash.sweep(now, config.volume_trash_retention, &|it| is_short(it, &config.thresholds))
        });
        let sweep = match sweep.await {
            Ok(sweep) => sweep,
            Err(error) => {
                tracing::warn!(error = %ErrorChain(&error), "failed to sweep the volume trash; will retry");
                return true;
            }
        };
        for (record, cause, result) in &sweep.removals {
            let volume = record.volume.as_str();
            match result {
                Ok(()) => tracing::info!(volume, ?cause, "removed a volume from the trash"),
                Err(error) => tracing::warn!(
                    volume,
                    error = %ErrorChain(error),
                    "failed to remove a volume from the trash; will retry"
                ),
            }
        }
        sweep.has_entries
    }
}

#[cfg(test)]
mod tests {
    use kactor_disk_budget::Space;

    use super::*;
    use crate::eviction::thresholds::parse_hard;

    #[test]
    fn gives_up_space_before_pods_are_evicted() {
        const GIB: u64 = 1 << 30;
        for (thresholds, holds_pods, (size, available), (inodes, available_inodes), expected) in [
            ("none", true, (50, 2), (100, 50), false),
            ("none", true, (50, 1), (100, 50), true),
            ("none", true, (1000, 3), (0, 0), false),
            ("none", true, (50, 40), (100, 1), true),
            ("nodefs.available<20%", true, (50, 10), (100, 50), true),
            ("nodefs.available<20%", false, (50, 10), (100, 50), false),
            ("nodefs.inodesFree<10%", true, (50, 40), (100, 11), true),
        ] {
            let capacity = Space { bytes: size * GIB, inodes };
            let free = Space { bytes: available * GIB, inodes: available_inodes };
            let disk = FileSystem { capacity, free, holds_pods, ..FileSystem::default() };
            assert_eq!(is_short(disk, &parse_hard(thresholds).unwrap()), expected, "{disk:?}");
        }
    }
}
