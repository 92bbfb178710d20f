//! Validates the CEL rules of a CRD: their fields, whether they compile, and their estimated cost.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

use super::super::node::StructuralNode;
use super::super::rules::{
    CompileResult, ESTIMATED_COST_MAX, ESTIMATED_CRD_COST_MAX, estimate_cost,
};
use super::keywords::NodeContext;

const RULES: &str = "x-kubernetes-validations";
const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
/// How many of the most expensive rules are reported when the total cost exceeds the limit.
const MOST_EXPENSIVE_RULES_MAX: usize = 4;

/// Accumulates the errors and the estimated cost of the rules checked so far.
#[derive(Debug, Default)]
pub(super) struct RuleChecker {
    errors: Vec<FieldError>,
    cost: u64,
    most_expensive_rules: Vec<(u64, FieldPath)>,
}

impl RuleChecker {
    /// Checks that the compiled rules of a node are allowed at its position in the schema.
    pub fn check(
        &mut self,
        schema: &Value,
        node: &StructuralNode,
        path: &FieldPath,
        context: NodeContext<'_>,
    ) {
        let Some(rules) = &node.rules else { return };
        let cardinality = context.max_cardinality.unwrap_or(rules.max_cardinality);
        for (index, rule) in rules.rules.iter().enumerate() {
            let rule_json = &json::list(schema, RULES)[index];
            let path = path.child(RULES).index(index);
            self.check_program(&rule.program, "rule", cardinality, (rule_json, &path));
            if let Some(program) = &rule.message_program {
                // Kubernetes counts a message expression once, regardless of the rule's cardinality.
                self.check_program(program, "messageExpression", 1, (rule_json, &path));
            }
            let field = json::text(rule_json, "fieldPath");
            if !field.is_empty() && rule.field_path.is_none() {
                let error_path = path.child("fieldPath");
                self.errors.push(FieldError::invalid(error_path, field, "must be a valid path"));
            }
            if let Some(uncorrelatable) = context.uncorrelatable_from.filter(|_| rule.uses_old_self)
            {
                let detail = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {uncorrelatable}"
                );
                let text = json::text(rule_json, "rule");
                self.errors.push(FieldError::invalid(path.child("rule"), text, detail));
            }
            let optional = json::get(rule_json, "optionalOldSelf");
            if !optional.is_null() && !rule.uses_old_self && rule.program.is_ok() {
                let detail = "may not be set if oldSelf is not used in rule";
                let error_path = path.child("optionalOldSelf");
                self.errors.push(FieldError::invalid(error_path, optional.clone(), detail));
            }
        }
    }

    fn check_program(
        &mut self,
        program: &CompileResult,
        name: &str,
        cardinality: u64,
        (rule, path): (&Value, &FieldPath),
    ) {
        let expression_path = path.child(name);
        let cost = match estimate_cost(program) {
            Ok(cost) => cost.saturating_mul(cardinality),
            Err(error) => {
                return self.errors.push(FieldError::invalid(
                    expression_path,
                    rule.clone(),
                    error.to_string(),
                ));
            }
        };
        if cost > ESTIMATED_COST_MAX {
            let detail =
                cost_exceeded_message(&format!("estimated {name} cost"), cost, ESTIMATED_COST_MAX);
            self.errors.push(FieldError::forbidden(expression_path.clone(), detail));
        }
        self.cost = self.cost.saturating_add(cost);
        if cost >= ESTIMATED_CRD_COST_MAX / 100 {
            self.most_expensive_rules.push((cost, expression_path.clone()));
            self.most_expensive_rules.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.most_expensive_rules.truncate(MOST_EXPENSIVE_RULES_MAX);
        }
    }

    /// Returns all errors, including those for the total cost of the rules.
    pub fn finish(self, path: &FieldPath) -> Vec<FieldError> {
        let mut errors = self.errors;
        if self.cost > ESTIMATED_CRD_COST_MAX {
            for (_, expression_path) in self.most_expensive_rules {
                let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
                errors.push(FieldError::forbidden(expression_path, detail));
            }
            let subject =
                "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
            let detail = cost_exceeded_message(subject, self.cost, ESTIMATED_CRD_COST_MAX);
            errors.push(FieldError::forbidden(path.clone(), detail));
        }
        errors
    }
}

fn cost_exceeded_message(subject: &str, cost: u64, cost_max: u64) -> String {
    let factor = cost as f64 / cost_max as f64;
    let factor = match () {
        () if factor > 100.0 => "more than 100x".to_owned(),
        () if factor < 1.5 => format!("{factor:.6}x"),
        () => format!("{factor:.1}x"),
    };
    format!(
        "{subject} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

/// Validates the fields of a node's rules without compiling them.
pub(super) fn check_rule_fields(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, rule) in json::list(schema, RULES).iter().enumerate() {
        let path = path.child(RULES).index(index);
        let has_line_breaks = |text: &str| text.contains(['\n', '\r']);
        let (text, message) = (json::text(rule, "rule").trim(), json::text(rule, "message"));
        let error_path = path.child("message");
        if text.is_empty() {
            errors.push(FieldError::required(path.child("rule"), "rule is not specified"));
        } else if !message.is_empty() && message.trim().is_empty() {
            errors.push(FieldError::invalid(error_path, message, "must be non-empty if specified"));
        } else if has_line_breaks(message.trim()) {
            errors.push(FieldError::invalid(error_path, message, "must not contain line breaks"));
        } else if has_line_breaks(text) && message.is_empty() {
            let detail = "message must be specified if rule contains line breaks";
            errors.push(FieldError::required(error_path, detail));
        }
        let expression = json::text(rule, "messageExpression");
        if !expression.is_empty() && expression.trim().is_empty() {
            let detail = "messageExpression must be non-empty if specified";
            errors.push(FieldError::required(path.child("messageExpression"), detail));
        }
        let reason = json::text(rule, "reason");
        if !reason.is_empty() && !REASONS.contains(&reason) {
            errors.push(FieldError::not_supported(path.child("reason"), reason, &REASONS));
        }
        let (field, error_path) = (json::text(rule, "fieldPath"), path.child("fieldPath"));
        let checks = [
            (field.trim().is_empty(), "must be non-empty if specified"),
            (has_line_breaks(field), "must not contain line breaks"),
        ];
        for (_, detail) in checks.into_iter().filter(|(failed, _)| *failed && !field.is_empty()) {
            errors.push(FieldError::invalid(error_path.clone(), field, detail));
        }
    }
    errors
}
