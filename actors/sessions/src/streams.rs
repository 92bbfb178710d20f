//! Exec, attach, logs and port-forward to a node over actor messages, as called by the API server.
//!
//! Each stream has its own copy tasks. Bytes to the node wait for flow control credit from the node, and bytes from the
//! node are forwarded before new credit is granted. Either side can end the stream for both: a client that drops its
//! side cancels the stream on the node, and a node that ends the stream (or goes down) ends the client's side. Any
//! control host can reach a node on another host, not only the control host to which the node reports its status.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use futures::{FutureExt, SinkExt, StreamExt};
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::Uid;
use kactor_protocol::node::{
    Channels, LogOptions, OpenStream, OpenStreamError, STREAM_CHUNK_BYTES_MAX, StreamChannel,
    StreamCredit, StreamData, StreamEnd, StreamEnded, StreamId, StreamPurpose, StreamResize,
};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation, Timestamp};
use kactor_runtime::env::Executor;
use kactor_runtime::window::{CHUNKS_MAX, SendWindow, chunk_cost};
use kactor_runtime::{ActorSystem, MessageOrigin, PeerDown, Recipient, RequestSender};
use kactor_streams::node_streams::{
    AttachRequest, BoxFuture, ContainerOutput, ContainerSideStreams, ContainerStreams, DialRequest,
    ExecOutcome, ExecRequest, LogRequest, NodeStreams, PodTarget, PortConnection,
    PortForwardRequest, PortSideStreams, StdStreams, StreamError, TerminalSize,
};
use parking_lot::Mutex;

/// How long a node may take to open a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a silent stream checks whether its client is gone. A dropped receiver does not wake an idle sender.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of concurrent streams on one control host.
pub const STREAMS_LEN_MAX: usize = 1024;

/// Large enough for all messages that nodes may send within their credit. A rejected message would leave a gap in a
/// stream.
pub const STREAMS_MAILBOX_CAPACITY: u32 = (STREAMS_LEN_MAX * (3 * CHUNKS_MAX + 2)) as u32;

/// Handles for sending each type of stream message to one node's `node-streams` actor.
#[derive(Clone)]
pub struct NodeRecipients {
    pub open: RequestSender<OpenStream>,
    pub data: Recipient<StreamData>,
    pub credit: Recipient<StreamCredit>,
    pub resize: Recipient<StreamResize>,
    pub ended: Recipient<StreamEnded>,
}

impl NodeRecipients {
    /// Returns the recipients of a node on another host.
    pub fn remote(system: &ActorSystem, host: &HostId) -> Self {
        let address = ActorAddress {
            host: host.clone(),
            name: ActorName::new("node-streams").expect("the name is a constant"),
            incarnation: Incarnation::default(),
        };
        Self {
            open: system.remote_request_sender(address.clone()),
            data: system.remote_recipient(address.clone()),
            credit: system.remote_recipient(address.clone()),
            resize: system.remote_recipient(address.clone()),
            ended: system.remote_recipient(address),
        }
    }
}

/// A message from the node for one stream.
#[derive(Debug)]
pub(crate) enum InboundStreamMessage {
    Data(StreamChannel, Bytes),
    Ended(StreamEnd),
}

/// The control host's side of one open stream.
pub(crate) struct StreamEntry {
    /// The node's host; `None` for this host.
    host: Option<HostId>,
    pub inbound: tokio::sync::mpsc::Sender<InboundStreamMessage>,
    /// The flow control window for bytes sent to the node.
    pub stdin: SendWindow,
}

/// The open streams and local nodes of this control host. Shared with `StreamsActor`, which delivers incoming messages.
#[derive(Clone)]
pub struct SessionStreams {
    system: ActorSystem,
    table: Arc<Mutex<StreamTable>>,
    /// The recipient of `PeerDown` messages, which is `StreamsActor`.
    peer_down_recipient: Arc<OnceLock<Recipient<PeerDown>>>,
}

#[derive(Default)]
struct StreamTable {
    /// The nodes on this host.
    nodes: BTreeMap<String, NodeRecipients>,
    open: BTreeMap<StreamId, StreamEntry>,
    /// Hosts for which a `PeerDown` will be delivered.
    watched: BTreeSet<HostId>,
}

/// Whether a message from `origin` may refer to a stream to `host`.
fn is_from_stream_host(host: Option<&HostId>, origin: &MessageOrigin) -> bool {
    match origin {
        MessageOrigin::Local(_) => host.is_none(),
        MessageOrigin::Peer { host: peer, .. } => host == Some(peer),
    }
}

impl SessionStreams {
    pub fn new(system: ActorSystem) -> Self {
        Self { system, table: Arc::default(), peer_down_recipient: Arc::default() }
    }

    /// Registers a node on this host.
    pub fn register_local_node(&self, node: &str, recipients: NodeRecipients) {
        self.table().nodes.insert(node.to_owned(), recipients);
    }

    pub(crate) fn system(&self) -> &ActorSystem {
        &self.system
    }

    pub(crate) fn set_peer_down_recipient(&self, recipient: Recipient<PeerDown>) {
        let _ = self.peer_down_recipient.set(recipient); // This fails after an actor restart, which is harmless because the actor keeps its mailbox.
    }

    /// Fails all streams to a host that went down, because their state is unknown.
    pub(crate) fn host_down(&self, host: &HostId, reason: &str) {
        let mut table = self.table();
        table.watched.remove(host);
        table.open.retain(|_, entry| {
            let is_affected = entry.host.as_ref() == Some(host);
            if is_affected {
                let reason = format!("the connection to node {host} was lost: {reason}");
                // If the queue is full, the node has exceeded its flow control window, so the stream is broken either
                // way.
                let _ =
                    entry.inbound.try_send(InboundStreamMessage::Ended(StreamEnd::Failed(reason)));
                entry.stdin.close();
            }
            !is_affected
        });
    }

    /// Returns the recipients of a node, and the node's host if that is not this one.
    fn route_to(&self, node: &str) -> Result<(NodeRecipients, Option<HostId>), String> {
        if let Some(recipients) = self.table().nodes.get(node) {
            return Ok((recipients.clone(), None));
        }
        let host = HostId::new(node).map_err(|it| it.to_string())?;
        if host == *self.system.host() {
            return Err("no node runs on this host, or it is still starting".to_owned());
        }
        let is_watched = self.table().watched.contains(&host);
        if !is_watched && let Some(watcher) = self.peer_down_recipient.get() {
            let watched = self.system.watch_peer(host.clone(), watcher.clone());
            watched.map_err(|it| it.to_string())?;
            self.table().watched.insert(host.clone());
        }
        Ok((NodeRecipients::remote(&self.system, &host), Some(host)))
    }

    fn table(&self) -> parking_lot::MutexGuard<'_, StreamTable> {
        self.table.lock()
    }

    /// Returns the number of open streams and the number of nodes on this host.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let table = self.table();
        (table.open.len(), table.nodes.len())
    }

    /// Delivers a message from a node. A message for a stream that is closed here cancels the node's side.
    pub(crate) fn deliver(
        &self,
        origin: &MessageOrigin,
        stream: StreamId,
        inbound: InboundStreamMessage,
    ) {
        let is_end = matches!(inbound, InboundStreamMessage::Ended(_));
        let mut table = self.table();
        let open =
            table.open.get(&stream).filter(|it| is_from_stream_host(it.host.as_ref(), origin));
        match open.map(|it| it.inbound.try_send(inbound)) {
            Some(Ok(())) => {}
            // A full queue means that the node exceeded its window, so the stream is closed.
            Some(Err(_)) => drop(table.open.remove(&stream)),
            None => {
                drop(table);
                if let (MessageOrigin::Peer { host, .. }, false) = (origin, is_end) {
                    let ended = NodeRecipients::remote(&self.system, host).ended;
                    let end = StreamEnded { stream, end: StreamEnd::Cancelled };
                    self.spawn(ended.tell(end).map(drop));
                }
            }
        }
    }

    pub(crate) fn add_credit(&self, origin: &MessageOrigin, stream: StreamId, bytes: u32) {
        let table = self.table();
        let open =
            table.open.get(&stream).filter(|it| is_from_stream_host(it.host.as_ref(), origin));
        if let Some(entry) = open {
            entry.stdin.grant(bytes);
        }
    }

    /// Opens a stream on the node.
    async fn open(
        &self,
        target: &PodTarget,
        purpose: StreamPurpose,
    ) -> Result<OpenedStream, StreamError> {
        self.open_with_fallback(target, purpose, None).await
    }

    /// Like `open`, but requests `fallback` from a node that is too old to decode `purpose`.
    async fn open_with_fallback(
        &self,
        target: &PodTarget,
        purpose: StreamPurpose,
        fallback: Option<StreamPurpose>,
    ) -> Result<OpenedStream, StreamError> {
        let stream = StreamId(self.system.env().random_u64());
        let (inbound, inbound_rx) = tokio::sync::mpsc::channel(2 * CHUNKS_MAX + 4);
        let stdin = SendWindow::default();
        let unreachable =
            |reason| StreamError::NodeUnreachable { node: target.node.clone(), reason };
        let (recipients, host) = self.route_to(&target.node).map_err(unreachable)?;
        {
            let mut table = self.table();
            if table.open.len() >= STREAMS_LEN_MAX {
                let reason =
                    format!("{STREAMS_LEN_MAX} streams are open on this host; try again later");
                return Err(StreamError::Failed(reason));
            }
            table.open.insert(stream, StreamEntry { host, inbound, stdin: stdin.clone() });
        }
        let opened = OpenedStream { stream, recipients, inbound_rx, stdin, streams: self.clone() };
        let request = OpenStream {
            stream,
            namespace: target.namespace.clone(),
            pod: target.pod.clone(),
            uid: (!target.uid.is_empty()).then(|| Uid::from(target.uid.as_str())),
            purpose,
        };
        let fallback = fallback.map(|purpose| OpenStream { purpose, ..request.clone() });
        let mut reply =
            opened.recipients.open.ask(request, self.system.deadline(OPEN_TIMEOUT)).await;
        if let (Err(Rejection::Malformed { .. }), Some(request)) = (&reply, fallback) {
            reply = opened.recipients.open.ask(request, self.system.deadline(OPEN_TIMEOUT)).await;
        }
        match reply {
            Ok(Ok(())) => Ok(opened),
            Ok(Err(error)) => Err(to_stream_error(target, error)),
            Err(Rejection::NoSuchActor { .. }) => {
                Err(unreachable("its node agent is not running".to_owned()))
            }
            Err(rejection) => Err(unreachable(rejection.to_string())),
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // The task ends with its stream, so its handle is not needed.
        let _ = self.system.env().spawn(Executor::Control, task);
    }
}

fn to_stream_error(target: &PodTarget, error: OpenStreamError) -> StreamError {
    match error {
        OpenStreamError::NoPod { .. } => {
            StreamError::NotFound { what: format!("pod {}", target.pod), reason: error.to_string() }
        }
        // The kubelet's wording, which users search for.
        OpenStreamError::NotStarted { pod, container, reason } => StreamError::BadRequest(format!(
            "container {container:?} in pod {pod:?} is waiting to start: {reason}"
        )),
        OpenStreamError::NoPrevious { pod, container } => StreamError::BadRequest(format!(
            "previous terminated container {container:?} in pod {pod:?} not found"
        )),
        OpenStreamError::NoContainer { .. } => StreamError::BadRequest(error.to_string()),
        OpenStreamError::Failed(_) | OpenStreamError::Overloaded { .. } => {
            StreamError::Failed(error.to_string())
        }
    }
}

/// A stream that is open on both sides. Dropping it closes the node's side.
struct OpenedStream {
    stream: StreamId,
    recipients: NodeRecipients,
    inbound_rx: tokio::sync::mpsc::Receiver<InboundStreamMessage>,
    stdin: SendWindow,
    streams: SessionStreams,
}

impl Drop for OpenedStream {
    fn drop(&mut self) {
        let was_open = self.streams.table().open.remove(&self.stream).is_some();
        self.stdin.close();
        if was_open {
            let ended = self
                .recipients
                .ended
                .tell(StreamEnded { stream: self.stream, end: StreamEnd::Cancelled });
            self.streams.spawn(ended.map(drop));
        }
    }
}

impl OpenedStream {
    /// Returns the next message from the node: `Ended` once, then `None`.
    async fn next(&mut self) -> Option<InboundStreamMessage> {
        let next = self.inbound_rx.recv().await;
        if matches!(next, None | Some(InboundStreamMessage::Ended(_))) {
            // The node's side is already closed, so there is nothing to cancel.
            self.streams.table().open.remove(&self.stream);
        }
        next
    }

    /// Like `next`, but also returns `None` once the client is gone, even if the node sends nothing.
    async fn next_for<T>(&mut self, client: &mpsc::Sender<T>) -> Option<InboundStreamMessage> {
        let env = self.streams.system.env().clone();
        while !client.is_closed() {
            let (next, timer) = (pin!(self.next()), pin!(env.sleep(CLIENT_CHECK_INTERVAL)));
            if let Either::Left((message, _)) = select(next, timer).await {
                return message;
            }
        }
        None
    }

    async fn grant_credit(&self, channel: StreamChannel, bytes: usize) {
        let credit = StreamCredit { stream: self.stream, channel, bytes: chunk_cost(bytes) };
        let _ = self.recipients.credit.tell(credit).await; // If the node is down, the stream fails anyway.
    }

    /// Returns a sender that writes chunks to the node within its window. A final empty chunk closes the channel.
    fn sender(&self) -> StdinSender {
        StdinSender {
            stream: self.stream,
            data: self.recipients.data.clone(),
            window: self.stdin.clone(),
        }
    }
}

struct StdinSender {
    stream: StreamId,
    data: Recipient<StreamData>,
    window: SendWindow,
}

impl StdinSender {
    async fn copy_from(self, mut input: mpsc::Receiver<Bytes>) {
        while let Some(mut bytes) = input.next().await {
            while !bytes.is_empty() {
                let chunk = bytes.split_to(bytes.len().min(STREAM_CHUNK_BYTES_MAX));
                if self.window.acquire(chunk.len()).await.is_err() || !self.send(chunk).await {
                    return;
                }
            }
        }
        self.send(Bytes::new()).await;
    }

    async fn send(&self, data: Bytes) -> bool {
        let data = StreamData { stream: self.stream, channel: StreamChannel::Stdin, data };
        self.data.tell(data).await.is_ok()
    }
}

fn channels(streams: StdStreams) -> Channels {
    Channels {
        stdin: streams.stdin,
        stdout: streams.stdout,
        stderr: streams.stderr,
        tty: streams.tty,
    }
}

impl SessionStreams {
    fn start_connection_copy(&self, opened: OpenedStream) -> PortConnection {
        let (client, PortSideStreams { from_client, to_client }) = PortConnection::pair();
        self.spawn(opened.sender().copy_from(from_client));
        self.spawn(copy_bytes(opened, to_client));
        client
    }

    fn start_container_copy(&self, opened: OpenedStream) -> ContainerStreams {
        let (client, container_side) = ContainerStreams::pair();
        let ContainerSideStreams { stdin, resize, output, outcome } = container_side;
        self.spawn(opened.sender().copy_from(stdin));
        self.spawn(forward_resizes(opened.stream, opened.recipients.resize.clone(), resize));
        self.spawn(copy_output(opened, output, outcome));
        client
    }
}

async fn forward_resizes(
    stream: StreamId,
    recipient: Recipient<StreamResize>,
    mut sizes: mpsc::Receiver<TerminalSize>,
) {
    while let Some(size) = sizes.next().await {
        let resize = StreamResize { stream, columns: size.width, rows: size.height };
        if recipient.tell(resize).await.is_err() {
            return;
        }
    }
}

async fn copy_output(
    mut opened: OpenedStream,
    mut output: mpsc::Sender<ContainerOutput>,
    outcome: oneshot::Sender<ExecOutcome>,
) {
    loop {
        match opened.next_for(&output).await {
            Some(InboundStreamMessage::Data(channel, bytes)) => {
                let length = bytes.len();
                let chunk = match channel {
                    StreamChannel::Stderr => ContainerOutput::Stderr(bytes),
                    _ => ContainerOutput::Stdout(bytes),
                };
                if length > 0 && output.send(chunk).await.is_err() {
                    return;
                }
                opened.grant_credit(channel, length).await;
            }
            Some(InboundStreamMessage::Ended(end)) => {
                drop(output);
                let _ = outcome.send(match end {
                    StreamEnd::Exit(code) => ExecOutcome::Exited(code),
                    StreamEnd::Failed(reason) => ExecOutcome::Failed(reason),
                    StreamEnd::Cancelled => {
                        ExecOutcome::Failed("the node ended the stream".to_owned())
                    }
                });
                return;
            }
            None => {
                let _ = outcome.send(ExecOutcome::Failed(
                    "the stream to the node was closed unexpectedly".to_owned(),
                ));
                return;
            }
        }
    }
}

async fn copy_bytes(
    mut opened: OpenedStream,
    mut sender: mpsc::Sender<Result<Bytes, StreamError>>,
) {
    loop {
        match opened.next_for(&sender).await {
            Some(InboundStreamMessage::Data(channel, bytes)) => {
                let length = bytes.len();
                if length > 0 && sender.send(Ok(bytes)).await.is_err() {
                    return;
                }
                opened.grant_credit(channel, length).await;
            }
            Some(InboundStreamMessage::Ended(StreamEnd::Failed(reason))) => {
                let _ = sender.send(Err(StreamError::Failed(reason))).await;
                return;
            }
            Some(InboundStreamMessage::Ended(_)) | None => return,
        }
    }
}

impl NodeStreams for SessionStreams {
    fn open_exec(
        &self,
        request: ExecRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>> {
        let purpose = StreamPurpose::Exec {
            container: request.target.container.clone(),
            command: request.command.clone(),
            channels: channels(request.streams),
        };
        Box::pin(async move {
            Ok(self.start_container_copy(self.open(&request.target.pod, purpose).await?))
        })
    }

    fn open_attach(
        &self,
        request: AttachRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>> {
        let container = request.target.container.clone();
        let purpose = StreamPurpose::Attach { container, channels: channels(request.streams) };
        Box::pin(async move {
            Ok(self.start_container_copy(self.open(&request.target.pod, purpose).await?))
        })
    }

    fn open_port_forward(
        &self,
        request: PortForwardRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let purpose = StreamPurpose::Connect { port: request.port };
        Box::pin(async move {
            Ok(self.start_connection_copy(self.open(&request.target, purpose).await?))
        })
    }

    fn open_dial(
        &self,
        request: DialRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let DialRequest { target, address, may_fall_back } = request;
        let purpose = StreamPurpose::Dial { address };
        let fallback = may_fall_back.then_some(StreamPurpose::Connect { port: address.port() });
        Box::pin(async move {
            Ok(self
                .start_connection_copy(self.open_with_fallback(&target, purpose, fallback).await?))
        })
    }

    fn open_logs(
        &self,
        request: LogRequest,
    ) -> BoxFuture<'_, Result<mpsc::Receiver<Result<Bytes, StreamError>>, StreamError>> {
        let options = LogOptions {
            follow: request.follow,
            previous: request.previous,
            timestamps: request.timestamps,
            since: request.since_ms.map(Timestamp),
            tail_lines: request.tail_lines,
            limit_bytes: request.limit_bytes,
        };
        let purpose = StreamPurpose::Logs { container: request.target.container.clone(), options };
        Box::pin(async move {
            let opened = self.open(&request.target.pod, purpose).await?;
            let (sender, receiver) =
                mpsc::channel(kactor_streams::node_streams::CHANNEL_CHUNKS_MAX);
            self.spawn(copy_bytes(opened, sender));
            Ok(receiver)
        })
    }

    fn open_kubelet(&self, node: String) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let empty = String::new;
        let target = PodTarget { node, namespace: empty(), pod: empty(), uid: empty() };
        Box::pin(async move {
            Ok(self.start_connection_copy(self.open(&target, StreamPurpose::Kubelet).await?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_messages_only_from_stream_host() {
        let host = |name| HostId::new(name).expect("the host name is valid");
        let (w1, w2) = (host("w1"), host("w2"));
        let from = |host: &HostId| MessageOrigin::Peer { host: host.clone(), actor: None };
        assert!(is_from_stream_host(Some(&w1), &from(&w1)));
        assert!(!is_from_stream_host(Some(&w1), &from(&w2)), "another worker must be rejected");
        assert!(!is_from_stream_host(None, &from(&w2)), "a peer must not refer to a local stream");
        assert!(!is_from_stream_host(Some(&w1), &MessageOrigin::Local(None)));
        assert!(is_from_stream_host(None, &MessageOrigin::Local(None)));
    }
}
