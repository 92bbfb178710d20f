//! Merges `matchLabelKeys` and `mismatchLabelKeys` into their label selectors when a pod is created.
//!
//! Each key is resolved to the new pod's value for that label, so the scheduler only reads selectors. For example, a
//! Deployment lists `pod-template-hash` to distinguish its revisions. Upstream: pkg/registry/core/pod/strategy.go.

use kactor_json::{Value, json};

use crate::json;
use crate::meta;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Extends the selectors of a new pod. Call it only once, after mutating admission.
pub fn merge_into_selectors(pod: &mut Value) {
    let labels = meta::labels(pod).clone();
    for affinity_path in ["spec.affinity.podAffinity", "spec.affinity.podAntiAffinity"] {
        let Some(affinity) = json::find_mut(pod, affinity_path) else { continue };
        for term in json::each_mut(affinity, REQUIRED) {
            merge_term(term, &labels);
        }
        for preference in json::each_mut(affinity, PREFERRED) {
            if let Some(term) = json::find_mut(preference, "podAffinityTerm") {
                merge_term(term, &labels);
            }
        }
    }
    for constraint in json::each_mut(pod, "spec.topologySpreadConstraints") {
        merge_keys(constraint, "matchLabelKeys", "In", &labels);
    }
}

fn merge_term(term: &mut Value, labels: &Value) {
    merge_keys(term, "matchLabelKeys", "In", labels);
    merge_keys(term, "mismatchLabelKeys", "NotIn", labels);
}

/// Adds a requirement to the term's selector for each key in `keys_field`. A missing selector matches nothing, so it is
/// left unchanged.
fn merge_keys(term: &mut Value, keys_field: &str, operator: &str, labels: &Value) {
    if json::get(term, "labelSelector").is_null() {
        return;
    }
    let added: Vec<Value> = json::list(term, keys_field)
        .iter()
        .filter_map(|key| {
            let value = labels.get(key.as_str()?)?;
            Some(json!({"key": key, "operator": operator, "values": [value]}))
        })
        .collect();
    if !added.is_empty() {
        let mut expressions = json::list(term, "labelSelector.matchExpressions").to_vec();
        expressions.extend(added);
        json::set(term, "labelSelector.matchExpressions", expressions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_pod_label_values_into_selectors() {
        let selector = json!({"matchLabels": {"app": "web"}});
        let term = json!({
            "labelSelector": selector, "matchLabelKeys": ["version", "absent"],
            "mismatchLabelKeys": ["tenant"], "topologyKey": "zone",
        });
        let without_selector = json!({"matchLabelKeys": ["version"], "topologyKey": "zone"});
        let mut pod = json!({
            "metadata": {"labels": {"app": "web", "version": "2", "tenant": "a"}},
            "spec": {
                "affinity": {
                    "podAntiAffinity": {REQUIRED: [term, without_selector]},
                    "podAffinity": {PREFERRED: [{"weight": 1, "podAffinityTerm": term}]},
                },
                "topologySpreadConstraints": [
                    {"labelSelector": {}, "matchLabelKeys": ["version"], "mismatchLabelKeys": ["tenant"]},
                ],
            },
        });
        merge_into_selectors(&mut pod);
        let merged = json!([
            {"key": "version", "operator": "In", "values": ["2"]},
            {"key": "tenant", "operator": "NotIn", "values": ["a"]},
        ]);
        let affinity = &pod["spec"]["affinity"];
        let required = &affinity["podAntiAffinity"][REQUIRED];
        assert_eq!(required[0]["labelSelector"]["matchExpressions"], merged);
        assert_eq!(required[1], without_selector);
        let preferred = &affinity["podAffinity"][PREFERRED][0]["podAffinityTerm"];
        assert_eq!(preferred["labelSelector"]["matchExpressions"], merged);
        let spread = &pod["spec"]["topologySpreadConstraints"][0]["labelSelector"];
        assert_eq!(
            spread["matchExpressions"],
            json!([merged[0]]),
            "spread constraints have no mismatchLabelKeys"
        );
    }
}
