//! Peer connections: QUIC connections between hosts that carry frames, with both ends authenticated by the cluster CA.
//!
//! Each pair of hosts has two connections, one per [`Priority`], so that a snapshot cannot delay a heartbeat. Each
//! connection has one long-lived stream per direction, with coalesced writes. Guarantees:
//!
//! - Frames with the same sender, receiver and priority arrive in order and at most once.
//! - A frame that was never sent is distinguishable from one whose delivery is unknown.
//! - Queues are bounded.
//! - A disconnected host is reported once.
//!
//! Authorization happens in the layer above (`kactor_runtime::remote`): a certificate identifies a host but grants
//! nothing.

#![forbid(unsafe_code)]

mod connection;
mod dial;
mod duplicate_hosts;
mod env_runtime;
mod hello;
mod identity;
mod link_error;
mod manager;
mod peer;
mod priority;
mod rejections;
mod settings;
mod stream_order;

pub use duplicate_hosts::DuplicateHost;
pub use env_runtime::{TransportRuntime, quinn_runtime};
pub use identity::{CertifiedIdentity, Credentials, CredentialsError, IdentityError};
pub use kactor_protocol::message::Priority;
pub use link_error::{LinkError, LinkErrorKind};
pub use manager::{
    ConnectionManager, ConnectionManagerConfig, ConnectionSetupError, PeerHandler, PeerSendError,
    Sighting,
};
pub use peer::PeerConnectionStatus;
pub use rejections::AdmitError;
