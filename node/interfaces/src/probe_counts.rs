//! Counts each container's successful and failed probes, for the kubelet's `/metrics/probes`.
//!
//! As upstream, counts are per container across restarts, and are dropped with the pod.

use std::collections::BTreeMap;

use kactor_drivers::spec::{ContainerId, SandboxId};
use kactor_pod::probes::{ProbeKind, ProbeOutcome};
use parking_lot::Mutex;

/// Maximum number of series per node. Further containers are not counted until others are gone.
const SERIES_MAX: usize = 4096;

/// Identifies a series by pod, container name and probe kind.
type SeriesKey = (SandboxId, String, ProbeKind);

/// Written by the pod actors and read by the kubelet API.
#[derive(Default)]
pub struct ProbeCounts {
    series: Mutex<BTreeMap<SeriesKey, ProbeCount>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeCount {
    pub successful: u64,
    pub failed: u64,
}

impl ProbeCounts {
    pub fn count(&self, id: &ContainerId, kind: ProbeKind, outcome: &ProbeOutcome) {
        let key = (id.sandbox.clone(), id.name.clone(), kind);
        let mut series = self.series.lock();
        if series.len() >= SERIES_MAX && !series.contains_key(&key) {
            return;
        }
        let count = series.entry(key).or_default();
        match outcome {
            ProbeOutcome::Success | ProbeOutcome::Warning(_) => count.successful += 1,
            ProbeOutcome::Failure(_) => count.failed += 1,
        }
    }

    pub fn remove_pod(&self, uid: &str) {
        let mut series = self.series.lock();
        series.retain(|(pod, _, _), _| pod.0 != uid);
    }

    /// Returns the counts of the pods for which `exists` is true, and drops all others.
    pub fn snapshot(
        &self,
        exists: impl Fn(&SandboxId) -> bool,
    ) -> Vec<(SandboxId, String, ProbeKind, ProbeCount)> {
        let mut series = self.series.lock();
        series.retain(|(pod, _, _), _| exists(pod));
        series
            .iter()
            .map(|((pod, name, kind), it)| (pod.clone(), name.clone(), *kind, *it))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_across_restarts_and_drops_with_pod() {
        let counts = ProbeCounts::default();
        let id = |pod: &str, attempt| ContainerId {
            sandbox: SandboxId(pod.to_owned()),
            name: "web".to_owned(),
            attempt,
        };
        counts.count(&id("a", 0), ProbeKind::Liveness, &ProbeOutcome::Success);
        counts.count(&id("a", 1), ProbeKind::Liveness, &ProbeOutcome::Failure("no".to_owned()));
        counts.count(&id("b", 0), ProbeKind::Readiness, &ProbeOutcome::Success);
        let series = counts.snapshot(|_| true);
        assert_eq!(series.len(), 2);
        assert_eq!(series[0].3, ProbeCount { successful: 1, failed: 1 });
        assert_eq!(counts.snapshot(|pod| pod.0 == "b").len(), 1);
        assert_eq!(counts.snapshot(|_| true).len(), 1, "the other pod's series was dropped");
    }
}
