//! Messages between a node and its session: the actor on a control-plane host that serves this node.
//!
//! The session is a node's only path to the API: each `CallApi` becomes an API request as `system:node:NAME`, subject
//! to authorization, NodeRestriction and audit. Objects are sent as the JSON that the API would serve. A watch resumes
//! from (restore epoch, revision) and never goes backwards. `kactor down`, an unreachable control host and a leader
//! change all have the same effect on a node: its watches are closed and it subscribes again.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::address::Incarnation;
use crate::ids::{Revision, Uid};
use crate::time::Timestamp;

/// Label on a Node whose agent serves cluster DNS to its pods.
pub const SERVES_DNS_LABEL: &str = "kactor.internal/serves-dns";
/// The provisioner of local PVs, which are backed by directories on nodes. It is also the finalizer that holds such a
/// PV until its node has deleted the data.
pub const LOCAL_PV_PROVISIONER: &str = "kactor.dev/folder";
/// Label on a local PV: the name of the node that holds its directory.
pub const LOCAL_PV_NODE_LABEL: &str = "kactor.dev/node";
/// Annotation on a Node: the path under which the node stores the directories of local PVs.
pub const LOCAL_PV_ROOT_ANNOTATION: &str = "kactor.dev/folders";
/// Annotation on a LoadBalancer Service: the node that announces its IP on the local network.
pub const ANNOUNCED_BY_ANNOTATION: &str = "kactor.dev/announced-by";
/// Annotation on the `kube-dns` Service: the upstream nameservers for names outside the cluster.
pub const NAMESERVERS_ANNOTATION: &str = "kactor.dev/nameservers";
/// Maximum number of changes in one `ObjectsChanged`. Keeps frames small regardless of cluster size.
pub const CHANGES_PER_BATCH_MAX: usize = 64;
/// Maximum number of nodes in one `Heartbeats` message.
pub const NODES_PER_HEARTBEATS_MAX: usize = 16_384;
/// Maximum payload of one `StreamData`.
pub const STREAM_CHUNK_BYTES_MAX: usize = 32 * 1024;
/// The flow-control window: bytes that a sender may have in flight on one channel before it gets more credit.
pub const STREAM_WINDOW_BYTES: u32 = 256 * 1024;

/// Opens a session with this control host, or keeps the current one alive.
///
/// A node sends this about itself to the `sessions` actor on a control host. An overloaded receiver rejects it, and the
/// node tries another host. It is sent periodically: a reply confirms that the session is alive, and the session is
/// closed if the requests stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// Must be the authenticated host's own name.
    pub node: String,
    /// The incarnation of the node process, which increases with every start. A new incarnation closes the session of
    /// the previous one.
    pub incarnation: Incarnation,
}

/// The session is open. Requests go to `session/NODE` on the replying host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOpened {
    /// The incarnation of the session actor. If it has changed, the session has no watches yet.
    pub session: Incarnation,
}

/// Why a control host did not open a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum OpenSessionError {
    #[error(
        "host {host} requested a session for node {node}; a host can only open the session of its own node"
    )]
    OtherNode { host: String, node: String },
    /// Another control host may be available. If none is, an existing session continues.
    #[error("this control host is not serving: {reason}")]
    NotServing { reason: String },
    #[error("this control host has reached its limit of {limit} sessions")]
    Full { limit: u32 },
}

/// The node heartbeats that a control host has received since its last report.
///
/// A control host sends this to the heartbeat actor (named `pulses`) on the leader. The sender batches for one second
/// and resends unacknowledged entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeats {
    /// At most `NODES_PER_HEARTBEATS_MAX` entries.
    pub nodes: Vec<NodeHeartbeat>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHeartbeat {
    pub node: String,
    /// The heartbeat's age on the sender's clock. Clocks of different hosts are never compared.
    pub age_ms: u64,
}

/// The hosts of which a control host has no recent sign of life.
///
/// A follower sends this to the `host-monitor` actor on the leader at every tick, so a lost one is not resent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilentHosts {
    /// At most `NODES_PER_HEARTBEATS_MAX` names.
    pub hosts: Vec<String>,
}

/// Performs one API request as the sending node.
///
/// A node sends this to its own session. If the session is overloaded, the sender waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallApi {
    pub verb: ApiVerb,
    pub target: ApiTarget,
    /// Query parameters, such as `fieldManager`.
    pub options: Vec<(String, String)>,
    /// JSON; empty for reads and plain deletes.
    pub body: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiVerb {
    Get,
    List,
    Create,
    Update,
    /// RFC 7386.
    MergePatch,
    /// Kubernetes' strategic merge patch.
    StrategicPatch,
    Delete,
}

/// The object or collection that a request addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiTarget {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub resource: String,
    pub subresource: Option<String>,
    pub namespace: Option<String>,
    pub name: Option<String>,
}

/// The reply to `CallApi`: an object, or a `Status` if `code` indicates an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiReply {
    /// The HTTP status code.
    pub code: u16,
    /// JSON.
    pub body: Bytes,
}

/// The session got no response from the API. The request may or may not have been executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the API did not respond in time: {reason}")]
pub struct CallApiError {
    pub reason: String,
}

/// The kind of objects that a node watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeWatchKind {
    /// The pods that are bound to this node.
    Pods,
    Services,
    EndpointSlices,
    /// Pod CIDRs and addresses of the other nodes.
    Nodes,
    /// The local PVs of this node.
    Volumes,
    /// The NetworkPolicies that apply to this node's pods, as `policies::PolicyChunk`s.
    Policies,
}

/// A position in a node watch. The node rejects a lower restore epoch, or a lower revision of the same epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct WatchPosition {
    /// The restore epoch, which increases when the cluster is restored from a snapshot.
    pub restore_epoch: u64,
    pub revision: Revision,
}

/// Starts a node watch, from `resume` or with a full list.
///
/// A node sends this to its own session. If the session is overloaded, the sender waits. The reply reports whether the
/// watch resumes; if not, the first `ObjectsChanged` has `BatchKind::Relist`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartNodeWatch {
    pub watch: NodeWatchKind,
    pub resume: Option<WatchPosition>,
}

/// The reply to `StartNodeWatch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartNodeWatchReply {
    /// The watch continues after the requested position.
    Resumed,
    /// All objects are sent again.
    Relist,
    /// The session cannot serve the watch now; the node retries after a delay.
    Unavailable { reason: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchKind {
    /// These changes follow the previous batch.
    Continue,
    /// Starts a full list, which spans this and the following batches up to `Complete`. Objects that are not listed no
    /// longer exist.
    Relist,
    /// Like `Continue`; after this batch the node is synced up to `position`.
    Complete,
}

/// An ordered batch of changes in one node watch.
///
/// A control host sends this to the node agent as an ask: the next batch waits for the reply and an unacknowledged
/// batch is resent, so a full mailbox or a broken connection leaves no gap. A node that has switched to another control
/// host does not reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectsChanged {
    pub watch: NodeWatchKind,
    pub kind: BatchKind,
    pub position: WatchPosition,
    pub changes: Vec<NodeWatchChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeWatchChange {
    pub namespace: String,
    pub name: String,
    pub uid: Uid,
    pub revision: Revision,
    /// The object's JSON, or `None` if it was deleted.
    pub object: Option<Bytes>,
}

/// Reports that the node is alive. It is not stored directly: sessions renew the node Leases in batches.
///
/// A node sends this to its own session. If the session is overloaded, only the newest heartbeat is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub at: Timestamp,
    /// Counts a node's heartbeats since its agent started.
    pub sequence: u64,
}

/// One exec, attach, port-forward or log request between a client and a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StreamId(pub u64);

/// Opens a stream. The reply is sent once the stream is open or has failed to open.
///
/// A control host sends this to the node agent. An overloaded agent rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenStream {
    pub stream: StreamId,
    pub namespace: String,
    pub pod: String,
    pub uid: Option<Uid>,
    pub purpose: StreamPurpose,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamPurpose {
    Exec {
        container: String,
        command: Vec<String>,
        channels: Channels,
    },
    Attach {
        container: String,
        channels: Channels,
    },
    /// One connection to one port of the pod's network namespace.
    Connect {
        port: u16,
    },
    Logs {
        container: String,
        options: LogOptions,
    },
    /// One HTTP/1.1 connection to the node's kubelet API on behalf of the control plane. `namespace` and `pod` are
    /// empty.
    Kubelet,
    /// One connection from the node's network namespace to a pod address. A node that predates this variant rejects the
    /// message as malformed.
    Dial {
        address: std::net::SocketAddr,
    },
}

/// The channels that the client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channels {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// The subset of `PodLogOptions` that the node implements.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogOptions {
    pub follow: bool,
    pub previous: bool,
    pub timestamps: bool,
    pub since: Option<Timestamp>,
    pub tail_lines: Option<u64>,
    pub limit_bytes: Option<u64>,
}

/// Why a stream could not be opened. The API server converts it into a `Status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum OpenStreamError {
    #[error("pod {namespace}/{pod} is not on this node")]
    NoPod { namespace: String, pod: String },
    #[error("container {container} is not valid for pod {pod}")]
    NoContainer { pod: String, container: String },
    #[error("container {container} in pod {pod} is waiting to start: {reason}")]
    NotStarted { pod: String, container: String, reason: String },
    #[error("previous terminated container {container} in pod {pod} not found")]
    NoPrevious { pod: String, container: String },
    #[error("{0}")]
    Failed(String),
    #[error("this node has reached its limit of {limit} streams; close some and try again")]
    Overloaded { limit: u32 },
}

/// A stream channel: 0 stdin, 1 stdout, 2 stderr, as in Kubernetes' WebSocket protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StreamChannel {
    Stdin,
    Stdout,
    Stderr,
}

/// Bytes of a stream, in order, within the window that the receiver granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamData {
    pub stream: StreamId,
    pub channel: StreamChannel,
    /// At most `STREAM_CHUNK_BYTES_MAX` bytes. Empty data closes the channel.
    pub data: Bytes,
}

/// Flow-control credit: the receiver has consumed this many bytes, so the sender may send that many more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamCredit {
    pub stream: StreamId,
    pub channel: StreamChannel,
    pub bytes: u32,
}

/// The client's terminal was resized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamResize {
    pub stream: StreamId,
    pub columns: u16,
    pub rows: u16,
}

/// Closes the stream in both directions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEnded {
    pub stream: StreamId,
    pub end: StreamEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamEnd {
    /// The command's exit code, or 0 for any other stream that ended normally.
    Exit(i32),
    Failed(String),
    /// The client disconnected.
    Cancelled,
}
