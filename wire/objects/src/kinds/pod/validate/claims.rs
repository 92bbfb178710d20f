//! Validates a pod's `resourceClaims` and its containers' references to them.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const SOURCE_FIELDS: [&str; 2] = ["resourceClaimName", "resourceClaimTemplateName"];

pub(super) fn validate(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut claim_names) = (Vec::new(), BTreeSet::new());
    for (index, claim) in json::list(spec, "resourceClaims").iter().enumerate() {
        let (name, path) = (json::text(claim, "name"), path.child("resourceClaims").index(index));
        let name_path = path.child("name");
        if name.is_empty() {
            errors.push(FieldError::required(name_path, ""));
        } else if !claim_names.insert(name) {
            errors.push(FieldError::duplicate(name_path, name));
        } else {
            errors.extend(FieldError::each_invalid(&name_path, name, names::dns1123_label(name)));
        }
        errors.extend(validate_source(claim, &path));
    }
    for list in ["containers", "initContainers"] {
        for (index, container) in json::list(spec, list).iter().enumerate() {
            let references = json::list(container, "resources.claims");
            if !references.is_empty() {
                let path = path.child(list).index(index).child("resources.claims");
                errors.extend(validate_container_claims(references, &claim_names, &path));
            }
        }
    }
    errors
}

fn validate_source(claim: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let detail = match SOURCE_FIELDS.iter().filter(|it| !json::get(claim, it).is_null()).count() {
        0 => Some("must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"),
        1 => None,
        _ => Some(
            "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
        ),
    };
    errors.extend(detail.map(|it| FieldError::invalid(path.clone(), claim.clone(), it)));
    for field in SOURCE_FIELDS {
        errors.extend(FieldError::check_optional(claim, field, path, names::dns1123_subdomain));
    }
    errors
}

/// A container may reference a ResourceClaim only once: either entirely, or by individual requests.
fn validate_container_claims(
    references: &[Value],
    claim_names: &BTreeSet<&str>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (mut errors, mut seen, mut claims) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (index, it) in references.iter().enumerate() {
        let (name, request) = (json::text(it, "name"), json::text(it, "request"));
        let path = path.index(index);
        if name.is_empty() {
            errors.push(FieldError::required(path, ""));
            continue;
        }
        errors.extend(FieldError::check_optional(it, "request", &path, names::dns1123_label));
        let overlaps = seen.contains(&(name, "")) || (request.is_empty() && claims.contains(name));
        if !seen.insert((name, request)) || overlaps {
            errors.push(FieldError::duplicate(path.clone(), name));
        }
        claims.insert(name);
        if !claim_names.contains(name) {
            let mut error = FieldError::not_found(path, name);
            error.detail = "must be one of the names in pod.spec.resourceClaims".to_owned();
            if claim_names.is_empty() {
                error.detail.push_str(" which is empty");
            }
            errors.push(error);
        }
    }
    errors
}
