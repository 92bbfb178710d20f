//! The combined resource usage of processes, read from /proc.

use std::time::Duration;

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

pub fn resident_mb(pids: &[u32]) -> f64 {
    let kib: u64 = pids.iter().map(|pid| field(&format!("/proc/{pid}/status"), "VmRSS:")).sum();
    kib as f64 / 1024.0
}

pub fn written_bytes(pid: u32) -> u64 {
    field(&format!("/proc/{pid}/io"), "write_bytes:")
}

fn field(path: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(path).unwrap();
    let line = text.lines().find_map(|it| it.strip_prefix(name)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}
