//! The status subresource of a ValidatingAdmissionPolicy: type-checking warnings and conditions.

use kactor_json::Value;

use crate::descriptor::SubresourceStrategy;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::conditions;
use crate::preparation;

pub(super) const STRATEGY: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status_only,
    validate: |new, _| {
        let path = FieldPath::new("status");
        let mut errors = Vec::new();
        let warnings = json::list(new, "status.typeChecking.expressionWarnings");
        for (index, warning) in warnings.iter().enumerate() {
            let path = path.child("typeChecking.expressionWarnings").index(index);
            errors.extend(require_non_blank(warning, &["warning", "fieldRef"], &path));
        }
        errors.extend(conditions::validate(json::get(new, "status"), &path));
        errors
    },
};

fn require_non_blank(object: &Value, fields: &[&str], path: &FieldPath) -> Vec<FieldError> {
    let blank = fields.iter().filter(|it| json::text(object, it).trim().is_empty());
    blank.map(|it| FieldError::required(path.child(it), "")).collect()
}
