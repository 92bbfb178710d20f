//! Measures how long pods take to start and counts evictions, for the kubelet's `/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_metrics::{Histogram, MetricType, MetricsPage};
use parking_lot::Mutex;

use crate::runtime_metrics::RuntimeMetrics;
use crate::volume_metrics::VolumeMetrics;

/// In seconds.
const START_BUCKETS: &[f64] =
    &[0.5, 1.0, 2.0, 3.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0];

/// Why a pod is evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictionSignal {
    Memory,
    Storage,
    Inodes,
    Pids,
    /// The pod exceeded one of its own ephemeral storage limits.
    PodStorageLimit,
}

/// The kubelet's name of each signal.
const SIGNAL_NAMES: [(EvictionSignal, &str); 5] = [
    (EvictionSignal::Memory, "memory.available"),
    (EvictionSignal::Storage, "nodefs.available"),
    (EvictionSignal::Inodes, "nodefs.inodesFree"),
    (EvictionSignal::Pids, "pid.available"),
    (EvictionSignal::PodStorageLimit, "ephemeralpodfs.limit"),
];

/// Written by the pod actors and read by the kubelet API.
pub struct PodMetrics {
    start_durations: Mutex<Histogram>,
    evictions: Mutex<BTreeMap<EvictionSignal, u64>>,
    pub runtime: RuntimeMetrics,
    pub volumes: VolumeMetrics,
}

impl Default for PodMetrics {
    fn default() -> Self {
        let start_durations = Mutex::new(Histogram::new(START_BUCKETS));
        Self {
            start_durations,
            evictions: Mutex::default(),
            runtime: RuntimeMetrics::default(),
            volumes: VolumeMetrics::default(),
        }
    }
}

impl PodMetrics {
    pub fn record_start(&self, elapsed: Duration) {
        self.start_durations.lock().observe(elapsed.as_secs_f64());
    }

    pub fn record_eviction(&self, signal: EvictionSignal) {
        *self.evictions.lock().entry(signal).or_default() += 1;
    }

    /// Renders the Prometheus text format. Eviction counters are exported even at zero, or else PromQL's `rate` would
    /// miss the first eviction.
    pub fn render(&self) -> String {
        let mut page = MetricsPage::default();
        let help =
            "Time from when the node first sees a pod until all its containers have started.";
        page.histogram_family("kubelet_pod_start_duration_seconds", help)
            .series(&[], &self.start_durations.lock());
        let help = "Number of pods that this node has evicted, by eviction signal.";
        let mut family = page.family("kubelet_evictions", MetricType::Counter, help);
        for (signal, name) in SIGNAL_NAMES {
            let n = self.evictions.lock().get(&signal).copied().unwrap_or_default();
            family.sample(&[("eviction_signal", name)], n as f64, None);
        }
        self.runtime.render(&mut page);
        self.volumes.render(&mut page);
        page.into_text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_evictions_by_signal_from_zero() {
        let metrics = PodMetrics::default();
        metrics.record_eviction(EvictionSignal::Storage);
        let text = metrics.render();
        assert!(text.contains("kubelet_evictions{eviction_signal=\"nodefs.available\"} 1\n"));
        assert!(text.contains("kubelet_evictions{eviction_signal=\"memory.available\"} 0\n"));
    }
}
