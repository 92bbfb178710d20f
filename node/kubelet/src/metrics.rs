//! The metrics endpoints that Prometheus and metrics-server scrape: `/metrics/resource`, `/metrics/cadvisor`,
//! `/metrics/probes`.
//!
//! Names, labels and units follow kubernetes pkg/kubelet/metrics/collectors and cAdvisor. A value that is not measured
//! here is omitted, never reported as zero.

use std::collections::BTreeMap;

use kactor_drivers::spec::QosCgroup;
use kactor_drivers::usage_counters::DiskIo;
use kactor_interfaces::{ProbeCount, TerminationLabels};
use kactor_metrics::{MetricType, MetricsPage};
use kactor_pod::probes::ProbeKind;

use crate::host_stats::{InterfaceStats, block_device_path};
use crate::sample::{ContainerSample, PodSample, StatsSample};

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

fn all_containers<'a>(
    sample: &'a StatsSample,
) -> impl Iterator<Item = (&'a PodSample, &'a ContainerSample)> + use<'a> {
    sample.pods.iter().flat_map(|pod| pod.containers.iter().map(move |it| (pod, it)))
}

/// Renders `/metrics/resource`, which metrics-server reads. Samples carry timestamps, because rates depend on when they
/// were taken.
pub fn render_resource_metrics(sample: &StatsSample) -> String {
    let mut page = MetricsPage::default();
    let labels = |pod: &PodSample, it: &ContainerSample| {
        [
            ("container", it.name.clone()),
            ("namespace", pod.namespace.clone()),
            ("pod", pod.name.clone()),
        ]
    };
    let help = "Cumulative cpu time consumed by the container in core-seconds";
    let mut family = page.family("container_cpu_usage_seconds_total", MetricType::Counter, help);
    for (pod, it) in all_containers(sample) {
        family.sample(
            &borrow_labels(&labels(pod, it)),
            seconds(it.stats.cpu_usage_ns),
            Some(it.timestamp),
        );
    }
    let help = "Current working set of the container in bytes";
    let mut family = page.family("container_memory_working_set_bytes", MetricType::Gauge, help);
    for (pod, it) in all_containers(sample) {
        let bytes = it.stats.memory_working_set_bytes as f64;
        family.sample(&borrow_labels(&labels(pod, it)), bytes, Some(it.timestamp));
    }
    let help = "Start time of the container since unix epoch in seconds";
    let mut family = page.family("container_start_time_seconds", MetricType::Gauge, help);
    for (pod, it) in all_containers(sample) {
        family.sample(&borrow_labels(&labels(pod, it)), it.started.0 as f64 / 1e3, None);
    }
    let help = "Current swap limit of the container in bytes";
    let mut family = page.family("container_swap_limit_bytes", MetricType::Gauge, help);
    for (pod, it) in all_containers(sample) {
        if let Some(controls) = &it.limits.memory_controls {
            let bytes = controls.swap_max_bytes as f64;
            family.sample(&borrow_labels(&labels(pod, it)), bytes, Some(it.timestamp));
        }
    }
    let help = "Current swap usage of the container in bytes";
    let mut family = page.family("container_swap_usage_bytes", MetricType::Gauge, help);
    for (pod, it) in all_containers(sample) {
        if let Some(bytes) = it.stats.counters.memory_swap_bytes {
            family.sample(&borrow_labels(&labels(pod, it)), bytes as f64, Some(it.timestamp));
        }
    }
    if let Some(node) = &sample.node {
        let help = "Cumulative cpu time consumed by the node in core-seconds";
        let mut family = page.family("node_cpu_usage_seconds_total", MetricType::Counter, help);
        family.sample(&[], seconds(node.cpu_usage_ns), Some(sample.timestamp));
        let help = "Current working set of the node in bytes";
        let mut family = page.family("node_memory_working_set_bytes", MetricType::Gauge, help);
        family.sample(&[], node.memory_working_set_bytes as f64, Some(sample.timestamp));
        let help = "Current swap usage of the node in bytes";
        let swap = node.swap_total_bytes.saturating_sub(node.swap_free_bytes) as f64;
        page.family("node_swap_usage_bytes", MetricType::Gauge, help).sample(
            &[],
            swap,
            Some(sample.timestamp),
        );
    }
    let labels =
        |pod: &PodSample| [("namespace", pod.namespace.clone()), ("pod", pod.name.clone())];
    let with_containers = || sample.pods.iter().filter(|it| !it.containers.is_empty());
    let help = "Cumulative cpu time consumed by the pod in core-seconds";
    let mut family = page.family("pod_cpu_usage_seconds_total", MetricType::Counter, help);
    for pod in with_containers() {
        family.sample(
            &borrow_labels(&labels(pod)),
            seconds(pod.total().cpu_usage_ns),
            Some(sample.timestamp),
        );
    }
    let help = "Current working set of the pod in bytes";
    let mut family = page.family("pod_memory_working_set_bytes", MetricType::Gauge, help);
    for pod in with_containers() {
        let bytes = pod.total().memory_working_set_bytes as f64;
        family.sample(&borrow_labels(&labels(pod)), bytes, Some(sample.timestamp));
    }
    let help = "Current swap usage of the pod in bytes";
    let mut family = page.family("pod_swap_usage_bytes", MetricType::Gauge, help);
    for pod in &sample.pods {
        if let Some(bytes) = pod.swap_bytes() {
            family.sample(&borrow_labels(&labels(pod)), bytes as f64, Some(sample.timestamp));
        }
    }
    let failed = if sample.failures.is_empty() { 0.0 } else { 1.0 };
    let help = "1 if there was an error while getting container metrics, 0 otherwise";
    page.add_unlabeled("resource_scrape_error", MetricType::Gauge, help, failed);
    page.add_unlabeled("scrape_error", MetricType::Gauge, help, failed);
    page.into_text()
}

fn borrow_labels<'a, const N: usize>(
    labels: &'a [(&'a str, String); N],
) -> [(&'a str, &'a str); N] {
    labels.each_ref().map(|(name, value)| (*name, value.as_str()))
}

const CPU_USAGE: &str = "container_cpu_usage_seconds_total";

type ReadContainerValue = fn(&ContainerSample) -> Option<f64>;

/// The container metric families: name, type, help and value.
const CONTAINER_FAMILIES: &[(&str, MetricType, &str, ReadContainerValue)] = &[
    (
        "container_cpu_cfs_periods_total",
        MetricType::Counter,
        "Number of enforcement periods of the CPU limit in which the container ran.",
        |it| if_cpu_limited(it, it.stats.counters.cpu_periods).map(|it| it as f64),
    ),
    (
        "container_cpu_cfs_throttled_periods_total",
        MetricType::Counter,
        "Number of enforcement periods in which the container was throttled.",
        |it| if_cpu_limited(it, it.stats.counters.cpu_throttled_periods).map(|it| it as f64),
    ),
    (
        "container_cpu_cfs_throttled_seconds_total",
        MetricType::Counter,
        "Time for which the container was throttled.",
        |it| if_cpu_limited(it, it.stats.counters.cpu_throttled_ns).map(seconds),
    ),
    ("container_memory_cache", MetricType::Gauge, "Size of the page cache in bytes.", |it| {
        it.stats.counters.memory_cache_bytes.map(|it| it as f64)
    }),
    ("container_memory_swap", MetricType::Gauge, "Swap usage in bytes.", |it| {
        it.stats.counters.memory_swap_bytes.map(|it| it as f64)
    }),
    (
        "container_cpu_usage_seconds_total",
        MetricType::Counter,
        "Cumulative cpu time consumed in seconds.",
        |it| Some(seconds(it.stats.cpu_usage_ns)),
    ),
    (
        "container_memory_failures_total",
        MetricType::Counter,
        "Cumulative count of memory allocation failures.",
        |it| Some(it.stats.page_faults as f64),
    ),
    ("container_memory_rss", MetricType::Gauge, "Size of RSS in bytes.", |it| {
        Some(it.stats.memory_rss_bytes as f64)
    }),
    (
        "container_memory_usage_bytes",
        MetricType::Gauge,
        "Current memory usage in bytes, including all memory regardless of when it was accessed",
        |it| Some(it.stats.memory_usage_bytes as f64),
    ),
    (
        "container_memory_working_set_bytes",
        MetricType::Gauge,
        "Current working set in bytes.",
        |it| Some(it.stats.memory_working_set_bytes as f64),
    ),
    (
        "container_oom_events_total",
        MetricType::Counter,
        "Number of the container's processes that were killed for lack of memory.",
        |it| it.stats.counters.oom_kills.map(|it| it as f64),
    ),
    (
        "container_processes",
        MetricType::Gauge,
        "Number of processes running inside the container.",
        |it| Some(it.stats.n_processes as f64),
    ),
    ("container_spec_cpu_period", MetricType::Gauge, "CPU period of the container.", |it| {
        it.limits.cpu_quota_us.map(|_| it.limits.cpu_period_us.unwrap_or(100_000) as f64)
    }),
    ("container_spec_cpu_quota", MetricType::Gauge, "CPU quota of the container.", |it| {
        it.limits.cpu_quota_us.filter(|it| *it > 0).map(|it| it as f64)
    }),
    ("container_spec_cpu_shares", MetricType::Gauge, "CPU share of the container.", |it| {
        it.limits.cpu_shares.map(|it| it as f64)
    }),
    (
        "container_spec_memory_limit_bytes",
        MetricType::Gauge,
        "Memory limit for the container.",
        |it| it.limits.memory_limit_bytes.map(|it| it as f64),
    ),
    (
        "container_start_time_seconds",
        MetricType::Gauge,
        "Start time of the container since unix epoch in seconds.",
        |it| Some((it.started.0 / 1000) as f64),
    ),
];

/// As in cAdvisor, a container without a CPU limit has no throttling metrics.
fn if_cpu_limited(container: &ContainerSample, value: Option<u64>) -> Option<u64> {
    value.filter(|_| container.limits.cpu_quota_us.is_some_and(|it| it > 0))
}

type ReadDisk = fn(&DiskIo) -> u64;

const DISK_FAMILIES: &[(&str, &str, ReadDisk)] = &[
    ("container_fs_reads_bytes_total", "Number of bytes read.", |it| it.read_bytes),
    ("container_fs_reads_total", "Number of completed reads.", |it| it.reads),
    ("container_fs_writes_bytes_total", "Number of bytes written.", |it| it.written_bytes),
    ("container_fs_writes_total", "Number of completed writes.", |it| it.writes),
];

fn write_disk_metrics(page: &mut MetricsPage, sample: &StatsSample) {
    let mut device_paths = BTreeMap::new();
    for (name, help, read) in DISK_FAMILIES {
        let mut family = page.family(name, MetricType::Counter, help);
        for (pod, it) in all_containers(sample) {
            let id = format!("{}/{}", pod_cgroup_path(pod), it.runtime_id);
            for (number, disk) in &it.stats.counters.disks {
                let device =
                    device_paths.entry(number).or_insert_with(|| block_device_path(number));
                let labels = [
                    ("container", it.name.as_str()),
                    ("device", device.as_str()),
                    ("id", &id),
                    ("image", &it.image),
                    ("name", &it.runtime_id),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.name),
                ];
                family.sample(&labels, read(disk) as f64, Some(it.timestamp));
            }
        }
    }
}

type ReadInterface = fn(&InterfaceStats) -> u64;

const NETWORK_FAMILIES: &[(&str, &str, ReadInterface)] = &[
    ("container_network_receive_bytes_total", "Cumulative count of bytes received", |it| {
        it.rx_bytes
    }),
    (
        "container_network_receive_errors_total",
        "Cumulative count of errors encountered while receiving",
        |it| it.rx_errors,
    ),
    (
        "container_network_receive_packets_dropped_total",
        "Cumulative count of packets dropped while receiving",
        |it| it.rx_dropped,
    ),
    ("container_network_receive_packets_total", "Cumulative count of packets received", |it| {
        it.rx_packets
    }),
    ("container_network_transmit_bytes_total", "Cumulative count of bytes transmitted", |it| {
        it.tx_bytes
    }),
    (
        "container_network_transmit_errors_total",
        "Cumulative count of errors encountered while transmitting",
        |it| it.tx_errors,
    ),
    (
        "container_network_transmit_packets_dropped_total",
        "Cumulative count of packets dropped while transmitting",
        |it| it.tx_dropped,
    ),
    ("container_network_transmit_packets_total", "Cumulative count of packets transmitted", |it| {
        it.tx_packets
    }),
];

/// Returns the cgroup-like path of a pod for the `id` label, by which dashboards group.
fn pod_cgroup_path(pod: &PodSample) -> String {
    let class = match pod.qos {
        QosCgroup::Guaranteed => "guaranteed",
        QosCgroup::Burstable => "burstable",
        QosCgroup::BestEffort => "besteffort",
    };
    format!("/kubepods/{class}/pod{}", pod.uid)
}

/// Renders `/metrics/cadvisor` with cAdvisor's names and labels, for containers, pod networks (`container=""`) and the
/// host (`id="/"`).
pub fn render_cadvisor_metrics(sample: &StatsSample) -> String {
    let mut page = MetricsPage::default();
    for (name, kind, help, read) in CONTAINER_FAMILIES {
        let is_page_fault_metric = *name == "container_memory_failures_total";
        let mut family = page.family(name, *kind, help);
        for (pod, it) in all_containers(sample) {
            let Some(value) = read(it) else { continue };
            let id = format!("{}/{}", pod_cgroup_path(pod), it.runtime_id);
            let mut labels = vec![("container", it.name.as_str())];
            if *name == CPU_USAGE {
                labels.push(("cpu", "total"));
            }
            if is_page_fault_metric {
                labels.push(("failure_type", "pgfault"));
            }
            labels.extend([("id", id.as_str()), ("image", &it.image), ("name", &it.runtime_id)]);
            labels.extend([("namespace", pod.namespace.as_str()), ("pod", &pod.name)]);
            if is_page_fault_metric {
                labels.push(("scope", "container"));
            }
            family.sample(&labels, value, Some(it.timestamp));
            if is_page_fault_metric {
                labels[1].1 = "pgmajfault";
                family.sample(&labels, it.stats.major_page_faults as f64, Some(it.timestamp));
            }
        }
        if let Some(value) = host_value(sample, name) {
            let cpu = (*name == CPU_USAGE).then_some(("cpu", "total"));
            let labels = [("id", "/"), ("image", ""), ("name", "")].into_iter();
            let labels = [("container", "")].into_iter().chain(cpu).chain(labels);
            let labels: Vec<_> = labels.chain([("namespace", ""), ("pod", "")]).collect();
            family.sample(&labels, value, Some(sample.timestamp));
        }
    }
    write_disk_metrics(&mut page, sample);
    for (name, help, read) in NETWORK_FAMILIES {
        let mut family = page.family(name, MetricType::Counter, help);
        for pod in &sample.pods {
            let id = pod_cgroup_path(pod);
            for it in &pod.interfaces {
                let labels = [
                    ("container", ""),
                    ("id", id.as_str()),
                    ("image", ""),
                    ("interface", &it.name),
                    ("name", ""),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.name),
                ];
                family.sample(&labels, read(it) as f64, Some(sample.timestamp));
            }
        }
    }
    if let Some(node) = &sample.node {
        let help = "Number of logical CPUs of the machine.";
        page.add_unlabeled("machine_cpu_cores", MetricType::Gauge, help, node.n_cpus as f64);
        let help = "Amount of memory installed on the machine.";
        page.add_unlabeled(
            "machine_memory_bytes",
            MetricType::Gauge,
            help,
            node.memory_total_bytes as f64,
        );
        let (help, swap) = ("Amount of swap space on the machine.", node.swap_total_bytes as f64);
        page.add_unlabeled("machine_swap_bytes", MetricType::Gauge, help, swap);
    }
    page.into_text()
}

fn host_value(sample: &StatsSample, family: &str) -> Option<f64> {
    let node = sample.node.as_ref()?;
    match family {
        "container_cpu_usage_seconds_total" => Some(seconds(node.cpu_usage_ns)),
        "container_memory_usage_bytes" => Some(node.memory_usage_bytes as f64),
        "container_memory_working_set_bytes" => Some(node.memory_working_set_bytes as f64),
        "container_memory_rss" => Some(node.memory_rss_bytes as f64),
        _ => None,
    }
}

/// Renders `/metrics/slis`.
pub fn render_health_metrics(is_agent_responding: bool) -> String {
    let mut page = MetricsPage::default();
    let help = "1 if the health check passes, otherwise 0.";
    let mut family = page.family("kubernetes_healthcheck", MetricType::Gauge, help);
    for (name, is_healthy) in [("ping", true), ("syncloop", is_agent_responding)] {
        family.sample(&[("name", name), ("type", "healthz")], f64::from(is_healthy), None);
    }
    page.into_text()
}

/// The counts of one probe of one container.
pub struct ProbeMetric {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub container: String,
    pub kind: ProbeKind,
    pub count: ProbeCount,
}

pub fn render_probe_metrics(entries: &[ProbeMetric]) -> String {
    let mut page = MetricsPage::default();
    let help =
        "Cumulative number of a liveness, readiness or startup probe for a container by result.";
    let mut family = page.family("prober_probe_total", MetricType::Counter, help);
    for it in entries {
        for (result, n) in [("successful", it.count.successful), ("failed", it.count.failed)] {
            let labels = [
                ("container", it.container.as_str()),
                ("namespace", &it.namespace),
                ("pod", &it.pod),
                ("pod_uid", &it.uid),
                ("probe_type", it.kind.display_name()),
                ("result", result),
            ];
            if n > 0 {
                family.sample(&labels, n as f64, None);
            }
        }
    }
    page.into_text()
}

/// Renders the `kubelet_terminated_containers_total` family of `/metrics`.
pub fn render_termination_metrics(counts: &BTreeMap<TerminationLabels, u64>) -> String {
    let mut page = MetricsPage::default();
    let help = "Cumulative number of container terminations.";
    let mut family = page.family("kubelet_terminated_containers_total", MetricType::Counter, help);
    for (it, n) in counts {
        let exit_code = it.exit_code.to_string();
        let labels = [
            ("container_type", it.container_type),
            ("exit_code", &exit_code),
            ("reason", &it.reason),
        ];
        family.sample(&labels, *n as f64, None);
    }
    page.into_text()
}

#[cfg(test)]
mod tests;
