//! Rejects a pod resize that exceeds the node's allocatable resources, or whose node does not run Linux.
//!
//! The node decides whether the resize fits right now. Reference, including the messages: Kubernetes
//! plugin/pkg/admission/podresize.

use kactor_json::Value;
use kactor_model::pod_resources::{self, ResourceSource};
use kactor_model::well_known::OS_LABEL;
use kactor_objects::quantity::Quantity;
use kactor_objects::status::{Status, StatusCause};
use kactor_objects::{json, meta};

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::resource_list::{self, ResourceList};
use crate::admission_output::AdmissionOutput;

pub(super) struct PodResizeValidator;

impl AdmissionPlugin for PodResizeValidator {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let is_resize = admission.is_kind("", "Pod")
            && admission.subresource.is_some_and(|it| it.name == "resize");
        let (Some(pod), Some(old), true) = (new, admission.old, is_resize) else { return Ok(()) };
        let node = json::text(pod, "spec.nodeName");
        if node.is_empty() || meta::generation(pod) == meta::generation(old) {
            return Ok(());
        }
        let forbid = |message: &str| admission.forbid(meta::name(pod), message);
        let node = classes::get_cluster_scoped(&admission.deps.store, "", "nodes", node)
            .ok_or_else(|| forbid(&format!("node {node:?} not found")))?;
        let Some((reason, message)) = rejection_reason(pod, &node) else { return Ok(()) };
        let cause =
            StatusCause { reason: reason.to_owned(), message: String::new(), field: String::new() };
        Err(forbid(&message).with_causes(vec![cause]))
    }
}

/// Returns the cause type, which autoscalers match on, and the human-readable message.
fn rejection_reason(pod: &Value, node: &Value) -> Option<(&'static str, String)> {
    if let Some(os) = meta::label(node, OS_LABEL).filter(|it| *it != "linux") {
        let name = meta::name(node);
        let message =
            format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}");
        return Some(("UnsupportedPlatform", message));
    }
    let requests: ResourceList = pod_resources::pod_requests(pod, ResourceSource::Spec);
    let allocatable = resource_list::parse(json::get(node, "status.allocatable"));
    let shortage = |name: &str, to_integer: fn(Quantity) -> i64| {
        let (requested, available) =
            (resource_list::get(&requests, name), resource_list::get(&allocatable, name));
        (requested > available).then(|| {
            format!(
                "{name}, requested: {}, allocatable: {}",
                to_integer(requested),
                to_integer(available)
            )
        })
    };
    let shortages = [shortage("cpu", Quantity::milli_value), shortage("memory", Quantity::value)];
    let shortages = shortages.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let message = format!("node didn't have enough allocatable resources: {shortages}");
    (!shortages.is_empty()).then_some(("NodeCapacity", message))
}
