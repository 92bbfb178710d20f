//! Serves a log or a watch over WebSocket: one message per chunk or event, then a close frame.
//!
//! As in k8s.io/apiserver wsstream's reader, a log starts with an empty message to show that the stream is open.

use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use futures::io::{AsyncRead, AsyncWrite};
use futures::stream::BoxStream;

use super::{BufferedSocket, PumpProgress, ServeError, Sleep};
use crate::node_streams::BoxFuture;
use crate::remote_command::{ChannelEncoding, StreamSessionError};
use crate::websocket::{WebSocket, WebSocketMessage, WebSocketMessageKind};

/// Serves until the log ends or the client disconnects.
pub async fn serve_log<IO>(
    io: IO,
    encoding: ChannelEncoding,
    log: BoxStream<'static, Bytes>,
    sleep: Sleep<'_>,
) -> Result<(), ServeError>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let log = futures::stream::iter([Bytes::new()]).chain(log);
    let (kind, messages) = match encoding {
        ChannelEncoding::Binary => (WebSocketMessageKind::Binary, log.boxed()),
        ChannelEncoding::Base64 => {
            (WebSocketMessageKind::Text, log.map(|it| STANDARD.encode(it).into()).boxed())
        }
    };
    serve_messages(io, kind, messages, None, sleep).await
}

/// Sends each item as one message until the stream ends, the client disconnects, or the client reads nothing for
/// `stall_timeout`.
pub async fn serve_messages<IO>(
    io: IO,
    kind: WebSocketMessageKind,
    messages: BoxStream<'static, Bytes>,
    stall_timeout: Option<Duration>,
    sleep: Sleep<'_>,
) -> Result<(), ServeError>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let (conn, socket) = (BufferedSocket::new(io), WebSocket::new());
    let mut pump = MessagePump {
        conn,
        socket,
        kind,
        messages,
        sending: None,
        stall_timer: None,
        ended: false,
        disconnected: false,
    };
    std::future::poll_fn(|cx| {
        let served = pump.poll(cx);
        let is_blocked = served.is_pending() && !pump.conn.is_flushed();
        if let Some(timeout) = stall_timeout.filter(|_| is_blocked)
            && pump.stall_timer.get_or_insert_with(|| sleep(timeout)).as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(ServeError::Stalled));
        }
        served
    })
    .await?;
    if pump.ended {
        pump.conn.close(sleep).await;
    }
    Ok(())
}

struct MessagePump<IO> {
    conn: BufferedSocket<IO>,
    socket: WebSocket,
    kind: WebSocketMessageKind,
    messages: BoxStream<'static, Bytes>,
    /// The message in flight. It is held until it has been sent, because its producer may release a memory budget when
    /// it is dropped.
    sending: Option<Bytes>,
    /// A timer that starts when the socket first blocks on the message in flight.
    stall_timer: Option<BoxFuture<'static, ()>>,
    /// All messages have been written to the socket.
    ended: bool,
    disconnected: bool,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> MessagePump<IO> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServeError>> {
        loop {
            let socket = &mut self.socket;
            let written = self.conn.write(cx, || socket.take_output())?;
            let is_sent = self.conn.is_flushed() && self.socket.output_len() == 0;
            if self.disconnected || (self.ended && is_sent) {
                return Poll::Ready(Ok(()));
            }
            let steps = [written, self.poll_input(cx)?, self.poll_output(cx)];
            if steps.iter().all(|it| *it == PumpProgress::Idle) {
                return Poll::Pending;
            }
        }
    }

    /// Reads from the client. Everything except a close frame or EOF is ignored.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Result<PumpProgress, ServeError> {
        if self.ended {
            return Ok(PumpProgress::Idle);
        }
        if let Some(n) = self.conn.read(cx)? {
            self.socket.receive(&self.conn.buffer[..n]).map_err(StreamSessionError::from)?;
            while let Some(message) = self.socket.next_message() {
                self.disconnected |= message == WebSocketMessage::Close;
            }
            return Ok(PumpProgress::Made);
        }
        self.disconnected |= self.conn.eof;
        Ok(if self.disconnected { PumpProgress::Made } else { PumpProgress::Idle })
    }

    /// Sends the next message once the client has read the previous ones.
    fn poll_output(&mut self, cx: &mut Context<'_>) -> PumpProgress {
        if self.ended
            || self.disconnected
            || !self.conn.is_flushed()
            || self.socket.output_len() > 0
        {
            return PumpProgress::Idle;
        }
        drop(self.sending.take());
        self.stall_timer = None;
        match self.messages.poll_next_unpin(cx) {
            Poll::Ready(Some(bytes)) => {
                self.socket.send(self.kind, &[&bytes]);
                self.sending = Some(bytes);
            }
            Poll::Ready(None) => {
                self.socket.close(1000);
                self.ended = true;
            }
            Poll::Pending => return PumpProgress::Idle,
        }
        PumpProgress::Made
    }
}

#[cfg(test)]
mod tests {
    use futures::AsyncReadExt;
    use futures::executor::LocalPool;
    use futures::task::LocalSpawnExt;

    use super::*;
    use crate::serve::tests::{pipe, skip_sleep};

    #[test]
    fn sends_log_as_messages_then_close() {
        let close = [0x88_u8, 2, 3, 0xE8];
        for (encoding, expected) in [
            (
                ChannelEncoding::Binary,
                [&[0x82_u8, 0, 0x82, 3][..], &b"up\n"[..], &close[..]].concat(),
            ),
            (
                ChannelEncoding::Base64,
                [&[0x81_u8, 0, 0x81, 4][..], &b"dXAK"[..], &close[..]].concat(),
            ),
        ] {
            let mut pool = LocalPool::new();
            let (mut client, server) = pipe();
            let log = futures::stream::iter([Bytes::from_static(b"up\n")]).boxed();
            let serving = async move {
                serve_log(server, encoding, log, &skip_sleep).await.unwrap();
            };
            pool.spawner().spawn_local(serving).unwrap();
            let mut received = Vec::new();
            pool.run_until(client.read_to_end(&mut received)).unwrap();
            assert_eq!(received, expected);
        }
    }

    #[test]
    fn client_disconnect_ends_followed_log() {
        let mut pool = LocalPool::new();
        let (client, server) = pipe();
        drop(client);
        let log = futures::stream::pending().boxed();
        let result = pool.run_until(serve_log(server, ChannelEncoding::Binary, log, &skip_sleep));
        assert!(result.is_ok() || matches!(result, Err(ServeError::Io(_))));
    }
}
