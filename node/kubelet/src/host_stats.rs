//! Host statistics from /proc: CPU, memory, network and this process.
//!
//! Reading is a thin layer behind the [`HostStatsSource`] trait, and parsing is pure. Values from a missing or
//! malformed file are omitted, never invented.

use std::path::{Path, PathBuf};

use kactor_interfaces::{HostStats, HostStatsProvider, ResourceStats};
use kactor_protocol::Timestamp;
use nix::unistd::{SysconfVar, sysconf};

/// The unit of CPU times in /proc (USER_HZ), which is the same on all of Rust's tier 1 Linux targets.
const TICKS_PER_SECOND: u64 = 100;

/// The host's CPU and memory usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostUsage {
    /// Non-idle time, summed over all CPUs.
    pub cpu_usage_ns: u64,
    /// Logical CPUs that are online.
    pub n_cpus: usize,
    pub memory_total_bytes: u64,
    pub memory_available_bytes: u64,
    pub memory_usage_bytes: u64,
    /// Memory that cannot be reclaimed without swapping.
    pub memory_working_set_bytes: u64,
    pub memory_rss_bytes: u64,
    pub swap_total_bytes: u64,
    pub swap_free_bytes: u64,
    pub boot_time: Timestamp,
}

/// One network interface's cumulative counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceStats {
    pub name: String,
    pub rx_bytes: u64,
    pub rx_packets: u64,
    pub rx_errors: u64,
    pub rx_dropped: u64,
    pub tx_bytes: u64,
    pub tx_packets: u64,
    pub tx_errors: u64,
    pub tx_dropped: u64,
}

/// A file system's capacity and usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSystemStats {
    pub capacity_bytes: u64,
    pub available_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

/// This process's resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessStats {
    pub cpu_ns: u64,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub threads: u64,
    pub open_files: u64,
}

/// The source of host statistics.
pub trait HostStatsSource: Send + Sync {
    fn usage(&self) -> Option<HostUsage>;
    /// Returns the interfaces in the network namespace of `pid`, or of this process for `None`, excluding loopback.
    fn interfaces(&self, pid: Option<u32>) -> Vec<InterfaceStats>;
    /// The file system that holds this node's pods.
    fn file_system(&self) -> Option<FileSystemStats>;
    /// Processes and threads.
    fn pids(&self) -> Option<ResourceStats>;
    fn process(&self) -> ProcessStats;
}

/// Host statistics from procfs.
pub struct ProcfsStats {
    proc_dir: PathBuf,
    data_dir: PathBuf,
}

impl ProcfsStats {
    /// `data_dir` is on the file system that is reported as the node's.
    pub fn new(data_dir: &Path) -> Self {
        Self { proc_dir: PathBuf::from("/proc"), data_dir: data_dir.to_owned() }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.proc_dir.join(name)).unwrap_or_default()
    }
}

impl HostStatsSource for ProcfsStats {
    fn usage(&self) -> Option<HostUsage> {
        parse_usage(&self.read("stat"), &self.read("meminfo"))
    }

    fn interfaces(&self, pid: Option<u32>) -> Vec<InterfaceStats> {
        match pid {
            Some(pid) => parse_interfaces(&self.read(&format!("{pid}/net/dev"))),
            None => parse_interfaces(&self.read("self/net/dev")),
        }
    }

    fn file_system(&self) -> Option<FileSystemStats> {
        let it = nix::sys::statvfs::statvfs(&self.data_dir).ok()?;
        let bytes = |blocks: u64| blocks * it.fragment_size();
        Some(FileSystemStats {
            capacity_bytes: bytes(it.blocks()),
            available_bytes: bytes(it.blocks_available()),
            used_bytes: bytes(it.blocks().saturating_sub(it.blocks_free())),
            inodes: it.files(),
            inodes_free: it.files_free(),
        })
    }

    fn pids(&self) -> Option<ResourceStats> {
        pid_stats(
            &self.read("sys/kernel/pid_max"),
            &self.read("sys/kernel/threads-max"),
            &self.read("loadavg"),
        )
    }

    fn process(&self) -> ProcessStats {
        let open_files =
            std::fs::read_dir(self.proc_dir.join("self/fd")).map_or(0, Iterator::count);
        ProcessStats {
            open_files: open_files as u64,
            ..parse_process_stats(&self.read("self/stat"), page_bytes()).unwrap_or_default()
        }
    }
}

/// Reports the same values as `/stats/summary`.
impl HostStatsProvider for ProcfsStats {
    fn host_stats(&self) -> HostStats {
        let memory = self.usage().map(|it| memory_stats(&it));
        let file_system = self.file_system();
        HostStats {
            memory,
            disk: file_system.map(|it| ResourceStats {
                capacity: it.capacity_bytes,
                available: it.available_bytes,
            }),
            inodes: file_system
                .map(|it| ResourceStats { capacity: it.inodes, available: it.inodes_free }),
            pids: self.pids(),
        }
    }
}

/// Returns the available memory as the kubelet computes it, or the kernel's estimate if that is higher, so that
/// recently read files do not cause evictions.
fn memory_stats(it: &HostUsage) -> ResourceStats {
    let (capacity, used) = (it.memory_total_bytes, it.memory_working_set_bytes);
    ResourceStats {
        capacity,
        available: capacity.saturating_sub(used).max(it.memory_available_bytes),
    }
}

/// Computes the PID capacity and availability. The thread limit also applies, because each thread uses a PID.
fn pid_stats(pid_max: &str, threads_max: &str, loadavg: &str) -> Option<ResourceStats> {
    let number = |it: &str| it.trim().parse::<u64>().ok();
    let capacity = number(pid_max)?.min(number(threads_max).unwrap_or(u64::MAX));
    let in_use = number(loadavg.split_whitespace().nth(3)?.split_once('/')?.1)?;
    Some(ResourceStats { capacity, available: capacity.saturating_sub(in_use) })
}

fn parse_usage(stat: &str, meminfo: &str) -> Option<HostUsage> {
    let cpu = stat.lines().find_map(|it| it.strip_prefix("cpu "))?;
    let ticks: Vec<u64> = cpu.split_whitespace().filter_map(|it| it.parse().ok()).collect();
    // user nice system idle iowait irq softirq steal; guest time is already included in user and nice.
    let busy: u64 = [0, 1, 2, 5, 6, 7].iter().filter_map(|index| ticks.get(*index)).sum();
    let boot_time = stat.lines().find_map(|it| it.strip_prefix("btime ")?.trim().parse().ok());
    let memory = |name: &str| -> Option<u64> {
        let line = meminfo.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':'))?;
        Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
    };
    let (total, free) = (memory("MemTotal")?, memory("MemFree")?);
    let available = memory("MemAvailable").unwrap_or(free);
    // Like a root cgroup: all used memory minus inactive file pages.
    let usage = total.saturating_sub(free);
    let working_set = usage.saturating_sub(memory("Inactive(file)").unwrap_or_default());
    Some(HostUsage {
        cpu_usage_ns: busy * (1_000_000_000 / TICKS_PER_SECOND),
        n_cpus: stat.lines().filter(|it| it.starts_with("cpu") && !it.starts_with("cpu ")).count(),
        memory_total_bytes: total,
        memory_available_bytes: available,
        memory_usage_bytes: usage,
        memory_working_set_bytes: working_set,
        memory_rss_bytes: memory("AnonPages").unwrap_or_default(),
        swap_total_bytes: memory("SwapTotal").unwrap_or_default(),
        swap_free_bytes: memory("SwapFree").unwrap_or_default(),
        boot_time: Timestamp::from_seconds(boot_time.unwrap_or_default()),
    })
}

fn parse_interfaces(dev: &str) -> Vec<InterfaceStats> {
    dev.lines().filter_map(parse_interface).filter(|it| it.name != "lo").collect()
}

fn parse_interface(line: &str) -> Option<InterfaceStats> {
    let (name, counters) = line.split_once(':')?;
    let values: Vec<u64> = counters.split_whitespace().filter_map(|it| it.parse().ok()).collect();
    (values.len() >= 12).then(|| InterfaceStats {
        name: name.trim().to_owned(),
        rx_bytes: values[0],
        rx_packets: values[1],
        rx_errors: values[2],
        rx_dropped: values[3],
        tx_bytes: values[8],
        tx_packets: values[9],
        tx_errors: values[10],
        tx_dropped: values[11],
    })
}

fn page_bytes() -> u64 {
    let bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
    bytes.and_then(|it| u64::try_from(it).ok()).unwrap_or_default()
}

fn parse_process_stats(stat: &str, page_bytes: u64) -> Option<ProcessStats> {
    // The command name may contain spaces. It ends at the last parenthesis, followed by the state.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |index: usize| fields.get(index).and_then(|it| it.parse::<u64>().ok());
    Some(ProcessStats {
        cpu_ns: (number(11)? + number(12)?) * (1_000_000_000 / TICKS_PER_SECOND),
        threads: number(17)?,
        virtual_bytes: number(20)?,
        resident_bytes: number(21)? * page_bytes,
        open_files: 0,
    })
}

/// Returns the path of the block device `MAJOR:MINOR`, such as `/dev/sda`, or the number if it is unknown.
pub(crate) fn block_device_path(number: &str) -> String {
    let target = std::fs::read_link(format!("/sys/dev/block/{number}")).ok();
    let name = target.as_deref().and_then(|it| it.file_name());
    name.map_or_else(|| number.to_owned(), |it| format!("/dev/{}", it.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_stat_and_meminfo() {
        let stat =
            "cpu  100 10 50 9999 77 5 3 2 40 0\ncpu0 1 1 1 1 1 1 1 1 1 1\nbtime 1700000000\n";
        let memory = "MemTotal: 1000 kB\nMemFree: 200 kB\nMemAvailable: 600 kB\nInactive(file): 300 kB\nAnonPages: 90 kB\nSwapTotal: 8 kB\nSwapFree: 8 kB\n";
        let it = parse_usage(stat, memory).unwrap();
        assert_eq!((it.cpu_usage_ns, it.n_cpus), (170 * 10_000_000, 1));
        assert_eq!(it.memory_working_set_bytes, 500 * 1024);
        assert_eq!((it.memory_usage_bytes, it.memory_rss_bytes), (800 * 1024, 90 * 1024));
        assert_eq!(it.boot_time, Timestamp::from_seconds(1_700_000_000));
        assert_eq!(parse_usage("", memory), None);
        assert_eq!(parse_usage(stat, "MemTotal: 7 kB"), None);
    }

    #[test]
    fn available_memory_includes_reclaimable() {
        for (working_set, available, expected) in [(90, 60, 60), (30, 60, 70), (100, 0, 0)] {
            let totals = HostUsage {
                memory_total_bytes: 100,
                memory_working_set_bytes: working_set,
                memory_available_bytes: available,
                ..HostUsage::default()
            };
            assert_eq!(memory_stats(&totals), ResourceStats { capacity: 100, available: expected });
        }
    }

    #[test]
    fn pid_capacity_includes_thread_limit() {
        let load = "0.20 0.18 0.12 1/80 11206\n";
        for (ids, threads, load, expected) in [
            ("32768\n", "100\n", load, Some(ResourceStats { capacity: 100, available: 20 })),
            ("50", "", load, Some(ResourceStats { capacity: 50, available: 0 })),
            ("50", "100", "", None),
            ("", "100", load, None),
        ] {
            assert_eq!(pid_stats(ids, threads, load), expected);
        }
    }

    #[test]
    fn parses_interfaces_without_loopback() {
        let dev = "Inter-|   Receive  |  Transmit\n face |bytes packets\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  eth0:10 2 3 4 0 0 0 0 20 5 6 7 0 0 0 0\n";
        let interfaces = parse_interfaces(dev);
        assert_eq!(interfaces.len(), 1);
        assert_eq!(
            (interfaces[0].name.as_str(), interfaces[0].rx_bytes, interfaces[0].tx_bytes),
            ("eth0", 10, 20)
        );
        assert_eq!((interfaces[0].rx_dropped, interfaces[0].tx_dropped), (4, 7));
        assert!(parse_interfaces("").is_empty());
    }

    #[test]
    fn parses_process_stats_with_any_command_name() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194304 1 2 3 4 150 50 0 0 20 0 12 0 99 1048576 25 18446744073709551615";
        let it = parse_process_stats(stat, 65_536).unwrap();
        assert_eq!((it.cpu_ns, it.threads), (2_000_000_000, 12));
        assert_eq!((it.virtual_bytes, it.resident_bytes), (1_048_576, 25 * 65_536));
        assert_eq!(parse_process_stats("7 (x", 4096), None);
    }

    #[test]
    fn reads_stats_of_this_host() {
        let stats = ProcfsStats::new(Path::new("/"));
        let totals = stats.usage().unwrap();
        assert!(totals.memory_total_bytes >= totals.memory_working_set_bytes);
        assert!(stats.file_system().unwrap().capacity_bytes > 0);
        assert!(stats.process().resident_bytes > 0);
    }
}
