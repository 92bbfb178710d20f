//! `matchConditions`: CEL expressions that a request must satisfy for a webhook to be called or a policy to apply.
//!
//! Follows Kubernetes' apiserver pkg/admission/plugin/webhook/matchconditions.

use kactor_cel::{
    Bindings, CelEnv, CostBudget, ExpressionError, InvalidExpressionError, Program, Type,
};
use kactor_json::Value;

use crate::admission_cel::{self, AdmissionInput, ParamsVariable};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const CONDITIONS_MAX: usize = 64;
/// The CEL cost budget for all conditions of one webhook in one request.
const COST_MAX: u64 = 2_500_000;

/// The compiled conditions of one webhook or policy.
#[derive(Debug, Default)]
pub struct MatchConditions {
    conditions: Vec<MatchCondition>,
}

#[derive(Debug)]
struct MatchCondition {
    text: String,
    program: Result<Program, InvalidExpressionError>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MatchResult {
    Matched,
    /// At least one condition is false, regardless of the others.
    NotMatched,
    /// No condition is false, but some failed to evaluate.
    Failed(String),
}

#[derive(Debug, thiserror::Error)]
enum ConditionError {
    #[error("compilation error: {0}")]
    Invalid(#[from] InvalidExpressionError),
    #[error(transparent)]
    Evaluate(#[from] ExpressionError),
    #[error("expression '{expression}' resulted in error: the result is not a bool")]
    NotBool { expression: String },
}

impl MatchConditions {
    pub fn parse(conditions: &[Value], params: ParamsVariable) -> Self {
        if conditions.is_empty() {
            return Self::default();
        }
        let cel_env = admission_cel::declare_variables(params);
        let parse = |it: &Value| {
            let text = json::text(it, "expression").trim().to_owned();
            MatchCondition { program: compile(&text, &cel_env), text }
        };
        Self { conditions: conditions.iter().map(parse).collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub fn evaluate(&self, input: AdmissionInput<'_>) -> MatchResult {
        if self.conditions.is_empty() {
            return MatchResult::Matched;
        }
        let mut budget = CostBudget::new(COST_MAX);
        let mut bindings = admission_cel::bindings(input);
        if self.conditions.iter().any(|it| admission_cel::uses_request_resource(&it.text)) {
            bindings = admission_cel::with_request_resource(bindings);
        }
        let mut failures = Vec::new();
        for condition in &self.conditions {
            match condition.evaluate(&bindings, &mut budget) {
                Ok(true) => {}
                Ok(false) => return MatchResult::NotMatched,
                Err(error) => failures.push(error.to_string()),
            }
        }
        match failures.as_slice() {
            [] => MatchResult::Matched,
            [failure] => MatchResult::Failed(failure.clone()),
            failures_list => MatchResult::Failed(format!("[{}]", failures_list.join(", "))),
        }
    }
}

impl MatchCondition {
    fn evaluate<'a>(
        &'a self,
        bindings: &Bindings<'a>,
        budget: &mut CostBudget,
    ) -> Result<bool, ConditionError> {
        let program = self.program.as_ref().map_err(Clone::clone)?;
        let value = program
            .evaluate(bindings, budget)
            .map_err(|source| ExpressionError { expression: self.text.clone(), source })?;
        value.as_bool().ok_or_else(|| ConditionError::NotBool { expression: self.text.clone() })
    }
}

fn compile(text: &str, cel_env: &CelEnv) -> Result<Program, InvalidExpressionError> {
    let program = Program::compile(text, cel_env)?;
    match program.result_type().unwrapped() {
        Type::Bool | Type::Dyn => Ok(program),
        _ => Err(InvalidExpressionError::NotBool),
    }
}

/// Validates a list of conditions.
pub fn validate(conditions: &[Value], params: ParamsVariable, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let cel_env = admission_cel::declare_variables(params);
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path.clone(), conditions.len(), CONDITIONS_MAX));
        return errors;
    }
    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        let text = json::text(condition, "expression").trim();
        let expression_path = path.child("expression");
        match text {
            "" => errors.push(FieldError::required(expression_path, "")),
            text => {
                // `check_compatibility` rejects expressions that kactor can compile but Kubernetes cannot.
                let checked = compile(text, &cel_env)
                    .and_then(|it| Ok(it.check_compatibility().map_err(Clone::clone)?));
                if let Err(error) = checked {
                    errors.push(FieldError::invalid(expression_path, text, error.to_string()));
                }
            }
        }
        let (name, name_path) = (json::text(condition, "name"), path.child("name"));
        if name.is_empty() {
            errors.push(FieldError::required(name_path, ""));
            continue;
        }
        errors.extend(FieldError::each_invalid(&name_path, name, names::qualified_name(name)));
        if conditions[..index].iter().any(|it| json::text(it, "name") == name) {
            errors.push(FieldError::duplicate(name_path, name));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::admission_cel::{Authorizer, AuthorizerAttributes, AuthorizerDecision};

    /// Allows only creating pods.
    #[derive(Debug)]
    struct PodCreateAuthorizer;

    impl Authorizer for PodCreateAuthorizer {
        fn decide(&self, attributes: &AuthorizerAttributes) -> AuthorizerDecision {
            let allowed = attributes.resource == "pods" && attributes.verb == "create";
            AuthorizerDecision { allowed, ..AuthorizerDecision::default() }
        }
    }

    #[test]
    fn false_condition_takes_precedence_over_errors() {
        let object = json!({"metadata": {"name": "a"}});
        let request = json!({"resource": {"group": "", "version": "v1", "resource": "pods"}});
        for (expressions, expected) in [
            (vec![], "Matched"),
            (vec!["object.metadata.name == 'a'", "oldObject == null"], "Matched"),
            (vec!["object.spec.x", "request.resource.resource == 'nodes'"], "NotMatched"),
            (vec!["object.spec.x"], "Failed"),
            (vec!["authorizer.requestResource.check('create').allowed()"], "Matched"),
            (vec!["authorizer.requestResource.check('delete').allowed()"], "NotMatched"),
        ] {
            let conditions: Vec<Value> =
                expressions.iter().map(|it| json!({"expression": it})).collect();
            let input = AdmissionInput {
                object: Some(&object),
                old_object: None,
                request: &request,
                params: None,
                namespace: None,
                authorizer: &PodCreateAuthorizer,
            };
            let result = format!(
                "{:?}",
                MatchConditions::parse(&conditions, ParamsVariable::Undeclared).evaluate(input)
            );
            assert!(result.starts_with(expected), "{expressions:?}: {result}");
        }
    }

    #[test]
    fn conditions_need_unique_names_and_bool_results() {
        let condition = |name: &str, text: &str| json!({"name": name, "expression": text});
        let conditions = [condition("a", "true"), condition("a", "1"), condition("", " ")];
        let errors = validate(&conditions, ParamsVariable::Undeclared, &FieldPath::new("c"));
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            errors,
            [
                "c[1].expression: Invalid value: \"1\": must evaluate to bool",
                "c[1].name: Duplicate value: \"a\"",
                "c[2].expression: Required value",
                "c[2].name: Required value",
            ]
        );
    }
}
