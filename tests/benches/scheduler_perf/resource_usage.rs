//! Reports the resource usage of a benchmark step: CPU time per thread, fsyncs, transactions per fsync, and memory.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_store::Store;

/// CPU time is counted in hundredths of a second (USER_HZ).
const TICK: Duration = Duration::from_millis(10);

/// Cumulative resource usage at one point in time.
pub struct UsageSample {
    taken_at: Duration,
    n_syncs: u64,
    n_entries: u64,
    /// CPU ticks by thread name; each executor has its own thread.
    ticks_by_thread: BTreeMap<String, u32>,
}

impl UsageSample {
    pub fn take(store: &Store) -> Self {
        let status = store.status();
        Self {
            taken_at: store.env().monotonic(),
            n_syncs: status.n_syncs,
            n_entries: status.last_index,
            ticks_by_thread: ticks_by_thread(),
        }
    }

    /// Describes the usage since `before`, as lines of text.
    pub fn describe_since(&self, before: &Self, store: &Store) -> Vec<String> {
        let elapsed = self.taken_at.saturating_sub(before.taken_at).as_secs_f64();
        let (syncs, entries) = (self.n_syncs - before.n_syncs, self.n_entries - before.n_entries);
        let latency = store.status().sync_latency;
        let mut threads: Vec<(u32, &str)> = Vec::new();
        for (name, ticks) in &self.ticks_by_thread {
            let ticks =
                ticks.saturating_sub(before.ticks_by_thread.get(name).copied().unwrap_or(0));
            if ticks > 0 {
                threads.push((ticks, name.as_str()));
            }
        }
        threads.sort_unstable_by(|a, b| b.cmp(a));
        let cpu_times: Vec<String> = threads
            .iter()
            .map(|(ticks, name)| format!("{name} {:.2} s", (TICK * *ticks).as_secs_f64()))
            .collect();
        vec![
            format!(
                "{syncs} syncs for {entries} transactions ({:.1} each; p50 {} µs, p99 {} µs)",
                entries as f64 / syncs.max(1) as f64,
                latency.p50_us,
                latency.p99_us
            ),
            format!("CPU time in {elapsed:.2} s: {}", cpu_times.join(", ")),
            format!(
                "memory: {} MB now, {} MB peak",
                read_status_mb("VmRSS"),
                read_status_mb("VmHWM")
            ),
        ]
    }
}

fn ticks_by_thread() -> BTreeMap<String, u32> {
    let mut ticks_by_thread = BTreeMap::new();
    for thread in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let read = |file: &str| std::fs::read_to_string(thread.path().join(file)).ok();
        let (Some(name), Some(stat)) = (read("comm"), read("stat")) else { continue };
        // After the name in parentheses, the 12th and 13th fields are user and system time.
        let fields: Vec<&str> =
            stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks =
            |index: usize| fields.get(index).and_then(|it| it.parse::<u32>().ok()).unwrap_or(0);
        *ticks_by_thread.entry(name.trim().to_owned()).or_insert(0) += ticks(11) + ticks(12);
    }
    ticks_by_thread
}

/// Reads a field of `/proc/self/status`, in MB.
fn read_status_mb(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|it| it.starts_with(name)).unwrap_or_default();
    let kilobytes = line.split_whitespace().nth(1).and_then(|it| it.parse::<u64>().ok());
    kilobytes.unwrap_or(0) / 1024
}
