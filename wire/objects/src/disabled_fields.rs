//! Drops the fields of feature gates that are off by default in Kubernetes, like upstream's `dropDisabledFields`
//! functions. `fields_are_dropped_if_their_gate_is_off` compares them with the gates.
//!
//! A field is kept if the stored object already uses it, so that an update never removes data that the client did not
//! touch. A pattern is a dotted path in which `*` matches every list item or map value.

use kactor_json::Value;

use crate::descriptor::Strategy;
use crate::json;

/// The disabled fields of a pod spec, apart from those in its volumes and containers.
const POD_SPEC_FIELDS: &[&str] = &["evictionResponders", "schedulingGroup"];

const VOLUME_FIELDS: &[&str] = &[
    "configMap.defaultUser",
    "configMap.items.*.user",
    "downwardAPI.defaultUser",
    "downwardAPI.items.*.user",
    "emptyDir.mode",
    "projected.defaultUser",
    "projected.sources.*.configMap.items.*.user",
    "projected.sources.*.downwardAPI.items.*.user",
    "projected.sources.*.secret.items.*.user",
    "projected.sources.*.serviceAccountToken.user",
    "projected.sources.*.clusterTrustBundle.user",
    "projected.sources.*.podCertificate.user",
    "secret.defaultUser",
    "secret.items.*.user",
];

/// `lifecycle.stopSignal` is not listed, because kactor has shipped support for it.
const CONTAINER_FIELDS: &[&str] = &[
    "lifecycle.postStart.httpGet.protocol",
    "lifecycle.preStop.httpGet.protocol",
    "livenessProbe.grpc.mode",
    "livenessProbe.httpGet.protocol",
    "readinessProbe.grpc.mode",
    "readinessProbe.httpGet.protocol",
    "startupProbe.grpc.mode",
    "startupProbe.httpGet.protocol",
    "volumeMounts.*.bindMountOptions",
];

/// Drops the disabled fields of the object and of its pod spec. `old` is null for a create.
pub(crate) fn drop_all(strategy: &Strategy, new: &mut Value, old: &Value) {
    drop_unless_in_use(strategy.disabled_fields, new, old);
    // Skip the templates of objects that have a controller, because the owner's stored template may use a disabled
    // field. If that field were dropped here, a Deployment would never find a ReplicaSet with its template and would
    // create new ones forever.
    let mut owners = json::list(new, "metadata.ownerReferences").iter();
    let is_controlled = owners.any(|it| json::is_true(it, "controller"));
    if let Some(path) = strategy.pod_spec
        && !(is_controlled && path == "spec.template.spec")
        && let Some(spec) = json::find_mut(new, path)
    {
        let old = json::get(old, path);
        drop_unless_in_use(POD_SPEC_FIELDS, spec, old);
        drop_from_items(VOLUME_FIELDS, "volumes", spec, old);
        for list in ["initContainers", "containers", "ephemeralContainers"] {
            drop_from_items(CONTAINER_FIELDS, list, spec, old);
        }
    }
}

/// Drops fields from each item of a list, except those that an item of the stored list uses.
fn drop_from_items(patterns: &[&str], list: &str, new: &mut Value, old: &Value) {
    let Some(Value::Array(items)) = new.get_mut(list) else {
        return;
    };
    let old_items = json::list(old, list);
    for pattern in patterns {
        if !old_items.iter().any(|it| is_used(it, pattern)) {
            items.iter_mut().for_each(|it| remove(it, pattern));
        }
    }
}

fn drop_unless_in_use(patterns: &[&str], new: &mut Value, old: &Value) {
    for pattern in patterns.iter().filter(|it| !is_used(old, it)) {
        remove(new, pattern);
    }
}

fn is_used(value: &Value, pattern: &str) -> bool {
    match (pattern.split_once('.'), value) {
        (None, _) => !json::get(value, pattern).is_null(),
        (Some(("*", rest)), Value::Array(items)) => items.iter().any(|it| is_used(it, rest)),
        (Some(("*", rest)), Value::Object(map)) => map.values().any(|it| is_used(it, rest)),
        (Some((key, rest)), _) => value.get(key).is_some_and(|it| is_used(it, rest)),
    }
}

fn remove(value: &mut Value, pattern: &str) {
    match (pattern.split_once('.'), value) {
        (None, value) => drop(json::remove(value, pattern)),
        (Some(("*", rest)), Value::Array(items)) => {
            items.iter_mut().for_each(|it| remove(it, rest))
        }
        (Some(("*", rest)), Value::Object(map)) => map.values_mut().for_each(|it| remove(it, rest)),
        (Some((key, rest)), value) => {
            if let Some(it) = value.get_mut(key) {
                remove(it, rest);
            }
        }
    }
}
