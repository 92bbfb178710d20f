//! Zone metrics, with the names of Kubernetes' node lifecycle controller.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::reflector::{ChangeBatch, SharedCache};
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange};
use kactor_metrics::{MetricType, MetricsPage};
use kactor_runtime::report;
use parking_lot::Mutex;

use crate::node_taints;
use crate::node_zones::{ZoneHealth, zone_of, zones};

type GaugeFn = fn(&ZoneHealth) -> f64;

const FAMILIES: &[(&str, &str, GaugeFn)] = &[
    ("node_collector_zone_health", "Percentage of ready nodes in the zone.", |it| {
        100.0 * (it.n_nodes - it.n_unhealthy) as f64 / it.n_nodes as f64
    }),
    ("node_collector_zone_size", "Number of nodes in the zone.", |it| it.n_nodes as f64),
    ("node_collector_unhealthy_nodes_in_zone", "Number of not-ready nodes in the zone.", |it| {
        it.n_unhealthy as f64
    }),
];
const EVICTIONS: &str = "node_collector_evictions_total";

/// Node lifecycle metrics. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct NodeLifecycleMetrics {
    /// The number of nodes that got an eviction taint, by zone.
    evictions: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl NodeLifecycleMetrics {
    /// Counts evictions until the host stops. Evictions during a resync are not counted.
    pub async fn count_evictions(self, cache: SharedCache) {
        let changes = cache.subscribe_to(Watches::Only(&[watches::NODES]));
        report::waits_for("a change to a Node");
        loop {
            if let ChangeBatch::Changes(batch) = changes.next().await {
                self.record_changes(&batch);
                report::success();
            }
        }
    }

    fn record_changes(&self, changes: &[ObjectChange]) {
        for change in changes {
            let (Some(Object::Node(before)), Some(Object::Node(after))) =
                (&change.before, &change.after)
            else {
                continue;
            };
            if !node_taints::has_eviction_taint(before) && node_taints::has_eviction_taint(after) {
                let mut evictions = self.evictions.lock();
                *evictions.entry(zone_of(after)).or_default() += 1;
            }
        }
    }

    /// Renders the Prometheus text format, with one sample per zone.
    pub fn render(&self, cache: &ClusterCache) -> String {
        let (mut page, mut zones) = (MetricsPage::default(), zones(cache));
        zones.retain(|_, it| it.n_nodes > 0);
        for (name, help, read) in FAMILIES {
            let mut family = page.family(name, MetricType::Gauge, help);
            for (zone, it) in &zones {
                family.sample(&[("zone", zone.as_str())], read(it), None);
            }
        }
        let help = "Number of nodes in the zone that were tainted for eviction.";
        let mut family = page.family(EVICTIONS, MetricType::Counter, help);
        let evictions = self.evictions.lock();
        for zone in zones.keys() {
            let n = evictions.get(zone).copied().unwrap_or_default();
            family.sample(&[("zone", zone.as_str())], n as f64, None);
        }
        page.into_text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_cache::fixture;

    #[test]
    fn renders_zone_health_and_evictions() {
        let metrics = NodeLifecycleMetrics::default();
        assert_eq!(metrics.render(&ClusterCache::default()), "");
        let mut fixture = fixture::parse(
            "node/a ready=True\nnode/b ready=True\nnode/c ready=True\nnode/d ready=False",
        );
        let tainted = "node/d ready=False taint=node.kubernetes.io/not-ready:NoExecute";
        metrics.record_changes(&[fixture.apply_line(tainted)]);
        let swapped = "node/d ready=Unknown taint=node.kubernetes.io/unreachable:NoExecute";
        metrics.record_changes(&[fixture.apply_line(swapped)]);
        let text = metrics.render(fixture.cache());
        let samples: Vec<&str> = text.lines().filter(|it| !it.starts_with('#')).collect();
        let expected = [
            r#"node_collector_zone_health{zone=""} 75"#,
            r#"node_collector_zone_size{zone=""} 4"#,
            r#"node_collector_unhealthy_nodes_in_zone{zone=""} 1"#,
            r#"node_collector_evictions_total{zone=""} 1"#,
        ];
        assert_eq!(samples, expected);
    }
}
