//! kactor-cache under the name that released scheduler plugins use.

pub use kactor_cache::*;
