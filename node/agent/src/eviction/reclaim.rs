//! Reclaims resources on a node under pressure: removes unused images, then selects a pod to evict.
//!
//! `pressure` and `image_gc` make the decisions; this module measures and removes.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_drivers::spec::SandboxId;
use kactor_drivers::status::{ContainerState, ContainerStats, ContainerStatus};
use kactor_drivers::{Driver, DriverError};
use kactor_interfaces::{HostStats, HostStatsProvider};
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;

use crate::eviction::EvictionContext;
use crate::eviction::eviction_resource::EvictionResource;
use crate::eviction::pressure::{
    EvictionCandidate, EvictionVictim, ThresholdBreach, select_victim,
};
use crate::eviction::storage_eviction::{self, PodResourceUsage};
use crate::eviction::thresholds::hard_threshold;
use crate::images::image_gc::ImageRecords;
use crate::images::image_volumes;
use crate::kubelet_config::KubeletConfig;

/// The inputs of one eviction check.
pub struct EvictionCheck {
    pub config: Arc<KubeletConfig>,
    pub stats_provider: Arc<dyn HostStatsProvider>,
    pub stats: HostStats,
    pub breaches: Vec<ThresholdBreach>,
    /// The pods whose images must stay, even if they have no containers yet. `None` while those pods are unknown.
    pub image_users: Option<Vec<Arc<Pod>>>,
}

impl EvictionCheck {
    /// Removes unused images, and returns the pod to evict if that was not enough.
    pub(crate) async fn reclaim(
        self,
        ctx: &EvictionContext,
        pods: &[Arc<Pod>],
        images: &mut ImageRecords,
    ) -> Option<EvictionVictim> {
        let mut breaches = self.breaches;
        let is_disk_breach = |it: &ThresholdBreach| {
            matches!(it.resource, EvictionResource::Storage | EvictionResource::Inodes)
        };
        // The trash goes first. A shortage of memory cannot wait for that.
        if breaches.first().is_some_and(is_disk_breach)
            && let Some(owner) = &ctx.volume_owner
        {
            owner.free_space().await;
            let stats = self.stats_provider.host_stats();
            breaches = breaches.into_iter().filter_map(|it| it.recheck(&stats)).collect();
        }
        let is_disk_short = breaches.iter().any(is_disk_breach);
        if ctx.driver.owns_images()
            && let Some(users) = &self.image_users
            && remove_images(ctx, &self.config, &self.stats, is_disk_short, users, images).await
        {
            let stats = self.stats_provider.host_stats();
            breaches = breaches.into_iter().filter_map(|it| it.recheck(&stats)).collect();
        }
        let breach = breaches.first()?;
        let mut candidates = Vec::new();
        for pod in pods {
            let usage = match breach.resource {
                EvictionResource::Memory => {
                    container_usage(ctx, pod, |it| it.memory_working_set_bytes).await
                }
                EvictionResource::Pids => container_usage(ctx, pod, |it| it.n_processes).await,
                EvictionResource::Storage | EvictionResource::Inodes => {
                    storage_eviction::storage_usage(ctx, pod).await
                }
            };
            candidates.push(EvictionCandidate { pod: pod.clone(), usage });
        }
        select_victim(breach, &candidates, self.config.pod_grace_seconds_max)
    }
}

/// Returns whether any image was removed. Failures are retried at the next check.
async fn remove_images(
    ctx: &EvictionContext,
    config: &KubeletConfig,
    stats: &HostStats,
    is_urgent: bool,
    users: &[Arc<Pod>],
    records: &mut ImageRecords,
) -> bool {
    let now = ctx.env.monotonic();
    if !is_urgent && !records.is_due(now) {
        return false;
    }
    let Ok(images) = ctx.driver.images().await else { return false };
    let Ok(used) = used_images(&*ctx.driver, users).await else { return false };
    records.record_scan(&images, &used, now);

    let bytes = match (is_urgent, stats.disk) {
        (true, _) => u64::MAX,
        (false, None) => 0,
        (false, Some(disk)) => {
            let eviction_bytes =
                hard_threshold(&config.thresholds, EvictionResource::Storage, disk.capacity);
            config.image_gc.bytes_to_free(disk, eviction_bytes)
        }
    };
    let mut has_removed = false;
    for id in records.select_for_removal(&images, bytes) {
        match ctx.driver.remove_image(&id).await {
            Ok(()) => {
                tracing::info!(image = id, "removed unused image to free disk space");
                has_removed = true;
            }
            Err(error) => {
                tracing::debug!(
                    image = id,
                    error = %ErrorChain(&error),
                    "failed to remove unused image"
                )
            }
        }
    }
    has_removed
}

/// Returns the IDs or digests of the images of all containers, and of those that `pods` have yet to use. A node that
/// is offline could not pull them again.
async fn used_images(
    driver: &dyn Driver,
    pods: &[Arc<Pod>],
) -> Result<BTreeSet<String>, DriverError> {
    let sandboxes = driver.list().await?;
    let containers = sandboxes.iter().flat_map(|it| &it.containers);
    let mut used: BTreeSet<String> = containers.map(|it| it.image_id.clone()).collect();
    let mut references = BTreeSet::new();
    for pod in pods {
        references.extend(pod.spec.all_containers().map(|it| it.image.clone()));
        references.extend(image_volumes::references(pod));
    }
    for reference in &references {
        // An invalid reference names no image.
        used.extend(driver.image(reference).await.ok().flatten().map(|it| it.id));
    }
    Ok(used)
}

/// Collects one metric from each running container. Containers that cannot be measured are omitted.
async fn container_usage(
    ctx: &EvictionContext,
    pod: &Pod,
    metric: fn(&ContainerStats) -> u64,
) -> PodResourceUsage {
    let mut usage = PodResourceUsage::default();
    let id = SandboxId(pod.metadata.uid.clone());
    let Ok(sandbox) = ctx.driver.sandbox(&id).await else { return usage };
    let is_running = |it: &&ContainerStatus| matches!(it.state, ContainerState::Running { .. });
    for container in sandbox.containers.iter().filter(is_running) {
        if let Ok(stats) = ctx.driver.stats(container.id()).await {
            let name = container.id().name.clone();
            usage.containers.insert(name, metric(&stats));
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use kactor_drivers::hollow::HollowDriver;
    use kactor_json::json;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn pod_without_containers_uses_its_images() {
        let runtime = HostRuntime::start();
        let driver = HollowDriver::new(runtime.env().clone());
        let pod = json!({"metadata": {"name": "a"}, "spec": {
            "initContainers": [{"name": "wait", "image": "wait:1"}],
            "containers": [{"name": "app", "image": "app:1"}],
            "volumes": [{"name": "data", "image": {"reference": "data:1"}}],
        }});
        let pod = Arc::new(kactor_pod::spec::parse(&pod.to_vec()).unwrap());
        let test = async {
            let used = used_images(&driver, &[pod]).await.unwrap();
            for (reference, is_used) in
                [("wait:1", true), ("app:1", true), ("data:1", true), ("other:1", false)]
            {
                let image = driver.image(reference).await.unwrap().unwrap();
                assert_eq!(used.contains(&image.id), is_used, "{reference}");
            }
        };
        runtime.block_on(test).unwrap();
    }
}
