//! Reports tests that cannot run on this machine.

pub use kactor_skip::{KernelFeature, is_strict, skip, skip_for_kernel};
