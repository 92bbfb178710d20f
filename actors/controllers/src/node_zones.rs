//! Zone health, and the resulting node eviction rate of each zone.
//!
//! Follows Kubernetes' pkg/controller/nodelifecycle. When many nodes of a zone fail at once, a network partition is the
//! more likely cause, and evicted pods would keep running next to their replacements.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_cache::{ClusterCache, Node};

/// The time between two evictions in a zone (kube-controller-manager's `--node-eviction-rate=0.1`).
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two evictions in a large, partially disrupted zone (`--secondary-node-eviction-rate=0.01`).
const SECONDARY_EVICTION_INTERVAL: Duration = Duration::from_secs(100);
/// A zone with more nodes is large (`--large-cluster-size-threshold`).
const SMALL_ZONE_MAX: usize = 50;
/// The share of unhealthy nodes at which a zone is partially disrupted (`--unhealthy-zone-threshold=0.55`).
const UNHEALTHY_PERCENT: usize = 55;
/// Up to this many unhealthy nodes never cause a partial disruption.
const UNHEALTHY_TOLERATED_MAX: usize = 2;
const EXCLUDE_DISRUPTION_LABEL: &str = "node.kubernetes.io/exclude-disruption";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneState {
    Normal,
    PartialDisruption,
    FullDisruption,
}

/// The node counts of a zone, without excluded nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ZoneHealth {
    pub n_nodes: usize,
    pub n_unhealthy: usize,
}

impl ZoneHealth {
    pub fn state(self) -> ZoneState {
        let Self { n_nodes, n_unhealthy } = self;
        if n_nodes > 0 && n_unhealthy == n_nodes {
            ZoneState::FullDisruption
        } else if n_unhealthy > UNHEALTHY_TOLERATED_MAX
            && n_unhealthy * 100 >= n_nodes * UNHEALTHY_PERCENT
        {
            ZoneState::PartialDisruption
        } else {
            ZoneState::Normal
        }
    }

    /// The time between two evictions if some other zone is healthy; `None` stops eviction.
    fn eviction_interval(self) -> Option<Duration> {
        match self.state() {
            ZoneState::Normal | ZoneState::FullDisruption => Some(EVICTION_INTERVAL),
            ZoneState::PartialDisruption if self.n_nodes > SMALL_ZONE_MAX => {
                Some(SECONDARY_EVICTION_INTERVAL)
            }
            ZoneState::PartialDisruption => None,
        }
    }
}

/// All zones by name. A zone with only excluded nodes is present with zero counts.
pub fn zones(cache: &ClusterCache) -> BTreeMap<String, ZoneHealth> {
    let mut zones: BTreeMap<String, ZoneHealth> = BTreeMap::new();
    for node in cache.nodes().iter() {
        let zone = zones.entry(zone_of(node)).or_default();
        if !node.meta.labels.contains_key(EXCLUDE_DISRUPTION_LABEL) {
            zone.n_nodes += 1;
            zone.n_unhealthy += usize::from(!node.ready().is_some_and(|it| it.is_true()));
        }
    }
    zones
}

/// The node's region and zone in the format of Kubernetes' metrics; empty if it has neither.
pub fn zone_of(node: &Node) -> String {
    let label = |name: &str| node.meta.labels.get(name).map_or("", String::as_str);
    match (label("topology.kubernetes.io/region"), label("topology.kubernetes.io/zone")) {
        ("", "") => String::new(),
        (region, zone) => format!("{region}:\0:{zone}"),
    }
}

/// Whether no counted node is ready, which suggests that the control plane is partitioned.
pub fn is_fully_disrupted(zones: &BTreeMap<String, ZoneHealth>) -> bool {
    let mut counted = zones.values().filter(|it| it.n_nodes > 0).peekable();
    counted.peek().is_some() && counted.all(|it| it.state() == ZoneState::FullDisruption)
}

/// The time between two evictions in each zone; `None` stops eviction there.
pub fn eviction_intervals(
    zones: &BTreeMap<String, ZoneHealth>,
) -> BTreeMap<String, Option<Duration>> {
    let is_stopped = is_fully_disrupted(zones);
    let interval = |it: &ZoneHealth| if is_stopped { None } else { it.eviction_interval() };
    zones.iter().map(|(name, zone)| (name.clone(), interval(zone))).collect()
}

#[cfg(test)]
mod tests {
    use super::ZoneState::{FullDisruption, Normal, PartialDisruption};
    use super::*;
    use kactor_cache::fixture;

    #[test]
    fn state_and_rate_depend_on_unhealthy_nodes() {
        let cases = [
            // (nodes, unhealthy nodes, state, seconds between evictions)
            (0, 0, Normal, Some(10)),
            (1, 0, Normal, Some(10)),
            (1, 1, FullDisruption, Some(10)),
            (2, 1, Normal, Some(10)),
            (3, 1, Normal, Some(10)),
            (3, 2, Normal, Some(10)),
            (3, 3, FullDisruption, Some(10)),
            (5, 3, PartialDisruption, None),
            (20, 10, Normal, Some(10)),
            (20, 11, PartialDisruption, None),
            (50, 49, PartialDisruption, None),
            (51, 28, Normal, Some(10)),
            (51, 29, PartialDisruption, Some(100)),
            (51, 51, FullDisruption, Some(10)),
        ];
        for (n_nodes, n_unhealthy, state, seconds) in cases {
            let zone = ZoneHealth { n_nodes, n_unhealthy };
            assert_eq!(zone.state(), state, "{zone:?}");
            assert_eq!(zone.eviction_interval(), seconds.map(Duration::from_secs), "{zone:?}");
        }
    }

    #[test]
    fn counts_nodes_by_region_and_zone() {
        let fixture = fixture::parse(
            "
node/a ready=True
node/b
node/c ready=Unknown zone=one label=topology.kubernetes.io/region:eu
node/d ready=False   zone=one
node/e ready=True    zone=one label=node.kubernetes.io/exclude-disruption:
",
        );
        let counted: Vec<_> = zones(fixture.cache())
            .into_iter()
            .map(|(name, it)| (name, it.n_nodes, it.n_unhealthy))
            .collect();
        let expected = [("", 2, 1), (":\0:one", 1, 1), ("eu:\0:one", 1, 1)];
        assert_eq!(
            counted,
            expected.map(|(name, n_nodes, n_unhealthy)| (name.to_owned(), n_nodes, n_unhealthy))
        );
    }

    #[test]
    fn stops_eviction_only_when_all_zones_are_disrupted() {
        let rates = |cluster: &str| {
            let zones = zones(fixture::parse(cluster).cache());
            (
                is_fully_disrupted(&zones),
                eviction_intervals(&zones).into_values().collect::<Vec<_>>(),
            )
        };
        let (one, two) = ("node/a ready=False zone=one\n", "node/b ready=Unknown zone=two\n");
        assert_eq!(rates(&format!("{one}{two}")), (true, vec![None, None]));
        let healthy = "node/c ready=True zone=two\n";
        assert_eq!(
            rates(&format!("{one}{two}{healthy}")),
            (false, vec![Some(EVICTION_INTERVAL), Some(EVICTION_INTERVAL)])
        );
        let excluded = "node/d ready=False label=node.kubernetes.io/exclude-disruption:\n";
        assert_eq!(
            rates(excluded),
            (false, vec![Some(EVICTION_INTERVAL)]),
            "all nodes are excluded"
        );
        assert_eq!(rates(&format!("{excluded}{one}")), (true, vec![None, None]));
    }
}
