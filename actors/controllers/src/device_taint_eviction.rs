//! Device taint eviction controller: evicts pods whose DRA devices have NoExecute taints that their ResourceClaims do
//! not tolerate, or tolerate only for a time.
//!
//! Follows Kubernetes' pkg/controller/devicetainteviction, for taints that drivers publish in ResourceSlices. The work
//! queue's keys are pods. Toleration time counts from the taint's `timeAdded` or, if that is unset, from when the
//! controller first saw the taint.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, Object, ObjectChange, Pod, ResourceClaim, ResourceSlice, devices, json,
};
use kactor_protocol::store::Key;
use kactor_protocol::{Timestamp, Uid};
use serde_json::Value;

use crate::controller::{Controller, ReconcileContext};
use crate::plan::{EventSeverity, ObjectEvent, Plan};
use crate::taint_eviction::evict;

const EVENT_REASON: &str = "DeviceTaintManagerEviction";

pub struct DeviceTaintEviction;

impl Controller for DeviceTaintEviction {
    const NAME: &'static str = "device-taint-eviction-controller";
    const WATCHES: Watches =
        Watches::Only(&[watches::PODS, watches::RESOURCE_CLAIMS, watches::RESOURCE_SLICES]);
    /// When the controller first saw a taint that will evict the pod.
    type KeyState = Option<Timestamp>;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::Pod(pod) if !pod.spec.device_claims.is_empty() => {
                    keys.push(pod.meta.key.clone())
                }
                Object::ResourceClaim(claim) => keys.extend(reserving_pods(claim, cache)),
                Object::ResourceSlice(slice)
                    if slice.devices.iter().any(|it| no_execute_taints(&it.1).next().is_some()) =>
                {
                    let claims = cache.resource_claims().iter();
                    let in_pool = claims
                        .filter(|it| allocation_results(it).iter().any(|it| is_in_pool(it, slice)));
                    keys.extend(in_pool.flat_map(|it| reserving_pods(it, cache)));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, taint_seen_at: &mut Option<Timestamp>) -> Plan {
        let mut plan = Plan::new();
        let pod = ctx.cache.pods().get(ctx.key).filter(|it| it.is_active() && it.node.is_some());
        let Some(pod) = pod else { return plan };
        let first_seen = taint_seen_at.unwrap_or(ctx.now);
        let due = evict_at(pod, ctx.cache, first_seen);
        match due {
            None if taint_seen_at.is_some() => plan.record_event(
                ctx.key,
                EventSeverity::Normal,
                EVENT_REASON,
                "Cancelling deletion",
            ),
            None => {}
            Some(evict_time) if evict_time > ctx.now => plan.requeue_at(evict_time),
            Some(_) => {
                let message = "Device Taint manager: deleting due to NoExecute taint";
                evict(&mut plan, pod, ("DeletionByDeviceTaintManager", message), ctx.now)
                    .on_success(ObjectEvent::new(
                        ctx.key,
                        EventSeverity::Normal,
                        EVENT_REASON,
                        "Marking for deletion",
                    ));
            }
        }
        *taint_seen_at = due.map(|_| first_seen);
        plan
    }
}

fn reserving_pods<'a>(
    claim: &'a ResourceClaim,
    cache: &'a ClusterCache,
) -> impl Iterator<Item = Key> {
    let pods =
        claim.reserved.iter().filter_map(|it| cache.by_uid(&Uid::from(json::text(it, "/uid"))));
    pods.map(|it| it.key.clone())
}

/// The claim's allocated devices, each with its request's tolerations.
fn allocation_results(claim: &ResourceClaim) -> &[Value] {
    json::list(&claim.allocation, "/devices/results")
}

fn is_in_pool(result: &Value, slice: &ResourceSlice) -> bool {
    json::text(result, "/driver") == slice.driver && json::text(result, "/pool") == slice.pool
}

fn no_execute_taints(device: &Value) -> impl Iterator<Item = &Value> {
    json::list(device, "/taints").iter().filter(|it| json::text(it, "/effect") == "NoExecute")
}

/// Looks up an allocated device in the latest generation of its pool.
fn device_of<'a>(result: &Value, cache: &'a ClusterCache) -> Option<&'a Value> {
    let pool = cache.resource_slices().referring_to("", json::text(result, "/pool"));
    let pool: Vec<&ResourceSlice> =
        pool.map(|it| &**it).filter(|it| is_in_pool(result, it)).collect();
    let latest_generation = pool.iter().map(|it| it.generation).max()?;
    let devices =
        pool.into_iter().filter(|it| it.generation == latest_generation).flat_map(|it| &it.devices);
    devices.map(|it| &it.1).find(|it| it["name"] == result["device"])
}

/// When the first toleration of the pod's claims expires; `None` if the pod may stay.
fn evict_at(pod: &Pod, cache: &ClusterCache, first_seen: Timestamp) -> Option<Timestamp> {
    let claims = cache.resource_claims().referring_to(pod.meta.namespace(), pod.meta.uid.as_str());
    let deadlines = claims.flat_map(|it| allocation_results(it)).flat_map(|result| {
        let taints = device_of(result, cache).into_iter().flat_map(no_execute_taints);
        taints.filter_map(move |it| {
            tolerated_until(it, json::list(result, "/tolerations"), first_seen)
        })
    });
    deadlines.min()
}

/// The shortest matching toleration applies, unless a matching toleration has no time limit.
fn tolerated_until(
    taint: &Value,
    tolerations: &[Value],
    first_seen: Timestamp,
) -> Option<Timestamp> {
    let matching = tolerations.iter().filter(|it| devices::tolerates(it, taint));
    let seconds: Option<Vec<i64>> =
        matching.map(|it| json::int(it, "/tolerationSeconds")).collect();
    let seconds = seconds?.into_iter().min().and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
    let added = json::time(taint, "/timeAdded").unwrap_or(first_seen);
    Some(added.plus(Duration::from_secs(seconds)))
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
        let mut taint_seen_at = None;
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
            let plan = DeviceTaintEviction.reconcile(&ctx, &mut taint_seen_at).to_string();
            assert!(plan.contains(expected), "{plan}");
        }
    }
}
