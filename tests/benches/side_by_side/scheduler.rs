//! Runs two workloads of the `scheduler_perf` benchmark, whose binary is at the path in `$SCHEDULER_PERF`.

use std::process::Command;

use crate::metric::{Goal, Metric, Unit};

/// Each workload with its goal in pods per second. The second goal is the threshold of Kubernetes' CI. A workload that
/// does not finish has a rate of 0.
const WORKLOADS: [(&str, f64); 2] = [
    ("SchedulingBasic/5000Nodes_10000Pods", 3000.0),
    ("SchedulingWhileGated/1Node_10000GatedPods", 130.0),
];

pub fn measure() -> Vec<Metric> {
    let Some(program) = std::env::var_os("SCHEDULER_PERF") else {
        println!("  skipping the scheduler: SCHEDULER_PERF is not set to that benchmark's program");
        return Vec::new();
    };
    let run = |(workload, goal): (&str, f64)| {
        let mut command = Command::new(&program);
        command.args([workload, "--exact", "--stored", "--shrink", &crate::shrink().to_string()]);
        // Unset `KUBERNETES` to measure only kactor. `--stored` pauses the scheduler until all pods exist, which is not
        // possible with kube-scheduler, so its rate would not be comparable.
        let output = command.env_remove("KUBERNETES").output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8_lossy(&output.stdout);
        print!("{text}");
        let row = text.lines().last().filter(|it| it.starts_with(workload)).unwrap();
        let rate = row.split_whitespace().nth(3).and_then(|it| it.parse().ok()).unwrap_or(0.0);
        let name = format!("{}: pods bound", workload.split('/').next().unwrap());
        Metric::new(name, rate, Unit::PerSecond).goal(Goal::Value(goal))
    };
    WORKLOADS.map(run).into()
}
