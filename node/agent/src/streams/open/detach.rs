//! Ends an attach session when the client's input ends although the container's stdin stays open, as containerd does.
//!
//! The container never sees the end of that input, so `kubectl run -i --leave-stdin-open` would otherwise wait forever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, Shared, select};
use kactor_drivers::session::{ExecExit, ExecSession};
use kactor_drivers::spec::Stdin;
use kactor_runtime::env::Env;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long output is still forwarded after the client's input ends, so that the client gets the response to its last
/// line.
const OUTPUT_GRACE: Duration = Duration::from_secs(1);

/// Whether the session must end when the client's input ends. With `stdinOnce` and no terminal it must not: the end of
/// input reaches the container, and the session lasts until the container exits.
pub(super) fn ends_with_input(container_stdin: Stdin, tty: bool) -> bool {
    match container_stdin {
        Stdin::Closed => false,
        Stdin::Open => true,
        Stdin::Once => tty,
    }
}

/// Wraps the session so that it ends with exit code 0 shortly after its stdin is dropped.
pub(super) fn detach_after_input(env: &Env, mut session: ExecSession) -> ExecSession {
    let Some(inner) = session.stdin.take() else { return session };
    let (_alive, dropped) = oneshot::channel();
    let env = env.clone();
    let detached = dropped.then(move |_| env.sleep(OUTPUT_GRACE)).boxed().shared();
    let output = |inner| -> Box<dyn AsyncRead + Send + Unpin> {
        Box::new(DetachingOutput { inner, detached: Some(detached.clone()) })
    };
    ExecSession {
        stdin: Some(Box::new(DetachingInput { inner, _alive })),
        stdout: session.stdout.map(output),
        stderr: session.stderr.map(output),
        window: session.window,
        exit: Box::pin(select(session.exit, detached).map(|first| match first {
            Either::Left((exit, _)) => exit,
            Either::Right(_) => Ok(ExecExit { code: 0 }),
        })),
    }
}

struct DetachingInput {
    inner: Box<dyn AsyncWrite + Send + Unpin>,
    _alive: oneshot::Sender<()>,
}

impl AsyncWrite for DetachingInput {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// Returns EOF once the session is detached.
struct DetachingOutput {
    inner: Box<dyn AsyncRead + Send + Unpin>,
    /// Completes when the session is detached; `None` afterward.
    detached: Option<Shared<BoxFuture<'static, ()>>>,
}

impl AsyncRead for DetachingOutput {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.detached.as_mut().is_none_or(|it| it.poll_unpin(cx).is_ready()) {
            self.detached = None;
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}
