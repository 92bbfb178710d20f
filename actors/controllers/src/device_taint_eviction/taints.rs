//! Finds the `NoExecute` taints of allocated devices, and computes when a claim stops tolerating them.

use std::time::Duration;

use kactor_cache::{
    ClusterCache, DeviceTaintRule, Pod, ResourceClaim, ResourceSlice, devices, json,
};
use kactor_protocol::{Timestamp, Uid};
use serde_json::Value;

/// The reason in the `DisruptionTarget` condition of an evicted pod.
pub(super) const DISRUPTION_REASON: &str = "DeletionByDeviceTaintManager";

pub(super) fn is_evictable(pod: &Pod) -> bool {
    pod.is_active() && pod.node.is_some()
}

pub(super) fn is_no_execute(taint: &Value) -> bool {
    json::text(taint, "/effect") == "NoExecute"
}

pub(super) fn pod_by_uid<'a>(uid: &Uid, cache: &'a ClusterCache) -> Option<&'a Pod> {
    cache.pods().get(&cache.by_uid(uid)?.key).map(|it| &**it)
}

pub(super) fn reserving_pods<'a>(
    claim: &'a ResourceClaim,
    cache: &'a ClusterCache,
) -> impl Iterator<Item = &'a Pod> {
    claim
        .reserved
        .iter()
        .filter_map(move |it| pod_by_uid(&Uid::from(json::text(it, "/uid")), cache))
}

/// Whether the rule selects the device of an allocation result.
pub(super) fn selects(rule: &DeviceTaintRule, result: &Value) -> bool {
    let (driver, pool) = (json::text(result, "/driver"), json::text(result, "/pool"));
    rule.selects(driver, pool, json::text(result, "/device"))
}

pub(super) fn selects_claim(rule: &DeviceTaintRule, claim: &ResourceClaim) -> bool {
    claim.allocation_results().iter().any(|it| selects(rule, it))
}

pub(super) fn is_in_pool(result: &Value, slice: &ResourceSlice) -> bool {
    json::text(result, "/driver") == slice.driver && json::text(result, "/pool") == slice.pool
}

/// The slices of the latest generation of a pool.
pub(super) fn current_slices<'a>(
    driver: &str,
    pool: &str,
    cache: &'a ClusterCache,
) -> Vec<&'a ResourceSlice> {
    let slices = cache.resource_slices().referring_to("", pool);
    let mut slices: Vec<&ResourceSlice> =
        slices.map(|it| &**it).filter(|it| it.driver == driver && it.pool == pool).collect();
    let latest_generation = slices.iter().map(|it| it.generation).max();
    slices.retain(|it| Some(it.generation) == latest_generation);
    slices
}

/// The `NoExecute` taints of an allocated device. A rule applies even if the device is no longer published.
fn no_execute_taints<'a>(result: &Value, cache: &'a ClusterCache) -> Vec<&'a Value> {
    let slices = current_slices(json::text(result, "/driver"), json::text(result, "/pool"), cache);
    let mut devices = slices.into_iter().flat_map(|it| &it.devices).map(|it| &it.1);
    let device = devices.find(|it| it["name"] == result["device"]);
    let published = device.into_iter().flat_map(|it| json::list(it, "/taints"));
    let rules = cache.device_taint_rules().iter().filter(|it| selects(it, result));
    published.chain(rules.map(|it| &it.taint)).filter(|it| is_no_execute(it)).collect()
}

/// When the first toleration of the pod's claims expires; `None` if the pod may stay.
pub(super) fn evict_at(
    pod: &Pod,
    cache: &ClusterCache,
    first_seen: Timestamp,
) -> Option<Timestamp> {
    let claims = cache.resource_claims().referring_to(pod.meta.namespace(), pod.meta.uid.as_str());
    let deadlines = claims.flat_map(|it| it.allocation_results()).flat_map(|result| {
        let taints = no_execute_taints(result, cache).into_iter();
        taints.filter_map(move |it| tolerated_until(it, result, first_seen))
    });
    deadlines.min()
}

/// The shortest matching toleration of the allocation result applies, unless one of them has no time limit.
pub(super) fn tolerated_until(
    taint: &Value,
    result: &Value,
    first_seen: Timestamp,
) -> Option<Timestamp> {
    let matching =
        json::list(result, "/tolerations").iter().filter(|it| devices::tolerates(it, taint));
    let seconds: Option<Vec<i64>> =
        matching.map(|it| json::int(it, "/tolerationSeconds")).collect();
    let seconds = seconds?.into_iter().min().and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
    let added = json::time(taint, "/timeAdded").unwrap_or(first_seen);
    Some(added.plus(Duration::from_secs(seconds)))
}
