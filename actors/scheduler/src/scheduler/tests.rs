//! Tests of the scheduler's steps, bindings and conflicts, and that no node is ever overcommitted.

use kactor_cache::ObjectChange;
use kactor_cache::fixture::{self, ClusterFixture, key_of};
use proptest::prelude::*;

use super::*;

mod binding;
mod equivalent_pods;
mod explain;
mod preemption;

struct Harness {
    fixture: ClusterFixture,
    scheduler: Scheduler,
    now: Duration,
}

impl Harness {
    fn new(cluster: &str) -> Self {
        Self::with_profile(cluster, Profile::default_scheduler())
    }

    fn with_profile(cluster: &str, profile: Profile) -> Self {
        let fixture = fixture::parse(cluster);
        let mut scheduler = Scheduler::new(vec![profile], 1);
        let changes: Vec<ObjectChange> =
            fixture.cache().objects().cloned().map(ObjectChange::added).collect();
        scheduler.apply_changes(&changes, fixture.cache());
        Self { fixture, scheduler, now: Duration::from_secs(1) }
    }

    fn apply_line(&mut self, line: &str) {
        let change = self.fixture.apply_line(line);
        self.scheduler.apply_changes(&[change], self.fixture.cache());
    }

    fn delete(&mut self, object_ref: &str) {
        let change = self.fixture.delete(&key_of(object_ref));
        self.scheduler.apply_changes(&[change], self.fixture.cache());
    }

    fn step(&mut self) -> SchedulerStep {
        self.now += Duration::from_secs(20);
        self.scheduler.step(self.fixture.cache(), self.now)
    }

    /// Imitates the API: rejects a stale precondition, or else binds the pod and writes the node's allocation key (an
    /// internal object whose revision detects concurrent bindings).
    fn bind(&mut self, request: &BindRequest) -> BindOutcome {
        let allocation = key_of(&format!("alloc/x/{}", request.node));
        let allocation =
            Key::new(allocation.group(), allocation.resource(), "", &request.node).unwrap();
        let current = self.fixture.cache().meta(&allocation).map(|it| it.revision);
        if current != request.allocation {
            return BindOutcome::Conflict { allocation: current };
        }
        let Some(mut body) = self.fixture.body(&request.pod).cloned() else {
            return BindOutcome::Failed;
        };
        if body["spec"]["nodeName"].is_string() {
            return BindOutcome::Conflict { allocation: current };
        }
        body["spec"]["nodeName"] = (*request.node).into();
        let bound = self.fixture.put(&request.pod, body);
        let allocation_change = self.fixture.put(&allocation, serde_json::json!({}));
        self.scheduler.apply_changes(&[bound, allocation_change], self.fixture.cache());
        BindOutcome::Bound
    }

    /// Steps and binds until no more bindings are requested.
    fn settle(&mut self) -> Vec<SchedulingOutcome> {
        let mut outcomes = Vec::new();
        for _ in 0..500 {
            let step = self.step();
            outcomes.extend(step.outcomes);
            if step.binds.is_empty() {
                return outcomes;
            }
            for request in step.binds {
                let outcome = self.bind(&request);
                outcomes.extend(self.scheduler.finish_binding(&request, outcome));
                self.assert_no_node_is_overcommitted();
            }
        }
        panic!("the scheduler did not settle: {}", self.scheduler.summary());
    }

    fn assert_no_node_is_overcommitted(&self) {
        for node in self.fixture.cache().nodes().iter() {
            let on_node = self.fixture.cache().pods().on_node(node.name());
            let cpu: i64 = on_node.map(|it| it.spec.requests.get("cpu")).sum();
            assert!(cpu <= node.allocatable.get("cpu"), "{} has {cpu}", node.name());
        }
    }

    fn node_of(&self, pod: &str) -> Option<String> {
        self.fixture.cache().pods().get(&key_of(pod))?.node.as_ref().map(ToString::to_string)
    }
}

#[test]
fn binds_until_full_and_reports_the_rest() {
    let mut text = String::from("node/a cpu=2\nnode/b cpu=2\n");
    for n in 0..5 {
        text.push_str(&format!("pod/p{n} cpu=1\n"));
    }
    let mut harness = Harness::new(&text);
    let outcomes = harness.settle();
    let n_bound =
        outcomes.iter().filter(|it| matches!(it, SchedulingOutcome::Bound { .. })).count();
    assert_eq!(n_bound, 4);
    let messages: Vec<_> = outcomes
        .iter()
        .filter_map(|it| match it {
            SchedulingOutcome::Unschedulable { fit_error, .. } => Some(fit_error.to_string()),
            SchedulingOutcome::Bound { .. } => None,
        })
        .collect();
    assert_eq!(
        messages.last().unwrap(),
        "0/2 nodes are available: 2 Insufficient cpu. preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod."
    );
}

#[test]
fn retries_unschedulable_pod_when_capacity_frees_up() {
    let mut harness = Harness::new("node/a cpu=1\npod/x cpu=1 node=a\npod/p cpu=1");
    harness.settle();
    assert_eq!(harness.node_of("pod/p"), None);
    assert!(harness.step().outcomes.is_empty(), "the pod is not retried without an event");
    harness.delete("pod/x");
    harness.settle();
    assert_eq!(harness.node_of("pod/p").as_deref(), Some("a"));
}

#[test]
fn one_binding_per_node_is_in_flight() {
    let mut harness = Harness::new("node/a\npod/p cpu=1\npod/q cpu=1");
    let step = harness.step();
    assert_eq!(step.binds.len(), 1);
    assert!(harness.step().binds.is_empty());
    let first = &step.binds[0];
    assert_eq!(harness.bind(first), BindOutcome::Bound);
    assert!(harness.scheduler.finish_binding(first, BindOutcome::Bound).is_some());
    let second = harness.step().binds;
    assert_eq!(second.len(), 1);
    assert!(
        second[0].allocation.is_some(),
        "the second binding requires the revision that the first wrote"
    );
}

#[test]
fn conflict_rechecks_only_that_node() {
    let mut harness = Harness::new("node/a cpu=2\npod/p cpu=1");
    let step = harness.step();
    // Another scheduler binds a pod to the node in the meantime.
    harness.apply_line("pod/other cpu=1 node=a");
    let allocation_key = Key::new("kactor.internal", "allocations", "", "a").unwrap();
    let change = harness.fixture.put(&allocation_key, serde_json::json!({}));
    let outcome = harness.bind(&step.binds[0]);
    assert!(matches!(outcome, BindOutcome::Conflict { .. }), "{outcome:?}");
    harness.scheduler.finish_binding(&step.binds[0], outcome);
    assert!(harness.step().binds.is_empty(), "the cache does not show the conflicting write yet");
    harness.scheduler.apply_changes(&[change], harness.fixture.cache());
    let retried = harness.step().binds;
    assert_eq!(retried.len(), 1);
    assert_eq!(harness.bind(&retried[0]), BindOutcome::Bound);
    harness.assert_no_node_is_overcommitted();
}

/// A leader that regains its lease in the same epoch schedules the pod again, while an earlier binding may still
/// succeed.
#[test]
fn pod_bound_elsewhere_does_not_block_node_queue() {
    let mut harness = Harness::new("node/a cpu=4\npod/p cpu=1\npod/q cpu=1");
    let step = harness.step();
    let [request] = &step.binds[..] else { panic!("one binding per node: {step:?}") };
    let bound_elsewhere = request.pod.name().to_owned();
    let other = if bound_elsewhere == "p" { "pod/q" } else { "pod/p" };
    let bound = harness.fixture.apply_line(&format!("pod/{bound_elsewhere} cpu=1 node=b"));
    let outcome = harness.bind(request);
    assert!(matches!(outcome, BindOutcome::Conflict { .. }), "{outcome:?}");
    harness.scheduler.finish_binding(request, outcome);
    harness.scheduler.apply_changes(&[bound], harness.fixture.cache());
    harness.settle();
    assert_eq!(harness.node_of(other).as_deref(), Some("a"));
}

#[test]
fn conflict_without_capacity_requeues_pod() {
    let mut harness = Harness::new("node/a cpu=1\npod/p cpu=1");
    let step = harness.step();
    harness.apply_line("pod/other cpu=1 node=a");
    let allocation_key = Key::new("kactor.internal", "allocations", "", "a").unwrap();
    let change = harness.fixture.put(&allocation_key, serde_json::json!({}));
    harness.scheduler.apply_changes(&[change], harness.fixture.cache());
    let outcome = harness.bind(&step.binds[0]);
    harness.scheduler.finish_binding(&step.binds[0], outcome);
    let outcomes = harness.settle();
    assert!(matches!(&outcomes[..], [SchedulingOutcome::Unschedulable { .. }]), "{outcomes:?}");
}

#[test]
fn change_older_than_binding_does_not_requeue_pod() {
    let mut harness = Harness::new("node/a cpu=1\npod/p cpu=1");
    let step = harness.step();
    harness.scheduler.finish_binding(&step.binds[0], BindOutcome::Bound);
    harness.apply_line("pod/p cpu=1 app=changed");
    assert_eq!(harness.step(), SchedulerStep::default());
}

#[test]
fn failed_binding_releases_capacity() {
    let mut harness = Harness::new("node/a cpu=1\npod/p cpu=1");
    let step = harness.step();
    harness.delete("pod/p");
    assert_eq!(harness.bind(&step.binds[0]), BindOutcome::Failed);
    harness.scheduler.finish_binding(&step.binds[0], BindOutcome::Failed);
    harness.apply_line("pod/q cpu=1");
    harness.settle();
    assert_eq!(harness.node_of("pod/q").as_deref(), Some("a"));
}

#[test]
fn binding_result_does_not_affect_pod_with_same_name() {
    let mut harness = Harness::new("node/a cpu=1\npod/p cpu=1");
    let step = harness.step();
    let outcome = harness.bind(&step.binds[0]);
    harness.delete("pod/p");
    harness.apply_line("pod/p cpu=1 uid=next");
    harness.scheduler.finish_binding(&step.binds[0], outcome);
    harness.settle();
    assert_eq!(harness.node_of("pod/p").as_deref(), Some("a"));
}

#[test]
fn ignores_gated_pods_and_other_schedulers() {
    let mut harness = Harness::new(
        r#"
node/a
pod/p .spec.schedulerName=custom
pod/q .spec.schedulingGates=[{"name":"x"}]
pod/r deleting=5
"#,
    );
    assert_eq!(harness.step(), SchedulerStep::default());
}

proptest! {
    #[test]
    fn never_overcommits_a_node(steps in prop::collection::vec((0..6_u8, 0..8_u8, 1..4_u16), 1..40)) {
        let mut harness = Harness::new("node/n0 cpu=2\nnode/n1 cpu=3");
        for (action, name, cpu) in steps {
            match action {
                0..=2 => {
                    if harness.fixture.body(&key_of(&format!("pod/p{name}"))).is_none() {
                        harness.apply_line(&format!("pod/p{name} cpu={}m", cpu * 500));
                    }
                }
                3 => harness.delete(&format!("pod/p{name}")),
                4 => {
                    // A single step, without running until the scheduler settles.
                    let step = harness.step();
                    for request in step.binds {
                        let outcome = harness.bind(&request);
                        harness.scheduler.finish_binding(&request, outcome);
                    }
                }
                _ => { harness.settle(); }
            }
            harness.assert_no_node_is_overcommitted();
        }
        harness.settle();
        // Every pod that would fit somewhere is bound.
        for pod in harness.fixture.cache().pods().iter().filter(|it| it.node.is_none()) {
            let fits = harness.fixture.cache().nodes().iter().any(|node| {
                let used: i64 = harness.fixture.cache().pods().on_node(node.name()).map(|it| it.spec.requests.get("cpu")).sum();
                used + pod.spec.requests.get("cpu") <= node.allocatable.get("cpu")
            });
            prop_assert!(!fits, "{} could run", pod.name());
        }
    }
}

#[test]
fn spreads_pods_of_one_owner_by_default() {
    for (owner, expected) in [("rs/db", "b"), ("rc/db", "b"), ("sts/db", "b"), ("job/db", "a")] {
        let mut harness = Harness::new(&format!(
            "node/a cpu=64 memory=1Ti\nnode/b cpu=1\n{owner}\npod/db-0 owner={owner} node=a\npod/db-1 owner={owner}"
        ));
        harness.settle();
        assert_eq!(harness.node_of("pod/db-1").as_deref(), Some(expected), "{owner}");
    }
}

#[test]
fn resized_pod_frees_capacity_once_status_confirms() {
    let status_with_cpu = |cpu: &str| {
        format!(
            r#".status.containerStatuses=[{{"name":"main","allocatedResources":{{"cpu":"{cpu}"}},"resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]"#
        )
    };
    let infeasible =
        r#".status.conditions=[{"type":"PodResizePending","status":"True","reason":"Infeasible"}]"#;
    for (resized, fits) in [
        (format!("cpu=1 {}", status_with_cpu("2")), false),
        (format!("cpu=1 {}", status_with_cpu("1")), true),
        (format!("cpu=2 {}", status_with_cpu("1")), false),
        (format!("cpu=9 {} {infeasible}", status_with_cpu("1")), true),
    ] {
        let mut harness = Harness::new(&format!(
            "node/a cpu=2\npod/x node=a cpu=2 {}\npod/p cpu=1",
            status_with_cpu("2")
        ));
        assert!(harness.step().binds.is_empty());
        harness.apply_line(&format!("pod/x node=a {resized}"));
        assert_eq!(harness.step().binds.len(), usize::from(fits), "{resized}");
    }
}

#[test]
fn only_sidecar_init_containers_hold_host_ports() {
    for (policy, fits) in [(r#","restartPolicy":"Always""#, false), ("", true)] {
        let init =
            format!(r#"[{{"name":"s","ports":[{{"containerPort":80,"hostPort":80}}]{policy}}}]"#);
        let mut harness = Harness::new(&format!(
            "node/a\npod/x node=a .spec.initContainers={init}\npod/p hostport=80"
        ));
        assert_eq!(harness.step().binds.len(), usize::from(fits), "{policy}");
    }
}
