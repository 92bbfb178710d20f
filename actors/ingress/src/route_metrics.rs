//! Metrics for each route. Labels come from the configuration and never from a request, so their number is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_metrics::{Histogram, MetricType, MetricsPage};
use parking_lot::Mutex;

use crate::route_table::Route;

const DURATION_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A backend can send hundreds of status codes. Beyond this many, a new one counts as the first code of its class.
const CODES_PER_ROUTE_MAX: usize = 24;
/// The proxy's parent process accepts 64 MiB, and replaces a proxy that sends more.
const PAGE_BYTES_MAX: usize = 48 << 20;

/// All labels are empty for requests that match no route.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct RouteLabels {
    pub route: String,
    host: String,
    path: String,
}

impl RouteLabels {
    pub fn new(route: &Route) -> Self {
        let path = Some(route.path.as_str()).filter(|it| !it.is_empty()).unwrap_or("/");
        Self { route: route.source.clone(), host: route.host.to_string(), path: path.to_owned() }
    }

    fn pairs(&self) -> [(&str, &str); 3] {
        [("route", &self.route), ("host", &self.host), ("path", &self.path)]
    }
}

#[derive(Clone)]
struct Counts {
    by_status: BTreeMap<u16, u64>,
    durations: Histogram,
    response_bytes: u64,
}

pub(crate) struct RouteMetrics {
    pub labels: RouteLabels,
    counts: Mutex<Counts>,
}

impl RouteMetrics {
    pub fn new(labels: &RouteLabels) -> Arc<Self> {
        let durations = Histogram::new(DURATION_BUCKETS);
        let counts = Counts { by_status: BTreeMap::new(), durations, response_bytes: 0 };
        Arc::new(Self { labels: labels.clone(), counts: Mutex::new(counts) })
    }

    pub fn observe(&self, status: u16, duration: Duration, response_bytes: u64) {
        let mut counts = self.counts.lock();
        let has_room =
            counts.by_status.len() < CODES_PER_ROUTE_MAX || counts.by_status.contains_key(&status);
        let status = if has_room { status } else { status / 100 * 100 };
        *counts.by_status.entry(status).or_default() += 1;
        counts.durations.observe(duration.as_secs_f64());
        counts.response_bytes += response_bytes;
    }

    pub fn n_successes(&self) -> u64 {
        self.counts.lock().by_status.range(200..300).map(|it| it.1).sum()
    }
}

/// An upper bound for a route's lines, after they have been escaped for the page and then for JSON.
fn page_bytes(labels: &[(&str, &str)], counts: &Counts) -> usize {
    let escaped = |it: u8| if it < b' ' || it == b'"' || it == b'\\' { 6 } else { 1 };
    let label_bytes: usize = labels.iter().flat_map(|it| it.1.bytes()).map(escaped).sum();
    (counts.by_status.len() + DURATION_BUCKETS.len() + 4) * (label_bytes + 128)
}

/// Routes without requests are left out, and so are the largest ones if the page would be too large.
pub(crate) fn render(routes: &[Arc<RouteMetrics>]) -> String {
    let routes = routes.iter().map(|it| (it.labels.pairs(), it.counts.lock().clone()));
    let mut routes: Vec<_> = routes.filter(|(_, counts)| !counts.by_status.is_empty()).collect();
    let mut n_bytes: usize = routes.iter().map(|it| page_bytes(&it.0, &it.1)).sum();
    if n_bytes > PAGE_BYTES_MAX {
        routes.sort_by_cached_key(|it| page_bytes(&it.0, &it.1));
        let n_routes = routes.len();
        while n_bytes > PAGE_BYTES_MAX
            && let Some((labels, counts)) = routes.pop()
        {
            n_bytes -= page_bytes(&labels, &counts);
        }
        let n_left_out = n_routes - routes.len();
        tracing::warn!(
            n_left_out,
            "the ingress metrics are too large; leaving out the routes with the longest labels"
        );
    }
    let mut page = MetricsPage::default();
    let help = "Requests by route and status code.";
    let mut family = page.family("kactor_ingress_requests_total", MetricType::Counter, help);
    for (labels, counts) in &routes {
        for (status, count) in &counts.by_status {
            let code = status.to_string();
            family.sample(&[&labels[..], &[("code", &code)]].concat(), *count as f64, None);
        }
    }
    let help = "Bytes of response bodies by route.";
    let mut family = page.family("kactor_ingress_response_bytes_total", MetricType::Counter, help);
    for (labels, counts) in &routes {
        family.sample(labels, counts.response_bytes as f64, None);
    }
    let help = "Time from a request's headers to the end of its response.";
    let mut family = page.histogram_family("kactor_ingress_request_duration_seconds", help);
    for (labels, counts) in &routes {
        family.series(labels, &counts.durations);
    }
    page.into_text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_with_long_labels_do_not_displace_others() {
        let routes = ["\\".repeat(1 << 20), "/short".to_owned()].map(|path| {
            let metrics = RouteMetrics::new(&RouteLabels { path, ..Default::default() });
            metrics.observe(200, Duration::ZERO, 0);
            metrics
        });
        let page = render(&routes);
        assert!(page.contains("/short") && page.len() < 1 << 20);
    }
}
