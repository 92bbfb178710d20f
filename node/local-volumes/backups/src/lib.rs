//! The real repositories and pods behind the owner of a host's volumes (`node/local-volumes/owner`), which decides when
//! to back up and what to restore.

#![forbid(unsafe_code)]

pub mod config;
pub mod engine;
pub mod fence;
pub mod freezer;
pub mod pods;
mod repositories;
pub mod service;
