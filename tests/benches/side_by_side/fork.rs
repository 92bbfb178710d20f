//! Measures `kactor fork`, which runs an in-memory copy of a cluster: the time until the copy is ready, and its memory.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, NodeRuntime, TestCluster};

use crate::metric::{Goal, Metric, Unit};
use crate::{ready, rollout, scaled, usage};

const NODES: usize = 10;
const PODS: usize = 1_000;
const RUNS: usize = 5;

pub async fn measure() -> Vec<Metric> {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    ready::restart(&mut cluster, &["--hollow-nodes", &NODES.to_string()]).await;
    let access = ClientAccess::admin(&cluster);
    ready::wait_schedulable(&access, NODES).await;
    rollout::deploy(&access, 1, scaled(PODS)).await;
    let mut runs: Vec<(Duration, f64)> = (0..RUNS).map(|_| run_fork(&cluster)).collect();
    runs.sort_by_key(|it| it.0);
    let (elapsed, memory) = runs[RUNS / 2];
    let name = |what| format!("fork of {} pods: {what}", scaled(PODS));
    vec![
        Metric::duration(name("time until it is ready"), elapsed).goal(Goal::Value(2.0)),
        Metric::new(name("memory"), memory, Unit::Megabytes),
    ]
}

/// Returns the time until a fork is ready, and its memory at that moment.
fn run_fork(cluster: &TestCluster) -> (Duration, f64) {
    let mut command = cluster.command(&["fork", "--data-dir"]);
    command.arg(cluster.data_dir()).stdout(Stdio::null()).stderr(Stdio::piped());
    let start = Instant::now();
    let mut fork = command.spawn().unwrap();
    let (mut stderr, mut report) = (BufReader::new(fork.stderr.take().unwrap()), String::new());
    while !report.contains("ready in") {
        assert_ne!(stderr.read_line(&mut report).unwrap(), 0, "the fork exited: {report}");
    }
    let result = (start.elapsed(), usage::resident_mb(&[fork.id()]));
    fork.kill().unwrap();
    fork.wait().unwrap();
    result
}
