//! The usage of pods' volumes, as last reported by their drivers (`NodeGetVolumeStats`).
//!
//! The periodic volume refresh triggers the measurement. Scrapes read the cached values and never wait for a driver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::Executor;
use parking_lot::MutexGuard;

use super::{CsiManager, CsiMountRequest, path_string, volume_id};
use crate::messages::{NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, VolumeUsage};

/// Timeout for a stats call. It is short, because a volume cannot be unpublished while it is being measured.
const STATS_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts of bytes or inodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsageCounts {
    pub total: u64,
    pub used: u64,
    pub available: u64,
}

/// A volume's usage. Values that the driver does not report are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeStats {
    /// When it was measured, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub bytes: Option<UsageCounts>,
    pub inodes: Option<UsageCounts>,
}

/// The usage of one volume of one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodVolumeStats {
    /// The volume's name in the pod.
    pub name: String,
    /// The PVC in the pod's namespace; `None` for an inline volume.
    pub claim: Option<String>,
    pub usage: VolumeStats,
}

#[derive(Debug, Default)]
pub(super) struct UsageCache {
    /// Maps a pod UID and a volume's name in that pod to the volume's unique name (`CsiVolumeId::name`) and its PVC.
    pods: BTreeMap<String, BTreeMap<String, (String, Option<String>)>>,
    /// By unique name, so that pods that share a volume share its stats.
    volumes: BTreeMap<String, VolumeStats>,
}

impl UsageCache {
    fn forget_unused(&mut self) {
        let Self { pods, volumes } = self;
        volumes.retain(|name, _| pods.values().flat_map(BTreeMap::values).any(|it| it.0 == *name));
    }
}

impl CsiManager {
    fn cache(&self) -> MutexGuard<'_, UsageCache> {
        self.usage_cache.lock()
    }

    /// Starts measuring the volume that the pod calls `name`, if its driver supports that.
    pub fn measure(self: &Arc<Self>, mount: &CsiMountRequest, name: &str, claim: Option<&str>) {
        if !self.driver(&mount.driver).is_ok_and(|it| it.info.capabilities.volume_stats) {
            self.cache().volumes.remove(&volume_id(mount).name());
            return;
        }
        let entry = (volume_id(mount).name(), claim.map(str::to_owned));
        self.cache().pods.entry(mount.pod_uid.clone()).or_default().insert(name.to_owned(), entry);
        let (manager, mount) = (self.clone(), mount.clone());
        self.env.spawn(Executor::Node, async move { manager.fetch_usage(&mount).await });
    }

    /// Returns the stats of the pod's measured volumes, sorted by name.
    pub fn usage_of(&self, pod_uid: &str) -> Vec<PodVolumeStats> {
        let cache = self.cache();
        let volumes = cache.pods.get(pod_uid).into_iter().flatten();
        let measured = volumes.filter_map(|(name, (volume, claim))| {
            let usage = *cache.volumes.get(volume)?;
            Some(PodVolumeStats { name: name.clone(), claim: claim.clone(), usage })
        });
        measured.collect()
    }

    pub(super) fn forget_usage(&self, pod_uid: &str) {
        let mut cache = self.cache();
        if cache.pods.remove(pod_uid).is_some() {
            cache.forget_unused();
        }
    }

    async fn fetch_usage(&self, mount: &CsiMountRequest) {
        let volume = volume_id(mount).name();
        // Skip the measurement instead of waiting for the lock; otherwise stats calls to a hung driver would queue up
        // ahead of publish and unpublish calls.
        let _guard = tokio::select! {
            biased;
            guard = self.volume_locks.lock(&volume) => guard,
            () = std::future::ready(()) => return,
        };
        let Some(mounted) = self.find_published(mount) else {
            return self.forget_usage(&mount.pod_uid);
        };
        let Ok(driver) = self.driver(&mount.driver) else { return };
        let staged = self.checkpoint.inspect(|it| it.get(&volume).and_then(|it| it.staged.clone()));
        let request = NodeGetVolumeStatsRequest {
            volume_id: mount.handle.clone(),
            volume_path: path_string(&mounted.target_path),
            staging_target_path: staged.map(|it| path_string(&it.path)).unwrap_or_default(),
        };
        let timeout = STATS_TIMEOUT.min(self.call_timeout);
        let response = driver.call("NodeGetVolumeStats", &request, timeout).await;
        let mut cache = self.cache();
        match response {
            Ok(response) => {
                cache.volumes.insert(volume, usage(&response, self.env.wall().0));
            }
            Err(error) => {
                tracing::debug!(volume, %error, "failed to get volume stats; will retry");
                cache.volumes.remove(&volume); // Stale numbers would hide that the volume is filling up.
            }
        }
        cache.forget_unused();
    }
}

/// Converts a response. Negative values, which the specification forbids, count as missing.
fn usage(response: &NodeGetVolumeStatsResponse, at_ms: u64) -> VolumeStats {
    let counts = |unit: i32| {
        let it = response.usage.iter().find(|it| it.unit == unit)?;
        let number = |it: i64| u64::try_from(it).ok();
        Some(UsageCounts {
            total: number(it.total)?,
            used: number(it.used)?,
            available: number(it.available)?,
        })
    };
    VolumeStats { at_ms, bytes: counts(VolumeUsage::BYTES), inodes: counts(VolumeUsage::INODES) }
}
