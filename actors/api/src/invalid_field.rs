//! Builds 422 errors for request options and for bodies that are not a registered kind.

use kactor_objects::status::{Status, StatusCause, StatusReason};

/// Returns a 422 for a request option.
pub(crate) fn invalid_options(options: &str, field: &str, problem: &str) -> Status {
    invalid_field(&format!("{options}.meta.k8s.io"), field, problem)
}

/// Returns a 422 for a field of a body that is not a registered kind.
pub(crate) fn invalid_field(qualified_kind: &str, field: &str, problem: &str) -> Status {
    let reason = match problem.split(':').next() {
        Some("Forbidden") => "FieldValueForbidden",
        Some("Required value") => "FieldValueRequired",
        Some("Unsupported value") => "FieldValueNotSupported",
        _ => "FieldValueInvalid",
    };
    let message = format!("{qualified_kind} \"\" is invalid: {field}: {problem}");
    let cause = StatusCause {
        reason: reason.to_owned(),
        message: problem.to_owned(),
        field: field.to_owned(),
    };
    Status::new(StatusReason::Invalid, message).with_causes(vec![cause])
}
