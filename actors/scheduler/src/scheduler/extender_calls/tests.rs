//! Tests of scheduling and preemption with extenders.

use kactor_cache::ObjectChange;
use kactor_cache::fixture::{self, ClusterFixture};

use super::*;
use crate::configuration::SchedulerConfiguration;
use crate::extender_api::tests::extender;
use crate::plugin::dry_run::PreemptionCandidate;
use crate::scheduler::{PreemptionQuery, SchedulingOutcome};

struct Harness {
    fixture: ClusterFixture,
    scheduler: Scheduler,
    now: Duration,
}

impl Harness {
    /// Uses one extender, which manages the GPU resource.
    fn new(cluster: &str) -> Self {
        Self::with_extender(
            Extender { resources: vec!["a.com/gpu".to_owned()], ..extender() },
            cluster,
        )
    }

    /// Uses one extender, which only has a preempt verb.
    fn with_preempt_extender(cluster: &str) -> Self {
        let (filter, prioritize, preempt) = (String::new(), String::new(), "preempt".to_owned());
        Self::with_extender(Extender { filter, prioritize, preempt, ..extender() }, cluster)
    }

    fn apply_line(&mut self, line: &str) {
        let change = self.fixture.apply_line(line);
        self.scheduler.apply_changes(&[change], self.fixture.cache());
    }

    /// Responds with these victims on these nodes, such as `a: x y, b: z`.
    fn accept_victims(&mut self, query: &PreemptionQuery, candidates: &str) -> SchedulerStep {
        let pod = |name: &str| {
            (fixture::key_of(&format!("pod/{name}")), Uid::from(format!("uid-pod-{name}").as_str()))
        };
        let candidates =
            candidates.split(", ").filter_map(|it| it.split_once(": ")).map(|(node, names)| {
                PreemptionCandidate::new(node.into(), names.split(' ').map(pod).collect(), 0)
            });
        self.scheduler.finish_preemption_query(query, Ok(candidates.collect()));
        self.scheduler.step(self.fixture.cache(), self.now)
    }

    fn with_extender(extender: Extender, cluster: &str) -> Self {
        let fixture = fixture::parse(cluster);
        let extenders = vec![Arc::new(extender)];
        let configuration =
            SchedulerConfiguration { extenders, ..SchedulerConfiguration::default() };
        let mut scheduler = Scheduler::configured(configuration, 1);
        let changes: Vec<ObjectChange> =
            fixture.cache().objects().cloned().map(ObjectChange::added).collect();
        scheduler.apply_changes(&changes, fixture.cache());
        Self { fixture, scheduler, now: Duration::ZERO }
    }

    fn step(&mut self) -> SchedulerStep {
        self.now += Duration::from_secs(20);
        self.scheduler.step(self.fixture.cache(), self.now)
    }

    /// Responds by accepting these nodes with their scores and rejecting the others.
    fn respond(&mut self, query: &ExtenderQuery, nodes: &[(&str, i64)]) -> SchedulerStep {
        let accepts = |node: &Arc<str>| nodes.iter().any(|it| *it.0 == **node);
        let (accepted, rejected): (Vec<_>, Vec<_>) = query.nodes.iter().cloned().partition(accepts);
        let result = ExtenderResult {
            nodes: accepted,
            rejected: rejected.into_iter().map(|it| (it, "full".to_owned())).collect(),
            scores: nodes.iter().map(|it| (Arc::from(it.0), it.1)).collect(),
        };
        self.scheduler.finish_extender_query(query, Ok(result));
        self.step()
    }
}

const GPU_REQUEST: &str = r#".spec.containers.0.resources={"requests":{"a.com/gpu":"1"}}"#;
const GPU_ALLOCATABLE: &str =
    r#".status.allocatable={"cpu":"4","memory":"8Gi","pods":"9","a.com/gpu":"1"}"#;

fn cluster() -> String {
    format!(
        "node/a {GPU_ALLOCATABLE}\nnode/b {GPU_ALLOCATABLE}\nnode/c\npod/gpu {GPU_REQUEST}\npod/plain"
    )
}

fn fit_error_messages(step: &SchedulerStep) -> Vec<String> {
    let messages = step.outcomes.iter().filter_map(|it| match it {
        SchedulingOutcome::Unschedulable { fit_error, .. } => Some(fit_error.to_string()),
        SchedulingOutcome::Bound { .. } => None,
    });
    messages.collect()
}

#[test]
fn schedules_other_pods_during_call_and_applies_scores() {
    let mut harness = Harness::new(&cluster());
    let step = harness.step();
    assert_eq!(step.binds.iter().map(|it| it.pod.name()).collect::<Vec<_>>(), ["plain"]);
    let [query] = &step.extender_queries[..] else {
        panic!("expected one extender query: {step:?}")
    };
    assert_eq!(query.nodes.iter().map(|it| &**it).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(harness.step(), SchedulerStep::default(), "the pod waits for the response");
    // The other pod's binding may be in flight on the same node; the GPU pod is assumed there regardless.
    harness.respond(query, &[("a", 0), ("b", 10_000)]);
    let node = harness.scheduler.node_cache().node_of(&query.pod);
    assert_eq!(node.map(|it| &**it), Some("b"));
}

#[test]
fn reports_extender_rejection_and_retries_on_any_event() {
    let mut harness = Harness::new(&cluster());
    let query = harness.step().extender_queries.remove(0);
    let messages = fit_error_messages(&harness.respond(&query, &[]));
    assert_eq!(messages.len(), 1);
    assert!(
        messages[0].starts_with("0/3 nodes are available: 1 Insufficient a.com/gpu, 2 full."),
        "{messages:?}"
    );
    assert!(harness.step().extender_queries.is_empty());
    let change = harness.fixture.apply_line("pod/other node=c");
    harness.scheduler.apply_changes(&[change], harness.fixture.cache());
    assert_eq!(harness.step().extender_queries.len(), 1);
}

#[test]
fn retries_failed_extender_after_backoff() {
    let mut harness = Harness::new(&cluster());
    let query = harness.step().extender_queries.remove(0);
    harness
        .scheduler
        .finish_extender_query(&query, Err("extender http://x: no such host".to_owned()));
    let step = harness.scheduler.step(harness.fixture.cache(), harness.now);
    let messages = fit_error_messages(&step);
    assert!(messages[0].contains("2 extender http://x: no such host"), "{messages:?}");
    assert!(step.extender_queries.is_empty() && step.next.is_some(), "{step:?}");
    assert_eq!(harness.step().extender_queries.len(), 1);
}

#[test]
fn rechecks_capacity_after_response() {
    let mut harness = Harness::new(&cluster());
    let query = harness.step().extender_queries.remove(0);
    let change = harness.fixture.apply_line(&format!("pod/other node=b {GPU_REQUEST}"));
    harness.scheduler.apply_changes(&[change], harness.fixture.cache());
    harness.respond(&query, &[("a", 0), ("b", 10_000)]);
    let node = harness.scheduler.node_cache().node_of(&query.pod);
    assert_eq!(node.map(|it| &**it), Some("a"));
}

#[test]
fn does_not_miss_events_during_call() {
    let mut harness = Harness::new(&cluster());
    let query = harness.step().extender_queries.remove(0);
    harness.apply_line(&format!("node/d {GPU_ALLOCATABLE}"));
    let n_new_queries = harness.respond(&query, &[]).extender_queries.len();
    assert_eq!(n_new_queries, 1);
}

/// `x` is the cheaper victim; `w` requests no resources.
const FULL_CLUSTER: &str = "node/a cpu=1\nnode/b cpu=1\npod/x cpu=1 node=a\npod/w node=a\n\
    pod/y cpu=1 node=b .spec.priority=1\npod/p cpu=1 .spec.priority=5";

/// Returns the victims, or the reason why there are none.
fn describe_preemption(step: &SchedulerStep) -> String {
    if let [request] = &step.preemptions[..] {
        let victims: Vec<&str> = request.victims.iter().map(|it| it.0.name()).collect();
        return format!("{}: {}", request.node, victims.join(" "));
    }
    fit_error_messages(step).join("").split("preemption: ").nth(1).unwrap_or_default().to_owned()
}

#[test]
fn preempts_accepted_victims_only_if_pod_still_fits() {
    let no_candidate = "no candidate node for preemption";
    for (concurrent_change, accepted, expected) in [
        ("", "b: y, a: x", "a: x"),
        ("", "b: y", "b: y"),
        ("", "a: w x", "a: w x"),
        ("", "", no_candidate),
        ("", "a: w", no_candidate),
        ("pod/x cpu=1 node=a uid=next", "a: x, b: y", "b: y"),
        ("pod/z cpu=1 node=a", "a: x, b: y", "b: y"),
        ("node/b cpu=2", "a: x, b: y", ""),
    ] {
        let mut harness = Harness::with_preempt_extender(FULL_CLUSTER);
        let step = harness.step();
        let [query] = &step.preemption_queries[..] else { panic!("{step:?}") };
        assert!(step.preemptions.is_empty(), "no pod is preempted before the response");
        assert_eq!((query.candidates.len(), query.pods_by_node["a"].len()), (2, 2));
        if !concurrent_change.is_empty() {
            harness.apply_line(concurrent_change);
        }
        assert_eq!(
            describe_preemption(&harness.accept_victims(query, accepted)),
            expected,
            "{concurrent_change}; {accepted}"
        );
    }
}

#[test]
fn concurrent_preemptors_get_different_nodes() {
    let mut harness =
        Harness::with_preempt_extender(&format!("{FULL_CLUSTER}\npod/q cpu=1 .spec.priority=5"));
    let queries = harness.step().preemption_queries;
    let candidates =
        queries.iter().map(|it| describe_preemption(&harness.accept_victims(it, "a: x, b: y")));
    assert_eq!(candidates.collect::<Vec<_>>(), ["a: x", "b: y"]);
}

#[test]
fn does_not_preempt_when_extender_fails() {
    let mut harness = Harness::with_preempt_extender(FULL_CLUSTER);
    let query = harness.step().preemption_queries.remove(0);
    harness
        .scheduler
        .finish_preemption_query(&query, Err("extender http://x: no such host".to_owned()));
    let step = harness.scheduler.step(harness.fixture.cache(), harness.now);
    assert_eq!(describe_preemption(&step), "extender http://x: no such host");
    assert_eq!(harness.step().preemption_queries.len(), 1, "the call is retried after a backoff");
}

#[test]
fn limits_concurrent_calls_and_defers_the_rest() {
    let extra_pods: String =
        (0..IN_FLIGHT_MAX).map(|n| format!("\npod/p{n} cpu=1 .spec.priority=5")).collect();
    let mut harness = Harness::with_preempt_extender(&format!("{FULL_CLUSTER}{extra_pods}"));
    let queries = harness.step().preemption_queries;
    assert_eq!(queries.len(), IN_FLIGHT_MAX);
    assert_eq!(harness.accept_victims(&queries[0], "").preemption_queries.len(), 1);
}
