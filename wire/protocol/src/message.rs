//! The `Message` trait and message descriptors (the entries of `table.rs`).
//!
//! A descriptor defines the permitted senders and what happens when the receiver's mailbox is full. The transport looks
//! it up by the type ID in the frame header and rejects a message before decoding its body.

use std::fmt;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::address::HostId;
use crate::codec::{CodecError, decode, encode};
use crate::frame::{PROTOCOL_VERSION, Rejection};
use crate::ids::MessageTypeId;
use crate::table;

/// A message that can be sent between hosts. The `messages!` macro in `table.rs` implements it.
pub trait Message: Serialize + DeserializeOwned + Send + fmt::Debug + 'static {
    type Reply: Serialize + DeserializeOwned + Send + fmt::Debug + 'static;
    const DESCRIPTOR: MessageDescriptor;
    const ID: MessageTypeId = Self::DESCRIPTOR.id;
}

/// A peer's role according to the list of hosts in the cluster's store. Its certificate only identifies the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRole {
    /// A member of the Raft group.
    Replica,
    /// A control host, which runs the API server, the controllers and the scheduler.
    Control,
    /// A worker host.
    Worker,
    /// A user or tool that is authorized for inspection.
    Admin,
    /// For a worker: another one that has a standby copy of one of its volumes, or the volume of one of its copies.
    Partner,
}

/// A class of peers that is permitted to send a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermittedSender {
    Replica,
    Control,
    /// A worker, in a message about itself: the sender's address must be on the worker's own host.
    WorkerSelf,
    Admin,
    /// Likewise, only about itself.
    Partner,
}

/// What happens to a message when the mailbox is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverloadPolicy {
    /// A local sender waits; a remote one gets `Overloaded`.
    Wait,
    /// A newer message replaces a queued one, so it needs no extra capacity.
    Coalesce,
    /// The sender gets `Overloaded` immediately.
    Shed,
}

/// Selects which of the two connections between a pair of hosts carries a message. Order is only preserved within one
/// priority, so messages that must stay ordered use the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Small, latency-sensitive messages: Raft, heartbeats and control.
    Latency,
    /// Large transfers: snapshots, node watches, logs and exec.
    Bulk,
}

impl Priority {
    pub const ALL: [Priority; 2] = [Priority::Latency, Priority::Bulk];
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Priority::Latency => "latency",
            Priority::Bulk => "bulk",
        })
    }
}

/// The authenticated other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub host: HostId,
    pub roles: Vec<PeerRole>,
}

/// An entry of the message table.
#[derive(Debug, Clone, Copy)]
pub struct MessageDescriptor {
    pub id: MessageTypeId,
    pub name: &'static str,
    pub senders: &'static [PermittedSender],
    pub overload: OverloadPolicy,
    pub priority: Priority,
    /// Decodes and re-encodes a value. The golden tests and the fuzzer use these to cover the whole table.
    pub reencode_request: fn(&[u8]) -> Result<Bytes, CodecError>,
    pub reencode_reply: fn(&[u8]) -> Result<Bytes, CodecError>,
}

impl MessageDescriptor {
    /// Looks up the descriptor of a message type. The error for an unknown type carries both protocol versions.
    pub fn lookup(
        message: MessageTypeId,
        peer_version: u16,
    ) -> Result<&'static MessageDescriptor, Rejection> {
        table::MESSAGES.iter().find(|it| it.id == message).ok_or(Rejection::Unsupported {
            message,
            theirs: peer_version,
            ours: PROTOCOL_VERSION,
        })
    }

    /// Checks that `peer` may send this message. `claimed_host` is the host on whose behalf it is sent.
    pub fn authorize(&self, peer: &PeerIdentity, claimed_host: &HostId) -> Result<(), Rejection> {
        let permitted = self.senders.iter().any(|sender| match sender {
            PermittedSender::Replica => peer.roles.contains(&PeerRole::Replica),
            PermittedSender::Control => peer.roles.contains(&PeerRole::Control),
            PermittedSender::Admin => peer.roles.contains(&PeerRole::Admin),
            PermittedSender::Partner => {
                peer.roles.contains(&PeerRole::Partner) && peer.host == *claimed_host
            }
            PermittedSender::WorkerSelf => {
                peer.roles.contains(&PeerRole::Worker) && peer.host == *claimed_host
            }
        });
        if permitted {
            return Ok(());
        }
        Err(Rejection::NotPermitted {
            message: self.name.into(),
            permitted: format!("{:?}", self.senders),
        })
    }
}

/// Used only by the table's macro.
pub(crate) fn reencode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Bytes, CodecError> {
    encode(&decode::<T>(bytes)?)
}
