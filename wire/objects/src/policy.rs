//! Admission policies as programs: their expressions, compiled once, and what these say of a request.
//!
//! `composition.rs` holds what all expressions of one policy share, and compiles them; checking a policy that is written and
//! running it are the same code. Which requests a policy is about is kactor-api's business.

mod composition;
mod kind_types;
mod mutating;
pub(crate) mod type_check;
mod validating;

pub(crate) use composition::{Composition, Wanted};
pub use mutating::{Change, Mutating};
pub use validating::{Denial, Judgement, Validating};
