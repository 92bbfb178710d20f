//! Pod: the strategy, subresources, grace period and QoS class.
//!
//! Defaulting is in `default`, validation in `validate`, update rules in `update` and table output in `print`. What
//! upstream does in admission plugins (service account, tolerations) is in `crate::admission`.

use kactor_json::{Value, json};
use kactor_model::QosClass;

use crate::descriptor::{
    Kind, SelectableField, Storage, Strategy, Subresource, SubresourceAccess, SubresourceStrategy,
    Verb,
};
use crate::ip_warnings;
use crate::json;
use crate::meta;
use crate::preparation;

pub mod default;
mod image_reference;
pub mod label_keys;
mod pod_level_defaults;
pub mod print;
pub(crate) mod ratcheted_defaults;
mod resize;
mod status;
pub mod update;
pub mod validate;
pub(crate) mod warnings;

pub use print::PRINTER;

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "Pod",
    resource: "pods",
    singular: "pod",
    short_names: &["po"],
    categories: &["all"],
    subresources: &[
        Subresource::core("attach", "PodAttachOptions", Verb::CONNECT, SubresourceAccess::Connect),
        Subresource::core("binding", "Binding", Verb::CREATE, SubresourceAccess::Action),
        Subresource::core(
            "ephemeralcontainers",
            "Pod",
            Verb::GET_PATCH_UPDATE,
            SubresourceAccess::Object(EPHEMERAL_CONTAINERS),
        ),
        Subresource {
            name: "eviction",
            group: "policy",
            version: "v1",
            kind: "Eviction",
            verbs: Verb::CREATE,
            access: SubresourceAccess::Action,
        },
        Subresource::core("exec", "PodExecOptions", Verb::CONNECT, SubresourceAccess::Connect),
        Subresource::core("log", "Pod", &[Verb::Get], SubresourceAccess::Connect),
        Subresource::core(
            "portforward",
            "PodPortForwardOptions",
            Verb::CONNECT,
            SubresourceAccess::Connect,
        ),
        Subresource::core("proxy", "PodProxyOptions", Verb::PROXY, SubresourceAccess::Connect),
        Subresource::core(
            "resize",
            "Pod",
            Verb::GET_PATCH_UPDATE,
            SubresourceAccess::Object(RESIZE),
        ),
        Subresource::status("", "v1", "Pod", STATUS),
    ],
    storage: Storage::new("", "v1", "pods", "Pod"),
    strategy: STRATEGY,
    selectable_fields: &[
        SelectableField::text(&["spec.nodeName"]),
        SelectableField::text(&["spec.restartPolicy"]),
        SelectableField::text(&["spec.schedulerName"]),
        SelectableField::text(&["spec.serviceAccountName"]),
        SelectableField::with_default(&["spec.hostNetwork"], "false"),
        SelectableField::text(&["status.phase"]),
        SelectableField::text(&["status.podIP"]),
        SelectableField::text(&["status.nominatedNodeName"]),
    ],
    printer: PRINTER,
    row_conditions: print::row_conditions,
    list_printer: Some(print::LIST_PRINTER),
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults: default::default_pod,
    pod_spec: Some("spec"),
    disabled_fields: &[
        "status.nodeAllocatableResourceClaimStatuses",
        "status.volumeHealth",
        "status.containerStatuses.*.volumeMounts.*.volumeStatus",
        "status.initContainerStatuses.*.volumeMounts.*.volumeStatus",
        "status.ephemeralContainerStatuses.*.volumeMounts.*.volumeStatus",
    ],
    prepare_create,
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        pod_level_defaults::keep_if_omitted(new, old);
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate: validate::validate_pod,
    validate_create: validate::validate_create,
    validate_update: update::validate,
    warnings: warnings::for_pod,
    status_warnings: |pod| ip_warnings::for_ip_lists(pod, &["status.podIPs", "status.hostIPs"]),
    grace_period_seconds: Some(grace_period_seconds),
    ..Strategy::DEFAULT
};

pub const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: status::prepare, validate: status::validate };

/// The `ephemeralcontainers` subresource takes a full pod and updates only that list. Ephemeral containers can be added
/// to debug a running pod, but never changed or removed. `validate::ephemeral` has the restrictions on each container.
pub const EPHEMERAL_CONTAINERS: SubresourceStrategy = SubresourceStrategy {
    prepare: prepare_ephemeral_containers,
    validate: update::validate_ephemeral_containers,
};

/// Replaces `new` with the old pod plus the ephemeral containers of `new`, and increments the generation if they
/// changed.
pub fn prepare_ephemeral_containers(new: &mut Value, old: &Value) {
    reset_all_except(new, old, &["spec.ephemeralContainers"]);
    preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
}

pub const RESIZE: SubresourceStrategy =
    SubresourceStrategy { prepare: resize::prepare, validate: resize::validate };

fn reset_all_except(new: &mut Value, old: &Value, fields: &[&str]) {
    let mut updated = old.clone();
    for field in fields.iter().chain(&["metadata.managedFields", "metadata.resourceVersion"]) {
        json::copy(&mut updated, new, field);
    }
    *new = updated;
}

fn prepare_create(pod: &mut Value) {
    meta::set_generation(pod, 1);
    validate::annotations::copy_apparmor_to_fields(pod);
    let mut status = json!({"phase": "Pending", "qosClass": qos_class(pod)});
    if !json::list(pod, "spec.schedulingGates").is_empty() {
        status["conditions"] = json!([{
            "type": "PodScheduled",
            "status": "False",
            "lastProbeTime": null,
            "lastTransitionTime": json::text(pod, "metadata.creationTimestamp"),
            "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
        }]);
    }
    json::set(pod, "status", status);
}

/// Completes the pod-level resources of a new pod, or of a resized one with its `old` version. Call it after mutating
/// admission, which can add containers and resources.
pub fn default_pod_level_resources(pod: &mut Value, old: Option<&Value>) {
    if json::get(pod, "spec.resources").is_null() || old.is_some_and(defaults_change_qos_class) {
        return;
    }
    pod_level_defaults::apply(json::entry_mut(pod, "spec"));
    if let Some(old) = old {
        preparation::bump_generation(pod, old, json::get(pod, "spec") != json::get(old, "spec"));
    } else {
        let class = qos_class(pod);
        json::set(pod, "status.qosClass", class);
    }
}

/// kactor 0.1 stored pods with fewer defaults. A resize may not change the QoS class, so if it added the rest to
/// such a pod, the pod could never be resized.
fn defaults_change_qos_class(stored: &Value) -> bool {
    let mut defaulted = stored.clone();
    pod_level_defaults::apply(json::entry_mut(&mut defaulted, "spec"));
    qos_class(&defaulted) != qos_class(stored)
}

/// The grace period for deleting a pod: the requested value, or else the spec's. It is 0 if the pod is unscheduled or
/// has finished.
pub fn grace_period_seconds(pod: &Value, requested: Option<i64>) -> i64 {
    let from_spec = json::integer(pod, "spec.terminationGracePeriodSeconds").unwrap_or(0);
    let unbound = json::text(pod, "spec.nodeName").is_empty();
    let finished = matches!(json::text(pod, "status.phase"), "Failed" | "Succeeded");
    match requested.unwrap_or(from_spec) {
        _ if unbound || finished => 0,
        ..0 => 1,
        seconds => seconds,
    }
}

/// `Guaranteed`, `Burstable` or `BestEffort`, computed from the CPU and memory of all containers.
fn qos_class(pod: &Value) -> &'static str {
    QosClass::of_pod(pod).as_str()
}

#[cfg(test)]
mod tests;
