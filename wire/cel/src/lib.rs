//! The Common Expression Language (CEL), as Kubernetes 1.36 uses it in CRDs and admission policies.
//!
//! `Program::compile` parses and type-checks an expression against declared variables, `estimated_cost` returns its
//! worst-case cost, and `evaluate` runs it on borrowed JSON values within a cost budget. The crate does no IO and its
//! work is bounded: any input either compiles or returns an error.

#![forbid(unsafe_code)]

mod bindings;
mod budget;
mod checked_type;
mod checker;
mod cost;
mod declaration;
mod error;
mod escape;
mod estimate;
mod evaluate;
mod functions;
pub mod fuzz;
mod lexer;
pub mod limits;
mod overload;
mod parser;
mod pattern;
mod program;
pub mod re2;
mod schema;
mod syntax;
mod time;
pub mod value;

pub use bindings::Bindings;
pub use budget::CostBudget;
pub use declaration::{CelEnv, Type};
pub use error::{
    CompileError, CompileIssue, EvaluateError, ExpressionError, InvalidExpressionError,
};
pub use escape::is_reserved;
pub use program::Program;
pub use value::Value;
pub use value::authorizer::{Authorizer, AuthorizerAttributes, AuthorizerDecision};

#[cfg(test)]
mod tests;
