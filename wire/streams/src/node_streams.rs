//! `NodeStreams`: the interface through which the API server and the kubelet API open streams on a pod's node.
//!
//! All channels are bounded, so a slow reader applies backpressure to the container instead of filling a buffer.
//! Dropping one side closes the other: a disconnected client terminates the exec, and an exited container closes the
//! connection. On a node the container runtime driver implements the trait; on a control-plane host, the implementation
//! forwards each stream to the node.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use serde::{Deserialize, Serialize};

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The capacity of each channel, in chunks.
pub const CHANNEL_CHUNKS_MAX: usize = 16;
/// Maximum size of a chunk in a channel. Readers may rely on it.
pub const CHUNK_BYTES_MAX: usize = 32 * 1024;

/// Where a node's kubelet API takes the requests of `kactor image`.
pub const IMAGE_REQUESTS_PATH: &str = "/image-requests";
/// The `Host` header by which a node tells the API server's own request from one that it proxies for a user.
pub const OWN_REQUEST_HOST: &str = "control-plane";

/// A pod, on the node that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodTarget {
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub uid: String,
}

/// One container of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerTarget {
    pub pod: PodTarget,
    pub container: String,
}

/// Which standard streams are connected. With `tty`, stderr is part of stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StdStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// A request to run a command in a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecRequest {
    pub target: ContainerTarget,
    pub command: Vec<String>,
    pub streams: StdStreams,
}

/// A request to attach to the main process of a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachRequest {
    pub target: ContainerTarget,
    pub streams: StdStreams,
}

/// A request for one connection to a port inside a pod's network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortForwardRequest {
    pub target: PodTarget,
    pub port: u16,
}

/// A request to connect from the pod's node to the pod IP, like any other client. The pod's loopback is not reachable
/// this way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialRequest {
    pub target: PodTarget,
    pub address: SocketAddr,
    /// Whether to fall back to port forwarding if the node is too old to support dialing.
    pub may_fall_back: bool,
}

/// A request to read a container's log; mirrors `PodLogOptions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRequest {
    pub target: ContainerTarget,
    pub follow: bool,
    /// Read the log of the container's previous run.
    pub previous: bool,
    /// Prefix each line with its RFC 3339 timestamp and a space.
    pub timestamps: bool,
    pub tail_lines: Option<u64>,
    pub limit_bytes: Option<u64>,
    /// Only return lines from this time on, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    pub lines: LogStreamFilter,
}

/// `PodLogOptions.stream`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum LogStreamFilter {
    #[default]
    All,
    Stdout,
    Stderr,
}

/// The width and height of the client's terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    #[serde(rename = "Width")]
    pub width: u16,
    #[serde(rename = "Height")]
    pub height: u16,
}

/// A chunk of container output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerOutput {
    Stdout(Bytes),
    Stderr(Bytes),
}

/// How an exec or attach ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecOutcome {
    /// The process's exit code. A detached attach also reports 0.
    Exited(i32),
    /// The command could not be started or was lost. Contains the error message.
    Failed(String),
}

/// The client's side of a running exec or attach. Dropping it terminates an exec and detaches an attach.
#[derive(Debug)]
pub struct ContainerStreams {
    /// Dropping the sender closes the process's stdin.
    pub stdin: mpsc::Sender<Bytes>,
    pub resize: mpsc::Sender<TerminalSize>,
    /// Ends when stdout and stderr have ended.
    pub output: mpsc::Receiver<ContainerOutput>,
    /// Sent once, after all output has been sent to `output`.
    pub outcome: oneshot::Receiver<ExecOutcome>,
}

/// The container's side of [`ContainerStreams`].
#[derive(Debug)]
pub struct ContainerSideStreams {
    pub stdin: mpsc::Receiver<Bytes>,
    pub resize: mpsc::Receiver<TerminalSize>,
    pub output: mpsc::Sender<ContainerOutput>,
    pub outcome: oneshot::Sender<ExecOutcome>,
}

impl ContainerStreams {
    pub fn pair() -> (ContainerStreams, ContainerSideStreams) {
        let (stdin, stdin_receiver) = mpsc::channel(CHANNEL_CHUNKS_MAX);
        let (resize, resize_receiver) = mpsc::channel(1);
        let (output_sender, output) = mpsc::channel(CHANNEL_CHUNKS_MAX);
        let (outcome_sender, outcome) = oneshot::channel();
        (
            ContainerStreams { stdin, resize, output, outcome },
            ContainerSideStreams {
                stdin: stdin_receiver,
                resize: resize_receiver,
                output: output_sender,
                outcome: outcome_sender,
            },
        )
    }
}

/// The client's side of one forwarded connection. Dropping the sender half-closes it.
#[derive(Debug)]
pub struct PortConnection {
    pub to_pod: mpsc::Sender<Bytes>,
    /// An error closes the connection, and its message is sent to the client.
    pub from_pod: mpsc::Receiver<Result<Bytes, StreamError>>,
}

/// The pod's side of [`PortConnection`].
#[derive(Debug)]
pub struct PortSideStreams {
    pub from_client: mpsc::Receiver<Bytes>,
    pub to_client: mpsc::Sender<Result<Bytes, StreamError>>,
}

impl PortConnection {
    pub fn pair() -> (PortConnection, PortSideStreams) {
        let (to_pod, from_client) = mpsc::channel(CHANNEL_CHUNKS_MAX);
        let (to_client, from_pod) = mpsc::channel(CHANNEL_CHUNKS_MAX);
        (PortConnection { to_pod, from_pod }, PortSideStreams { from_client, to_client })
    }
}

/// Why a stream could not be opened or failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum StreamError {
    #[error("node {node:?} is unreachable: {reason}")]
    NodeUnreachable { node: String, reason: String },
    #[error("{what} not found: {reason}")]
    NotFound { what: String, reason: String },
    /// The request is valid but cannot be served (400).
    #[error("{0}")]
    BadRequest(String),
    /// Any other failure (500).
    #[error("{0}")]
    Failed(String),
}

/// Opens byte streams to the containers of a node.
pub trait NodeStreams: Send + Sync {
    fn open_exec(
        &self,
        request: ExecRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>>;

    fn open_attach(
        &self,
        request: AttachRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>>;

    fn open_port_forward(
        &self,
        request: PortForwardRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>>;

    fn open_dial(&self, request: DialRequest)
    -> BoxFuture<'_, Result<PortConnection, StreamError>>;

    /// Streams a log. The receiver closes at the end of the log, or with `follow`, when the container exits.
    fn open_logs(
        &self,
        request: LogRequest,
    ) -> BoxFuture<'_, Result<mpsc::Receiver<Result<Bytes, StreamError>>, StreamError>>;

    /// Opens one HTTP/1.1 connection to a node's kubelet API on behalf of the control plane.
    fn open_kubelet(&self, node: String) -> BoxFuture<'_, Result<PortConnection, StreamError>>;
}
