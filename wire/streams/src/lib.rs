//! Container streams over upgraded HTTP connections: exec, attach, port-forward and logs.
//!
//! After the upgrade, Kubernetes clients use SPDY/3.1 or WebSocket. Both are implemented as sans-IO state machines:
//! bytes in, events and bytes out. `serve` is the thin loop that moves data between a socket and the node; it uses the
//! `futures` IO traits so that the API server and the kubelet API can share it. The node side is the [`NodeStreams`]
//! trait. References: SPDY draft 3.1, RFC 6455, KEP-4006 (WebSockets).
//!
//! Invariant: a peer cannot make a decoder panic or a buffer grow beyond the `*_MAX` constants.

#![forbid(unsafe_code)]

pub mod accept;
pub mod fuzz;
pub mod handshake;
pub mod node_streams;
pub mod port_forward;
pub mod query;
pub mod remote_command;
pub mod serve;
pub mod spdy;
pub mod websocket;
pub mod zpages;

pub use node_streams::{
    AttachRequest, BoxFuture, ContainerOutput, ContainerSideStreams, ContainerStreams,
    ContainerTarget, DialRequest, ExecOutcome, ExecRequest, LogRequest, LogStreamFilter,
    NodeStreams, PodTarget, PortConnection, PortForwardRequest, PortSideStreams, StdStreams,
    StreamError, TerminalSize,
};
