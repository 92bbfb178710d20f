//! Installs mimalloc as the global allocator of the program that links this crate.
//!
//! The allocator's entry points are compiled in the crate that declares it. Unlike the binary's crate, this one is
//! optimized for speed in every profile.
//!
//! mimalloc disables transparent huge pages for the process, because each huge page would add 2 MiB to every container
//! shim; they are enabled again for containers (`shim/execute.rs`).

#![forbid(unsafe_code)]

use std::ffi::c_long;

pub use mimalloc::collect;
use mimalloc::sys::mi_option_purge_delay;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long an empty page stays resident for reuse before it is returned to the kernel.
#[derive(Debug, Clone, Copy)]
pub struct PurgeDelay(c_long);

impl PurgeDelay {
    pub const NONE: Self = Self(0);

    pub fn current() -> Self {
        Self(mimalloc::option_get(mi_option_purge_delay))
    }

    /// Applies to all threads.
    pub fn set(self) {
        mimalloc::option_set(mi_option_purge_delay, self.0);
    }
}
