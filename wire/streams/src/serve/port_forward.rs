//! Serves one port-forward session, opening a connection into the pod for each forwarded connection.
//!
//! While the pod does not accept data on one connection, the session's socket is not read. Kubernetes clients have no
//! per-stream flow control, so the other connections wait too. This bounds memory and keeps each connection's data in
//! order.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use futures::channel::mpsc;
use futures::io::{AsyncRead, AsyncWrite};

use super::{BufferedSocket, PumpProgress, ServeError, Sleep};
use crate::node_streams::{BoxFuture, PortConnection, StreamError};
use crate::port_forward::{ForwardSession, PortForwardEvent};
use crate::spdy::SpdyStreamId;

/// Opens a connection to a port of the pod.
pub type Connect<'a> =
    &'a (dyn Fn(u16) -> BoxFuture<'static, Result<PortConnection, StreamError>> + Send + Sync);

/// Serves until the client disconnects or the session is finished.
pub async fn serve_port_forward<IO>(
    io: IO,
    session: Box<dyn ForwardSession>,
    connect: Connect<'_>,
    sleep: Sleep<'_>,
) -> Result<(), ServeError>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let mut pump = PortForwardPump {
        conn: BufferedSocket::new(io),
        session,
        connect,
        connections: BTreeMap::new(),
        blocked: None,
        disconnected: false,
    };
    std::future::poll_fn(|cx| pump.poll(cx)).await?;
    let PortForwardPump { conn, .. } = pump;
    conn.close(sleep).await;
    Ok(())
}

enum ForwardedConnection {
    Opening {
        port: u16,
        future: BoxFuture<'static, Result<PortConnection, StreamError>>,
        /// The client half-closed before the connection to the pod was established.
        finished: bool,
    },
    Open {
        port: u16,
        to_pod: Option<mpsc::Sender<Bytes>>,
        from_pod: mpsc::Receiver<Result<Bytes, StreamError>>,
    },
}

struct PortForwardPump<'a, IO> {
    conn: BufferedSocket<IO>,
    session: Box<dyn ForwardSession>,
    connect: Connect<'a>,
    connections: BTreeMap<SpdyStreamId, ForwardedConnection>,
    /// Client data that the connection to the pod has not accepted yet.
    blocked: Option<(SpdyStreamId, Bytes)>,
    disconnected: bool,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> PortForwardPump<'_, IO> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServeError>> {
        loop {
            let session = &mut self.session;
            let written = self.conn.write(cx, || session.take_bytes())?;
            if self.disconnected || (self.session.is_finished() && self.conn.is_flushed()) {
                return Poll::Ready(Ok(()));
            }
            let steps = [written, self.poll_input(cx)?, self.poll_output(cx)];
            if steps.iter().all(|it| *it == PumpProgress::Idle) {
                return Poll::Pending;
            }
        }
    }

    fn poll_input(&mut self, cx: &mut Context<'_>) -> Result<PumpProgress, ServeError> {
        if let Some((connection, bytes)) = self.blocked.take() {
            return Ok(self.send_to_pod(cx, connection, bytes));
        }
        if let Some(event) = self.session.next_event() {
            self.handle_event(cx, event);
            return Ok(PumpProgress::Made);
        }
        match self.conn.read(cx)? {
            Some(n) => {
                self.session.receive(&self.conn.buffer[..n])?;
                Ok(PumpProgress::Made)
            }
            None if self.conn.eof => {
                self.disconnected = true;
                Ok(PumpProgress::Made)
            }
            None => Ok(PumpProgress::Idle),
        }
    }

    fn handle_event(&mut self, cx: &mut Context<'_>, event: PortForwardEvent) {
        match event {
            PortForwardEvent::Opened { connection, port } => {
                let future = (self.connect)(port);
                self.connections.insert(
                    connection,
                    ForwardedConnection::Opening { port, future, finished: false },
                );
            }
            PortForwardEvent::Data { connection, bytes } => {
                self.send_to_pod(cx, connection, bytes);
            }
            PortForwardEvent::Finished { connection } => {
                match self.connections.get_mut(&connection) {
                    Some(ForwardedConnection::Opening { finished, .. }) => *finished = true,
                    Some(ForwardedConnection::Open { to_pod, .. }) => *to_pod = None,
                    None => {}
                }
            }
            PortForwardEvent::Reset { connection } => drop(self.connections.remove(&connection)),
            PortForwardEvent::Closed => self.disconnected = true,
        }
    }

    fn send_to_pod(
        &mut self,
        cx: &mut Context<'_>,
        connection: SpdyStreamId,
        bytes: Bytes,
    ) -> PumpProgress {
        let to_pod = match self.connections.get_mut(&connection) {
            Some(ForwardedConnection::Open { to_pod: Some(to_pod), .. }) => to_pod,
            Some(ForwardedConnection::Opening { .. }) => {
                self.blocked = Some((connection, bytes));
                return PumpProgress::Idle;
            }
            _ => return PumpProgress::Made, // The connection is closed.
        };
        match to_pod.poll_ready(cx) {
            Poll::Ready(Ok(())) => {
                // If the receiver has just been dropped, the next read from the pod detects it.
                drop(to_pod.start_send(bytes));
                PumpProgress::Made
            }
            Poll::Ready(Err(_)) => PumpProgress::Made,
            Poll::Pending => {
                self.blocked = Some((connection, bytes));
                PumpProgress::Idle
            }
        }
    }

    fn poll_output(&mut self, cx: &mut Context<'_>) -> PumpProgress {
        let mut progress = PumpProgress::Idle;
        let ids: Vec<SpdyStreamId> = self.connections.keys().copied().collect();
        for id in ids {
            if self.session.can_send() && self.advance(cx, id) == PumpProgress::Made {
                progress = PumpProgress::Made;
            }
        }
        progress
    }

    /// Advances one connection: completes the connect, forwards data from the pod, or closes it.
    fn advance(&mut self, cx: &mut Context<'_>, id: SpdyStreamId) -> PumpProgress {
        let failure = match self.connections.get_mut(&id) {
            None => return PumpProgress::Idle,
            Some(ForwardedConnection::Opening { port, future, finished }) => {
                match future.as_mut().poll(cx) {
                    Poll::Pending => return PumpProgress::Idle,
                    Poll::Ready(Ok(PortConnection { to_pod, from_pod })) => {
                        let to_pod = (!*finished).then_some(to_pod);
                        let open = ForwardedConnection::Open { port: *port, to_pod, from_pod };
                        self.connections.insert(id, open);
                        return PumpProgress::Made;
                    }
                    Poll::Ready(Err(error)) => Some((*port, error)),
                }
            }
            Some(ForwardedConnection::Open { port, from_pod, .. }) => {
                match Pin::new(from_pod).poll_next(cx) {
                    Poll::Pending => return PumpProgress::Idle,
                    Poll::Ready(Some(Ok(bytes))) => {
                        self.session.send(id, bytes);
                        return PumpProgress::Made;
                    }
                    Poll::Ready(Some(Err(error))) => Some((*port, error)),
                    Poll::Ready(None) => None,
                }
            }
        };
        self.connections.remove(&id);
        match failure {
            Some((port, error)) => {
                self.session.fail(id, &format!("error forwarding port {port}: {error}"))
            }
            None => self.session.finish(id),
        }
        PumpProgress::Made
    }
}
