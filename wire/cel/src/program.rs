//! A compiled CEL expression: type-checked, with a cost estimate, and ready to evaluate.

use crate::bindings::Bindings;
use crate::budget::CostBudget;
use crate::checker::{TypeCheckResult, check};
use crate::declaration::{CelEnv, Type};
use crate::error::{CompileError, EvaluateError};
use crate::evaluate::Interpreter;
use crate::parser::parse;
use crate::syntax::AstNode;
use crate::value::Value;

#[derive(Debug)]
pub struct Program {
    root: AstNode,
    result_type: Type,
    estimated_cost: u64,
    compatibility_error: Option<CompileError>,
}

impl Program {
    pub fn compile(source: &str, declaration: &CelEnv) -> Result<Program, CompileError> {
        let mut root = parse(source).map_err(|error| CompileError::new(source, vec![error]))?;
        let TypeCheckResult {
            result_type: result,
            estimated_cost: estimate,
            nonstandard_errors: nonstandard,
        } = check(&mut root, declaration).map_err(|errors| CompileError::new(source, errors))?;
        let nonstandard = (!nonstandard.is_empty()).then(|| CompileError::new(source, nonstandard));
        Ok(Program {
            root,
            result_type: result,
            estimated_cost: estimate,
            compatibility_error: nonstandard,
        })
    }

    /// Checks that Kubernetes would compile the expression too. Validation requires this of new expressions, but
    /// expressions that an earlier kactor release stored still run.
    pub fn check_compatibility(&self) -> Result<(), &CompileError> {
        self.compatibility_error.as_ref().map_or(Ok(()), Err)
    }

    /// The worst-case cost of an evaluation, given the sizes that the declared types allow.
    pub fn estimated_cost(&self) -> u64 {
        self.estimated_cost
    }

    pub fn result_type(&self) -> &Type {
        &self.result_type
    }

    /// Evaluates the expression. Its cost is charged to the budget even if it fails.
    pub fn evaluate<'a>(
        &'a self,
        bindings: &Bindings<'a>,
        budget: &mut CostBudget,
    ) -> Result<Value<'a>, EvaluateError> {
        Interpreter::new(bindings, budget).eval(&self.root)
    }
}
