//! Compiles and evaluates the CEL expressions of admission policies.
//!
//! `composition.rs` compiles a policy's expressions and holds the state that they share. Validating a new policy and
//! running it use the same code. Matching requests to policies is done in kactor-api.

mod composition;
mod kind_types;
mod mutating;
pub(crate) mod type_check;
mod validating;

pub use composition::PolicyEvalError;
pub(crate) use composition::{ExpressionRole, PolicyCompiler};
pub use mutating::{CompiledMutatingPolicy, MutationEvalError, PolicyPatch};
pub use validating::{CompiledValidatingPolicy, PolicyDenial, PolicyResult};
