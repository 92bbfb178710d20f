//! The optional plugin PodNodeSelector: adds a namespace's node selector to its new pods, and limits their own.
//!
//! Reference: Kubernetes plugin/pkg/admission/podnodeselector.

use kactor_json::Value;
use kactor_objects::status::{Status, StatusReason};
use kactor_objects::{json, meta};

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::settings::{NodeLabels, OptionalPlugin, parse_node_labels};
use crate::admission_output::AdmissionOutput;

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";

pub(super) struct PodNodeSelector;

impl AdmissionPlugin for PodNodeSelector {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !applies(admission) {
            return Ok(());
        }
        let required = namespace_selector(admission)?;
        for (key, value) in &required {
            let selector = json::ensure_object(json::entry_mut(new, "spec.nodeSelector"));
            if selector.get(key.as_str()).is_none() {
                selector.insert(key.clone(), Value::from(value.as_str()));
            }
        }
        check(admission, new, &required)
    }

    /// A RuntimeClass or a mutating webhook may have changed the selector again.
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        match new.filter(|_| applies(admission)) {
            Some(pod) => check(admission, pod, &namespace_selector(admission)?),
            None => Ok(()),
        }
    }
}

fn applies(admission: &AdmissionContext<'_>) -> bool {
    admission.deps.settings.is_enabled(OptionalPlugin::PodNodeSelector)
        && admission.is_kind("", "Pod")
        && admission.subresource.is_none()
        && admission.old.is_none()
}

fn namespace_name<'a>(admission: &AdmissionContext<'a>) -> &'a str {
    admission.request.resource.namespace.as_deref().unwrap_or_default()
}

/// The annotation replaces the cluster's default even if it is empty. If it is invalid, no pod is admitted.
fn namespace_selector(admission: &AdmissionContext<'_>) -> Result<NodeLabels, Status> {
    let (store, name) = (&admission.deps.store, namespace_name(admission));
    let namespace = classes::get_cluster_scoped(store, "", "namespaces", name).unwrap_or_default();
    match meta::annotation(&namespace, ANNOTATION) {
        Some(text) => parse_node_labels(text)
            .map_err(|error| Status::new(StatusReason::InternalError, error.to_string())),
        None => Ok(admission.deps.settings.default_node_labels().cloned().unwrap_or_default()),
    }
}

fn check(
    admission: &AdmissionContext<'_>,
    pod: &Value,
    required: &NodeLabels,
) -> Result<(), Status> {
    let selector = json::text_map(pod, "spec.nodeSelector");
    let allowed = admission.deps.settings.allowed_node_labels(namespace_name(admission));
    let conflicts =
        required.iter().any(|(key, value)| selector.get(key).is_some_and(|it| it != value));
    let message = if conflicts {
        "pod node label selector conflicts with its namespace node label selector"
    } else if allowed
        .is_some_and(|it| selector.iter().any(|(key, value)| it.get(key) != Some(value)))
    {
        "pod node label selector labels conflict with its namespace whitelist"
    } else {
        return Ok(());
    };
    Err(admission.forbid_object(pod, message))
}
