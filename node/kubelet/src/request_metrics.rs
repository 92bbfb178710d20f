//! Counts kubelet API requests, and renders the counts at `/metrics` together with the kubelet's other metrics.

use std::collections::BTreeMap;

use kactor_drivers::status::{ContainerState, SandboxState, SandboxStatus};
use kactor_metrics::{MetricType, MetricsPage};
use parking_lot::Mutex;

use crate::host_stats::ProcessStats;
use crate::route::KubeletEndpoint;

/// The labels of a request counter: method, endpoint, whether it is long-running, and status code.
type RequestLabels = (&'static str, &'static str, bool, u16);

/// Request counters. All label values come from fixed sets, so the cardinality is bounded.
#[derive(Default)]
pub struct KubeletRequestMetrics {
    counts: Mutex<BTreeMap<RequestLabels, u64>>,
}

impl KubeletRequestMetrics {
    pub fn record(&self, method: &str, endpoint: &KubeletEndpoint, code: u16) {
        let method = match method {
            "GET" => "GET",
            "POST" => "POST",
            "HEAD" => "HEAD",
            _ => "other",
        };
        let key = (method, endpoint.name(), endpoint.is_long_running(), code);
        let mut counts = self.counts.lock();
        *counts.entry(key).or_default() += 1;
    }

    /// Renders the `/metrics` page.
    pub fn page(
        &self,
        node: &str,
        version: &str,
        process_stats: &ProcessStats,
        sandboxes: &[SandboxStatus],
    ) -> String {
        let mut page = MetricsPage::default();
        let help = "Number of HTTP requests by status code, counted when the response starts.";
        let mut family = page.family("kubelet_http_requests_total", MetricType::Counter, help);
        let counts = self.counts.lock();
        for ((method, path, long_running, code), n) in counts.iter() {
            let (long_running, code) = (long_running.to_string(), code.to_string());
            let labels = [
                ("code", code.as_str()),
                ("long_running", &long_running),
                ("method", method),
                ("path", path),
                ("server_type", "readwrite"),
            ];
            family.sample(&labels, *n as f64, None);
        }
        drop(counts);
        let help = "The node's name. The count is always 1.";
        page.family("kubelet_node_name", MetricType::Gauge, help).sample(
            &[("node", node)],
            1.0,
            None,
        );
        write_container_metrics(&mut page, sandboxes);
        let labels = [("git_version", version), ("platform", std::env::consts::OS)];
        let help = "A metric with a constant '1' value labeled by git version and platform.";
        page.family("kubernetes_build_info", MetricType::Gauge, help).sample(&labels, 1.0, None);
        write_process_metrics(&mut page, process_stats);
        page.into_text()
    }
}

fn write_container_metrics(page: &mut MetricsPage, sandboxes: &[SandboxStatus]) {
    let mut by_state = BTreeMap::from([("created", 0_u32), ("exited", 0), ("running", 0)]);
    for it in sandboxes.iter().flat_map(|it| &it.containers) {
        let state = match it.state {
            ContainerState::Created => "created",
            ContainerState::Running { .. } => "running",
            ContainerState::Exited { .. } => "exited",
        };
        *by_state.entry(state).or_default() += 1;
    }
    let help = "Number of containers currently running";
    let mut family = page.family("kubelet_running_containers", MetricType::Gauge, help);
    for (state, n) in by_state {
        family.sample(&[("container_state", state)], f64::from(n), None);
    }
    let ready = sandboxes.iter().filter(|it| it.state == SandboxState::Ready).count();
    let help = "Number of pods that have a running pod sandbox";
    page.add_unlabeled("kubelet_running_pods", MetricType::Gauge, help, ready as f64);
}

fn write_process_metrics(page: &mut MetricsPage, process_stats: &ProcessStats) {
    let help = "Total user and system CPU time spent in seconds.";
    page.add_unlabeled(
        "process_cpu_seconds_total",
        MetricType::Counter,
        help,
        process_stats.cpu_ns as f64 / 1e9,
    );
    let help = "Number of open file descriptors.";
    page.add_unlabeled(
        "process_open_fds",
        MetricType::Gauge,
        help,
        process_stats.open_files as f64,
    );
    let help = "Resident memory size in bytes.";
    page.add_unlabeled(
        "process_resident_memory_bytes",
        MetricType::Gauge,
        help,
        process_stats.resident_bytes as f64,
    );
    let help = "Number of OS threads of this process.";
    page.add_unlabeled("process_threads", MetricType::Gauge, help, process_stats.threads as f64);
    let help = "Virtual memory size in bytes.";
    page.add_unlabeled(
        "process_virtual_memory_bytes",
        MetricType::Gauge,
        help,
        process_stats.virtual_bytes as f64,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::route;

    #[test]
    fn counts_requests_with_bounded_labels() {
        let requests = KubeletRequestMetrics::default();
        requests.record("GET", &route("/metrics"), 200);
        requests.record("GET", &route("/metrics"), 200);
        requests.record("BREW", &route("/exec/a/b/c"), 405);
        requests.record("GET", &route("/unknown/path"), 404);
        let page = requests.page("n1", "v1.36.0", &ProcessStats::default(), &[]);
        for line in [
            r#"kubelet_http_requests_total{code="200",long_running="false",method="GET",path="metrics",server_type="readwrite"} 2"#,
            r#"kubelet_http_requests_total{code="405",long_running="true",method="other",path="exec",server_type="readwrite"} 1"#,
            r#"kubelet_http_requests_total{code="404",long_running="false",method="GET",path="other",server_type="readwrite"} 1"#,
            r#"kubelet_node_name{node="n1"} 1"#,
            "kubelet_running_pods 0",
        ] {
            assert!(page.lines().any(|it| it == line), "{line}\nis not in\n{page}");
        }
    }
}
