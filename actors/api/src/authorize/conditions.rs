//! An authorizer's `matchConditions`: CEL expressions over `request`, a SubjectAccessReview `spec`, that decide whether
//! it is called.
//!
//! Reference: k8s.io/apiserver pkg/authorization/cel.

use std::sync::LazyLock;

use kactor_cel::limits::OBJECT_COST_MAX;
use kactor_cel::{
    Bindings, CelEnv, CostBudget, ExpressionError, InvalidExpressionError, Program, Type,
};
use kactor_json::Value;

const VARIABLE_NAME: &str = "request";

static REQUEST: LazyLock<Type> = LazyLock::new(|| {
    let object = |name: &str, string_fields: &[&str], other_fields: Vec<(&str, Type)>| {
        let all_fields = string_fields.iter().map(|it| (*it, Type::String)).chain(other_fields);
        let fields = all_fields.map(|(name, field_type)| (name.to_owned(), field_type)).collect();
        Type::Object { name: format!("kubernetes.{name}"), fields }
    };
    let list = |element: Type| Type::List(Box::new(element));
    let values = vec![("values", list(Type::String))];
    let requirement = object("SelectorRequirement", &["key", "operator"], values);
    let selector = |name: &str| {
        object(name, &["rawSelector"], vec![("requirements", list(requirement.clone()))])
    };
    let string_fields =
        ["namespace", "verb", "group", "version", "resource", "subresource", "name"];
    let selectors = vec![
        ("fieldSelector", selector("FieldSelectorAttributes")),
        ("labelSelector", selector("LabelSelectorAttributes")),
    ];
    let other_fields = vec![
        ("groups", list(Type::String)),
        ("extra", Type::Map(Box::new(list(Type::String)))),
        ("resourceAttributes", object("ResourceAttributes", &string_fields, selectors)),
        ("nonResourceAttributes", object("NonResourceAttributes", &["path", "verb"], Vec::new())),
    ];
    object("SubjectAccessReviewSpec", &["user", "uid"], other_fields)
});

#[derive(Default)]
pub(super) struct AuthorizerConditions(Vec<(String, Program)>);

#[derive(Debug, thiserror::Error)]
pub(super) enum ConditionError {
    #[error(transparent)]
    Evaluate(ExpressionError),
    #[error("expression '{expression}' resulted in error: expected a bool, got {actual}")]
    NotBool { expression: String, actual: Value },
}

impl AuthorizerConditions {
    pub fn contains(&self, text: &str) -> bool {
        self.0.iter().any(|it| it.0 == text)
    }

    pub fn add(&mut self, text: &str) -> Result<(), InvalidExpressionError> {
        let program =
            Program::compile(text, &CelEnv::new().variable(VARIABLE_NAME, REQUEST.clone()))?;
        if !matches!(program.result_type().unwrapped(), Type::Bool) {
            return Err(InvalidExpressionError::NotBool);
        }
        self.0.push((text.to_owned(), program));
        Ok(())
    }

    /// Whether all conditions are true. A false condition takes precedence over evaluation errors.
    pub fn are_met(&self, spec: &Value) -> Result<bool, ConditionError> {
        let mut outcome = Ok(true);
        for (text, program) in &self.0 {
            let bindings = Bindings::new().bind(VARIABLE_NAME, spec, &REQUEST);
            let result = program.evaluate(&bindings, &mut CostBudget::new(OBJECT_COST_MAX));
            let error = match result.and_then(|it| it.to_json()) {
                Ok(Value::Bool(true)) => continue,
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(actual) => ConditionError::NotBool { expression: text.clone(), actual },
                Err(source) => {
                    ConditionError::Evaluate(ExpressionError { expression: text.clone(), source })
                }
            };
            outcome = outcome.and(Err(error));
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authorize::access_review::review_spec;
    use crate::authorize::attributes::Attributes;
    use crate::request::{Resource, User};

    #[test]
    fn false_condition_takes_precedence_over_error() {
        let jane = User::authenticated("jane", &["dev"]);
        let pods = Attributes::new(&jane, "list", &Resource::new("", "v1", "pods"));
        let pods = review_spec(&pods.with_label_selector(Some("app=web")));
        let path = review_spec(&Attributes::path(&jane, "get", "/metrics"));
        const ALL_NAMESPACES: &str = "request.resourceAttributes.namespace == ''";
        const BY_APP: &str =
            "request.resourceAttributes.labelSelector.requirements.exists(it, it.key == 'app')";
        for (expressions, spec, expected) in [
            (&[][..], &pods, Some(true)),
            (&["'dev' in request.groups && request.uid == ''", ALL_NAMESPACES], &pods, Some(true)),
            (&[BY_APP, "!has(request.resourceAttributes.fieldSelector)"], &pods, Some(true)),
            (&["request.user == 'joe'", ALL_NAMESPACES], &pods, Some(false)),
            (&["request.nonResourceAttributes.path == '/metrics'"], &path, Some(true)),
            (&["request.?resourceAttributes.?namespace.orValue('-') == '-'"], &path, Some(true)),
            (&["request.user + '.namespace' == 'jane.' + 'namespace'"], &path, Some(true)),
            (&[ALL_NAMESPACES, "true"], &path, None),
            (&[ALL_NAMESPACES, "has(request.resourceAttributes)"], &path, Some(false)),
        ] {
            let mut conditions = AuthorizerConditions::default();
            expressions.iter().for_each(|it| conditions.add(it).unwrap());
            assert_eq!(conditions.are_met(spec).ok(), expected, "{expressions:?}");
        }
    }
}
