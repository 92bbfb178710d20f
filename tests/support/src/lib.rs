//! Fixtures and checks that the tests of several crates share.

#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

pub mod api;
pub mod hosts;
pub mod stored_file;
