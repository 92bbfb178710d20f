//! The accessors for `metadata` from `kactor-model`, and the metadata validation that applies to every kind.

pub use kactor_model::meta::*;

pub mod validate;

#[cfg(test)]
mod tests;
