//! Validates the default values in a schema. Each default must be valid on its own.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};

use super::super::budget::WorkBudget;
use super::super::location::Location;
use super::super::node::{StructuralNode, is_meta_field};
use super::super::{embedded, prune, rules};

pub(super) fn check(root: &StructuralNode, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    walk(root, DefaultContext::Value, path, &WorkBudget::default(), &mut errors);
    errors
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum DefaultContext {
    /// Inside `apiVersion`, `kind` or `metadata`, where the schema does not determine which fields are known.
    Meta,
    Value,
}

/// Skips `additionalProperties`, because map entries are never missing and so are never defaulted.
fn walk(
    node: &StructuralNode,
    context: DefaultContext,
    path: &FieldPath,
    budget: &WorkBudget,
    errors: &mut Vec<FieldError>,
) {
    if budget.is_exhausted() {
        return; // All defaults share the budget. The default that exhausted it has already reported the error.
    }
    if let Some(default) = &node.default {
        errors.extend(check_default(node, context, default, &path.child("default"), budget));
    }
    if let Some(items) = &node.items {
        walk(items, context, &path.child("items"), budget, errors);
    }
    for (name, property) in &node.properties {
        let context = match (node.is_resource, is_meta_field(name)) {
            (true, true) => DefaultContext::Meta,
            (true, false) => DefaultContext::Value,
            (false, _) => context,
        };
        walk(property, context, &path.child("properties").key(name), budget, errors);
    }
}

fn check_default(
    node: &StructuralNode,
    context: DefaultContext,
    default: &Value,
    path: &FieldPath,
    budget: &WorkBudget,
) -> Vec<FieldError> {
    let location = Location::Start(path);
    let mut errors = Vec::new();
    if context == DefaultContext::Value {
        if !prune::prune(node, false, &mut default.clone()).is_empty() {
            let detail = "must not have unknown fields";
            errors.push(FieldError::invalid(path.clone(), default.clone(), detail));
        }
        errors.extend(embedded::validate_subtree(node, default, &location));
    }
    if errors.is_empty() {
        errors = node.validate(default, None, &location, budget);
    }
    if errors.is_empty() {
        errors = rules::validate(node, default, None, &location);
    }
    errors
}
