//! Liveness checks for DRA: ResourceClaims are created from templates, devices are released, and pods are evicted from
//! tainted devices.
//!
//! The names of the checks are part of the simulator's output and cannot change. In them, "left" means that the pods
//! were evicted.

use kactor_json::Value;
use kactor_objects::{json, meta};

use super::LivenessCheck;
use super::LivenessRule::Live;
use super::settled_cluster::{SettledCluster, is_finished};

const CLAIMS: &str = "resource.k8s.io/resourceclaims";

pub(super) const CHECKS: &[LivenessCheck] = &[
    LivenessCheck {
        name: "device-claims-follow-pods",
        invariant: "A pod gets a ResourceClaim for each template that it names, and no claim stays reserved for a \
             finished pod.",
        rules: &[Live("/pods", check_claims_created), Live(CLAIMS, check_claim_released)],
    },
    LivenessCheck {
        name: "tainted-devices-left",
        invariant: "A pod is deleted once its claim no longer tolerates a NoExecute taint of its device.",
        rules: &[Live(CLAIMS, check_tainted_devices_evict)],
    },
];

fn check_claims_created(cluster: &SettledCluster<'_>, pod: &Value) -> Option<String> {
    let namespace = meta::namespace(pod);
    let pod_claim = json::list(pod, "spec.resourceClaims").iter().find(|pod_claim| {
        let template = json::text(pod_claim, "resourceClaimTemplateName");
        let mut status = json::list(pod, "status.resourceClaimStatuses").iter();
        let status = status.find(|it| it["name"] == pod_claim["name"]);
        let name = status.map_or("", |it| json::text(it, "resourceClaimName"));
        cluster.get("resource.k8s.io/resourceclaimtemplates", namespace, template).is_some()
            && cluster.get(CLAIMS, namespace, name).is_none()
    })?;
    let is_pending = !is_finished(pod) && !cluster.has_event(pod, "FailedResourceClaimCreation");
    is_pending.then(|| format!("has no ResourceClaim for {}", json::text(pod_claim, "name")))
}

/// Returns the pods that the claim is reserved for, by name, with `None` for a finished or deleted pod.
fn reserving_pods<'a>(
    cluster: &SettledCluster<'a>,
    claim: &'a Value,
) -> Vec<(&'a str, Option<&'a Value>)> {
    let reserved = json::list(claim, "status.reservedFor").iter();
    let consumer = |consumer: &'a Value| {
        let name = json::text(consumer, "name");
        let pod = cluster.get("/pods", meta::namespace(claim), name);
        (name, pod.filter(|it| consumer["uid"] == meta::uid(it) && !is_finished(it)))
    };
    reserved.filter(|it| it["resource"] == "pods").map(consumer).collect()
}

fn check_claim_released(cluster: &SettledCluster<'_>, claim: &Value) -> Option<String> {
    let pods = reserving_pods(cluster, claim);
    if let Some((name, _)) = pods.iter().find(|it| it.1.is_none()) {
        return Some(format!("is reserved for {name}, which has finished"));
    }
    let is_idle = json::list(claim, "status.reservedFor").is_empty()
        && !json::get(claim, "status.allocation").is_null();
    is_idle.then(|| "is still allocated but not reserved".to_owned())
}

fn check_tainted_devices_evict(cluster: &SettledCluster<'_>, claim: &Value) -> Option<String> {
    let is_running = |it: &&Value| !meta::is_terminating(it) && it["spec"]["nodeName"].is_string();
    let (pod, _) =
        reserving_pods(cluster, claim).into_iter().find(|it| it.1.iter().any(is_running))?;
    json::list(claim, "status.allocation.devices.results").iter().find_map(|result| {
        let mut taints = json::list(allocated_device(cluster, result)?, "taints").iter();
        let taint =
            taints.find(|it| cluster.taint_evicts(it, json::list(result, "tolerations")))?;
        let (device, key) = (json::text(result, "device"), json::text(taint, "key"));
        Some(format!("is still used by {pod} in spite of the taint {key} of {device}"))
    })
}

/// Returns the allocated device from the newest generation of its pool.
fn allocated_device<'a>(cluster: &SettledCluster<'a>, result: &Value) -> Option<&'a Value> {
    let slices = cluster.list("resource.k8s.io/resourceslices").map(|it| &it["spec"]);
    let is_in_pool =
        |it: &&Value| it["driver"] == result["driver"] && it["pool"]["name"] == result["pool"];
    let pool: Vec<&Value> = slices.filter(is_in_pool).collect();
    let generation = |it: &&Value| json::integer(it, "pool.generation");
    let newest = pool.iter().map(generation).max()?;
    let slices = pool.into_iter().filter(|it| generation(it) == newest);
    slices.flat_map(|it| json::list(it, "devices")).find(|it| it["name"] == result["device"])
}
