//! The scheduler actor. It passes changes of the cluster cache to `Scheduler`, and sends the resulting bindings,
//! conditions and preemptions to its request actor, which calls the API and replies with the outcomes. It makes no
//! decisions itself.
//!
//! It only runs while this host is the leader. Each leader epoch starts from the full cache, and results from an
//! earlier epoch are ignored.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, INTERNAL_GROUP};
use kactor_cache::events::writer::{EventWriteResult, EventWriter};
use kactor_cache::events::{EventSeverity, EventWrite, ObjectEvent};
use kactor_cache::leader::{
    Batch, Delivery, LeadershipChanged, RequestActorHandle, Resync, RoleChange, Traced,
    subscribe_actor,
};
use kactor_cache::reflector::SharedCache;
use kactor_cache::watches::{self, Watches};
use kactor_cache::{Condition, Object, ObjectChange};
use kactor_protocol::store::Key;
use kactor_protocol::work::QueueStatus;
use kactor_protocol::{LeaderEpoch, TraceId, Uid};
use kactor_runtime::env::{BoxFuture, Executor};
use kactor_runtime::prelude::*;
use kactor_runtime::quarantine::{EVENT_REASON, ObjectId};
use kactor_runtime::work::{ActorWork, WindowMeter, clip};
use kactor_runtime::{ActorStartError, current_trace, report, with_trace};
use serde_json::{Value, json};

use crate::api_client::SchedulerClient;
use crate::attempt_facts::AttemptFacts;
use crate::bind_batches::{BindBatch, merge_batches};
use crate::configuration::SchedulerConfiguration;
use crate::metrics::{AttemptResult, SchedulerMetrics};
use crate::outbox::Outbox;
use crate::plugin::profile::DEFAULT_SCHEDULER;
use crate::request_messages::{ACTOR_NAME, PodOutcome, PodRequest, RequestFinished, SendRequest};
use crate::scheduler::{
    BindOutcome, BindRequest, PodAttempt, PreemptRequest, Scheduler, SchedulerStep,
    SchedulingOutcome,
};
use crate::state::node_cache::ALLOCATION_RESOURCE;
use crate::throttle;

/// The resources that `Scheduler::apply_changes` reacts to.
const WATCHES: Watches = Watches::Only(&[
    watches::PODS,
    (INTERNAL_GROUP, ALLOCATION_RESOURCE),
    watches::NODES,
    watches::NAMESPACES,
    watches::PVCS,
    watches::PVS,
    watches::STORAGE_CLASSES,
    watches::CSI_NODES,
    watches::CSI_DRIVERS,
    watches::CSI_STORAGE_CAPACITIES,
    watches::VOLUME_ATTACHMENTS,
    watches::RESOURCE_CLAIMS,
    watches::RESOURCE_SLICES,
    watches::DEVICE_CLASSES,
    watches::DEVICE_TAINT_RULES,
]);

/// Limits on requests in flight. They allow enough concurrent bindings to share an fsync, and keep the other requests
/// from delaying the bindings.
const BINDINGS_MAX: usize = 256;
const PREEMPTIONS_MAX: usize = 64;
const STATUS_UPDATES_MAX: usize = 16;

/// Starts the scheduler actor and returns its metrics. It only schedules while this host is the leader.
pub fn start(
    system: &ActorSystem,
    api: &Api,
    cache: &SharedCache,
    configuration: SchedulerConfiguration,
) -> Result<SchedulerMetrics, ActorStartError> {
    let events = EventWriter::start(system.env(), cache.clone(), write_events(api));
    let metrics = SchedulerMetrics::for_profiles(
        configuration.profiles.iter().map(|it| it.scheduler_name.as_str()),
    );
    let (api, cache) = (api.clone(), cache.clone());
    let context =
        SchedulerContext { system: system.clone(), api, cache, events, metrics: metrics.clone() };
    let child = ChildSpec::new(ACTOR_NAME, Executor::Control);
    system.start(child, move || SchedulerActor::new(context.clone(), configuration.clone()))?;
    Ok(metrics)
}

fn write_events(api: &Api) -> kactor_cache::events::writer::EventWriteFn {
    let client = SchedulerClient { api: api.clone(), leader_epoch: None, trace: TraceId::NONE };
    Arc::new(move |_: Arc<str>, event: EventWrite| -> BoxFuture<EventWriteResult> {
        let client = client.clone();
        Box::pin(async move { client.write_event(event).await })
    })
}

#[derive(Clone)]
struct SchedulerContext {
    system: ActorSystem,
    api: Api,
    cache: SharedCache,
    events: EventWriter,
    metrics: SchedulerMetrics,
}

/// The status update and Event for an unschedulable pod.
struct UnschedulableUpdate {
    uid: Uid,
    event: ObjectEvent,
    nominated: Option<Arc<str>>,
}

struct SchedulerActor {
    context: SchedulerContext,
    configuration: SchedulerConfiguration,
    scheduler: Scheduler,
    reporter: Arc<str>,
    leader_epoch: Option<LeaderEpoch>,
    /// Whether the leader's lease has lapsed.
    has_lapsed: bool,
    /// The last epoch in which this host led. It can resume after an outage.
    last_epoch: Option<LeaderEpoch>,
    /// Incremented at each resync, so that the results of earlier requests are ignored.
    generation: u64,
    timer: Option<SpawnHandle>,
    paused_until: Duration,
    /// The queued bindings by node.
    bindings: Outbox<Arc<str>, BindBatch>,
    preemptions: Outbox<Uid, PreemptRequest>,
    status_updates: Outbox<Key, UnschedulableUpdate>,
    requests: RequestActorHandle<SendRequest>,
    /// For each pending pod, the trace of the request that created it.
    traces: BTreeMap<Key, TraceId>,
    /// The attempts whose outcome is not known yet.
    attempts: BTreeMap<Key, PodAttempt>,
    finished: WindowMeter,
    n_bound: u64,
    n_conflicts: u64,
    /// The pod of the last binding, if that failed. The failures of one namespace are not the scheduler's.
    last_unbound: Option<Key>,
}

impl SchedulerActor {
    fn new(context: SchedulerContext, configuration: SchedulerConfiguration) -> Self {
        let seed = context.system.env().random_u64();
        let scheduler = Scheduler::configured(configuration.clone(), seed);
        Self {
            context,
            configuration,
            scheduler,
            reporter: DEFAULT_SCHEDULER.into(),
            leader_epoch: None,
            has_lapsed: false,
            last_epoch: None,
            generation: 0,
            timer: None,
            paused_until: Duration::ZERO,
            bindings: Outbox::new(BINDINGS_MAX),
            preemptions: Outbox::new(PREEMPTIONS_MAX),
            status_updates: Outbox::new(STATUS_UPDATES_MAX),
            requests: RequestActorHandle::default(),
            traces: BTreeMap::new(),
            attempts: BTreeMap::new(),
            finished: WindowMeter::default(),
            n_bound: 0,
            n_conflicts: 0,
            last_unbound: None,
        }
    }

    /// Forgets all pods, nodes and queued requests.
    fn reset(&mut self) {
        self.generation += 1;
        self.bindings.clear();
        self.preemptions.clear();
        self.status_updates.clear();
        self.traces.clear();
        self.attempts.clear();
        let seed = self.context.system.env().random_u64();
        let mut scheduler = Scheduler::configured(self.configuration.clone(), seed);
        scheduler.inherit_allocations(&mut self.scheduler);
        std::mem::replace(&mut self.scheduler, scheduler).shut_down();
    }

    /// Keeps a pod's trace while the pod is pending.
    fn track_trace(&mut self, change: &ObjectChange, trace: TraceId) {
        let Some(Object::Pod(pod)) = change.object() else { return };
        if change.after.is_none() {
            self.attempts.remove(&change.key);
        }
        if change.after.is_none() || pod.node.is_some() {
            self.traces.remove(&change.key);
        } else if change.before.is_none() {
            let trace =
                if trace == TraceId::NONE { self.context.system.new_trace() } else { trace };
            self.traces.insert(change.key.clone(), trace);
        }
    }

    fn step(&mut self, ctx: &mut Context<Self>) {
        if self.leader_epoch.is_none() || self.has_lapsed {
            return;
        }
        let now = self.context.system.env().monotonic();
        if now < self.paused_until {
            return self.wake_at(Some(self.paused_until), ctx);
        }
        let cache = self.context.cache.snapshot();
        // Pods whose processing has crashed this process before are quarantined: they are skipped and get an Event.
        let quarantine = self.context.system.env().quarantine.clone();
        let skipped = RefCell::new(Vec::new());
        self.scheduler.set_wall_time(self.context.system.env().wall());
        let step = self.scheduler.step_with_wrapper(&cache, now, &|pod, attempt| {
            let object = ObjectId {
                key: pod.meta.key.as_str(),
                uid: pod.meta.uid.as_str(),
                generation: pod.meta.generation,
            };
            match quarantine.contains(object) {
                true => skipped.borrow_mut().push(pod.meta.key.clone()),
                false => quarantine.run(object, attempt),
            }
        });
        drop(cache);
        for pod in skipped.into_inner() {
            self.record_event(&ObjectEvent::new(
                &pod,
                EventSeverity::Warning,
                EVENT_REASON,
                quarantine.explanation(),
            ));
        }
        for (pod, node) in &step.binding_waits {
            let message = format!("waiting for binding conditions for device on node {node}");
            self.record_event(&ObjectEvent::new(
                pod,
                EventSeverity::Normal,
                "BindingConditionsPending",
                message,
            ));
        }
        self.context.metrics.set_pending_pods(self.scheduler.queue_counts());
        let SchedulerStep {
            pre_binds,
            extender_queries,
            preemption_queries,
            top_scores,
            outcomes,
            equivalent_pods,
            ..
        } = step;
        self.attempts.extend(step.attempts);
        pre_binds.into_iter().for_each(|it| self.send(PodRequest::PreBind(it)));
        self.queue_bindings(step.binds, now);
        extender_queries.into_iter().for_each(|it| self.send(PodRequest::CallExtenders(it)));
        preemption_queries
            .into_iter()
            .for_each(|it| self.send(PodRequest::CallPreemptExtenders(it)));
        top_scores.iter().for_each(|it| self.record_explanation(&it.pod, it.to_string()));
        outcomes.into_iter().for_each(|it| self.report_outcome(it, &equivalent_pods, now));
        step.preemptions.into_iter().for_each(|it| self.preemptions.put(it.uid.clone(), it));
        self.send_queued();
        self.paused_until = throttle::next_step_at(now, self.context.system.env().monotonic());
        self.wake_at(step.next, ctx);
    }

    /// Queues one batch per node.
    fn queue_bindings(&mut self, requests: Vec<BindRequest>, now: Duration) {
        requests.iter().for_each(|it| self.status_updates.forget(&it.pod));
        let mut requests = requests.into_iter().peekable();
        while let Some(first) = requests.next() {
            let (node, mut batch) = (first.node.clone(), vec![first]);
            batch.extend(std::iter::from_fn(|| requests.next_if(|it| it.node == node)));
            self.bindings.put(node, (batch, now));
        }
    }

    /// Sends queued requests while slots are free.
    fn send_queued(&mut self) {
        if self.leader_epoch.is_none() || self.has_lapsed {
            return; // Without a leader epoch, the writes would not be fenced.
        }
        let by_node = std::iter::from_fn(|| self.bindings.take_batch(|it| it.0.len())).collect();
        for (requests, started_at) in merge_batches(by_node) {
            self.send(PodRequest::Bind { requests, started_at });
        }
        while let Some(UnschedulableUpdate { uid, event, nominated }) = self.status_updates.take() {
            let status = self.unschedulable_status(&event.object, event.message.clone(), nominated);
            self.send(PodRequest::ReportUnschedulable { uid, status, event });
        }
        while let Some(request) = self.preemptions.take() {
            if request.is_still_needed(&self.context.cache.snapshot()) {
                self.context.metrics.record_preemption(request.victims.len());
                let now = self.context.system.env().wall();
                self.send(PodRequest::Preempt { request, now });
            } else {
                self.preemptions.finish();
                self.scheduler.finish_preemption(&request);
            }
        }
    }

    fn wake_at(&mut self, deadline: Option<Duration>, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        if let Some(deadline) = deadline {
            let timer = self.context.system.env().clock.sleep_until(deadline);
            self.timer = Some(ctx.spawn(timer.into_actor(self).map(|(), actor, ctx| {
                actor.timer = None;
                actor.step(ctx);
            })));
        }
    }

    fn send(&mut self, request: PodRequest) {
        let trace = self.traces.get(request.pod()).copied();
        let trace = trace.unwrap_or_else(|| self.context.system.new_trace());
        let (api, leader_epoch, generation) =
            (self.context.api.clone(), self.leader_epoch, self.generation);
        self.requests.send(trace, SendRequest { request, api, leader_epoch, generation });
    }

    /// Frees the request's slot, and passes its outcome to `Scheduler` unless the scheduler was reset in the meantime.
    fn handle_outcome(&mut self, finished: RequestFinished) {
        let is_current = finished.generation == self.generation;
        match finished.outcome {
            PodOutcome::Bind { requests, started_at, results } => {
                for (request, (outcome, error)) in requests.iter().zip(results) {
                    self.bindings.finish();
                    if is_current {
                        self.handle_bind_result(request, started_at, outcome, error);
                    }
                }
            }
            PodOutcome::Preempt { request, evicted, failure } => {
                self.preemptions.finish();
                for victim in evicted {
                    let message =
                        format!("Preempted by pod {} on node {}", request.uid, request.node);
                    self.record_event(&ObjectEvent::new(
                        &victim,
                        EventSeverity::Normal,
                        "Preempted",
                        message,
                    ));
                }
                if let Some(status) = failure {
                    let text =
                        format!("failed to preempt pods on {}: {}", request.node, status.message);
                    self.record_explanation(&request.pod, text);
                }
                if is_current {
                    self.scheduler.finish_preemption(&request);
                }
            }
            PodOutcome::ReportUnschedulable { event, result } => {
                self.status_updates.finish();
                if let Err(status) = result {
                    tracing::debug!(
                        status = status.message,
                        "failed to update the PodScheduled condition"
                    );
                    report::error("failed to update the PodScheduled condition", &status.message);
                }
                // Record the Event last, so that anyone who sees it also finds the condition.
                self.context.events.record(&self.reporter_of(&event.object), &event);
            }
            PodOutcome::PreBind { request, result } if !is_current => {
                self.scheduler.finish_allocations(&request, result.ok());
            }
            _ if !is_current => {}
            PodOutcome::PreBind { request, result } => {
                if let Err(status) = &result {
                    let text = format!(
                        "failed to update the pod's volumes or ResourceClaims before binding: {}",
                        status.message
                    );
                    self.record_explanation(&request.pod, text);
                }
                self.scheduler.finish_pre_bind(&request, result.ok());
            }
            PodOutcome::CallExtenders { query, response } => {
                self.scheduler.finish_extender_query(&query, response);
            }
            PodOutcome::CallPreemptExtenders { query, response } => {
                self.scheduler.finish_preemption_query(&query, response);
            }
        }
    }

    fn handle_bind_result(
        &mut self,
        request: &BindRequest,
        started_at: Duration,
        outcome: BindOutcome,
        error: String,
    ) {
        match outcome {
            BindOutcome::Bound => {
                self.n_bound += 1;
                self.last_unbound = None;
                report::success();
            }
            BindOutcome::Conflict { .. } => self.n_conflicts += 1,
            BindOutcome::Rejected | BindOutcome::Failed => {
                if outcome == BindOutcome::Failed
                    && let Some(previous) = self.last_unbound.replace(request.pod.clone())
                    && previous.namespace() != request.pod.namespace()
                {
                    report::failure("failed to bind several pods; see `kactor queue scheduler`");
                }
                report::error("failed to bind a pod", &error);
                self.record_attempt(&request.pod, AttemptResult::Error, started_at)
            }
        }
        if !matches!(outcome, BindOutcome::Conflict { .. }) {
            let attempt = self.attempts.remove(&request.pod);
            self.record_decision(
                &request.pod,
                &AttemptFacts::binding(attempt, &request.node, &error),
            );
        }
        if !error.is_empty() {
            self.scheduler.record_bind_error(&request.pod, clip(&error));
            let text = format!("failed to bind to {}: {error}", request.node);
            self.record_explanation(&request.pod, text);
        }
        if let Some(bound) = self.scheduler.finish_binding(request, outcome) {
            self.report_outcome(bound, &BTreeMap::new(), started_at);
        }
    }

    fn report_outcome(
        &mut self,
        outcome: SchedulingOutcome,
        equivalent_pods: &BTreeMap<Key, Vec<(Key, Uid)>>,
        started_at: Duration,
    ) {
        match outcome {
            SchedulingOutcome::Bound { pod, node, .. } => {
                self.record_attempt(&pod, AttemptResult::Scheduled, started_at);
                let message =
                    format!("Successfully assigned {}/{} to {node}", pod.namespace(), pod.name());
                let event = ObjectEvent::new(&pod, EventSeverity::Normal, "Scheduled", message);
                self.explain_event(&event);
                self.context.events.record_unique(&self.reporter_of(&pod), &event);
            }
            SchedulingOutcome::Unschedulable { pod, uid, fit_error, nominated } => {
                let (message, by_node) = (fit_error.to_string(), fit_error.describe_by_node());
                let attempt = self.attempts.remove(&pod);
                let facts = AttemptFacts::unschedulable(attempt, &message, nominated.as_deref());
                let equivalent_pods = equivalent_pods.get(&pod).into_iter().flatten().cloned();
                for (pod, uid) in [(pod.clone(), uid)].into_iter().chain(equivalent_pods) {
                    self.record_attempt(&pod, AttemptResult::Unschedulable, started_at);
                    self.record_decision(&pod, &facts);
                    if fit_error.preemption.is_some() {
                        self.context.metrics.record_preemption(0);
                    }
                    let event = ObjectEvent::new(
                        &pod,
                        EventSeverity::Warning,
                        "FailedScheduling",
                        &message,
                    );
                    self.explain_event(&event);
                    // The message only has counts, so record the per-node reasons for `kactor why`.
                    if !by_node.is_empty() {
                        self.record_explanation(&pod, by_node.clone());
                    }
                    self.status_updates
                        .put(pod, UnschedulableUpdate { uid, event, nominated: nominated.clone() });
                }
            }
        }
    }

    fn record_decision(&self, pod: &Key, facts: &AttemptFacts) {
        let trace = self.traces.get(pod).copied().unwrap_or_else(|| current_trace().0);
        self.context.system.env().work.record_decision(ACTOR_NAME, pod.as_str(), trace, facts);
    }

    fn record_attempt(&mut self, pod: &Key, result: AttemptResult, started_at: Duration) {
        let (profile, now) = (self.reporter_of(pod), self.context.system.env().monotonic());
        self.finished.record(now, now.saturating_sub(started_at));
        self.context.metrics.record_attempt(&profile, result);
        self.context.metrics.observe_duration(&profile, result, now.saturating_sub(started_at));
    }

    fn record_event(&self, event: &ObjectEvent) {
        self.explain_event(event);
        self.context.events.record(&self.reporter_of(&event.object), event);
    }

    /// The pod's scheduler name, which is the reporting controller of its Events.
    fn reporter_of(&self, pod: &Key) -> Arc<str> {
        let cache = self.context.cache.snapshot();
        let scheduler_name =
            cache.pods().get(pod).map(|it| Arc::from(it.spec.scheduler_name.as_str()));
        scheduler_name.unwrap_or_else(|| self.reporter.clone())
    }

    fn explain_event(&self, event: &ObjectEvent) {
        self.record_explanation(&event.object, format!("{}: {}", event.reason, event.message));
    }

    /// Records an explanation for `kactor why`, in the pod's trace if the pod is still pending and otherwise in the
    /// current trace.
    fn record_explanation(&self, pod: &Key, text: String) {
        let trace = self.traces.get(pod).copied().unwrap_or_else(|| current_trace().0);
        with_trace(trace, || self.context.system.record_trace_event(pod.to_string(), text));
    }

    /// Builds the status patch with `PodScheduled=False` and the nominated node. Returns `None` if the status is up to
    /// date or the pod is now bound.
    fn unschedulable_status(
        &self,
        pod: &Key,
        message: String,
        nominated: Option<Arc<str>>,
    ) -> Option<Value> {
        let cache = self.context.cache.snapshot();
        let current = cache.pods().get(pod).filter(|it| it.node.is_none())?;
        let condition = Condition::find(&current.conditions, "PodScheduled");
        let is_current = |it: &Condition| it.status == "False" && it.message == message;
        let is_nomination_current = current.nominated == nominated;
        if is_nomination_current && condition.is_some_and(is_current) {
            return None;
        }
        // Keep `lastTransitionTime` while the condition stays false.
        let since = condition.filter(|it| it.status == "False").and_then(|it| it.last_transition);
        let since = since.unwrap_or_else(|| self.context.system.env().wall()).to_string();
        let mut status = json!({"conditions": [{
            "type": "PodScheduled",
            "status": "False",
            "observedGeneration": current.meta.generation,
            "reason": "Unschedulable",
            "message": message,
            "lastTransitionTime": since,
        }]});
        if !is_nomination_current {
            status["nominatedNodeName"] = json!(nominated.as_deref());
        }
        Some(status)
    }
}

impl Actor for SchedulerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let this: ActorRef<Self> =
            self.context.system.find(ACTOR_NAME).expect("a running actor is registered");
        let (cache, store) = (&self.context.cache, self.context.api.store());
        let subscription = subscribe_actor(&this, cache, store, WATCHES, None, Delivery::Leader);
        ctx.spawn(subscription.into_actor(self));
        // Requests cost more than scheduling decisions, so they run on another executor.
        ctx.spawn(self.requests.run(&this, Executor::Api).into_actor(self));
    }
}

impl Handler<Tell<LeadershipChanged>> for SchedulerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<LeadershipChanged>, ctx: &mut Context<Self>) {
        let change = tell.body.into_change();
        self.has_lapsed = change == RoleChange::Paused;
        let RoleChange::Started { epoch, .. } = change else { return self.step(ctx) };
        self.leader_epoch = epoch;
        if self.leader_epoch.is_some() && self.leader_epoch != self.last_epoch {
            self.last_epoch = self.leader_epoch;
            self.scheduler.forget_allocations();
        }
        self.reset();
    }
}

impl Handler<Tell<Resync>> for SchedulerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Resync>, ctx: &mut Context<Self>) {
        if self.leader_epoch.is_none() {
            return;
        }
        self.reset();
        let changes = tell.body.into_changes();
        changes.iter().for_each(|it| self.track_trace(it, TraceId::NONE));
        self.scheduler.apply_changes(&changes, &self.context.cache.snapshot());
        self.step(ctx);
    }
}

impl Handler<Tell<Batch<ObjectChange>>> for SchedulerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<ObjectChange>>, ctx: &mut Context<Self>) {
        if self.leader_epoch.is_none() {
            return;
        }
        let (cache, is_last) = (self.context.cache.snapshot(), tell.body.is_last());
        for Traced { trace, item: change } in tell.body.into_items() {
            self.track_trace(&change, trace);
            self.scheduler.apply_changes(&[change], &cache);
        }
        if is_last {
            self.step(ctx);
        }
    }
}

impl Handler<Tell<Batch<RequestFinished>>> for SchedulerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<RequestFinished>>, ctx: &mut Context<Self>) {
        let is_last = tell.body.is_last();
        for Traced { trace, item: finished } in self.requests.receive(tell.body) {
            with_trace(trace, || self.handle_outcome(finished));
        }
        if is_last {
            self.send_queued(); // Send even if scheduling steps are paused.
            self.step(ctx);
        }
    }
}

impl Inspect for SchedulerActor {
    const KIND: &'static str = "Scheduler";
    const REPORTS_WORK: bool = true;

    fn work(&self) -> ActorWork {
        let env = self.context.system.env();
        let epoch = self.leader_epoch.filter(|_| !self.has_lapsed);
        ActorWork {
            status: epoch.map_or(QueueStatus::Standby, |_| QueueStatus::Active),
            items: self.scheduler.queue_items(env.monotonic(), env.wall()),
            finished: Some(self.finished.stats(env.monotonic())),
            ..ActorWork::default()
        }
    }

    fn state(&self) -> kactor_json::Value {
        // The keys are part of `-o json` output and must not change.
        kactor_json::json!({
            // `reign` is the released JSON key of the leader epoch.
            "reign": self.leader_epoch.map(|it| it.0),
            "summary": self.scheduler.summary(),
            "bound": self.n_bound,
            "conflicts": self.n_conflicts,
            "eventsDropped": self.context.events.n_dropped(),
        })
    }
}
