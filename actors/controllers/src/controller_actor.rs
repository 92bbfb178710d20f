//! The actor that runs a controller: it turns `CacheChanged` messages into keys in a work queue, calls `reconcile`, and
//! sends the resulting plans (lists of API requests) to its request actor, which replies with `PlansFinished`.
//!
//! The controller actor exists on every control host, but only works while the host is the leader; on a follower, it
//! only keeps the controller's timers. Each request is fenced by the leader epoch.
//! A key has at most one plan in flight, and its next reconcile sees a cache that includes
//! that plan's writes. A panic in `reconcile` drops the key's state and backs the key off; other keys are unaffected.
//! The actor makes no decisions itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_api::Api;
use kactor_cache::events::writer::EventWriter;
use kactor_cache::leader::{
    Batch, Delivery, LeadershipChanged, RequestActorHandle, Resync, RoleChange, Traced,
    is_server_fault, subscribe_actor,
};
use kactor_cache::reflector::{SharedCache, WakeFilter};
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_json::json;
use kactor_protocol::store::Key;
use kactor_protocol::work::{QueueStatus, StageWait};
use kactor_protocol::{LeaderEpoch, Timestamp, TraceId};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::quarantine::{EVENT_REASON, ObjectId};
use kactor_runtime::work::{ActorWork, WindowMeter, clip};
use kactor_runtime::{current_trace, report, with_trace};
use parking_lot::Mutex;

use crate::certificate_requests::SignFn;
use crate::controller::ReconcileContext;
use crate::controller_entry::{ControllerEntry, DynState};
use crate::failing_keys::{FAILING_BACKOFF_MAX, FailingKeys, ReconcileEnd};
use crate::plan::{EventSeverity, ObjectEvent, Observations, Plan, RequestVerb};
use crate::plan_messages::{PlanFinished, PlannedReconcile, SendPlan};
use crate::queue_metrics::{QueueRecorder, WorkQueueMetrics};
use crate::reconcile_facts::{PlanFacts, ReconcileFacts, redacted_error};
use crate::work_queue::{ReconcileResult, ReconcileTrigger, WorkQueue};

/// Maximum number of reconciles before yielding the executor.
const RECONCILES_BEFORE_YIELD_MAX: usize = 64;
/// Maximum number of plans in flight.
const PLANS_MAX: usize = 256;
/// No new reconcile starts while the request bodies in flight use this much memory.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// How often the depth metric of a busy queue is updated.
const DEPTH_UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// Reports when a node last sent a message. The leader's node sessions implement it.
pub trait NodeLiveness: Send + Sync {
    fn last_seen(&self, node: &str) -> Option<Timestamp>;
}

/// A hook that is called with the controller's name and the key before each reconcile. Tests use it to inject failures.
pub type ReconcileHook = Arc<dyn Fn(&'static str, &Key) + Send + Sync>;

/// The dependencies that all controllers of a host share.
#[derive(Clone)]
pub struct ControllerContext {
    pub(crate) system: ActorSystem,
    pub(crate) api: Api,
    pub(crate) cache: SharedCache,
    pub(crate) events: EventWriter,
    pub(crate) accounts: ReporterAccounts,
    pub(crate) liveness: Option<Arc<dyn NodeLiveness>>,
    pub(crate) before_reconcile: Option<ReconcileHook>,
    pub(crate) sign: Option<SignFn>,
    pub(crate) metrics: WorkQueueMetrics,
}

/// The service account that writes the Events of each reporting controller. Clones share the map.
#[derive(Clone, Default)]
pub(crate) struct ReporterAccounts(Arc<Mutex<BTreeMap<&'static str, &'static str>>>);

impl ReporterAccounts {
    pub(crate) fn register(&self, entry: &ControllerEntry) {
        let mut accounts = self.0.lock();
        accounts.insert(entry.reporter, entry.service_account);
    }

    pub(crate) fn get(&self, reporter: &str) -> &'static str {
        let accounts = self.0.lock();
        accounts.get(reporter).copied().unwrap_or("controller")
    }
}

pub(crate) struct ControllerActor {
    entry: ControllerEntry,
    reporter: Arc<str>,
    context: ControllerContext,
    leader_epoch: Option<LeaderEpoch>,
    /// Whether the leader's lease has lapsed.
    is_paused: bool,
    /// Incremented at each leadership change, so that the results of earlier plans are ignored.
    generation: u64,
    queue: WorkQueue,
    /// For a key in the queue, the trace of the change that put it there.
    traces: BTreeMap<Key, TraceId>,
    requests: RequestActorHandle<SendPlan>,
    metrics: QueueRecorder,
    finished: WindowMeter,
    next_depth_update: Duration,
    observations: BTreeMap<Key, Observations>,
    state: BTreeMap<Key, DynState>,
    timer: Option<SpawnHandle>,
    in_flight_bytes: usize,
    n_reconciles: u64,
    n_panics: u64,
    failing_keys: FailingKeys,
    n_rejected: u64,
    last_plan: String,
    last_panic: Option<String>,
}

impl ControllerActor {
    pub(crate) fn new(
        entry: ControllerEntry,
        context: ControllerContext,
        metrics: QueueRecorder,
    ) -> Self {
        Self {
            reporter: entry.reporter.into(),
            entry,
            context,
            leader_epoch: None,
            is_paused: false,
            generation: 0,
            queue: WorkQueue::default(),
            traces: BTreeMap::new(),
            requests: RequestActorHandle::default(),
            metrics,
            finished: WindowMeter::default(),
            next_depth_update: Duration::ZERO,
            observations: BTreeMap::new(),
            state: BTreeMap::new(),
            timer: None,
            in_flight_bytes: 0,
            n_reconciles: 0,
            n_panics: 0,
            failing_keys: FailingKeys::default(),
            n_rejected: 0,
            last_plan: String::new(),
            last_panic: None,
        }
    }

    /// Accepts the changes for which `enqueue` has work. About twenty controllers watch pods, and a message to each of
    /// them costs much more than finding that it is not affected.
    fn wake_filter(&self) -> WakeFilter {
        let (controller, system) = (self.entry.controller.clone(), self.context.system.clone());
        Arc::new(move |change, cache| {
            let is_affected = || !controller.affected_keys(change, cache).is_empty();
            change.after.is_none() || system.run_step(is_affected).unwrap_or(true)
        })
    }

    /// Returns the keys that the change affects.
    fn accept_change(&mut self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        if change.after.is_none() {
            // Not every controller reconciles a deleted object, so clean up here.
            self.state.remove(&change.key);
            self.observations.remove(&change.key);
        }
        let affected_keys = || self.entry.controller.affected_keys(change, cache);
        self.context.system.run_step(affected_keys).unwrap_or_default()
    }

    /// Updates the controller's timers on a follower.
    fn observe(&mut self, changes: impl IntoIterator<Item = ObjectChange>, cache: &ClusterCache) {
        if !self.entry.has_timers {
            return;
        }
        let keys: BTreeSet<Key> =
            changes.into_iter().flat_map(|it| self.accept_change(&it, cache)).collect();
        let (observations, now) = (&Observations::default(), self.context.system.env().wall());
        for key in keys.into_iter().filter(|it| cache.meta(it).is_some()) {
            let controller = &self.entry.controller;
            let mut state = self.state.remove(&key).unwrap_or_else(|| controller.new_state());
            let observe = || {
                let input = ReconcileContext { cache, key: &key, observations, now };
                controller.observe(&input, &mut state);
                Plan::new()
            };
            let step = || self.reconcile_unless_quarantined(cache, &key, observe);
            if self.context.system.run_step(step).is_ok() {
                self.state.insert(key, state);
            }
        }
    }

    fn active_epoch(&self) -> Option<LeaderEpoch> {
        self.leader_epoch.filter(|_| !self.is_paused)
    }

    /// Enqueues the keys that the change affects.
    fn enqueue(
        &mut self,
        change: &ObjectChange,
        (trigger, trace): (ReconcileTrigger, TraceId),
        cache: &ClusterCache,
        now: Duration,
    ) {
        for key in self.accept_change(change, cache) {
            // One reconcile can have several causes. It continues the trace of the first cause, unless a later one
            // changed the object's spec, because a user wants to follow the request that changed the spec.
            if trace != TraceId::NONE
                && (!self.traces.contains_key(&key)
                    || (key == change.key && is_spec_change(change)))
            {
                self.traces.insert(key.clone(), trace);
            }
            self.queue.enqueue_for(key, now, Some(&trigger));
        }
    }

    fn process_queue(&mut self, ctx: &mut Context<Self>) {
        if self.active_epoch().is_none() {
            return;
        }
        let free_slots = PLANS_MAX.saturating_sub(self.queue.n_running());
        let now = self.context.system.env().monotonic();
        for _ in 0..RECONCILES_BEFORE_YIELD_MAX.min(free_slots) {
            if self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX {
                break;
            }
            let Some((key, queue_time)) = self.queue.take_due_with_queue_times(now, 1).pop() else {
                break;
            };
            self.metrics.record_start(queue_time);
            let trace = self.traces.remove(&key).unwrap_or_else(|| self.context.system.new_trace());
            let _span =
                tracing::debug_span!("reconcile", controller = self.entry.name, %key, %trace)
                    .entered();
            with_trace(trace, || self.reconcile_key(key, trace));
        }
        if now >= self.next_depth_update || self.queue.next_deadline().is_none_or(|it| it > now) {
            self.metrics.set_depth(self.queue.n_due(now));
            self.next_depth_update = now + DEPTH_UPDATE_INTERVAL;
        }
        self.set_timer(ctx);
    }

    /// Sets the timer for the next due key, unless the in-flight limits are reached.
    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        let has_capacity =
            self.queue.n_running() < PLANS_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
        let Some(deadline) = self.queue.next_deadline().filter(|_| has_capacity) else { return };
        let timer = self.context.system.env().clock.sleep_until(deadline);
        self.timer = Some(ctx.spawn(timer.into_actor(self).map(|(), actor, ctx| {
            actor.timer = None;
            actor.process_queue(ctx);
        })));
    }

    fn reconcile_key(&mut self, key: Key, trace: TraceId) {
        self.n_reconciles += 1;
        let observations = self.take_observations(&key);
        let cache = self.context.cache.snapshot();
        let mut state =
            self.state.remove(&key).unwrap_or_else(|| self.entry.controller.new_state());
        let started_at = self.context.system.env().monotonic();
        let reconcile = || {
            if let Some(hook) = &self.context.before_reconcile {
                hook(self.entry.service_account, &key);
            }
            let now = self.context.system.env().wall();
            let input =
                ReconcileContext { cache: &cache, key: &key, observations: &observations, now };
            self.entry.controller.reconcile(&input, &mut state)
        };
        let result = self
            .context
            .system
            .run_step(|| self.reconcile_unless_quarantined(&cache, &key, reconcile));
        let now = self.context.system.env().monotonic();
        self.queue.record_duration(&key, now, now.saturating_sub(started_at));
        let plan = match result {
            Ok(plan) => plan,
            Err(panic) => {
                // The state may be inconsistent, so it is dropped.
                self.n_panics += 1;
                self.last_panic = Some(format!("{key}: {panic}"));
                self.context.system.record_trace_event(key.to_string(), panic.to_string());
                let error = panic.to_string();
                self.report_end(&key, ReconcileEnd::Failed, Some(&error));
                self.record_decision((&key, &Plan::new()), started_at, None, Some(&error));
                self.finish_key(&key, started_at, ReconcileResult::Failed);
                return;
            }
        };
        if cache.meta(&key).is_some() || !plan.is_empty() {
            self.state.insert(key.clone(), state);
        }
        plan.events.iter().for_each(|it| self.record_event(it));
        if plan.requests.is_empty() {
            if !plan.events.is_empty() {
                self.record_decision((&key, &plan), started_at, None, None);
            }
            self.report_end(&key, ReconcileEnd::NoWrites, None);
            let result = self.next_reconcile(&plan, ReconcileResult::Done);
            self.finish_key(&key, started_at, result);
            return;
        }
        self.last_plan = format!("{key}:\n{plan}");
        self.send(PlannedReconcile { key, plan, started_at, generation: self.generation }, trace);
    }

    /// Runs `reconcile` so that a process crash is attributed to the object. A quarantined object is not reconciled;
    /// its plan only has an Event.
    fn reconcile_unless_quarantined(
        &self,
        cache: &ClusterCache,
        key: &Key,
        reconcile: impl FnOnce() -> Plan,
    ) -> Plan {
        let quarantine = &self.context.system.env().quarantine;
        let Some(meta) = cache.meta(key) else { return reconcile() };
        let object =
            ObjectId { key: key.as_str(), uid: meta.uid.as_str(), generation: meta.generation };
        if !quarantine.contains(object) {
            return quarantine.run(object, reconcile);
        }
        let mut plan = Plan::default();
        plan.events.push(ObjectEvent::new(
            key,
            EventSeverity::Warning,
            EVENT_REASON,
            quarantine.explanation(),
        ));
        plan
    }

    fn take_observations(&mut self, key: &Key) -> Observations {
        let mut observations = self.observations.remove(key).unwrap_or_default();
        if key.resource() == "nodes"
            && let Some(liveness) = &self.context.liveness
        {
            observations.last_seen = liveness.last_seen(key.name());
        }
        observations
    }

    fn send(&mut self, reconcile: PlannedReconcile, trace: TraceId) {
        self.in_flight_bytes += reconcile.plan.body_bytes();
        let request = SendPlan {
            reconcile,
            actor: self.entry.name,
            service_account: self.entry.service_account,
            leader_epoch: self.leader_epoch,
            api: self.context.api.clone(),
            cache: self.context.cache.clone(),
            sign: self.context.sign.clone(),
        };
        self.requests.send(trace, request);
    }

    fn handle_results(&mut self, finished: PlanFinished, trace: TraceId) {
        let PlanFinished { reconcile, results, slow_wait } = finished;
        self.in_flight_bytes -= reconcile.plan.body_bytes();
        if reconcile.generation != self.generation {
            return;
        }
        let (key, plan, started_at) = (&reconcile.key, &reconcile.plan, reconcile.started_at);
        let mut result = ReconcileResult::Done;
        let (mut has_reads, mut first_error) = (false, None);
        let mut server_error = None;
        for (index, outcome) in &results.outcomes {
            let request = &plan.requests[*index];
            has_reads |= outcome.verb == RequestVerb::Get;
            match (&outcome.result, outcome.verb) {
                (_, RequestVerb::Get) => {}
                (Ok(_), _) => request.success_event.iter().for_each(|it| self.record_event(it)),
                (Err(failure), _) => {
                    self.n_rejected += 1;
                    result = ReconcileResult::Failed;
                    let error = redacted_error(&request.key, failure);
                    first_error.get_or_insert(error);
                    match failure.code {
                        404 | 409 => {} // The cache was behind.
                        code if is_server_fault(code, &failure.message) => {
                            server_error = Some(error)
                        }
                        _ => report::error("a write was rejected", error),
                    }
                    let text = format!("{request} failed: {error}");
                    self.context.system.record_trace_event(key.to_string(), text);
                    if let Some(event) = &request.failure_event {
                        let message = format!("{}: {}", event.message, failure.message);
                        self.record_event(&ObjectEvent { message, ..event.clone() });
                    }
                }
            }
        }
        let end = match (server_error, first_error) {
            (Some(_), _) => ReconcileEnd::Failed,
            (None, Some(_)) => ReconcileEnd::Rejected,
            (None, None) if has_reads => ReconcileEnd::NoWrites,
            (None, None) => ReconcileEnd::Written,
        };
        self.report_end(key, end, server_error);
        self.record_decision((key, plan), started_at, slow_wait, first_error);
        let outcomes = results.outcomes.into_iter().map(|it| it.1).collect();
        self.observations.insert(
            key.clone(),
            Observations { outcomes, query_results: results.query_results, last_seen: None },
        );
        let now = self.context.system.env().monotonic();
        if has_reads || result == ReconcileResult::Failed {
            self.traces.entry(key.clone()).or_insert(trace); // The next reconcile continues this trace.
        }
        let result = match result {
            ReconcileResult::Failed => ReconcileResult::Failed,
            _ if has_reads => ReconcileResult::RequeueAt(now), // reconcile again with the results of the reads
            _ => self.next_reconcile(plan, ReconcileResult::Done),
        };
        self.finish_key(key, started_at, result);
        if !self.queue.contains(key) && self.context.cache.snapshot().meta(key).is_none() {
            self.observations.remove(key); // this plan deleted the object, so no reconcile will read the observations
        }
    }

    fn report_end(&mut self, key: &Key, end: ReconcileEnd, error: Option<&str>) {
        let was_failing = self.failing_keys.is_controller_failing();
        self.failing_keys.record(key, end);
        if !was_failing && self.failing_keys.is_controller_failing() {
            let due_at = self.context.system.env().monotonic() + FAILING_BACKOFF_MAX;
            for other in self.failing_keys.keys().filter(|it| *it != key) {
                self.queue.enqueue(other.clone(), due_at);
            }
        }
        match (self.failing_keys.is_controller_failing(), error) {
            (true, Some(_)) => report::attempt("failed to reconcile several objects", error),
            (false, Some(error)) => report::error("failed to reconcile an object", error),
            (false, None) if was_failing || end != ReconcileEnd::Rejected => report::success(),
            (_, None) => {}
        }
    }

    fn record_decision(
        &mut self,
        (key, plan): (&Key, &Plan),
        started_at: Duration,
        slow_wait: Option<StageWait>,
        error: Option<&str>,
    ) {
        let (env, error) = (self.context.system.env(), error.map(clip));
        if let Some(error) = error {
            self.queue.record_error(key, error);
        }
        let facts = ReconcileFacts {
            trigger: self.queue.trigger(key),
            plan: PlanFacts::new(plan),
            took_ms: env.monotonic().saturating_sub(started_at).as_millis() as u64,
            slow_wait,
            error: error.map(str::to_owned),
        };
        env.work.record_decision(self.entry.name, key.as_str(), current_trace().0, &facts);
    }

    fn record_event(&self, event: &ObjectEvent) {
        self.context.system.record_trace_event(
            event.object.to_string(),
            format!("{}: {}", event.reason, event.message),
        );
        self.context.events.record(&self.reporter, event);
    }

    fn next_reconcile(&self, plan: &Plan, default: ReconcileResult) -> ReconcileResult {
        let env = self.context.system.env();
        let Some(requeue_at) = plan.requeue_at else { return default };
        // Requeue slightly late rather than early, because the wall clock has millisecond precision.
        ReconcileResult::RequeueAt(
            env.monotonic() + requeue_at.since(env.wall()) + Duration::from_millis(1),
        )
    }

    fn finish_key(&mut self, key: &Key, started_at: Duration, result: ReconcileResult) {
        let now = self.context.system.env().monotonic();
        self.metrics
            .record_finish(now.saturating_sub(started_at), result == ReconcileResult::Failed);
        self.finished.record(now, now.saturating_sub(started_at));
        self.queue.finish(key, now, result);
        if self.failing_keys.is_controller_failing() && self.failing_keys.contains(key) {
            self.queue.enqueue(key.clone(), now + FAILING_BACKOFF_MAX);
        }
    }
}

/// Whether the object was created or its spec changed.
fn is_spec_change(change: &ObjectChange) -> bool {
    let before = change.before.as_ref().map(|it| it.meta().generation);
    change.after.as_ref().is_some_and(|it| Some(it.meta().generation) != before)
}

impl Actor for ControllerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let this: ActorRef<Self> =
            self.context.system.find(self.entry.name).expect("a running actor is registered");
        let subscription = subscribe_actor(
            &this,
            &self.context.cache,
            self.context.api.store(),
            self.entry.watches,
            Some(self.wake_filter()),
            if self.entry.has_timers { Delivery::AllHosts } else { Delivery::Leader },
        );
        ctx.spawn(subscription.into_actor(self));
        ctx.spawn(self.requests.run(&this, Executor::Control).into_actor(self));
    }
}

impl Handler<Tell<LeadershipChanged>> for ControllerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<LeadershipChanged>, ctx: &mut Context<Self>) {
        let change = tell.body.into_change();
        self.is_paused = change == RoleChange::Paused;
        let RoleChange::Started { epoch, follows_outage } = change else {
            return self.process_queue(ctx);
        };
        self.leader_epoch = epoch;
        self.generation += 1;
        self.failing_keys = FailingKeys::default();
        report::success(); // Ends the failures of the work that is dropped here.
        self.queue = WorkQueue::default();
        self.metrics.set_depth(0);
        self.traces.clear();
        self.observations.clear();
        if follows_outage || !self.entry.has_timers {
            self.state.clear();
        }
    }
}

impl Handler<Tell<Resync>> for ControllerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Resync>, ctx: &mut Context<Self>) {
        let (cache, now) = (self.context.cache.snapshot(), self.context.system.env().monotonic());
        self.state.retain(|key, _| cache.meta(key).is_some());
        self.observations.retain(|key, _| cache.meta(key).is_some());
        if self.leader_epoch.is_none() {
            return self.observe(tell.body.into_changes(), &cache);
        }
        for change in tell.body.into_changes() {
            self.enqueue(&change, (ReconcileTrigger::Resync, TraceId::NONE), &cache, now);
        }
        self.process_queue(ctx);
    }
}

impl Handler<Tell<Batch<ObjectChange>>> for ControllerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<ObjectChange>>, ctx: &mut Context<Self>) {
        let (cache, now) = (self.context.cache.snapshot(), self.context.system.env().monotonic());
        if self.leader_epoch.is_none() {
            return self.observe(tell.body.into_items().into_iter().map(|it| it.item), &cache);
        }
        let is_last = tell.body.is_last();
        for Traced { trace, item: change } in tell.body.into_items() {
            let trigger = match (&change.before, &change.after) {
                (_, None) => ReconcileTrigger::Deleted(change.key.clone()),
                (None, _) => ReconcileTrigger::Added(change.key.clone()),
                _ => ReconcileTrigger::Modified(change.key.clone()),
            };
            self.enqueue(&change, (trigger, trace), &cache, now);
        }
        if is_last {
            self.process_queue(ctx);
        }
    }
}

impl Handler<Tell<Batch<PlanFinished>>> for ControllerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<PlanFinished>>, ctx: &mut Context<Self>) {
        let is_last = tell.body.is_last();
        for Traced { trace, item: finished } in self.requests.receive(tell.body) {
            with_trace(trace, || self.handle_results(finished, trace));
        }
        if is_last {
            self.process_queue(ctx);
        }
    }
}

impl Inspect for ControllerActor {
    const KIND: &'static str = "Controller";
    const REPORTS_WORK: bool = true;

    fn work(&self) -> ActorWork {
        let now = self.context.system.env().monotonic();
        ActorWork {
            status: self.active_epoch().map_or(QueueStatus::Standby, |_| QueueStatus::Active),
            items: self.queue.items(now),
            finished: Some(self.finished.stats(now)),
            ..ActorWork::default()
        }
    }

    fn state(&self) -> kactor_json::Value {
        // The keys are part of `-o json` output and must not change.
        json!({
            "controller": self.entry.service_account,
            // `reign` is the released JSON key of the leader epoch.
            "reign": self.active_epoch().map(|it| it.0),
            "waiting": self.queue.n_waiting(),
            "inFlight": self.queue.n_running(),
            // The number of keys with in-memory state, and the number of reconciles.
            "remembered": self.state.len(),
            "passes": self.n_reconciles,
            "panics": self.n_panics,
            "refused": self.n_rejected,
            "eventsDropped": self.context.events.n_dropped(),
            "lastPlan": self.last_plan,
            "lastPanic": self.last_panic,
        })
    }
}
