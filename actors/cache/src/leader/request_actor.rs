//! The actor that sends the API requests of one controller or of the scheduler, concurrently, and returns their
//! outcomes.
//!
//! The controller or scheduler is its parent actor, or owner. If the request actor fails, the owner restarts too and
//! resyncs, so that it never waits for a lost outcome. If the owner fails, its requests are canceled. A write that was
//! already proposed may still commit; the restarted owner deletes any surplus objects when it sees that write.

use std::cell::Cell;
use std::rc::Rc;
use std::task::Poll;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use kactor_json::{Value, json};
use kactor_protocol::TraceId;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;

use super::batch::{Batch, BatchItem, LocalQueue, Traced, send_items};

/// A unit of work that calls the API. The owner of the request actor limits how many are in flight.
pub trait LeaderRequest: BatchItem {
    type Outcome: BatchItem;

    /// Calls the API as part of `trace`.
    fn send(self, trace: TraceId) -> LocalBoxFuture<'static, Self::Outcome>;
}

/// The owner's handle to its request actor. Each incarnation of the owner (one run between restarts) has its own
/// handle.
pub struct RequestActorHandle<R> {
    queue: Rc<LocalQueue<Traced<R>>>,
    n_in_flight: usize,
}

impl<R> Default for RequestActorHandle<R> {
    fn default() -> Self {
        Self { queue: Rc::default(), n_in_flight: 0 }
    }
}

impl<R: LeaderRequest> RequestActorHandle<R> {
    /// Adds the request to the next batch.
    pub fn send(&mut self, trace: TraceId, request: R) {
        self.n_in_flight += 1;
        self.queue.push(Traced { trace, item: request });
    }

    /// Returns the outcomes in a message, or an empty list if they are for an earlier incarnation of the owner. Such
    /// stale messages arrive before this incarnation has sent any request, which is how they are detected.
    pub fn receive(&mut self, batch: Batch<R::Outcome>) -> Vec<Traced<R::Outcome>> {
        let outcomes = batch.into_items();
        let Some(remaining) = self.n_in_flight.checked_sub(outcomes.len()) else {
            return Vec::new();
        };
        self.n_in_flight = remaining;
        outcomes
    }

    /// Returns the future that sends the batches, which the owner spawns in its own context. It starts the actor
    /// `requests/NAME` at the first request, because most controllers of a cluster never send one.
    pub fn run<A>(&self, owner: &ActorRef<A>, executor: Executor) -> LocalBoxFuture<'static, ()>
    where
        A: Inspect + Handler<Tell<Batch<R::Outcome>>>,
    {
        let (queue, system) = (self.queue.clone(), owner.system().clone());
        let parent = owner.address().name.to_string();
        let name = format!("requests/{}", parent.trim_start_matches("controller/"));
        let child = ChildSpec::new(name, executor)
            .with_parent(parent)
            .restart(SupervisionPolicy { restarts_max: 0, ..SupervisionPolicy::ESSENTIAL });
        let owner = owner.recipient::<Batch<R::Outcome>>();
        Box::pin(async move {
            let mut requests = queue.next().await;
            let actor = system
                .start(child, move || RequestActor::<R>::new(owner.clone()))
                .expect("the owner is running, and its previous children have stopped");
            let actor = actor.recipient::<Batch<R>>();
            while send_items(&actor, requests).await.is_some() {
                requests = queue.next().await;
            }
        })
    }
}

type PendingOutcome<O> = LocalBoxFuture<'static, Traced<O>>;

struct RequestActor<R: LeaderRequest> {
    owner: Recipient<Batch<R::Outcome>>,
    /// Requests that have arrived and have not been polled yet.
    incoming: Rc<LocalQueue<PendingOutcome<R::Outcome>>>,
    n_received: u64,
    n_finished: Rc<Cell<u64>>,
}

impl<R: LeaderRequest> RequestActor<R> {
    fn new(owner: Recipient<Batch<R::Outcome>>) -> Self {
        Self { owner, incoming: Rc::default(), n_received: 0, n_finished: Rc::default() }
    }
}

impl<R: LeaderRequest> Actor for RequestActor<R> {
    type Context = Context<Self>;

    /// Runs two futures, so that requests make progress while the owner is busy.
    fn started(&mut self, ctx: &mut Context<Self>) {
        let finished: Rc<LocalQueue<Traced<R::Outcome>>> = Rc::default();
        let (incoming, outcomes) = (self.incoming.clone(), finished.clone());
        let n_finished = self.n_finished.clone();
        let mut running: FuturesUnordered<PendingOutcome<R::Outcome>> = FuturesUnordered::new();
        let drive_requests = std::future::poll_fn(move |context| {
            running.extend(incoming.take(context));
            while let Poll::Ready(Some(outcome)) = running.poll_next_unpin(context) {
                n_finished.set(n_finished.get() + 1);
                outcomes.push(outcome);
            }
            Poll::<()>::Pending
        });
        ctx.spawn(drive_requests.into_actor(self));
        let owner = self.owner.clone();
        let return_outcomes =
            async move { while send_items(&owner, finished.next().await).await.is_some() {} };
        ctx.spawn(return_outcomes.into_actor(self));
    }
}

impl<R: LeaderRequest> Inspect for RequestActor<R> {
    const KIND: &'static str = "Requests";

    fn state(&self) -> Value {
        json!({"received": self.n_received, "inFlight": self.n_received - self.n_finished.get()})
    }
}

impl<R: LeaderRequest> Handler<Tell<Batch<R>>> for RequestActor<R> {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<R>>, _: &mut Context<Self>) {
        for Traced { trace, item: request } in tell.body.into_items() {
            self.n_received += 1;
            let outcome = TraceContext::resume(trace, request.send(trace));
            self.incoming.push(Box::pin(async move { Traced { trace, item: outcome.await } }));
        }
    }
}
