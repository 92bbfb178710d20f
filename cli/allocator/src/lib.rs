//! Installs mimalloc as the global allocator of the program that links this crate.
//!
//! The allocator's entry points are compiled in the crate that declares it. Unlike the binary's crate, this one is
//! optimized for speed in every profile.
//!
//! mimalloc disables transparent huge pages for the process, because each huge page would add 2 MiB to every container
//! shim; they are enabled again for containers (`shim/execute.rs`).

#![forbid(unsafe_code)]

pub use mimalloc::collect;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
