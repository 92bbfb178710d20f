//! A disk's budget: how much each kind of writer must leave free (`Ladder`), and which volume operations have reserved
//! the rest (`Ledger`).

#![forbid(unsafe_code)]

mod ladder;
mod ledger;
mod refusal;
mod space;

pub use ladder::{EVICTION_BYTES, HOST_FILES_BYTES, Ladder, STORE_BYTES, WARNING_BYTES};
pub use ledger::Ledger;
pub use refusal::SpaceRefusal;
pub use space::{FileSystem, Space, SpaceUnit};
