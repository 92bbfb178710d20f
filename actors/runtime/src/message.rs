//! Mailbox messages: `Tell` and `Ask`, each with the trace context that led to it.
//!
//! An actor implements `Handler<Tell<M>>` or `Handler<Ask<M>>`. Every message in the protocol's message table is an
//! `ActorMessage`; a type that never leaves the host (for example, one that holds an `Arc` of the cache) implements the
//! trait directly.

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use kactor_protocol::codec::{self, CodecError};
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::{Message, OverloadPolicy};
use kactor_protocol::{ActorName, Deadline, EnvelopeId, HostId, MessageTypeId, TraceId};
use tokio::sync::oneshot;

/// A type that can be sent to an actor's mailbox.
pub trait ActorMessage: Send + Sized + 'static {
    type Reply: Send + 'static;
    const NAME: &'static str;
    /// What happens to the message when the mailbox is full.
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Wait;

    /// Among `OverloadPolicy::Coalesce` messages with equal keys, only the newest stays queued.
    fn coalesce_key(&self) -> u64 {
        0
    }

    /// The codec for sending the message to another host; `None` for local-only messages.
    fn codec() -> Option<MessageCodec<Self>> {
        None
    }
}

/// Functions that encode and decode a message and its reply.
pub struct MessageCodec<M: ActorMessage> {
    pub id: MessageTypeId,
    pub encode: fn(&M) -> Result<Bytes, CodecError>,
    pub decode: fn(&[u8]) -> Result<M, CodecError>,
    pub encode_reply: fn(&M::Reply) -> Result<Bytes, CodecError>,
    pub decode_reply: fn(&[u8]) -> Result<M::Reply, CodecError>,
}

impl<M: Message> ActorMessage for M {
    type Reply = <M as Message>::Reply;
    const NAME: &'static str = M::DESCRIPTOR.name;
    const OVERLOAD: OverloadPolicy = M::DESCRIPTOR.overload;

    fn codec() -> Option<MessageCodec<Self>> {
        Some(MessageCodec {
            id: M::ID,
            encode: codec::encode,
            decode: codec::decode,
            encode_reply: codec::encode,
            decode_reply: codec::decode,
        })
    }
}

/// The sender of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageOrigin {
    /// A local actor, or `None` for code outside actors (`main`, an HTTP connection).
    Local(Option<ActorName>),
    /// Another host. The host is authenticated; the actor name is as reported by that host.
    Peer { host: HostId, actor: Option<ActorName> },
}

impl fmt::Display for MessageOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MessageOrigin::Local(Some(name)) => name.fmt(f),
            MessageOrigin::Local(None) => f.write_str("-"),
            MessageOrigin::Peer { host, actor: Some(name) } => write!(f, "{name}@{host}"),
            MessageOrigin::Peer { host, actor: None } => write!(f, "@{host}"),
        }
    }
}

/// The causal context of a message. Messages sent by a running handler inherit it; a future that the handler starts
/// inherits it through `propagate`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceContext {
    pub trace: TraceId,
    /// The ID of this message.
    pub message_id: EnvelopeId,
    /// The message whose handler sent this one.
    pub cause: EnvelopeId,
    pub from: MessageOrigin,
}

impl TraceContext {
    /// Wraps `future` so that the messages it sends are traced as caused by this message and sent by the current actor.
    pub fn propagate<F: Future>(&self, future: F) -> TracedFuture<F> {
        let sender = current_scope().and_then(|it| it.actor);
        let scope = TraceScope { trace: self.trace, cause: self.message_id, actor: sender };
        TracedFuture { scope, future: Box::pin(future) }
    }

    /// Starts a trace outside of an actor: the messages that `future` sends carry `trace`.
    pub fn start<F: Future>(trace: TraceId, future: F) -> TracedFuture<F> {
        let scope = TraceScope { trace, cause: EnvelopeId::NONE, actor: None };
        TracedFuture { scope, future: Box::pin(future) }
    }

    /// Wraps `future` so that the messages it sends belong to `trace` and are sent by the current actor.
    pub fn resume<F: Future>(trace: TraceId, future: F) -> TracedFuture<F> {
        TracedFuture { scope: scope_for_trace(trace), future: Box::pin(future) }
    }

    /// Wraps `future` so that inspection shows `sender` as the sender of its messages.
    pub fn on_behalf_of<F: Future>(sender: ActorName, future: F) -> TracedFuture<F> {
        let scope =
            TraceScope { trace: TraceId::NONE, cause: EnvelopeId::NONE, actor: Some(sender) };
        TracedFuture { scope, future: Box::pin(future) }
    }
}

/// Runs `work` so that its messages and trace events belong to `trace`. This is for an actor that works on several
/// traces in one handler, or that returns to a trace after a timer.
pub fn with_trace<T>(trace: TraceId, work: impl FnOnce() -> T) -> T {
    let _scope = ScopeGuard::enter(scope_for_trace(trace));
    work()
}

/// Returns the current scope with its trace replaced by `trace`. The current message remains the cause only if it
/// belongs to that trace.
fn scope_for_trace(trace: TraceId) -> TraceScope {
    match current_scope() {
        Some(scope) if scope.trace == trace => scope,
        scope => {
            TraceScope { trace, cause: EnvelopeId::NONE, actor: scope.and_then(|it| it.actor) }
        }
    }
}

/// The trace context of the code that is currently running on this thread.
#[derive(Debug, Clone)]
pub(crate) struct TraceScope {
    pub trace: TraceId,
    pub cause: EnvelopeId,
    pub actor: Option<ActorName>,
}

thread_local! {
    static CURRENT_SCOPE: RefCell<Option<TraceScope>> = const { RefCell::new(None) };
    static ANNOTATION: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Maximum length of an annotation; the rest is truncated.
const ANNOTATION_BYTES_MAX: usize = 200;

/// Attaches a description to the current message ("2 writes to //pods/default/web"), which `kactor tap` and
/// `kactor trace` show. Must not contain object bodies or secrets.
pub fn annotate(text: impl fmt::Display) {
    let text = truncate_utf8(text.to_string(), ANNOTATION_BYTES_MAX);
    ANNOTATION.with(|it| *it.borrow_mut() = text);
}

pub(crate) fn take_annotation() -> String {
    ANNOTATION.with(|it| std::mem::take(&mut *it.borrow_mut()))
}

pub(crate) fn truncate_utf8(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        let end = (0..=bytes_max).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
    }
    text
}

pub(crate) fn current_scope() -> Option<TraceScope> {
    CURRENT_SCOPE.with(|it| it.borrow().clone())
}

/// Returns the trace ID and the causing message of the code running on this thread, as recorded in a `TraceEvent`.
pub fn current_trace() -> (TraceId, EnvelopeId) {
    current_scope().map_or((TraceId::NONE, EnvelopeId::NONE), |it| (it.trace, it.cause))
}

/// Restores the previous scope on drop, even if a handler panics.
pub(crate) struct ScopeGuard(Option<TraceScope>);

impl ScopeGuard {
    pub(crate) fn enter(scope: TraceScope) -> Self {
        Self(CURRENT_SCOPE.with(|it| it.borrow_mut().replace(scope)))
    }
}

impl Drop for ScopeGuard {
    fn drop(&mut self) {
        CURRENT_SCOPE.with(|it| *it.borrow_mut() = self.0.take());
    }
}

/// A future that runs within a trace context.
pub struct TracedFuture<F> {
    scope: TraceScope,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for TracedFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let _scope = ScopeGuard::enter(self.scope.clone());
        self.future.as_mut().poll(cx)
    }
}

/// A message that expects no reply.
#[derive(Debug)]
pub struct Tell<M> {
    pub body: M,
    pub trace_context: TraceContext,
}

impl<M: 'static> actix::Message for Tell<M> {
    type Result = ();
}

/// A message that expects one reply before its deadline.
#[derive(Debug)]
pub struct Ask<M: ActorMessage> {
    pub body: M,
    pub trace_context: TraceContext,
    /// On this host's monotonic clock.
    pub deadline: Deadline,
    pub reply: ReplySender<M::Reply>,
}

impl<M: ActorMessage> actix::Message for Ask<M> {
    type Result = ();
}

/// The sending half for an ask's single reply. If dropped without replying it sends `Ignored` (`Failed` during a
/// panic), so every ask gets a result.
#[derive(Debug)]
#[must_use = "dropping it replies with Ignored"]
pub struct ReplySender<R> {
    sender: Option<oneshot::Sender<Result<R, Rejection>>>,
}

impl<R> ReplySender<R> {
    pub(crate) fn new() -> (Self, oneshot::Receiver<Result<R, Rejection>>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender: Some(sender) }, receiver)
    }

    /// Sends the reply. It is discarded if the caller has stopped waiting.
    pub fn reply(self, result: R) {
        self.send(Ok(result));
    }

    pub fn reject(self, error: Rejection) {
        self.send(Err(error));
    }

    fn send(mut self, result: Result<R, Rejection>) {
        if let Some(sender) = self.sender.take() {
            let _ = sender.send(result);
        }
    }
}

impl<R> Drop for ReplySender<R> {
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take() {
            let error =
                if std::thread::panicking() { Rejection::Failed } else { Rejection::Ignored };
            let _ = sender.send(Err(error));
        }
    }
}
