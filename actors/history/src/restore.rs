//! Kind-specific rules for recreating a deleted object. Pure functions.

use kactor_json::{Map, Value};
use kactor_model::well_known::BOUND_BY_CONTROLLER_ANNOTATION;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_volume_model::survey::{
    BACKUP_CHECK_ANNOTATION, NEWER_BACKUP_ANNOTATION, UNCONFIRMED_ANNOTATION,
};

use crate::render::{remove_annotation, without_unrecorded_fields};

const BINDING_ANNOTATIONS: [&str; 4] = [
    "pv.kubernetes.io/bind-completed",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// Removes the fields that the server sets for each new object.
pub(crate) fn without_identity(object: Value) -> Value {
    let mut object = without_unrecorded_fields(object);
    for name in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        json::remove(&mut object, &format!("metadata.{name}"));
    }
    object
}

/// Removes what differs between two objects that were created from the same manifest.
pub(crate) fn without_assigned_fields(key: &Key, object: Value) -> Value {
    let mut object = without_identity(object);
    json::remove(&mut object, "metadata.ownerReferences");
    if key.as_str().starts_with("//services/") {
        json::remove(&mut object, "spec.clusterIP");
        json::remove(&mut object, "spec.clusterIPs");
    }
    without_rollout_revision(key, object)
}

/// Removes a Deployment's revision, which its controller sets again whenever a write such as `kubectl replace` drops it.
pub(crate) fn without_rollout_revision(key: &Key, mut object: Value) -> Value {
    if (key.group(), key.resource()) == ("apps", "deployments")
        && remove_annotation(&mut object, "deployment.kubernetes.io/revision")
        && json::is_empty(meta::annotations(&object))
    {
        json::remove(&mut object, "metadata.annotations");
    }
    object
}

/// Removes the state of a move or restore from a PV. Reverting it would strand the move, or order a canceled restore
/// again, which replaces the data.
pub(crate) fn without_volume_operations(key: &Key, mut object: Value) -> Value {
    use kactor_model::well_known::{
        COPY_ANNOTATION, DIRECTORY_ANNOTATION, HOLD_ANNOTATION, RESTORE_ANNOTATION,
        STANDBY_ANNOTATION, SURVEY_ANNOTATION, TRANSFER_ANNOTATION,
    };
    if (key.group(), key.resource()) == ("", "persistentvolumes") {
        for it in [
            COPY_ANNOTATION,
            SURVEY_ANNOTATION,
            BACKUP_CHECK_ANNOTATION,
            NEWER_BACKUP_ANNOTATION,
            UNCONFIRMED_ANNOTATION,
            DIRECTORY_ANNOTATION,
            HOLD_ANNOTATION,
            RESTORE_ANNOTATION,
            STANDBY_ANNOTATION,
            TRANSFER_ANNOTATION,
        ] {
            remove_annotation(&mut object, it);
        }
    }
    object
}

/// Returns the object to create in place of `old`, and warnings about what cannot be restored.
pub(crate) fn prepare(key: &Key, old: &Value) -> (Value, Vec<String>) {
    let mut object = without_identity(old.clone());
    let warning = match (key.group(), key.resource()) {
        ("", "persistentvolumeclaims") => {
            for it in BINDING_ANNOTATIONS.into_iter().chain([BOUND_BY_CONTROLLER_ANNOTATION]) {
                remove_annotation(&mut object, it);
            }
            None // `claims::plan` says what becomes of its data.
        }
        ("", "persistentvolumes") => {
            // With the UID of a deleted claim, the volume would be released again at once.
            json::remove(&mut object, "spec.claimRef.uid");
            json::remove(&mut object, "spec.claimRef.resourceVersion");
            Some("if its storage was deleted with it, the data cannot be restored")
        }
        ("", "pods") => {
            let mut managers = json::list(old, "metadata.managedFields").iter();
            // If no field manager owns `nodeName`, the scheduler set it, so let the pod be scheduled again.
            if !managers.any(|it| it["fieldsV1"]["f:spec"].get("f:nodeName").is_some()) {
                json::remove(&mut object, "spec.nodeName");
            }
            json::remove(&mut object, "spec.ephemeralContainers");
            Some("its containers are recreated; their files, logs and emptyDir volumes are lost")
        }
        ("batch", "jobs") => {
            if !json::is_true(&object, "spec.manualSelector") {
                json::remove(&mut object, "spec.selector");
                for path in ["metadata.labels", "spec.template.metadata.labels"] {
                    if let Some(Value::Object(labels)) = json::find_mut(&mut object, path) {
                        labels.remove("controller-uid");
                        labels.remove("batch.kubernetes.io/controller-uid");
                    }
                }
            }
            Some("the Job runs again from the beginning")
        }
        ("", "secrets") if object["type"] == "kubernetes.io/service-account-token" => {
            json::remove(&mut object, "data");
            remove_annotation(&mut object, "kubernetes.io/service-account.uid");
            Some("it gets a new token; the old one stays invalid")
        }
        ("", "serviceaccounts") if key.name() != "default" => {
            Some("tokens that were issued for it stay invalid")
        }
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            Some("the status of its custom resources is not restored")
        }
        _ => None,
    };
    (object, warning.into_iter().map(str::to_owned).collect())
}

/// Moves a custom resource to a served version if it was stored in one that is not served. Without a conversion
/// webhook, versions differ only in `apiVersion`.
pub(crate) fn use_served_version(object: &mut Value, crd: &Value) {
    let group = json::text(crd, "spec.group");
    let served = json::list(crd, "spec.versions").iter().filter(|it| it["served"] == true);
    let api_version = |version: &Value| format!("{group}/{}", json::text(version, "name"));
    let preferred =
        served.max_by_key(|it| (object["apiVersion"] == api_version(it), it["storage"] == true));
    if let Some(version) = preferred
        && json::text(crd, "spec.conversion.strategy") != "Webhook"
    {
        object["apiVersion"] = api_version(version).into();
    }
}

/// Whether kactor recreates this object automatically once the rest of its namespace is restored.
pub(crate) fn is_recreated_by_controller(key: &Key, object: &Value) -> bool {
    let is_built_in_controller = |it: &Value| {
        let api_version = json::text(it, "apiVersion");
        it["controller"] == true && matches!(api_version, "v1" | "apps/v1" | "batch/v1")
    };
    match (key.group(), key.resource()) {
        ("", "configmaps") if key.name() == "kube-root-ca.crt" => true,
        ("", "endpoints") => meta::label(object, "endpoints.kubernetes.io/managed-by").is_some(),
        ("", "pods")
        | ("apps", "replicasets" | "controllerrevisions")
        | ("batch", "jobs")
        | ("discovery.k8s.io", "endpointslices")
        | ("resource.k8s.io", "resourceclaims") => {
            json::list(object, "metadata.ownerReferences").iter().any(is_built_in_controller)
        }
        // A StatefulSet's claim may have a retained volume, which a new claim would not use.
        _ => false,
    }
}

/// Whether a pod or Job had terminated, so that creating it would repeat its work.
pub(crate) fn has_finished(key: &Key, object: &Value) -> bool {
    match (key.group(), key.resource()) {
        ("", "pods") => matches!(json::text(object, "status.phase"), "Succeeded" | "Failed"),
        ("batch", "jobs") => json::list(object, "status.conditions").iter().any(|it| {
            it["status"] == "True" && matches!(json::text(it, "type"), "Complete" | "Failed")
        }),
        _ => false,
    }
}

/// Orders the contents of a namespace so that pods are created after their dependencies and NetworkPolicies.
pub(crate) fn creation_rank(key: &Key) -> u8 {
    match (key.group(), key.resource()) {
        ("", "serviceaccounts" | "limitranges") | ("rbac.authorization.k8s.io", "roles") => 0,
        ("", "pods" | "replicationcontrollers") | ("apps" | "batch", _) => 2,
        // Objects are restored even if the quota was lowered after they were created.
        ("", "resourcequotas") => 3,
        _ => 1,
    }
}

/// Removes a Service's cluster IPs and node ports, so that it gets new ones.
pub(crate) fn remove_service_addresses(service: &mut Value) {
    if json::text(service, "spec.clusterIP") != "None" {
        json::remove(service, "spec.clusterIP");
        json::remove(service, "spec.clusterIPs");
    }
    json::remove(service, "spec.healthCheckNodePort");
    for port in json::each_mut(service, "spec.ports") {
        json::remove(port, "nodePort");
    }
}

/// Returns the JSON merge patch (RFC 7386) that turns `from` into `to`.
pub(crate) fn merge_patch_between(from: &Value, to: &Value) -> Value {
    let Value::Object(from) = from else { return to.clone() };
    let Value::Object(to) = to else { return to.clone() };
    let mut patch = Map::new();
    for (name, old) in from.iter().filter(|(name, _)| !to.contains_key(name)) {
        // Others may have added labels or annotations since, which must stay.
        let removal = match (name.as_str(), old) {
            ("labels" | "annotations", Value::Object(_)) => {
                merge_patch_between(old, &Value::Object(Map::new()))
            }
            _ => Value::Null,
        };
        patch.insert(name.clone(), removal);
    }
    for (name, new) in to.iter().filter(|(name, new)| from.get(name) != Some(*new)) {
        patch
            .insert(name.clone(), merge_patch_between(from.get(name).unwrap_or(&Value::Null), new));
    }
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn reverting_a_volume_leaves_its_move_or_restore_alone() {
        let key = Key::new("", "persistentvolumes", "", "v").unwrap();
        let volume = |annotations: Value| json!({"metadata": {"annotations": annotations}});
        let before = volume(json!({"note": "old", "kactor.dev/restore": "order"}));
        let after = volume(json!({"note": "new", "kactor.dev/transfer": "move"}));
        let current = after.clone();
        let [before, after] = [before, after].map(|it| without_volume_operations(&key, it));
        let mut overlaps = crate::revert::Overlaps::default();
        assert_eq!(
            crate::revert::revert(None, [&before, &after, &current], &mut overlaps),
            volume(json!({"note": "old", "kactor.dev/transfer": "move"}))
        );
    }

    #[test]
    fn merge_patch_has_only_the_differences() {
        for (from, to, patch) in [
            (
                json!({"a": 1, "b": {"c": 1, "d": 1}}),
                json!({"b": {"c": 2, "d": 1}}),
                json!({"a": null, "b": {"c": 2}}),
            ),
            (
                json!({"a": [1, 2]}),
                json!({"a": [1], "b": {"c": 1}}),
                json!({"a": [1], "b": {"c": 1}}),
            ),
            (json!({"labels": {"a": "1"}}), json!({}), json!({"labels": {"a": null}})),
            (json!({"a": 1}), json!({"a": 1}), json!({})),
        ] {
            assert_eq!(merge_patch_between(&from, &to), patch);
        }
    }
}
