//! The CEL variables that webhook conditions and admission policies see, and their values for a request.
//!
//! Follows Kubernetes' apiserver pkg/admission/plugin/cel.

use std::sync::LazyLock;

use kactor_cel::{Bindings, CelEnv, CompileError, CostBudget, Program, Type};
use kactor_json::Value;

pub use kactor_cel::{Authorizer, AuthorizerAttributes, AuthorizerDecision};

const REQUEST_RESOURCE: &str = "authorizer.requestResource";
/// The cost budget for evaluating `authorizer.requestResource`.
const REQUEST_RESOURCE_COST_MAX: u64 = 10_000;

static DYN: Type = Type::Dyn;
static NULL: Value = Value::Null;
static BASE_DECLARATION: LazyLock<CelEnv> =
    LazyLock::new(|| declare_variables(ParamsVariable::Undeclared));

/// Computes `authorizer.requestResource`, the authorization check for the request's own resource.
static REQUEST_RESOURCE_PROGRAM: LazyLock<Result<Program, CompileError>> = LazyLock::new(|| {
    let text = "authorizer.group(request.resource.group).resource(request.resource.resource)\
        .subresource(has(request.subResource) ? request.subResource : '')\
        .namespace(has(request.namespace) ? request.namespace : '')\
        .name(has(request.name) ? request.name : '')";
    Program::compile(text, &BASE_DECLARATION)
});

/// The inputs of admission expressions. `request` is the AdmissionRequest without its objects.
#[derive(Clone, Copy)]
pub struct AdmissionInput<'a> {
    pub object: Option<&'a Value>,
    pub old_object: Option<&'a Value>,
    pub request: &'a Value,
    /// The parameter object that the policy binding refers to.
    pub params: Option<&'a Value>,
    /// The Namespace of the object.
    pub namespace: Option<&'a Value>,
    pub authorizer: &'a dyn Authorizer,
}

/// Whether the `params` variable is declared, which it is for policies with a `paramKind`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParamsVariable {
    Undeclared,
    Declared,
}

impl ParamsVariable {
    pub(crate) fn for_policy(spec: &Value) -> Self {
        if spec["paramKind"].is_null() { Self::Undeclared } else { Self::Declared }
    }
}

pub(crate) fn declare_variables(params: ParamsVariable) -> CelEnv {
    let check = Type::Opaque("kubernetes.authorization.ResourceCheck");
    declare_variables_without_authorizer(params)
        .variable("authorizer", Type::AUTHORIZER)
        .variable(REQUEST_RESOURCE, check)
}

/// Declares the variables for message expressions, which cannot use `authorizer`.
pub(crate) fn declare_variables_without_authorizer(params: ParamsVariable) -> CelEnv {
    let declaration = ["object", "oldObject", "request", "namespaceObject"]
        .into_iter()
        .fold(CelEnv::new(), |declaration, name| declaration.variable(name, Type::Dyn));
    match params {
        ParamsVariable::Undeclared => declaration,
        ParamsVariable::Declared => declaration.variable("params", Type::Dyn),
    }
}

/// Whether an expression needs `with_request_resource`.
pub(crate) fn uses_request_resource(text: &str) -> bool {
    text.contains("requestResource")
}

pub(crate) fn bindings(input: AdmissionInput<'_>) -> Bindings<'_> {
    Bindings::new()
        .bind("object", input.object.unwrap_or(&NULL), &DYN)
        .bind("oldObject", input.old_object.unwrap_or(&NULL), &DYN)
        .bind("request", input.request, &DYN)
        .bind("params", input.params.unwrap_or(&NULL), &DYN)
        .bind("namespaceObject", input.namespace.unwrap_or(&NULL), &DYN)
        .bind_authorizer("authorizer", input.authorizer)
}

pub(crate) fn with_request_resource(bindings: Bindings<'_>) -> Bindings<'_> {
    let Ok(program) = &*REQUEST_RESOURCE_PROGRAM else { return bindings };
    match program.evaluate(&bindings, &mut CostBudget::new(REQUEST_RESOURCE_COST_MAX)) {
        Ok(check) => bindings.bind_value(REQUEST_RESOURCE, check),
        Err(_) => bindings,
    }
}
