//! A bounded mailbox that survives restarts of its actor.
//!
//! actix's own mailbox is not used: `do_send` ignores its bound, and it is destroyed with the context when a handler
//! panics. Messages are queued here, and `MailboxPump` (a future inside the actix context) delivers them one at a time.
//! Capacity is a fair semaphore: waiting senders are admitted in arrival order, so messages from one sender are never
//! reordered.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::OverloadPolicy;
use kactor_protocol::{Deadline, EnvelopeId, HostId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError, oneshot};

use crate::message::{ActorMessage, Ask, MessageOrigin, ReplySender, Tell, TraceContext};

/// A queued message with its metadata.
pub(crate) struct Envelope {
    pub trace_context: TraceContext,
    pub name: &'static str,
    /// `None` for tells.
    pub deadline: Option<Deadline>,
    pub queued_at: Duration,
    pub coalesce_key: Option<CoalesceKey>,
    pub payload: Box<dyn MailboxPayload>,
}

/// Messages replace each other if they have the same name, key and sending host. The host is included so that a message
/// from one host never replaces a message from another.
pub(crate) type CoalesceKey = (&'static str, u64, Option<HostId>);

/// The message in an envelope. The types of both the message and its actor are erased, so that mailboxes and
/// supervision are compiled once instead of once per actor type.
pub(crate) trait MailboxPayload: Send {
    fn deliver(
        self: Box<Self>,
        trace_context: TraceContext,
        actor: &mut dyn Any,
        ctx: &mut dyn Any,
    );
    /// Replies to an ask with an error. Does nothing for a tell.
    fn reject(self: Box<Self>, error: Rejection);
    fn as_any(&mut self) -> &mut dyn Any;
    fn replace_with(&mut self, newer: &mut dyn Any);
}

pub(crate) struct TellPayload<A, M>(pub Option<M>, PhantomData<fn(A)>);

pub(crate) struct AskPayload<A, M: ActorMessage> {
    pub body: M,
    pub deadline: Deadline,
    pub reply: ReplySender<M::Reply>,
    actor: PhantomData<fn(A)>,
}

impl<A, M> MailboxPayload for TellPayload<A, M>
where
    A: Actor<Context = Context<A>> + Handler<Tell<M>>,
    M: ActorMessage,
{
    fn deliver(
        self: Box<Self>,
        trace_context: TraceContext,
        actor: &mut dyn Any,
        ctx: &mut dyn Any,
    ) {
        let (actor, ctx) = downcast_actor::<A>(actor, ctx);
        let body = self.0.expect("only a coalesced payload is empty, and those are never queued");
        respond::<A, Tell<M>>(actor.handle(Tell { body, trace_context }, ctx), ctx);
    }

    fn reject(self: Box<Self>, _: Rejection) {}

    fn as_any(&mut self) -> &mut dyn Any {
        self
    }

    fn replace_with(&mut self, newer: &mut dyn Any) {
        let newer = newer
            .downcast_mut::<TellPayload<A, M>>()
            .expect("messages with the same name have the same type");
        self.0 = newer.0.take();
    }
}

impl<A, M> MailboxPayload for AskPayload<A, M>
where
    A: Actor<Context = Context<A>> + Handler<Ask<M>>,
    M: ActorMessage,
{
    fn deliver(
        self: Box<Self>,
        trace_context: TraceContext,
        actor: &mut dyn Any,
        ctx: &mut dyn Any,
    ) {
        let (actor, ctx) = downcast_actor::<A>(actor, ctx);
        let AskPayload { body, deadline, reply, .. } = *self;
        respond::<A, Ask<M>>(actor.handle(Ask { body, trace_context, deadline, reply }, ctx), ctx);
    }

    fn reject(self: Box<Self>, error: Rejection) {
        self.reply.reject(error);
    }

    fn as_any(&mut self) -> &mut dyn Any {
        self
    }

    fn replace_with(&mut self, _: &mut dyn Any) {
        unreachable!("asks are never coalesced: each caller waits for its own reply")
    }
}

fn downcast_actor<'a, A: Actor<Context = Context<A>>>(
    actor: &'a mut dyn Any,
    ctx: &'a mut dyn Any,
) -> (&'a mut A, &'a mut Context<A>) {
    let typed = actor.downcast_mut().zip(ctx.downcast_mut());
    typed.expect("an ActorRef sends only to the mailbox of an actor of its type")
}

/// Lets a handler return an actor future (`AtomicResponse`, `ResponseActFuture`) as in any actix actor.
fn respond<A, M>(result: A::Result, ctx: &mut A::Context)
where
    A: Actor + Handler<M>,
    M: actix::Message,
{
    actix::dev::MessageResponse::<A, M>::handle(result, ctx, None);
}

/// A request from the runtime itself. Handled before any queued message.
pub(crate) enum ControlMessage {
    State(oneshot::Sender<String>),
    Work(oneshot::Sender<crate::work::ActorWork>),
    Stop,
    Panic,
}

pub(crate) enum MailboxItem {
    Control(ControlMessage),
    Message(Envelope),
}

/// A reserved mailbox slot, released when the message is dequeued.
pub(crate) struct MailboxPermit(
    #[expect(dead_code, reason = "dropping it releases the slot")] OwnedSemaphorePermit,
);

pub(crate) struct Mailbox {
    queue: Mutex<MailboxQueue>,
    capacity: Arc<Semaphore>,
    len_max: u32,
}

struct MailboxQueue {
    messages: VecDeque<(Envelope, Option<MailboxPermit>)>,
    /// Number of messages dequeued so far: message n is at index `n - dequeued`.
    dequeued: u64,
    /// The position of the queued message for each coalesce key.
    position_by_key: BTreeMap<CoalesceKey, u64>,
    control: VecDeque<ControlMessage>,
    closed: bool,
    waker: Option<Waker>,
}

/// Why a mailbox slot could not be reserved.
pub(crate) enum ReserveError {
    Full,
    Closed,
}

/// Metadata of a queued message, for inspection.
pub(crate) struct QueuedMessage {
    pub name: &'static str,
    pub trace_context: TraceContext,
    pub queued_at: Duration,
}

impl Mailbox {
    pub(crate) fn new(len_max: u32) -> Self {
        assert!(len_max > 0, "mailbox capacity must be at least 1");
        let queue = MailboxQueue {
            messages: VecDeque::new(),
            dequeued: 0,
            position_by_key: BTreeMap::new(),
            control: VecDeque::new(),
            closed: false,
            waker: None,
        };
        let capacity = Arc::new(Semaphore::new(len_max as usize));
        Self { queue: Mutex::new(queue), capacity, len_max }
    }

    fn lock(&self) -> MutexGuard<'_, MailboxQueue> {
        self.queue.lock()
    }

    pub(crate) fn len_max(&self) -> u32 {
        self.len_max
    }

    pub(crate) fn try_reserve(&self) -> Result<MailboxPermit, ReserveError> {
        match self.capacity.clone().try_acquire_owned() {
            Ok(permit) => Ok(MailboxPermit(permit)),
            Err(TryAcquireError::NoPermits) => Err(ReserveError::Full),
            Err(TryAcquireError::Closed) => Err(ReserveError::Closed),
        }
    }

    /// Waits for a free slot. Waiters are served in FIFO order.
    pub(crate) async fn reserve(&self) -> Result<MailboxPermit, ReserveError> {
        self.capacity
            .clone()
            .acquire_owned()
            .await
            .map(MailboxPermit)
            .map_err(|_| ReserveError::Closed)
    }

    /// Replaces the queued message that has the same coalesce key. Returns the envelope if there is none.
    pub(crate) fn coalesce(&self, mut envelope: Envelope) -> Option<Envelope> {
        let Some(key) = &envelope.coalesce_key else { return Some(envelope) };
        let mut queue = self.lock();
        let Some(position) = queue.position_by_key.get(key).copied() else { return Some(envelope) };
        let index = usize::try_from(position - queue.dequeued).expect("the queue is bounded");
        let (queued, _) = &mut queue.messages[index];
        queued.payload.replace_with(envelope.payload.as_any());
        queued.trace_context = envelope.trace_context;
        None
    }

    /// Enqueues the envelope. Returns it if the mailbox has been closed since the slot was reserved.
    pub(crate) fn push(
        &self,
        envelope: Envelope,
        permit: MailboxPermit,
    ) -> Result<(), Box<Envelope>> {
        let mut queue = self.lock();
        if queue.closed {
            return Err(Box::new(envelope));
        }
        let position = queue.dequeued + queue.messages.len() as u64;
        if let Some(key) = &envelope.coalesce_key {
            queue.position_by_key.insert(key.clone(), position);
        }
        queue.messages.push_back((envelope, Some(permit)));
        assert!(queue.messages.len() <= self.len_max as usize, "the semaphore bounds the queue");
        let waker = queue.waker.take();
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Enqueues a control message. These do not count against the capacity; each caller has at most one inspection
    /// pending.
    pub(crate) fn push_control(&self, message: ControlMessage) {
        let mut queue = self.lock();
        if queue.closed {
            return;
        }
        // A hung actor must not collect the inspections that have timed out.
        queue.control.retain(|it| match it {
            ControlMessage::State(reply) => !reply.is_closed(),
            ControlMessage::Work(reply) => !reply.is_closed(),
            ControlMessage::Stop | ControlMessage::Panic => true,
        });
        queue.control.push_back(message);
        let waker = queue.waker.take();
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Dequeues the next item, or registers `waker` if there is none.
    pub(crate) fn next(&self, waker: &Waker) -> Option<MailboxItem> {
        let mut queue = self.lock();
        if let Some(control) = queue.control.pop_front() {
            return Some(MailboxItem::Control(control));
        }
        let Some((envelope, permit)) = queue.messages.pop_front() else {
            queue.waker = Some(waker.clone());
            // Most actors are idle, and must not keep the buffers of their largest burst.
            queue.messages.shrink_to_fit();
            queue.position_by_key.clear();
            return None;
        };
        let position = queue.dequeued;
        queue.dequeued += 1;
        if let Some(key) = &envelope.coalesce_key
            && queue.position_by_key.get(key) == Some(&position)
        {
            queue.position_by_key.remove(key);
        }
        drop(queue);
        drop(permit); // Release outside the lock: this may wake a sender that immediately takes the lock.
        Some(MailboxItem::Message(envelope))
    }

    /// Rejects all further messages and returns those that were still queued.
    pub(crate) fn close(&self) -> Vec<Envelope> {
        self.capacity.close();
        let mut queue = self.lock();
        queue.closed = true;
        queue.control.clear();
        queue.position_by_key.clear();
        queue.messages.drain(..).map(|(envelope, _)| envelope).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().messages.len()
    }

    /// Returns the queued messages, oldest first.
    pub(crate) fn queued_messages(&self, limit: usize) -> Vec<QueuedMessage> {
        let queue = self.lock();
        let describe = |(it, _): &(Envelope, Option<MailboxPermit>)| QueuedMessage {
            name: it.name,
            trace_context: it.trace_context.clone(),
            queued_at: it.queued_at,
        };
        queue.messages.iter().take(limit).map(describe).collect()
    }
}

pub(crate) fn tell_envelope<A, M>(body: M, trace_context: TraceContext, now: Duration) -> Envelope
where
    A: Actor<Context = Context<A>> + Handler<Tell<M>>,
    M: ActorMessage,
{
    let host = || match &trace_context.from {
        MessageOrigin::Local(_) => None,
        MessageOrigin::Peer { host, .. } => Some(host.clone()),
    };
    let coalesces = M::OVERLOAD == OverloadPolicy::Coalesce;
    let coalesce_key = coalesces.then(|| (M::NAME, body.coalesce_key(), host()));
    let payload = Box::new(TellPayload::<A, M>(Some(body), PhantomData));
    Envelope { trace_context, name: M::NAME, deadline: None, queued_at: now, coalesce_key, payload }
}

pub(crate) fn ask_envelope<A, M>(
    body: M,
    trace_context: TraceContext,
    now: Duration,
    deadline: Deadline,
    reply: ReplySender<M::Reply>,
) -> Envelope
where
    A: Actor<Context = Context<A>> + Handler<Ask<M>>,
    M: ActorMessage,
{
    Envelope {
        trace_context,
        name: M::NAME,
        deadline: Some(deadline),
        queued_at: now,
        coalesce_key: None,
        payload: Box::new(AskPayload::<A, M> { body, deadline, reply, actor: PhantomData }),
    }
}

/// Message IDs start at 1; 0 means "none".
pub(crate) const FIRST_MESSAGE_ID: EnvelopeId = EnvelopeId(1);

#[cfg(test)]
mod tests;
