//! Black-box tests of the built binary, architecture tests and benchmarks.
//!
//! `tidy` checks the sources and `cargo metadata`; everything else runs the real binary through `harness`.

pub mod harness;
pub mod tidy;
