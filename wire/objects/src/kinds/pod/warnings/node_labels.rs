//! Labels of nodes that others have replaced, wherever a pod names one.

use serde_json::Value;

use crate::field_error::Path;
use crate::names;
use crate::tree;

const REPLACED: &[(&str, &str)] = &[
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

fn replaced(key: &str) -> Option<&'static str> {
    REPLACED.iter().find(|(old, _)| *old == key).map(|(_, why)| *why)
}

pub(crate) fn of_key(key: &str, path: &Path) -> Option<String> {
    replaced(key).map(|why| format!("{path}: {key} is {why}"))
}

/// A label selector over nodes.
pub(crate) fn of_selector(selector: &Value, path: &Path) -> Vec<String> {
    let terms = tree::list(selector, "matchExpressions").iter().enumerate();
    let of_terms = terms.filter_map(|(at, it)| {
        of_key(tree::text(it, "key"), &path.child("matchExpressions").index(at).child("key"))
    });
    let of_labels = tree::entries(selector, "matchLabels").filter_map(|(key, _)| {
        Some(format!("{}: {}", path.child("matchLabels").child(key), replaced(key)?))
    });
    of_terms.chain(of_labels).collect()
}

/// The node selector and node affinities of a pod spec.
pub(crate) fn of_spec(spec: &Value, path: &Path) -> Vec<String> {
    let selector = tree::entries(spec, "nodeSelector");
    let mut warnings: Vec<String> = selector
        .filter_map(|(key, _)| {
            Some(format!("{}: {}", path.child("nodeSelector").key(key), replaced(key)?))
        })
        .collect();
    let affinity = tree::at(spec, "affinity.nodeAffinity");
    let path = path.child("affinity.nodeAffinity");
    let required = format!("{}.nodeSelectorTerms", super::REQUIRED);
    for (at, term) in tree::list(affinity, &required).iter().enumerate() {
        warnings.extend(of_term(term, &path.child(&required).index(at)));
    }
    for (at, it) in tree::list(affinity, super::PREFERRED).iter().enumerate() {
        let path = path.child(super::PREFERRED).index(at).child("preference");
        let term = tree::at(it, "preference");
        warnings.extend(of_term(term, &path));
        warnings.extend(of_values(term, &path));
    }
    warnings
}

pub(crate) fn of_term(term: &Value, path: &Path) -> Vec<String> {
    let expressions = tree::list(term, "matchExpressions").iter().enumerate();
    let path = path.child("matchExpressions");
    expressions
        .filter_map(|(at, it)| of_key(tree::text(it, "key"), &path.index(at).child("key")))
        .collect()
}

/// Preferred terms may name values that no label can have; they prefer nothing then.
fn of_values(term: &Value, path: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    for (at, it) in tree::list(term, "matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(at).child("values");
        for (at, value) in tree::list(it, "values").iter().enumerate() {
            let (value, path) = (value.as_str().unwrap_or(""), path.index(at));
            let faults = names::label_value(value).into_iter();
            warnings.extend(faults.map(|why| format!("{path}: {value} is invalid, {why}")));
        }
    }
    warnings
}
