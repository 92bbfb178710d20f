//! A pod is not resized to more than its node has in all, nor on a node that does not run Linux.
//!
//! Whether there is room now is the node's to say. Reference: Kubernetes plugin/pkg/admission/podresize, which words the
//! refusals.

use kactor_objects::quantity::Quantity;
use kactor_objects::status::{Cause, Status};
use kactor_objects::{meta, tree};
use serde_json::Value;

use super::amounts::{self, REQUESTS};
use super::{Admission, Plugin, classes};
use crate::told::Told;

pub(super) struct PodResizeValidator;

impl Plugin for PodResizeValidator {
    fn validate(
        &self,
        admission: &Admission<'_>,
        new: Option<&Value>,
        _: &mut Told,
    ) -> Result<(), Status> {
        let is_resize =
            admission.is("", "Pod") && admission.sub.is_some_and(|it| it.name == "resize");
        let (Some(pod), Some(old), true) = (new, admission.old, is_resize) else { return Ok(()) };
        let node = tree::text(pod, "spec.nodeName");
        if node.is_empty() || meta::generation(pod) == meta::generation(old) {
            return Ok(());
        }
        let forbid = |why: &str| admission.forbid(meta::name(pod), why);
        let node = classes::find(admission.api, "", "nodes", node)
            .ok_or_else(|| forbid(&format!("node {node:?} not found")))?;
        let Some((reason, why)) = refusal(pod, &node) else { return Ok(()) };
        let cause =
            Cause { reason: reason.to_owned(), message: String::new(), field: String::new() };
        Err(forbid(&why).with_causes(vec![cause]))
    }
}

/// The cause that autoscalers switch on, and the words for people.
fn refusal(pod: &Value, node: &Value) -> Option<(&'static str, String)> {
    if let Some(system) = meta::label(node, "kubernetes.io/os").filter(|it| *it != "linux") {
        let name = meta::name(node);
        let why =
            format!("pod resize is only supported on linux nodes, node {name:?} is {system:?}");
        return Some(("UnsupportedPlatform", why));
    }
    let mut requests = amounts::of_pod(pod, REQUESTS);
    amounts::add(&mut requests, &amounts::read(tree::at(pod, "spec.overhead")));
    let allocatable = amounts::read(tree::at(node, "status.allocatable"));
    let lack = |name: &str, number: fn(Quantity) -> i64| {
        let (asked, there) = (amounts::get(&requests, name), amounts::get(&allocatable, name));
        (asked > there).then(|| {
            format!("{name}, requested: {}, allocatable: {}", number(asked), number(there))
        })
    };
    let lacks = [lack("cpu", Quantity::milli_value), lack("memory", Quantity::value)];
    let lacks = lacks.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let why = format!("node didn't have enough allocatable resources: {lacks}");
    (!lacks.is_empty()).then_some(("NodeCapacity", why))
}
