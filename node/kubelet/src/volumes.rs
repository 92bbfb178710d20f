//! How full the volumes of storage drivers and folders with quotas are: `kubelet_volume_stats_*` of `/metrics`, and a pod's `volume` in the summary.
//!
//! Names and labels are the contract of kubernetes pkg/kubelet/metrics/collectors/volume_stats.go. Pure.

use std::collections::BTreeMap;

use kactor_agent::{Usage, VolumeUse};
use kactor_protocol::Timestamp;
use serde_json::{Value, json};

use crate::exposition::{Kind, Page};

/// A number: its metric, that one's help, its field in the summary, and where it stands.
type Row = (&'static str, &'static str, &'static str, fn(&Usage) -> Option<u64>);

const NUMBERS: [Row; 6] = [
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

/// Of volumes with their pods' namespaces. Each claim once, however many pods have it: a row that comes twice spoils a scrape.
pub fn metrics<'a>(volumes: impl Iterator<Item = (&'a str, VolumeUse)>) -> String {
    let claims: BTreeMap<(&str, String), Usage> =
        volumes.filter_map(|(namespace, it)| Some(((namespace, it.claim?), it.usage))).collect();
    let mut page = Page::default();
    for (name, help, _, read) in NUMBERS {
        let mut family = page.family(name, Kind::Gauge, help);
        for ((namespace, claim), usage) in &claims {
            if let Some(number) = read(usage) {
                let labels = [("namespace", *namespace), ("persistentvolumeclaim", claim.as_str())];
                family.row(&labels, number as f64, None);
            }
        }
    }
    page.into_text()
}

/// `VolumeStats` of stats v1alpha1.
pub fn summary(namespace: &str, it: &VolumeUse) -> Value {
    let mut out = json!({ "name": it.name, "time": Timestamp(it.usage.at_ms).to_string() });
    for (_, _, field, read) in NUMBERS {
        if let Some(number) = read(&it.usage) {
            out[field] = json!(number);
        }
    }
    if let Some(claim) = &it.claim {
        out["pvcRef"] = json!({ "name": claim, "namespace": namespace });
    }
    out
}

#[cfg(test)]
mod tests {
    use kactor_agent::Amounts;

    use super::*;
    use crate::sample::fixture;

    fn volume(claim: Option<&str>) -> VolumeUse {
        let bytes = Some(Amounts { total: 100, used: 30, available: 65 });
        let usage = Usage { at_ms: 2000, bytes, inodes: None };
        VolumeUse { name: "data".to_owned(), claim: claim.map(str::to_owned), usage }
    }

    #[test]
    fn each_claim_has_one_row_of_what_its_driver_counts() {
        let volumes = [volume(Some("db")), volume(Some("db")), volume(None)];
        let page = metrics(volumes.into_iter().map(|it| ("d", it)));
        let rows: Vec<&str> = page.lines().filter(|it| !it.starts_with('#')).collect();
        let expected = [("available", 65), ("capacity", 100), ("used", 30)].map(|(what, n)| {
            format!(r#"kubelet_volume_stats_{what}_bytes{{namespace="d",persistentvolumeclaim="db"}} {n}"#)
        });
        assert_eq!(rows, expected);
    }

    #[test]
    fn a_summary_has_a_pods_volumes_with_their_claims() {
        let mut sample = fixture::sample(1, 1);
        sample.pods[0].volumes = vec![volume(Some("db")), volume(None)];
        let tree = crate::summary::summary("n", &sample);
        let expected = json!({
            "name": "data", "time": "1970-01-01T00:00:02Z", "availableBytes": 65, "capacityBytes": 100, "usedBytes": 30,
            "pvcRef": { "name": "db", "namespace": "default" },
        });
        assert_eq!(tree["pods"][0]["volume"][0], expected);
        assert_eq!(tree["pods"][0]["volume"][1].get("pvcRef"), None);
        assert_eq!(tree["pods"][1].get("volume"), None);
    }
}
