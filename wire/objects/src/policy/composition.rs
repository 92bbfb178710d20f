//! The environment shared by all expressions of one admission policy: the declared CEL variables, and the policy's
//! `variables` (upstream's "composited variables"), which are evaluated on first use.
//!
//! Follows Kubernetes' apiserver pkg/admission/plugin/cel (compile, composition, activation), including its messages.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use kactor_cel::limits::OBJECT_COST_MAX;
use kactor_cel::{
    Bindings, CelEnv, CostBudget, EvaluateError, ExpressionError, InvalidExpressionError, Program,
    Type, Value as CelValue,
};
use kactor_json::Value;

use crate::admission_cel::{self, AdmissionInput, ParamsVariable};
use crate::json;

#[derive(Debug)]
pub(crate) struct PolicyCompiler {
    params: ParamsVariable,
    /// The CEL environment, which declares the names and types of all variables.
    declaration: CelEnv,
    /// In declaration order. A variable may refer to earlier ones.
    variables: Vec<PolicyVariable>,
    variable_indexes: BTreeMap<String, usize>,
    uses_request_resource: bool,
}

#[derive(Debug)]
struct PolicyVariable {
    name: String,
    expression: PolicyExpression,
}

#[derive(Debug)]
pub(crate) struct PolicyExpression {
    text: String,
    program: Result<Program, InvalidExpressionError>,
    /// The reason why Kubernetes would not compile this expression. Validation rejects such an expression, but one that
    /// is already stored still runs.
    nonstandard_error: Option<InvalidExpressionError>,
    /// The indexes of the variables that the expression refers to.
    referenced_variables: Vec<usize>,
}

/// The purpose of an expression, which determines its result type and the variables it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpressionRole {
    Variable,
    Validation,
    Message,
    Annotation,
    JsonPatch,
    ApplyConfiguration,
}

/// The reason why an expression produced no value.
#[derive(Debug, thiserror::Error)]
pub enum PolicyEvalError {
    #[error("compilation error: {0}")]
    Invalid(#[from] InvalidExpressionError),
    #[error(transparent)]
    Evaluate(#[from] ExpressionError),
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will be run"
    )]
    OutOfBudget,
    #[error("failed messageExpression: {}", Self::OutOfBudget)]
    MessageOutOfBudget,
}

impl PolicyCompiler {
    /// Compiles the variables of a policy's `spec`.
    pub fn new(spec: &Value) -> Self {
        let params = ParamsVariable::for_policy(spec);
        let mut compiler = Self {
            params,
            declaration: declare_variables_object(admission_cel::declare_variables(params)),
            variables: Vec::new(),
            variable_indexes: BTreeMap::new(),
            uses_request_resource: false,
        };
        for variable in json::list(spec, "variables") {
            compiler.add_variable(json::text(variable, "name"), json::text(variable, "expression"));
        }
        compiler
    }

    fn add_variable(&mut self, name: &str, text: &str) {
        let expression = self.compile(text, ExpressionRole::Variable);
        let result_type =
            expression.program.as_ref().map_or(Type::Dyn, |it| it.result_type().clone());
        let declaration = std::mem::take(&mut self.declaration);
        self.declaration = declaration.variable(&variable_path(name), result_type);
        self.variable_indexes.insert(name.to_owned(), self.variables.len());
        self.variables.push(PolicyVariable { name: name.to_owned(), expression });
    }

    /// The compile error of the variable at this index, if any.
    pub fn variable_error(&self, index: usize) -> Option<&InvalidExpressionError> {
        self.variables.get(index).and_then(|it| it.expression.error())
    }

    pub fn compile(&mut self, text: &str, role: ExpressionRole) -> PolicyExpression {
        self.uses_request_resource |= admission_cel::uses_request_resource(text);
        let program = Program::compile(text, &self.declaration_for(role))
            .map_err(InvalidExpressionError::Compile)
            .and_then(|program| match role.accepts(program.result_type()) {
                true => Ok(program),
                false => Err(InvalidExpressionError::WrongType {
                    expected: role.expected_type(),
                    actual: program.result_type().clone(),
                }),
            });
        let nonstandard = program.as_ref().ok().and_then(|it| it.check_compatibility().err());
        let nonstandard = nonstandard.cloned().map(InvalidExpressionError::Compile);
        PolicyExpression {
            text: text.to_owned(),
            program,
            nonstandard_error: nonstandard,
            referenced_variables: self.find_referenced_variables(text),
        }
    }

    fn declaration_for(&self, role: ExpressionRole) -> Cow<'_, CelEnv> {
        match role {
            ExpressionRole::Variable | ExpressionRole::Validation | ExpressionRole::Annotation => {
                Cow::Borrowed(&self.declaration)
            }
            ExpressionRole::JsonPatch | ExpressionRole::ApplyConfiguration => Cow::Owned(
                self.declaration.clone().message_type("Object").message_type("JSONPatch"),
            ),
            ExpressionRole::Message => {
                let mut declaration = declare_variables_object(
                    admission_cel::declare_variables_without_authorizer(self.params),
                );
                for PolicyVariable { name, expression } in &self.variables {
                    let result_type =
                        expression.program.as_ref().map(|it| it.result_type().clone());
                    declaration = declaration
                        .variable(&variable_path(name), result_type.unwrap_or(Type::Dyn));
                }
                Cow::Owned(declaration)
            }
        }
    }

    fn find_referenced_variables(&self, text: &str) -> Vec<usize> {
        let index_of = |rest: &str| {
            let name = rest.trim_start().strip_prefix('.')?.trim_start();
            let end = name.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
            self.variable_indexes.get(&name[..end.unwrap_or(name.len())]).copied()
        };
        let indexes: BTreeSet<usize> =
            text.split("variables").skip(1).filter_map(index_of).collect();
        indexes.into_iter().collect()
    }

    /// The given variables and their transitive dependencies that are not yet evaluated, in declaration order.
    fn unevaluated_variables(
        &self,
        needed: &[usize],
        evaluated: &BTreeSet<usize>,
    ) -> BTreeSet<usize> {
        let mut unevaluated_variables = BTreeSet::new();
        let mut pending = needed.to_vec();
        while let Some(index) = pending.pop() {
            if !evaluated.contains(&index) && unevaluated_variables.insert(index) {
                pending.extend(&self.variables[index].expression.referenced_variables);
            }
        }
        unevaluated_variables
    }
}

impl PolicyExpression {
    pub fn error(&self) -> Option<&InvalidExpressionError> {
        self.program.as_ref().err().or(self.nonstandard_error.as_ref())
    }

    pub fn text(&self) -> &str {
        &self.text
    }
}

impl ExpressionRole {
    /// `Object{…}` and `JSONPatch{…}` are typed as `dyn` here.
    fn accepts(self, result_type: &Type) -> bool {
        match (self, result_type) {
            (Self::Variable, _)
            | (Self::Validation, Type::Bool)
            | (Self::Message, Type::String)
            | (Self::Annotation, Type::String | Type::Null)
            | (Self::ApplyConfiguration, Type::Dyn) => true,
            (Self::JsonPatch, Type::List(inner)) => **inner == Type::Dyn,
            _ => false,
        }
    }

    fn expected_type(self) -> &'static str {
        match self {
            Self::Variable => "any",
            Self::Validation => "bool",
            Self::Message => "string",
            Self::Annotation => "one of [string null_type]",
            Self::JsonPatch => "list(JSONPatch)",
            Self::ApplyConfiguration => "Object",
        }
    }
}

/// Declares `variables` as an object without fields. Each variable is declared by its full path, so any other field is
/// undefined.
pub(super) fn declare_variables_object(declaration: CelEnv) -> CelEnv {
    let (name, fields) = ("kubernetes.variables".to_owned(), BTreeMap::new());
    declaration.variable("variables", Type::Object { name, fields })
}

pub(super) fn variable_path(name: &str) -> String {
    format!("variables.{name}")
}

/// The evaluation of a policy's expressions for one request.
pub(super) struct PolicyEvaluator<'a> {
    compiler: &'a PolicyCompiler,
    bindings: Bindings<'a>,
    /// The variables that have been evaluated.
    evaluated: BTreeSet<usize>,
    budget: CostBudget,
}

impl<'a> PolicyEvaluator<'a> {
    pub fn new(compiler: &'a PolicyCompiler, input: AdmissionInput<'a>) -> Self {
        let mut bindings = admission_cel::bindings(input);
        if compiler.uses_request_resource {
            bindings = admission_cel::with_request_resource(bindings);
        }
        let budget = CostBudget::new(OBJECT_COST_MAX);
        Self { compiler, bindings, evaluated: BTreeSet::new(), budget }
    }

    /// Resets the cost budget for the following expressions.
    pub fn reset_budget(&mut self) {
        self.budget = CostBudget::new(OBJECT_COST_MAX);
    }

    pub fn evaluate(
        &mut self,
        expression: &'a PolicyExpression,
    ) -> Result<CelValue<'a>, PolicyEvalError> {
        let program = expression.program.as_ref().map_err(Clone::clone)?;
        self.evaluate_variables(&expression.referenced_variables)?;
        program.evaluate(&self.bindings, &mut self.budget).map_err(|error| match error {
            EvaluateError::BudgetExhausted => PolicyEvalError::OutOfBudget,
            source => ExpressionError { expression: expression.text.clone(), source }.into(),
        })
    }

    /// A variable that fails causes an error only in the expressions that read it.
    fn evaluate_variables(&mut self, needed: &[usize]) -> Result<(), PolicyEvalError> {
        let compiler = self.compiler;
        for index in compiler.unevaluated_variables(needed, &self.evaluated) {
            let PolicyVariable { name, expression } = &compiler.variables[index];
            let result = match &expression.program {
                Err(error) => Err(format!("fails to compile: {error}")),
                Ok(program) => match program.evaluate(&self.bindings, &mut self.budget) {
                    Ok(value) if value.is_bounded() => Ok(value),
                    Ok(_) => Err("fails to evaluate: the value is too large".to_owned()),
                    Err(EvaluateError::BudgetExhausted) => {
                        return Err(PolicyEvalError::OutOfBudget);
                    }
                    Err(error) => Err(format!("fails to evaluate: {error}")),
                },
            };
            let bindings = std::mem::take(&mut self.bindings);
            self.bindings = match result {
                Ok(value) => bindings.bind_value(&variable_path(name), value),
                Err(error) => bindings.bind_failure(
                    &variable_path(name),
                    &format!("composited variable {name:?} {error}"),
                ),
            };
            self.evaluated.insert(index);
        }
        Ok(())
    }
}
