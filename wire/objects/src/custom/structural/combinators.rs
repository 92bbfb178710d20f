//! Validates a value against the schema combinators `anyOf`, `oneOf`, `allOf` and `not`, which Kubernetes calls logical
//! junctors.

use kactor_json::Value;

use crate::field_error::quote;

use super::budget::WorkBudget;
use super::location::Location;
use super::node::{SchemaCombinators, StructuralNode};
use super::validate::ValidationResult;

impl SchemaCombinators {
    pub(super) fn check(
        &self,
        new: &Value,
        old: Option<&Value>,
        location: &Location<'_>,
        budget: &WorkBudget,
        result: &mut ValidationResult,
    ) {
        let validate = |node: &StructuralNode| node.validate_value(new, old, location, budget);
        let message = |requirement: &str| {
            format!("{} must {requirement}", quote(location.relative_path().as_str()))
        };
        if !self.any_of.is_empty() {
            match best_alternative(self.any_of.iter().map(validate)) {
                Ok(success) => result.merge(success),
                Err(failure) => {
                    result.invalid_at_root(
                        location,
                        &message("validate at least one schema (anyOf)"),
                    );
                    result.merge(failure);
                }
            }
        }
        if !self.one_of.is_empty() {
            let results: Vec<ValidationResult> = self.one_of.iter().map(validate).collect();
            let n_valid = results.iter().filter(|it| it.errors.is_empty()).count();
            let one_of_message = |summary: &str| {
                message(&format!("validate one and only one schema (oneOf). Found {summary}"))
            };
            match best_alternative(results.into_iter()) {
                Ok(success) if n_valid == 1 => result.merge(success),
                Ok(_) => result.invalid_at_root(
                    location,
                    &one_of_message(&format!("{n_valid} valid alternatives")),
                ),
                Err(failure) => {
                    result.invalid_at_root(location, &one_of_message("none valid"));
                    result.merge(failure);
                }
            }
        }
        let mut n_valid = 0;
        for node in &self.all_of {
            let outcome = validate(node);
            n_valid += usize::from(outcome.errors.is_empty());
            result.merge(outcome);
        }
        if n_valid < self.all_of.len() {
            let suffix = if n_valid == 0 { ". None validated" } else { "" };
            result.invalid_at_root(
                location,
                &message(&format!("validate all the schemas (allOf){suffix}")),
            );
        }
        if self.not.as_ref().is_some_and(|it| validate(it).errors.is_empty()) {
            result.invalid_at_root(location, &message("not validate the schema (not)"));
        }
    }
}

/// Returns the first alternative that passes, or else the one that passed the most checks. Stops at the first success.
fn best_alternative(
    alternatives: impl Iterator<Item = ValidationResult>,
) -> Result<ValidationResult, ValidationResult> {
    let mut best: Option<ValidationResult> = None;
    for alternative in alternatives {
        if alternative.errors.is_empty() {
            return Ok(alternative);
        }
        if best.as_ref().is_none_or(|best| alternative.n_passed > best.n_passed) {
            best = Some(alternative);
        }
    }
    Err(best.unwrap_or_default())
}
