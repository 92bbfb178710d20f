//! Lists what will run pods in the imported cluster.

use kactor_json::{Value, json};
use kactor_model::{json, meta};

use crate::inventory::{Inventory, ObjectId};

/// The group and resource of each kind, and the path of its pod template.
const KINDS: [(&str, &str, &str); 8] = [
    ("apps", "daemonsets", "spec.template"),
    ("apps", "deployments", "spec.template"),
    ("apps", "replicasets", "spec.template"),
    ("apps", "statefulsets", "spec.template"),
    ("batch", "cronjobs", "spec.jobTemplate.spec.template"),
    ("batch", "jobs", "spec.template"),
    ("", "replicationcontrollers", "spec.template"),
    ("", "pods", ""),
];

/// An object with a pod template, or a pod, that no built-in controller owns.
pub struct Workload {
    pub id: ObjectId,
    /// The pod that it creates next, or the pod itself.
    pub pod: Value,
}

/// Leaves out what has finished.
pub fn list(inventory: &Inventory) -> Vec<Workload> {
    let mut workloads = Vec::new();
    for (group, resource, path) in KINDS {
        for id in inventory.ids(group, resource) {
            let Some(object) = inventory.get(&id).filter(will_run_by_itself) else { continue };
            let template = if path.is_empty() { &object } else { json::get(&object, path) };
            let metadata = json!({
                "name": "next",
                "namespace": id.namespace.as_str(),
                "labels": meta::labels(template),
                "annotations": meta::annotations(template),
            });
            let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]});
            add_claims(&mut pod, &object);
            json::prune_nulls(&mut pod);
            workloads.push(Workload { id, pod });
        }
    }
    workloads
}

/// A StatefulSet's template mounts volumes that its controller adds.
fn add_claims(pod: &mut Value, owner: &Value) {
    for name in json::list(owner, "spec.volumeClaimTemplates").iter().map(meta::name) {
        let mut volumes = json::list(pod, "spec.volumes").to_vec();
        volumes.retain(|it| it["name"] != name);
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        json::set(pod, "spec.volumes", volumes);
    }
}

fn will_run_by_itself(object: &Value) -> bool {
    let is_built_in =
        |it: &Value| it["controller"] == true && !json::text(it, "apiVersion").contains('.');
    let is_final =
        |it: &Value| it["status"] == "True" && (it["type"] == "Complete" || it["type"] == "Failed");
    !json::list(object, "metadata.ownerReferences").iter().any(is_built_in)
        && !json::list(object, "status.conditions").iter().any(is_final)
        && !matches!(json::text(object, "status.phase"), "Succeeded" | "Failed")
}

pub fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    json::list(spec, "initContainers").iter().chain(json::list(spec, "containers"))
}
