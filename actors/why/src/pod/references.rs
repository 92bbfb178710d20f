//! Checks the PVCs, ConfigMaps and Secrets that a pod refers to.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::{json, meta};

use super::view::keys;
use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::code::POD_REFERENCE_MISSING;
use crate::finding::Finding;
use crate::near_miss::closest;
use crate::object::{condition, join_truncated, message, title};
use crate::storage;

/// Maximum number of PVCs, and of ConfigMaps plus Secrets, that are fetched for a pod.
const REFERENCES_MAX: usize = 32;

/// Returns the names of the pod's claims, including those of its generic ephemeral volumes.
pub fn claim_names(pod: &Value) -> Vec<String> {
    let name = |volume: &Value| match volume["ephemeral"].is_object() {
        true => Some(format!("{}-{}", meta::name(pod), json::text(volume, "name"))),
        false => json::opt_text(volume, "persistentVolumeClaim.claimName").map(str::to_owned),
    };
    json::list(pod, "spec.volumes").iter().filter_map(name).collect()
}

pub(super) async fn explain_claim_problem(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let (pod_title, namespace) = (title(pod), meta::namespace(pod));
    let unscheduled = condition(pod, "PodScheduled", "False").map(message);
    let is_unmatched = unscheduled.is_some_and(|it| it.contains("available persistent volumes"));
    for name in claim_names(pod).iter().take(REFERENCES_MAX) {
        let finding = match cluster.get(ApiResourceType::CLAIMS, namespace, name).await {
            Lookup::Found(claim) if meta::is_terminating(&claim) => POD_REFERENCE_MISSING.proved(format!("{pod_title} uses {}, which is being deleted.", title(&claim))).with_fix(format!(
                    "{} For an empty volume, create the claim again once it is gone.",
                    storage::undo_advice(&claim)
                ))
            .with_link(&claim, "Terminating"),
            Lookup::Found(claim) if is_unmatched && claim["status"]["phase"] == "Pending" => {
                storage::explain_unmatched_claim(cluster, &claim).await
            }
            Lookup::Found(claim) => storage::explain_claim(cluster, &claim).await,
            Lookup::Missing => POD_REFERENCE_MISSING.proved(format!("{pod_title} uses PersistentVolumeClaim {name}, which does not exist.")).with_fix(format!(
                    "{}If it was deleted, `kactor undo pvc/NAME` can bring it back with its data. Otherwise create the \
                     claim in the namespace {namespace}, or correct claimName.",
                    describe_near_miss(cluster, ApiResourceType::CLAIMS, namespace, name).await
                ))
            .with_path_link(format!("persistentvolumeclaim/{namespace}/{name}"), "does not exist"),
            Lookup::Unreadable => continue,
        };
        if finding.is_problem() {
            return Some(finding);
        }
    }
    None
}

/// Returns a sentence about an object that may be the missing one, or nothing.
async fn describe_near_miss(
    cluster: &Cluster<'_>,
    resource: ApiResourceType<'_>,
    namespace: &str,
    name: &str,
) -> String {
    let Some(neighbors) = cluster.list(resource, namespace).await else { return String::new() };
    if let Some(similar) = closest(name, neighbors.iter().map(meta::name)) {
        return format!(
            "There is {similar}; if that was meant, correct the name in the pod's spec. "
        );
    }
    let all = cluster.list(resource, "").await.unwrap_or_default();
    let other = all.iter().find(|it| meta::name(it) == name).map(meta::namespace);
    other
        .map(|it| {
            format!("It exists in the namespace {it}, but a pod can use only its own namespace's. ")
        })
        .unwrap_or_default()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    ConfigMap,
    Secret,
}

/// Explains the first required ConfigMap, Secret or key that is missing. Values are never examined.
pub(super) async fn explain_missing_configuration(
    cluster: &Cluster<'_>,
    pod: &Value,
) -> Option<Finding> {
    let (pod_title, namespace) = (title(pod), meta::namespace(pod));
    for ((source, name), needed) in required_configuration(pod).into_iter().take(REFERENCES_MAX) {
        let (resource, kind) = match source {
            Source::ConfigMap => (ApiResourceType::CONFIG_MAPS, "ConfigMap"),
            Source::Secret => (ApiResourceType::SECRETS, "Secret"),
        };
        match cluster.get(resource, namespace, name).await {
            Lookup::Found(object) => {
                let present = BTreeSet::from_iter(keys(&object));
                if let Some(key) = needed.difference(&present).next() {
                    let fix = match closest(key, present.iter().copied()) {
                        Some(similar) => {
                            format!("Refer to the key {similar}, which exists, or add {key}.")
                        }
                        None if present.is_empty() => "Add the key.".to_owned(),
                        None => {
                            format!("Add the key, or use one of: {}.", join_truncated(&present))
                        }
                    };
                    let cause = format!("{kind} {name} has no key {key}, which {pod_title} needs.");
                    return Some(
                        POD_REFERENCE_MISSING
                            .proved(cause)
                            .with_fix(fix)
                            .with_link(&object, format!("has no key {key}")),
                    );
                }
            }
            Lookup::Missing => {
                let mut hint = describe_near_miss(cluster, resource, namespace, name).await;
                if hint.is_empty() && !needed.is_empty() {
                    let others = cluster.list(resource, namespace).await.unwrap_or_default();
                    let has_keys = |it: &&Value| needed.iter().all(|key| keys(it).contains(key));
                    if let Some(other) = others.iter().find(has_keys) {
                        hint = format!(
                            "{} has the keys that it needs; if that was meant, use its name. ",
                            title(other)
                        );
                    }
                }
                let create = if hint.is_empty() { "Create" } else { "Otherwise create" };
                let finding = POD_REFERENCE_MISSING
                    .proved(format!("{kind} {name} does not exist, so {pod_title} cannot start."))
                    .with_fix(format!("{hint}{create} {name} in the namespace {namespace}."));
                let path = format!("{}/{namespace}/{name}", kind.to_lowercase());
                return Some(finding.with_path_link(path, "does not exist"));
            }
            Lookup::Unreadable => {}
        }
    }
    None
}

/// Returns each ConfigMap and Secret that the pod cannot start without, and the keys that it needs from them.
fn required_configuration(pod: &Value) -> BTreeMap<(Source, &str), BTreeSet<&str>> {
    let mut references: Vec<(Source, &Value)> = Vec::new();
    for volume in json::list(pod, "spec.volumes") {
        for volume_source in json::list(volume, "projected.sources").iter().chain([volume]) {
            references.push((Source::ConfigMap, &volume_source["configMap"]));
            references.push((Source::Secret, &volume_source["secret"]));
        }
    }
    let containers = ["spec.initContainers", "spec.containers"].map(|it| json::list(pod, it));
    for container in containers.into_iter().flatten() {
        for source in json::list(container, "envFrom") {
            references.push((Source::ConfigMap, &source["configMapRef"]));
            references.push((Source::Secret, &source["secretRef"]));
        }
        for variable in json::list(container, "env") {
            references.push((Source::ConfigMap, &variable["valueFrom"]["configMapKeyRef"]));
            references.push((Source::Secret, &variable["valueFrom"]["secretKeyRef"]));
        }
    }
    let mut required: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (source, reference) in references {
        let name = json::opt_text(reference, "name").or(json::opt_text(reference, "secretName"));
        if let Some(name) = name.filter(|_| !json::is_true(reference, "optional")) {
            let key_selectors = json::list(reference, "items").iter().chain([reference]);
            let needed = key_selectors.filter_map(|it| json::opt_text(it, "key"));
            required.entry((source, name)).or_default().extend(needed);
        }
    }
    required
}
