//! Validates pod updates. Few fields are mutable, and each subresource updates only its own part.
//!
//! The method is upstream's: reset the mutable fields of the new spec to their old values, and reject the update if the
//! specs still differ.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;

use super::validate::annotations;
use crate::admission::MIRROR_POD;
use crate::field_error::{self, FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;

const IMMUTABLE_FIELDS_MESSAGE: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let spec = FieldPath::new("spec");
    let mut errors = annotations::validate_update(new, old);
    for list in ["containers", "initContainers"] {
        let (new, old) = (json::get(new, "spec"), json::get(old, "spec"));
        if json::list(new, list).len() != json::list(old, list).len() {
            let detail = "pod updates may not add or remove containers";
            errors.push(FieldError::forbidden(spec.child(list), detail));
            return errors;
        }
    }
    if let Some(error) = validate_deadline(new, old, &spec) {
        let skip_remaining_checks = !error.value.is_null();
        errors.push(error);
        if skip_remaining_checks {
            return errors;
        }
    }
    errors.extend(validate_tolerations(new, old, &spec));
    errors.extend(validate_scheduling_gates(new, old, &spec));
    let mut reverted_spec = json::get(new, "spec").clone();
    let old_spec = json::get(old, "spec");
    for list in ["containers", "initContainers"] {
        for (container, old) in
            json::each_mut(&mut reverted_spec, list).zip(json::list(old_spec, list))
        {
            json::copy(container, old, "image");
        }
    }
    let mut mutable = vec!["activeDeadlineSeconds", "tolerations", "schedulingGates"];
    let old_grace = json::integer(old_spec, "terminationGracePeriodSeconds").unwrap_or(0);
    if old_grace < 0 && json::integer(&reverted_spec, "terminationGracePeriodSeconds") == Some(1) {
        mutable.push("terminationGracePeriodSeconds");
    }
    if !json::list(old_spec, "schedulingGates").is_empty() {
        // A gated pod may be restricted to fewer nodes. Pod affinities are immutable, because label keys were merged
        // into them.
        errors.extend(validate_node_selector(&reverted_spec, old_spec, &spec));
        errors.extend(validate_node_affinity(&reverted_spec, old_spec, &spec));
        mutable.push("nodeSelector");
        let has_only_node_affinity = |it| {
            json::entries(it, "affinity").all(|(affinity_type, _)| affinity_type == "nodeAffinity")
        };
        mutable.push(
            match has_only_node_affinity(&reverted_spec) && has_only_node_affinity(old_spec) {
                true => "affinity",
                false => "affinity.nodeAffinity",
            },
        );
    }
    for field in mutable {
        json::copy(&mut reverted_spec, old_spec, field);
    }
    if reverted_spec != *old_spec {
        let detail =
            format!("{IMMUTABLE_FIELDS_MESSAGE}\n{}", changed_fields(&reverted_spec, old_spec));
        errors.push(FieldError::forbidden(spec, detail));
    }
    errors
}

/// Lists the spec fields that differ, for the error message.
fn changed_fields(new: &Value, old: &Value) -> String {
    let keys = json::entries(new, "").chain(json::entries(old, ""));
    let mut changed: Vec<&str> =
        keys.map(|(key, _)| key).filter(|key| new.get(key) != old.get(key)).collect();
    changed.sort_unstable();
    changed.dedup();
    format!("changed: {}", changed.join(", "))
}

fn validate_deadline(new: &Value, old: &Value, spec: &FieldPath) -> Option<FieldError> {
    let field = "spec.activeDeadlineSeconds";
    let (path, max) = (spec.child("activeDeadlineSeconds"), i64::from(i32::MAX));
    if let Some(seconds) = json::integer(new, field).filter(|it| !(0..=max).contains(it)) {
        return Some(FieldError::invalid(path, seconds, names::out_of_range(0, max)));
    }
    let old = json::integer(old, field)?;
    match json::integer(new, field) {
        None => Some(FieldError::invalid(
            path,
            Value::Null,
            "must not update from a positive integer to nil value",
        )),
        Some(new) if new > old => {
            Some(FieldError::invalid(path, new, "must be less than or equal to previous value"))
        }
        Some(_) => None,
    }
}

/// Tolerations may be added. Existing ones may change only their `tolerationSeconds`.
fn validate_tolerations(new: &Value, old: &Value, spec: &FieldPath) -> Vec<FieldError> {
    let without_seconds = |it: &Value| {
        let mut it = it.clone();
        json::remove(&mut it, "tolerationSeconds");
        it.to_string()
    };
    let new_list = json::list(new, "spec.tolerations");
    let remaining: BTreeSet<String> = new_list.iter().map(without_seconds).collect();
    let has_removed = json::list(old, "spec.tolerations")
        .iter()
        .any(|it| !remaining.contains(&without_seconds(it)));
    match has_removed {
        true => vec![FieldError::forbidden(
            spec.child("tolerations"),
            "existing toleration can not be modified except its tolerationSeconds",
        )],
        false => Vec::new(),
    }
}

fn validate_node_selector(new: &Value, old: &Value, spec: &FieldPath) -> Option<FieldError> {
    let selector = json::get(new, "nodeSelector");
    let is_unchanged = |(key, value): (&str, &Value)| selector.get(key) == Some(value);
    let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
    (!json::entries(old, "nodeSelector").all(is_unchanged))
        .then(|| FieldError::invalid(spec.child("nodeSelector"), selector.clone(), detail))
}

/// Terms are ORed, so adding one would allow more nodes. Each term may gain requirements.
fn validate_node_affinity(new: &Value, old: &Value, spec: &FieldPath) -> Vec<FieldError> {
    const TERMS: &str =
        "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let (new_terms, old_terms, path) =
        (json::list(new, TERMS), json::list(old, TERMS), spec.child(TERMS));
    if !old_terms.is_empty() && new_terms.len() != old_terms.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return vec![FieldError::invalid(path, json::get(new, TERMS).clone(), detail)];
    }
    let is_narrowed = |new: &Value, old: &Value| {
        let lists = ["matchExpressions", "matchFields"];
        // An empty term matches no node, so adding its first requirement would allow more nodes.
        let is_empty = |term: &Value| lists.iter().all(|it| json::list(term, it).is_empty());
        is_empty(new) == is_empty(old)
            && lists.iter().all(|it| json::list(new, it).starts_with(json::list(old, it)))
    };
    let detail = "only additions are allowed (no mutations or deletions)";
    let terms = new_terms.iter().zip(old_terms).enumerate();
    terms
        .filter(|(_, (new, old))| !is_narrowed(new, old))
        .map(|(index, (new, _))| FieldError::invalid(path.index(index), new.clone(), detail))
        .collect()
}

/// Scheduling gates can only be removed.
fn validate_scheduling_gates(new: &Value, old: &Value, spec: &FieldPath) -> Vec<FieldError> {
    let gates =
        |pod| json::list(pod, "spec.schedulingGates").iter().map(|it| json::text(it, "name"));
    let mut added: BTreeMap<&str, usize> = gates(new).zip(0..).collect();
    for name in gates(old) {
        added.remove(name);
    }
    let error = |(name, index): (&str, usize)| {
        let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
        FieldError::forbidden(spec.child("schedulingGates").index(index).child("name"), detail)
    };
    added.into_iter().map(error).collect()
}

/// Ephemeral containers may be added, but never changed or removed. `new` must differ from `old` only in that list.
pub fn validate_ephemeral_containers(new: &Value, old: &Value) -> Vec<FieldError> {
    if meta::annotation(old, MIRROR_POD).is_some() {
        let detail = "static pods do not support ephemeral containers";
        return vec![FieldError::forbidden(FieldPath::unnamed(), detail)];
    }
    let field = "spec.ephemeralContainers";
    let by_name: BTreeMap<&str, &Value> =
        json::list(new, field).iter().map(|it| (json::text(it, "name"), it)).collect();
    let mut errors = field_error::ratcheted_errors(super::validate::validate_pod, new, old);
    for container in json::list(old, field) {
        let name = json::text(container, "name");
        let verb = match by_name.get(name) {
            None => "removed",
            Some(it) if *it != container => "changed",
            Some(_) => continue,
        };
        let name = field_error::quote(name);
        let detail = format!("existing ephemeral containers {name} may not be {verb}\n");
        errors.push(FieldError::forbidden(FieldPath::new(field), detail));
    }
    errors
}
