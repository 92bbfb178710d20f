//! Counts the volumes of a node's pods, and times their mounts and unmounts, for the kubelet's `/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_drivers::interned::Interned;
use kactor_json::SmolStr;
use kactor_metrics::{Histogram, MetricType, MetricsPage};
use parking_lot::{Mutex, MutexGuard};

/// In seconds, as in the kubelet.
const BUCKETS: &[f64] =
    &[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];
/// Beyond this many series, new ones omit the `:DRIVER` suffix of the plugin name. The limit is needed because a pod
/// can name any CSI driver.
const DRIVER_SERIES_MAX: usize = 64;

#[derive(Default)]
pub struct VolumeMetrics(Mutex<VolumeCounters>);

struct VolumeCounters {
    /// By pod UID: the plugin of each volume, and whether the volumes are mounted.
    pods: BTreeMap<Box<str>, (Interned<Vec<String>>, bool)>,
    series: Vec<OperationSeries>,
}

impl Default for VolumeCounters {
    fn default() -> Self {
        // Allocated during a rollout, the list of each hollow node would keep an almost empty page resident.
        Self { pods: BTreeMap::new(), series: Vec::with_capacity(2) }
    }
}

struct OperationSeries {
    operation: &'static str,
    plugin: SmolStr,
    successes: Histogram,
    failures: Histogram,
}

impl VolumeMetrics {
    fn lock(&self) -> MutexGuard<'_, VolumeCounters> {
        self.0.lock()
    }

    /// Sets the plugin of each volume that the pod needs. They are counted until an unmount succeeds.
    pub fn set_desired(&self, pod_uid: &str, plugins: Vec<String>) {
        if !plugins.is_empty() {
            self.lock().pods.insert(pod_uid.into(), (Interned::new(plugins), false));
        }
    }

    /// Records an attempt to mount the pod's volumes. An error holds the plugin that failed, if that is known.
    pub fn record_mount(&self, pod_uid: &str, elapsed: Duration, result: Result<(), Option<&str>>) {
        let VolumeCounters { pods, series } = &mut *self.lock();
        let Some((plugins, is_mounted)) = pods.get_mut(pod_uid) else { return };
        *is_mounted = result.is_ok();
        let mut record = |it: &str| observe(series, "volume_mount", it, elapsed, result.is_ok());
        match result {
            Err(Some(plugin)) => record(plugin),
            _ => plugins.iter().for_each(|it| record(it)),
        }
    }

    pub fn record_unmount(&self, pod_uid: &str, elapsed: Duration, is_ok: bool) {
        let VolumeCounters { pods, series } = &mut *self.lock();
        let Some((plugins, is_mounted)) = pods.get(pod_uid) else { return };
        if *is_mounted || !is_ok {
            plugins.iter().for_each(|it| observe(series, "volume_unmount", it, elapsed, is_ok));
        }
        if is_ok {
            pods.remove(pod_uid);
        }
        if pods.is_empty() {
            pods.clear(); // Frees the B-tree's last node.
        }
    }

    pub(crate) fn render(&self, page: &mut MetricsPage) {
        let VolumeCounters { pods, series } = &*self.lock();
        let mut counts = BTreeMap::<_, u32>::new();
        for (plugins, is_mounted) in pods.values() {
            for plugin in plugins.iter() {
                *counts.entry((plugin, "desired_state_of_world")).or_default() += 1;
                *counts.entry((plugin, "actual_state_of_world")).or_default() +=
                    u32::from(*is_mounted);
            }
        }
        let help = "Number of volumes that pods need (desired) and that are mounted (actual).";
        let mut family = page.family("volume_manager_total_volumes", MetricType::Gauge, help);
        for ((plugin, state), n) in &counts {
            family.sample(&[("plugin_name", plugin), ("state", state)], f64::from(*n), None);
        }
        let help = "Time to mount or unmount a pod's volumes, recorded for each volume.";
        let mut family = page.histogram_family("storage_operation_duration_seconds", help);
        for it in series {
            for (status, durations) in [("success", &it.successes), ("fail-unknown", &it.failures)]
            {
                let labels = [
                    ("migrated", "false"),
                    ("operation_name", it.operation),
                    ("status", status),
                    ("volume_plugin", &it.plugin),
                ];
                family.series(&labels, durations);
            }
        }
        // Kubernetes deprecated this counter, but the kubelet dashboard of kube-prometheus queries it.
        let help = "Number of failed mounts and unmounts.";
        let mut family = page.family("storage_operation_errors_total", MetricType::Counter, help);
        for it in series {
            let labels = [("operation_name", it.operation), ("volume_plugin", &it.plugin)];
            family.sample(&labels, it.failures.count() as f64, None);
        }
    }
}

fn observe(
    series: &mut Vec<OperationSeries>,
    operation: &'static str,
    plugin: &str,
    elapsed: Duration,
    is_ok: bool,
) {
    let position = series.iter().position(|it| it.operation == operation && it.plugin == plugin);
    let index = position.unwrap_or(series.len());
    if position.is_none() {
        if index >= DRIVER_SERIES_MAX
            && let Some((plugin, _driver)) = plugin.split_once(':')
        {
            return observe(series, operation, plugin, elapsed, is_ok);
        }
        let (successes, failures) = (Histogram::new(BUCKETS), Histogram::new(BUCKETS));
        series.push(OperationSeries { operation, plugin: plugin.into(), successes, failures });
    }
    let OperationSeries { successes, failures, .. } = &mut series[index];
    let durations = if is_ok { successes } else { failures };
    durations.observe(elapsed.as_secs_f64());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_up_csi_drivers_add_a_bounded_number_of_series() {
        let metrics = VolumeMetrics::default();
        let plugins = (0..DRIVER_SERIES_MAX + 10).map(|it| format!("kubernetes.io/csi:{it}"));
        metrics.set_desired("u", plugins.collect());
        metrics.record_mount("u", Duration::ZERO, Err(None));
        let counters = metrics.lock();
        assert_eq!(counters.series.len(), DRIVER_SERIES_MAX + 1);
        let overflow = &counters.series[DRIVER_SERIES_MAX];
        assert_eq!((&*overflow.plugin, overflow.failures.count()), ("kubernetes.io/csi", 10));
    }
}
