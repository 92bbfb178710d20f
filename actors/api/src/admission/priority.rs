//! Sets a pod's priority from its PriorityClass, or from the global default class.
//!
//! Reference: Kubernetes plugin/pkg/admission/priority.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_store::StoredObject;

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::store_reader::StoreReader;

const GROUP: &str = "scheduling.k8s.io";
const RESOURCE: &str = "priorityclasses";
/// Marks a stored class as the default. Stored bodies are canonical JSON, so other classes need not be parsed.
const GLOBAL_DEFAULT_JSON: &str = "\"globalDefault\":true";
/// The pod fields that come from its PriorityClass.
const FIELDS: [&str; 2] = ["spec.priority", "spec.preemptionPolicy"];

pub(super) struct PriorityAdmission;

impl AdmissionPlugin for PriorityAdmission {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !admission.is_kind("", "Pod") || admission.subresource.is_some() {
            return Ok(());
        }
        let Some(old) = admission.old else {
            return resolve_priority(admission, new);
        };
        // An update that omits these fields keeps their old values.
        for field in FIELDS {
            if json::get(new, field).is_null() {
                json::copy(new, old, field);
            }
        }
        Ok(())
    }

    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let Some(new) = new.filter(|it| json::is_true(it, "globalDefault")) else {
            return Ok(());
        };
        if !admission.is_kind(GROUP, "PriorityClass") {
            return Ok(());
        }
        let name = meta::name(new);
        match default_class(&admission.deps.store) {
            Some(other) if meta::name(&other) != name => {
                let other = meta::name(&other);
                let message = format!(
                    "PriorityClass {other} is already marked as default. Only one default can exist"
                );
                Err(admission.forbid(name, &message))
            }
            _ => Ok(()),
        }
    }
}

/// Copies the priority and the preemption policy from the class to the pod.
fn resolve_priority(admission: &AdmissionContext<'_>, pod: &mut Value) -> Result<(), Status> {
    let class_name = json::text(pod, "spec.priorityClassName").to_owned();
    let class = if class_name.is_empty() {
        default_class(&admission.deps.store)
    } else {
        let Some(class) =
            classes::get_cluster_scoped(&admission.deps.store, GROUP, RESOURCE, &class_name)
        else {
            let message = format!("no PriorityClass with name {class_name} was found");
            return Err(admission.forbid_object(pod, &message));
        };
        Some(class)
    };
    let class = class.unwrap_or_default();
    let priority = json::integer(&class, "value").unwrap_or(0);
    let policy = match json::text(&class, "preemptionPolicy") {
        "" => "PreemptLowerPriority",
        policy => policy,
    };
    if let Some(pod_value) = json::integer(pod, "spec.priority").filter(|it| *it != priority) {
        let message = format!(
            "the integer value of priority ({pod_value}) must not be provided in pod spec; priority admission controller \
             computed {priority} from the given PriorityClass name"
        );
        return Err(admission.forbid_object(pod, &message));
    }
    let pod_value = json::text(pod, "spec.preemptionPolicy");
    if !pod_value.is_empty() && pod_value != policy {
        let message = format!(
            "the string value of PreemptionPolicy ({pod_value}) must not be provided in pod spec; priority admission \
             controller computed {policy} from the given PriorityClass name"
        );
        return Err(admission.forbid_object(pod, &message));
    }
    if class_name.is_empty() && !meta::name(&class).is_empty() {
        json::set(pod, "spec.priorityClassName", meta::name(&class));
    }
    json::set(pod, "spec.priority", priority);
    json::set(pod, "spec.preemptionPolicy", policy);
    Ok(())
}

/// Returns the global default class. If a race has left several, the one with the lowest value wins.
fn default_class(store: &StoreReader) -> Option<Value> {
    let may_be_default = |it: &StoredObject| {
        str::from_utf8(&it.value.body).is_ok_and(|it| it.contains(GLOBAL_DEFAULT_JSON))
    };
    classes::list(store, GROUP, RESOURCE)
        .into_iter()
        .filter(may_be_default)
        .filter_map(|it| kactor_json::parse(&it.value.body).ok())
        .filter(|it| json::is_true(it, "globalDefault"))
        .min_by_key(|it| json::integer(it, "value").unwrap_or(0))
}
