//! Copies a local volume, to another host or on the same one, with owners, modes, times, extended attributes, symbolic
//! and hard links, special files and holes.
//!
//! ```text
//! reader ──► records ──► bytes, over the network ──► records ──► writer
//!               └──► digest
//! ```
//!
//! Each call does a bounded amount of work, so a copy never holds a thread for long. The volume's content is hostile,
//! and so is a stream from another host: no link is followed, and a name is always a single component.

mod digest;
pub mod mirror;
mod reader;
mod record;
mod session;
mod writer;

pub use session::{Progress, TransferJob};

#[cfg(test)]
mod tests;
