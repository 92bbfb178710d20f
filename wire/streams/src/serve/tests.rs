//! Tests of the serve loops over an in-memory pipe, with a hand-written client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use futures::channel::{mpsc, oneshot};
use futures::executor::LocalPool;
use futures::task::LocalSpawnExt;
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt, SinkExt, StreamExt};
use parking_lot::Mutex;

use super::*;
use crate::node_streams::{
    ContainerOutput, ContainerSideStreams, ContainerStreams, ExecOutcome, PortConnection,
    PortSideStreams, StdStreams, StreamError,
};
use crate::port_forward::{PortForward, SpdyTransport};
use crate::remote_command::{ChannelEncoding, CommandProtocolVersion, WebSocketCommand};
use crate::spdy::SpdyFrame;
use crate::websocket::tests::masked_frame;

/// One end of a pipe with a tiny buffer, so that any write may block.
pub(super) struct PipeEnd {
    read: mpsc::Receiver<Vec<u8>>,
    unread: Vec<u8>,
    write: mpsc::Sender<Vec<u8>>,
}

pub(super) fn pipe() -> (PipeEnd, PipeEnd) {
    let (a, from_a) = mpsc::channel(1);
    let (b, from_b) = mpsc::channel(1);
    (
        PipeEnd { read: from_b, unread: Vec::new(), write: a },
        PipeEnd { read: from_a, unread: Vec::new(), write: b },
    )
}

impl AsyncRead for PipeEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.unread.is_empty() {
            match self.read.poll_next_unpin(cx) {
                Poll::Ready(Some(bytes)) => self.unread = bytes,
                Poll::Ready(None) => return Poll::Ready(Ok(0)),
                Poll::Pending => return Poll::Pending,
            }
        }
        let n = self.unread.len().min(out.len());
        out[..n].copy_from_slice(&self.unread[..n]);
        self.unread.drain(..n);
        Poll::Ready(Ok(n))
    }
}

impl AsyncWrite for PipeEnd {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let broken = || io::Error::from(io::ErrorKind::BrokenPipe);
        match self.write.poll_ready(cx) {
            Poll::Ready(Ok(())) => {
                let n = bytes.len().min(1000);
                self.write.start_send(bytes[..n].to_vec()).map_err(|_| broken())?;
                Poll::Ready(Ok(n))
            }
            Poll::Ready(Err(_)) => Poll::Ready(Err(broken())),
            Poll::Pending => Poll::Pending,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write.close_channel();
        Poll::Ready(Ok(()))
    }
}

fn sleep_forever(_: Duration) -> BoxFuture<'static, ()> {
    Box::pin(std::future::pending())
}

pub(super) fn skip_sleep(_: Duration) -> BoxFuture<'static, ()> {
    Box::pin(std::future::ready(()))
}

const ALL_STREAMS: StdStreams = StdStreams { stdin: true, stdout: true, stderr: true, tty: false };

fn websocket_session() -> Box<WebSocketCommand> {
    Box::new(WebSocketCommand::new(
        CommandProtocolVersion::V5,
        ChannelEncoding::Binary,
        ALL_STREAMS,
    ))
}

/// Echoes stdin to stdout in upper case until it closes, then exits with code 7.
async fn echo_uppercase(mut container_side: ContainerSideStreams) {
    while let Some(bytes) = container_side.stdin.next().await {
        let upper = Bytes::from(bytes.to_ascii_uppercase());
        if container_side.output.send(ContainerOutput::Stdout(upper)).await.is_err() {
            return;
        }
    }
    drop(container_side.output);
    let _ = container_side.outcome.send(ExecOutcome::Exited(7));
}

#[test]
fn forwards_stdin_and_sends_all_output_before_exit_code() {
    let mut pool = LocalPool::new();
    let (mut client, server) = pipe();
    let (streams, container_side) = ContainerStreams::pair();
    pool.spawner().spawn_local(echo_uppercase(container_side)).unwrap();
    let served = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&served);
    let serving = async move {
        serve_command(server, websocket_session(), streams, &sleep_forever).await.unwrap();
        flag.store(true, Ordering::Relaxed);
    };
    pool.spawner().spawn_local(serving).unwrap();
    // More than all buffers on the path can hold.
    let n_messages = 64;
    let (mut reader, mut writer) = {
        let (read, write) =
            futures::AsyncReadExt::split(&mut client as &mut (dyn AsyncReadWrite + Unpin));
        (read, write)
    };
    let received = pool.run_until(async {
        let sending = async {
            for _ in 0..n_messages {
                writer
                    .write_all(&masked_frame(true, 2, &[&[0][..], &[b'a'; 20_000]].concat()))
                    .await
                    .unwrap();
            }
            writer.write_all(&masked_frame(true, 2, &[255, 0])).await.unwrap();
        };
        let receiving = async {
            let mut received = Vec::new();
            reader.read_to_end(&mut received).await.unwrap();
            received
        };
        futures::join!(sending, receiving).1
    });
    drop((reader, writer));
    drop(client);
    pool.run_until_stalled();
    assert!(served.load(Ordering::Relaxed));
    assert_eq!(received.iter().filter(|it| **it == b'A').count(), n_messages * 20_000);
    let text = String::from_utf8_lossy(&received);
    let last = text.rfind('A').unwrap();
    assert!(text[last..].contains(r#""message":"7""#), "the exit code comes after all output");
}

#[test]
fn version_5_output_waits_until_after_the_pong() {
    let mut pool = LocalPool::new();
    let (mut client, server) = pipe();
    let (streams, mut container_side) = ContainerStreams::pair();
    container_side.output.try_send(ContainerOutput::Stdout(Bytes::from("early"))).unwrap();
    drop(container_side);
    let timers = Arc::new(Mutex::new(Vec::new()));
    let started_timers = Arc::clone(&timers);
    let sleep = move |_: Duration| -> BoxFuture<'static, ()> {
        let (expire, expired) = oneshot::channel::<()>();
        started_timers.lock().push(expire);
        Box::pin(expired.map(drop))
    };
    let serving = async move {
        serve_command(server, websocket_session(), streams, &sleep).await.unwrap();
    };
    pool.spawner().spawn_local(serving).unwrap();
    let mut buffer = [0; 64];
    let n = pool.run_until(client.read(&mut buffer)).unwrap();
    assert_eq!(buffer[..n], [0x89, 0], "only a ping");

    pool.run_until(client.write_all(&masked_frame(true, 10, &[]))).unwrap();
    pool.run_until_stalled();
    assert!(client.read(&mut buffer).now_or_never().is_none(), "the client is creating streams");

    timers.lock().pop().unwrap().send(()).unwrap();
    let mut received = Vec::new();
    pool.run_until(client.read_to_end(&mut received)).unwrap();
    assert!(String::from_utf8_lossy(&received).contains("early"));
}

#[test]
fn socket_stays_open_after_the_end_while_a_slow_reader_pings() {
    let (mut client, server) = pipe();
    let timers = Mutex::new(Vec::new());
    let sleep = |_: Duration| -> BoxFuture<'static, ()> {
        let (expire, expired) = oneshot::channel::<()>();
        timers.lock().push(expire);
        Box::pin(expired.map(drop))
    };
    let mut closing = Box::pin(BufferedSocket::new(server).close(&sleep));
    for is_pinging in [true, true, false] {
        if is_pinging {
            client.write_all(&masked_frame(true, 9, &[])).now_or_never().unwrap().unwrap();
        }
        assert!(closing.as_mut().now_or_never().is_none());
        timers.lock().pop().unwrap().send(()).unwrap();
        assert_eq!(closing.as_mut().now_or_never().is_none(), is_pinging);
    }
}

trait AsyncReadWrite: AsyncRead + AsyncWrite {}
impl<T: AsyncRead + AsyncWrite> AsyncReadWrite for T {}

#[test]
fn client_disconnect_closes_container_channels() {
    let mut pool = LocalPool::new();
    let (client, server) = pipe();
    let (streams, mut container_side) = ContainerStreams::pair();
    drop(client);
    let result =
        pool.run_until(serve_command(server, websocket_session(), streams, &sleep_forever));
    assert!(result.is_ok() || matches!(result, Err(ServeError::Io(_))));
    assert_eq!(pool.run_until(container_side.stdin.next()), None);
    assert!(container_side.outcome.is_canceled());
}

#[test]
fn times_out_client_that_opens_no_streams() {
    let mut pool = LocalPool::new();
    let (_client, server) = pipe();
    let (streams, _container_side) = ContainerStreams::pair();
    let session =
        Box::new(crate::remote_command::SpdyCommand::new(CommandProtocolVersion::V4, ALL_STREAMS));
    let result = pool.run_until(serve_command(server, session, streams, &skip_sleep));
    assert!(matches!(result, Err(ServeError::NoStreams)));
}

#[test]
fn command_fails_when_node_connection_is_lost() {
    let mut pool = LocalPool::new();
    let (mut client, server) = pipe();
    let (streams, container_side) = ContainerStreams::pair();
    drop(container_side);
    let serving = async move {
        serve_command(server, websocket_session(), streams, &skip_sleep).await.unwrap();
    };
    pool.spawner().spawn_local(serving).unwrap();
    let mut received = Vec::new();
    pool.run_until(client.read_to_end(&mut received)).unwrap();
    assert!(String::from_utf8_lossy(&received).contains("the node's connection was lost"));
}

fn syn_stream_frame(zlib: &mut flate2::Compress, stream: u32, kind: &str, port: &str) -> Vec<u8> {
    let mut plain = 2_u32.to_be_bytes().to_vec();
    for text in ["streamtype", kind, "port", port] {
        plain.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
        plain.extend(text.as_bytes());
    }
    let mut block = Vec::with_capacity(512);
    zlib.compress_vec(&plain, &mut block, flate2::FlushCompress::Sync).unwrap();
    let mut out = BytesMut::new();
    SpdyFrame::SynStream { stream, block: Bytes::from(block), finished: false }.encode(&mut out);
    out.to_vec()
}

#[test]
fn forwards_connections_and_reports_failures() {
    let mut pool = LocalPool::new();
    let spawner = pool.spawner();
    let (mut client, server) = pipe();
    let serving = async move {
        let (accept_sender, mut accepted) = mpsc::channel::<PortSideStreams>(4);
        let echo = async move {
            while let Some(mut pod_side) = accepted.next().await {
                while let Some(bytes) = pod_side.from_client.next().await {
                    pod_side.to_client.send(Ok(bytes)).await.unwrap();
                }
            }
        };
        let connect = move |port: u16| -> BoxFuture<'static, Result<PortConnection, StreamError>> {
            let mut accept_sender = accept_sender.clone();
            Box::pin(async move {
                if port == 81 {
                    return Err(StreamError::Failed("connection refused".to_owned()));
                }
                let (connection, pod_side) = PortConnection::pair();
                accept_sender.send(pod_side).await.unwrap();
                Ok(connection)
            })
        };
        let session = Box::new(PortForward::new(SpdyTransport::Plain));
        futures::join!(echo, async {
            serve_port_forward(server, session, &connect, &skip_sleep).await.unwrap();
            drop(connect);
        });
    };
    spawner.spawn_local(serving).unwrap();
    let mut zlib = flate2::Compress::new(flate2::Compression::default(), true);
    let mut sent = Vec::new();
    for (stream, port) in [(1, "80"), (5, "81")] {
        sent.extend(syn_stream_frame(&mut zlib, stream, "error", port));
        sent.extend(syn_stream_frame(&mut zlib, stream + 2, "data", port));
    }
    let mut data = BytesMut::new();
    SpdyFrame::Data { stream: 3, bytes: Bytes::from("hello"), finished: true }.encode(&mut data);
    sent.extend_from_slice(&data);
    let mut received = Vec::new();
    let mut bytes = BytesMut::new();
    pool.run_until(async {
        client.write_all(&sent).await.unwrap();
        let all_finished = |received: &[SpdyFrame]| {
            received
                .iter()
                .filter(|it| matches!(it, SpdyFrame::Data { finished: true, .. }))
                .count()
                == 4
        };
        while !all_finished(&received) {
            let mut buffer = [0; 4096];
            let n = client.read(&mut buffer).await.unwrap();
            assert_ne!(n, 0, "the server closed early: {received:?}");
            bytes.extend_from_slice(&buffer[..n]);
            while let Some(frame) = SpdyFrame::decode(&mut bytes).unwrap() {
                received.push(frame);
            }
        }
    });
    let has_data = |stream, text: &'static str| {
        received.contains(&SpdyFrame::Data { stream, bytes: Bytes::from(text), finished: false })
    };
    assert!(has_data(3, "hello"));
    assert!(has_data(5, "error forwarding port 81: connection refused"));
}
