//! Streams into pods (exec, attach, logs, port-forward) and into the kubelet API.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_drivers::session::ExecSession;
use kactor_protocol::node::{OpenStream, OpenStreamError};

/// A connection into a pod.
pub trait Duplex: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}

impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Duplex for T {}

/// Why a connection into a pod failed. The message and its causes are shown to the client.
#[derive(Debug, thiserror::Error)]
pub enum PodDialError {
    #[error("dial tcp {address}")]
    Address { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    EnterNamespace(Box<dyn Error + Send + Sync>),
    #[error("failed to open a socket in the pod")]
    OpenSocket(#[source] io::Error),
    #[error("failed to connect to port {port} inside the pod")]
    Port { port: u16, source: io::Error },
    #[error(
        "dial tcp {address}: the pods of this node are simulated and do not listen on any port"
    )]
    SimulatedAddress { address: SocketAddr },
    #[error("port {port}: the pods of a hollow node are simulated and do not listen on any port")]
    SimulatedPort { port: u16 },
}

/// Connects to ports inside a pod's network namespace.
#[async_trait]
pub trait PodDialer: Send + Sync {
    /// `netns` is `None` for host-network pods.
    async fn connect(
        &self,
        netns: Option<&Path>,
        port: u16,
    ) -> Result<Box<dyn Duplex>, PodDialError>;

    /// Connects to a pod's IP address from the host's network namespace.
    async fn dial(&self, address: SocketAddr) -> Result<Box<dyn Duplex>, PodDialError> {
        Err(PodDialError::SimulatedAddress { address })
    }
}

/// Connects the control plane to this node's kubelet API without dialing the kubelet port, by tunneling through the
/// node's existing control plane connection.
pub trait KubeletConnector: Send + Sync {
    /// Opens one HTTP/1.1 connection, which is authenticated as the control plane.
    fn connect(&self) -> Box<dyn Duplex>;
}

/// The node-side end of an open stream.
pub enum StreamSource {
    Session(ExecSession),
    Connection(Box<dyn Duplex>),
    Log(Box<dyn LogStream>),
}

/// An open container log.
#[async_trait]
pub trait LogStream: Send {
    /// Returns the next chunk, or `None` at the end. A followed log ends when its container exits.
    async fn next(&mut self) -> io::Result<Option<Bytes>>;
}

/// Opens streams into the pods of this node.
#[async_trait]
pub trait PodStreams: Send + Sync {
    /// Opens the stream that `request` describes. A request for the kubelet API is rejected.
    async fn open(&self, request: &OpenStream) -> Result<StreamSource, OpenStreamError>;
}
