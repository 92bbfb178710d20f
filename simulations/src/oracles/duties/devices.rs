//! What the controllers of devices owe: claims for pods that name a template, devices given back, and tainted ones left.

use kactor_objects::{meta, tree};
use serde_json::Value;

use super::Duty;
use super::Rule::Living;
use super::settled::{Settled, has_ended};

const CLAIMS: &str = "resource.k8s.io/resourceclaims";

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "device-claims-follow-pods",
        promise: "A pod gets a ResourceClaim of each template that it names, and none stays reserved for a pod that is over.",
        rules: &[Living("/pods", made), Living(CLAIMS, given_back)],
    },
    Duty {
        name: "tainted-devices-left",
        promise: "A pod is deleted when its claim tolerates a NoExecute taint of its device no longer.",
        rules: &[Living(CLAIMS, tainted)],
    },
];

fn made(cluster: &Settled<'_>, pod: &Value) -> Option<String> {
    let namespace = meta::namespace(pod);
    let wanted = tree::list(pod, "spec.resourceClaims").iter().find(|wanted| {
        let template = tree::text(wanted, "resourceClaimTemplateName");
        let mut told = tree::list(pod, "status.resourceClaimStatuses").iter();
        let told = told.find(|it| it["name"] == wanted["name"]);
        let name = told.map_or("", |it| tree::text(it, "resourceClaimName"));
        cluster.get("resource.k8s.io/resourceclaimtemplates", namespace, template).is_some()
            && cluster.get(CLAIMS, namespace, name).is_none()
    })?;
    let is_due = !has_ended(pod) && !cluster.is_told(pod, "FailedResourceClaimCreation");
    is_due.then(|| format!("has no ResourceClaim for {}", tree::text(wanted, "name")))
}

/// The pods that the claim is reserved for, by name; `None` for one that is over.
fn users<'a>(cluster: &Settled<'a>, claim: &'a Value) -> Vec<(&'a str, Option<&'a Value>)> {
    let reserved = tree::list(claim, "status.reservedFor").iter();
    let user = |user: &'a Value| {
        let name = tree::text(user, "name");
        let pod = cluster.get("/pods", meta::namespace(claim), name);
        (name, pod.filter(|it| user["uid"] == meta::uid(it) && !has_ended(it)))
    };
    reserved.filter(|it| it["resource"] == "pods").map(user).collect()
}

fn given_back(cluster: &Settled<'_>, claim: &Value) -> Option<String> {
    let users = users(cluster, claim);
    if let Some((name, _)) = users.iter().find(|it| it.1.is_none()) {
        return Some(format!("is reserved for {name}, which is over"));
    }
    let is_idle = tree::list(claim, "status.reservedFor").is_empty()
        && !tree::at(claim, "status.allocation").is_null();
    is_idle.then(|| "keeps its devices for nobody".to_owned())
}

fn tainted(cluster: &Settled<'_>, claim: &Value) -> Option<String> {
    let stays = |it: &&Value| !meta::is_terminating(it) && it["spec"]["nodeName"].is_string();
    let (pod, _) = users(cluster, claim).into_iter().find(|it| it.1.iter().any(stays))?;
    tree::list(claim, "status.allocation.devices.results").iter().find_map(|result| {
        let mut taints = tree::list(device(cluster, result)?, "taints").iter();
        let taint = taints.find(|it| cluster.evicts(it, tree::list(result, "tolerations")))?;
        let (device, key) = (tree::text(result, "device"), tree::text(taint, "key"));
        Some(format!("is still used by {pod} in spite of the taint {key} of {device}"))
    })
}

/// What was allocated, as the newest generation of its pool describes it.
fn device<'a>(cluster: &Settled<'a>, result: &Value) -> Option<&'a Value> {
    let slices = cluster.all("resource.k8s.io/resourceslices").map(|it| &it["spec"]);
    let is_of =
        |it: &&Value| it["driver"] == result["driver"] && it["pool"]["name"] == result["pool"];
    let pool: Vec<&Value> = slices.filter(is_of).collect();
    let generation = |it: &&Value| tree::integer(it, "pool.generation");
    let newest = pool.iter().map(generation).max()?;
    let slices = pool.into_iter().filter(|it| generation(it) == newest);
    slices.flat_map(|it| tree::list(it, "devices")).find(|it| it["name"] == result["device"])
}
