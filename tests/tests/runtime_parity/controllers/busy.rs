//! Tells whether a controller still owes a change, so that two clusters that are equally late do not count as settled.
//!
//! A wrong "busy" only costs time: a cluster that stays silent for long enough has settled anyway.

use serde_json::Value;

use super::generator::HOMELESS_VERSION;
use super::kinds::Kind;
use super::mirror::{Objects, condition, has_ended, is_deleting, items, label, name, text};
use super::operation::Target;

/// Returns an object that a controller is about to change.
pub fn find_busy(objects: &Objects) -> Option<String> {
    if objects.of(Kind::ServiceAccount).next().is_none() {
        return Some("ServiceAccount default".to_owned());
    }
    let (kind, object) = objects.iter().find(|&(kind, object)| {
        awaits_garbage_collector(objects, kind, object)
            || awaits_adoption(objects, kind, object)
            || match kind {
                Kind::Pod => is_pod_busy(objects, object),
                Kind::PersistentVolume => is_volume_busy(objects, object),
                Kind::PersistentVolumeClaim => is_claim_busy(objects, object),
                Kind::Job => !is_deleting(object) && is_job_busy(objects, object),
                _ => Kind::WORKLOADS.contains(&kind) && is_workload_busy(objects, kind, object),
            }
    })?;
    Some(format!("{kind:?} {}", name(object)))
}

fn owners(object: &Value) -> &[Value] {
    items(&object["metadata"]["ownerReferences"])
}

fn dependents<'a>(objects: &'a Objects, kind: Kind, owner: &'a Value) -> Vec<&'a Value> {
    let is_owner = |it: &Value| it["uid"] == owner["metadata"]["uid"];
    objects.of(kind).filter(|it| owners(it).iter().any(is_owner)).collect()
}

fn has_finalizer(object: &Value, finalizer: &str) -> bool {
    items(&object["metadata"]["finalizers"]).iter().any(|it| it == finalizer)
}

fn count(object: &Value, field: &str) -> usize {
    object["status"][field].as_u64().unwrap_or(0) as usize
}

fn awaits_garbage_collector(objects: &Objects, kind: Kind, object: &Value) -> bool {
    let is_solid = |reference: &Value| {
        let owner = objects.iter().find(|it| it.1["metadata"]["uid"] == reference["uid"]);
        owner.is_some_and(|it| !has_finalizer(it.1, "foregroundDeletion"))
    };
    let is_blocked = || {
        let mut references = objects.iter().flat_map(|it| owners(it.1));
        references
            .any(|it| it["uid"] == object["metadata"]["uid"] && it["blockOwnerDeletion"] == true)
    };
    // Kubernetes creates that of a deleted StatefulSet again, and collects it only later.
    let is_collectable = !is_deleting(object) && kind != Kind::ControllerRevision;
    has_finalizer(object, "orphan")
        || (has_finalizer(object, "foregroundDeletion") && !is_blocked())
        || (is_collectable && !owners(object).iter().all(is_solid))
}

fn awaits_adoption(objects: &Objects, kind: Kind, object: &Value) -> bool {
    let adopters: &[Kind] = match kind {
        Kind::Pod if !has_ended(object) => &[Kind::ReplicaSet, Kind::StatefulSet, Kind::DaemonSet],
        Kind::ReplicaSet => &[Kind::Deployment],
        _ => &[],
    };
    let mut adopters = adopters.iter().flat_map(|it| objects.of(*it));
    owners(object).is_empty()
        && !is_deleting(object)
        && adopters.any(|it| name(it) == label(object, "app") && !is_deleting(it))
}

fn claim_names(pod: &Value) -> impl Iterator<Item = String> {
    items(&pod["spec"]["volumes"]).iter().filter_map(move |volume| {
        match volume["persistentVolumeClaim"]["claimName"].as_str() {
            Some(it) => Some(it.to_owned()),
            None if volume["ephemeral"].is_null() => None,
            None => Some(format!("{}-{}", name(pod), text(&volume["name"]))),
        }
    })
}

fn is_claim_busy(objects: &Objects, claim: &Value) -> bool {
    is_deleting(claim) && !objects.of(Kind::Pod).flat_map(claim_names).any(|it| it == name(claim))
}

fn is_pod_busy(objects: &Objects, pod: &Value) -> bool {
    if has_ended(pod) {
        let is_replaced = |it: &Value| it["kind"] == "DaemonSet";
        return has_finalizer(pod, "batch.kubernetes.io/job-tracking")
            || (!is_deleting(pod) && owners(pod).iter().any(is_replaced));
    }
    let lacks_volume = claim_names(pod).any(|claim| {
        let claim = objects.get(&Target::new(Kind::PersistentVolumeClaim, &claim));
        claim.is_none_or(|it| is_deleting(it) || it["status"]["phase"] != "Bound")
    });
    match condition(pod, "PodScheduled") {
        _ if !pod["spec"]["nodeName"].is_null() => false,
        "False" => !lacks_volume && label(pod, "version") != HOMELESS_VERSION,
        _ => !lacks_volume,
    }
}

fn is_volume_busy(objects: &Objects, volume: &Value) -> bool {
    let reference = &volume["spec"]["claimRef"];
    let mut claims = objects.of(Kind::PersistentVolumeClaim);
    let phase = text(&volume["status"]["phase"]);
    match claims.find(|it| it["metadata"]["uid"] == reference["uid"]) {
        None if is_deleting(volume) => true,
        Some(claim) => phase != "Bound" || claim["status"]["phase"] == "Pending",
        None => phase != if reference.is_null() { "Available" } else { "Released" },
    }
}

fn is_job_busy(objects: &Objects, job: &Value) -> bool {
    let mut pods = dependents(objects, Kind::Pod, job);
    pods.retain(|it| !has_ended(it));
    let n_terminating = pods.extract_if(.., |it| is_deleting(it)).count();
    let n_ready = pods.iter().filter(|it| condition(it, "Ready") == "True").count();
    let uncounted = job["status"]["uncountedTerminatedPods"].as_object();
    uncounted.is_none_or(|it| !it.is_empty())
        || desired_pods(job).is_some_and(|it| it < pods.len() || it > pods.len() + n_terminating)
        || ["active", "ready", "terminating"].map(|it| count(job, it))
            != [pods.len(), n_ready, n_terminating]
}

/// Returns how many active pods a Job needs, unless that depends on more than its counts.
fn desired_pods(job: &Value) -> Option<usize> {
    let (spec, status) = (&job["spec"], &job["status"]);
    let has_outcome = items(&status["conditions"]).iter().any(|it| it["type"] != "Suspended");
    if has_outcome || spec["suspend"] == true {
        return Some(0);
    }
    let (parallelism, n_succeeded) =
        (spec["parallelism"].as_u64()? as usize, count(job, "succeeded"));
    match spec["completions"].as_u64() {
        _ if !text(&status["failedIndexes"]).is_empty() => None,
        Some(completions) => {
            Some(parallelism.min((completions as usize).saturating_sub(n_succeeded)))
        }
        None => (n_succeeded == 0).then_some(parallelism),
    }
}

fn is_workload_busy(objects: &Objects, kind: Kind, workload: &Value) -> bool {
    if is_deleting(workload) {
        return false;
    }
    let mut pods = dependents(objects, Kind::Pod, workload);
    pods.retain(|it| kind == Kind::StatefulSet || !has_ended(it));
    let is_counted = match kind {
        Kind::Deployment => ["replicas", "readyReplicas"].into_iter().all(|field| {
            let sets = dependents(objects, Kind::ReplicaSet, workload);
            count(workload, field) == sets.iter().map(|it| count(it, field)).sum::<usize>()
        }),
        Kind::ReplicaSet => {
            pods.retain(|it| !is_deleting(it));
            workload["spec"]["replicas"] == pods.len()
                && count(workload, "replicas") == pods.len()
                && count(workload, "readyReplicas") == count_ready(&pods)
        }
        Kind::StatefulSet => {
            count(workload, "replicas") == pods.len()
                && count(workload, "readyReplicas") == count_ready(&pods)
        }
        // It counts only the oldest pod of each node.
        _ => count(workload, "numberReady") <= count_ready(&pods),
    };
    !is_counted
        || workload["status"]["observedGeneration"] != workload["metadata"]["generation"]
        || pods.iter().any(|it| label(it, "app") != label(&workload["spec"]["template"], "app"))
}

fn count_ready(pods: &[&Value]) -> usize {
    pods.iter().filter(|it| condition(it, "Ready") == "True").count()
}
