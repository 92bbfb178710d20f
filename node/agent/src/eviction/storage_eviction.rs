//! Evicts pods that exceed their local storage limits: `emptyDir.sizeLimit` and `limits.ephemeral-storage`.
//!
//! The decision is pure; `check` measures the usage for it. Upstream: the kubelet eviction manager's
//! `localStorageEviction`, with the same order and messages.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_drivers::spec::SandboxId;
use kactor_facts::EvictionCause;
use kactor_interfaces::ContainerDiskUsage;
use kactor_model::quantity;
use kactor_mounts::volume_spec::{Volume, VolumeSource};
use kactor_pod::event::PodEvent;
use kactor_pod::spec::Pod;
use kactor_pod::termination::TerminationReason;
use kactor_pod::{limits, observe};
use kactor_runtime::env::OpenMode;

use crate::eviction::EvictionContext;

/// The `status.reason` and Event reason of an evicted pod.
pub const EVICTED: &str = "Evicted";
/// Grace period for an evicted pod's containers (kubelet immediateEvictionGracePeriodSeconds).
pub const GRACE_SECONDS: u64 = 1;
/// Interval between eviction checks (kubelet evictionMonitoringPeriod).
pub const MONITORING_PERIOD: Duration = Duration::from_secs(10);
/// After a slow check, the delay until the next check is the slow check's duration times this factor, so that measuring
/// large volumes does not keep the disk busy.
const CHECK_DELAY_FACTOR: u32 = 20;
/// A check is also slow when the whole host stalls, which must not suspend the storage limits for long.
const CHECK_DELAY_MAX: Duration = Duration::from_secs(120);
const EPHEMERAL_STORAGE: &str = "ephemeral-storage";

/// A pod's usage of one resource, such as disk space, memory or PIDs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodResourceUsage {
    /// By volume, excluding memory-backed and hostPath volumes.
    pub volumes: BTreeMap<String, u64>,
    /// By container. Its disk usage is its logs plus its writable layer.
    pub containers: BTreeMap<String, u64>,
    /// The files that the node mounts into the containers, such as `/etc/hosts` and the termination logs.
    pub files: u64,
}

impl PodResourceUsage {
    pub fn total(&self) -> u64 {
        let sizes = self.volumes.values().chain(self.containers.values());
        sizes.fold(self.files, |sum, it| sum.saturating_add(*it))
    }
}

/// Whether the pod has a storage limit to enforce.
pub fn has_storage_limit(pod: &Pod) -> bool {
    let has_size = |it: kactor_json::Value| !it["emptyDir"]["sizeLimit"].is_null();
    let volumes = &pod.spec.volumes;
    volumes.names_of(&["emptyDir"]).filter_map(|it| volumes.find(it)).any(has_size)
        || limits::pod_limit(pod, EPHEMERAL_STORAGE).is_some()
}

/// Returns the eviction reason if the pod exceeds a limit.
pub fn eviction_reason(
    pod: &Pod,
    volumes: &[Volume],
    used: &PodResourceUsage,
) -> Option<(EvictionCause, TerminationReason)> {
    let exceeds = |used: u64, limit: i64| limit > 0 && i128::from(used) > i128::from(limit);
    let evicted =
        |cause, message| Some((cause, TerminationReason { reason: EVICTED.to_owned(), message }));
    for volume in volumes {
        let VolumeSource::EmptyDir { size_limit: Some(size), .. } = &volume.source else {
            continue;
        };
        let (Ok(size), Some(used)) = (quantity::from_json(size), used.volumes.get(&volume.name))
        else {
            continue;
        };
        if exceeds(*used, size.value()) {
            let name = &volume.name;
            return evicted(
                EvictionCause::VolumeLimit { volume: name.clone() },
                format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{size}\"."),
            );
        }
    }
    if let Some(limit) = limits::pod_limit(pod, EPHEMERAL_STORAGE)
        && exceeds(used.total(), limit.value())
    {
        return evicted(
            EvictionCause::StorageLimit,
            format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {limit}."
            ),
        );
    }
    for container in &pod.spec.containers {
        let limit = container.resources.limits.get(EPHEMERAL_STORAGE);
        let Some(limit) = limit.and_then(|it| quantity::from_json(it).ok()) else { continue };
        if exceeds(used.containers.get(&container.name).copied().unwrap_or(0), limit.value()) {
            let name = &container.name;
            return evicted(
                EvictionCause::StorageLimit,
                format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\"."),
            );
        }
    }
    None
}

/// Measures the usage and returns the eviction reason, if any, and the delay until the next check.
pub(crate) async fn check(
    ctx: &EvictionContext,
    pod: &Pod,
) -> (Option<(EvictionCause, TerminationReason)>, Duration) {
    let started = ctx.env.monotonic();
    let volumes = pod.spec.used_volumes();
    let reason = eviction_reason(pod, &volumes, &measure(ctx, pod, &volumes).await);
    let elapsed = ctx.env.monotonic().saturating_sub(started);
    (reason, delay_after_check(elapsed))
}

fn delay_after_check(duration: Duration) -> Duration {
    duration.saturating_mul(CHECK_DELAY_FACTOR).clamp(MONITORING_PERIOD, CHECK_DELAY_MAX)
}

/// Measures a pod's storage usage, whether or not it has limits.
pub(crate) async fn storage_usage(ctx: &EvictionContext, pod: &Pod) -> PodResourceUsage {
    measure(ctx, pod, &pod.spec.used_volumes()).await
}

async fn measure(ctx: &EvictionContext, pod: &Pod, volumes: &[Volume]) -> PodResourceUsage {
    // A failed measurement is retried at the next check.
    let containers = container_usage(ctx, pod).await.into_iter();
    PodResourceUsage {
        volumes: ctx.volumes.disk_usage(&pod.metadata.uid, volumes).await,
        containers: containers.map(|(name, it)| (name, it.total_bytes())).collect(),
        files: ctx.volumes.file_usage(&pod.metadata.uid).await,
    }
}

/// Measures each container that has been created.
pub(crate) async fn container_usage(
    ctx: &EvictionContext,
    pod: &Pod,
) -> BTreeMap<String, ContainerDiskUsage> {
    let mut used = BTreeMap::new();
    let id = SandboxId(pod.metadata.uid.clone());
    let Ok(sandbox) = ctx.driver.sandbox(&id).await else { return used };
    for container in pod.spec.all_containers() {
        let Some(id) = observe::latest_attempt(&sandbox, &container.name) else { continue };
        let writable_layer_bytes = ctx.driver.writable_layer_bytes(&id).await.ok();
        let log_bytes = log_bytes(ctx, pod, &container.name);
        used.insert(container.name.clone(), ContainerDiskUsage { writable_layer_bytes, log_bytes });
    }
    used
}

/// Returns the size of the logs of all of a container's attempts.
fn log_bytes(ctx: &EvictionContext, pod: &Pod, container: &str) -> u64 {
    let dir = ctx.logs.pod_dir(&pod.metadata).join(container);
    let disk = &ctx.env.disk;
    let names = disk.list(&dir).unwrap_or_default(); // The directory does not exist before the first start.
    let length = |it: &String| disk.open(&dir.join(it), OpenMode::Read)?.len();
    names.iter().filter_map(|it| length(it).ok()).fold(0, u64::saturating_add)
}

/// Builds the pod's eviction Event.
pub fn eviction_event(reason: &TerminationReason) -> PodEvent {
    let message = reason.message.clone();
    PodEvent { is_normal: false, reason: EVICTED, message, container: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(limits: [&str; 2], volume: &str) -> Pod {
        let container = |name: &str, limit: &str| {
            let limits = match limit {
                "" => String::new(),
                limit => format!(r#""ephemeral-storage":"{limit}""#),
            };
            format!(r#"{{"name":"{name}","resources":{{"limits":{{{limits}}}}}}}"#)
        };
        let json = format!(
            r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[{},{}],"volumes":[{{"name":"v","emptyDir":{{{volume}}}}}]}}}}"#,
            container("a", limits[0]),
            container("b", limits[1]),
        );
        kactor_pod::spec::parse(json.as_bytes()).unwrap()
    }

    #[test]
    fn slow_check_delays_the_next_one_up_to_a_limit() {
        for (seconds, expected) in [(0, 10), (2, 40), (60, 120)] {
            assert_eq!(delay_after_check(Duration::from_secs(seconds)).as_secs(), expected);
        }
    }

    #[test]
    fn evicts_pod_over_limit_with_upstream_message() {
        const MIB: u64 = 1 << 20;
        let size = r#""sizeLimit":"5Mi""#;
        for (limits, volume, used, expected) in [
            (["", ""], "", [99, 99, 99], None),
            (["", ""], size, [5, 99, 99], None),
            (
                ["", ""],
                size,
                [6, 0, 0],
                Some(r#"Usage of EmptyDir volume "v" exceeds the limit "5Mi"."#),
            ),
            (["5Mi", "9Mi"], "", [1, 5, 8], None),
            (
                ["5Mi", "9Mi"],
                "",
                [1, 6, 2],
                Some(r#"Container a exceeded its local ephemeral storage limit "5Mi"."#),
            ),
            (
                ["5Mi", "9Mi"],
                "",
                [9, 1, 5],
                Some(
                    "Pod ephemeral local storage usage exceeds the total limit of containers 14Mi.",
                ),
            ),
            (["0", ""], r#""sizeLimit":"0""#, [9, 9, 9], None),
        ] {
            let it = pod(limits, volume);
            let volumes = it.spec.volumes.parse().unwrap();
            let [v, a, b] = used.map(|it: u64| it * MIB);
            let used = PodResourceUsage {
                volumes: BTreeMap::from([("v".to_owned(), v)]),
                containers: BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]),
                files: 0,
            };
            let (cause, reason) = eviction_reason(&it, &volumes, &used).unzip();
            let expected_cause = expected.map(|it| match it.contains("EmptyDir") {
                true => EvictionCause::VolumeLimit { volume: "v".to_owned() },
                false => EvictionCause::StorageLimit,
            });
            assert_eq!(cause, expected_cause);
            assert!(reason.iter().all(|it| it.reason == "Evicted"));
            assert_eq!(reason.map(|it| it.message).as_deref(), expected);
        }
    }

    #[test]
    fn measures_only_pods_with_a_limit() {
        assert!(!has_storage_limit(&pod(["", ""], "")));
        assert!(has_storage_limit(&pod(["", "1Mi"], "")));
        assert!(has_storage_limit(&pod(["", ""], r#""sizeLimit":"1Mi""#)));
    }
}
