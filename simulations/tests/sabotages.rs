//! The oracles are tested: each sabotage of the production code must be caught, by the oracle that guards that promise.
//!
//! A sabotage stands at a seam (`Seams`): the code under test is the production code, and the same scenario passes without it.

#![allow(clippy::unwrap_used, reason = "a test's failure is a panic")]

mod disk;
mod idle;
mod replica;
mod store;
mod texts;

use std::rc::Rc;

use disk::SyncsSeldom;
use kactor_simulations::Seams;
use kactor_simulations::scenario::{Scenario, Setup, run};
use replica::{HalfCheckpoints, OtherOrder};
use store::{Answer, Decide, Hear, Sabotaged};
use texts::{KEPT, LOST};

/// One mistake, who must find it, and with how many seeds at most.
struct Sabotage {
    name: &'static str,
    caught_by: &'static str,
    scenario: &'static str,
    n_seeds: u64,
    seams: fn() -> Rc<dyn Seams>,
}

/// A Deployment of pods that take a whole CPU each, so that one node has no room for all.
const WEB: &str = "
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

/// The same with another image.
const ROLLOUT: &str = "faults: [at 20s apply next.yaml]\nlasts: 60s";
const CALM: &str = "lasts: 60s";
const POWER: &str = "faults: [at 20s crash c1 for 5s, at 40s crash c1 for 5s]\nlasts: 60s";
/// With objects so large that a checkpoint is due, from which a host begins again.
const LARGE: &str = "faults: [at 20s crash c2 for 5s]\nlasts: 40s";
const ALONE: &str = "faults: [at 10s isolate c2 for 40s]\nlasts: 60s";
/// Leaders whose disks are slow hand over, in the middle of what their actors do.
const HANDED_OVER: &str = "
faults:
  - at 10s slow disk of leader to 1500ms for 9s
  - at 12s scale deployment/web to 2
  - at 80s slow disk of leader to 1500ms for 9s
  - at 82s scale deployment/web to 6
  - at 150s slow disk of leader to 1500ms for 9s
  - at 152s scale deployment/web to 2
lasts: 170s";
const FEWER: &str = "faults: [at 10s scale deployment/web to 2]\nlasts: 40s";
/// Six pods, of which one at a time may be missing.
const DRAINED: &str = "  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: web}
    spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
faults: [at 20s drain w1]
lasts: 40s";
/// A StatefulSet, a DaemonSet and an Indexed Job. A worker is drained that is cut off, so that it ends its pods late.
const SETS: &str = "  - apiVersion: apps/v1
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
const HELD: &str = "faults: [at 10s delete configmap/held]\nlasts: 20s";

const TABLE: &[Sabotage] = &[
    Sabotage {
        name: "acknowledge before the sync",
        caught_by: "acknowledged-writes-survive",
        scenario: POWER,
        n_seeds: 3,
        seams: || Rc::new(SyncsSeldom),
    },
    Sabotage {
        name: "apply commands in another order",
        caught_by: "log-matching",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(OtherOrder),
    },
    Sabotage {
        name: "keep half of a checkpoint",
        caught_by: "equal-states",
        scenario: LARGE,
        n_seeds: 1,
        seams: || Rc::new(HalfCheckpoints),
    },
    Sabotage {
        name: "read without asking who leads",
        caught_by: "linearizable-store",
        scenario: ALONE,
        n_seeds: 2,
        seams: || Rc::new(Sabotaged::answering(Answer::StaleReads)),
    },
    Sabotage {
        name: "answer a write that was never made",
        caught_by: "acknowledged-writes-survive",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::answering(Answer::Unmade)),
    },
    Sabotage {
        name: "forget the reign of a leader's actors",
        caught_by: "deposed-reign-changes-nothing",
        scenario: HANDED_OVER,
        n_seeds: 4,
        seams: || Rc::new(Sabotaged::answering(Answer::AnyReign)),
    },
    Sabotage {
        name: "drop an event of a watch",
        caught_by: "complete-watches",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::hearing(Hear::Less)),
    },
    Sabotage {
        name: "deliver an event of a watch twice",
        caught_by: "complete-watches",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::hearing(Hear::Twice)),
    },
    Sabotage {
        name: "bind without looking for room",
        caught_by: "no-overcommitted-node",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::OneNode)),
    },
    Sabotage {
        name: "bind a pod a second time",
        caught_by: "pod-on-one-node",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::Rebind)),
    },
    Sabotage {
        name: "skip maxUnavailable",
        caught_by: "rolling-updates-in-bounds",
        scenario: ROLLOUT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::ShrinkAtOnce)),
    },
    Sabotage {
        name: "skip maxSurge",
        caught_by: "rolling-updates-in-bounds",
        scenario: ROLLOUT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::GrowAtOnce)),
    },
    Sabotage {
        name: "let two evictions count the same pods",
        caught_by: "disruption-budgets-kept",
        scenario: DRAINED,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::AnyBudget)),
    },
    Sabotage {
        name: "lose a finalizer",
        caught_by: "finalizers-honoured",
        scenario: HELD,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::LoseFinalizers)),
    },
    Sabotage {
        name: "take a deletion back",
        caught_by: "finalizers-honoured",
        scenario: FEWER,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::Revive)),
    },
    Sabotage {
        name: "forget a pod before its node has ended it",
        caught_by: "one-pod-per-ordinal",
        scenario: SETS,
        n_seeds: 3,
        seams: || Rc::new(Sabotaged::deciding(Decide::ForgetEnding)),
    },
    Sabotage {
        name: "count an index twice",
        caught_by: "job-indexes-counted-once",
        scenario: SETS,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::CountTwice)),
    },
    Sabotage {
        name: "bind all pods of a DaemonSet to one node",
        caught_by: "one-daemon-pod-per-node",
        scenario: SETS,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::OneNode)),
    },
    Sabotage {
        name: "leave a slice as it was made",
        caught_by: "services-name-ready-pods",
        scenario: KEPT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::KeepEndpoints)),
    },
    Sabotage {
        name: "leave what a deleted owner has left",
        caught_by: "owners-honoured",
        scenario: KEPT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::KeepDependents)),
    },
    Sabotage {
        name: "collect what an owner still has",
        caught_by: "dependents-kept",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::TakeDependents)),
    },
    Sabotage {
        name: "run a time of a CronJob twice",
        caught_by: "cron-times-run-once",
        scenario: KEPT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::RunTwice)),
    },
    Sabotage {
        name: "use what a quota bounds without taking it",
        caught_by: "quotas-kept",
        scenario: KEPT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::KeepUsed)),
    },
    Sabotage {
        name: "remove a claim that a pod uses",
        caught_by: "volumes-bound-once",
        scenario: KEPT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::ForgetUse)),
    },
    Sabotage {
        name: "never scale down",
        caught_by: "autoscaled-in-bounds",
        scenario: KEPT,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::NeverShrink)),
    },
    Sabotage {
        name: "count a toleration from before the taint",
        caught_by: "tolerations-kept",
        scenario: LOST,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::OldTaints)),
    },
    Sabotage {
        name: "give all nodes the same range",
        caught_by: "given-to-one-node",
        scenario: CALM,
        n_seeds: 1,
        seams: || Rc::new(Sabotaged::deciding(Decide::OneRange)),
    },
];

fn scenario(rest: &str) -> Scenario {
    let held = "  - {apiVersion: v1, kind: ConfigMap, metadata: {name: held, finalizers: [held.kactor.dev/a]}}\n";
    let large = |nth: u32| {
        let data = "v".repeat(900_000);
        format!(
            "  - {{apiVersion: v1, kind: ConfigMap, metadata: {{name: large-{nth}}}, data: {{x: {data}}}}}\n"
        )
    };
    let large = if rest == LARGE { (0..8).map(large).collect() } else { String::new() };
    let text = format!("hosts: 3+2{WEB}{held}{large}{rest}\n");
    let text = match rest {
        POWER | KEPT | LOST => text.replace("3+2", "1+2"),
        DRAINED => text.replace("3+2", "3+3"), // The others have room for the pods of one.
        _ => text,
    };
    let next = WEB.lines().skip(2).map(|it| format!("{}\n", &it[4..]));
    let next = next.collect::<String>().replace("web:1", "web:2");
    Scenario::parse("sabotage.yaml", &text, &|_| Ok(next.clone())).unwrap()
}

/// Whether the oracle finds it with one of the seeds; says what the others saw.
fn look(sabotage: &Sabotage) -> Result<u64, String> {
    let mut seen = Vec::new();
    for seed in 1..=sabotage.n_seeds {
        println!("{} with seed {seed}", sabotage.name); // Names the one that does not end.
        let until = Some(sabotage.caught_by);
        let setup = Setup::new(scenario(sabotage.scenario), seed);
        let report = run(&Setup { until, seams: (sabotage.seams)(), ..setup });
        if report.oracles.get(sabotage.caught_by) == Some(&false) {
            return Ok(seed);
        }
        seen.extend(report.failures.iter().map(ToString::to_string));
    }
    Err(format!("{} is not caught by {}: {seen:?}", sabotage.name, sabotage.caught_by))
}

#[test]
fn every_sabotage_is_caught_by_the_oracle_that_guards_the_promise() {
    let looks: Vec<_> = TABLE.iter().map(|it| (it, look(it))).collect();
    let mut missed = Vec::new();
    for (sabotage, look) in looks {
        match look {
            Ok(seed) => println!("{:<44} {:<34} seed {seed}", sabotage.name, sabotage.caught_by),
            Err(why) => missed.push(why),
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn the_same_scenarios_pass_without_a_sabotage() {
    for rest in [CALM, POWER, LARGE, ALONE, ROLLOUT, HELD, FEWER, DRAINED, SETS, KEPT, LOST] {
        let report = run(&Setup::new(scenario(rest), 1));
        let broken: Vec<_> = report.oracles.iter().filter(|it| !it.1).collect();
        assert!(broken.is_empty(), "{rest}: {broken:?} {:?}", report.failures);
    }
}
