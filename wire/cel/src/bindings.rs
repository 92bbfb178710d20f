//! The values of a CEL expression's variables for one evaluation.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::declaration::Type;
use crate::value::Value;
use crate::value::authorizer::{Authorizer, AuthorizerCheck};

/// Variable bindings. The JSON values are borrowed, not copied.
#[derive(Debug, Clone, Default)]
pub struct Bindings<'a> {
    variables: BTreeMap<String, BoundValue<'a>>,
}

#[derive(Debug, Clone)]
pub(crate) enum BoundValue<'a> {
    Json(&'a kactor_json::Value, &'a Type),
    Computed(Value<'a>),
    Failed(String),
}

impl<'a> Bindings<'a> {
    pub fn new() -> Self {
        Self::default()
    }

    /// Binds a JSON value. Leave a variable unbound if it has no value; expressions that read it then fail.
    #[must_use]
    pub fn bind(mut self, name: &str, value: &'a kactor_json::Value, ty: &'a Type) -> Self {
        self.variables.insert(name.to_owned(), BoundValue::Json(value, ty));
        self
    }

    /// Binds the result of another expression, such as `variables.replicas`.
    #[must_use]
    pub fn bind_value(mut self, name: &str, value: Value<'a>) -> Self {
        self.variables.insert(name.to_owned(), BoundValue::Computed(value));
        self
    }

    /// Binds a variable that failed to evaluate. Expressions that read it fail with this error.
    #[must_use]
    pub fn bind_failure(mut self, name: &str, error: &str) -> Self {
        self.variables.insert(name.to_owned(), BoundValue::Failed(error.to_owned()));
        self
    }

    /// Binds the authorizer that performs the checks on a variable of type `Type::AUTHORIZER`.
    #[must_use]
    pub fn bind_authorizer(self, name: &str, authorizer: &'a dyn Authorizer) -> Self {
        let check = AuthorizerCheck::new(authorizer);
        self.bind_value(name, Value::AuthorizerCheck(Arc::new(check)))
    }

    pub(crate) fn find(&self, name: &str) -> Option<&BoundValue<'a>> {
        self.variables.get(name)
    }
}
