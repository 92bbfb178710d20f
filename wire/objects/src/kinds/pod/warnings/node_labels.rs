//! Warnings about deprecated node labels, wherever a pod refers to one.

use kactor_json::Value;

use crate::field_error::FieldPath;
use crate::json;
use crate::names;

const DEPRECATED_LABELS: &[(&str, &str)] = &[
    ("app.kubernetes.io/created-by", "deprecated since v1.19"),
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
];

fn deprecation_message(key: &str) -> Option<&'static str> {
    DEPRECATED_LABELS.iter().find(|(label, _)| *label == key).map(|(_, detail)| *detail)
}

pub(crate) fn for_key(key: &str, path: &FieldPath) -> Option<String> {
    deprecation_message(key).map(|detail| format!("{path}: {key} is {detail}"))
}

/// Warnings for a label selector over nodes.
pub(crate) fn for_selector(selector: &Value, path: &FieldPath) -> Vec<String> {
    let terms = json::list(selector, "matchExpressions").iter().enumerate();
    let term_warnings = terms.filter_map(|(index, it)| {
        for_key(json::text(it, "key"), &path.child("matchExpressions").index(index).child("key"))
    });
    let label_warnings = json::entries(selector, "matchLabels").filter_map(|(key, _)| {
        Some(format!("{}: {}", path.child("matchLabels").child(key), deprecation_message(key)?))
    });
    term_warnings.chain(label_warnings).collect()
}

/// Warnings for the node selector and node affinity of a pod spec.
pub(crate) fn for_spec(spec: &Value, path: &FieldPath) -> Vec<String> {
    let selector = json::entries(spec, "nodeSelector");
    let mut warnings: Vec<String> = selector
        .filter_map(|(key, _)| {
            Some(format!("{}: {}", path.child("nodeSelector").key(key), deprecation_message(key)?))
        })
        .collect();
    let affinity = json::get(spec, "affinity.nodeAffinity");
    let path = path.child("affinity.nodeAffinity");
    let required = format!("{}.nodeSelectorTerms", super::REQUIRED);
    for (index, term) in json::list(affinity, &required).iter().enumerate() {
        warnings.extend(for_term(term, &path.child(&required).index(index)));
    }
    for (index, it) in json::list(affinity, super::PREFERRED).iter().enumerate() {
        let path = path.child(super::PREFERRED).index(index).child("preference");
        let term = json::get(it, "preference");
        warnings.extend(for_term(term, &path));
        warnings.extend(label_value_warnings(term, &path));
    }
    warnings
}

pub(crate) fn for_term(term: &Value, path: &FieldPath) -> Vec<String> {
    let expressions = json::list(term, "matchExpressions").iter().enumerate();
    let path = path.child("matchExpressions");
    expressions
        .filter_map(|(index, it)| for_key(json::text(it, "key"), &path.index(index).child("key")))
        .collect()
}

/// Preferred terms may contain invalid label values, which then match nothing.
fn label_value_warnings(term: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, it) in json::list(term, "matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(index).child("values");
        for (index, value) in json::list(it, "values").iter().enumerate() {
            let (value, path) = (value.as_str().unwrap_or(""), path.index(index));
            let messages = names::label_value(value).into_iter();
            warnings.extend(messages.map(|detail| format!("{path}: {value} is invalid, {detail}")));
        }
    }
    warnings
}
