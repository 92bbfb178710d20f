//! Serves one exec or attach: connects a [`CommandSession`] on a socket to the container's streams.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use futures::channel::mpsc;
use futures::io::{AsyncRead, AsyncWrite};

use super::{BufferedSocket, PumpProgress, STREAM_CREATION_TIMEOUT, ServeError, Sleep};
use crate::node_streams::{BoxFuture, ContainerStreams, ExecOutcome, TerminalSize};
use crate::remote_command::{CommandEvent, CommandSession};

/// Serves until the process exits or the client disconnects.
pub async fn serve_command<IO>(
    io: IO,
    session: Box<dyn CommandSession>,
    streams: ContainerStreams,
    sleep: Sleep<'_>,
) -> Result<(), ServeError>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let mut pump = CommandPump {
        conn: BufferedSocket::new(io),
        session,
        stdin: Some(streams.stdin),
        resize: streams.resize,
        output: streams.output,
        outcome: streams.outcome,
        blocked_stdin: None,
        sleep,
        ready_timer: None,
        ready: false,
        output_ended: false,
        state: PumpState::Running,
    };
    let mut timeout = sleep(STREAM_CREATION_TIMEOUT);
    std::future::poll_fn(|cx| {
        let served = pump.poll(cx);
        if served.is_pending() && !pump.ready && timeout.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(ServeError::NoStreams));
        }
        served
    })
    .await?;
    let CommandPump { conn, state, .. } = pump;
    if state == PumpState::Finished {
        conn.close(sleep).await;
    }
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PumpState {
    Running,
    /// The outcome has been reported to the client.
    Finished,
    /// The client disconnected first.
    Disconnected,
}

struct CommandPump<'a, IO> {
    conn: BufferedSocket<IO>,
    session: Box<dyn CommandSession>,
    stdin: Option<mpsc::Sender<Bytes>>,
    resize: mpsc::Sender<TerminalSize>,
    output: mpsc::Receiver<crate::node_streams::ContainerOutput>,
    outcome: futures::channel::oneshot::Receiver<ExecOutcome>,
    /// Stdin that the container has not accepted yet.
    blocked_stdin: Option<Bytes>,
    sleep: Sleep<'a>,
    /// When this timer expires, the client is treated as ready even if it has not signaled readiness.
    ready_timer: Option<BoxFuture<'static, ()>>,
    ready: bool,
    output_ended: bool,
    state: PumpState,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> CommandPump<'_, IO> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServeError>> {
        loop {
            let session = &mut self.session;
            let written = self.conn.write(cx, || session.take_bytes())?;
            if self.state == PumpState::Disconnected
                || (self.state == PumpState::Finished && self.nothing_unsent())
            {
                return Poll::Ready(Ok(()));
            }
            let steps =
                [written, self.poll_input(cx)?, self.poll_ready_timer(cx), self.poll_output(cx)];
            if steps.iter().all(|it| *it == PumpProgress::Idle) {
                return Poll::Pending;
            }
        }
    }

    /// No new output is produced once the session has finished, so everything was sent if the session has no pending
    /// bytes.
    fn nothing_unsent(&mut self) -> bool {
        if !self.conn.is_flushed() {
            return false;
        }
        self.conn.unsent = self.session.take_bytes();
        self.conn.is_flushed()
    }

    /// Moves data from the socket to the container.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Result<PumpProgress, ServeError> {
        if self.state != PumpState::Running {
            return Ok(PumpProgress::Idle);
        }
        if let Some(bytes) = self.blocked_stdin.take() {
            return Ok(self.write_stdin(cx, bytes));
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
                self.state = PumpState::Disconnected;
                Ok(PumpProgress::Made)
            }
            None => Ok(PumpProgress::Idle),
        }
    }

    fn handle_event(&mut self, cx: &mut Context<'_>, event: CommandEvent) {
        match event {
            CommandEvent::Ready => self.set_ready(),
            CommandEvent::ReadyAfter(delay) => self.ready_timer = Some((self.sleep)(delay)),
            CommandEvent::Stdin(bytes) => {
                self.write_stdin(cx, bytes);
            }
            CommandEvent::StdinClosed => self.stdin = None,
            // Only the newest terminal size matters. If the channel is full, this size is dropped, and a later resize
            // corrects it.
            CommandEvent::Resize(size) => drop(self.resize.try_send(size)),
            CommandEvent::Closed => self.state = PumpState::Disconnected,
        }
    }

    fn poll_ready_timer(&mut self, cx: &mut Context<'_>) -> PumpProgress {
        if self.ready_timer.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready()) {
            self.set_ready();
            return PumpProgress::Made;
        }
        PumpProgress::Idle
    }

    fn set_ready(&mut self) {
        self.ready_timer = None;
        if !self.ready {
            self.ready = true;
            self.session.begin_output();
        }
    }

    fn write_stdin(&mut self, cx: &mut Context<'_>, bytes: Bytes) -> PumpProgress {
        let Some(stdin) = &mut self.stdin else {
            return PumpProgress::Made; // Stdin is closed.
        };
        match stdin.poll_ready(cx) {
            Poll::Ready(Ok(())) => {
                if stdin.start_send(bytes).is_err() {
                    self.stdin = None;
                }
                PumpProgress::Made
            }
            Poll::Ready(Err(_)) => {
                self.stdin = None;
                PumpProgress::Made
            }
            Poll::Pending => {
                self.blocked_stdin = Some(bytes);
                PumpProgress::Idle
            }
        }
    }

    /// Moves output from the container to the session, followed by the outcome.
    fn poll_output(&mut self, cx: &mut Context<'_>) -> PumpProgress {
        if !self.ready || self.state != PumpState::Running || !self.session.can_write() {
            return PumpProgress::Idle;
        }
        if !self.output_ended {
            match Pin::new(&mut self.output).poll_next(cx) {
                Poll::Ready(Some(output)) => self.session.write(output),
                Poll::Ready(None) => self.output_ended = true,
                Poll::Pending => return PumpProgress::Idle,
            }
            return PumpProgress::Made;
        }
        match Pin::new(&mut self.outcome).poll(cx) {
            Poll::Ready(outcome) => {
                let lost = |_| ExecOutcome::Failed("the node's connection was lost".to_owned());
                self.session.finish(&outcome.unwrap_or_else(lost));
                self.state = PumpState::Finished;
                PumpProgress::Made
            }
            Poll::Pending => PumpProgress::Idle,
        }
    }
}
