//! The actor `ingress-controller`: receives changes, decides when the controller reconciles, and sends its writes.
//!
//! Reconciles never overlap: the next one is scheduled when the writes of the last one have finished. A restarted actor
//! reads everything again, and the proxies keep their configuration in the meantime.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::ObjectChange;
use kactor_cache::events::writer::EventWriter;
use kactor_cache::leader::{Batch, BatchItem, RequestActorHandle, Traced, send_items};
use kactor_cache::reflector::{ChangeBatch, WakeFilter};
use kactor_cache::watches::Watches;
use kactor_json::{Value, json};
use kactor_protocol::{ActorName, TraceId};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, report};

use crate::acme::{AcmeNetwork, IssuerConfig, IssuerHandle};
use crate::acme_requests::worker_addresses;
use crate::controller::{IngressConfig, IngressController, RESYNC_INTERVAL};
use crate::workers::IngressWorkers;
use crate::writes::{SendWrites, WritesFinished};
use crate::{default_class, requests};

/// Delay between reconciles, so that bursts of changes are batched.
const DEBOUNCE: Duration = Duration::from_millis(50);
const FAILURE_SOURCE: &str = "controller";
/// An object that causes a panic does so on every control host, so the failure must not stop the host. The backoff
/// keeps the restarts below this limit, so the actor recovers when the object is removed.
const SUPERVISION: SupervisionPolicy =
    SupervisionPolicy { restarts_max: 100, ..SupervisionPolicy::NON_ESSENTIAL };

/// Starts the controller. Call it once the default objects are durable. The result serves the workers' polls.
///
/// # Errors
/// Fails if the actor cannot be started, for example because it is already running.
pub fn start(config: IngressConfig) -> Result<IngressWorkers, ActorStartError> {
    start_with(config, None)
}

/// Like [`start`], but a simulation can replace the network that ACME uses.
///
/// # Errors
/// As for [`start`].
pub fn start_with(
    config: IngressConfig,
    acme_network: Option<Arc<dyn AcmeNetwork>>,
) -> Result<IngressWorkers, ActorStartError> {
    let (system, api) = (config.system.clone(), config.api.clone());
    let workers = IngressWorkers::new(system.env(), &config.cache);
    let events = EventWriter::start(system.env(), config.cache.clone(), requests::event_sink(&api));
    let (config, actor_workers) = (Arc::new(config), workers.clone());
    let issuer = start_issuer(&config, &events, acme_network).transpose()?;
    let child = ChildSpec::new(requests::NAME, Executor::Control).restart(SUPERVISION);
    system.start(child, move || {
        IngressActor::new(&config, &actor_workers, &events, issuer.clone())
    })?;
    default_class::start(api);
    Ok(workers)
}

/// Returns `None` without `--acme-email`.
fn start_issuer(
    config: &Arc<IngressConfig>,
    events: &EventWriter,
    network: Option<Arc<dyn AcmeNetwork>>,
) -> Option<Result<IssuerHandle, ActorStartError>> {
    let (settings, hosts) = (config.acme.clone()?, config.clone());
    let serving_hosts = move || {
        let mut addresses = worker_addresses(&hosts.cache.snapshot());
        addresses.extend((hosts.peer_addresses)());
        addresses.insert((hosts.address)());
        addresses
    };
    Some(IssuerHandle::start(IssuerConfig {
        system: config.system.clone(),
        settings,
        network,
        api: config.api.clone(),
        cache: config.cache.clone(),
        events: events.clone(),
        serving_hosts: Arc::new(serving_hosts),
        http_port: config.listen.ports.http,
    }))
}

/// The actor has just started or fell too far behind the cache.
struct Resync;

impl BatchItem for Resync {
    const MESSAGE_NAME: &'static str = "Resync";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("all objects")
    }
}

/// The reports themselves are in `IngressWorkers`, which outlives a restart of the actor.
struct WorkersChanged;

impl BatchItem for WorkersChanged {
    const MESSAGE_NAME: &'static str = "WorkersChanged";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a worker started to poll or changed its report")
    }
}

async fn notify<T: BatchItem>(recipient: &Recipient<Batch<T>>, item: T) -> Option<()> {
    send_items(recipient, vec![Traced { trace: TraceId::NONE, item }]).await
}

/// Sends the actor the changes of the cache and of the workers, on the leader and on followers, until it stops.
async fn forward_changes(
    actor: ActorRef<IngressActor>,
    config: Arc<IngressConfig>,
    workers: IngressWorkers,
) -> Option<()> {
    let view = ActorName::new("view").expect("the name is valid");
    let filter: WakeFilter = Arc::new(|change, _| IngressController::is_watched(change));
    let (subscription, store) =
        (config.cache.subscribe_filtered(Watches::All, Some(filter)), config.api.store());
    config.cache.wait_for_revision(store.revision()).await;
    let forward_batch = async |batch| {
        let ChangeBatch::Changes(changes) = batch else {
            return notify(&actor.recipient::<Batch<Resync>>(), Resync).await;
        };
        let traced = |item: ObjectChange| Traced {
            trace: store.shared_state().trace_of(item.revision),
            item,
        };
        let changes = changes.into_iter().filter(IngressController::is_watched).map(traced);
        send_items(&actor.recipient::<Batch<ObjectChange>>(), changes.collect()).await
    };
    let worker_changes = actor.recipient::<Batch<WorkersChanged>>();
    loop {
        tokio::select! {
            biased;
            batch = subscription.next() => TraceContext::on_behalf_of(view.clone(), forward_batch(batch)).await?,
            () = workers.changed() => notify(&worker_changes, WorkersChanged).await?,
        }
    }
}

struct IngressActor {
    config: Arc<IngressConfig>,
    workers: IngressWorkers,
    /// `None` while a reconcile owns it.
    controller: Option<IngressController>,
    requests: RequestActorHandle<SendWrites>,
    /// The trace of the first change since the last reconcile, if there was a change.
    pending_trace: Option<TraceId>,
    is_writing: bool,
    /// When the last reconcile and its writes finished.
    finished_at: Duration,
    timer: Option<SpawnHandle>,
}

impl IngressActor {
    fn new(
        config: &Arc<IngressConfig>,
        workers: &IngressWorkers,
        events: &EventWriter,
        issuer: Option<IssuerHandle>,
    ) -> Self {
        let controller =
            IngressController::new(config.clone(), workers.clone(), events.clone(), issuer);
        Self {
            config: config.clone(),
            workers: workers.clone(),
            controller: Some(controller),
            requests: RequestActorHandle::default(),
            pending_trace: None,
            is_writing: false,
            finished_at: Duration::ZERO,
            timer: None,
        }
    }

    fn controller(&mut self) -> &mut IngressController {
        self.controller.as_mut().expect("no message is handled during a reconcile")
    }

    fn request_reconcile(&mut self, trace: TraceId, ctx: &mut Context<Self>) {
        if self.pending_trace.is_none() {
            self.pending_trace = Some(trace);
            if !self.is_writing {
                self.schedule(DEBOUNCE, ctx);
            }
        }
    }

    /// Replaces the timer with one that starts a reconcile `delay` after the last one.
    fn schedule(&mut self, delay: Duration, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        let sleep = self.config.system.env().clock.sleep_until(self.finished_at + delay);
        self.timer =
            Some(ctx.spawn(sleep.into_actor(self).map(|(), actor, ctx| actor.reconcile(ctx))));
    }

    /// Messages wait in the mailbox until the new routes are built, because the routes decide which changes matter.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        self.timer = None;
        let trace = self.pending_trace.take();
        let mut controller = self.controller.take().expect("reconciles do not overlap");
        let sync = async move {
            controller.sync(trace.is_some()).await;
            controller
        };
        ctx.wait(sync.into_actor(self).map(move |controller, actor, ctx| {
            match actor.controller.insert(controller).plan_writes() {
                Some(writes) => {
                    actor.is_writing = true;
                    actor.requests.send(trace.unwrap_or(TraceId::NONE), writes);
                }
                None => actor.finish_reconcile(None, ctx),
            }
        }));
    }

    fn finish_reconcile(&mut self, failure: Option<String>, ctx: &mut Context<Self>) {
        // An inactive controller does not retry, so nothing would end its failure.
        let failure = failure.filter(|_| self.controller().is_active());
        report::attempt("failed to update Ingresses and Gateways", failure);
        if self.controller().is_loaded() {
            self.config.problems.set(FAILURE_SOURCE, None);
        }
        self.is_writing = false;
        self.finished_at = self.config.system.env().monotonic();
        if self.pending_trace.is_some() {
            self.schedule(DEBOUNCE, ctx);
        } else if self.controller().is_active() {
            self.schedule(RESYNC_INTERVAL, ctx);
        }
    }
}

impl Drop for IngressActor {
    /// The next actor removes the problem when it has finished a reconcile.
    fn drop(&mut self) {
        let message = format!(
            "the ingress controller has failed and is being restarted, so this host and its workers may serve \
             outdated rules; see the log and `kactor inspect {}`",
            requests::NAME
        );
        self.config.problems.set(FAILURE_SOURCE, Some(message));
    }
}

impl Actor for IngressActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let this: ActorRef<Self> =
            self.config.system.find(requests::NAME).expect("a running actor is registered");
        ctx.spawn(self.requests.run(&this, Executor::Control).into_actor(self));
        let changes = forward_changes(this, self.config.clone(), self.workers.clone());
        ctx.spawn(changes.into_actor(self).map(|_, _, _| ()));
    }
}

impl Inspect for IngressActor {
    const KIND: &'static str = "IngressController";

    fn state(&self) -> Value {
        json!({
            "routing": self.controller.as_ref().map(IngressController::summary),
            "pendingChanges": self.pending_trace.is_some(),
            "writing": self.is_writing,
        })
    }
}

impl Handler<Tell<Batch<ObjectChange>>> for IngressActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<ObjectChange>>, ctx: &mut Context<Self>) {
        for Traced { trace, item } in tell.body.into_items() {
            if self.controller().record_change(&item) {
                self.request_reconcile(trace, ctx);
            }
        }
    }
}

impl Handler<Tell<Batch<Resync>>> for IngressActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<Resync>>, ctx: &mut Context<Self>) {
        annotate(&tell.body);
        self.controller().mark_all_stale();
        self.request_reconcile(TraceId::NONE, ctx);
    }
}

impl Handler<Tell<Batch<WorkersChanged>>> for IngressActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<WorkersChanged>>, ctx: &mut Context<Self>) {
        annotate(&tell.body);
        self.request_reconcile(TraceId::NONE, ctx);
    }
}

impl Handler<Tell<Batch<WritesFinished>>> for IngressActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<WritesFinished>>, ctx: &mut Context<Self>) {
        for outcome in self.requests.receive(tell.body) {
            let failure = outcome.item.failure();
            self.controller().record_outcome(outcome.item);
            self.finish_reconcile(failure, ctx);
        }
    }
}
