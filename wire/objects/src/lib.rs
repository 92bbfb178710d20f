//! The Kubernetes object model: kind registry, defaulting, validation, selectors, quantities and table output.
//!
//! The crate is pure: objects are JSON values, the time and generated values are passed in, and it does no IO. Each
//! kind has a registry entry and strategy functions in `kinds/`, listed in `registry`; the API server runs every kind
//! through the same steps (`writes`). To add a kind, add an entry and its functions. Behavior and messages follow
//! the Kubernetes release in `kactor_model::version`.

#![forbid(unsafe_code)]

pub mod admission;
pub mod admission_cel;
mod annotations;
pub mod custom;
mod descriptor;
pub mod device_selector;
mod disabled_fields;
pub mod fields;
pub mod fuzz;
pub mod human_duration;
pub mod kinds;
pub mod match_conditions;
pub mod meta;
pub mod policy;
mod preparation;
mod printer;
pub mod references;
pub mod registry;
pub mod scale;
pub mod status;
pub mod table;
#[cfg(test)]
mod version_tests;
pub mod writes;

use kactor_model::ip_warnings;

pub use field_error::{FieldError, FieldErrorKind, FieldPath};
pub use kactor_model::{
    Quantity, csi_names, field_error, json, labels, names, quantity, well_known,
};
pub use registry::{Kind, Registry, Scope, Verb, registry};
pub use status::{Status, StatusReason};
