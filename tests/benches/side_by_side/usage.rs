//! The combined resource usage of processes, read from /proc. A megabyte is a million bytes.

use std::path::Path;
use std::time::Duration;

use kactor_tests::harness::TestCluster;

/// USER_HZ, the tick length in /proc.
const TICK: Duration = Duration::from_millis(10);

/// User and system time.
pub fn cpu_time(pids: &[u32]) -> Duration {
    let ticks = |pid: &u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields: Vec<&str> = stat.rsplit(") ").next().unwrap().split(' ').collect();
        fields[11].parse::<u32>().unwrap() + fields[12].parse::<u32>().unwrap()
    };
    TICK * pids.iter().map(ticks).sum::<u32>()
}

/// The busy time of all cores, without this process. Unlike `cpu_time`, it includes short-lived processes such as runc,
/// kernel threads, and any unrelated work.
pub fn machine_cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap();
    let fields: Vec<&str> = stat.lines().next().unwrap().split_whitespace().collect();
    // user, nice, system, irq and softirq
    let ticks: f64 = [1, 2, 3, 6, 7].iter().map(|it| fields[*it].parse::<f64>().unwrap()).sum();
    TICK.mul_f64(ticks) - cpu_time(&[std::process::id()])
}

pub fn resident_mb(pids: &[u32]) -> f64 {
    megabytes(pids, "status", "VmRSS:")
}

pub fn peak_mb(pids: &[u32]) -> f64 {
    megabytes(pids, "status", "VmHWM:")
}

/// The proportional set size, which counts shared pages once.
pub fn proportional_mb(pids: &[u32]) -> f64 {
    private_mb(pids) + mapped_files_mb(pids)
}

/// What the kernel cannot drop. memfd files count in full, whether or not their pages are mapped, so that this includes
/// the shims' copy of the binary on a host without overlayfs.
pub fn private_mb(pids: &[u32]) -> f64 {
    let descriptors =
        pids.iter().flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten());
    let memfds = descriptors.map(|it| it.path()).filter(|it| {
        std::fs::read_link(it).is_ok_and(|target| target.to_string_lossy().starts_with("/memfd:"))
    });
    let memfd_bytes: u64 = memfds.filter_map(|it| Some(it.metadata().ok()?.len())).sum();
    megabytes(pids, "smaps_rollup", "Pss_Anon:") + memfd_bytes as f64 / 1e6
}

/// The resident pages of mapped files, counted once. On an idle host, nearly all belong to the binary.
pub fn mapped_files_mb(pids: &[u32]) -> f64 {
    megabytes(pids, "smaps_rollup", "Pss_File:")
}

/// The kernel's own memory on the whole machine. Other work changes it too, so measure on an idle machine.
/// `KernelStack` is not added, because `VmallocUsed` includes it.
pub fn machine_kernel_mb() -> f64 {
    let fields = ["Slab:", "PageTables:", "Percpu:", "VmallocUsed:"];
    mb_from_kib(fields.iter().map(|it| read_field("/proc/meminfo", it)).sum())
}

pub fn written_bytes(pids: &[u32]) -> u64 {
    sum(pids, "io", "write_bytes:")
}

/// Returns the PIDs of `kactor up`, the dataplane, the container shims and their helper processes, which all have the
/// cluster's directory in their arguments, and of the shims' pause processes.
pub fn processes_of(cluster: &TestCluster) -> Vec<u32> {
    let mut pids = processes_in(cluster.dir());
    let is_child = |pid: &u32| parent_of(*pid).is_some_and(|it| pids.contains(&it));
    let pauses = Vec::from_iter(processes_in(Path::new("/pause\0")).into_iter().filter(is_child));
    pids.extend(pauses);
    pids
}

pub fn with_descendants(roots: Vec<u32>) -> Vec<u32> {
    let descends = |pid: &u32| {
        std::iter::successors(Some(*pid), |it| parent_of(*it)).any(|it| roots.contains(&it))
    };
    all_processes().filter(descends).collect()
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|it| it.strip_prefix("PPid:\t")?.parse().ok())
}

fn all_processes() -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    entries.filter_map(|it| it.file_name().to_str()?.parse().ok())
}

/// Returns the PIDs of the processes that have `dir` in their arguments.
pub fn processes_in(dir: &Path) -> Vec<u32> {
    all_processes()
        .filter(|pid| {
            let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
            arguments.is_ok_and(|it| it.contains(dir.to_str().unwrap()))
        })
        .collect()
}

fn megabytes(pids: &[u32], file: &str, field: &str) -> f64 {
    mb_from_kib(sum(pids, file, field))
}

fn mb_from_kib(kib: u64) -> f64 {
    kib as f64 * 1024.0 / 1e6
}

fn sum(pids: &[u32], file: &str, field: &str) -> u64 {
    pids.iter().map(|pid| read_field(&format!("/proc/{pid}/{file}"), field)).sum()
}

fn read_field(path: &str, field: &str) -> u64 {
    let text = std::fs::read_to_string(path).unwrap();
    let line = text.lines().find_map(|it| it.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}
