//! Node lifecycle controller: marks nodes without heartbeats as Unknown, turns node conditions into taints, and marks
//! the pods of not-ready nodes and of rebooted hosts as not ready.
//!
//! Follows Kubernetes' pkg/controller/nodelifecycle. A node counts as alive when it sends a message in its session (its
//! connection to the control plane), or when its Lease or Ready heartbeat advances. Time is measured from when *this*
//! host observed that, never by the node's clock. Followers observe the stored heartbeats too, so a new leader carries
//! on with the grace period. After an outage of the control plane, it starts again.
//! The NoSchedule taint is added here; `node_eviction.rs` decides when pods are evicted.
//!
//! A grace period below the default applies only to a suspected host, whose kernel does not answer. A node that merely
//! sends no heartbeats may be restarting kactor while its pods run, so it always gets at least the default.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Condition, Node, Object, ObjectChange, Pod, TaintEffect};
use kactor_model::well_known::UNSCHEDULABLE_TAINT;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::conditions::{self, WholeSeconds};
use crate::controller::{Controller, ReconcileContext};
use crate::node_taints::{self, NOT_READY, UNREACHABLE};
use crate::plan::{EventSeverity, Plan};

/// How long a node may go without a heartbeat (kube-controller-manager's `--node-monitor-grace-period`).
pub const GRACE_PERIOD: Duration = Duration::from_secs(50);
/// How long a host has been silent when it becomes suspected.
pub const SUSPICION_DELAY: Duration = Duration::from_secs(3);
/// How long a new leader waits for heartbeats, because the old one may have heard nodes without storing that. Nodes send
/// one every five seconds, and followers forward it within a second.
const TAKEOVER_DELAY: Duration = Duration::from_secs(8);

/// (condition type, status that causes the taint, taint key)
const CONDITION_TAINTS: &[(&str, &str, &str)] = &[
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
];
/// The conditions that a node reports itself, which become Unknown when its heartbeats stop.
const NODE_REPORTED_CONDITIONS: &[&str] =
    &["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

pub struct NodeLifecycleController {
    pub grace_period: Duration,
}

/// A node's latest stored heartbeat, and when this host first observed it.
#[derive(Debug, Default)]
pub struct ObservedHeartbeat {
    heartbeat: Option<Timestamp>,
    observed_at: Option<Timestamp>,
    /// When this host first saw the node both Ready and suspected.
    suspected_at: Option<Timestamp>,
    /// When this host first reconciled the node as the leader.
    led_since: Option<Timestamp>,
}

impl ObservedHeartbeat {
    /// Returns when this host first observed the node's latest stored heartbeat.
    fn update(&mut self, node: &Node, ctx: &ReconcileContext<'_>) -> Timestamp {
        let heartbeat = last_heartbeat(node, ctx);
        // If the clock was set back, restart the grace period; otherwise it would be extended by the size of the jump.
        let unchanged_since =
            self.observed_at.filter(|it| heartbeat <= self.heartbeat && *it <= ctx.now);
        unchanged_since.unwrap_or_else(|| {
            (self.heartbeat, self.observed_at) = (heartbeat, Some(ctx.now));
            ctx.now
        })
    }
}

impl Controller for NodeLifecycleController {
    const NAME: &'static str = "node-controller";
    const WATCHES: Watches = Watches::Only(&[watches::NODES, watches::LEASES, watches::PODS]);
    const HAS_TIMERS: bool = true;
    type KeyState = ObservedHeartbeat;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::Node(node)) => vec![node.meta.key.clone()],
            Some(Object::Lease(lease)) if lease.meta.namespace() == "kube-node-lease" => {
                Key::new("", "nodes", "", lease.meta.name()).into_iter().collect()
            }
            // A pod that becomes ready on a not-ready node must be marked too.
            Some(Object::Pod(pod)) if change.after.is_some() && pod.is_ready() => {
                let node = pod.node.as_deref().and_then(|it| Key::new("", "nodes", "", it).ok());
                let is_not_ready = |key: &Key| {
                    cache.nodes().get(key).and_then(|it| it.ready()).is_some_and(|it| !it.is_true())
                };
                node.filter(is_not_ready).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    fn observe(&self, ctx: &ReconcileContext<'_>, observed: &mut ObservedHeartbeat) {
        // Only the leader hears whether a suspected host still sends heartbeats.
        (observed.suspected_at, observed.led_since) = (None, None);
        if let Some(node) = ctx.cache.nodes().get(ctx.key) {
            observed.update(node, ctx);
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, observed: &mut ObservedHeartbeat) -> Plan {
        let mut plan = Plan::new();
        let Some(node) = ctx.cache.nodes().get(ctx.key) else {
            *observed = ObservedHeartbeat::default();
            return plan;
        };
        let observed_at = observed.update(node, ctx);
        // A session timestamp comes from this host's clock, so it counts from when the message arrived.
        let last_alive_at = ctx
            .observations
            .last_seen
            .map_or(observed_at, |it| it.clamp(observed_at, ctx.now.max(observed_at)));
        let mut deadline = last_alive_at.plus(self.grace_period.max(GRACE_PERIOD));
        let led_since = observed.led_since.map_or(ctx.now, |it| it.min(ctx.now));
        observed.led_since = Some(led_since);
        deadline = deadline.max(led_since.plus(TAKEOVER_DELAY));
        if node.is_suspected() && node.ready().is_some_and(Condition::is_true) {
            if observed.suspected_at.is_none() {
                let message = "The host answers no control host; moving traffic to other hosts";
                plan.record_event(&node.meta.key, EventSeverity::Warning, "HostSuspected", message);
            }
            let since = observed.suspected_at.map_or(ctx.now, |it| it.min(ctx.now));
            observed.suspected_at = Some(since);
            // The Lease is ignored here, because the leader renews it up to ten seconds after a heartbeat.
            let by_suspicion = since.plus(self.grace_period.saturating_sub(SUSPICION_DELAY));
            // A host that reaches only followers stays suspected, but its heartbeats show that it is up.
            let by_message = ctx.observations.last_seen.map(|it| {
                let is_up = it > since.plus(SUSPICION_DELAY);
                it.plus(if is_up { self.grace_period.max(GRACE_PERIOD) } else { self.grace_period })
            });
            deadline = deadline.min(by_message.map_or(by_suspicion, |it| it.max(by_suspicion)));
        } else {
            observed.suspected_at = None;
        }
        let mut conditions = node.conditions.clone();
        if ctx.now >= deadline {
            mark_unknown(node, &mut conditions, ctx.now);
        } else {
            plan.requeue_at(deadline);
        }
        if conditions != node.conditions {
            let status = json!({"conditions": conditions::values(&conditions)});
            plan.patch_status_if_unchanged(&node.meta, status);
            if node.ready().is_some_and(|it| it.status != "Unknown") {
                let message = format!("Node {} status is now: NodeNotReady", node.name());
                plan.record_event(&node.meta.key, EventSeverity::Normal, "NodeNotReady", message);
            }
            return plan; // the next reconcile updates the taints
        }
        plan_taints(&mut plan, node, ctx.now);
        if Condition::find(&node.conditions, "Ready").is_some_and(|it| !it.is_true()) {
            for pod in ctx.cache.pods().on_node(node.name()).filter(|it| it.is_ready()) {
                mark_not_ready(&mut plan, pod, ctx.now, ("NodeNotReady", "Node is not ready"));
            }
        } else {
            // A slow host takes long to report each pod. It sets the condition again for those that are ready.
            for pod in ctx.cache.pods_ready_before_boot(node) {
                mark_not_ready(&mut plan, pod, ctx.now, ("NodeRebooted", "Node has been rebooted"));
            }
        }
        plan
    }
}

/// The newest stored heartbeat, from the Lease or the Ready condition.
fn last_heartbeat(node: &Node, ctx: &ReconcileContext<'_>) -> Option<Timestamp> {
    let lease = Key::new("coordination.k8s.io", "leases", "kube-node-lease", node.name()).ok();
    let renewed = lease.and_then(|it| ctx.cache.leases().get(&it)?.renewed);
    let heartbeat = node.ready().and_then(|it| it.last_heartbeat);
    renewed.max(heartbeat)
}

fn mark_unknown(node: &Node, conditions: &mut Vec<Condition>, now: Timestamp) {
    for kind in NODE_REPORTED_CONDITIONS {
        match conditions.iter_mut().find(|it| it.kind == *kind) {
            Some(existing) if existing.status != "Unknown" => {
                existing.status = "Unknown".to_owned();
                existing.reason = "NodeStatusUnknown".to_owned();
                existing.message = "Kubelet stopped posting node status.".to_owned();
                existing.last_transition = Some(now.whole_seconds());
            }
            Some(_) => {}
            None => conditions.push(Condition {
                kind: (*kind).to_owned(),
                status: "Unknown".to_owned(),
                reason: "NodeStatusNeverUpdated".to_owned(),
                message: "Kubelet never posted node status.".to_owned(),
                last_transition: Some(now.whole_seconds()),
                last_update: None,
                last_heartbeat: Some(node.meta.created),
                observed_generation: None,
            }),
        }
    }
}

/// The taints that the node's conditions call for.
fn desired_taints(node: &Node) -> Vec<(&'static str, TaintEffect)> {
    let mut desired = Vec::new();
    if let Some(key) = node_taints::unhealthy_taint_key(node) {
        desired.push((key, TaintEffect::NoSchedule));
        // Keep an existing NoExecute taint in line with the current condition. Adding the taint in the first place is
        // rate limited by `node_eviction.rs`.
        if node_taints::has_eviction_taint(node) {
            desired.push((key, TaintEffect::NoExecute));
        }
    }
    if node.is_unschedulable {
        desired.push((UNSCHEDULABLE_TAINT, TaintEffect::NoSchedule));
    }
    for (kind, status, key) in CONDITION_TAINTS {
        if Condition::find(&node.conditions, kind).is_some_and(|it| it.status == *status) {
            desired.push((key, TaintEffect::NoSchedule));
        }
    }
    desired
}

fn is_managed_taint(key: &str) -> bool {
    [NOT_READY, UNREACHABLE, UNSCHEDULABLE_TAINT].contains(&key)
        || CONDITION_TAINTS.iter().any(|it| it.2 == key)
}

fn plan_taints(plan: &mut Plan, node: &Node, now: Timestamp) {
    // A node that never reported keeps the not-ready taint that it was registered with.
    if node.ready().is_none() {
        return;
    }
    let desired = desired_taints(node);
    let is_desired = |key: &str, effect| desired.contains(&(key, effect));
    let mut taints: Vec<Value> = Vec::new();
    let mut is_changed = false;
    for taint in &node.taints {
        if is_managed_taint(&taint.key) && !is_desired(&taint.key, taint.effect) {
            is_changed = true;
            continue;
        }
        taints.push(node_taints::to_value(taint));
    }
    for (key, effect) in desired {
        if !node.taints.iter().any(|it| it.key == key && it.effect == effect) {
            is_changed = true;
            taints.push(node_taints::new_taint(key, effect, now));
        }
    }
    if is_changed {
        plan.patch_if_unchanged(&node.meta, node_taints::patch(taints));
    }
}

fn mark_not_ready(
    plan: &mut Plan,
    pod: &Pod,
    now: Timestamp,
    (reason, message): (&'static str, &str),
) {
    let mut conditions = pod.conditions.clone();
    for ready in conditions.iter_mut().filter(|it| it.kind == "Ready") {
        ready.status = "False".to_owned();
        ready.last_transition = Some(now.whole_seconds());
        ready.observed_generation = Some(pod.meta.generation);
    }
    let status = json!({"conditions": conditions::values(&conditions)});
    plan.patch_status_if_unchanged(&pod.meta, status);
    plan.record_event(&pod.meta.key, EventSeverity::Warning, reason, message);
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Observations;
    use expect_test::{Expect, expect};
    use kactor_cache::fixture::{self, ClusterFixture};

    struct Monitor {
        observed: ObservedHeartbeat,
        grace_period: Duration,
    }

    impl Default for Monitor {
        fn default() -> Self {
            Self { observed: ObservedHeartbeat::default(), grace_period: GRACE_PERIOD }
        }
    }

    impl Monitor {
        fn reconcile_at(
            &mut self,
            fixture: &ClusterFixture,
            now: u64,
            message_at: Option<u64>,
        ) -> String {
            let last_seen = message_at.map(Timestamp::from_seconds);
            let observations = Observations { last_seen, ..Observations::default() };
            let now = Timestamp::from_seconds(now);
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &observations,
                now,
            };
            NodeLifecycleController { grace_period: self.grace_period }
                .reconcile(&ctx, &mut self.observed)
                .to_string()
        }
    }

    #[track_caller]
    fn check(cluster: &str, expect: Expect) {
        let mut monitor = Monitor::default();
        expect.assert_eq(&monitor.reconcile_at(&fixture::parse(cluster), 1000, None));
    }

    #[test]
    fn waits_a_full_grace_period_after_an_outage() {
        let fixture = fixture::parse("node/a ready=True@10 <- subject");
        let mut monitor = Monitor::default();
        assert_eq!(
            monitor.reconcile_at(&fixture, 1000, None),
            "requeue at 1050s\n",
            "the old heartbeat's timestamp is ignored"
        );
        assert_eq!(monitor.reconcile_at(&fixture, 1049, None), "requeue at 1050s\n");
        let timed_out = monitor.reconcile_at(&fixture, 1050, None);
        assert!(
            timed_out.contains("NodeStatusUnknown") && timed_out.contains("NodeStatusNeverUpdated"),
            "{timed_out}"
        );
    }

    #[test]
    fn new_leader_counts_from_what_it_saw_as_a_follower() {
        let fixture = fixture::parse("node/a ready=True@10 <- subject");
        for (elected_at, deadline) in [(1030, 1050), (1100, 1108)] {
            let mut monitor = Monitor::default();
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &Observations::default(),
                now: Timestamp::from_seconds(1000),
            };
            let controller = NodeLifecycleController { grace_period: GRACE_PERIOD };
            controller.observe(&ctx, &mut monitor.observed);
            let planned = monitor.reconcile_at(&fixture, elected_at, None);
            assert_eq!(planned, format!("requeue at {deadline}s\n"));
            assert!(monitor.reconcile_at(&fixture, deadline, None).contains("NodeStatusUnknown"));
        }
    }

    #[test]
    fn lease_or_message_counts_as_heartbeat() {
        let mut fixture =
            fixture::parse("node/a ready=True@10 <- subject\nlease/kube-node-lease/a renewed=10");
        let mut monitor = Monitor::default();
        monitor.reconcile_at(&fixture, 1000, None);
        fixture.apply_line("lease/kube-node-lease/a renewed=11");
        assert_eq!(monitor.reconcile_at(&fixture, 1040, None), "requeue at 1090s\n");
        let planned = monitor.reconcile_at(&fixture, 1080, Some(1070));
        assert_eq!(
            planned, "requeue at 1120s\n",
            "the grace period starts when the message arrived"
        );
        assert_eq!(
            monitor.reconcile_at(&fixture, 1110, Some(1105)),
            "requeue at 1155s\n",
            "without any Lease"
        );
        assert!(monitor.reconcile_at(&fixture, 1155, Some(1105)).contains("status node/a"));
    }

    #[test]
    fn earlier_messages_do_not_shorten_grace_period() {
        let fixture = fixture::parse("node/a ready=True@10 <- subject");
        let mut monitor = Monitor::default();
        assert_eq!(monitor.reconcile_at(&fixture, 1000, Some(700)), "requeue at 1050s\n");
        assert_eq!(monitor.reconcile_at(&fixture, 1040, Some(700)), "requeue at 1050s\n");
        assert!(monitor.reconcile_at(&fixture, 1050, Some(700)).contains("NodeStatusUnknown"));
    }

    #[test]
    fn short_grace_period_ends_when_a_suspected_host_keeps_sending_heartbeats() {
        let fixture = fixture::parse(
            r#"node/a ready=True@10 .status.nodeInfo={"kubeletVersion":"v1+kactor"} .metadata.annotations={"kactor.dev/suspected-down":""} <- subject"#,
        );
        let mut monitor = Monitor { grace_period: Duration::from_secs(6), ..Monitor::default() };
        for (now, message_at, deadline) in
            [(1000, 995, 1003), (1003, 1002, 1008), (1008, 1007, 1057)]
        {
            let planned = monitor.reconcile_at(&fixture, now, Some(message_at));
            assert!(planned.contains(&format!("requeue at {deadline}s")), "{planned}");
        }
    }

    #[test]
    fn syncs_taints_and_keeps_foreign_ones() {
        check(
            "node/a ready=Unknown@10 unschedulable taint=dedicated=db:NoSchedule taint=node.kubernetes.io/not-ready:NoExecute@5 <- subject",
            expect![[r#"
                patch node/a {"spec":{"taints":[{"effect":"NoSchedule","key":"dedicated","value":"db"},{"effect":"NoSchedule","key":"node.kubernetes.io/unreachable","timeAdded":"1970-01-01T00:16:40Z"},{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","timeAdded":"1970-01-01T00:16:40Z"},{"effect":"NoSchedule","key":"node.kubernetes.io/unschedulable","timeAdded":"1970-01-01T00:16:40Z"}]}}
                requeue at 1050s
            "#]],
        );
        check(
            "node/a ready=False <- subject",
            expect![[r#"
                patch node/a {"spec":{"taints":[{"effect":"NoSchedule","key":"node.kubernetes.io/not-ready","timeAdded":"1970-01-01T00:16:40Z"}]}}
                requeue at 1050s
            "#]],
        );
        check(
            "node/a ready=True taint=node.kubernetes.io/not-ready:NoSchedule taint=node.kubernetes.io/not-ready:NoExecute <- subject",
            expect![[r#"
                patch node/a {"spec":{"taints":null}}
                requeue at 1050s
            "#]],
        );
    }

    #[test]
    fn marks_only_the_pods_that_a_rebooted_host_has_not_reported() {
        let node = |boot: &str| {
            format!(
                r#"node/a ready=True .status.nodeInfo={{"kubeletVersion":"v1+kactor","bootID":"{boot}"}} <- subject"#
            )
        };
        for (boots, is_rebooted) in [(["1", "1"], false), (["", "1"], false), (["2", "2"], true)] {
            let pods = "pod/old node=a ready=10\npod/elsewhere node=b ready=10";
            let mut fixture = fixture::parse(&format!("{pods}\n{}", node("1")));
            fixture.apply_line("pod/reported node=a ready=900");
            boots.iter().for_each(|it| drop(fixture.apply_line(&node(it))));
            let planned = Monitor::default().reconcile_at(&fixture, 1000, None);
            assert_eq!(planned.contains("status pod/old"), is_rebooted, "{planned}");
            assert_eq!(planned.matches("status pod/").count(), usize::from(is_rebooted));
        }
    }

    #[test]
    fn marks_pods_on_not_ready_node() {
        check(
            "
node/a ready=False taint=node.kubernetes.io/not-ready:NoSchedule taint=node.kubernetes.io/not-ready:NoExecute <- subject
pod/p  node=a ready=10
pod/q  node=b ready=10
",
            expect![[r#"
                status pod/p {"conditions":[{"lastTransitionTime":"1970-01-01T00:16:40Z","observedGeneration":1,"status":"False","type":"Ready"}]}
                warning pod/p NodeNotReady: Node is not ready
                requeue at 1050s
            "#]],
        );
    }
}
