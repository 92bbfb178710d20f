//! Matches objects against a quota's scopes. A scoped quota covers only the pods or PVCs that match all of its scopes.
//!
//! Reference: Kubernetes pkg/quota/v1/evaluator/core, `podMatchesScopeFunc` and `pvcMatchesScopeFunc`.

use kactor_json::Value;
use kactor_model::QosClass;
use kactor_objects::json;

use super::usage::ResourceKey;

pub(super) fn matches_all(quota: &Value, resource: ResourceKey<'_>, object: &Value) -> bool {
    let spec = json::get(quota, "spec");
    let scopes = json::list(spec, "scopes").iter().filter_map(Value::as_str);
    let expressions = json::list(spec, "scopeSelector.matchExpressions");
    scopes
        .map(|it| ScopeRequirement { name: it, operator: "Exists", values: &[] })
        .chain(expressions.iter().map(ScopeRequirement::from_term))
        .all(|it| it.matches(resource, object))
}

struct ScopeRequirement<'a> {
    name: &'a str,
    operator: &'a str,
    values: &'a [Value],
}

impl<'a> ScopeRequirement<'a> {
    fn from_term(term: &'a Value) -> Self {
        Self {
            name: json::text(term, "scopeName"),
            operator: json::text(term, "operator"),
            values: json::list(term, "values"),
        }
    }

    fn matches(&self, resource: ResourceKey<'_>, object: &Value) -> bool {
        match (resource, self.name) {
            (("", "pods"), "Terminating") => has_deadline(object),
            (("", "pods"), "NotTerminating") => !has_deadline(object),
            (("", "pods"), "BestEffort") => QosClass::of_pod(object) == QosClass::BestEffort,
            (("", "pods"), "NotBestEffort") => QosClass::of_pod(object) != QosClass::BestEffort,
            (("", "pods"), "CrossNamespacePodAffinity") => has_cross_namespace_affinity(object),
            (("", "pods"), "PriorityClass") => {
                self.matches_class_names(&[json::text(object, "spec.priorityClassName")])
            }
            (("", "persistentvolumeclaims"), "VolumeAttributesClass") => {
                self.matches_class_names(&[
                    json::text(object, "spec.volumeAttributesClassName"),
                    json::text(object, "status.currentVolumeAttributesClassName"),
                    json::text(object, "status.modifyVolumeStatus.targetVolumeAttributesClassName"),
                ])
            }
            _ => false,
        }
    }

    /// Whether any of the class names satisfies the operator and values of this requirement. Empty names are ignored.
    fn matches_class_names(&self, names: &[&str]) -> bool {
        let names: Vec<&str> = names.iter().copied().filter(|it| !it.is_empty()).collect();
        let is_listed = |name: &str| self.values.iter().any(|it| it.as_str() == Some(name));
        match self.operator {
            "Exists" => !names.is_empty(),
            "DoesNotExist" => names.is_empty(),
            "In" => names.iter().any(|it| is_listed(it)),
            "NotIn" => names.is_empty() || names.iter().any(|it| !is_listed(it)),
            _ => false,
        }
    }
}

fn has_deadline(pod: &Value) -> bool {
    json::integer(pod, "spec.activeDeadlineSeconds").is_some_and(|it| it >= 0)
}

/// Whether the pod's affinity terms refer to other namespaces.
fn has_cross_namespace_affinity(pod: &Value) -> bool {
    let is_cross_namespace = |term: &Value| {
        !json::list(term, "namespaces").is_empty()
            || !json::get(term, "namespaceSelector").is_null()
    };
    ["podAffinity", "podAntiAffinity"].into_iter().any(|it| {
        let affinity = json::get(json::get(pod, "spec.affinity"), it);
        let required = json::list(affinity, "requiredDuringSchedulingIgnoredDuringExecution");
        let preferred = json::list(affinity, "preferredDuringSchedulingIgnoredDuringExecution");
        required.iter().any(is_cross_namespace)
            || preferred.iter().any(|it| is_cross_namespace(json::get(it, "podAffinityTerm")))
    })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn quota_covers_objects_that_match_all_scopes() {
        let term = |scope, operator, values: &[&str]| {
            json!({"scopeSelector": {"matchExpressions": [
                {"scopeName": scope, "operator": operator, "values": values},
            ]}})
        };
        let pod = json!({"spec": {
            "priorityClassName": "high", "activeDeadlineSeconds": 5, "containers": [{"name": "main"}],
            "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
                {"weight": 1, "podAffinityTerm": {"namespaces": ["other"]}},
            ]}},
        }});
        let claim = json!({"status": {"currentVolumeAttributesClassName": "fast"}});
        let (pods, pvcs) = (("", "pods"), ("", "persistentvolumeclaims"));
        for (resource, object, spec, expected) in [
            (pods, &pod, json!({}), true),
            (pods, &pod, json!({"scopes": ["Terminating", "BestEffort"]}), true),
            (pods, &pod, json!({"scopes": ["Terminating", "NotBestEffort"]}), false),
            (pods, &pod, json!({"scopes": ["NotTerminating"]}), false),
            (pods, &pod, json!({"scopes": ["CrossNamespacePodAffinity"]}), true),
            (pods, &pod, term("PriorityClass", "In", &["high", "low"]), true),
            (pods, &pod, term("PriorityClass", "NotIn", &["high"]), false),
            (pods, &pod, term("PriorityClass", "DoesNotExist", &[]), false),
            (pods, &pod, json!({"scopes": ["VolumeAttributesClass"]}), false),
            (pvcs, &claim, term("VolumeAttributesClass", "In", &["fast"]), true),
            (pvcs, &claim, json!({"scopes": ["Terminating"]}), false),
            (("", "secrets"), &Value::Null, json!({"scopes": ["Terminating"]}), false),
        ] {
            let quota = json!({"spec": spec});
            assert_eq!(matches_all(&quota, resource, object), expected, "{quota}");
        }
    }
}
