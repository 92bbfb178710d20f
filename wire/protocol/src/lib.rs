//! Wire types: IDs, addresses, frames, the message table and the codec.
//!
//! This crate defines the messages that actors exchange and that are written to the Raft log. It contains no logic that
//! acts on them. Released structs never change (see README.md): bincode cannot skip unknown fields, so a changed struct
//! must be a new message. Only `codec.rs` uses bincode.

#![forbid(unsafe_code)]

pub mod address;
pub mod certificates;
pub mod cluster;
pub mod codec;
mod error_chain;
pub mod fnv;
pub mod frame;
pub mod fuzz;
pub mod health;
pub mod ids;
pub mod inspection;
pub mod message;
pub mod node;
pub mod node_calls;
pub mod policies;
pub mod raft;
pub mod roles;
pub mod standby;
pub mod store;
pub mod table;
pub mod text_encoding;
pub mod time;
pub mod upgrade;
pub mod v0_2;
pub mod volumes;
pub mod work;

pub use address::{ActorAddress, ActorName, HostId, Incarnation};
pub use error_chain::ErrorChain;
pub use ids::{EnvelopeId, LeaderEpoch, MessageTypeId, ReplicaId, Revision, TraceId, Uid};
pub use message::Message;
pub use time::{Deadline, Timestamp};
