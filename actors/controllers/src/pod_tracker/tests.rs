//! Tests of the controllers that follow pod changes: they must produce the same plans with and without their in-memory
//! state, and they must rate-limit their writes for objects with many pods.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use kactor_cache::fixture::key_of;
use kactor_protocol::Timestamp;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::json;

use super::*;
use crate::controller::{Controller, ReconcileContext};
use crate::endpoints::EndpointsController;
use crate::endpointslice::EndpointSliceController;
use crate::plan::{Observations, Plan};
use crate::replicaset::ReplicaSetController;
use crate::testing::{FakeCluster, failed_outcome};

#[derive(Debug, Clone)]
enum Step {
    PutPod(Index, &'static str),
    DeletePod(Index),
    Put(&'static str),
    /// Someone else copies an endpoint from one slice to another.
    CopyEndpoint(Index, Index),
    /// Someone else deletes a slice or the Endpoints.
    DeleteSliceOrEndpoints(Index),
    /// Only the requests whose bit is set succeed.
    Reconcile(u8),
}

const POD_STATES: &[&str] = &[
    "owner=rs/web ready port=http:80 node=n1",
    "owner=rs/web ready=130 port=http:81 node=n2 label=tier:a",
    "owner=rs/web ready port=http:80 uid=",
    "owner=rs/web phase=Running port=http:80",
    "owner=rs/web ready port=http:80 deleting=5",
    "owner=rs/web phase=Failed port=http:80",
    "owner=rs/web ready app=other",
    "owner=rs/other app=web ready",
    "ref=rs/web ready deleting=5",
    "app=web ready port=http:80",
];

const OTHER_OBJECTS: &[&str] = &[
    "node/n1 zone=a",
    "node/n1 zone=b",
    "node/n2 zone=a",
    "pod/elsewhere/p0 app=web ip=10.9.9.9 ready",
    "svc/web port=80:http",
    "svc/web port=80 label=team:a publish-not-ready",
    r#"svc/web port=80:http .spec.ipFamilies=["IPv6","IPv4"]"#,
    "rs/web replicas=101",
    "rs/web replicas=111 min-ready=20",
    "rs/web replicas=111 .spec.template.metadata.labels.tier=a",
    "rs/web replicas=111 deleting=5",
];

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let index = any::<Index>;
    let step = prop_oneof![
        8 => (index(), select(POD_STATES)).prop_map(|(pod, state)| Step::PutPod(pod, state)),
        3 => index().prop_map(Step::DeletePod),
        2 => select(OTHER_OBJECTS).prop_map(Step::Put),
        1 => (index(), index()).prop_map(|(from, to)| Step::CopyEndpoint(from, to)),
        1 => index().prop_map(Step::DeleteSliceOrEndpoints),
        8 => Just(Step::Reconcile(u8::MAX)),
        3 => any::<u8>().prop_map(Step::Reconcile),
    ];
    prop::collection::vec(step, 30..60)
}

fn put_pod(fake: &mut FakeCluster, nth: usize, state: &str) {
    let state = state.replace("uid=", &format!("uid=recreated-{nth}"));
    let ips = json!([{"ip": format!("10.0.{}.{}", nth / 200, nth % 200)}, {"ip": format!("fd00::{nth}")}]);
    fake.fixture.apply_line(&format!("pod/p{nth} {state} .status.podIPs={ips}"));
}

fn cluster(owner: &str, n_pods: usize) -> FakeCluster {
    let mut fake = FakeCluster::new(owner);
    (0..n_pods).for_each(|nth| put_pod(&mut fake, nth, POD_STATES[0]));
    fake
}

/// Reconciles the object that the fixture marks as `<- subject`.
fn plan<C: Controller>(
    controller: &C,
    fake: &FakeCluster,
    now: Timestamp,
    observations: &Observations,
    state: &mut C::KeyState,
) -> Plan {
    let (cache, key) = (fake.fixture.cache(), fake.fixture.subject());
    controller.reconcile(&ReconcileContext { cache, key, observations, now }, state)
}

/// Runs the steps, and compares each plan with that of a reconcile without state.
fn assert_same_plans_without_state<C: Controller>(
    controller: &C,
    owner: &str,
    n_pods: usize,
    steps: Vec<Step>,
) {
    let (mut fake, mut state) = (cluster(owner, n_pods), C::KeyState::default());
    for step in steps {
        let cache = fake.fixture.cache();
        let slices: Vec<_> = cache.endpoint_slices().iter().cloned().collect();
        match step {
            Step::PutPod(pod, state) => put_pod(&mut fake, pod.index(n_pods + 9), state),
            Step::DeletePod(pod) => {
                fake.fixture.delete(&key_of(&format!("pod/p{}", pod.index(n_pods))));
            }
            Step::Put(line) => _ = fake.fixture.apply_line(line),
            Step::CopyEndpoint(..) if slices.is_empty() => {}
            Step::CopyEndpoint(from, to) => {
                let copied = from.get(&slices).endpoints.iter().take(1);
                let target = to.get(&slices);
                let endpoints = copied.chain(&target.endpoints).cloned().collect();
                fake.set_field(&target.meta.key, "/endpoints", endpoints);
            }
            Step::DeleteSliceOrEndpoints(_) if slices.is_empty() => {
                _ = fake.fixture.delete(&key_of("ep/web"))
            }
            Step::DeleteSliceOrEndpoints(slice) => {
                _ = fake.fixture.delete(&slice.get(&slices).meta.key)
            }
            Step::Reconcile(successes) => {
                fake.now += 2; // The longest write interval.
                let (now, observations) =
                    (Timestamp::from_seconds(fake.now), Observations::default());
                let mut actual = plan(controller, &fake, now, &observations, &mut state);
                let expected = plan(controller, &fake, now, &observations, &mut Default::default());
                assert!(actual == expected, "with state:\n{actual}\nwithout:\n{expected}");
                let mut bits = (0..8).cycle();
                actual.requests.retain(|_| successes >> bits.next().unwrap() & 1 == 1);
                fake.apply(&actual);
            }
        }
    }
}

const SERVICE: &str = "svc/web port=80:http <- subject";
const DUAL_STACK_SERVICE: &str =
    r#"svc/web port=80:http .spec.ipFamilies=["IPv4","IPv6"] <- subject"#;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn slices_of_small_services_follow_changes(steps in any_steps()) {
        assert_same_plans_without_state(&EndpointSliceController, DUAL_STACK_SERVICE, 8, steps);
    }

    #[test]
    fn replica_counts_follow_changes(steps in any_steps()) {
        assert_same_plans_without_state(&ReplicaSetController, "rs/web replicas=111 <- subject", 105, steps);
    }
}

/// These cases are slow, and in `proptest!` the variable `PROPTEST_CASES` would raise their number.
fn check_few_cases<C: Controller>(controller: &C, n_pods: usize) {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(8) };
    let check = |steps| {
        assert_same_plans_without_state(controller, SERVICE, n_pods, steps);
        Ok(())
    };
    proptest::test_runner::TestRunner::new(config).run(&any_steps(), check).unwrap();
}

#[test]
fn slices_of_large_services_follow_changes() {
    check_few_cases(&EndpointSliceController, 295);
}

#[test]
fn endpoints_follow_changes() {
    check_few_cases(&EndpointsController, 110);
}

#[test]
fn truncated_endpoints_follow_changes_around_the_limit() {
    // Pods are sorted by name, so p997 is the last one that fits, and p998 and p999 are left out.
    let (mut fake, mut state) = (cluster(SERVICE, 1002), Default::default());
    let observations = Observations::default();
    for (deleted, n_requests) in
        [("x", 1), ("x", 0), ("p999", 0), ("p998", 1), ("x", 0), ("p997", 1)]
    {
        fake.fixture.delete(&key_of(&format!("pod/{deleted}")));
        fake.now += 2;
        let now = Timestamp::from_seconds(fake.now);
        let plan = plan(&EndpointsController, &fake, now, &observations, &mut state);
        assert_eq!(plan.requests.len(), n_requests, "after deleting {deleted}");
        fake.apply(&plan);
    }
}

/// Checks that for a large set of pods the first write is immediate and the next waits for `interval_ms`, and that
/// writes for a small set are never delayed.
fn assert_limits_writes<C: Controller>(
    controller: &C,
    owner: impl Fn(usize) -> String,
    interval_ms: u64,
) {
    for (n_pods, is_limited) in [(100, false), (101, true)] {
        let (mut fake, mut state) = (cluster(&owner(n_pods), n_pods), C::KeyState::default());
        fake.settle(controller);
        let no_outcomes = Observations::default();
        put_pod(&mut fake, 0, "owner=rs/web phase=Running port=http:80");
        let first = plan(controller, &fake, Timestamp(5000), &no_outcomes, &mut state);
        assert_eq!(first.requests.len(), 1, "{first}");
        let outcomes = vec![failed_outcome(&first.requests[0], 500, "InternalError", "")];
        let failed = Observations { outcomes, ..Observations::default() };
        let retry = plan(controller, &fake, Timestamp(5000), &failed, &mut state);
        assert_eq!(retry, first, "a failed plan is retried without delay");
        fake.apply(&first);
        put_pod(&mut fake, 1, "owner=rs/web phase=Running port=http:80");
        let end = Timestamp(5000 + interval_ms);
        let early = plan(controller, &fake, Timestamp(end.0 - 1), &no_outcomes, &mut state);
        assert_eq!(
            (early.requests.is_empty(), early.requeue_at),
            (is_limited, is_limited.then_some(end))
        );
        // The second timestamp simulates a clock that was set back.
        for now in [end, Timestamp(1000)] {
            assert_eq!(plan(controller, &fake, now, &no_outcomes, &mut state).requests.len(), 1);
        }
    }
}

#[test]
fn writes_for_more_than_100_pods_are_rate_limited() {
    assert_limits_writes(&EndpointSliceController, |_| SERVICE.to_owned(), 101);
    assert_limits_writes(&EndpointsController, |_| SERVICE.to_owned(), 1000);
    assert_limits_writes(&ReplicaSetController, |n| format!("rs/web replicas={n} <- subject"), 100);
}

#[test]
fn pause_grows_with_the_number_of_slices_written() {
    for (n_slices, pause_ms) in [(10, 500), (50, 2000)] {
        let (mut fake, mut state) = (cluster(SERVICE, 101), Default::default());
        // Pods with different ports need different slices.
        for nth in 0..101 {
            put_pod(&mut fake, nth, &format!("app=web ready port=http:{}", 80 + nth % n_slices));
        }
        fake.settle(&EndpointSliceController);
        fake.fixture.apply_line("svc/web port=80:http label=team:a");
        let (now, observations) = (Timestamp(5000), Observations::default());
        let first = plan(&EndpointSliceController, &fake, now, &observations, &mut state);
        assert_eq!(first.requests.len(), n_slices);
        let next = plan(&EndpointSliceController, &fake, now, &observations, &mut state);
        assert_eq!(next.requeue_at, Some(Timestamp(now.0 + pause_ms)));
    }
}

#[test]
fn replica_set_replaces_a_pod_while_throttled() {
    let (mut fake, mut state) =
        (cluster("rs/web replicas=101 <- subject", 101), Default::default());
    let (now, observations) = (Timestamp(5000), Observations::default());
    let status = plan(&ReplicaSetController, &fake, now, &observations, &mut state);
    fake.apply(&status);
    fake.fixture.delete(&key_of("pod/p0"));
    let replacement = plan(&ReplicaSetController, &fake, now, &observations, &mut state);
    assert!(replacement.to_string().starts_with("create pod/web-"), "{replacement}");
}

#[test]
fn tracker_visits_only_changed_pods() {
    let (mut fake, mut tracker) = (cluster(SERVICE, 50), PodTracker::default());
    let mut n_visited_by_update = |fake: &FakeCluster| {
        let (cache, n_visited) = (fake.fixture.cache(), std::cell::Cell::new(0));
        let value_of = |pod: &Pod| {
            n_visited.set(n_visited.get() + 1);
            Some(pod.is_ready())
        };
        tracker.update(cache, "default", || cache.pods().iter().collect(), value_of, |_, _, _| ());
        n_visited.get()
    };
    assert_eq!(n_visited_by_update(&fake), 50);
    put_pod(&mut fake, 7, POD_STATES[3]);
    fake.fixture.apply_line("pod/elsewhere/p8");
    assert_eq!(n_visited_by_update(&fake), 1);
}
