//! Validates access reviews (SubjectAccessReview and its variants).

use kactor_json::Value;

use crate::descriptor::{Kind, Scope, Strategy, Verb};
use crate::field_error::{FieldError, FieldPath};
use crate::{json, meta, names};

/// Reviews are evaluated and never stored. Their names are ignored and usually absent.
const REVIEW: Kind = Kind {
    group: "authorization.k8s.io",
    scope: Scope::Cluster,
    verbs: Verb::CREATE,
    ..Kind::DEFAULT
};

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        group: "authentication.k8s.io",
        kind: "SelfSubjectReview",
        resource: "selfsubjectreviews",
        singular: "selfsubjectreview",
        ..REVIEW
    },
    Kind {
        group: "authentication.k8s.io",
        kind: "TokenReview",
        resource: "tokenreviews",
        singular: "tokenreview",
        ..REVIEW
    },
    Kind {
        kind: "LocalSubjectAccessReview",
        resource: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        scope: Scope::Namespaced,
        strategy: Strategy { validate: validate_local_subject_access_review, ..Strategy::DEFAULT },
        ..REVIEW
    },
    Kind {
        kind: "SelfSubjectAccessReview",
        resource: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        strategy: Strategy { validate: validate_self_subject_access_review, ..Strategy::DEFAULT },
        ..REVIEW
    },
    Kind {
        kind: "SelfSubjectRulesReview",
        resource: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        ..REVIEW
    },
    Kind {
        kind: "SubjectAccessReview",
        resource: "subjectaccessreviews",
        singular: "subjectaccessreview",
        strategy: Strategy { validate: validate_subject_access_review, ..Strategy::DEFAULT },
        ..REVIEW
    },
];

pub fn validate_self_subject_access_review(review: &Value) -> Vec<FieldError> {
    [validate_attributes(review), validate_selectors(review)].concat()
}

pub fn validate_subject_access_review(review: &Value) -> Vec<FieldError> {
    let mut errors = validate_attributes(review);
    let no_user = json::text(review, "spec.user").is_empty();
    if no_user && json::list(review, "spec.groups").is_empty() {
        errors.push(FieldError::invalid(
            FieldPath::new("spec.user"),
            "",
            "at least one of user or group must be specified",
        ));
    }
    errors.extend(validate_selectors(review));
    errors
}

/// A local review may refer only to its own namespace.
pub fn validate_local_subject_access_review(review: &Value) -> Vec<FieldError> {
    let mut errors = validate_subject_access_review(review);
    let namespace = json::text(review, "spec.resourceAttributes.namespace");
    if json::get(review, "spec.resourceAttributes").is_object()
        && namespace != meta::namespace(review)
    {
        errors.push(FieldError::invalid(
            FieldPath::new("spec.resourceAttributes.namespace"),
            namespace,
            "must match metadata.namespace",
        ));
    }
    if !json::get(review, "spec.nonResourceAttributes").is_null() {
        errors.push(FieldError::invalid(
            FieldPath::new("spec.nonResourceAttributes"),
            Value::Null,
            "disallowed on this kind of request",
        ));
    }
    errors
}

fn validate_attributes(review: &Value) -> Vec<FieldError> {
    let has_resource = !json::get(review, "spec.resourceAttributes").is_null();
    let has_non_resource = !json::get(review, "spec.nonResourceAttributes").is_null();
    match (has_resource, has_non_resource) {
        (true, true) => vec![FieldError::invalid(
            FieldPath::new("spec.nonResourceAttributes"),
            json::get(review, "spec.nonResourceAttributes").clone(),
            "cannot be specified in combination with resourceAttributes",
        )],
        (false, false) => vec![FieldError::invalid(
            FieldPath::new("spec.resourceAttributes"),
            Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        )],
        _ => Vec::new(),
    }
}

/// A posted access review must have empty metadata.
pub fn validate_metadata(review: &Value) -> Vec<FieldError> {
    let allowed_field = match meta::kind(review) {
        "SubjectAccessReview" | "SelfSubjectAccessReview" => None,
        "LocalSubjectAccessReview" => Some("namespace"),
        _ => return Vec::new(),
    };
    let is_set = |(field, value): (&str, &Value)| {
        field != "managedFields"
            && Some(field) != allowed_field
            && !json::is_empty(value)
            && *value != 0
    };
    if !json::entries(review, "metadata").any(is_set) {
        return Vec::new();
    }
    let detail = allowed_field
        .map_or("must be empty".to_owned(), |it| format!("must be empty except for {it}"));
    vec![FieldError::invalid(
        FieldPath::new("metadata"),
        json::get(review, "metadata").clone(),
        detail,
    )]
}

fn validate_selectors(review: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["fieldSelector", "labelSelector"] {
        let path = FieldPath::new("spec.resourceAttributes").child(field);
        let selector = json::get(review, path.as_str());
        if !selector.is_object() {
            continue;
        }
        let (raw, requirements) =
            (json::text(selector, "rawSelector"), json::list(selector, "requirements"));
        if !raw.is_empty() && !requirements.is_empty() {
            let detail = "may not specified at the same time as requirements";
            errors.push(FieldError::invalid(path.child("rawSelector"), raw, detail));
        }
        if raw.is_empty() && requirements.is_empty() {
            let detail = format!(
                "when {} is specified, requirements or rawSelector is required",
                path.as_str()
            );
            errors.push(FieldError::required(path.child("requirements"), detail));
        }
        for (index, it) in requirements.iter().enumerate() {
            let path = path.child("requirements").index(index);
            errors.extend(validate_requirement(it, &path, field == "labelSelector"));
        }
    }
    errors
}

/// Unknown operators are accepted, because a newer client may use them.
fn validate_requirement(
    requirement: &Value,
    path: &FieldPath,
    is_label_selector: bool,
) -> Vec<FieldError> {
    let (key, values) = (json::text(requirement, "key"), json::list(requirement, "values"));
    let mut errors = Vec::new();
    if key.is_empty() && !is_label_selector {
        errors.push(FieldError::required(path.child("key"), "must be specified"));
    }
    match json::text(requirement, "operator") {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.push(FieldError::required(path.child("values"), detail));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(path.child("values"), detail));
        }
        _ => {}
    }
    if is_label_selector {
        errors.extend(FieldError::each_invalid(
            &path.child("key"),
            key,
            names::qualified_name(key),
        ));
        for (index, value) in values.iter().enumerate() {
            let (path, value) =
                (path.child("values").index(index), value.as_str().unwrap_or_default());
            errors.extend(FieldError::each_invalid(&path, value, names::label_value(value)));
        }
    }
    errors
}
