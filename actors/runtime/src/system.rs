//! The actors of one host: starting, looking up, watching and stopping them.
//!
//! The registry maps names to actor cells; an actor is removed when it terminates. Undeliverable messages are recorded
//! here as dead letters.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kactor_protocol::address::NameError;
use kactor_protocol::inspection::DeadLetterRow;
use kactor_protocol::{
    ActorAddress, ActorName, Deadline, EnvelopeId, HostId, Incarnation, TraceId,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::actor_ref::{ActorRef, Recipient};
use crate::cell::{
    ActorCell, ActorInfo, ActorInstance, Inspect, InstanceFactory, SupervisionSignals,
};
use crate::env::Env;
use crate::mailbox::{FIRST_MESSAGE_ID, Mailbox};
use crate::message::{ActorMessage, MessageOrigin, TraceContext, current_scope, current_trace};
use crate::recorder::{DeadLetters, StepFacts, TraceEvent, TraceEventLog};
use crate::remote::Transport;
use crate::supervise::{ChildSpec, ShutdownGuard, StopOrder, Supervisor};

pub(crate) mod background;

/// Maximum number of watches on one actor or one peer.
pub const WATCHES_MAX: usize = 64;
/// How long a stopping actor may take before it is aborted.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// How messages are passed between actors of the same host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalDelivery {
    /// Messages are passed by value, without serialization.
    ByValue,
    /// Messages that may cross hosts are encoded and decoded even locally, so that tests catch serialization bugs.
    Serialized,
}

/// All actors of one host. Clones refer to the same system.
#[derive(Clone)]
pub struct ActorSystem(Arc<ActorSystemInner>);

struct ActorSystemInner {
    env: Env,
    host: HostId,
    incarnation: Incarnation,
    delivery: LocalDelivery,
    transport: Option<Arc<dyn Transport>>,
    registry: Arc<Mutex<ActorRegistry>>,
    dead_letters: DeadLetters,
    trace_events: TraceEventLog,
    next_message_id: AtomicU64,
    next_trace: AtomicU64,
    trace_mask: u64,
    n_started: AtomicU64,
    failure: Mutex<Option<String>>,
    failed: Notify,
}

#[derive(Default)]
struct ActorRegistry {
    actors: BTreeMap<ActorName, Arc<ActorCell>>,
    /// By parent. Every actor that stops looks up its children, which must not take a scan of all actors.
    children: BTreeMap<ActorName, BTreeSet<ActorName>>,
    watches: BTreeMap<ActorName, Vec<Recipient<ActorDown>>>,
    peer_watches: BTreeMap<HostId, Vec<Recipient<PeerDown>>>,
}

/// Notification that a watched actor is gone. Sent once per watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorDown {
    pub actor: ActorName,
    pub reason: DownReason,
}

impl ActorMessage for ActorDown {
    type Reply = ();
    const NAME: &'static str = "ActorDown";
}

/// Why an actor is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownReason {
    /// It stopped by itself or was asked to stop.
    Stopped,
    /// Its restarts were exhausted.
    GaveUp { error: String },
    /// Its task was dropped because the host is shutting down.
    Aborted,
    /// No such actor existed when the watch was registered.
    NotFound,
}

/// Notification that a watched host has become unreachable. Sent once per watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerDown {
    pub host: HostId,
    pub reason: String,
}

impl ActorMessage for PeerDown {
    type Reply = ();
    const NAME: &'static str = "PeerDown";
}

/// Why an actor was not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ActorStartError {
    #[error("an actor named {name} is already running")]
    NameTaken { name: ActorName },
    #[error("invalid actor name {name:?}")]
    InvalidName {
        name: String,
        #[source]
        source: NameError,
    },
    #[error("cannot start actor {name}: its parent {parent} is not running")]
    NoParent { name: ActorName, parent: ActorName },
}

/// A watch was rejected because the limit was reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{watched} already has the maximum of {WATCHES_MAX} watches")]
pub struct TooManyWatches {
    pub watched: String,
}

impl ActorSystemInner {
    fn new(
        env: Env,
        host: HostId,
        incarnation: Incarnation,
        delivery: LocalDelivery,
        transport: Option<Arc<dyn Transport>>,
    ) -> Self {
        let trace_mask = env.random_u64();
        Self {
            env,
            host,
            incarnation,
            delivery,
            transport,
            registry: Arc::default(),
            dead_letters: DeadLetters::default(),
            trace_events: TraceEventLog::default(),
            next_message_id: AtomicU64::new(FIRST_MESSAGE_ID.0),
            next_trace: AtomicU64::new(1),
            trace_mask,
            n_started: AtomicU64::new(0),
            failure: Mutex::default(),
            failed: Notify::new(),
        }
    }
}

impl ActorSystem {
    /// Creates a system without a transport to other hosts.
    pub fn new(env: Env, host: HostId, incarnation: Incarnation, delivery: LocalDelivery) -> Self {
        env.task_supervisor.install(ActorSystemInner::new(
            env.clone(),
            host,
            incarnation,
            delivery,
            None,
        ))
    }

    pub fn with_transport(
        env: Env,
        host: HostId,
        incarnation: Incarnation,
        delivery: LocalDelivery,
        transport: Arc<dyn Transport>,
    ) -> Self {
        env.task_supervisor.install(ActorSystemInner::new(
            env.clone(),
            host,
            incarnation,
            delivery,
            Some(transport),
        ))
    }

    pub fn env(&self) -> &Env {
        &self.0.env
    }

    pub fn host(&self) -> &HostId {
        &self.0.host
    }

    pub fn delivery(&self) -> LocalDelivery {
        self.0.delivery
    }

    pub(crate) fn transport(&self) -> Option<&Arc<dyn Transport>> {
        self.0.transport.as_ref()
    }

    /// Returns the deadline `timeout` from now, for `ActorRef::ask`.
    pub fn deadline(&self, timeout: Duration) -> Deadline {
        Deadline::after(self.0.env.monotonic(), timeout)
    }

    /// Starts a supervised actor. `factory` builds each instance of it, on the executor named in `child`.
    pub fn start<A: Inspect>(
        &self,
        child: ChildSpec,
        factory: impl Fn() -> A + Send + 'static,
    ) -> Result<ActorRef<A>, ActorStartError> {
        let factory = Box::new(move |cell| ActorInstance::new(cell, factory()));
        let cell = self.start_cell(child, A::KIND, TypeId::of::<A>(), factory)?;
        Ok(ActorRef::local(self.clone(), cell))
    }

    fn start_cell(
        &self,
        child: ChildSpec,
        kind: &'static str,
        actor_type: TypeId,
        factory: InstanceFactory,
    ) -> Result<Arc<ActorCell>, ActorStartError> {
        let name = parse_actor_name(&child.name)?;
        let parent = child.parent.as_deref().map(parse_actor_name).transpose()?;
        // All children share the text of the parent's name.
        let parent =
            parent.map(|name| self.entry(&name).map_or(name, |it| it.info.address.name.clone()));
        let start_index = self.0.n_started.fetch_add(1, Ordering::Relaxed);
        let address = ActorAddress {
            host: self.0.host.clone(),
            name: name.clone(),
            incarnation: Incarnation((self.0.incarnation.0 << 32) + start_index + 1),
        };
        let cell = Arc::new(ActorCell {
            clock: self.0.env.clock.clone(),
            actor_type,
            info: ActorInfo::new(address, kind, &child, parent.clone()),
            mailbox: Mailbox::new(child.mailbox_len_max),
            routes: Mutex::default(),
            signals: SupervisionSignals::default(),
        });
        {
            let mut registry = self.registry();
            if registry.actors.contains_key(&name) {
                return Err(ActorStartError::NameTaken { name });
            }
            if let Some(parent) = parent {
                if !registry.actors.contains_key(&parent) {
                    return Err(ActorStartError::NoParent { name, parent });
                }
                registry.children.entry(parent).or_default().insert(name.clone());
            }
            registry.actors.insert(name, cell.clone());
        }
        let task = self.0.env.spawner.spawn_on(child.executor, {
            let guard = ShutdownGuard::new(self.clone(), cell.clone());
            let mut supervisor = Supervisor::new(guard, child.restart, factory);
            Box::new(move || Box::pin(async move { supervisor.run().await }))
        });
        *cell.signals.task.lock() = Some(task);
        Ok(cell)
    }

    /// Returns the running actor with this name, if it has type `A`.
    pub fn find<A: Inspect>(&self, name: &str) -> Option<ActorRef<A>> {
        let cell = self.entry(&ActorName::new(name).ok()?)?;
        (cell.actor_type == TypeId::of::<A>()).then(|| ActorRef::local(self.clone(), cell))
    }

    /// Returns a reference to an actor on another host; its messages go through the transport.
    pub fn remote<A: Inspect>(&self, address: ActorAddress) -> ActorRef<A> {
        ActorRef::remote(self.clone(), address)
    }

    /// Stops an actor and its children, and waits until they are gone. Queued messages become dead letters.
    pub async fn stop(&self, name: &ActorName) {
        if let Some(entry) = self.entry(name) {
            entry.request_stop();
            self.wait_for_exit(entry).await;
        }
    }

    /// Stops all root actors with their children, in `StopOrder`.
    pub async fn stop_all(&self) {
        for stage in [StopOrder::Normal, StopOrder::Last] {
            let stops_in_this_stage = |it: &Arc<ActorCell>| {
                let info = &it.info;
                info.parent.is_none() && info.stop_order <= stage
            };
            let roots: Vec<_> = self.entries("").into_iter().filter(stops_in_this_stage).collect();
            roots.iter().for_each(|it| it.request_stop());
            for root in roots {
                self.wait_for_exit(root).await;
            }
        }
    }

    async fn wait_for_exit(&self, entry: Arc<ActorCell>) {
        let signals = &entry.signals;
        let exited = async {
            loop {
                let notified = signals.on_finished.notified();
                if signals.finished.load(Ordering::Acquire) {
                    return;
                }
                notified.await;
            }
        };
        tokio::select! {
            biased;
            () = exited => {}
            () = self.0.env.sleep(STOP_GRACE) => {
                tracing::warn!(actor = %entry.info.address, "actor did not stop in time; aborting it");
                let task = signals.task.lock().clone();
                task.into_iter().for_each(|it| it.abort());
            }
        }
    }

    pub(crate) async fn stop_children(&self, parent: &ActorName) {
        let children = self.request_stop_of_children(parent);
        for child in children {
            self.wait_for_exit(child).await;
        }
    }

    pub(crate) fn request_stop_of_children(&self, parent: &ActorName) -> Vec<Arc<ActorCell>> {
        let children = self.children(parent);
        children.iter().for_each(|it| it.request_stop());
        children
    }

    pub(crate) fn children(&self, parent: &ActorName) -> Vec<Arc<ActorCell>> {
        let registry = self.registry();
        let names = registry.children.get(parent).into_iter().flatten();
        names.filter_map(|it| registry.actors.get(it).cloned()).collect()
    }

    /// Notifies `watcher` once when the named actor is gone, or immediately if it does not exist.
    pub fn watch(
        &self,
        actor: ActorName,
        watcher: Recipient<ActorDown>,
    ) -> Result<(), TooManyWatches> {
        let mut registry = self.registry();
        if !registry.actors.contains_key(&actor) {
            drop(registry);
            self.tell_in_background(watcher, ActorDown { actor, reason: DownReason::NotFound });
            return Ok(());
        }
        let watches = registry.watches.entry(actor.clone()).or_default();
        if watches.len() == WATCHES_MAX {
            return Err(TooManyWatches { watched: actor.to_string() });
        }
        watches.push(watcher);
        Ok(())
    }

    /// Notifies `watcher` once when the transport loses its connection to the host, or immediately if the host is not
    /// connected.
    pub fn watch_peer(
        &self,
        host: HostId,
        watcher: Recipient<PeerDown>,
    ) -> Result<(), TooManyWatches> {
        {
            let mut registry = self.registry();
            let watches = registry.peer_watches.entry(host.clone()).or_default();
            if watches.len() == WATCHES_MAX {
                return Err(TooManyWatches { watched: host.to_string() });
            }
            watches.push(watcher);
        }
        // Check after registering the watch, so that a host that disconnects in between is reported either here or by
        // `peer_down`.
        if self.transport().is_some_and(|it| !it.is_connected(&host)) {
            self.peer_down(&host, "not connected");
        }
        Ok(())
    }

    /// Called by the transport when it loses the connection to a host.
    pub fn peer_down(&self, host: &HostId, reason: &str) {
        let watchers = self.registry().peer_watches.remove(host).unwrap_or_default();
        for watcher in watchers {
            self.tell_in_background(
                watcher,
                PeerDown { host: host.clone(), reason: reason.into() },
            );
        }
    }

    /// Completes when a root actor has exhausted its restarts. The host can no longer work and should stop.
    pub async fn wait_for_failure(&self) -> String {
        loop {
            let failed = self.0.failed.notified();
            let failure = self.0.failure.lock().clone();
            match failure {
                Some(failure) => return failure,
                None => failed.await,
            }
        }
    }

    pub(crate) fn escalate(&self, child: &ActorInfo, error: &str) {
        let failure = format!("{} gave up: {error}", child.address.name);
        match child.parent.as_ref().and_then(|it| self.entry(it)) {
            Some(parent) => {
                let signals = &parent.signals;
                *signals.escalated_error.lock() = Some(failure);
                signals.on_escalation.notify_one();
            }
            None => {
                *self.0.failure.lock() = Some(failure);
                self.0.failed.notify_waiters();
            }
        }
    }

    /// Removes an actor from the registry and notifies its watchers.
    pub(crate) fn unregister(&self, address: &ActorAddress, reason: DownReason) {
        let watchers = {
            let mut registry = self.registry();
            if let Some(cell) = registry.actors.remove(&address.name)
                && let Some(parent) = &cell.info.parent
                && let Some(siblings) = registry.children.get_mut(parent)
            {
                siblings.remove(&address.name);
                if siblings.is_empty() {
                    registry.children.remove(parent);
                }
            }
            registry.watches.remove(&address.name).unwrap_or_default()
        };
        for watcher in watchers {
            let down = ActorDown { actor: address.name.clone(), reason: reason.clone() };
            self.tell_in_background(watcher, down);
        }
    }

    /// Sends from a separate task, because the caller must not wait for mailbox capacity.
    fn tell_in_background<M: ActorMessage>(&self, to: Recipient<M>, message: M) {
        let delivery = to.tell(message);
        self.0.env.spawn(crate::env::Executor::Control, async move {
            let _ = delivery.await; // A failed delivery has already been recorded as a dead letter.
        });
    }

    /// The trace events about objects, as shown by `kactor why`.
    pub fn trace_events(&self) -> &TraceEventLog {
        &self.0.trace_events
    }

    /// Records a decision, wait or rejection that concerns an object, with the current thread's trace and actor.
    pub fn record_trace_event(&self, key: impl Into<String>, text: impl Into<String>) {
        self.record_step(key.into(), text.into(), None);
    }

    /// Like `record_trace_event`, for an event that may be a step of a rollout.
    pub fn record_step(&self, key: String, text: String, step: Option<StepFacts<'_>>) {
        let (trace, cause) = current_trace();
        let actor =
            current_scope().and_then(|it| it.actor).map_or_else(|| "-".into(), |it| it.to_string());
        let at = self.0.env.wall();
        self.0.trace_events.write_step(TraceEvent { at, actor, key, trace, cause, text }, step);
    }

    /// Returns a new unique trace ID.
    pub fn new_trace(&self) -> TraceId {
        // The multiplier is odd, so distinct counters give distinct IDs; the random mask makes them differ between
        // hosts.
        let n = self.0.next_trace.fetch_add(1, Ordering::Relaxed);
        TraceId(n.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ self.0.trace_mask)
    }

    /// Returns the trace context for a message that is sent now from this thread.
    pub(crate) fn trace_context(&self) -> TraceContext {
        let message_id = EnvelopeId(self.0.next_message_id.fetch_add(1, Ordering::Relaxed));
        let scope = current_scope();
        let (trace, cause) = current_trace();
        let trace = if trace == TraceId::NONE { self.new_trace() } else { trace };
        TraceContext {
            trace,
            message_id,
            cause,
            from: MessageOrigin::Local(scope.and_then(|it| it.actor)),
        }
    }

    /// Records a message that could not be delivered.
    pub(crate) fn record_dead_letter(
        &self,
        to: &ActorAddress,
        trace_context: &TraceContext,
        message: &str,
        reason: &str,
    ) {
        self.0.dead_letters.push(DeadLetterRow {
            at: self.0.env.wall(),
            to: to.to_string(),
            from: trace_context.from.to_string(),
            message: message.into(),
            trace: trace_context.trace,
            reason: reason.into(),
        });
    }

    pub(crate) fn dead_letters(&self) -> &DeadLetters {
        &self.0.dead_letters
    }

    pub(crate) fn entry(&self, name: &ActorName) -> Option<Arc<ActorCell>> {
        self.registry().actors.get(name).cloned()
    }

    /// Returns the actors whose names start with `prefix`, sorted by name.
    pub(crate) fn entries(&self, prefix: &str) -> Vec<Arc<ActorCell>> {
        let registry = self.registry();
        let lower_bound = ActorName::new(prefix).map_or(Bound::Unbounded, Bound::Included);
        let candidates = registry.actors.range((lower_bound, Bound::Unbounded));
        candidates
            .take_while(|(name, _)| name.as_str().starts_with(prefix))
            .map(|(_, entry)| entry.clone())
            .collect()
    }

    fn registry(&self) -> MutexGuard<'_, ActorRegistry> {
        self.0.registry.lock()
    }
}

fn parse_actor_name(name: &str) -> Result<ActorName, ActorStartError> {
    ActorName::new(name)
        .map_err(|source| ActorStartError::InvalidName { name: name.into(), source })
}

/// Runs `future` as the root of `trace`. The API server's HTTP layer wraps each request in this.
pub fn traced<F: Future>(trace: TraceId, future: F) -> impl Future<Output = F::Output> {
    TraceContext::start(trace, future)
}
