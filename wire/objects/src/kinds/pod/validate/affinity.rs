//! Validates node affinity, pod affinity and topology spread constraints.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::names;

const NODE_OPERATORS: &[&str] = &["DoesNotExist", "Exists", "Gt", "In", "Lt", "NotIn"];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn validate(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let affinity_path = path.child("affinity");
    let node_affinity = json::get(spec, "affinity.nodeAffinity");
    errors.extend(validate_node_affinity(node_affinity, &affinity_path.child("nodeAffinity")));
    for field in ["podAffinity", "podAntiAffinity"] {
        let value = json::get(json::get(spec, "affinity"), field);
        errors.extend(validate_pod_affinity(value, &affinity_path.child(field)));
    }
    errors.extend(validate_spread_constraints(spec, &path.child("topologySpreadConstraints")));
    errors
}

fn validate_node_affinity(affinity: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let required = json::get(affinity, REQUIRED);
    if !required.is_null() {
        errors.extend(validate_node_selector(required, &path.child(REQUIRED)));
    }
    for (index, it) in json::list(affinity, PREFERRED).iter().enumerate() {
        let path = path.child(PREFERRED).index(index);
        errors.extend(validate_weight(it, &path));
        errors.extend(validate_node_term(json::get(it, "preference"), &path.child("preference")));
    }
    errors
}

/// Validates a `NodeSelector`. Also used for volumes and devices.
pub(crate) fn validate_node_selector(selector: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (terms, path) =
        (json::list(selector, "nodeSelectorTerms"), path.child("nodeSelectorTerms"));
    let mut errors = Vec::new();
    if terms.is_empty() {
        let detail = "must have at least one node selector term";
        errors.push(FieldError::required(path.clone(), detail));
    }
    for (index, term) in terms.iter().enumerate() {
        errors.extend(validate_node_term(term, &path.index(index)));
        errors.extend(validate_label_values(term, &path.index(index)));
    }
    errors
}

fn validate_node_term(term: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(term, "matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(index);
        let (key, operator) = (json::text(it, "key"), json::text(it, "operator"));
        let n_values = json::list(it, "values").len();
        let values_path = path.child("values");
        match operator {
            "In" | "NotIn" if n_values == 0 => errors.push(FieldError::required(
                values_path,
                "must be specified when `operator` is 'In' or 'NotIn'",
            )),
            "Exists" | "DoesNotExist" if n_values > 0 => errors.push(FieldError::forbidden(
                values_path,
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            )),
            "Gt" | "Lt" if n_values != 1 => errors.push(FieldError::required(
                values_path,
                "must be specified single value when `operator` is 'Lt' or 'Gt'",
            )),
            it if NODE_OPERATORS.contains(&it) => {}
            other => errors.push(FieldError::invalid(
                path.child("operator"),
                other,
                "not a valid selector operator",
            )),
        }
        for detail in names::qualified_name(key) {
            errors.push(FieldError::invalid(path.child("key"), key, detail));
        }
    }
    for (index, it) in json::list(term, "matchFields").iter().enumerate() {
        errors.extend(validate_node_field(it, &path.child("matchFields").index(index)));
    }
    errors
}

/// Rejects invalid label values, which no node can have. Preferred terms may contain them, as in Kubernetes.
fn validate_label_values(term: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(term, "matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(index).child("values");
        for (index, value) in json::list(it, "values").iter().enumerate() {
            let value = value.as_str().unwrap_or_default();
            errors.extend(FieldError::each_invalid(
                &path.index(index),
                value,
                names::label_value(value),
            ));
        }
    }
    errors
}

/// The only selectable node field is `metadata.name`.
fn validate_node_field(requirement: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (key, values) = (json::text(requirement, "key"), json::list(requirement, "values"));
    match json::text(requirement, "operator") {
        "In" | "NotIn" if values.len() == 1 => {}
        "In" | "NotIn" => errors.push(FieldError::required(
            path.child("values"),
            "must be only one value when `operator` is 'In' or 'NotIn' for node field selector",
        )),
        other => {
            let detail = "not a valid selector operator";
            errors.push(FieldError::invalid(path.child("operator"), other, detail));
        }
    }
    if key != "metadata.name" {
        errors.push(FieldError::invalid(path.child("key"), key, "not a valid field selector key"));
        return errors;
    }
    for (index, name) in values.iter().enumerate() {
        let (name, path) = (name.as_str().unwrap_or_default(), path.child("values").index(index));
        errors.extend(FieldError::each_invalid(&path, name, names::dns1123_subdomain(name)));
    }
    errors
}

fn validate_pod_affinity(affinity: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(affinity, REQUIRED).iter().enumerate() {
        errors.extend(validate_pod_term(it, &path.child(REQUIRED).index(index)));
    }
    for (index, it) in json::list(affinity, PREFERRED).iter().enumerate() {
        let path = path.child(PREFERRED).index(index);
        errors.extend(validate_weight(it, &path));
        let term = json::get(it, "podAffinityTerm");
        errors.extend(validate_pod_term(term, &path.child("podAffinityTerm")));
    }
    errors
}

fn validate_pod_term(term: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["labelSelector", "namespaceSelector"] {
        errors.extend(labels::validate(json::get(term, field), &path.child(field)));
    }
    for name in json::list(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.extend(FieldError::check(&path.child("namespace"), name, names::dns1123_label));
    }
    errors.extend(validate_label_keys(term, path));
    let key = json::text(term, "topologyKey");
    let path = path.child("topologyKey");
    if key.is_empty() {
        errors.push(FieldError::required(path.clone(), "can not be empty"));
    }
    errors.extend(FieldError::check(&path, key, names::qualified_name));
    errors
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`. When a pod is created, each key is merged into its selector
/// once. So a key that appears in the selector twice was also in the selector that the client sent.
fn validate_label_keys(term: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let selector = json::get(term, "labelSelector");
    let list = |field: &str| {
        let keys = json::list(term, field).iter().filter_map(Value::as_str);
        keys.collect::<Vec<&str>>()
    };
    let (match_keys, mismatch_keys) = (list("matchLabelKeys"), list("mismatchLabelKeys"));
    for (field, keys) in [("matchLabelKeys", &match_keys), ("mismatchLabelKeys", &mismatch_keys)] {
        let path = path.child(field);
        if selector.is_null() && !keys.is_empty() {
            let detail = "must not be specified when labelSelector is not set";
            errors.push(FieldError::forbidden(path, detail));
            continue;
        }
        for (index, key) in keys.iter().enumerate() {
            let messages = names::qualified_name(key);
            errors.extend(FieldError::each_invalid(&path.index(index), key, messages));
        }
    }
    // The last index of each key.
    let indexes: BTreeMap<&str, usize> =
        match_keys.iter().enumerate().map(|(index, key)| (*key, index)).collect();
    let mut seen: BTreeSet<&str> =
        json::entries(selector, "matchLabels").map(|(key, _)| key).collect();
    for it in json::list(selector, "matchExpressions") {
        let key = json::text(it, "key");
        if let Some(index) = indexes.get(key)
            && seen.contains(key)
        {
            let detail = "exists in both matchLabelKeys and labelSelector";
            errors.push(FieldError::invalid(path.index(*index), key, detail));
        }
        seen.insert(key);
    }
    let mismatch_keys: BTreeSet<&str> = mismatch_keys.into_iter().collect();
    for (index, key) in
        match_keys.iter().enumerate().filter(|(_, key)| mismatch_keys.contains(*key))
    {
        let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
        errors.push(FieldError::invalid(path.child("matchLabelKeys").index(index), *key, detail));
    }
    errors
}

fn validate_weight(preference: &Value, path: &FieldPath) -> Option<FieldError> {
    let weight = json::integer(preference, "weight").unwrap_or(0);
    (!(1..=100).contains(&weight))
        .then(|| FieldError::invalid(path.child("weight"), weight, "must be in the range 1-100"))
}

fn validate_spread_constraints(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let constraints = json::list(spec, "topologySpreadConstraints");
    let mut last_index: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for (index, it) in constraints.iter().enumerate() {
        last_index
            .insert((json::text(it, "topologyKey"), json::text(it, "whenUnsatisfiable")), index);
    }
    for (index, it) in constraints.iter().enumerate() {
        let path = path.index(index);
        let skew = json::integer(it, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.push(FieldError::invalid(
                path.child("maxSkew"),
                skew,
                "must be greater than zero",
            ));
        }
        let key = json::text(it, "topologyKey");
        if key.is_empty() {
            errors.push(FieldError::required(path.child("topologyKey"), "can not be empty"));
        }
        let when_unsatisfiable = json::text(it, "whenUnsatisfiable");
        let supported = ["DoNotSchedule", "ScheduleAnyway"];
        if !supported.contains(&when_unsatisfiable) {
            let path = path.child("whenUnsatisfiable");
            errors.push(FieldError::not_supported(path, when_unsatisfiable, &supported));
        }
        if last_index.get(&(key, when_unsatisfiable)).is_some_and(|it| *it > index) {
            let path = path.child("{topologyKey, whenUnsatisfiable}");
            errors.push(FieldError::duplicate(path, format!("{{{key}, {when_unsatisfiable}}}")));
        }
        errors.extend(validate_min_domains_and_policies(it, when_unsatisfiable, &path));
        errors.extend(validate_label_keys(it, &path));
        let selector = json::get(it, "labelSelector");
        errors.extend(labels::validate(selector, &path.child("labelSelector")));
    }
    errors
}

/// Validates `minDomains` and the node inclusion policies.
fn validate_min_domains_and_policies(
    constraint: &Value,
    when_unsatisfiable: &str,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let Some(min_domains) = json::integer(constraint, "minDomains") {
        let path = path.child("minDomains");
        if min_domains <= 0 {
            errors.push(FieldError::invalid(
                path.clone(),
                min_domains,
                "must be greater than zero",
            ));
        }
        if when_unsatisfiable != "DoNotSchedule" {
            let detail = format!(
                "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {when_unsatisfiable}"
            );
            errors.push(FieldError::invalid(path, min_domains, detail));
        }
    }
    for field in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
        errors.extend(FieldError::check_enum(constraint, field, path, &["Honor", "Ignore"]));
    }
    errors
}
