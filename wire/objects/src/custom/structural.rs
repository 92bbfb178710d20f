//! A CRD's parsed openAPIV3Schema: defaulting, pruning, validation and field ownership of custom resources.
//!
//! `check` validates a schema when its CRD is written. `parse` accepts any JSON and ignores malformed parts, so a
//! stored CRD can never break the resource it serves. Rules and messages follow Kubernetes' structural schemas
//! (apiextensions-apiserver) and the underlying kube-openapi validator. Recursion depth is bounded by the depth of the
//! object or schema, which decoding limits (`kactor_schema::decode::DEPTH_MAX`).

mod budget;
mod check;
mod combinators;
mod correlate;
mod default;
mod embedded;
mod field_path;
mod fields;
mod formats;
mod lists;
mod location;
mod node;
mod numbers;
mod parse;
mod pattern;
mod prune;
mod rules;
mod validate;

use kactor_cel::Type;
use kactor_json::Value;
use kactor_schema::{FieldProblem, Schema};

use crate::field_error::{FieldError, FieldErrorKind, FieldPath};

pub use check::{check, check_with_status};

use budget::WorkBudget;
use location::Location;
use node::StructuralNode;

/// The schema of one version of a custom resource.
#[derive(Debug)]
pub struct StructuralSchema {
    root: StructuralNode,
    /// `spec.preserveUnknownFields` of pre-v1 CRDs, which disables pruning.
    preserve_unknown: bool,
}

impl StructuralSchema {
    /// Applies the schema's defaults and removes nulls from non-nullable fields.
    pub fn apply_defaults(&self, object: &mut Value) {
        self.root.apply_defaults(object);
    }

    /// Removes unknown fields and returns them. `apiVersion`, `kind` and `metadata` are always known, at the root and
    /// in embedded resources.
    pub fn prune(&self, object: &mut Value) -> Vec<FieldProblem> {
        prune::prune(&self.root, self.preserve_unknown, object)
    }

    /// Validates an object. Errors in parts that an update did not change are ignored (validation ratcheting).
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let root = FieldPath::ROOT;
        let start = Location::Start(&root);
        let budget = WorkBudget::default();
        let mut errors = self.root.validate(new, old, &start, &budget);
        if budget.is_exhausted() {
            return errors;
        }
        errors.extend(embedded::validate(&self.root, new, &start));
        let had_duplicates =
            old.is_some_and(|old| !lists::find_duplicates(&self.root, old, &start).is_empty());
        if !had_duplicates {
            errors.extend(lists::find_duplicates(&self.root, new, &start));
        }
        if !self.root.has_rules {
            return errors;
        }
        if errors.iter().any(|it| blocks_cel_rules(it.kind)) {
            let detail = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errors.push(FieldError::invalid(FieldPath::ROOT, Value::Null, detail));
        } else {
            errors.extend(rules::validate(&self.root, new, old, &start));
        }
        errors
    }

    /// The CEL type of an object.
    pub(crate) fn cel_type(&self, name: &str) -> Type {
        rules::cel_type(&self.root, name)
    }

    /// The field metadata for managedFields and server-side apply.
    pub fn field_schema(&self, group: &str, version: &str, kind: &str) -> Schema {
        Schema::custom(group, version, kind, &fields::ownership_schema(&self.root))
    }
}

/// Whether this error prevents CEL rules from running, because they assume a well-formed object.
fn blocks_cel_rules(kind: FieldErrorKind) -> bool {
    use FieldErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
    matches!(kind, NotSupported | Required | TooLong | TooMany | TypeInvalid)
}

#[cfg(test)]
mod tests;
