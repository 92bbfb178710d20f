//! Exec, attach, port-forward and log streams (`NodeStreams`) on the node itself. The container runtime's streams are
//! copied directly, without passing through the control plane.
//!
//! The channels provide backpressure: a client that does not read blocks the copy, and the full pipe blocks the
//! process. A client that disconnects ends the stream even if the container writes nothing.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{Either, join, select};
use futures::{SinkExt, StreamExt};
use kactor_drivers::session::{ExecSession, WindowSize};
use kactor_interfaces::{Duplex, LogStream, PodStreams, StreamSource};
use kactor_protocol::ids::Uid;
use kactor_protocol::node::{
    Channels, LogOptions, OpenStream, OpenStreamError, StreamId, StreamPurpose,
};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_runtime::env::{Env, Executor};
use kactor_streams::node_streams::{CHANNEL_CHUNKS_MAX, CHUNK_BYTES_MAX};
use kactor_streams::{
    AttachRequest, BoxFuture, ContainerOutput, ContainerSideStreams, ContainerStreams, DialRequest,
    ExecOutcome, ExecRequest, LogRequest, NodeStreams, PodTarget, PortConnection,
    PortForwardRequest, PortSideStreams, StdStreams, StreamError,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

#[derive(Clone)]
pub struct LocalStreams {
    pub env: Env,
    pub streams: Arc<dyn PodStreams>,
}

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

impl LocalStreams {
    async fn open(
        &self,
        pod: &PodTarget,
        purpose: StreamPurpose,
    ) -> Result<StreamSource, StreamError> {
        let request = OpenStream {
            stream: StreamId(0), // Unused, because the stream never leaves this process.
            namespace: pod.namespace.clone(),
            pod: pod.pod.clone(),
            uid: (!pod.uid.is_empty()).then(|| Uid::from(pod.uid.as_str())),
            purpose,
        };
        let opened = self.streams.open(&request).await;
        opened.map_err(|error| match error {
            OpenStreamError::NoPod { .. } => {
                let reason = error.to_string();
                StreamError::NotFound { what: format!("pod {}", pod.pod), reason }
            }
            OpenStreamError::Failed(reason) => StreamError::Failed(reason),
            other => StreamError::BadRequest(other.to_string()),
        })
    }

    async fn open_container_streams(
        &self,
        pod: &PodTarget,
        purpose: StreamPurpose,
    ) -> Result<ContainerStreams, StreamError> {
        match self.open(pod, purpose).await? {
            StreamSource::Session(session) => {
                let (client, container_side) = ContainerStreams::pair();
                self.spawn(copy_session(session, container_side));
                Ok(client)
            }
            _ => Err(StreamError::Failed("the node opened an unexpected stream type".to_owned())),
        }
    }

    async fn open_connection(
        &self,
        pod: &PodTarget,
        purpose: StreamPurpose,
    ) -> Result<PortConnection, StreamError> {
        match self.open(pod, purpose).await? {
            StreamSource::Connection(connection) => {
                let (client, port_side) = PortConnection::pair();
                self.spawn(copy_connection(connection, port_side));
                Ok(client)
            }
            _ => Err(StreamError::Failed("the node opened an unexpected stream type".to_owned())),
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.env.spawn(Executor::Node, task);
    }
}

fn channels(it: StdStreams) -> Channels {
    Channels { stdin: it.stdin, stdout: it.stdout, stderr: it.stderr, tty: it.tty }
}

async fn copy_session(mut session: ExecSession, container_side: ContainerSideStreams) {
    let ContainerSideStreams { stdin, mut resize, output, mut outcome } = container_side;
    let stdout = copy_output(session.stdout.take(), output.clone(), ContainerOutput::Stdout);
    let stderr = copy_output(session.stderr.take(), output, ContainerOutput::Stderr);
    let window = session.window.take();
    let resizes = async move {
        while let Some(size) = resize.next().await {
            if let Some(window) = &window {
                // The process may have exited meanwhile.
                let _ = window.resize(WindowSize { columns: size.width, rows: size.height });
            }
        }
    };
    let inputs = join(copy_input(stdin, session.stdin.take()), resizes);
    let work = async move {
        let finished = Box::pin(async move { join(join(stdout, stderr), session.exit).await.1 });
        match select(finished, Box::pin(inputs)).await {
            Either::Left((exit, _)) => exit,
            Either::Right((_, finished)) => finished.await,
        }
    };
    let exit = {
        let disconnected = outcome.cancellation();
        match select(Box::pin(work), disconnected).await {
            Either::Left((exit, _)) => exit,
            Either::Right(_) => return, // The client disconnected; dropping `work` closes its streams.
        }
    };
    let result = match exit {
        Ok(exit) => ExecOutcome::Exited(exit.code),
        Err(error) => ExecOutcome::Failed(ErrorChain(&error).to_string()),
    };
    let _ = outcome.send(result); // Fails only if the client has just disconnected.
}

async fn copy_output(
    reader: Option<Reader>,
    mut sender: mpsc::Sender<ContainerOutput>,
    as_output: fn(Bytes) -> ContainerOutput,
) {
    let Some(mut reader) = reader else { return };
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    loop {
        match reader.read(&mut buffer).await {
            // A closed terminal returns an error instead of EOF.
            Ok(0) | Err(_) => return,
            Ok(n) => {
                if sender.send(as_output(Bytes::copy_from_slice(&buffer[..n]))).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Dropping the writer at the end sends EOF to the process.
async fn copy_input(mut receiver: mpsc::Receiver<Bytes>, mut sink: Option<Writer>) {
    while let Some(bytes) = receiver.next().await {
        let Some(writer) = &mut sink else { continue };
        if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
            sink = None; // The process closed its stdin. Further input is discarded.
        }
    }
    if let Some(mut writer) = sink {
        let _ = writer.shutdown().await; // The process may have closed it already.
    }
}

async fn copy_connection(connection: Box<dyn Duplex>, port_side: PortSideStreams) {
    let (mut read, write) = tokio::io::split(connection);
    let PortSideStreams { from_client, mut to_client } = port_side;
    let output = async move {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        loop {
            match read.read(&mut buffer).await {
                Ok(0) => return,
                Ok(n) => {
                    if to_client.send(Ok(Bytes::copy_from_slice(&buffer[..n]))).await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    let _ = to_client.send(Err(StreamError::Failed(error.to_string()))).await;
                    return;
                }
            }
        }
    };
    // The stream ends only when the pod closes its side, because a client may half-close and still wait for the
    // response.
    let input = Box::pin(copy_input(from_client, Some(Box::new(write))));
    match select(Box::pin(output), input).await {
        Either::Left(_) => {}
        Either::Right((_, output)) => output.await,
    }
}

async fn copy_log(
    mut log: Box<dyn LogStream>,
    mut sender: mpsc::Sender<Result<Bytes, StreamError>>,
) {
    loop {
        // Detect a disconnected client even if nothing is logged: closing the channel wakes a waiting sender.
        let disconnected = futures::future::poll_fn(|cx| match sender.poll_ready(cx) {
            Poll::Ready(Err(_)) => Poll::Ready(()),
            _ => Poll::Pending,
        });
        let next = match select(log.next(), disconnected).await {
            Either::Left((next, _)) => next,
            Either::Right(_) => return,
        };
        let (item, has_more) = match next {
            Ok(Some(bytes)) => (Ok(bytes), true),
            Ok(None) => return,
            Err(error) => {
                (Err(StreamError::Failed(format!("failed to read the log: {error}"))), false)
            }
        };
        if sender.send(item).await.is_err() || !has_more {
            return;
        }
    }
}

impl NodeStreams for LocalStreams {
    fn open_exec(
        &self,
        request: ExecRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>> {
        let ExecRequest { target, command, streams } = request;
        let container = target.container;
        let purpose = StreamPurpose::Exec { container, command, channels: channels(streams) };
        Box::pin(async move { self.open_container_streams(&target.pod, purpose).await })
    }

    fn open_attach(
        &self,
        request: AttachRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>> {
        let AttachRequest { target, streams } = request;
        let container = target.container;
        let purpose = StreamPurpose::Attach { container, channels: channels(streams) };
        Box::pin(async move { self.open_container_streams(&target.pod, purpose).await })
    }

    fn open_port_forward(
        &self,
        request: PortForwardRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let purpose = StreamPurpose::Connect { port: request.port };
        Box::pin(async move { self.open_connection(&request.target, purpose).await })
    }

    fn open_dial(
        &self,
        request: DialRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let purpose = StreamPurpose::Dial { address: request.address };
        Box::pin(async move { self.open_connection(&request.target, purpose).await })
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
        let purpose = StreamPurpose::Logs { container: request.target.container, options };
        let pod = request.target.pod;
        Box::pin(async move {
            match self.open(&pod, purpose).await? {
                StreamSource::Log(log) => {
                    let (sender, receiver) = mpsc::channel(CHANNEL_CHUNKS_MAX);
                    self.spawn(copy_log(log, sender));
                    Ok(receiver)
                }
                _ => {
                    Err(StreamError::Failed("the node opened an unexpected stream type".to_owned()))
                }
            }
        })
    }

    fn open_kubelet(&self, _: String) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let reason = "the kubelet API cannot open a connection to itself".to_owned();
        Box::pin(async { Err(StreamError::BadRequest(reason)) })
    }
}
