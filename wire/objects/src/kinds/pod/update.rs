//! What may change in a pod that exists: little, and each subresource its own part.
//!
//! The rule is upstream's: copy what may change from the new spec into the old one; if they still differ, the
//! rest was changed too, and that is forbidden.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};

use super::validate::containers;
use crate::admission::MIRROR_POD;
use crate::field_error::{self, FieldError, Path};
use crate::meta;
use crate::names;
use crate::tree;

const ONLY_THESE: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let spec = Path::new("spec");
    let mut errors = Vec::new();
    for list in ["containers", "initContainers"] {
        let (new, old) = (tree::at(new, "spec"), tree::at(old, "spec"));
        if tree::list(new, list).len() != tree::list(old, list).len() {
            let why = "pod updates may not add or remove containers";
            errors.push(FieldError::forbidden(spec.child(list), why));
        }
    }
    if !errors.is_empty() {
        return errors;
    }
    errors.extend(deadline(new, old, &spec));
    errors.extend(tolerations(new, old, &spec));
    errors.extend(gates(new, old, &spec));
    let mut munged = tree::at(new, "spec").clone();
    let old_spec = tree::at(old, "spec");
    for list in ["containers", "initContainers"] {
        for (container, old) in tree::each_mut(&mut munged, list).zip(tree::list(old_spec, list)) {
            tree::copy(container, old, "image");
        }
    }
    let mut free = vec!["activeDeadlineSeconds", "tolerations", "schedulingGates"];
    let old_grace = tree::integer(old_spec, "terminationGracePeriodSeconds").unwrap_or(0);
    if old_grace < 0 && tree::integer(&munged, "terminationGracePeriodSeconds") == Some(1) {
        free.push("terminationGracePeriodSeconds");
    }
    if !tree::list(old_spec, "schedulingGates").is_empty() {
        // A gated pod may still be narrowed to fewer nodes. Pod affinities stay: label keys were worked into them.
        errors.extend(node_selector(&munged, old_spec, &spec));
        errors.extend(node_affinity(&munged, old_spec, &spec));
        free.push("nodeSelector");
        let only_of_nodes =
            |it| tree::entries(it, "affinity").all(|(kind, _)| kind == "nodeAffinity");
        free.push(match only_of_nodes(&munged) && only_of_nodes(old_spec) {
            true => "affinity",
            false => "affinity.nodeAffinity",
        });
    }
    for field in free {
        tree::copy(&mut munged, old_spec, field);
    }
    if munged != *old_spec {
        let why = format!("{ONLY_THESE}\n{}", difference(&munged, old_spec));
        errors.push(FieldError::forbidden(spec, why));
    }
    errors
}

/// The fields of the spec that differ, for the reader of the error.
fn difference(new: &Value, old: &Value) -> String {
    let keys = tree::entries(new, "").chain(tree::entries(old, ""));
    let mut changed: Vec<&str> =
        keys.map(|(key, _)| key).filter(|key| new.get(key) != old.get(key)).collect();
    changed.sort_unstable();
    changed.dedup();
    format!("changed: {}", changed.join(", "))
}

fn deadline(new: &Value, old: &Value, spec: &Path) -> Option<FieldError> {
    let field = "spec.activeDeadlineSeconds";
    let old = tree::integer(old, field)?;
    let path = spec.child("activeDeadlineSeconds");
    match tree::integer(new, field) {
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

/// Tolerations may be added; those that are there may only get another `tolerationSeconds`.
fn tolerations(new: &Value, old: &Value, spec: &Path) -> Vec<FieldError> {
    let bare = |it: &Value| {
        let mut it = it.clone();
        tree::remove(&mut it, "tolerationSeconds");
        it.to_string()
    };
    let new_list = tree::list(new, "spec.tolerations");
    let kept: BTreeSet<String> = new_list.iter().map(bare).collect();
    let lost = tree::list(old, "spec.tolerations").iter().any(|it| !kept.contains(&bare(it)));
    match lost {
        true => vec![FieldError::forbidden(
            spec.child("tolerations"),
            "existing toleration can not be modified except its tolerationSeconds",
        )],
        false => Vec::new(),
    }
}

fn node_selector(new: &Value, old: &Value, spec: &Path) -> Option<FieldError> {
    let selector = tree::at(new, "nodeSelector");
    let is_kept = |(key, value): (&str, &Value)| selector.get(key) == Some(value);
    let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
    (!tree::entries(old, "nodeSelector").all(is_kept))
        .then(|| FieldError::invalid(spec.child("nodeSelector"), selector.clone(), why))
}

/// Terms are alternatives, so one more would widen the choice; each of them may get more requirements.
fn node_affinity(new: &Value, old: &Value, spec: &Path) -> Vec<FieldError> {
    const TERMS: &str =
        "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let (new_terms, old_terms, path) =
        (tree::list(new, TERMS), tree::list(old, TERMS), spec.child(TERMS));
    if !old_terms.is_empty() && new_terms.len() != old_terms.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return vec![FieldError::invalid(path, tree::at(new, TERMS).clone(), why)];
    }
    let is_narrowed = |new: &Value, old: &Value| {
        let lists = ["matchExpressions", "matchFields"];
        lists.iter().all(|it| tree::list(new, it).starts_with(tree::list(old, it)))
    };
    let why = "only additions are allowed (no mutations or deletions)";
    let terms = new_terms.iter().zip(old_terms).enumerate();
    terms
        .filter(|(_, (new, old))| !is_narrowed(new, old))
        .map(|(at, (new, _))| FieldError::invalid(path.index(at), new.clone(), why))
        .collect()
}

/// Gates are only ever removed.
fn gates(new: &Value, old: &Value, spec: &Path) -> Vec<FieldError> {
    let old = tree::list(old, "spec.schedulingGates");
    let added: Vec<&str> = tree::list(new, "spec.schedulingGates")
        .iter()
        .filter(|it| !old.contains(it))
        .map(|it| tree::text(it, "name"))
        .collect();
    match added.is_empty() {
        true => Vec::new(),
        false => vec![FieldError::forbidden(
            spec.child("schedulingGates"),
            format!(
                "only deletion is allowed, but found new scheduling gate '{}'",
                added.join(", ")
            ),
        )],
    }
}

pub(super) fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let class = |it: &Value| tree::text(it, "status.qosClass").to_owned();
    if !class(old).is_empty() && class(new) != class(old) {
        let path = Path::new("status.qosClass");
        errors.push(FieldError::invalid(path, class(new), "field is immutable"));
    }
    let nominated = tree::text(new, "status.nominatedNodeName");
    for why in names::dns1123_subdomain(nominated) {
        if !nominated.is_empty() {
            let path = Path::new("status.nominatedNodeName");
            errors.push(FieldError::invalid(path, nominated, why));
        }
    }
    for field in
        ["podIP", "hostIP"].into_iter().filter(|it| !tree::text(&new["status"], it).is_empty())
    {
        errors.extend(FieldError::where_given(
            &new["status"],
            field,
            &Path::new("status"),
            names::ip,
        ));
    }
    errors.extend(["hostIPs", "podIPs"].into_iter().filter_map(|it| one_of_each_family(new, it)));
    for list in ["containerStatuses", "initContainerStatuses"] {
        errors.extend(no_resurrection(new, old, list));
    }
    errors
}

fn one_of_each_family(new: &Value, list: &str) -> Option<FieldError> {
    let path = Path::new("status").child(list);
    let all = tree::list(new, path.as_str());
    let is_ipv4 = |it: &Value| {
        let address = tree::text(it, "ip").parse::<IpAddr>().ok()?;
        Some(address.to_canonical().is_ipv4())
    };
    let is_right = match all {
        [] | [_] => true,
        [one, other] => {
            matches!((is_ipv4(one), is_ipv4(other)), (Some(one), Some(other)) if one != other)
        }
        _ => false,
    };
    let why = "may specify no more than one IP for each IP family";
    (!is_right).then(|| FieldError::invalid(path, json!(all), why))
}

/// A container that ended for good stays ended: Never restarts nothing, OnFailure nothing that succeeded.
fn no_resurrection(new: &Value, old: &Value, list: &str) -> Vec<FieldError> {
    let policy = tree::text(old, "spec.restartPolicy");
    let ended_for_good = |status: &Value| {
        let ended = tree::at(status, "state.terminated");
        let failed = tree::integer(ended, "exitCode").unwrap_or(0) != 0;
        !ended.is_null() && (policy != "OnFailure" || !failed)
    };
    if policy == "Always" {
        return Vec::new();
    }
    let ended: BTreeSet<&str> = tree::list(tree::at(old, "status"), list)
        .iter()
        .filter(|it| ended_for_good(it))
        .map(|it| tree::text(it, "name"))
        .collect();
    // Sidecars, and others that don't go by the pod's policy. One that starts all anew does so for those that ended, too.
    let containers = || {
        ["spec.initContainers", "spec.containers"].into_iter().flat_map(|it| tree::list(old, it))
    };
    let rules = |it| tree::list(it, "restartPolicyRules");
    if containers().flat_map(rules).any(|it| tree::text(it, "action") == "RestartAllContainers") {
        return Vec::new();
    }
    let may_restart: BTreeSet<&str> = containers()
        .filter(|it| {
            matches!(tree::text(it, "restartPolicy"), "Always" | "OnFailure")
                || !rules(it).is_empty()
        })
        .map(|it| tree::text(it, "name"))
        .collect();
    tree::list(tree::at(new, "status"), list)
        .iter()
        .enumerate()
        .filter(|(_, it)| {
            let name = tree::text(it, "name");
            ended.contains(&name)
                && !may_restart.contains(&name)
                && tree::at(it, "state.terminated").is_null()
        })
        .map(|(at, _)| {
            let path = Path::new("status").child(list).index(at).child("state");
            FieldError::forbidden(path, "may not be transitioned to non-terminated state")
        })
        .collect()
}

/// Ephemeral containers may be added, and never changed or removed. `new` differs from `old` in them alone.
pub fn validate_ephemeral_containers(new: &Value, old: &Value) -> Vec<FieldError> {
    if meta::annotation(old, MIRROR_POD).is_some() {
        let why = "static pods do not support ephemeral containers";
        return vec![FieldError::forbidden(Path::ROOT, why)];
    }
    let path = Path::new("spec.ephemeralContainers");
    let all = tree::list(new, "spec.ephemeralContainers");
    let mut errors = field_error::new_faults(super::validate::pod, new, old);
    for it in tree::list(old, "spec.ephemeralContainers") {
        let name = tree::text(it, "name");
        match all.iter().find(|other| tree::text(other, "name") == name) {
            None => errors.push(FieldError::forbidden(
                path.clone(),
                format!(
                    "existing ephemeral containers {} may not be removed\n",
                    field_error::quote(name)
                ),
            )),
            Some(other) if other != it => errors.push(FieldError::forbidden(
                path.clone(),
                format!(
                    "existing ephemeral containers {} may not be changed\n",
                    field_error::quote(name)
                ),
            )),
            Some(_) => {}
        }
    }
    errors
}

pub(super) fn validate_resize(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in ["containers", "initContainers"] {
        let spec = tree::at(new, "spec");
        for (at, container) in tree::list(spec, list).iter().enumerate() {
            let path = Path::new("spec").child(list).index(at).child("resources");
            let resources = tree::at(container, "resources");
            errors.extend(containers::validate_resources(resources, &path));
            if let Some(old) = tree::list(tree::at(old, "spec"), list).get(at) {
                let old = tree::at(old, "resources");
                errors.extend(removed(resources, old, &path));
                if others(resources) != others(old) {
                    let why = "only cpu and memory resources are mutable";
                    errors.push(FieldError::forbidden(Path::new("spec"), why));
                }
            }
        }
    }
    if tree::at(new, "spec.resources") != tree::at(old, "spec.resources") {
        let why = "kactor resizes containers, not the pod's own resources: make the pod anew";
        errors.push(FieldError::forbidden(Path::new("spec").child("resources"), why));
    }
    if super::qos_class(new) != super::qos_class(old) {
        let why = "Pod QOS Class may not change as a result of resizing";
        errors.push(FieldError::invalid(Path::new("spec"), super::qos_class(new), why));
    }
    errors
}

/// Amounts that a container keeps for its whole life.
fn others(resources: &Value) -> Vec<(&str, &str, &Value)> {
    let all = ["limits", "requests"].into_iter().flat_map(|list| {
        tree::entries(resources, list).map(move |(name, amount)| (list, name, amount))
    });
    all.filter(|(_, name, _)| !matches!(*name, "cpu" | "memory")).collect()
}

/// Amounts change while a container runs; they do not go.
fn removed(new: &Value, old: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in ["limits", "requests"] {
        let kept = tree::at(new, list);
        if tree::entries(old, list).any(|(name, _)| kept.get(name).is_none()) {
            let why = format!("resource {list} cannot be removed");
            errors.push(FieldError::forbidden(path.clone(), why));
        }
    }
    errors
}
