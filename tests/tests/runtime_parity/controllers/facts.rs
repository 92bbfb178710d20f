//! Describes the objects of a namespace as facts: one for each field, and one for each reason of an Event.
//!
//! What also differs between two runs on Kubernetes is replaced or left out here. What differs between Kubernetes and
//! kactor belongs in the list of differences instead.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};

use super::generator::EPHEMERAL_PREFIX;
use super::kinds::Kind;
use super::mirror::{EventReason, Objects, is_deleting, items, name, text};
use crate::runtime_parity::differences::Facts;

const TOKEN_VOLUME: &str = "kube-api-access-";
/// The fields that are left out, at any depth.
const UNDETERMINED_FIELDS: &[&str] = &[
    "resourceVersion",
    // It depends on which pod changed last.
    "endpoints.kubernetes.io/last-change-trigger-time",
    // They contain counts and generated names.
    "message",
];
/// The lists whose order has no meaning.
const SETS: &[&str] = &["endpoints", "finalizers", "ports", "subsets"];
/// The reasons of Events that depend on a race between two controllers, or on a stale cache.
const UNDETERMINED_REASONS: &[&str] = &[
    "FailedDelete",
    "FailedToCreateEndpoint",
    "FailedToUpdateEndpoint",
    "FailedToUpdateEndpointSlices",
    "FailedUpdate",
    "ProvisioningFailed",
    "ClusterIPNotAllocated",
    "WaitForPodScheduled",
];

pub fn describe(objects: &Objects) -> Facts {
    let mut facts = Facts::default();
    let others = objects.iter().filter(|it| it.0 != Kind::Pod && name(it.1) != "kube-root-ca.crt");
    let pods = objects.pods().into_iter().map(|it| (Kind::Pod, it));
    let mut described: Vec<(String, Value)> = (others.chain(pods))
        .map(|(kind, object)| {
            let mut subject = format!("{kind:?} {}", objects.alias(name(object)));
            if kind == Kind::ControllerRevision && has_deleting_owner(objects, object) {
                subject.push_str(" of a deleted owner");
            }
            (subject, normalize(objects, "", &determined_part(objects, kind, object)))
        })
        .collect();
    described.sort_by_cached_key(|(subject, it)| {
        (subject.clone(), it["ports"].to_string(), it["endpoints"].to_string())
    });
    let mut counts = BTreeMap::new();
    for (mut subject, object) in described {
        if subject.ends_with('*') {
            let count = *counts.entry(subject.clone()).and_modify(|it| *it += 1).or_insert(1);
            subject = format!("{subject}{count}");
        }
        facts.insert_json(&subject, &object);
    }
    for event in objects.events.iter().filter(|it| is_determined(objects, it)) {
        let key = format!("{} {} event {}", event.kind, objects.alias(&event.name), event.reason);
        facts.insert(key, event.severity.clone());
    }
    facts
}

fn has_deleting_owner(objects: &Objects, object: &Value) -> bool {
    let uid = &object["metadata"]["ownerReferences"][0]["uid"];
    objects.iter().any(|(_, it)| it["metadata"]["uid"] == *uid && is_deleting(it))
}

fn has_rolled_back(objects: &Objects) -> bool {
    let mut annotations = objects.of(Kind::ReplicaSet).map(|it| &it["metadata"]["annotations"]);
    annotations.any(|it| !it["deployment.kubernetes.io/revision-history"].is_null())
}

fn is_determined(objects: &Objects, event: &EventReason) -> bool {
    // The scheduler may or may not see such a pod before its claim, and the binder the claim before its node.
    let is_early = event.name.starts_with(EPHEMERAL_PREFIX)
        && matches!(event.reason.as_str(), "FailedScheduling" | "WaitForFirstConsumer");
    // Such a Job may or may not fail before the garbage collector has deleted all its pods.
    let is_late = event.kind == "Job" && objects.had_deleting_job;
    !is_early && !is_late && !UNDETERMINED_REASONS.contains(&event.reason.as_str())
}

fn determined_part(objects: &Objects, kind: Kind, object: &Value) -> Value {
    let mut object = object.clone();
    // The number of steps in which a controller reaches a state varies.
    let generation = object["metadata"]["generation"].take();
    if let Some(observed) = object.pointer_mut("/status/observedGeneration") {
        *observed = json!(if *observed == generation { "current" } else { "outdated" });
    }
    // A pod shows its template.
    for path in ["/spec/template/spec", "/data/spec/template/spec"] {
        object.pointer_mut(path).map(Value::take);
    }
    if let Some(conditions) = object.pointer_mut("/status/conditions") {
        let by_type = items(conditions).iter().map(|it| {
            let reason = match text(&it["reason"]) {
                // The last of these depends on the order of the first changes.
                "NewReplicaSetCreated" | "FoundNewReplicaSet" => "ReplicaSetUpdated",
                // If all old pods stop at once, the controller may never count them beside the reused ReplicaSet.
                "NewReplicaSetAvailable" if has_rolled_back(objects) => "ReplicaSetUpdated",
                other => other,
            };
            (text(&it["type"]).to_owned(), json!(format!("{} {reason}", text(&it["status"]))))
        });
        *conditions = Value::Object(by_type.collect());
    }
    match kind {
        Kind::Pod
            if name(&object).starts_with(EPHEMERAL_PREFIX)
                && object["spec"]["nodeName"].is_null() =>
        {
            object["status"]["conditions"].take();
        }
        // Its pods count as failed if the garbage collector is quicker than the Job controller.
        Kind::Job if is_deleting(&object) => drop(object["status"].take()),
        // These get names of their own, so that the list of differences can excuse them and nothing else.
        Kind::StatefulSet if is_deleting(&object) => object["lastStatus"] = object["status"].take(),
        Kind::Job if object["spec"]["suspend"] == true => {
            object["suspendedStartTime"] = object["status"]["startTime"].take();
        }
        Kind::Endpoints => object["subsets"] = one_subset_per_port_and_address(&object["subsets"]),
        Kind::Service if object["spec"]["type"] == "ExternalName" => {
            object["externalNameSpec"] = object["spec"].take();
        }
        _ => {}
    }
    object
}

/// The list of differences explains why the grouping is not compared.
fn one_subset_per_port_and_address(subsets: &Value) -> Value {
    let mut pairs = Vec::new();
    for subset in items(subsets) {
        for (port, field) in items(&subset["ports"])
            .iter()
            .flat_map(|it| [(it, "addresses"), (it, "notReadyAddresses")])
        {
            pairs.extend(items(&subset[field]).iter().map(|it| json!({"port": port, field: it})));
        }
    }
    pairs.into()
}

fn normalize(objects: &Objects, field: &str, value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let kept = fields.iter().filter(|it| !UNDETERMINED_FIELDS.contains(&it.0.as_str()));
            let sorted: BTreeMap<_, _> = kept.collect();
            let fields = sorted.into_iter().map(|(key, it)| (key, normalize(objects, key, it)));
            let is_left = |key: &str, it: &Value| key != "annotations" || *it != json!({});
            fields.filter(|(key, it)| is_left(key, it)).map(|(key, it)| (key.clone(), it)).collect()
        }
        Value::Array(elements) => {
            let mut elements: Vec<_> =
                elements.iter().map(|it| normalize(objects, "", it)).collect();
            if SETS.contains(&field) {
                elements.sort_by_cached_key(Value::to_string);
            }
            elements.into()
        }
        Value::String(it) if it.len() == 20 && it.ends_with('Z') => json!("TIME"),
        Value::String(it) if it.parse::<IpAddr>().is_ok() => json!("IP"),
        Value::String(it) if it.starts_with(TOKEN_VOLUME) => json!(TOKEN_VOLUME),
        Value::String(it) => json!(objects.alias(it)),
        Value::Number(_) if field == "nodePort" => json!("PORT"),
        other => other.clone(),
    }
}
