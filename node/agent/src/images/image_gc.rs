//! Image garbage collection: when the disk fills up, removes unused images, least recently used first. This module
//! performs no I/O.
//!
//! Upstream: the kubelet's image GC manager.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_drivers::image::Image;
use kactor_interfaces::ResourceStats;

/// Interval between scans while the disk has space (kubelet ImageGCPeriod).
const GC_PERIOD: Duration = Duration::from_secs(300);
/// Minimum age before an image is removed, because a newly pulled image may still be waiting for its container (kubelet
/// imageMinimumGCAge).
const AGE_MIN: Duration = Duration::from_secs(120);

/// When unused images are removed ahead of disk pressure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageGcPolicy {
    /// Once the disk is `high` percent full, removes images until it is `low` percent full; 100 disables this (kubelet
    /// imageGCHighThresholdPercent, imageGCLowThresholdPercent).
    UsagePercent { high: u64, low: u64 },
    /// Removes images shortly before the disk eviction threshold is reached. This is the default, because a percentage
    /// would remove images from large disks that still have plenty of space.
    NearEviction,
}

impl ImageGcPolicy {
    /// Returns how many bytes to free on a disk whose eviction threshold is `eviction_bytes` of free space.
    pub fn bytes_to_free(self, disk: ResourceStats, eviction_bytes: u64) -> u64 {
        let (start_below, target) = match self {
            Self::UsagePercent { high: 100.., .. } => return 0,
            Self::UsagePercent { high, low } => {
                let free = |percent: u64| disk.capacity.saturating_mul(100 - percent) / 100;
                // Like the kubelet, compare integer percentages.
                (free(high.saturating_sub(1)), free(low.min(high)))
            }
            Self::NearEviction => {
                (eviction_bytes.saturating_mul(2), eviction_bytes.saturating_mul(3))
            }
        };
        if disk.capacity == 0 || disk.available >= start_below {
            return 0;
        }
        target.saturating_sub(disk.available)
    }
}

/// When an image was first detected and last used. `None` means before the first scan.
#[derive(Debug, Clone, Copy)]
struct ImageRecord {
    first_detected: Option<Duration>,
    last_used: Option<Duration>,
}

/// When each of the node's images was first detected and last used.
#[derive(Debug, Default)]
pub struct ImageRecords {
    records: BTreeMap<String, ImageRecord>,
    last_scan: Option<Duration>,
}

impl ImageRecords {
    pub fn is_due(&self, now: Duration) -> bool {
        self.last_scan.is_none_or(|it| now.saturating_sub(it) >= GC_PERIOD)
    }

    /// Records a scan: the present images, and the `imageID` of each container, which is a repository digest for
    /// a pulled image.
    pub fn record_scan(&mut self, images: &[Image], used: &BTreeSet<String>, now: Duration) {
        let detected_at = self.last_scan.map(|_| now);
        self.last_scan = Some(now);
        self.records.retain(|id, _| images.iter().any(|it| it.id == *id));
        for image in images {
            let record = self
                .records
                .entry(image.id.clone())
                .or_insert(ImageRecord { first_detected: detected_at, last_used: None });
            if image.digests.iter().chain([&image.id]).any(|it| used.contains(it)) {
                record.last_used = Some(now);
            }
        }
    }

    /// Selects the images of the last scan to remove in order to free `bytes`.
    pub fn select_for_removal(&self, images: &[Image], bytes: u64) -> Vec<String> {
        let Some(now) = self.last_scan else { return Vec::new() };
        let is_old =
            |it: &ImageRecord| it.first_detected.is_none_or(|it| now.saturating_sub(it) >= AGE_MIN);
        let mut unused: Vec<(ImageRecord, &Image)> = images
            .iter()
            .filter(|it| !it.is_pinned())
            .filter_map(|it| Some((*self.records.get(&it.id)?, it)))
            .filter(|(record, _)| record.last_used != Some(now) && is_old(record))
            .collect();
        unused.sort_by_key(|(record, _)| (record.last_used, record.first_detected));
        let mut freed = 0_u64;
        let mut selected = Vec::new();
        for (_, image) in unused {
            if freed >= bytes {
                break;
            }
            freed = freed.saturating_add(image.size_bytes);
            selected.push(image.id.clone());
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frees_bytes_according_to_policy() {
        let by_percent = ImageGcPolicy::UsagePercent { high: 85, low: 80 };
        for (policy, available, expected) in [
            (by_percent, 160, 0),
            (by_percent, 159, 41),
            (by_percent, 150, 50),
            (by_percent, 0, 200),
            (ImageGcPolicy::UsagePercent { high: 100, low: 80 }, 0, 0),
            (ImageGcPolicy::NearEviction, 40, 0),
            (ImageGcPolicy::NearEviction, 39, 21),
        ] {
            let disk = ResourceStats { capacity: 1000, available };
            assert_eq!(policy.bytes_to_free(disk, 20), expected, "{policy:?} {available}");
        }
        let full_disk = ResourceStats { capacity: 1000, available: 0 };
        assert_eq!(
            ImageGcPolicy::NearEviction.bytes_to_free(full_disk, 0),
            0,
            "eviction is disabled"
        );
        assert_eq!(by_percent.bytes_to_free(ResourceStats { capacity: 0, available: 0 }, 20), 0);
    }

    #[test]
    fn removes_least_recently_used_first_and_keeps_new_images() {
        let image = |id: &str| Image {
            id: id.to_owned(),
            tags: Vec::new(),
            digests: Vec::new(),
            size_bytes: 10,
            config: Default::default(),
        };
        let used = |ids: &[&str]| ids.iter().map(|it| (*it).to_owned()).collect::<BTreeSet<_>>();
        let seconds = Duration::from_secs;
        let mut records = ImageRecords::default();
        let initial = ["a", "b", "c"].map(image);
        assert!(records.is_due(seconds(0)));
        records.record_scan(&initial, &used(&["a", "c"]), seconds(0));
        assert!(!records.is_due(seconds(299)) && records.is_due(seconds(300)));
        assert_eq!(records.select_for_removal(&initial, u64::MAX), ["b"]);
        let with_new_image = ["a", "b", "c", "new"].map(image);
        records.record_scan(&with_new_image, &used(&["c"]), seconds(300));
        for (bytes, expected) in [(0, vec![]), (1, vec!["b"]), (11, vec!["b", "a"])] {
            assert_eq!(records.select_for_removal(&with_new_image, bytes), expected);
        }
        assert_eq!(records.select_for_removal(&with_new_image, u64::MAX), ["b", "a"]);
        records.record_scan(&with_new_image, &used(&["c"]), seconds(420));
        assert_eq!(records.select_for_removal(&with_new_image, u64::MAX), ["b", "new", "a"]);
    }

    #[test]
    fn never_removes_imported_images() {
        let image = |id: &str, tags: &[&str], digests: &[&str]| Image {
            id: id.to_owned(),
            tags: tags.iter().map(|it| (*it).to_owned()).collect(),
            digests: digests.iter().map(|it| (*it).to_owned()).collect(),
            size_bytes: 10,
            config: Default::default(),
        };
        let images = [
            image("imported", &["a:1"], &[]),
            image("pulled", &["b:1"], &["b@sha256:0"]),
            image("replaced", &[], &[]),
        ];
        let mut records = ImageRecords::default();
        records.record_scan(&images, &BTreeSet::new(), Duration::ZERO);
        assert_eq!(records.select_for_removal(&images, u64::MAX), ["pulled", "replaced"]);
        records.record_scan(&images, &["b@sha256:0".to_owned()].into(), Duration::ZERO);
        assert_eq!(records.select_for_removal(&images, u64::MAX), ["replaced"]);
    }
}
