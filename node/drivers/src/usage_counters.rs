//! The counters of a container that only monitoring and diagnosis need: throttling, kinds of memory and disk I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A value is `None` if the kernel does not account for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageCounters {
    /// Enforcement periods of the CPU limit in which the container ran.
    pub cpu_periods: Option<u64>,
    pub cpu_throttled_periods: Option<u64>,
    pub cpu_throttled_ns: Option<u64>,
    pub memory_cache_bytes: Option<u64>,
    pub memory_swap_bytes: Option<u64>,
    /// Anonymous and shared memory, including tmpfs.
    pub memory_unreclaimable_bytes: Option<u64>,
    /// Includes the page cache. With cgroup v2, it needs Linux 5.19.
    pub memory_peak_bytes: Option<u64>,
    /// Processes that the kernel has killed for lack of memory.
    pub oom_kills: Option<u64>,
    /// By block device, as `MAJOR:MINOR`.
    pub disks: BTreeMap<String, DiskIo>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskIo {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// What a counter of the v1 blkio controller counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoUnit {
    Operations,
    Bytes,
}

/// Adds up unreclaimable memory from the fields of `memory.stat`, which have one name in cgroup v1 and another in v2.
pub fn unreclaimable_bytes(field: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    let anonymous = field("total_rss").or_else(|| field("anon"))?;
    let shared = field("total_shmem").or_else(|| field("shmem")).unwrap_or(0);
    Some(anonymous.saturating_add(shared))
}

impl UsageCounters {
    /// Sets one disk counter. Operations other than reads and writes are ignored.
    pub fn set_disk_counter(&mut self, device: &str, operation: &str, unit: IoUnit, value: u64) {
        let is_read = operation.eq_ignore_ascii_case("read");
        if !is_read && !operation.eq_ignore_ascii_case("write") {
            return;
        }
        let disk = self.disks.entry(device.to_owned()).or_default();
        match (is_read, unit) {
            (true, IoUnit::Operations) => disk.reads = value,
            (false, IoUnit::Operations) => disk.writes = value,
            (true, IoUnit::Bytes) => disk.read_bytes = value,
            (false, IoUnit::Bytes) => disk.written_bytes = value,
        }
    }

    /// Reads a v1 blkio file, whose lines look like `8:0 Read 4096`.
    pub(crate) fn parse_blkio(&mut self, text: &str, unit: IoUnit) {
        for line in text.lines() {
            if let [device, operation, value] = line.split(' ').collect::<Vec<_>>()[..]
                && let Ok(value) = value.parse()
            {
                self.set_disk_counter(device, operation, unit, value);
            }
        }
    }

    /// Reads v2's `io.stat`, whose lines look like `8:0 rbytes=4096 wbytes=0 rios=1 wios=0`.
    pub(crate) fn parse_io_stat(&mut self, text: &str) {
        for (device, fields) in text.lines().filter_map(|it| it.split_once(' ')) {
            for (key, value) in fields.split(' ').filter_map(|it| it.split_once('=')) {
                let (operation, unit) = match key {
                    "rbytes" => ("read", IoUnit::Bytes),
                    "wbytes" => ("write", IoUnit::Bytes),
                    "rios" => ("read", IoUnit::Operations),
                    "wios" => ("write", IoUnit::Operations),
                    _ => continue,
                };
                if let Ok(value) = value.parse() {
                    self.set_disk_counter(device, operation, unit, value);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreclaimable_memory_leaves_out_the_page_cache() {
        for (text, expected) in [
            ("rss 1\nshmem 1\ntotal_cache 900\ntotal_rss 40\ntotal_shmem 2\n", Some(42)),
            ("anon 40\nfile 900\nshmem 2\nshmem_thp 7\n", Some(42)),
            ("", None),
        ] {
            let field = |name: &str| crate::cgroups::parse_keyed_value(text, name);
            assert_eq!(unreclaimable_bytes(field), expected, "{text}");
        }
    }

    #[test]
    fn both_cgroup_versions_give_the_same_disk_counters() {
        let (mut v1, mut v2) = (UsageCounters::default(), UsageCounters::default());
        v1.parse_blkio("8:0 Read 4096\n8:0 Write 512\n8:0 Total 4608\nTotal 4608\n", IoUnit::Bytes);
        v1.parse_blkio("8:0 Read 2\n8:0 Write 1\n8:0 Sync 3\nTotal 3\n", IoUnit::Operations);
        v2.parse_io_stat("8:0 rbytes=4096 wbytes=512 rios=2 wios=1 dbytes=9 dios=9\n7:0 \n");
        let disk = DiskIo { reads: 2, writes: 1, read_bytes: 4096, written_bytes: 512 };
        assert_eq!(v1.disks, BTreeMap::from([("8:0".to_owned(), disk)]));
        assert_eq!(v1, v2);
    }
}
