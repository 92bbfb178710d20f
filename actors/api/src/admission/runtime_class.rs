//! Applies a pod's RuntimeClass: its overhead, node selector and tolerations.
//!
//! Reference: Kubernetes plugin/pkg/admission/runtimeclass.

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::status::Status;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::{classes, resource_list};

pub(super) struct RuntimeClass;

impl AdmissionPlugin for RuntimeClass {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if admission.old.is_some() || !admission.is_kind("", "Pod") {
            return Ok(());
        }
        let reject = |pod: &Value, message: &str| admission.forbid_object(pod, message);
        let class = match json::text(new, "spec.runtimeClassName") {
            "" => Value::Null,
            name => classes::get_cluster_scoped(
                &admission.deps.store,
                "node.k8s.io",
                "runtimeclasses",
                name,
            )
            .ok_or_else(|| {
                reject(new, &format!("pod rejected: RuntimeClass {name:?} not found"))
            })?,
        };
        add_overhead(new, json::get(&class, "overhead.podFixed"))
            .and_then(|()| merge_node_selector(new, json::get(&class, "scheduling.nodeSelector")))
            .map_err(|error| reject(new, &error.to_string()))?;
        add_tolerations(new, json::list(&class, "scheduling.tolerations"));
        Ok(())
    }
}

/// A field of a pod that contradicts its RuntimeClass.
#[derive(Debug, thiserror::Error)]
enum ClassConflict {
    #[error("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead")]
    UnexpectedOverhead,
    #[error("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")]
    DifferentOverhead,
    #[error(
        "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {pod_value}"
    )]
    NodeSelector { key: String, value: String, pod_value: String },
}

/// A pod may set its own overhead only if it equals that of the RuntimeClass.
fn add_overhead(pod: &mut Value, overhead: &Value) -> Result<(), ClassConflict> {
    let pod_overhead = json::get(pod, "spec.overhead");
    match (pod_overhead.is_null(), overhead.is_null()) {
        (true, true) => Ok(()),
        (false, true) => Err(ClassConflict::UnexpectedOverhead),
        (false, false) if resource_list::parse(pod_overhead) != resource_list::parse(overhead) => {
            Err(ClassConflict::DifferentOverhead)
        }
        (_, false) => {
            json::set(pod, "spec.overhead", overhead.clone());
            Ok(())
        }
    }
}

fn merge_node_selector(pod: &mut Value, selector: &Value) -> Result<(), ClassConflict> {
    for (key, value) in json::entries(selector, "") {
        let pod_value = json::get(pod, "spec.nodeSelector").get(key);
        if let Some(pod_value) = pod_value.filter(|it| *it != value) {
            let text = |it: &Value| it.as_str().unwrap_or_default().to_owned();
            return Err(ClassConflict::NodeSelector {
                key: key.to_owned(),
                value: text(value),
                pod_value: text(pod_value),
            });
        }
        let node_selector = json::ensure_object(json::entry_mut(pod, "spec.nodeSelector"));
        node_selector.insert(key.to_owned(), value.clone());
    }
    Ok(())
}

/// Adds the tolerations that the pod does not have yet.
fn add_tolerations(pod: &mut Value, tolerations: &[Value]) {
    let mut merged = json::list(pod, "spec.tolerations").to_vec();
    let n_before = merged.len();
    for it in tolerations {
        if !merged.contains(it) {
            merged.push(it.clone());
        }
    }
    if merged.len() > n_before {
        json::set(pod, "spec.tolerations", merged);
    }
}
