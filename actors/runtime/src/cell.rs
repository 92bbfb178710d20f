//! The part of an actor that survives restarts: its mailbox, its statistics and the routes that other hosts may use.
//!
//! `ActorInstance` is one run of the actor: an actix context polled as a future, so that a panic is caught at the poll
//! and an abort drops it at an await point. `MailboxPump` is the future inside it that delivers messages.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use actix::dev::ContextFut;
use actix::fut::ActorFuture;
use actix::{Actor, ActorContext, AsyncContext, Context};
use bytes::Bytes;
use kactor_protocol::frame::Rejection;
use kactor_protocol::inspection::{
    ActorRow, ActorStatus, HandledMessageRow, HandlingRow, MailboxRow,
};
use kactor_protocol::{
    ActorAddress, ActorName, Deadline, EnvelopeId, HostId, MessageTypeId, TraceId,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::env::{BoxFuture, Clock, Executor, TaskHandle};
use crate::health::Health;
use crate::mailbox::{ControlMessage, Envelope, Mailbox, MailboxItem};
use crate::message::{ScopeGuard, TraceContext, TraceScope, take_annotation};
use crate::message_history::MessageHistory;
use crate::report::POLLED_ACTOR;
use crate::supervise::{ChildSpec, StopOrder};
use crate::work::{ActorWork, WindowMeter};

/// Inspection data that every actor provides, in addition to implementing actix's `Actor`.
pub trait Inspect: Actor<Context = Context<Self>> {
    /// The kind of actor, such as `Store`, `Controller` or `Pod`.
    const KIND: &'static str;
    /// Whether the actor implements `work`. The others are not woken by `kactor top`.
    const REPORTS_WORK: bool = false;

    /// A summary of the actor's state for `kactor inspect`. Must not contain object bodies or secrets.
    fn state(&self) -> kactor_json::Value;

    /// The work that waits outside of the mailbox, for `kactor queue` and `kactor top`.
    fn work(&self) -> ActorWork {
        ActorWork::default()
    }
}

/// Number of messages delivered before yielding to other tasks on the executor.
const MESSAGES_PER_POLL: usize = 32;

/// Delivers an encoded message from another host. For a one-way message (`Tell`), the reply is empty.
pub(crate) type RemoteRoute =
    Arc<dyn Fn(Bytes, TraceContext, Deadline) -> BoxFuture<Result<Bytes, Rejection>> + Send + Sync>;

pub(crate) struct ActorCell {
    pub clock: Arc<dyn Clock>,
    pub actor_type: TypeId,
    pub info: ActorInfo,
    pub mailbox: Mailbox,
    pub routes: Mutex<BTreeMap<MessageTypeId, RemoteRoute>>,
    pub signals: SupervisionSignals,
}

/// Signals between an actor's supervision task and the rest of the system.
#[derive(Default)]
pub(crate) struct SupervisionSignals {
    pub task: Mutex<Option<TaskHandle>>,
    pub stopping: AtomicBool,
    pub on_stop_request: Notify,
    pub escalated_error: Mutex<Option<String>>,
    pub on_escalation: Notify,
    pub finished: AtomicBool,
    pub on_finished: Notify,
}

impl ActorCell {
    pub(crate) fn summary(&self) -> ActorRow {
        let now = self.clock.monotonic();
        let oldest = self.mailbox.queued_messages(1);
        let oldest_wait =
            oldest.first().map_or(Duration::ZERO, |it| now.saturating_sub(it.queued_at));
        let info = &self.info;
        let stats = info.stats();
        let host = stats.assigned_host.as_ref().unwrap_or(&info.address.host).clone();
        ActorRow {
            address: ActorAddress { host, ..info.address.clone() },
            kind: info.kind.into(),
            executor: format!("{:?}", info.executor),
            status: stats.status,
            parent: info.parent.clone(),
            mailbox_len: u32::try_from(self.mailbox.len()).unwrap_or(u32::MAX),
            mailbox_len_max: self.mailbox.len_max(),
            oldest_wait_ms: millis(oldest_wait),
            handled: stats.handled,
            busy_us: u64::try_from(stats.busy.as_micros()).unwrap_or(u64::MAX),
            restarts: stats.restarts,
            last_error: stats.last_error.clone(),
        }
    }

    pub(crate) fn queued_messages(&self, limit: usize) -> Vec<MailboxRow> {
        let now = self.clock.monotonic();
        let waiting = self.mailbox.queued_messages(limit);
        let to_row = |it: crate::mailbox::QueuedMessage| MailboxRow {
            message: it.name.into(),
            from: it.trace_context.from.to_string(),
            trace: it.trace_context.trace,
            cause: it.trace_context.cause,
            envelope_id: it.trace_context.message_id,
            queued_ms: millis(now.saturating_sub(it.queued_at)),
        };
        waiting.into_iter().map(to_row).collect()
    }

    pub(crate) fn request_state(&self) -> oneshot::Receiver<String> {
        let (sender, receiver) = oneshot::channel();
        self.mailbox.push_control(ControlMessage::State(sender));
        receiver
    }

    pub(crate) fn request_stop(&self) {
        self.signals.stopping.store(true, Ordering::Release);
        self.signals.on_stop_request.notify_one();
        self.mailbox.push_control(ControlMessage::Stop);
    }

    pub(crate) fn add_route(&self, message: MessageTypeId, route: RemoteRoute) {
        self.routes.lock().insert(message, route);
    }

    pub(crate) fn route(&self, message: MessageTypeId) -> Option<RemoteRoute> {
        self.routes.lock().get(&message).cloned()
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Information about an actor that is available without sending it a message.
pub(crate) struct ActorInfo {
    pub address: ActorAddress,
    pub kind: &'static str,
    pub executor: Executor,
    pub parent: Option<ActorName>,
    pub stop_order: StopOrder,
    stats: Mutex<ActorStats>,
}

pub(crate) struct ActorStats {
    pub status: ActorStatus,
    pub handled: u64,
    pub busy: Duration,
    pub recent_busy: WindowMeter,
    pub recent_messages: WindowMeter,
    pub reports_work: bool,
    pub restarts: u32,
    pub last_error: Option<String>,
    /// Boxed, because most actors, such as those of pods, never record a result.
    pub health: Option<Box<Health>>,
    /// Set for a task that started before its host had a name.
    pub assigned_host: Option<HostId>,
    pub current_message: Option<CurrentMessage>,
    pub records: MessageHistory,
}

impl Default for ActorStats {
    fn default() -> Self {
        Self {
            status: ActorStatus::Starting,
            handled: 0,
            busy: Duration::ZERO,
            recent_busy: WindowMeter::default(),
            recent_messages: WindowMeter::default(),
            reports_work: false,
            restarts: 0,
            last_error: None,
            health: None,
            assigned_host: None,
            current_message: None,
            records: MessageHistory::default(),
        }
    }
}

pub(crate) struct CurrentMessage {
    pub message: &'static str,
    pub trace: TraceId,
    pub started_at: Duration,
}

impl ActorInfo {
    pub(crate) fn new(
        address: ActorAddress,
        kind: &'static str,
        child: &ChildSpec,
        parent: Option<ActorName>,
    ) -> Self {
        let (executor, stop_order) = (child.executor, child.stop_order);
        Self { address, kind, executor, parent, stop_order, stats: Mutex::default() }
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, ActorStats> {
        self.stats.lock()
    }

    /// The most recent messages that the actor received, newest last.
    pub(crate) fn recent_messages(&self, limit: usize) -> Vec<HandledMessageRow> {
        let stats = self.stats();
        let last = stats.records.last_sequence();
        stats.records.rows(&self.address.name, |sequence, _| last - sequence < limit as u64)
    }

    pub(crate) fn current_message_row(&self, now: Duration) -> Option<HandlingRow> {
        self.stats().current_message.as_ref().map(|it| HandlingRow {
            message: it.message.into(),
            trace: it.trace,
            elapsed_ms: millis(now.saturating_sub(it.started_at)),
        })
    }
}

/// An actix context that owns an actor of any type.
trait RunningContext: Future<Output = ()> + Unpin {
    fn terminate(&mut self);
}

impl<A: Inspect> RunningContext for ContextFut<A, Context<A>> {
    fn terminate(&mut self) {
        self.ctx().terminate();
    }
}

/// Builds each instance of an actor.
pub(crate) type InstanceFactory = Box<dyn Fn(Arc<ActorCell>) -> ActorInstance + Send>;

/// One run of an actor, from a start or restart until it stops or fails.
pub(crate) struct ActorInstance {
    context: Option<Box<dyn RunningContext>>,
    cell: Arc<ActorCell>,
}

impl ActorInstance {
    pub(crate) fn new<A: Inspect>(cell: Arc<ActorCell>, actor: A) -> Self {
        cell.info.stats().reports_work = A::REPORTS_WORK;
        let mut context = Context::new();
        context.spawn(MailboxPump { cell: cell.clone() });
        Self { context: Some(Box::new(context.into_future(actor))), cell }
    }
}

/// How an actor instance ended.
pub(crate) enum ActorExit {
    Stopped,
    Failed(String),
}

impl Future for ActorInstance {
    type Output = ActorExit;

    fn poll(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<ActorExit> {
        let name = self.cell.info.address.name.clone();
        let scope = TraceScope { trace: TraceId::NONE, cause: EnvelopeId::NONE, actor: Some(name) };
        let started_at = self.cell.clock.monotonic();
        let outer = POLLED_ACTOR.replace(Some(self.cell.clone()));
        let context =
            self.context.as_mut().expect("a finished actor instance must not be polled again");
        let poll_result = catch_unwind(AssertUnwindSafe(|| {
            let _scope = ScopeGuard::enter(scope);
            Pin::new(context).poll(cx)
        }));
        POLLED_ACTOR.set(outer);
        // Busy time covers messages, timers and the actor's own futures.
        let busy = self.cell.clock.monotonic().saturating_sub(started_at);
        {
            let mut stats = self.cell.info.stats();
            stats.busy += busy;
            stats.recent_busy.record(started_at + busy, busy);
        }
        match poll_result {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(())) => {
                self.context = None;
                Poll::Ready(ActorExit::Stopped)
            }
            Err(panic) => {
                self.terminate();
                Poll::Ready(ActorExit::Failed(panic_message(&*panic)))
            }
        }
    }
}

impl ActorInstance {
    /// Drops the actor immediately. actix's own drop would poll it once more to stop it gracefully, which is wrong
    /// after a panic (its state is inconsistent) and after an abort (a crashed host runs no shutdown code).
    fn terminate(&mut self) {
        let Some(mut context) = self.context.take() else { return };
        context.terminate();
        if catch_unwind(AssertUnwindSafe(|| drop(context))).is_err() {
            tracing::error!(actor = %self.cell.info.address.name, "actor panicked again while being dropped");
        }
    }
}

impl Drop for ActorInstance {
    fn drop(&mut self) {
        self.terminate();
    }
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("unknown panic").to_owned()
}

struct MailboxPump {
    cell: Arc<ActorCell>,
}

impl<A: Inspect> ActorFuture<A> for MailboxPump {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        ctx: &mut Context<A>,
        task: &mut TaskContext<'_>,
    ) -> Poll<()> {
        for _ in 0..MESSAGES_PER_POLL {
            if ctx.waiting() {
                return Poll::Pending; // actix polls us again when the wait is over.
            }
            match self.cell.mailbox.next(task.waker()) {
                None => return Poll::Pending,
                Some(MailboxItem::Control(ControlMessage::State(reply))) => {
                    let _ = reply.send(self.cell.with_results(actor.state()).to_string());
                }
                Some(MailboxItem::Control(ControlMessage::Work(reply))) => {
                    let _ = reply.send(actor.work());
                }
                Some(MailboxItem::Control(ControlMessage::Stop)) => ctx.stop(),
                Some(MailboxItem::Control(ControlMessage::Panic)) => {
                    std::panic::resume_unwind(Box::new("panic injected by a test"))
                }
                Some(MailboxItem::Message(envelope)) => self.cell.deliver(envelope, actor, ctx),
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    }
}

impl ActorCell {
    fn deliver(&self, envelope: Envelope, actor: &mut dyn Any, ctx: &mut dyn Any) {
        let started_at = self.clock.monotonic();
        if envelope.deadline.is_some_and(|it| it.is_past(started_at)) {
            envelope.payload.reject(Rejection::DeadlineExceeded);
            return;
        }
        let Envelope { trace_context, name, payload, queued_at, .. } = envelope;
        self.record_start(&trace_context, name, started_at);
        let actor_name = Some(self.info.address.name.clone());
        let scope = TraceScope {
            trace: trace_context.trace,
            cause: trace_context.message_id,
            actor: actor_name,
        };
        // An annotation is a note that a handler adds to the message history. Discard any that a timer left behind.
        take_annotation();
        {
            let _scope = ScopeGuard::enter(scope);
            payload.deliver(trace_context, actor, ctx);
        }
        let annotation = take_annotation();
        let mut stats = self.info.stats();
        stats.current_message = None;
        stats.handled += 1;
        stats.recent_messages.record(started_at, started_at.saturating_sub(queued_at));
        if !annotation.is_empty() {
            stats.records.annotate_last(&annotation);
        }
    }

    fn record_start(
        &self,
        trace_context: &TraceContext,
        message: &'static str,
        started_at: Duration,
    ) {
        let now = self.clock.wall();
        let mut stats = self.info.stats();
        stats.current_message =
            Some(CurrentMessage { message, trace: trace_context.trace, started_at });
        stats.records.push(now, message, trace_context);
    }
}
