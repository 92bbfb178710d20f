//! Reports tests that cannot run on this machine.

pub use kactor_skip::{KernelFeature, quick_or_all, skip, skip_for_kernel};
