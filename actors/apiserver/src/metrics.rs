//! `/metrics`: the API server's metrics in the Prometheus text format, with the names that upstream's dashboards use.
//!
//! Labels come from the served kinds and from constants, never from request text. CRDs can be created at any time, so
//! the number of series is bounded; beyond the bound, requests are counted without their resource. Process metrics are
//! read from `/proc/self` on each scrape.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_metrics::{Histogram, MetricType, MetricsPage};
use parking_lot::Mutex;

/// Bucket upper bounds in seconds: a subset of upstream's `apiserver_request_duration_seconds`.
const BUCKETS: &[f64] =
    &[0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

/// kube-prometheus' SLO rules select the bounds 1, 5 and 30.
const SLI_BUCKETS: &[f64] = &[0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];

const DAY_SECONDS: f64 = 86_400.0;
/// kube-prometheus alerts at one day and at seven days.
const CERTIFICATE_BUCKETS: &[f64] = &[
    0.0,
    3600.0,
    DAY_SECONDS,
    2.0 * DAY_SECONDS,
    7.0 * DAY_SECONDS,
    30.0 * DAY_SECONDS,
    90.0 * DAY_SECONDS,
    360.0 * DAY_SECONDS,
];

/// The status codes with which the server sheds load or gives up on a request.
const TERMINATION_CODES: [u16; 2] = [429, 504];

/// Maximum number of label sets: enough for all built-in kinds and a few hundred others.
const LABELS_LEN_MAX: usize = 4096;

/// The metric labels of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestLabels {
    /// `GET`, `LIST`, `WATCH`, `POST`, `APPLY`, `CONNECT`, …
    pub verb: &'static str,
    pub group: &'static str,
    pub version: &'static str,
    pub resource: &'static str,
    pub subresource: &'static str,
    /// `resource`, `namespace`, `cluster` or empty.
    pub scope: &'static str,
}

impl RequestLabels {
    /// The labels of a request that is not for a served resource.
    pub fn other(verb: &'static str) -> Self {
        Self { verb, group: "", version: "", resource: "", subresource: "", scope: "" }
    }

    /// Returns the entry for these labels or, if the map is full, the catch-all entry for the verb.
    fn entry<T: Default>(self, by_labels: &mut BTreeMap<RequestLabels, T>) -> &mut T {
        let has_capacity = by_labels.len() < LABELS_LEN_MAX || by_labels.contains_key(&self);
        let labels = if has_capacity { self } else { Self::other(self.verb) };
        by_labels.entry(labels).or_default()
    }

    fn pairs(&self) -> [(&'static str, &'static str); 8] {
        [
            ("component", "apiserver"),
            ("dry_run", ""),
            ("group", self.group),
            ("resource", self.resource),
            ("scope", self.scope),
            ("subresource", self.subresource),
            ("verb", self.verb),
            ("version", self.version),
        ]
    }
}

#[derive(Debug, Default)]
struct Series {
    by_code: BTreeMap<u16, u64>,
    /// `None` until a request that is not long-running has completed.
    durations: Option<Histogram>,
    /// The same durations in `SLI_BUCKETS`.
    sli_durations: Option<Histogram>,
}

#[derive(Debug, Default)]
pub struct RequestMetrics {
    requests: Mutex<BTreeMap<RequestLabels, Series>>,
    long_running: Mutex<BTreeMap<RequestLabels, i64>>,
    client_certificates: Mutex<Option<Histogram>>,
}

impl RequestMetrics {
    /// Records a completed request. `elapsed` is `None` for streams, whose duration is up to the client.
    pub fn record_request(&self, labels: &RequestLabels, code: u16, elapsed: Option<Duration>) {
        let mut requests = self.requests.lock();
        let series = labels.clone().entry(&mut requests);
        *series.by_code.entry(code).or_default() += 1;
        if let Some(elapsed) = elapsed {
            let durations = series.durations.get_or_insert_with(|| Histogram::new(BUCKETS));
            durations.observe(elapsed.as_secs_f64());
            let durations = series.sli_durations.get_or_insert_with(|| Histogram::new(SLI_BUCKETS));
            durations.observe(elapsed.as_secs_f64());
        }
    }

    /// Records the remaining validity of the certificate that a request presented.
    pub fn record_client_certificate(&self, time_left: Duration) {
        let mut histogram = self.client_certificates.lock();
        let histogram = histogram.get_or_insert_with(|| Histogram::new(CERTIFICATE_BUCKETS));
        histogram.observe(time_left.as_secs_f64());
    }

    pub fn stream_started(&self, labels: &RequestLabels) {
        self.add_stream(labels, 1);
    }

    pub fn stream_ended(&self, labels: &RequestLabels) {
        self.add_stream(labels, -1);
    }

    fn add_stream(&self, labels: &RequestLabels, delta: i64) {
        let mut streams = self.long_running.lock();
        *labels.clone().entry(&mut streams) += delta;
    }

    /// Adds the metrics to a page. `in_flight` is (reads, writes).
    pub fn render(&self, in_flight: (usize, usize), connections: usize, page: &mut MetricsPage) {
        self.render_requests(page);
        let histogram = self.client_certificates.lock().clone();
        let help = "Remaining validity of the client certificates of requests.";
        page.histogram_family("apiserver_client_certificate_expiration_seconds", help)
            .series(&[], &histogram.unwrap_or_else(|| Histogram::new(CERTIFICATE_BUCKETS)));
        let help = "Number of open long-running requests.";
        let mut family = page.family("apiserver_longrunning_requests", MetricType::Gauge, help);
        let streams = self.long_running.lock().clone();
        for (labels, n) in streams {
            family.sample(&labels.pairs(), n as f64, None);
        }
        let help = "Number of requests in flight.";
        let mut family =
            page.family("apiserver_current_inflight_requests", MetricType::Gauge, help);
        for (kind, n) in [("readOnly", in_flight.0), ("mutating", in_flight.1)] {
            family.sample(&[("request_kind", kind)], n as f64, None);
        }
        let help = "Number of open TLS connections.";
        page.add_unlabeled(
            "kactor_gateway_connections",
            MetricType::Gauge,
            help,
            connections as f64,
        );
        render_process(page);
    }

    fn render_requests(&self, page: &mut MetricsPage) {
        let requests = self.requests.lock();
        let help = "Requests by verb, resource and code.";
        let mut family = page.family("apiserver_request_total", MetricType::Counter, help);
        for (labels, series) in &*requests {
            for (code, n) in &series.by_code {
                let code = code.to_string();
                let mut pairs = vec![("code", code.as_str())];
                pairs.extend_from_slice(&labels.pairs());
                family.sample(&pairs, *n as f64, None);
            }
        }
        let help = "Response latency in seconds, excluding long-running requests.";
        let mut family = page.histogram_family("apiserver_request_duration_seconds", help);
        for (labels, series) in &*requests {
            if let Some(durations) = &series.durations {
                family.series(&labels.pairs(), durations);
            }
        }
        let help = "Response latency in seconds of requests for resources, including webhooks.";
        let mut family = page.histogram_family("apiserver_request_sli_duration_seconds", help);
        for (labels, series) in requests.iter().filter(|(it, _)| !it.resource.is_empty()) {
            if let Some(durations) = &series.sli_durations {
                family.series(&labels.pairs(), durations);
            }
        }
        let help = "Requests that were rejected because of overload (429) or that timed out (504).";
        let mut family =
            page.family("apiserver_request_terminations_total", MetricType::Counter, help);
        for code in TERMINATION_CODES {
            // Evictions are excluded, because their 429 comes from a PodDisruptionBudget.
            let series = requests.iter().filter(|(it, _)| it.subresource != "eviction");
            let n: u64 = series.filter_map(|(_, it)| it.by_code.get(&code)).sum();
            family.sample(
                &[("code", &code.to_string()), ("component", "apiserver")],
                n as f64,
                None,
            );
        }
    }
}

/// Kernel ticks per second in `/proc/self/stat`: 100 on every architecture that Linux currently supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// Parses `/proc/self/status`, whose unit does not depend on the page size.
fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|it| it.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

fn render_process(page: &mut MetricsPage) {
    let mut gauge = |name: &str, kind: MetricType, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            page.add_unlabeled(name, kind, help, value);
        }
    };
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command name, in parentheses, may contain spaces; the numeric fields follow it.
    let fields: Vec<u64> = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .map(|it| it.parse().unwrap_or(0))
        .collect();
    let field = |index: usize| fields.get(index).copied();
    let cpu =
        field(11).zip(field(12)).map(|(user, system)| (user + system) as f64 / TICKS_PER_SECOND);
    gauge("process_cpu_seconds_total", MetricType::Counter, "CPU time of this process.", cpu);
    gauge(
        "process_virtual_memory_bytes",
        MetricType::Gauge,
        "Virtual memory size in bytes.",
        field(20).map(|it| it as f64),
    );
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident = resident_bytes(&status).map(|it| it as f64);
    gauge("process_resident_memory_bytes", MetricType::Gauge, "Resident memory.", resident);
    let open = std::fs::read_dir("/proc/self/fd").map(|it| it.count() as f64).ok();
    gauge("process_open_fds", MetricType::Gauge, "Open file descriptors.", open);
    let boot_time = std::fs::read_to_string("/proc/stat").ok().and_then(|it| {
        it.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse::<f64>().ok())
    });
    let started = boot_time
        .zip(field(19))
        .map(|(boot_time, ticks)| boot_time + ticks as f64 / TICKS_PER_SECOND);
    gauge(
        "process_start_time_seconds",
        MetricType::Gauge,
        "Start time of the process, in seconds since the Unix epoch.",
        started,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_requests_by_code_with_cumulative_buckets() {
        let metrics = RequestMetrics::default();
        let labels = RequestLabels {
            verb: "LIST",
            version: "v1",
            resource: "pods",
            scope: "namespace",
            ..RequestLabels::other("")
        };
        metrics.record_request(&labels, 200, Some(Duration::from_millis(7)));
        metrics.record_request(&labels, 200, Some(Duration::from_secs(90)));
        metrics.record_request(&labels, 404, None);
        let mut page = MetricsPage::default();
        metrics.render((3, 0), 2, &mut page);
        let text = page.into_text();
        let has = |line: &str| assert!(text.lines().any(|it| it == line), "{line}\nnot in\n{text}");
        let common = r#"component="apiserver",dry_run="",group="",resource="pods",scope="namespace",subresource="",verb="LIST",version="v1""#;
        has(&format!("apiserver_request_total{{code=\"200\",{common}}} 2"));
        has(&format!("apiserver_request_total{{code=\"404\",{common}}} 1"));
        has(&format!("apiserver_request_duration_seconds_bucket{{{common},le=\"0.005\"}} 0"));
        has(&format!("apiserver_request_duration_seconds_bucket{{{common},le=\"0.01\"}} 1"));
        has(&format!("apiserver_request_duration_seconds_bucket{{{common},le=\"+Inf\"}} 2"));
        has("apiserver_current_inflight_requests{request_kind=\"readOnly\"} 3");
        assert!(text.contains("process_resident_memory_bytes "));
    }

    #[test]
    fn full_label_map_falls_back_to_verb() {
        let metrics = RequestMetrics::default();
        let labels_for = |n: usize| {
            let resource: &'static str = Box::leak(format!("r{n}").into_boxed_str());
            RequestLabels { resource, ..RequestLabels::other("LIST") }
        };
        for n in 0..LABELS_LEN_MAX + 10 {
            metrics.record_request(&labels_for(n), 200, None);
            metrics.stream_started(&labels_for(n));
        }
        metrics.stream_ended(&labels_for(LABELS_LEN_MAX));
        metrics.record_request(&labels_for(0), 200, None);
        let requests = metrics.requests.lock();
        assert_eq!(requests.len(), LABELS_LEN_MAX + 1);
        assert_eq!(requests[&labels_for(0)].by_code[&200], 2);
        assert_eq!(requests[&RequestLabels::other("LIST")].by_code[&200], 10);
        assert_eq!(metrics.long_running.lock()[&RequestLabels::other("LIST")], 9);
    }

    #[test]
    fn parses_resident_memory() {
        assert_eq!(resident_bytes("VmHWM:\t 128 kB\nVmRSS:\t  64 kB\n"), Some(65_536));
        assert_eq!(resident_bytes(""), None);
    }
}
