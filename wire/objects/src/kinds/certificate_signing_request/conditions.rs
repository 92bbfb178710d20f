//! The conditions of a CertificateSigningRequest. The `approval` subresource permanently approves or denies it;
//! `status` records the certificate or a failure.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;

use crate::descriptor::SubresourceStrategy;
use crate::field_error::{FieldError, FieldPath, quote};
use crate::json;
use crate::preparation;

const APPROVED: &str = "Approved";
const DENIED: &str = "Denied";
const FAILED: &str = "Failed";

pub(super) const APPROVAL: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        preparation::prepare_status(new, old);
        json::copy(new, old, "status.certificate");
        preserve_transition_times(new, old);
    },
    validate: |new, old| {
        let mut errors = validate(new);
        errors.extend(validate_not_removed(new, old, &[APPROVED, DENIED, FAILED]));
        errors
    },
};

/// The strategy of the `status` subresource, which signers use. It cannot change the `Approved` and `Denied`
/// conditions.
pub(super) const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        preparation::prepare_status(new, old);
        preserve_approval(new, old);
        preserve_transition_times(new, old);
    },
    validate: |new, old| {
        let mut errors = validate(new);
        errors.extend(validate_not_removed(new, old, &[APPROVED, DENIED, FAILED]));
        for condition_type in [APPROVED, DENIED] {
            if find_condition(new, condition_type).is_some()
                && find_condition(old, condition_type).is_none()
            {
                let detail =
                    format!("updates may not add a condition of type {}", quote(condition_type));
                errors.push(FieldError::forbidden(FieldPath::new("status.conditions"), detail));
            }
        }
        let (new_certificate, old_certificate) = (certificate(new), certificate(old));
        if !old_certificate.is_empty() && new_certificate != old_certificate {
            let detail = "updates may not set certificate content when it is already set";
            errors.push(FieldError::forbidden(FieldPath::new("status.certificate"), detail));
        }
        errors
    },
};

fn certificate(request: &Value) -> &str {
    json::text(request, "status.certificate")
}

fn find_condition<'a>(request: &'a Value, condition_type: &str) -> Option<&'a Value> {
    json::list(request, "status.conditions")
        .iter()
        .find(|it| json::text(it, "type") == condition_type)
}

/// Restores the existing `Approved` and `Denied` conditions, so that a signer cannot edit their reason or message.
fn preserve_approval(new: &mut Value, old: &Value) {
    for condition_type in [APPROVED, DENIED] {
        let mut conditions = json::each_mut(new, "status.conditions");
        if let (Some(condition), Some(old_condition)) = (
            conditions.find(|it| json::text(it, "type") == condition_type),
            find_condition(old, condition_type),
        ) {
            condition.clone_from(old_condition);
        }
    }
}

/// A condition whose status is unchanged keeps its transition time. Admission sets the times that are still missing.
fn preserve_transition_times(new: &mut Value, old: &Value) {
    let old_transition_times: BTreeMap<(&str, &str), &str> = json::list(old, "status.conditions")
        .iter()
        .map(|it| {
            (
                (json::text(it, "type"), json::text(it, "status")),
                json::text(it, "lastTransitionTime"),
            )
        })
        .filter(|(_, time)| !time.is_empty())
        .collect();
    for condition in json::each_mut(new, "status.conditions") {
        let key = (json::text(condition, "type"), json::text(condition, "status"));
        if let Some(transition_time) = old_transition_times.get(&key).map(|it| (*it).to_owned()) {
            json::default_if_empty(condition, "lastTransitionTime", transition_time);
        }
    }
}

/// The Condition column, such as `Approved,Issued`.
pub(super) fn format_condition(request: &Value) -> String {
    let mut parts =
        vec![match (find_condition(request, DENIED), find_condition(request, APPROVED)) {
            (Some(_), _) => DENIED,
            (None, Some(_)) => APPROVED,
            (None, None) => "Pending",
        }];
    if find_condition(request, FAILED).is_some() {
        parts.push(FAILED);
    }
    if !certificate(request).is_empty() {
        parts.push("Issued");
    }
    parts.join(",")
}

pub(super) fn validate(request: &Value) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, it) in json::list(request, "status.conditions").iter().enumerate() {
        let path = FieldPath::new("status.conditions").index(index);
        let (condition_type, status) = (json::text(it, "type"), json::text(it, "status"));
        let supported: &[&str] = match condition_type {
            APPROVED | DENIED | FAILED => &["True"],
            _ => &["False", "True", "Unknown"],
        };
        if condition_type.is_empty() {
            errors.push(FieldError::required(path.child("type"), ""));
        }
        if status.is_empty() {
            errors.push(FieldError::required(path.child("status"), ""));
        } else if !supported.contains(&status) {
            errors.push(FieldError::not_supported(path.child("status"), status, supported));
        }
        let conflicting_type = match condition_type {
            APPROVED => DENIED,
            DENIED => APPROVED,
            _ => "",
        };
        if !conflicting_type.is_empty() && seen.contains(&conflicting_type) {
            let detail = "Approved and Denied conditions are mutually exclusive";
            errors.push(FieldError::invalid(path.child("type"), condition_type, detail));
        }
        if seen.contains(&condition_type) {
            errors.push(FieldError::duplicate(path.child("type"), condition_type));
        }
        seen.insert(condition_type);
    }
    errors
}

fn validate_not_removed(new: &Value, old: &Value, condition_types: &[&str]) -> Vec<FieldError> {
    let removed = condition_types
        .iter()
        .filter(|it| find_condition(old, it).is_some() && find_condition(new, it).is_none());
    removed
        .map(|it| {
            let detail = format!("updates may not remove a condition of type {}", quote(it));
            FieldError::forbidden(FieldPath::new("status.conditions"), detail)
        })
        .collect()
}
