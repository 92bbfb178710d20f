//! `ActorRef`: one reference type for both local and remote actors.
//!
//! A local message is moved into the mailbox; a remote one is encoded once and sent through the transport. Delivery is
//! at most once, and ordered per sender and receiver. All sends are bounded: if the mailbox is full, the sender waits
//! or gets `Overloaded`. The message table in `kactor_protocol` lists the messages that may cross hosts and who may
//! send them.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use actix::fut::ActorFutureExt;
use actix::{Actor, AsyncContext, Context, Handler, WrapFuture};
use bytes::Bytes;
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::OverloadPolicy;
use kactor_protocol::{ActorAddress, Deadline};

use crate::cell::{ActorCell, Inspect, RemoteRoute};
use crate::env::BoxFuture;
use crate::mailbox::{
    Envelope, Mailbox, MailboxPermit, ReserveError, TellPayload, ask_envelope, tell_envelope,
};
use crate::message::{ActorMessage, Ask, MessageCodec, ReplySender, Tell, TraceContext};
use crate::remote;
use crate::system::{ActorSystem, LocalDelivery};

/// How long `tell` waits for mailbox capacity before the message becomes a dead letter. `ask` waits until its own
/// deadline instead.
pub const TELL_WAIT_MAX: Duration = Duration::from_secs(30);

/// A handle for sending messages to an actor. Cheap to clone; does not keep the actor alive.
pub struct ActorRef<A: Actor> {
    system: ActorSystem,
    location: ActorLocation,
    actor: PhantomData<fn(A)>,
}

#[derive(Clone)]
enum ActorLocation {
    Local(Arc<ActorCell>),
    Remote(Arc<ActorAddress>),
}

impl<A: Actor> Clone for ActorRef<A> {
    fn clone(&self) -> Self {
        Self { system: self.system.clone(), location: self.location.clone(), actor: PhantomData }
    }
}

/// A message that `try_tell` failed to deliver, with the reason.
#[derive(Debug)]
pub struct UndeliveredMessage<M> {
    pub body: M,
    pub reason: Rejection,
}

impl<A: Inspect> ActorRef<A> {
    pub(crate) fn local(system: ActorSystem, cell: Arc<ActorCell>) -> Self {
        Self { system, location: ActorLocation::Local(cell), actor: PhantomData }
    }

    pub(crate) fn remote(system: ActorSystem, address: ActorAddress) -> Self {
        Self { system, location: ActorLocation::Remote(Arc::new(address)), actor: PhantomData }
    }

    pub fn address(&self) -> &ActorAddress {
        match &self.location {
            ActorLocation::Local(cell) => &cell.info.address,
            ActorLocation::Remote(address) => address,
        }
    }

    pub fn system(&self) -> &ActorSystem {
        &self.system
    }

    /// Sends a message without expecting a reply. Waits while a local mailbox is full, unless the message is
    /// `OverloadPolicy::Shed`. The caller's trace context is captured now; the message is sent when the future is
    /// polled.
    pub fn tell<M: ActorMessage>(
        &self,
        body: M,
    ) -> impl Future<Output = Result<(), Rejection>> + Send + 'static
    where
        A: Handler<Tell<M>>,
    {
        let (this, trace_context) = (self.clone(), self.system.trace_context());
        async move {
            match &this.location {
                ActorLocation::Local(cell) => {
                    tell_local::<A, M>(&this.system, cell, body, trace_context).await
                }
                ActorLocation::Remote(address) => {
                    remote::tell(&this.system, address, body, trace_context).await
                }
            }
        }
    }

    /// Sends a message if the mailbox has capacity right now. Works only for local actors.
    pub fn try_tell<M: ActorMessage>(&self, body: M) -> Result<(), UndeliveredMessage<M>>
    where
        A: Handler<Tell<M>>,
    {
        let ActorLocation::Local(cell) = &self.location else {
            let reason =
                Rejection::Malformed { reason: "try_tell cannot send to a remote actor".into() };
            return Err(UndeliveredMessage { body, reason });
        };
        let body = match round_trip(&self.system, body) {
            Ok(body) => body,
            Err((body, reason)) => return Err(UndeliveredMessage { body, reason }),
        };
        let envelope =
            tell_envelope::<A, M>(body, self.system.trace_context(), self.system.env().monotonic());
        let Some(envelope) = cell.mailbox.coalesce(envelope) else { return Ok(()) };
        let permit = match cell.mailbox.try_reserve() {
            Ok(permit) => permit,
            Err(ReserveError::Full) => {
                return Err(into_undelivered::<A, M>(envelope, Rejection::Overloaded));
            }
            Err(ReserveError::Closed) => {
                return Err(into_undelivered::<A, M>(envelope, Rejection::Stopped));
            }
        };
        cell.mailbox
            .push(envelope, permit)
            .map_err(|it| into_undelivered::<A, M>(*it, Rejection::Stopped))
    }

    /// Sends a message from inside a handler. The sending actor processes no messages while it waits for capacity.
    pub fn tell_from<M, B>(&self, sender: &B, ctx: &mut Context<B>, body: M)
    where
        A: Handler<Tell<M>>,
        M: ActorMessage,
        B: Actor<Context = Context<B>>,
    {
        let undelivered = match self.location {
            ActorLocation::Local(_) => match self.try_tell(body) {
                Ok(()) => return,
                Err(undelivered) => undelivered.body,
            },
            ActorLocation::Remote(..) => body,
        };
        ctx.wait(self.tell(undelivered).into_actor(sender).map(|_, _, _| ()));
    }

    /// Sends a message and waits for the reply until `deadline`. Every failure to get a reply is a `Rejection`.
    pub fn ask<M: ActorMessage>(
        &self,
        body: M,
        deadline: Deadline,
    ) -> impl Future<Output = Result<M::Reply, Rejection>> + Send + 'static
    where
        A: Handler<Ask<M>>,
    {
        let (this, trace_context) = (self.clone(), self.system.trace_context());
        async move {
            match &this.location {
                ActorLocation::Local(cell) => {
                    ask_local::<A, M>(&this.system, cell, body, trace_context, deadline).await
                }
                ActorLocation::Remote(address) => {
                    remote::ask(&this.system, address, body, trace_context, deadline).await
                }
            }
        }
    }

    /// Returns a type-erased handle that sends `M` to the actor with `tell`. Actors in other crates should hold this
    /// handle.
    pub fn recipient<M: ActorMessage>(&self) -> Recipient<M>
    where
        A: Handler<Tell<M>>,
    {
        let this = self.clone();
        Recipient { send: Arc::new(move |body| Box::pin(this.tell(body))) }
    }

    /// Returns a type-erased handle that sends `M` to the actor with `ask`.
    pub fn request_sender<M: ActorMessage>(&self) -> RequestSender<M>
    where
        A: Handler<Ask<M>>,
    {
        let this = self.clone();
        RequestSender { send: Arc::new(move |body, deadline| Box::pin(this.ask(body, deadline))) }
    }

    /// Allows other hosts to send `M` to this actor with `tell`, subject to the permissions in the message table.
    /// Local-only messages never cross hosts.
    pub fn accept_remote_tells<M: ActorMessage>(&self) -> &Self
    where
        A: Handler<Tell<M>>,
    {
        let system = self.system.clone();
        self.add_route::<M>(move |cell, codec| {
            Arc::new(move |bytes, trace_context, _| {
                let sent = (codec.decode)(&bytes).map_err(malformed).and_then(|body| {
                    tell_nowait::<A, M>(&system, &cell, body, trace_context).map(|()| Bytes::new())
                });
                Box::pin(std::future::ready(sent))
            })
        })
    }

    /// Allows other hosts to send `M` to this actor with `ask`, subject to the permissions in the message table.
    pub fn accept_remote_asks<M: ActorMessage>(&self) -> &Self
    where
        A: Handler<Ask<M>>,
    {
        let system = self.system.clone();
        self.add_route::<M>(move |cell, codec| {
            Arc::new(move |bytes, trace_context, deadline| {
                let body = match (codec.decode)(&bytes) {
                    Ok(body) => body,
                    Err(error) => return Box::pin(std::future::ready(Err(malformed(error)))),
                };
                // Enqueue now, outside the future, to preserve arrival order.
                let pending_reply =
                    ask_nowait::<A, M>(&system, &cell, body, trace_context, deadline);
                let (env, encode_reply) = (system.env().clone(), codec.encode_reply);
                Box::pin(async move {
                    let reply = await_reply(&env, pending_reply?, deadline).await?;
                    encode_reply(&reply).map_err(malformed)
                })
            })
        })
    }

    fn add_route<M: ActorMessage>(
        &self,
        route: impl FnOnce(Arc<ActorCell>, MessageCodec<M>) -> RemoteRoute,
    ) -> &Self {
        let (ActorLocation::Local(cell), Some(codec)) = (&self.location, M::codec()) else {
            panic!("remote routes require a local actor and a message from the message table");
        };
        cell.add_route(codec.id, route(cell.clone(), codec));
        self
    }
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> Rejection {
    Rejection::Malformed { reason: error.to_string() }
}

/// With `LocalDelivery::Serialized`, encodes and decodes every message that could cross hosts, to check that it
/// round-trips.
fn round_trip<M: ActorMessage>(system: &ActorSystem, body: M) -> Result<M, (M, Rejection)> {
    match (system.delivery(), M::codec()) {
        (LocalDelivery::Serialized, Some(codec)) => {
            let decoded = (codec.encode)(&body).and_then(|it| (codec.decode)(&it));
            decoded.map_err(|error| (body, malformed(error)))
        }
        _ => Ok(body),
    }
}

fn round_trip_reply<M: ActorMessage>(
    system: &ActorSystem,
    reply: M::Reply,
) -> Result<M::Reply, Rejection> {
    match (system.delivery(), M::codec()) {
        (LocalDelivery::Serialized, Some(codec)) => {
            (codec.encode_reply)(&reply).and_then(|it| (codec.decode_reply)(&it)).map_err(malformed)
        }
        _ => Ok(reply),
    }
}

fn into_undelivered<A, M>(mut envelope: Envelope, reason: Rejection) -> UndeliveredMessage<M>
where
    A: Actor<Context = Context<A>> + Handler<Tell<M>>,
    M: ActorMessage,
{
    let payload = envelope.payload.as_any().downcast_mut::<TellPayload<A, M>>();
    let body =
        payload.and_then(|it| it.0.take()).expect("the envelope was just created with this type");
    UndeliveredMessage { body, reason }
}

/// Reserves a mailbox slot. If the mailbox is full and the overload policy allows waiting, waits until `wait_deadline`.
async fn reserve_slot(
    system: &ActorSystem,
    mailbox: &Mailbox,
    overload: OverloadPolicy,
    wait_deadline: Duration,
) -> Result<MailboxPermit, Rejection> {
    match mailbox.try_reserve() {
        Ok(permit) => Ok(permit),
        Err(ReserveError::Closed) => Err(Rejection::Stopped),
        Err(ReserveError::Full) if overload == OverloadPolicy::Shed => Err(Rejection::Overloaded),
        Err(ReserveError::Full) => tokio::select! {
            biased;
            permit = mailbox.reserve() => permit.map_err(|_| Rejection::Stopped),
            () = system.env().clock.sleep_until(wait_deadline) => Err(Rejection::Overloaded),
        },
    }
}

async fn tell_local<A, M>(
    system: &ActorSystem,
    cell: &ActorCell,
    body: M,
    trace_context: TraceContext,
) -> Result<(), Rejection>
where
    A: Inspect + Handler<Tell<M>>,
    M: ActorMessage,
{
    let body = round_trip(system, body).map_err(|(_, error)| error)?;
    let now = system.env().monotonic();
    enqueue_tell(system, cell, tell_envelope::<A, M>(body, trace_context, now), M::OVERLOAD).await
}

async fn enqueue_tell(
    system: &ActorSystem,
    cell: &ActorCell,
    envelope: Envelope,
    overload: OverloadPolicy,
) -> Result<(), Rejection> {
    let Some(envelope) = cell.mailbox.coalesce(envelope) else { return Ok(()) };
    let record_dead_letter = |envelope: &Envelope, reason: &str| {
        let address = &cell.info.address;
        system.record_dead_letter(address, &envelope.trace_context, envelope.name, reason);
    };
    let wait_deadline = envelope.queued_at + TELL_WAIT_MAX;
    let permit = reserve_slot(system, &cell.mailbox, overload, wait_deadline).await;
    let permit = permit.inspect_err(|error| record_dead_letter(&envelope, &error.to_string()))?;
    cell.mailbox.push(envelope, permit).map_err(|envelope| {
        record_dead_letter(&envelope, "the actor stopped");
        Rejection::Stopped
    })
}

/// Enqueues a tell without waiting, as required for messages from other hosts.
fn tell_nowait<A, M>(
    system: &ActorSystem,
    cell: &ActorCell,
    body: M,
    trace_context: TraceContext,
) -> Result<(), Rejection>
where
    A: Inspect + Handler<Tell<M>>,
    M: ActorMessage,
{
    let envelope = tell_envelope::<A, M>(body, trace_context, system.env().monotonic());
    let Some(envelope) = cell.mailbox.coalesce(envelope) else { return Ok(()) };
    enqueue_nowait(system, cell, envelope)
}

fn enqueue_nowait(
    system: &ActorSystem,
    cell: &ActorCell,
    envelope: Envelope,
) -> Result<(), Rejection> {
    let rejected = match cell.mailbox.try_reserve() {
        Ok(permit) => match cell.mailbox.push(envelope, permit) {
            Ok(()) => return Ok(()),
            Err(envelope) => (envelope, Rejection::Stopped),
        },
        Err(ReserveError::Full) => (Box::new(envelope), Rejection::Overloaded),
        Err(ReserveError::Closed) => (Box::new(envelope), Rejection::Stopped),
    };
    let (envelope, error) = rejected;
    system.record_dead_letter(
        &cell.info.address,
        &envelope.trace_context,
        envelope.name,
        &error.to_string(),
    );
    Err(error)
}

type ReplyReceiver<R> = tokio::sync::oneshot::Receiver<Result<R, Rejection>>;

fn ask_nowait<A, M>(
    system: &ActorSystem,
    cell: &ActorCell,
    body: M,
    trace_context: TraceContext,
    deadline: Deadline,
) -> Result<ReplyReceiver<M::Reply>, Rejection>
where
    A: Inspect + Handler<Ask<M>>,
    M: ActorMessage,
{
    let (reply, receiver) = ReplySender::new();
    let now = system.env().monotonic();
    enqueue_nowait(system, cell, ask_envelope::<A, M>(body, trace_context, now, deadline, reply))?;
    Ok(receiver)
}

async fn ask_local<A, M>(
    system: &ActorSystem,
    cell: &ActorCell,
    body: M,
    trace_context: TraceContext,
    deadline: Deadline,
) -> Result<M::Reply, Rejection>
where
    A: Inspect + Handler<Ask<M>>,
    M: ActorMessage,
{
    let body = round_trip(system, body).map_err(|(_, error)| error)?;
    let address = &cell.info.address;
    let permit = reserve_slot(system, &cell.mailbox, M::OVERLOAD, deadline.at()).await;
    let permit = permit.inspect_err(|error| {
        system.record_dead_letter(address, &trace_context, M::NAME, &error.to_string());
    })?;
    let (reply, receiver) = ReplySender::new();
    let now = system.env().monotonic();
    let envelope = ask_envelope::<A, M>(body, trace_context, now, deadline, reply);
    if let Err(envelope) = cell.mailbox.push(envelope, permit) {
        system.record_dead_letter(address, &envelope.trace_context, M::NAME, "the actor stopped");
        return Err(Rejection::Stopped);
    }
    round_trip_reply::<M>(system, await_reply(system.env(), receiver, deadline).await?)
}

async fn await_reply<R>(
    env: &crate::env::Env,
    receiver: ReplyReceiver<R>,
    deadline: Deadline,
) -> Result<R, Rejection> {
    tokio::select! {
        biased;
        reply = receiver => reply.unwrap_or(Err(Rejection::Stopped)),
        () = env.clock.sleep_until(deadline.at()) => Err(Rejection::DeadlineExceeded),
    }
}

/// A type-erased handle to an actor that accepts `M`.
pub struct Recipient<M: ActorMessage> {
    send: Arc<dyn Fn(M) -> BoxFuture<Result<(), Rejection>> + Send + Sync>,
}

impl<M: ActorMessage> Clone for Recipient<M> {
    fn clone(&self) -> Self {
        Self { send: self.send.clone() }
    }
}

impl<M: ActorMessage> Recipient<M> {
    /// See `ActorRef::tell`.
    pub fn tell(&self, body: M) -> BoxFuture<Result<(), Rejection>> {
        (self.send)(body)
    }
}

impl ActorSystem {
    /// Returns a handle that sends `M` to a remote actor with `tell`, for callers that cannot name the actor's type.
    pub fn remote_recipient<M: ActorMessage>(&self, address: ActorAddress) -> Recipient<M> {
        let (system, address) = (self.clone(), Arc::new(address));
        let send = move |body| {
            let (system, address, trace_context) =
                (system.clone(), address.clone(), system.trace_context());
            let sent = async move { remote::tell(&system, &address, body, trace_context).await };
            Box::pin(sent) as BoxFuture<_>
        };
        Recipient { send: Arc::new(send) }
    }

    /// Returns a handle that sends `M` to a remote actor with `ask`, for callers that cannot name the actor's type.
    pub fn remote_request_sender<M: ActorMessage>(
        &self,
        address: ActorAddress,
    ) -> RequestSender<M> {
        let (system, address) = (self.clone(), Arc::new(address));
        let send = move |body, deadline| {
            let (system, address, trace_context) =
                (system.clone(), address.clone(), system.trace_context());
            let pending_reply =
                async move { remote::ask(&system, &address, body, trace_context, deadline).await };
            Box::pin(pending_reply) as BoxFuture<_>
        };
        RequestSender { send: Arc::new(send) }
    }
}

type AskFn<M> =
    dyn Fn(M, Deadline) -> BoxFuture<Result<<M as ActorMessage>::Reply, Rejection>> + Send + Sync;

/// A type-erased handle to an actor that replies to `M`.
pub struct RequestSender<M: ActorMessage> {
    send: Arc<AskFn<M>>,
}

impl<M: ActorMessage> Clone for RequestSender<M> {
    fn clone(&self) -> Self {
        Self { send: self.send.clone() }
    }
}

impl<M: ActorMessage> RequestSender<M> {
    /// See `ActorRef::ask`.
    pub fn ask(&self, body: M, deadline: Deadline) -> BoxFuture<Result<M::Reply, Rejection>> {
        (self.send)(body, deadline)
    }
}
