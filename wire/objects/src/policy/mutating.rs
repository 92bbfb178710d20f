//! Evaluates the mutations of a MutatingAdmissionPolicy.
//!
//! kactor-api applies the resulting patches. Each mutation sees the result of the previous ones.

use kactor_cel::EvaluateError;
use kactor_json::Value;

use super::composition::{
    ExpressionRole, PolicyCompiler, PolicyEvalError, PolicyEvaluator, PolicyExpression,
};
use crate::admission_cel::{AdmissionInput, ParamsVariable};
use crate::json;
use crate::match_conditions::{MatchConditions, MatchResult};

#[derive(Debug)]
pub struct CompiledMutatingPolicy {
    compiler: PolicyCompiler,
    conditions: MatchConditions,
    mutations: Vec<Mutation>,
}

#[derive(Debug)]
struct Mutation {
    role: ExpressionRole,
    expression: PolicyExpression,
}

#[derive(Debug, Clone, PartialEq)]
pub enum PolicyPatch {
    /// RFC 6902 JSON Patch operations.
    JsonPatch(Vec<Value>),
    /// An apply configuration, merged into the object as in server-side apply.
    ApplyConfiguration(Value),
}

/// The reason why a mutation produced no patch.
#[derive(Debug, thiserror::Error)]
pub enum MutationEvalError {
    #[error(transparent)]
    Expression(#[from] PolicyEvalError),
    #[error("type mismatch: {0}")]
    NotJson(#[source] EvaluateError),
    #[error("type mismatch: the result is not a JSON patch or an apply configuration")]
    NotAPatch,
}

impl CompiledMutatingPolicy {
    pub fn parse(spec: &Value) -> Self {
        let mut compiler = PolicyCompiler::new(spec);
        let mutations = json::list(spec, "mutations").iter().map(|it| {
            let (role, text) = match json::text(it, "patchType") {
                "JSONPatch" => (ExpressionRole::JsonPatch, json::text(it, "jsonPatch.expression")),
                _ => (
                    ExpressionRole::ApplyConfiguration,
                    json::text(it, "applyConfiguration.expression"),
                ),
            };
            Mutation { role, expression: compiler.compile(text.trim(), role) }
        });
        let mutations = mutations.collect();
        let conditions = MatchConditions::parse(
            json::list(spec, "matchConditions"),
            ParamsVariable::for_policy(spec),
        );
        Self { compiler, conditions, mutations }
    }

    /// Evaluates the policy's match conditions.
    pub fn matches(&self, input: AdmissionInput<'_>) -> MatchResult {
        self.conditions.evaluate(AdmissionInput { namespace: None, ..input })
    }

    pub fn n_mutations(&self) -> usize {
        self.mutations.len()
    }

    /// Evaluates the mutation at this index.
    ///
    /// # Errors
    /// Fails if the expression fails to evaluate or its result has the wrong type.
    pub fn evaluate_mutation(
        &self,
        index: usize,
        input: AdmissionInput<'_>,
    ) -> Result<PolicyPatch, MutationEvalError> {
        let Mutation { role, expression } = &self.mutations[index];
        let mut evaluator = PolicyEvaluator::new(&self.compiler, input);
        let value = evaluator.evaluate(expression)?;
        let value = value.to_json().map_err(MutationEvalError::NotJson)?;
        match (role, value) {
            (ExpressionRole::JsonPatch, Value::Array(operations)) => {
                Ok(PolicyPatch::JsonPatch(operations))
            }
            (ExpressionRole::ApplyConfiguration, value @ Value::Object(_)) => {
                Ok(PolicyPatch::ApplyConfiguration(value))
            }
            _ => Err(MutationEvalError::NotAPatch),
        }
    }
}
