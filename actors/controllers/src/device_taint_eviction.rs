//! Device taint eviction controller: evicts pods whose DRA devices have NoExecute taints that their ResourceClaims do
//! not tolerate, or tolerate only for a time.
//!
//! Follows Kubernetes' pkg/controller/devicetainteviction. Taints come from ResourceSlices and from DeviceTaintRules.
//! The work queue's keys are pods, and rules for their status. Toleration time counts from the taint's `timeAdded` or,
//! if that is unset, from when the controller first saw the taint.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange, Pod, ResourceClaim, ResourceSlice, json};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use self::rule_status::EvictionProgress;
use crate::controller::{Controller, ReconcileContext};
use crate::plan::{EventSeverity, ObjectEvent, Plan};
use crate::resource_claim::has_claims;
use crate::taint_eviction::evict;

mod rule_status;
mod taints;

const EVENT_REASON: &str = "DeviceTaintManagerEviction";

pub struct DeviceTaintEviction;

#[derive(Debug, Default)]
pub struct DeviceTaintState {
    /// For a pod: when the controller first saw a taint that will evict it.
    taint_seen_at: Option<Timestamp>,
    /// For a rule.
    progress: EvictionProgress,
}

impl Controller for DeviceTaintEviction {
    const NAME: &'static str = "device-taint-eviction-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::DEVICE_TAINT_RULES,
        watches::PODS,
        watches::RESOURCE_CLAIMS,
        watches::RESOURCE_SLICES,
    ]);
    type KeyState = DeviceTaintState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let (claims, mut keys) = (cache.resource_claims(), Vec::new());
        if (change.key.group(), change.key.resource()) == watches::DEVICE_TAINT_RULES {
            keys.push(change.key.clone());
            keys.extend(pod_keys_for_rule_change(change, cache));
        }
        for state in change.states() {
            match state {
                Object::Pod(pod) if has_claims(pod, cache) => {
                    keys.push(pod.meta.key.clone());
                    for claim in claims.referring_to(pod.meta.namespace(), pod.meta.uid.as_str()) {
                        keys.extend(evicting_rule_keys(claim, cache));
                    }
                }
                Object::ResourceClaim(claim) => {
                    keys.extend(pod_keys(claim, cache));
                    keys.extend(evicting_rule_keys(claim, cache));
                }
                Object::ResourceSlice(slice) if has_no_execute_taint(slice) => {
                    let in_pool = claims.iter().filter(|it| {
                        it.allocation_results().iter().any(|it| taints::is_in_pool(it, slice))
                    });
                    keys.extend(in_pool.flat_map(|it| pod_keys(it, cache)));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut DeviceTaintState) -> Plan {
        if let Some(rule) = ctx.cache.device_taint_rules().get(ctx.key) {
            return rule_status::reconcile(ctx, rule, &mut state.progress);
        }
        match ctx.cache.pods().get(ctx.key).filter(|it| taints::is_evictable(it)) {
            Some(pod) => reconcile_pod(ctx, pod, &mut state.taint_seen_at),
            None => Plan::new(),
        }
    }
}

fn reconcile_pod(
    ctx: &ReconcileContext<'_>,
    pod: &Pod,
    taint_seen_at: &mut Option<Timestamp>,
) -> Plan {
    let mut plan = Plan::new();
    let first_seen = taint_seen_at.unwrap_or(ctx.now);
    let due = taints::evict_at(pod, ctx.cache, first_seen);
    match due {
        None if taint_seen_at.is_some() => {
            plan.record_event(ctx.key, EventSeverity::Normal, EVENT_REASON, "Cancelling deletion")
        }
        None => {}
        Some(evict_time) if evict_time > ctx.now => plan.requeue_at(evict_time),
        Some(_) => {
            let message = "Device Taint manager: deleting due to NoExecute taint";
            let event = ObjectEvent::new(
                ctx.key,
                EventSeverity::Normal,
                EVENT_REASON,
                "Marking for deletion",
            );
            evict(&mut plan, pod, (taints::DISRUPTION_REASON, message), ctx.now).on_success(event);
        }
    }
    *taint_seen_at = due.map(|_| first_seen);
    plan
}

fn has_no_execute_taint(slice: &ResourceSlice) -> bool {
    slice.devices.iter().flat_map(|it| json::list(&it.1, "/taints")).any(taints::is_no_execute)
}

fn pod_keys(claim: &ResourceClaim, cache: &ClusterCache) -> Vec<Key> {
    taints::reserving_pods(claim, cache).map(|it| it.meta.key.clone()).collect()
}

/// The pods that a changed rule evicts, or may have evicted before the change.
fn pod_keys_for_rule_change(change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
    let spec_version = |it: &Object| (it.meta().uid.clone(), it.meta().generation);
    let old_spec = change.before.as_ref().map(spec_version);
    // The cache has only the current spec, so an older one may have selected any device.
    let is_spec_replaced =
        old_spec.is_some() && old_spec != change.after.as_ref().map(spec_version);
    let rule = cache.device_taint_rules().get(&change.key);
    let evicting = rule.filter(|it| taints::is_no_execute(&it.taint));
    let claims = cache.resource_claims().iter().filter(|claim| {
        is_spec_replaced || evicting.is_some_and(|rule| taints::selects_claim(rule, claim))
    });
    claims.flat_map(|it| pod_keys(it, cache)).collect()
}

/// The `NoExecute` rules that select a device of the claim.
fn evicting_rule_keys(claim: &ResourceClaim, cache: &ClusterCache) -> Vec<Key> {
    let rules = cache.device_taint_rules().iter();
    let evicting =
        rules.filter(|it| taints::is_no_execute(&it.taint) && taints::selects_claim(it, claim));
    evicting.map(|it| it.meta.key.clone()).collect()
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture::{self, key_of};

    use super::*;
    use crate::plan::Observations;
    use crate::testing;

    fn slice(name: &str, generation: i64, device: &str, effect: &str) -> String {
        let taint =
            format!(r#"{{"key":"hot","effect":"{effect}","timeAdded":"1970-01-01T00:01:40Z"}}"#);
        format!(
            r#"devices/{name} .spec={{"driver":"x.y","pool":{{"name":"n","generation":{generation}}},"devices":[{{"name":"{device}","taints":[{taint}]}}]}}"#
        )
    }

    /// A cluster in which the pod has device `1`.
    fn cluster(slices: &str, tolerations: &str) -> String {
        let result =
            format!(r#"{{"driver":"x.y","pool":"n","device":"1","tolerations":[{tolerations}]}}"#);
        format!(
            r#"{slices}
claim/c .status={{"allocation":{{"devices":{{"results":[{result}]}}}},"reservedFor":[{{"resource":"pods","uid":"uid-pod-p"}}]}}
pod/p node=n .spec.resourceClaims=[{{"name":"g","resourceClaimName":"c"}}] <- subject"#
        )
    }

    fn toleration_for(seconds: i64) -> String {
        format!(
            r#"{{"key":"hot","operator":"Exists","effect":"NoExecute","tolerationSeconds":{seconds}}}"#
        )
    }

    #[test]
    fn evicts_pod_when_toleration_expires() {
        let (tainted, evicted) = (slice("s", 1, "1", "NoExecute"), "delete pod/p");
        let (tolerates_all, other) =
            (r#"{"operator":"Exists"}"#, r#"{"key":"cold","operator":"Exists"}"#);
        for (slices, tolerations, expected) in [
            (tainted.clone(), String::new(), evicted),
            (tainted.clone(), other.to_owned(), evicted),
            (tainted.clone(), tolerates_all.to_owned(), ""),
            (tainted.clone(), toleration_for(10), evicted),
            (tainted.clone(), toleration_for(-1), evicted),
            (
                tainted.clone(),
                format!("{},{}", toleration_for(90), toleration_for(60)),
                "requeue at 160s",
            ),
            (tainted.clone(), format!("{},{tolerates_all}", toleration_for(10)), ""),
            (slice("s", 1, "1", "NoSchedule"), String::new(), ""),
            (slice("s", 1, "2", "NoExecute"), String::new(), ""),
            (tainted.replace("timeAdded", "other"), toleration_for(10), "requeue at 120s"),
            (tainted.replace("x.y", "z.z"), String::new(), ""),
            (format!("{tainted}\n{}", slice("t", 2, "1", "None")), String::new(), ""),
        ] {
            let cluster = cluster(&slices, &tolerations);
            let plan = testing::plan(&DeviceTaintEviction, &cluster, 110).to_string();
            assert_eq!(plan.lines().last().unwrap_or_default(), expected, "{cluster}");
            assert_eq!(
                plan.contains("DeletionByDeviceTaintManager"),
                expected == evicted,
                "{plan}"
            );
        }
    }

    #[test]
    fn taint_changes_requeue_pod_and_cancel_eviction() {
        let mut fixture = fixture::parse(&cluster("", &toleration_for(60)));
        let mut state = DeviceTaintState::default();
        for (effect, expected) in
            [("NoExecute", "requeue at 160s"), ("None", "Cancelling deletion")]
        {
            let change = fixture.apply_line(&slice("s", 1, "1", effect));
            assert_eq!(
                crate::testing::affected_keys(&DeviceTaintEviction, &change, fixture.cache()),
                [key_of("pod/p")]
            );
            let (observations, now) = (Observations::default(), Timestamp::from_seconds(110));
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &observations,
                now,
            };
            let plan = DeviceTaintEviction.reconcile(&ctx, &mut state).to_string();
            assert!(plan.contains(expected), "{plan}");
        }
    }

    fn rule(device: &str, effect: &str) -> String {
        let taint =
            format!(r#"{{"key":"hot","effect":"{effect}","timeAdded":"1970-01-01T00:01:40Z"}}"#);
        format!(r#"taintrule/r .spec={{"deviceSelector":{{"device":"{device}"}},"taint":{taint}}}"#)
    }

    #[test]
    fn rule_evicts_even_if_the_device_is_not_published() {
        for (rule, tolerations, expected) in [
            (rule("1", "NoExecute"), String::new(), "delete pod/p"),
            (rule("1", "NoExecute"), toleration_for(60), "requeue at 160s"),
            (rule("2", "NoExecute"), String::new(), ""),
            (rule("1", "NoSchedule"), String::new(), ""),
            (rule("1", "None"), String::new(), ""),
        ] {
            let plan =
                testing::plan(&DeviceTaintEviction, &cluster(&rule, &tolerations), 110).to_string();
            assert_eq!(plan.lines().last().unwrap_or_default(), expected, "{rule}");
        }
    }

    #[test]
    fn rule_changes_requeue_the_pods_of_the_old_and_the_new_spec() {
        let mut fixture = fixture::parse(&cluster("", ""));
        for (line, is_requeued) in [
            (Some(rule("2", "NoExecute")), false),
            (Some(rule("2", "NoExecute")), false),
            (Some(format!("{} generation=2", rule("1", "NoExecute"))), true),
            (Some(format!("{} generation=3", rule("1", "None"))), true),
            (None, true),
            (Some(rule("1", "NoExecute")), true),
        ] {
            let change = match &line {
                Some(line) => fixture.apply_line(line),
                None => fixture.delete(&key_of("taintrule/r")),
            };
            let keys = testing::affected_keys(&DeviceTaintEviction, &change, fixture.cache());
            assert!(keys.contains(&key_of("taintrule/r")), "{line:?}");
            assert_eq!(keys.contains(&key_of("pod/p")), is_requeued, "{line:?}");
        }
    }

    #[test]
    fn rule_status_explains_its_effect() {
        let dry_run = "1 published device selected. 1 allocated device selected. 1 pod would be evicted in 1 namespace if";
        for (device, effect, expected) in [
            ("1", "NoExecute", "1 pod needs to be evicted in 1 namespace."),
            ("2", "NoExecute", "NotStarted"),
            ("1", "NoSchedule", "OtherEffect"),
            ("1", "None", dry_run),
        ] {
            let others = cluster(&slice("s", 1, "1", "None"), "").replace(" <- subject", "");
            let cluster = format!("{others}\n{} <- subject", rule(device, effect));
            let plan = testing::plan(&DeviceTaintEviction, &cluster, 110).to_string();
            assert!(plan.contains(expected), "{plan}");
        }
    }

    #[test]
    fn rule_status_counts_evicted_pods_at_most_every_ten_seconds() {
        let mut fake = testing::FakeCluster::new(&cluster(&rule("1", "NoExecute"), ""));
        let (key, observations) = (key_of("taintrule/r"), Observations::default());
        let mut state = DeviceTaintState::default();
        for (seconds, expected) in [
            (110, "PodsPendingEviction"),
            (111, "requeue at 120s"),
            (120, "1 pod evicted since starting the controller."),
        ] {
            if seconds == 111 {
                fake.fixture.delete(&key_of("pod/p"));
            }
            let (cache, now) = (fake.fixture.cache(), Timestamp::from_seconds(seconds));
            let ctx = ReconcileContext { cache, key: &key, observations: &observations, now };
            let plan = DeviceTaintEviction.reconcile(&ctx, &mut state);
            assert!(plan.to_string().contains(expected), "{plan}");
            fake.apply(&plan);
        }
    }
}
