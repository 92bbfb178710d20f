//! A snapshot of what runs on the node and its resource usage. All stats and metrics are served from such samples.
//!
//! Requests within [`SAMPLE_TTL`] share a sample, so many scrapers cost no more than one. Rates are computed from the
//! previous sample, so the first has none. As in the kubelet, only running containers are sampled.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use kactor_drivers::error::DriverError;
use kactor_drivers::spec::{CgroupLimits, ContainerId, NetworkMode, QosCgroup};
use kactor_drivers::status::{ContainerState, ContainerStats, ContainerStatus, SandboxStatus};
use kactor_interfaces::{KubeletBackends, PodVolumeStats, ResourceStats};
use kactor_protocol::{ErrorChain, Timestamp};
use tokio::sync::Mutex;

use crate::host_stats::{FileSystemStats, HostStatsSource, HostUsage, InterfaceStats};

/// How long a sample is reused.
const SAMPLE_TTL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent stats requests to the container runtime.
const STATS_CONCURRENCY: usize = 8;

pub struct StatsSampler {
    backends: KubeletBackends,
    host_stats: Arc<dyn HostStatsSource>,
    last: Mutex<Option<(Duration, Arc<StatsSample>)>>,
}

#[derive(Debug, Default)]
pub struct StatsSample {
    pub timestamp: Timestamp,
    pub node: Option<HostUsage>,
    /// The average since the previous sample.
    pub node_cpu_nano_cores: Option<u64>,
    pub interfaces: Vec<InterfaceStats>,
    pub file_system: Option<FileSystemStats>,
    pub pids: Option<ResourceStats>,
    pub pods: Vec<PodSample>,
    /// One message for each value that could not be read.
    pub failures: Vec<String>,
}

#[derive(Debug)]
pub struct PodSample {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub qos: QosCgroup,
    pub started: Timestamp,
    pub interfaces: Vec<InterfaceStats>,
    pub containers: Vec<ContainerSample>,
    pub volumes: Vec<PodVolumeStats>,
}

#[derive(Debug)]
pub struct ContainerSample {
    pub name: String,
    pub image: String,
    /// The container ID without its scheme.
    pub runtime_id: String,
    pub started: Timestamp,
    pub timestamp: Timestamp,
    pub stats: ContainerStats,
    pub cpu_nano_cores: Option<u64>,
    pub limits: CgroupLimits,
}

impl PodSample {
    /// Sums the stats of the pod's containers.
    pub fn total(&self) -> ContainerStats {
        self.containers.iter().fold(ContainerStats::default(), |sum, it| ContainerStats {
            cpu_usage_ns: sum.cpu_usage_ns + it.stats.cpu_usage_ns,
            memory_usage_bytes: sum.memory_usage_bytes + it.stats.memory_usage_bytes,
            memory_working_set_bytes: sum.memory_working_set_bytes
                + it.stats.memory_working_set_bytes,
            memory_rss_bytes: sum.memory_rss_bytes + it.stats.memory_rss_bytes,
            page_faults: sum.page_faults + it.stats.page_faults,
            major_page_faults: sum.major_page_faults + it.stats.major_page_faults,
            n_processes: sum.n_processes + it.stats.n_processes,
            counters: sum.counters, // They are reported only per container.
        })
    }

    /// `None` if the kernel does not account for swap, or the pod has no containers.
    pub fn swap_bytes(&self) -> Option<u64> {
        let usage = self.containers.iter().filter_map(|it| it.stats.counters.memory_swap_bytes);
        usage.reduce(u64::saturating_add)
    }

    /// `None` until every container has a rate.
    pub fn cpu_nano_cores(&self) -> Option<u64> {
        self.containers.iter().map(|it| it.cpu_nano_cores).sum()
    }
}

impl StatsSampler {
    pub fn new(backends: KubeletBackends, host_stats: Arc<dyn HostStatsSource>) -> Self {
        Self { backends, host_stats, last: Mutex::new(None) }
    }

    /// Returns the last sample if it is fresh, or takes a new one. Concurrent callers wait for the same sample.
    pub async fn sample(&self) -> Arc<StatsSample> {
        let mut last = self.last.lock().await;
        let now = self.backends.env.monotonic();
        if let Some((sampled_at, sample)) = &*last
            && now.saturating_sub(*sampled_at) < SAMPLE_TTL
        {
            return sample.clone();
        }
        let mut sample = self.collect_sample().await;
        if let Some((_, previous)) = &*last {
            add_rates(&mut sample, previous);
        }
        let sample = Arc::new(sample);
        *last = Some((now, sample.clone()));
        sample
    }

    async fn collect_sample(&self) -> StatsSample {
        let mut sample = StatsSample {
            timestamp: self.backends.env.wall(),
            node: self.host_stats.usage(),
            interfaces: self.host_stats.interfaces(None),
            file_system: self.host_stats.file_system(),
            pids: self.host_stats.pids(),
            ..StatsSample::default()
        };
        if sample.node.is_none() {
            sample.failures.push("failed to read CPU and memory usage from /proc".to_owned());
        }
        match self.backends.driver.list().await {
            Ok(sandboxes) => self.sample_pods(&sandboxes, &mut sample).await,
            Err(error) => {
                sample.failures.push(format!("failed to list pods: {}", ErrorChain(&error)))
            }
        }
        sample
    }

    fn stats(&self, id: &ContainerId) -> BoxFuture<'static, Result<ContainerStats, DriverError>> {
        let (driver, id) = (self.backends.driver.clone(), id.clone());
        Box::pin(async move { driver.stats(&id).await })
    }

    async fn sample_pods(&self, sandboxes: &[SandboxStatus], sample: &mut StatsSample) {
        for sandbox in sandboxes {
            let running = running_containers(sandbox);
            let requests = running.iter().map(|(status, _, _)| self.stats(status.id())).collect();
            let mut responses =
                futures::stream::iter::<Vec<_>>(requests).buffered(STATS_CONCURRENCY);
            let mut containers = Vec::new();
            for (status, started, _) in &running {
                match responses.next().await {
                    Some(Ok(stats)) => {
                        containers.push(container_sample(
                            status,
                            *started,
                            stats,
                            self.backends.env.wall(),
                        ));
                    }
                    Some(Err(error)) => {
                        sample.failures.push(format!("{}: {}", status.id(), ErrorChain(&error)))
                    }
                    None => break,
                }
            }
            let has_pod_network = sandbox.spec.network == NetworkMode::Pod;
            let pid = running.iter().map(|(_, _, pid)| *pid).find(|it| *it > 1 && has_pod_network);
            sample.pods.push(PodSample {
                namespace: sandbox.spec.namespace.clone(),
                name: sandbox.spec.name.clone(),
                uid: sandbox.spec.id.0.clone(),
                qos: sandbox.spec.qos,
                started: sandbox.created,
                interfaces: pid.map(|it| self.host_stats.interfaces(Some(it))).unwrap_or_default(),
                containers,
                volumes: self.backends.volume_stats.usage_of(&sandbox.spec.id.0),
            });
        }
    }
}

fn running_containers(sandbox: &SandboxStatus) -> Vec<(&ContainerStatus, Timestamp, u32)> {
    let containers = sandbox.containers.iter();
    containers
        .filter_map(|it| match &it.state {
            ContainerState::Running { started, pid } => Some((it, *started, *pid)),
            _ => None,
        })
        .collect()
}

fn container_sample(
    status: &ContainerStatus,
    started: Timestamp,
    stats: ContainerStats,
    timestamp: Timestamp,
) -> ContainerSample {
    let id = &status.runtime_id;
    ContainerSample {
        name: status.id().name.clone(),
        image: status.spec.image.clone(),
        runtime_id: id.split_once("://").map_or(id.as_str(), |it| it.1).to_owned(),
        started,
        timestamp,
        stats,
        cpu_nano_cores: None,
        limits: status.spec.resources.clone(),
    }
}

fn nano_cores(used_ns: u64, previous_ns: u64, elapsed: Duration) -> Option<u64> {
    let elapsed_ns = u64::try_from(elapsed.as_nanos()).ok().filter(|it| *it > 0)?;
    let used = u128::from(used_ns.checked_sub(previous_ns)?) * 1_000_000_000;
    u64::try_from(used / u128::from(elapsed_ns)).ok()
}

/// Computes CPU rates by comparing each container with the same attempt in the previous sample.
fn add_rates(sample: &mut StatsSample, previous: &StatsSample) {
    if let (Some(current), Some(previous_node)) = (&sample.node, &previous.node) {
        sample.node_cpu_nano_cores = nano_cores(
            current.cpu_usage_ns,
            previous_node.cpu_usage_ns,
            sample.timestamp.since(previous.timestamp),
        );
    }
    for pod in &mut sample.pods {
        let Some(previous_pod) = previous.pods.iter().find(|it| it.uid == pod.uid) else {
            continue;
        };
        for it in &mut pod.containers {
            let is_same_container = |other: &&ContainerSample| other.runtime_id == it.runtime_id;
            let Some(previous_container) = previous_pod.containers.iter().find(is_same_container)
            else {
                continue;
            };
            it.cpu_nano_cores = nano_cores(
                it.stats.cpu_usage_ns,
                previous_container.stats.cpu_usage_ns,
                it.timestamp.since(previous_container.timestamp),
            );
        }
    }
}

#[cfg(test)]
pub mod fixture {
    //! Two pods: a busy one and an idle one.

    use super::*;

    pub fn stats(cpu_usage_ns: u64) -> ContainerStats {
        ContainerStats {
            cpu_usage_ns,
            memory_usage_bytes: 4096,
            memory_working_set_bytes: 3072,
            memory_rss_bytes: 2048,
            page_faults: 9,
            major_page_faults: 1,
            n_processes: 2,
            ..ContainerStats::default()
        }
    }

    fn container(name: &str, stats: ContainerStats, time_ms: u64) -> ContainerSample {
        ContainerSample {
            name: name.to_owned(),
            image: "busybox:latest".to_owned(),
            runtime_id: format!("id-{name}"),
            started: Timestamp(1_500),
            timestamp: Timestamp(time_ms),
            stats,
            cpu_nano_cores: None,
            limits: CgroupLimits { memory_limit_bytes: Some(8192), ..CgroupLimits::default() },
        }
    }

    pub fn sample(time_ms: u64, cpu_usage_ns: u64) -> StatsSample {
        let pod = |name: &str, containers| PodSample {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            uid: format!("uid-{name}"),
            qos: QosCgroup::Burstable,
            started: Timestamp(1_000),
            interfaces: Vec::new(),
            containers,
            volumes: Vec::new(),
        };
        let busy = vec![
            container("app", stats(cpu_usage_ns), time_ms),
            container("side", stats(0), time_ms),
        ];
        let mut pods = vec![
            pod("busy", busy),
            pod("idle", vec![container("app", ContainerStats::default(), time_ms)]),
        ];
        pods[0].interfaces.push(InterfaceStats {
            name: "eth0".to_owned(),
            rx_bytes: 10,
            rx_packets: 1,
            rx_errors: 0,
            rx_dropped: 0,
            tx_bytes: 20,
            tx_packets: 2,
            tx_errors: 0,
            tx_dropped: 0,
        });
        StatsSample {
            timestamp: Timestamp(time_ms),
            node: Some(HostUsage {
                cpu_usage_ns: 5_000_000_000 + cpu_usage_ns,
                n_cpus: 4,
                memory_total_bytes: 1 << 30,
                memory_available_bytes: 1 << 29,
                memory_usage_bytes: 1 << 29,
                memory_working_set_bytes: 1 << 28,
                memory_rss_bytes: 1 << 27,
                swap_total_bytes: 0,
                swap_free_bytes: 0,
                boot_time: Timestamp(0),
            }),
            pods,
            ..StatsSample::default()
        }
    }

    pub fn with_rates() -> StatsSample {
        let mut current = sample(12_000, 3_000_000_000);
        add_rates(&mut current, &sample(10_000, 2_000_000_000));
        current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_rates_only_for_same_container() {
        let sample = fixture::with_rates();
        assert_eq!(sample.node_cpu_nano_cores, Some(500_000_000), "half a core");
        assert_eq!(sample.pods[0].containers[0].cpu_nano_cores, Some(500_000_000));
        assert_eq!(sample.pods[0].cpu_nano_cores(), Some(500_000_000));
        let mut restarted = fixture::sample(12_000, 1);
        restarted.pods[0].containers[0].runtime_id = "another".to_owned();
        add_rates(&mut restarted, &fixture::sample(10_000, 2_000_000_000));
        assert_eq!(restarted.pods[0].containers[0].cpu_nano_cores, None);
        assert_eq!(restarted.pods[0].cpu_nano_cores(), None);
        assert_eq!(
            nano_cores(1, 2, Duration::from_secs(1)),
            None,
            "a counter that decreased has no rate"
        );
        assert_eq!(nano_cores(2, 1, Duration::ZERO), None);
    }

    #[test]
    fn pod_total_sums_containers() {
        let sample = fixture::sample(1_000, 7);
        let total = sample.pods[0].total();
        assert_eq!((total.cpu_usage_ns, total.memory_working_set_bytes), (7, 2 * 3072));
    }
}
