//! Evaluates a ValidatingAdmissionPolicy: which validations a request fails, and its audit annotations.
//!
//! Follows Kubernetes' apiserver pkg/admission/plugin/policy/validating/validator.go.

use kactor_json::Value;

use super::composition::{
    ExpressionRole, PolicyCompiler, PolicyEvalError, PolicyEvaluator, PolicyExpression,
};
use crate::admission_cel::{AdmissionInput, ParamsVariable};
use crate::json;
use crate::match_conditions::{MatchConditions, MatchResult};
use crate::status::StatusReason;

/// Maximum length of a `messageExpression` result.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

#[derive(Debug)]
pub struct CompiledValidatingPolicy {
    compiler: PolicyCompiler,
    conditions: MatchConditions,
    validations: Vec<PolicyValidation>,
    annotations: Vec<AuditAnnotation>,
    /// `failurePolicy: Ignore`
    ignore_errors: bool,
}

#[derive(Debug)]
struct PolicyValidation {
    expression: PolicyExpression,
    message: String,
    message_expression: Option<PolicyExpression>,
    reason: StatusReason,
}

#[derive(Debug)]
struct AuditAnnotation {
    key: String,
    expression: PolicyExpression,
}

/// The result of evaluating a policy for one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyResult {
    /// The validations that failed. The binding's `validationActions` decide whether they deny the request, warn or are
    /// audited.
    pub denials: Vec<PolicyDenial>,
    /// The keys and values of the audit annotations.
    pub annotations: Vec<(String, String)>,
    /// Errors from audit annotations, which reject the request regardless of the binding's actions.
    pub annotation_errors: Vec<String>,
}

/// A validation that is false or failed to evaluate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyDenial {
    /// The index in the policy's `validations`.
    pub index: usize,
    pub message: String,
    pub reason: StatusReason,
}

impl PolicyDenial {
    fn from_error(index: usize, message: String) -> Self {
        Self { index, message, reason: StatusReason::Invalid }
    }
}

impl CompiledValidatingPolicy {
    pub fn parse(spec: &Value) -> Self {
        let mut compiler = PolicyCompiler::new(spec);
        let validations = json::list(spec, "validations").iter().map(|it| {
            let message_expression = Some(json::text(it, "messageExpression"))
                .filter(|text| !text.is_empty())
                .map(|text| compiler.compile(text, ExpressionRole::Message));
            PolicyValidation {
                expression: compiler
                    .compile(json::text(it, "expression"), ExpressionRole::Validation),
                message: json::text(it, "message").trim().to_owned(),
                message_expression,
                reason: match StatusReason::parse(json::text(it, "reason")) {
                    StatusReason::Unknown => StatusReason::Invalid,
                    reason => reason,
                },
            }
        });
        let validations = validations.collect();
        let annotations = json::list(spec, "auditAnnotations").iter().map(|it| AuditAnnotation {
            key: json::text(it, "key").to_owned(),
            expression: compiler
                .compile(json::text(it, "valueExpression"), ExpressionRole::Annotation),
        });
        let annotations = annotations.collect();
        let conditions = MatchConditions::parse(
            json::list(spec, "matchConditions"),
            ParamsVariable::for_policy(spec),
        );
        let ignore_errors = json::text(spec, "failurePolicy") == "Ignore";
        Self { compiler, conditions, validations, annotations, ignore_errors }
    }

    pub fn evaluate(&self, input: AdmissionInput<'_>) -> PolicyResult {
        match self.conditions.evaluate(AdmissionInput { namespace: None, ..input }) {
            MatchResult::Matched => {}
            MatchResult::NotMatched => return PolicyResult::default(),
            MatchResult::Failed(error) => return self.failure_result(error),
        }
        let mut evaluator = PolicyEvaluator::new(&self.compiler, input);
        let evaluated = self.evaluate_validations(&mut evaluator).and_then(|denials| {
            evaluator.reset_budget();
            self.add_annotations(
                &mut evaluator,
                PolicyResult { denials, ..PolicyResult::default() },
            )
        });
        evaluated.unwrap_or_else(|error| self.failure_result(error.to_string()))
    }

    /// The result if the policy as a whole failed to evaluate.
    fn failure_result(&self, error: String) -> PolicyResult {
        let denials = match self.ignore_errors {
            true => Vec::new(),
            false => vec![PolicyDenial::from_error(0, error)],
        };
        PolicyResult { denials, ..PolicyResult::default() }
    }

    fn evaluate_validations<'a>(
        &'a self,
        evaluator: &mut PolicyEvaluator<'a>,
    ) -> Result<Vec<PolicyDenial>, PolicyEvalError> {
        let mut outcomes = Vec::with_capacity(self.validations.len());
        for validation in &self.validations {
            outcomes.push(match evaluator.evaluate(&validation.expression) {
                Ok(value) => Ok(value.as_bool() == Some(true)),
                Err(PolicyEvalError::OutOfBudget) => return Err(PolicyEvalError::OutOfBudget),
                Err(error) => Err(error),
            });
        }
        let mut denials = Vec::new();
        for (index, (validation, outcome)) in self.validations.iter().zip(outcomes).enumerate() {
            let message_result = match outcome {
                Ok(true) => continue,
                Ok(false) => validation.denial_message(evaluator),
                Err(error) => Err(error),
            };
            match message_result {
                Ok(message) => {
                    denials.push(PolicyDenial { index, message, reason: validation.reason });
                }
                Err(_) if self.ignore_errors => {}
                Err(error) => denials.push(PolicyDenial::from_error(index, error.to_string())),
            }
        }
        Ok(denials)
    }

    /// Adds the audit annotations and their errors.
    fn add_annotations<'a>(
        &'a self,
        evaluator: &mut PolicyEvaluator<'a>,
        mut result: PolicyResult,
    ) -> Result<PolicyResult, PolicyEvalError> {
        for AuditAnnotation { key, expression } in &self.annotations {
            match evaluator.evaluate(expression) {
                Ok(value) => {
                    let text = value.as_str().unwrap_or_default().trim();
                    if !text.is_empty() {
                        result.annotations.push((key.clone(), text.to_owned()));
                    }
                }
                Err(PolicyEvalError::OutOfBudget) => return Err(PolicyEvalError::OutOfBudget),
                Err(_) if self.ignore_errors => {}
                Err(error) => result.annotation_errors.push(error.to_string()),
            }
        }
        Ok(result)
    }
}

impl PolicyValidation {
    /// The first usable message out of `messageExpression`, `message` and the expression's source.
    fn denial_message<'a>(
        &'a self,
        evaluator: &mut PolicyEvaluator<'a>,
    ) -> Result<String, PolicyEvalError> {
        if let Some(expression) = &self.message_expression {
            match evaluator.evaluate(expression) {
                Ok(value) => {
                    let text = value.as_str().unwrap_or_default().trim();
                    let is_usable = text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
                    if is_usable && !text.is_empty() {
                        return Ok(text.to_owned());
                    }
                }
                Err(PolicyEvalError::OutOfBudget) => {
                    return Err(PolicyEvalError::MessageOutOfBudget);
                }
                Err(_) => {}
            }
        }
        Ok(match self.message.as_str() {
            "" => format!("failed expression: {}", self.expression.text().trim()),
            message => message.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::admission_cel::{Authorizer, AuthorizerAttributes, AuthorizerDecision};

    #[derive(Debug)]
    struct DenyAll;

    impl Authorizer for DenyAll {
        fn decide(&self, _: &AuthorizerAttributes) -> AuthorizerDecision {
            AuthorizerDecision::default()
        }
    }

    fn evaluate(spec: &Value) -> PolicyResult {
        let object = json!({"metadata": {"name": "a"}, "spec": {"replicas": 5}});
        let (request, params) = (json!({"operation": "CREATE"}), json!({"max": 3}));
        let namespace = json!({"metadata": {"name": "prod"}});
        CompiledValidatingPolicy::parse(spec).evaluate(AdmissionInput {
            object: Some(&object),
            old_object: None,
            request: &request,
            params: Some(&params),
            namespace: Some(&namespace),
            authorizer: &DenyAll,
        })
    }

    #[test]
    fn variables_compose_and_fail_only_when_read() {
        let spec = |expression: &str| {
            json!({
                "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
                "variables": [
                    {"name": "replicas", "expression": "object.spec.replicas"},
                    {"name": "isLarge", "expression": "variables.replicas > params.max"},
                    {"name": "broken", "expression": "object.spec.missing"},
                ],
                "validations": [{"expression": expression}],
            })
        };
        for (expression, message) in [
            ("!variables.isLarge", "failed expression: !variables.isLarge"),
            ("variables . replicas in [5] || variables.broken", ""),
            ("has(variables.isLarge) && has(variables.replicas)", ""),
            (
                "has(variables.broken)",
                "expression 'has(variables.broken)' resulted in error: composited variable \"broken\" fails to evaluate: no such key: missing",
            ),
            ("namespaceObject.metadata.name == 'prod'", ""),
            (
                "variables.broken == 1",
                "expression 'variables.broken == 1' resulted in error: composited variable \"broken\" fails to evaluate: no such key: missing",
            ),
            (
                "variables.isLarge > 1",
                "compilation error: compilation failed: ERROR: <input>:1:19: found no matching overload for '_>_' applied to '(bool, int)'",
            ),
            ("object.spec", "compilation error: must evaluate to bool but got dyn"),
        ] {
            let denials = evaluate(&spec(expression)).denials;
            let actual = denials.first().map_or("", |it| it.message.lines().next().unwrap_or(""));
            assert_eq!(actual, message, "{expression}");
        }
    }

    #[test]
    fn denial_uses_first_usable_message() {
        for (validation, message, reason) in [
            (json!({}), "failed expression: false", StatusReason::Invalid),
            (json!({"message": " no ", "reason": "Forbidden"}), "no", StatusReason::Forbidden),
            (
                json!({"message": "no", "messageExpression": "'not ' + string(object.spec.replicas)"}),
                "not 5",
                StatusReason::Invalid,
            ),
            (json!({"message": "no", "messageExpression": "'a\\nb'"}), "no", StatusReason::Invalid),
            (
                json!({"message": "no", "messageExpression": "object.spec.missing + ''"}),
                "no",
                StatusReason::Invalid,
            ),
        ] {
            let mut validation = validation;
            validation["expression"] = json!(" false ");
            let denials =
                evaluate(&json!({"validations": [{"expression": "true"}, validation]})).denials;
            assert_eq!(denials, [PolicyDenial { index: 1, message: message.to_owned(), reason }]);
        }
    }

    #[test]
    fn errors_deny_unless_failure_policy_is_ignore() {
        let condition = |text: &str| json!([{"name": "c", "expression": text}]);
        let broken = "object.spec.missing == 1";
        for (spec, errors_with_fail, errors_with_ignore) in [
            (json!({"validations": [{"expression": broken}, {"expression": "false"}]}), 2, 1),
            (
                json!({"matchConditions": condition(broken), "validations": [{"expression": "false"}]}),
                1,
                0,
            ),
            (
                json!({"matchConditions": condition("false"), "validations": [{"expression": "false"}]}),
                0,
                0,
            ),
            (
                json!({"auditAnnotations": [{"key": "k", "valueExpression": "string(object.spec.missing)"}]}),
                1,
                0,
            ),
        ] {
            let mut spec = spec;
            for (policy, n_expected) in [("Fail", errors_with_fail), ("Ignore", errors_with_ignore)]
            {
                spec["failurePolicy"] = json!(policy);
                let PolicyResult { denials, annotation_errors, .. } = evaluate(&spec);
                assert_eq!(denials.len() + annotation_errors.len(), n_expected, "{spec}");
            }
        }
        let annotations = json!([
            {"key": "replicas", "valueExpression": "string(object.spec.replicas)"},
            {"key": "nothing", "valueExpression": "null"},
        ]);
        let recorded = evaluate(&json!({"auditAnnotations": annotations})).annotations;
        assert_eq!(recorded, [("replicas".to_owned(), "5".to_owned())]);
    }
}
