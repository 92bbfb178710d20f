//! Measures the memory, CPU and disk writes of an idle host. The baseline (`peer`) is Kubernetes' control plane without
//! a node.

use std::time::Instant;

use kactor_tests::harness::{NodeRuntime, TestCluster};

use crate::metric::{Goal, Metric, Unit, compare};
use crate::{pods, ready, start_kubernetes, usage, wait_seconds};

/// kactor returns freed memory to the operating system every 30 seconds.
const SETTLE_SECONDS: usize = 35;
const WINDOW_SECONDS: usize = 30;

pub async fn measure() -> Vec<Metric> {
    let (mut metrics, mut peer) = (Vec::new(), Vec::new());
    if let Some(cluster) = pods::start_container_host().await {
        let [memory, binary, cpu, written] =
            measure_idle("idle host", &usage::processes_of(&cluster)).await;
        metrics = vec![memory.goal(Goal::Value(50.0)), binary, cpu.goal(Goal::Value(0.4)), written];
    }
    if let Some(mut kubernetes) = start_kubernetes(1).await {
        kubernetes.start_controller_manager().unwrap();
        kubernetes.start_scheduler().unwrap();
        peer.extend(measure_idle("idle host", &kubernetes.pids()).await);
    }
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    ready::restart(&mut cluster, &["--hollow-nodes", "100"]).await;
    metrics.extend(measure_idle("100 idle hollow nodes", &[cluster.pid()]).await);
    compare(metrics, &peer)
}

async fn measure_idle(name: &str, pids: &[u32]) -> [Metric; 4] {
    wait_seconds(SETTLE_SECONDS).await;
    let (cpu, written, start) = (usage::cpu_time(pids), usage::written_bytes(pids), Instant::now());
    wait_seconds(WINDOW_SECONDS).await;
    let percent = (usage::cpu_time(pids) - cpu).div_duration_f64(start.elapsed()) * 100.0;
    let rate = (usage::written_bytes(pids) - written) as f64 / 1e3 / start.elapsed().as_secs_f64();
    [
        Metric::new(format!("{name}: private memory"), usage::private_mb(pids), Unit::Megabytes),
        Metric::new(
            format!("{name}: resident binary"),
            usage::mapped_files_mb(pids),
            Unit::Megabytes,
        ),
        Metric::new(format!("{name}: CPU"), percent, Unit::PercentOfCore),
        Metric::new(format!("{name}: disk writes"), rate, Unit::KilobytesPerSecond),
    ]
}
