//! Tests of which unhealthy nodes are tainted, and when.
//!
//! Test clusters use the text format of `kactor_cache::fixture`. In a printed plan, `note` marks a trace event.

use super::*;
use crate::plan::{Observations, RequestVerb};
use crate::testing;
use kactor_cache::fixture::{self, ClusterFixture};

/// The controller's state during one leader epoch.
struct Leader {
    fixture: ClusterFixture,
    limiters: ZoneRateLimiters,
    observations: Observations,
}

impl Leader {
    fn new(cluster: &str) -> Self {
        Self {
            fixture: fixture::parse(cluster),
            limiters: ZoneRateLimiters::default(),
            observations: Observations::default(),
        }
    }

    fn plan(&mut self, now: u64) -> Plan {
        let key = Key::new("", "namespaces", "", "kube-node-lease").unwrap();
        let observations = std::mem::take(&mut self.observations);
        let now = Timestamp::from_seconds(now);
        let ctx = ReconcileContext {
            cache: self.fixture.cache(),
            key: &key,
            observations: &observations,
            now,
        };
        NodeEvictionController.reconcile(&ctx, &mut self.limiters)
    }

    /// Reconciles and applies the plan. Returns the changed nodes and the requeue time.
    fn step(&mut self, now: u64) -> (Vec<String>, Option<u64>) {
        let plan = self.plan(now);
        for request in &plan.requests {
            let crate::plan::PlanOperation::Patch { patch, .. } = &request.operation else {
                panic!("{request}");
            };
            let mut body = self.fixture.body(&request.key).unwrap().clone();
            body["spec"]["taints"] = patch["spec"]["taints"].clone();
            self.fixture.put(&request.key, body);
        }
        let names = plan.requests.iter().map(|it| it.key.name().to_owned()).collect();
        (names, plan.requeue_at.map(Timestamp::seconds))
    }
}

fn names(nodes: &[&str]) -> Vec<String> {
    nodes.iter().map(|it| (*it).to_owned()).collect()
}

#[test]
fn taints_single_unhealthy_node_after_monitor_period() {
    let mut leader = Leader::new(
        "node/a ready=True\nnode/b ready=True\nnode/c ready=Unknown@100 taint=dedicated=db:NoSchedule",
    );
    assert_eq!(leader.step(104), (names(&[]), Some(105)), "other nodes may have failed with it");
    let plan = leader.plan(105).to_string();
    assert_eq!(
        plan,
        concat!(
            r#"patch node/c {"spec":{"taints":[{"effect":"NoSchedule","key":"dedicated","value":"db"},"#,
            r#"{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","timeAdded":"1970-01-01T00:01:45Z"}]}}"#,
            "\nrequeue at 105s\n"
        )
    );
}

#[test]
fn taints_one_node_per_zone_every_ten_seconds() {
    let mut leader = Leader::new(
        "
node/a ready=Unknown@20 zone=one
node/b ready=False@10   zone=one
node/c ready=True       zone=one
node/d ready=Unknown@30 zone=two
",
    );
    assert_eq!(leader.step(100), (names(&["b"]), Some(100)));
    assert_eq!(leader.step(100), (names(&["d"]), Some(100)), "a fully disrupted zone");
    assert_eq!(leader.step(100), (names(&[]), Some(110)));
    assert_eq!(leader.step(109), (names(&[]), Some(110)));
    assert_eq!(leader.step(110), (names(&["a"]), Some(110)));
    assert_eq!(leader.step(110), (names(&[]), None));
}

#[test]
fn new_leader_and_failed_taint_restore_token() {
    let mut leader = Leader::new("node/a ready=False\nnode/b ready=False\nnode/c ready=True");
    let plan = leader.plan(100);
    let request = &plan.requests[0];
    assert_eq!(request.operation.verb(), RequestVerb::Patch);
    leader.observations.outcomes =
        vec![testing::failed_outcome(request, 409, "Conflict", "the object has been modified")];
    assert_eq!(leader.step(101), (names(&["a"]), Some(101)));
    assert_eq!(leader.step(102), (names(&[]), Some(111)));
    leader.limiters = ZoneRateLimiters::default();
    assert_eq!(leader.step(103), (names(&["b"]), Some(103)));
}

#[test]
fn small_partially_disrupted_zone_stops_eviction() {
    let not_ready_nodes = "node/a ready=False\nnode/b ready=False\nnode/c ready=False\n";
    let mut leader = Leader::new(&format!("{not_ready_nodes}node/d ready=True"));
    assert_eq!(
        leader.plan(100).to_string(),
        ["a", "b", "c"].map(|it| format!(
            "note node/{it} EvictionStopped: pods are not evicted while most nodes in the zone are not ready\n"
        )).concat()
    );
    leader.fixture.apply_line("node/c ready=True");
    assert_eq!(leader.step(200), (names(&[]), Some(210)), "a stopped zone waits one full interval");
    assert_eq!(leader.step(210), (names(&["a"]), Some(210)));
}

#[test]
fn removes_taints_while_all_zones_are_disrupted() {
    let taint = "taint=node.kubernetes.io/unreachable";
    let mut leader = Leader::new(&format!(
        "node/a ready=Unknown {taint}:NoSchedule {taint}:NoExecute@50\nnode/b ready=Unknown"
    ));
    assert_eq!(
        leader.plan(100).to_string(),
        "patch node/a {\"spec\":{\"taints\":[{\"effect\":\"NoSchedule\",\"key\":\"node.kubernetes.io/unreachable\"}]}}\n"
    );
    assert_eq!(leader.step(100), (names(&["a"]), None));
    assert_eq!(leader.step(101), (names(&[]), None));
    leader.fixture.apply_line("node/b ready=True");
    assert_eq!(leader.step(200), (names(&[]), Some(210)));
    assert_eq!(leader.step(210), (names(&["a"]), Some(210)));
}

#[test]
fn heartbeats_do_not_requeue() {
    let mut fixture = fixture::parse("node/a ready=True@10");
    let keys = |it: &ObjectChange| {
        crate::testing::affected_keys(&NodeEvictionController, it, &ClusterCache::default()).len()
    };
    assert_eq!(keys(&fixture.apply_line("node/a ready=True@20")), 0);
    assert_eq!(keys(&fixture.apply_line("node/a ready=False@30")), 1);
    assert_eq!(keys(&fixture.apply_line("node/a ready=False@30 zone=one")), 1);
    assert_eq!(keys(&fixture.apply_line("node/b ready=True")), 1);
}
