//! Tests of the oracles: each bug injected into the production code must be caught by the oracle that checks that
//! invariant.
//!
//! Bugs are injected through `SimHooks`, so the code under test is the production code. The same scenario passes
//! without the bug.
//!
//! In scenario YAML, `lasts` is the minimum duration of the run, `programs` sets the behavior of containers, and `ends`
//! makes a container exit. Oracle names are part of the simulator's output and cannot change; "reign" in them means
//! leader epoch. docs/simulations.md describes every oracle. The less obvious names are:
//!
//! - `given-to-one-node`: no two nodes get the same pod CIDR or the same ReadWriteOnce volume.
//! - `services-name-ready-pods`: a Service's EndpointSlices list exactly its ready pods.
//! - `tolerations-kept`: a taint evicts a pod only after the pod's toleration has expired.
//! - `quotas-kept`, `disruption-budgets-kept`: ResourceQuotas and PodDisruptionBudgets are enforced.
//! - `owners-honoured`: the dependents of deleted owners are garbage collected.
//!
//! `hosts: 3+2` means three control hosts (c1, c2, c3) and two workers (w1, w2).

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod consistency;
mod disabled_controllers;
mod disk;
mod fixtures;
mod liveness;
mod replica;
mod store;

use std::rc::Rc;

use disk::SkipSyncs;
use fixtures::{CONTROLLER_WORKLOAD, UNREACHABLE_NODE};
use kactor_simulations::SimHooks;
use kactor_simulations::scenario::{RunConfig, Scenario, run};
use replica::{HalfCheckpoints, ReorderCommands};
use store::{LogBug, StoreBugs, WatchBug, WriteBug};

/// An injected bug, the oracle that must catch it, and the maximum number of seeds to try.
struct InjectedBug {
    name: &'static str,
    caught_by: &'static str,
    scenario: &'static str,
    n_seeds: u64,
    hooks: fn() -> Rc<dyn SimHooks>,
}

/// A Deployment whose pods request one CPU each, so that they do not all fit on one node.
const WEB_DEPLOYMENT: &str = "
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 6
      strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 1}}
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: web, image: 'web:1', resources: {requests: {cpu: '1'}}}]
";

/// Updates the Deployment to another image.
const ROLLOUT: &str = "faults: [at 20s apply next.yaml]\nlasts: 60s";
const NO_FAULTS: &str = "lasts: 60s";
const POWER_LOSS: &str = "faults: [at 20s crash c1 for 5s, at 40s crash c1 for 5s]\nlasts: 60s";
/// Uses objects large enough to trigger a checkpoint, from which a host then restarts.
const LARGE_OBJECTS: &str = "faults: [at 20s crash c2 for 5s]\nlasts: 40s";
const ISOLATED: &str = "faults: [at 10s isolate c2 for 40s]\nlasts: 60s";
/// Leaders with slow disks transfer leadership while their controllers are working.
const LEADERSHIP_TRANSFER: &str = "
faults:
  - at 10s slow disk of leader to 1500ms for 9s
  - at 12s scale deployment/web to 2
  - at 80s slow disk of leader to 1500ms for 9s
  - at 82s scale deployment/web to 6
  - at 150s slow disk of leader to 1500ms for 9s
  - at 152s scale deployment/web to 2
lasts: 170s";
const SCALE_DOWN: &str = "faults: [at 10s scale deployment/web to 2]\nlasts: 40s";
/// Six pods, of which at most one may be unavailable.
const DRAINED: &str = "  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: web}
    spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
faults: [at 20s drain w1]
lasts: 40s";
/// A StatefulSet, a DaemonSet and an Indexed Job. A partitioned worker is drained, so its pods terminate late.
const OTHER_WORKLOADS: &str = "  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      replicas: 3
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec: {containers: [{name: db, image: 'db:1'}]}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: log}
    spec:
      selector: {matchLabels: {app: log}}
      template:
        metadata: {labels: {app: log}}
        spec: {containers: [{name: log, image: 'log:1'}]}
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: sums}
    spec:
      completions: 4
      parallelism: 2
      completionMode: Indexed
      template:
        spec: {restartPolicy: Never, containers: [{name: sum, image: 'sum:1'}]}
programs: [{image: sum, ends: {after: 2s}}]
faults: [at 15s isolate w1 for 20s, at 17s drain w1]
lasts: 40s";
const FINALIZER: &str = "faults: [at 10s delete configmap/held]\nlasts: 20s";

const BUGS: &[InjectedBug] = &[
    InjectedBug {
        name: "acknowledge before the sync",
        caught_by: "acknowledged-writes-survive",
        scenario: POWER_LOSS,
        n_seeds: 3,
        hooks: || Rc::new(SkipSyncs),
    },
    InjectedBug {
        name: "apply commands in another order",
        caught_by: "log-matching",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(ReorderCommands),
    },
    InjectedBug {
        name: "persist half of a checkpoint",
        caught_by: "equal-states",
        scenario: LARGE_OBJECTS,
        n_seeds: 1,
        hooks: || Rc::new(HalfCheckpoints),
    },
    InjectedBug {
        name: "read without confirming leadership",
        caught_by: "linearizable-store",
        scenario: ISOLATED,
        n_seeds: 2,
        hooks: || Rc::new(StoreBugs::with_log_bug(LogBug::StaleReads)),
    },
    InjectedBug {
        name: "acknowledge a write without committing it",
        caught_by: "acknowledged-writes-survive",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_log_bug(LogBug::DropWrites)),
    },
    InjectedBug {
        name: "ignore the leader epoch of a proposal",
        caught_by: "deposed-reign-changes-nothing",
        scenario: LEADERSHIP_TRANSFER,
        n_seeds: 4,
        hooks: || Rc::new(StoreBugs::with_log_bug(LogBug::IgnoreLeaderEpoch)),
    },
    InjectedBug {
        name: "drop a watch event",
        caught_by: "complete-watches",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_watch_bug(WatchBug::DropEvents)),
    },
    InjectedBug {
        name: "deliver a watch event twice",
        caught_by: "complete-watches",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_watch_bug(WatchBug::DuplicateEvents)),
    },
    InjectedBug {
        name: "bind without checking node capacity",
        caught_by: "no-overcommitted-node",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::BindToOneNode)),
    },
    InjectedBug {
        name: "bind a pod a second time",
        caught_by: "pod-on-one-node",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::Rebind)),
    },
    InjectedBug {
        name: "skip maxUnavailable",
        caught_by: "rolling-updates-in-bounds",
        scenario: ROLLOUT,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::ScaleToZero)),
    },
    InjectedBug {
        name: "skip maxSurge",
        caught_by: "rolling-updates-in-bounds",
        scenario: ROLLOUT,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::ScaleToDouble)),
    },
    InjectedBug {
        name: "let two evictions count the same pods",
        caught_by: "disruption-budgets-kept",
        scenario: DRAINED,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::DropPdbPreconditions)),
    },
    InjectedBug {
        name: "lose a finalizer",
        caught_by: "finalizers-honoured",
        scenario: FINALIZER,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::LoseFinalizers)),
    },
    InjectedBug {
        name: "clear a deletion timestamp",
        caught_by: "finalizers-honoured",
        scenario: SCALE_DOWN,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::UndeletePods)),
    },
    InjectedBug {
        name: "remove a pod before its node has terminated it",
        caught_by: "one-pod-per-ordinal",
        scenario: OTHER_WORKLOADS,
        n_seeds: 3,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::RemoveTerminatingPods)),
    },
    InjectedBug {
        name: "count an index twice",
        caught_by: "job-indexes-counted-once",
        scenario: OTHER_WORKLOADS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::CountJobIndexTwice)),
    },
    InjectedBug {
        name: "bind all pods of a DaemonSet to one node",
        caught_by: "one-daemon-pod-per-node",
        scenario: OTHER_WORKLOADS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::BindToOneNode)),
    },
    InjectedBug {
        name: "never update an EndpointSlice",
        caught_by: "services-name-ready-pods",
        scenario: CONTROLLER_WORKLOAD,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::StaleEndpointSlices)),
    },
    InjectedBug {
        name: "keep the dependents of a deleted owner",
        caught_by: "owners-honoured",
        scenario: CONTROLLER_WORKLOAD,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::KeepDependents)),
    },
    InjectedBug {
        name: "collect the dependents of a live owner",
        caught_by: "dependents-kept",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::RemoveDependents)),
    },
    InjectedBug {
        name: "run a CronJob schedule twice",
        caught_by: "cron-times-run-once",
        scenario: CONTROLLER_WORKLOAD,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::DuplicateJobs)),
    },
    InjectedBug {
        name: "do not record quota usage",
        caught_by: "quotas-kept",
        scenario: CONTROLLER_WORKLOAD,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::StaleQuotaUsage)),
    },
    InjectedBug {
        name: "remove a PVC that is in use",
        caught_by: "volumes-bound-once",
        scenario: CONTROLLER_WORKLOAD,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::RemovePvcInUse)),
    },
    InjectedBug {
        name: "never scale down",
        caught_by: "autoscaled-in-bounds",
        scenario: CONTROLLER_WORKLOAD,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::NeverScaleDown)),
    },
    InjectedBug {
        name: "backdate taints",
        caught_by: "tolerations-kept",
        scenario: UNREACHABLE_NODE,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::BackdateTaints)),
    },
    InjectedBug {
        name: "give all nodes the same pod CIDR",
        caught_by: "given-to-one-node",
        scenario: NO_FAULTS,
        n_seeds: 1,
        hooks: || Rc::new(StoreBugs::with_write_bug(WriteBug::SamePodCidr)),
    },
];

fn scenario(fragment: &str) -> Scenario {
    let finalizer_object = "  - {apiVersion: v1, kind: ConfigMap, metadata: {name: held, finalizers: [held.kactor.dev/a]}}\n";
    let large = |nth: u32| {
        let data = "v".repeat(900_000);
        format!(
            "  - {{apiVersion: v1, kind: ConfigMap, metadata: {{name: large-{nth}}}, data: {{x: {data}}}}}\n"
        )
    };
    let large = if fragment == LARGE_OBJECTS { (0..8).map(large).collect() } else { String::new() };
    let text = format!("hosts: 3+2{WEB_DEPLOYMENT}{finalizer_object}{large}{fragment}\n");
    let text = match fragment {
        POWER_LOSS | CONTROLLER_WORKLOAD | UNREACHABLE_NODE => text.replace("3+2", "1+2"),
        DRAINED => text.replace("3+2", "3+3"), // The other nodes have room for one node's pods.
        _ => text,
    };
    let next_manifest = WEB_DEPLOYMENT.lines().skip(2).map(|it| format!("{}\n", &it[4..]));
    let next_manifest = next_manifest.collect::<String>().replace("web:1", "web:2");
    Scenario::parse("injected-bug.yaml", &text, &|_| Ok(next_manifest.clone())).unwrap()
}

/// Returns the seed with which the oracle catches the bug, or an error that lists the other failures.
fn find_catching_seed(bug: &InjectedBug) -> Result<u64, String> {
    let mut other_failures = Vec::new();
    for seed in 1..=bug.n_seeds {
        println!("{} with seed {seed}", bug.name); // Identifies a run that hangs.
        let stop_on = Some(bug.caught_by);
        let config = RunConfig::new(scenario(bug.scenario), seed);
        let report = run(&RunConfig { stop_on, hooks: (bug.hooks)(), ..config });
        if report.oracles.get(bug.caught_by) == Some(&false) {
            return Ok(seed);
        }
        other_failures.extend(report.failures.iter().map(ToString::to_string));
    }
    Err(format!("{} is not caught by {}: {other_failures:?}", bug.name, bug.caught_by))
}

#[test]
fn every_injected_bug_is_caught_by_its_oracle() {
    let results: Vec<_> = BUGS.iter().map(|it| (it, find_catching_seed(it))).collect();
    let mut missed = Vec::new();
    for (bug, result) in results {
        match result {
            Ok(seed) => println!("{:<44} {:<34} seed {seed}", bug.name, bug.caught_by),
            Err(error) => missed.push(error),
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn scenarios_pass_without_injected_bugs() {
    for fragment in [
        NO_FAULTS,
        POWER_LOSS,
        LARGE_OBJECTS,
        ISOLATED,
        ROLLOUT,
        FINALIZER,
        SCALE_DOWN,
        DRAINED,
        OTHER_WORKLOADS,
        CONTROLLER_WORKLOAD,
        UNREACHABLE_NODE,
    ] {
        let report = run(&RunConfig::new(scenario(fragment), 1));
        let violated: Vec<_> = report.oracles.iter().filter(|it| !it.1).collect();
        assert!(violated.is_empty(), "{fragment}: {violated:?} {:?}", report.failures);
    }
}
