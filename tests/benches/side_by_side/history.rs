//! Measures the cost of recording object changes for `kactor history`: the same writes on new hosts, with and without
//! history.

use std::time::Instant;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::json;

use crate::load::send_all;
use crate::metric::{Goal, Metric, Unit};
use crate::{CONFIGMAPS, VALUE_BYTES, ready, scaled, usage};

const ROUNDS: usize = 7;
const OBJECTS: usize = 5_000;

struct WriteCost {
    per_second: f64,
    cpu_seconds: f64,
}

pub async fn measure() -> Vec<Metric> {
    let (mut on, mut off) = (Vec::new(), Vec::new());
    for round in 0..scaled(ROUNDS) {
        // The order alternates, so that a drift in the machine's speed favors neither setting.
        for has_history in [round % 2 == 0, round % 2 == 1] {
            let runs = if has_history { &mut on } else { &mut off };
            runs.push(create_and_update(has_history).await);
        }
    }
    let mut metrics = Vec::new();
    for (nth, verb) in ["create", "update"].into_iter().enumerate() {
        for (name, runs) in [("history off", &off), ("history on", &on)] {
            let rate = median(runs.iter().map(|it| it[nth].per_second).collect());
            let cpu = median(runs.iter().map(|it| it[nth].cpu_seconds).collect());
            metrics.extend([
                Metric::new(
                    format!("{name}: ConfigMap {verb}s, 64 clients"),
                    rate,
                    Unit::PerSecond,
                ),
                Metric::new(format!("{name}: CPU time per {verb}"), cpu, Unit::Seconds),
            ]);
        }
        let ratios = on.iter().zip(&off).map(|(on, off)| on[nth].per_second / off[nth].per_second);
        let losses: Vec<f64> = ratios.map(|it| (1.0 - it) * 100.0).collect();
        println!("  loss of {verb} throughput in each round, in percent: {losses:.1?}");
        let name = format!("history: loss of {verb} throughput");
        metrics.push(Metric::new(name, median(losses), Unit::Percent).goal(Goal::Value(5.0)));
    }
    metrics
}

async fn create_and_update(has_history: bool) -> [WriteCost; 2] {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let args: &[&str] = if has_history { &[] } else { &["--history-max-age", "0"] };
    ready::restart(&mut cluster, args).await;
    ready::wait_schedulable(&ClientAccess::admin(&cluster), 0).await;
    let object = |nth: usize, letter: &str| {
        let data = json!({"x": letter.repeat(VALUE_BYTES)});
        json!({"metadata": {"name": format!("o{nth}")}, "data": data})
    };
    let create = |nth| RestRequest::post(CONFIGMAPS, &object(nth, "a"));
    let update = |nth| RestRequest::put(&format!("{CONFIGMAPS}/o{nth}"), &object(nth, "b"));
    let costs = [measure_writes(&cluster, create).await, measure_writes(&cluster, update).await];
    // On a nearly full disk, a host records nothing, which would make history look free.
    let history = cluster.kactor(&["history", "configmap/default/o0", "--brief"]);
    assert_eq!(history.stdout.contains("updated by"), has_history, "{}", history.combined());
    costs
}

async fn measure_writes(
    cluster: &TestCluster,
    build_request: impl Fn(usize) -> RestRequest,
) -> WriteCost {
    let (access, pids, n) = (ClientAccess::admin(cluster), [cluster.pid()], scaled(OBJECTS));
    let (cpu, start) = (usage::cpu_time(&pids), Instant::now());
    send_all(&access, n, build_request).await;
    WriteCost {
        per_second: n as f64 / start.elapsed().as_secs_f64(),
        cpu_seconds: (usage::cpu_time(&pids) - cpu).as_secs_f64() / n as f64,
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
