//! The owner of a host's local volumes. It does no I/O of its own, so simulations run it unchanged.
//!
//! ```text
//! PV changed, timer --> schedule +
//! mount gate, request -----------+--> an operation --> states: may it run? --> store, ports
//! ```

#![forbid(unsafe_code)]

mod backup;
mod control_plane;
mod gate;
mod jobs;
mod operations;
mod orders;
mod owner;
mod owner_actor;
pub mod ports;
mod reclaim;
mod report;
mod requests;
mod space;
mod standby;
mod states;
mod store;
mod transfers;
mod work_schedule;

pub use self::owner_actor::{VolumeOwner, prepare_stop};

#[cfg(test)]
mod tests;
