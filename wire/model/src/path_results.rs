//! The value of the Node annotation `kactor.dev/path-results`: the hosts for which a host's probes have a result.
//!
//! The result may be that no path works, which the Node's condition `HostNetworkProblem` then says. Hosts are named by
//! ranges of their IPv4 pod addresses, so the value stays short in a large cluster.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Keeps the annotation below 10 KiB.
const RANGES_MAX: usize = 128;

/// The first and the last address.
pub type AddressRange = [Ipv4Addr; 2];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathResults {
    /// Sorted, without overlaps.
    tested: Vec<AddressRange>,
    /// The pods of other Nodes on the same machine, which need no path.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    local: Vec<AddressRange>,
}

impl PathResults {
    pub fn new(tested: Vec<AddressRange>, local: Vec<AddressRange>) -> Self {
        Self { tested: merge(tested), local: merge(local) }
    }

    /// A missing or invalid annotation has no results.
    pub fn parse(annotation: Option<&str>) -> Self {
        let parsed = annotation.and_then(|it| serde_json::from_str::<Self>(it).ok());
        parsed.map(|it| Self::new(it.tested, it.local)).unwrap_or_default()
    }

    /// Returns `None` if there are no results.
    pub fn to_annotation(&self) -> Option<String> {
        serde_json::to_string(self).ok().filter(|_| *self != Self::default())
    }

    pub fn is_tested(&self, pod_address: Ipv4Addr) -> bool {
        self.tested.iter().any(|[first, last]| (first..=last).contains(&&pod_address))
    }

    pub fn is_local(&self, pod_address: Ipv4Addr) -> bool {
        self.local.iter().any(|[first, last]| (first..=last).contains(&&pod_address))
    }

    /// Returns those of `sorted` that are not tested, without visiting the others.
    pub(crate) fn untested<'a, T>(
        &self,
        sorted: &'a [T],
        pod_address: impl Fn(&T) -> Option<Ipv4Addr>,
    ) -> impl Iterator<Item = &'a T> {
        let mut gaps = Vec::new();
        let mut rest = sorted;
        for &[first, last] in &self.tested {
            gaps.push(&rest[..rest.partition_point(|it| pod_address(it) < Some(first))]);
            rest = &rest[rest.partition_point(|it| pod_address(it) <= Some(last))..];
        }
        gaps.into_iter().flatten().chain(rest)
    }
}

/// Joins adjacent ranges. The last range that fits also covers all that follow it.
fn merge(mut ranges: Vec<AddressRange>) -> Vec<AddressRange> {
    ranges.retain(|[first, last]| first <= last);
    ranges.sort_unstable();
    let mut merged: Vec<AddressRange> = Vec::new();
    for [first, last] in ranges {
        let is_full = merged.len() == RANGES_MAX;
        match merged.last_mut() {
            Some([_, end]) if is_full || first.to_bits() <= end.to_bits().saturating_add(1) => {
                *end = last.max(*end);
            }
            _ => merged.push([first, last]),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(index: u32) -> AddressRange {
        [0, 255].map(|it| Ipv4Addr::from_bits(0x0a00_0000 + (index << 8) + it))
    }

    #[test]
    fn format_is_stable() {
        let golden = r#"{"tested":[["10.0.0.0","10.0.1.255"],["10.0.3.0","10.0.3.255"]],"local":[["10.0.2.0","10.0.2.255"]]}"#;
        let results = PathResults::new([3, 0, 1].map(network).to_vec(), vec![network(2)]);
        assert_eq!(results.to_annotation().as_deref(), Some(golden));
        assert_eq!(PathResults::parse(Some(golden)), results);
        for invalid in [None, Some("all"), Some(r#"{"tested":[["10.0.1.0","10.0.0.0"]]}"#)] {
            assert_eq!(PathResults::parse(invalid).to_annotation(), None);
        }
    }

    #[test]
    fn large_cluster_has_a_short_annotation_that_names_each_gap() {
        let all: Vec<Ipv4Addr> = (0..5000).map(|it| network(it)[0]).collect();
        let gaps = [0, 77, 4999];
        let tested = (0..5000).filter(|it| !gaps.contains(it)).map(network);
        let results = PathResults::new(tested.collect(), Vec::new());
        assert!(results.to_annotation().unwrap().len() < 100);
        let untested: Vec<_> = results.untested(&all, |it| Some(*it)).copied().collect();
        assert_eq!(untested, gaps.map(|it| network(it)[0]));
        let scattered: Vec<_> = (0..5000).map(|it| network(2 * it)).collect();
        let results = PathResults::new(scattered.clone(), scattered);
        assert!(results.to_annotation().unwrap().len() < 10 << 10);
    }
}
