//! Runs workloads of the `scheduler_perf` benchmark, whose binary is at the path in `$SCHEDULER_PERF`.

use std::process::Command;

use crate::metric::{Goal, Metric, Unit};

/// Each workload with its goal in pods per second. The second goal is the threshold of Kubernetes' CI. A workload that
/// does not finish has a rate of 0.
const WORKLOADS: [(&str, f64); 2] = [
    ("SchedulingBasic/5000Nodes_10000Pods", 3000.0),
    ("SchedulingWhileGated/1Node_10000GatedPods", 130.0),
];

pub fn measure() -> Vec<Metric> {
    let measure = |(workload, goal): (&str, f64)| {
        let rate = run(&[workload, "--exact"])?[0].unwrap_or(0.0);
        let name = format!("{}: pods bound", workload.split('/').next().unwrap());
        Some(Metric::new(name, rate, Unit::PerSecond).goal(Goal::Value(goal)))
    };
    WORKLOADS.into_iter().map_while(measure).collect()
}

/// Runs every workload, including those without a threshold, which only a pattern with a slash selects.
pub fn measure_all_workloads() -> Vec<Metric> {
    let Some(rates) = run(&["/"]) else { return Vec::new() };
    let n_unfinished = rates.iter().filter(|it| it.is_none()).count();
    let name = format!("{} scheduler_perf workloads: unfinished", rates.len());
    let percent = 100.0 * n_unfinished as f64 / rates.len() as f64;
    vec![Metric::new(name, percent, Unit::Percent).goal(Goal::Value(0.0))]
}

/// Returns the pods per second of each selected workload, or `None` for one that did not finish.
fn run(selection: &[&str]) -> Option<Vec<Option<f64>>> {
    let Some(program) = std::env::var_os("SCHEDULER_PERF") else {
        println!("  skipping the scheduler: SCHEDULER_PERF is not set to that benchmark's program");
        return None;
    };
    let mut command = Command::new(program);
    command.args(selection).args(["--stored", "--shrink", &crate::shrink().to_string()]);
    // Unset `KUBERNETES` to measure only kactor. `--stored` pauses the scheduler until all pods exist, which is not
    // possible with kube-scheduler, so its rate would not be comparable.
    let output = command.env_remove("KUBERNETES").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    let rows = text.lines().skip_while(|it| !it.starts_with("workload ")).skip(1);
    Some(rows.map(|row| row.split_whitespace().nth(3)?.parse().ok()).collect())
}
