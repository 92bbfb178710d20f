//! Usage of volumes: `kubelet_volume_stats_*` in `/metrics`, and a pod's `volume` field in `/stats/summary`.
//!
//! Names and labels follow kubernetes pkg/kubelet/metrics/collectors/volume_stats.go.

use std::collections::BTreeMap;

use kactor_interfaces::{PodDiskUsage, PodVolumeStats, VolumeStats};
use kactor_json::{Value, json};
use kactor_metrics::{MetricType, MetricsPage};
use kactor_protocol::Timestamp;

/// A volume statistic: its metric name, its help text, its field in the summary, and its getter.
type VolumeMetric = (&'static str, &'static str, &'static str, fn(&VolumeStats) -> Option<u64>);

const VOLUME_METRICS: [VolumeMetric; 6] = [
    (
        "kubelet_volume_stats_available_bytes",
        "Number of available bytes in the volume",
        "availableBytes",
        |it| Some(it.bytes?.available),
    ),
    (
        "kubelet_volume_stats_capacity_bytes",
        "Capacity in bytes of the volume",
        "capacityBytes",
        |it| Some(it.bytes?.total),
    ),
    ("kubelet_volume_stats_inodes", "Maximum number of inodes in the volume", "inodes", |it| {
        Some(it.inodes?.total)
    }),
    (
        "kubelet_volume_stats_inodes_free",
        "Number of free inodes in the volume",
        "inodesFree",
        |it| Some(it.inodes?.available),
    ),
    (
        "kubelet_volume_stats_inodes_used",
        "Number of used inodes in the volume",
        "inodesUsed",
        |it| Some(it.inodes?.used),
    ),
    ("kubelet_volume_stats_used_bytes", "Number of used bytes in the volume", "usedBytes", |it| {
        Some(it.bytes?.used)
    }),
];

/// Adds the measured volumes to those that CSI drivers and quotas report, whose values are more exact.
pub fn merge(
    mut reported: Vec<PodVolumeStats>,
    measured: Option<&PodDiskUsage>,
) -> Vec<PodVolumeStats> {
    for volume in measured.into_iter().flat_map(|it| &it.volumes) {
        if reported.iter().all(|it| it.name != volume.name) {
            reported.push(volume.clone());
        }
    }
    reported
}

/// Renders the metrics of (namespace, volume) pairs. Each PVC appears once, however many pods use it, because a
/// duplicate series fails the scrape.
pub fn render_metrics<'a>(volumes: impl Iterator<Item = (&'a str, PodVolumeStats)>) -> String {
    let claims: BTreeMap<(&str, String), VolumeStats> =
        volumes.filter_map(|(namespace, it)| Some(((namespace, it.claim?), it.usage))).collect();
    let mut page = MetricsPage::default();
    for (name, help, _, read) in VOLUME_METRICS {
        let mut family = page.family(name, MetricType::Gauge, help);
        for ((namespace, claim), usage) in &claims {
            if let Some(number) = read(usage) {
                let labels = [("namespace", *namespace), ("persistentvolumeclaim", claim.as_str())];
                family.sample(&labels, number as f64, None);
            }
        }
    }
    page.into_text()
}

/// `VolumeStats` of stats v1alpha1.
pub fn summary_json(namespace: &str, it: &PodVolumeStats) -> Value {
    let mut stats = json!({ "name": it.name, "time": Timestamp(it.usage.at_ms).to_string() });
    for (_, _, field, read) in VOLUME_METRICS {
        if let Some(number) = read(&it.usage) {
            stats[field] = json!(number);
        }
    }
    if let Some(claim) = &it.claim {
        stats["pvcRef"] = json!({ "name": claim, "namespace": namespace });
    }
    stats
}

#[cfg(test)]
mod tests {
    use kactor_interfaces::UsageCounts;

    use super::*;
    use crate::sample::fixture;

    fn volume(claim: Option<&str>) -> PodVolumeStats {
        let bytes = Some(UsageCounts { total: 100, used: 30, available: 65 });
        let usage = VolumeStats { at_ms: 2000, bytes, inodes: None };
        PodVolumeStats { name: "data".to_owned(), claim: claim.map(str::to_owned), usage }
    }

    #[test]
    fn reports_each_pvc_once() {
        let volumes = [volume(Some("db")), volume(Some("db")), volume(None)];
        let page = render_metrics(volumes.into_iter().map(|it| ("d", it)));
        let lines: Vec<&str> = page.lines().filter(|it| !it.starts_with('#')).collect();
        let expected = [("available", 65), ("capacity", 100), ("used", 30)].map(|(kind, n)| {
            format!(r#"kubelet_volume_stats_{kind}_bytes{{namespace="d",persistentvolumeclaim="db"}} {n}"#)
        });
        assert_eq!(lines, expected);
    }

    #[test]
    fn summary_lists_volumes_with_pvc_refs() {
        let mut sample = fixture::sample(1, 1);
        sample.pods[0].volumes = vec![volume(Some("db")), volume(None)];
        let stats_summary = crate::summary::summary("n", &sample, &BTreeMap::new());
        let expected = json!({
            "name": "data", "time": "1970-01-01T00:00:02Z", "availableBytes": 65, "capacityBytes": 100, "usedBytes": 30,
            "pvcRef": { "name": "db", "namespace": "default" },
        });
        assert_eq!(stats_summary["pods"][0]["volume"][0], expected);
        assert_eq!(stats_summary["pods"][0]["volume"][1].get("pvcRef"), None);
        assert_eq!(stats_summary["pods"][1].get("volume"), None);
    }
}
