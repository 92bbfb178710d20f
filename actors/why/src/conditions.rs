//! Explains an object from its own conditions and finalizers, without reading others. This covers custom resources.

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::finding::Finding;
use crate::object::{condition, join_truncated, kubectl_name, message, title};

/// Condition types that are commonly a problem when they are false, or when they are true.
const EXPECTED_TRUE: [&str; 11] = [
    "Accepted",
    "NamesAccepted",
    "Established",
    "ResolvedRefs",
    "Programmed",
    "Synced",
    "Reconciled",
    "Available",
    "Healthy",
    "Succeeded",
    "Ready",
];
const EXPECTED_FALSE: [&str; 6] =
    ["Failed", "Error", "Denied", "Stalled", "Degraded", "Conflicted"];

pub(crate) fn explain(object: &Value) -> Finding {
    let object_title = title(object);
    if let Some(finding) = explain_failed_condition(object) {
        return finding;
    }
    if let Some(observed) = json::integer(object, "status.observedGeneration")
        && observed < meta::generation(object)
    {
        return Finding::waiting(format!(
            "The controller of {object_title} has not processed its latest change."
        ))
        .with_fix("If this persists, check that the controller is running, and read its log.");
    }
    let conditions = json::list(object, "status.conditions").iter();
    let states: Vec<String> = conditions
        .map(|it| format!("{}={}", json::text(it, "type"), json::text(it, "status")))
        .collect();
    match (states.is_empty(), json::opt_text(object, "status.phase")) {
        (true, None) => Finding::healthy(format!("{object_title} exists and has no conditions.")),
        (true, Some(phase @ ("Failed" | "Error"))) => Finding::problem_without_fix(format!(
            "{object_title} is in the phase {phase}: {}.",
            message(&object["status"])
        )),
        (true, Some(phase)) => Finding::healthy(format!("{object_title} is in the phase {phase}.")),
        (false, _) => Finding::healthy(format!(
            "{object_title} has the conditions {}.",
            join_truncated(states)
        )),
    }
}

/// Looks at the object's conditions, and those of a route's parents and a Gateway's listeners.
pub(crate) fn explain_failed_condition(object: &Value) -> Option<Finding> {
    let nested = ["status.parents", "status.listeners", "status.ancestors"].into_iter();
    let statuses = nested.flat_map(|it| json::list(object, it)).chain([&object["status"]]);
    let conditions: Vec<&Value> = statuses.flat_map(|it| json::list(it, "conditions")).collect();
    let bad_states = (EXPECTED_FALSE.iter().map(|it| (*it, "True")))
        .chain(EXPECTED_TRUE.iter().map(|it| (*it, "False")))
        .chain([("Ready", "Unknown")]);
    for (name, status) in bad_states {
        if let Some(it) = conditions.iter().find(|it| it["type"] == name && it["status"] == status)
        {
            let reason = json::opt_text(it, "reason").map(|it| format!(" ({it})"));
            let state = format!("{name}={status}{}", reason.unwrap_or_default());
            let cause = format!("{} reports {state}: {}.", title(object), message(it));
            let fix =
                "Fix the reported problem. The log of the object's controller may have details.";
            return Some(Finding::problem(cause, fix).with_link(object, state));
        }
    }
    None
}

/// Explains a deleted object whose first finalizer belongs to a controller that kactor does not know.
pub(crate) fn explain_finalizer(object: &Value) -> Finding {
    let finalizers = meta::finalizers(object);
    let cause = format!(
        "{} was deleted at {} and waits for the finalizer {}.",
        title(object),
        json::text(object, "metadata.deletionTimestamp"),
        join_truncated(finalizers)
    );
    let fix = format!(
        "Start the controller that owns the finalizer. To skip its cleanup, remove the finalizer with `kubectl edit {} {}`.",
        meta::kind(object).to_lowercase(),
        kubectl_name(object)
    );
    Finding::problem(cause, fix).with_link(object, "Terminating; has a finalizer")
}

pub(crate) fn explain_autoscaler(autoscaler: &Value) -> Finding {
    let object_title = title(autoscaler);
    if let Some(it) = condition(autoscaler, "AbleToScale", "False") {
        let cause = format!("{object_title} cannot scale its target: {}.", message(it));
        return Finding::problem(cause, "Check the kind and name in spec.scaleTargetRef.");
    }
    if let Some(it) = condition(autoscaler, "ScalingActive", "False") {
        let fix = match message(it) {
            _ if it["reason"] == "ScalingDisabled" => "Scale the target to at least one replica.",
            text if text.contains("missing request") => {
                "Set a request for that resource on every container of the target."
            }
            _ => {
                "Check that the target's pods are ready, and that a custom or external metric has an adapter."
            }
        };
        return Finding::problem(format!("{object_title} is not scaling: {}.", message(it)), fix);
    }
    let limited = condition(autoscaler, "ScalingLimited", "True");
    if let Some(it) = limited.filter(|it| it["reason"] == "TooManyReplicas") {
        let cause = format!("{object_title} is at its limit: {}.", message(it));
        return Finding::problem(cause, "Raise spec.maxReplicas.");
    }
    let able_to_scale = condition(autoscaler, "AbleToScale", "True");
    if let Some(it) = able_to_scale.filter(|it| json::text(it, "reason").ends_with("Stabilized")) {
        return Finding::waiting(format!(
            "{object_title} is in its stabilization window: {}.",
            message(it)
        ));
    }
    let desired = json::integer(autoscaler, "status.desiredReplicas").unwrap_or_default();
    match able_to_scale {
        Some(_) => {
            Finding::healthy(format!("{object_title} is active and asks for {desired} replicas."))
        }
        None => Finding::waiting(format!("{object_title} has not been evaluated yet.")),
    }
}
