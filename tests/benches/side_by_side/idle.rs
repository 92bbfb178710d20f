//! Measures the memory, CPU and disk writes of an idle host.

use std::thread::sleep;
use std::time::Duration;

use kactor_tests::harness::{NodeRuntime, TestCluster};

use crate::table::ResultRow;
use crate::usage::{cpu_time, resident_mb, written_bytes};

/// The settling time after startup, and the measurement window.
const SETTLE: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(20);

pub fn measure(rows: &mut Vec<ResultRow>) {
    for (what, n_nodes) in [("one hollow node", 1), ("100 hollow nodes", 100)] {
        let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
        cluster.spawn_with(&["--hollow-nodes", &n_nodes.to_string()]);
        cluster.wait_ready();
        sleep(SETTLE);
        measure_process(what, cluster.pid(), rows);
    }
}

fn measure_process(what: &str, pid: u32, rows: &mut Vec<ResultRow>) {
    let (cpu, written) = (cpu_time(&[pid]), written_bytes(pid));
    sleep(WINDOW);
    let seconds = WINDOW.as_secs_f64();
    let cpu_percent = (cpu_time(&[pid]) - cpu).as_secs_f64() / seconds * 100.0;
    let kib_per_second = (written_bytes(pid) - written) as f64 / seconds / 1024.0;
    rows.push(ResultRow::new(
        &format!("idle, {what}: resident memory"),
        format!("{:.0} MB", resident_mb(&[pid])),
        "one node: under 60 MB; Kubernetes: 670 MB",
    ));
    let baseline = "one node: under 1 %; Kubernetes: 4.8 %";
    rows.push(ResultRow::new(
        &format!("idle, {what}: CPU"),
        format!("{cpu_percent:.2} % of a core"),
        baseline,
    ));
    let written = format!("{kib_per_second:.2} KiB/s");
    rows.push(ResultRow::new(
        &format!("idle, {what}: written to disk"),
        written,
        "one sync in 10 s",
    ));
}
