//! The pod actor, equivalent to the kubelet's pod worker: it holds the observed state, gets actions from the state
//! machine, runs them, and reports the status.
//!
//! Every trigger (a new spec, a finished action, a runtime event, a probe, a timer) leads to one sync: read the
//! container runtime's state, apply the outcomes of finished actions, and compute the next actions. A finished action
//! still counts as in flight until a read that started after it has completed, so no action is started twice. After a
//! restart, the actor recovers from the runtime's state, and from the pod's status where the runtime has none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use kactor_drivers::error::DriverError;
use kactor_drivers::spec::ContainerId;
use kactor_facts::Eviction;
use kactor_pod::action_outcome::{ActionOutcome, apply};
use kactor_pod::container_map::ContainerMap;
use kactor_pod::event::{PodEvent, PodEventCorrelator, normal};
use kactor_pod::exit_time::date_unknown_exits;
use kactor_pod::failure::PodStep;
use kactor_pod::image_update::{delay_image_restarts, discard_outdated_pulls, record_pull};
use kactor_pod::observe;
use kactor_pod::probes::ContainerProbes;
use kactor_pod::shutdown::name_shutdown_exits;
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{
    ActionTarget, ActionUpdate, AttemptState, LifecycleStage, ObservedPod, ObservedSandbox,
    PodSyncAction, SetupState, compute_pod_actions, is_awaiting_post_start, is_past_deadline,
    lifecycle_stage,
};
use kactor_pod::status::recovery::{recover_containers, start_time};
use kactor_pod::termination::TerminationReason;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::WatchPosition;
use kactor_protocol::time::Timestamp;
use kactor_protocol::work::RolloutStep;
use kactor_runtime::prelude::*;
use kactor_runtime::{StepFacts, report};
use tracing::{Instrument as _, Span};

use self::evict::Evict;
use self::reporting::FinalStatus;
use self::status_delay::StatusDelay;
use crate::action::{ActionEventSender, ActionTask, KillDeadline};
use crate::dependencies::AgentDependencies;
use crate::eviction::storage_eviction;
use crate::pod_actions::perform_action;
use crate::pod_actor::runtime_status::{PodRuntimeStatus, read_runtime_status};
use crate::start_limiter::StartPermit;
use crate::status_json::StatusJson;

pub mod evict;
mod host_address;
mod inspection;
pub mod node_shutdown;
mod probing;
mod quarantine;
mod refresh;
mod reporting;
mod runtime_status;
mod start_permit;
mod status_delay;

/// Delay before retrying after the container runtime failed to respond, or a running pod could not be attached.
const SYNC_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The pod's latest spec and status from the API server. Queued updates are coalesced to the newest.
#[derive(Debug, Clone)]
pub struct UpdatePod {
    pub pod: Arc<Pod>,
    /// The object's current `status`.
    pub status: StatusJson,
    /// The object's revision, with its restore epoch, which increases when the cluster is restored from a snapshot.
    pub position: WatchPosition,
}

impl ActorMessage for UpdatePod {
    type Reply = ();
    const NAME: &'static str = "UpdatePod";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

/// Triggers a sync, for example after a container runtime event for this pod.
#[derive(Debug, Clone, Copy)]
pub struct SyncPod;

impl ActorMessage for SyncPod {
    type Reply = ();
    const NAME: &'static str = "SyncPod";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

/// The pod has been cleaned up on this node and deleted from the API server.
#[derive(Debug, Clone)]
pub struct PodFinished {
    pub uid: String,
}

impl ActorMessage for PodFinished {
    type Reply = ();
    const NAME: &'static str = "PodFinished";
}

pub struct PodActor {
    deps: Arc<AgentDependencies>,
    system: ActorSystem,
    agent: Recipient<PodFinished>,
    desired: Option<UpdatePod>,
    observed: ObservedPod,
    /// By container: the attempt that is being probed, and its probe state.
    probes: ContainerMap<(ContainerId, ContainerProbes)>,
    /// The tasks of the actions in flight.
    action_tasks: BTreeMap<ActionTarget, SpawnHandle>,
    /// The kill deadline of each container that is being stopped.
    kill_deadlines: BTreeMap<String, KillDeadline>,
    /// Outcomes that wait for the next read of the runtime's state.
    pending_outcomes: Vec<ActionOutcome>,
    sync_state: SyncState,
    timer: Option<SpawnHandle>,
    /// The status that the API server has, as far as this actor knows.
    published_status: StatusJson,
    /// The position of this actor's last status write. Updates at or before this position are older than
    /// `published_status`.
    last_write: Option<WatchPosition>,
    status_delay: StatusDelay,
    is_status_write_in_flight: bool,
    final_status: FinalStatus,
    is_condition_reconcile_scheduled: bool,
    /// The refresh that is in flight or waits for a permit.
    refresh_task: Option<SpawnHandle>,
    is_refresh_due: bool,
    /// When the volumes were mounted, in monotonic time.
    mounted_at: Duration,
    events: Box<PodEventCorrelator>,
    /// Whether an Event has reported that the pod is quarantined: skipped because it repeatedly crashed kactor.
    has_reported_quarantine: bool,
    /// Whether the last sync failed to attach the running pod to the network.
    has_reattach_failed: bool,
    /// When the node first saw the pod. `None` once it has started, or if it was seen before a restart.
    starting_since: Option<Duration>,
    start_permit: Option<StartPermit>,
    /// Whether the pod was started offline while the host had only its loopback address.
    lacks_host_address: bool,
}

/// At most one read of the runtime's state is in flight, and one more can be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncState {
    Idle,
    InFlight,
    Queued,
}

impl PodActor {
    pub fn new(
        deps: Arc<AgentDependencies>,
        system: ActorSystem,
        agent: Recipient<PodFinished>,
        desired: UpdatePod,
    ) -> Self {
        let status = desired.status.to_value();
        let containers = match deps.driver.is_ephemeral() {
            true => ContainerMap::default(),
            false => recover_containers(&desired.pod, &status),
        };
        let started = start_time(&status).unwrap_or_else(|| deps.env.wall());
        let starting_since = start_time(&status).is_none().then(|| deps.env.monotonic());
        let uid = &desired.pod.metadata.uid;
        // A pod that holds volumes or ResourceClaims from before the restart starts in the failed state, with no
        // backoff. They are then set up again, or released if the pod has terminated meanwhile.
        let has_claims = deps.devices.as_ref().is_some_and(|it| it.claims.pods().contains(uid));
        let volumes = match has_claims || deps.volumes.holds_pod(uid) {
            true => SetupState::Failed {
                message: "the node agent restarted".to_owned(),
                retry_at: Timestamp::EPOCH,
                attempts: 0,
            },
            false => SetupState::Absent,
        };
        let restart_backoff_max = Some(deps.kubelet_config.restart_backoff_max);
        Self {
            lacks_host_address: deps.is_offline() && deps.addresses.is_loopback(),
            deps,
            system,
            agent,
            published_status: desired.status.clone(),
            last_write: None,
            status_delay: StatusDelay::NotStarted,
            desired: Some(desired),
            observed: ObservedPod {
                volumes,
                containers,
                started: Some(started),
                restart_backoff_max,
                ..ObservedPod::default()
            },
            probes: ContainerMap::default(),
            action_tasks: BTreeMap::new(),
            kill_deadlines: BTreeMap::new(),
            pending_outcomes: Vec::new(),
            sync_state: SyncState::Idle,
            timer: None,
            is_status_write_in_flight: false,
            final_status: FinalStatus::NotSent,
            is_condition_reconcile_scheduled: false,
            refresh_task: None,
            is_refresh_due: false,
            mounted_at: Duration::ZERO,
            events: Box::default(),
            has_reported_quarantine: false,
            has_reattach_failed: false,
            starting_since,
            start_permit: None,
        }
    }

    fn pod(&self) -> Option<Arc<Pod>> {
        self.desired.as_ref().map(|it| it.pod.clone())
    }

    /// Starts the first sync and the periodic tasks.
    fn begin(&mut self, ctx: &mut Context<Self>) {
        self.sync(ctx);
        self.start_periodic_refresh(ctx);
        if self.pod().is_some_and(|it| storage_eviction::has_storage_limit(&it)) {
            self.check_storage_limits(storage_eviction::MONITORING_PERIOD, ctx);
        }
    }

    /// Starts a sync by reading the container runtime's state. `finish_sync` does the rest.
    fn sync(&mut self, ctx: &mut Context<Self>) {
        if self.sync_state != SyncState::Idle {
            self.sync_state = SyncState::Queued;
            return;
        }
        let Some(pod) = self.pod() else { return };
        if self.report_if_quarantined(&pod, ctx) {
            return;
        }
        self.sync_state = SyncState::InFlight;
        let outcomes = std::mem::take(&mut self.pending_outcomes);
        let (deps, observed) = (self.deps.clone(), self.observed.clone());
        let span = sync_span(&pod);
        let read = self.track_for_quarantine(&pod.clone(), async move {
            read_runtime_status(&deps, &pod, &observed).await
        });
        let read = read.instrument(span.clone());
        ctx.spawn(read.into_actor(self).map(move |status, actor, ctx| {
            span.in_scope(|| actor.finish_sync(outcomes, status, ctx));
        }));
    }

    fn finish_sync(
        &mut self,
        outcomes: Vec<ActionOutcome>,
        status: Result<PodRuntimeStatus, DriverError>,
        ctx: &mut Context<Self>,
    ) {
        let is_queued =
            std::mem::replace(&mut self.sync_state, SyncState::Idle) == SyncState::Queued;
        let Some(pod) = self.pod() else { return };
        match status {
            Ok(it) => {
                let now = self.deps.env.wall();
                let previous = self.observed.clone();
                observe::merge(&pod, &mut self.observed, it.sandbox.as_ref());
                date_unknown_exits(&previous, &mut self.observed, now);
                name_shutdown_exits(&pod, &previous, &mut self.observed);
                self.deps.termination_counts.count_new(&pod, &previous, &self.observed);
                for outcome in &outcomes {
                    apply(&mut self.observed, outcome, now);
                    self.refresh_after_action(outcome);
                    if *outcome == ActionOutcome::PodDeleted {
                        return self.finish(&pod, ctx);
                    }
                }
                let monotonic = self.deps.env.monotonic();
                self.deps.pod_problems.observe(
                    &pod,
                    &self.observed,
                    it.sandbox.as_ref(),
                    monotonic,
                );
                self.apply_runtime_status(&pod, it);
                self.record_start_duration(&pod);
                self.run_state_machine(&pod, ctx);
            }
            Err(error) => {
                report::warn(
                    "failed to get the pod's status from the container runtime; will retry",
                    ErrorChain(&error),
                );
                let (error, now) = (ErrorChain(&error).to_string(), self.deps.env.monotonic());
                self.deps.pod_problems.record(&pod, PodStep::ReadStatus, Some(&error), now);
                self.pending_outcomes.extend(outcomes);
                ctx.run_later(SYNC_RETRY_DELAY, |actor, ctx| actor.sync(ctx));
            }
        }
        if is_queued {
            self.sync(ctx);
        }
        self.release_start_permit_if_idle();
    }

    fn record_start_duration(&mut self, pod: &Pod) {
        let Some(since) = self.starting_since else { return };
        let has_started = |name: &String| {
            self.observed
                .containers
                .get(name)
                .is_some_and(|it| it.attempt != AttemptState::NotStarted)
        };
        if pod.spec.containers.iter().all(|it| has_started(&it.name)) {
            self.deps.pod_metrics.record_start(self.deps.env.monotonic().saturating_sub(since));
            self.starting_since = None;
        }
    }

    fn apply_runtime_status(&mut self, pod: &Pod, runtime: PodRuntimeStatus) {
        if let (Some(recovered), ObservedSandbox::Ready { addresses, .. }) =
            (runtime.addresses, &mut self.observed.sandbox)
        {
            *addresses = recovered;
        }
        let (error, now) = (runtime.reattach_error.as_deref(), self.deps.env.monotonic());
        if error.is_some() && !self.has_reattach_failed {
            tracing::warn!(error, "failed to attach a running pod to the network; will retry");
        }
        self.has_reattach_failed = error.is_some();
        self.deps.pod_problems.record(pod, PodStep::Reattach, error, now);
        if let Some(message) = runtime.attach_error {
            let outcome = ActionOutcome::SandboxFailed { message };
            apply(&mut self.observed, &outcome, self.deps.env.wall());
        }
        for (name, message) in runtime.termination_messages {
            if let Some(AttemptState::Terminated(terminated)) =
                self.observed.containers.get_mut(&name).map(|it| &mut it.attempt)
            {
                terminated.message = message;
            }
        }
        self.sync_probes(pod, runtime.sandbox.as_ref());
    }

    /// Stops the actor after the pod has been cleaned up and deleted.
    fn finish(&mut self, pod: &Pod, ctx: &mut Context<Self>) {
        let uid = pod.metadata.uid.clone();
        self.deps.tokens.remove_pod(&uid);
        self.deps.certificates.remove_pod(&uid);
        self.deps.probe_counts.remove_pod(&uid);
        self.deps.fact_ledger.remove_pod((&pod.metadata.namespace, &pod.metadata.name, &uid));
        self.desired = None;
        let sent = self.agent.tell(PodFinished { uid });
        ctx.spawn(sent.into_actor(self).map(|_, _, ctx: &mut Context<Self>| ctx.stop()));
    }

    fn run_state_machine(&mut self, pod: &Arc<Pod>, ctx: &mut Context<Self>) {
        let now = self.deps.env.wall();
        if lifecycle_stage(pod, &self.observed) == LifecycleStage::Active
            && is_past_deadline(pod, &self.observed, now)
        {
            let message = "Pod was active on the node longer than the specified deadline";
            self.record_event(pod, normal("DeadlineExceeded", message.to_owned()), ctx);
            let (reason, message) = ("DeadlineExceeded".to_owned(), message.to_owned());
            self.observed.termination = Some(TerminationReason { reason, message });
        }
        if pod.metadata.deletion_timestamp.is_some() {
            self.observed.deletion_seen_at.get_or_insert(now);
        }
        self.replace_loopback_address(pod);
        discard_outdated_pulls(&mut self.observed, pod);
        let plan = compute_pod_actions(pod, &self.observed, now);
        for update in plan.updates {
            self.update_action(pod, update, ctx);
        }
        for action in plan.actions {
            let may_start = match action {
                PodSyncAction::DeletePod => self.flush_final_status(ctx),
                PodSyncAction::RemoveSandbox => !self.has_unreported_exits(pod),
                _ => true,
            };
            if may_start {
                self.start_action(pod, action, ctx);
            }
        }
        for it in self.events.state_events(pod, &self.observed) {
            self.record_event(pod, it, ctx);
        }
        self.run_due_probes(pod, ctx);
        self.refresh_if_due(ctx);
        let resync_in = plan.resync_at.map(|it| it.since(now).max(Duration::from_millis(1)));
        let probed =
            pod.spec.all_containers().filter(|it| !is_awaiting_post_start(it, &self.observed));
        let next_probe_in = probed.filter_map(|it| self.probes.get(&it.name)?.1.next_due()).min();
        let next_probe_in = next_probe_in
            .map(|it| it.saturating_sub(self.deps.env.monotonic()).max(Duration::from_millis(1)));
        let reattach_in = self.has_reattach_failed.then_some(SYNC_RETRY_DELAY);
        self.set_timer([resync_in, next_probe_in, reattach_in].into_iter().flatten().min(), ctx);
        self.report_status(ctx);
        // A B-tree keeps its last node when its entries are removed one by one, and most pods are idle for long.
        if self.observed.actions_in_flight.is_empty() && self.action_tasks.is_empty() {
            self.observed.actions_in_flight.clear();
            self.action_tasks.clear();
        }
    }

    fn set_timer(&mut self, delay: Option<Duration>, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        self.timer = delay.map(|it| ctx.run_later(it, |actor, ctx| actor.sync(ctx)));
    }

    fn start_action(&mut self, pod: &Arc<Pod>, action: PodSyncAction, ctx: &mut Context<Self>) {
        let target = action.target();
        self.observed.actions_in_flight.insert(target.clone());
        let mut step = None;
        if let PodSyncAction::EnsureImage { container } = &action {
            record_pull(&mut self.observed, pod, container);
            step = Some((RolloutStep::ImageRequested, container.as_str()));
        }
        self.trace_step(pod, format!("started: {action}"), step);
        if action == PodSyncAction::UnmountVolumes {
            self.cancel_refresh(ctx);
        }
        let kill_at = match &action {
            PodSyncAction::Stop { container, grace, .. } => {
                Some(self.begin_stop(container, *grace, ctx))
            }
            _ => None,
        };
        let task =
            ActionTask { pod: pod.clone(), observed: self.observed.clone(), action, kill_at };
        let deps = self.deps.clone();
        let (events, receiver) = ActionEventSender::channel(&target);
        self.forward_events(receiver, ctx);
        let work = self
            .track_for_quarantine(pod, async move { perform_action(&deps, &task, events).await });
        let work = work.instrument(sync_span(pod));
        let key = target.clone();
        let work = ctx.spawn(work.into_actor(self).map(move |outcome, actor, ctx| {
            actor.action_tasks.remove(&key);
            if let ActionTarget::Container(name) = &key {
                actor.kill_deadlines.remove(name);
            }
            if let Some(pod) = actor.pod() {
                actor.trace_outcome(&pod, &outcome);
            }
            actor.pending_outcomes.push(outcome);
            actor.sync(ctx);
        }));
        self.action_tasks.insert(target, work);
    }

    /// Records the Events that an action emits until it finishes.
    fn forward_events(&mut self, receiver: mpsc::Receiver<PodEvent>, ctx: &mut Context<Self>) {
        let next = receiver.into_future().into_actor(self);
        ctx.spawn(next.map(|(it, receiver), actor, ctx| {
            let Some(it) = it else { return };
            if let Some(pod) = actor.pod() {
                actor.record_event(&pod, it, ctx);
            }
            actor.forward_events(receiver, ctx);
        }));
    }

    /// Cancels any other action on the container, such as a start that is waiting for its postStart hook.
    fn begin_stop(&mut self, name: &str, grace: Duration, ctx: &mut Context<Self>) -> KillDeadline {
        self.cancel_action(&ActionTarget::Container(name.to_owned()), ctx);
        self.observed.stopping.insert(name.to_owned(), self.deps.env.wall().plus(grace));
        let kill_at = KillDeadline::after(self.deps.env.monotonic(), grace);
        self.kill_deadlines.insert(name.to_owned(), kill_at.clone());
        kill_at
    }

    fn cancel_action(&mut self, target: &ActionTarget, ctx: &mut Context<Self>) {
        if let Some(work) = self.action_tasks.remove(target) {
            ctx.cancel_future(work);
        }
        self.pending_outcomes.retain(|it| it.target() != *target);
    }

    fn update_action(&mut self, pod: &Pod, update: ActionUpdate, ctx: &mut Context<Self>) {
        self.trace_pod(pod, &update.to_string());
        match update {
            ActionUpdate::ShortenGrace { container, grace, .. } => {
                if let Some(kill_at) = self.kill_deadlines.get(&container) {
                    kill_at.shorten(self.deps.env.monotonic(), grace);
                }
                self.observed.stopping.insert(container, self.deps.env.wall().plus(grace));
            }
            ActionUpdate::CancelPull { container } => {
                let target = ActionTarget::Container(container);
                self.cancel_action(&target, ctx);
                self.observed.actions_in_flight.remove(&target);
                self.sync(ctx); // The pull was the only thing that the pod was waiting for.
            }
        }
    }

    fn trace_pod(&self, pod: &Pod, text: &str) {
        self.trace_step(pod, text.to_owned(), None);
    }

    fn trace_step(&self, pod: &Pod, text: String, step: Option<(RolloutStep, &str)>) {
        let key = format!("//pods/{}/{}", pod.metadata.namespace, pod.metadata.name);
        let step = step.map(|(step, container)| StepFacts::new(step, container));
        self.system.record_step(key, text, step);
    }

    fn trace_outcome(&self, pod: &Pod, outcome: &ActionOutcome) {
        let step = match outcome {
            ActionOutcome::SandboxReady { .. } => Some((RolloutStep::SandboxReady, "")),
            ActionOutcome::ImageReady { container } => {
                Some((RolloutStep::ImagePresent, container.as_str()))
            }
            ActionOutcome::ContainerStarted { container } => {
                Some((RolloutStep::ContainerStarted, container.as_str()))
            }
            _ => None,
        };
        match outcome {
            ActionOutcome::SetupFailed { message }
            | ActionOutcome::SandboxFailed { message }
            | ActionOutcome::ImageFailed { message, .. }
            | ActionOutcome::ContainerCreateFailed { message, .. }
            | ActionOutcome::ContainerStopFailed { message, .. }
            | ActionOutcome::ResizeFailed { message, .. }
            | ActionOutcome::SandboxResizeFailed { message }
            | ActionOutcome::PodDeleteFailed { message } => {
                self.trace_pod(pod, &format!("failed: {message}"))
            }
            ActionOutcome::Rejected { reason } => {
                self.trace_pod(pod, &format!("failed: {}", reason.message))
            }
            other => self.trace_step(pod, format!("done: {other}"), step),
        }
    }

    /// Evicts the pod if it exceeds one of its own local storage limits.
    fn check_storage_limits(&mut self, interval: Duration, ctx: &mut Context<Self>) {
        ctx.run_later(interval, move |actor, ctx| {
            let Some(pod) = actor.pod() else { return };
            let deps = actor.deps.clone();
            if actor.is_quarantined(&pod) {
                return actor.check_storage_limits(interval, ctx);
            }
            let check = actor.track_for_quarantine(&pod.clone(), async move {
                storage_eviction::check(&deps.eviction_context(), &pod).await
            });
            ctx.spawn(check.into_actor(actor).map(|(breach, delay), actor, ctx| match breach {
                None => actor.check_storage_limits(delay, ctx),
                Some((cause, reason)) => actor.evict(Evict::immediate(cause, reason), ctx),
            }));
        });
    }

    fn evict(&mut self, evict: Evict, ctx: &mut Context<Self>) {
        let Evict { signal, cause, reason, grace_seconds } = evict;
        let Some(desired) = &mut self.desired else { return };
        if lifecycle_stage(&desired.pod, &self.observed) != LifecycleStage::Active {
            return; // The pod is already terminating.
        }
        self.deps.pod_metrics.record_eviction(signal);
        let eviction = Eviction { time: self.deps.env.wall(), cause };
        self.deps.fact_ledger.record_eviction(&desired.pod.metadata.uid, eviction);
        // Override the pod's own grace period, which would let it keep consuming the resource.
        let pod = Arc::make_mut(&mut desired.pod);
        pod.metadata.deletion_grace_period_seconds = Some(grace_seconds);
        let pod = desired.pod.clone();
        self.trace_pod(&pod, &format!("evicted by the node: {}", reason.message));
        self.record_event(&pod, storage_eviction::eviction_event(&reason), ctx);
        self.observed.termination = Some(reason);
        self.run_state_machine(&pod, ctx);
    }
}

/// The span of a sync and of the actions that it starts. It has no parent, because a sync may start the next one.
fn sync_span(pod: &Pod) -> Span {
    let meta = &pod.metadata;
    tracing::info_span!(parent: None, "sync_pod", namespace = %meta.namespace, pod = %meta.name, uid = %meta.uid)
}

impl Actor for PodActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        match self.deps.start_limiter.clone() {
            Some(limiter) => self.begin_when_permitted(limiter, ctx),
            None => self.begin(ctx),
        }
    }
}

impl Handler<Tell<UpdatePod>> for PodActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<UpdatePod>, ctx: &mut Context<Self>) {
        let Some(old) = self.pod() else {
            return; // The pod was already deleted. The agent starts a new actor for a new pod with this name.
        };
        let (new, position) = (tell.body.pod.clone(), tell.body.position);
        let was_unconfirmed = self.is_unconfirmed();
        self.desired = Some(tell.body);
        if was_unconfirmed && !self.is_unconfirmed() {
            self.adopt_confirmed_status();
        }
        // Most updates only repeat this actor's last write. During a write, the status is examined after the reply.
        let has_new_status = !self.is_status_write_in_flight
            && (self.adopt_foreign_status() || Some(position) != self.last_write);
        if !has_new_status && Arc::ptr_eq(&old, &new) {
            return;
        }
        self.reconcile_conditions(ctx);
        delay_image_restarts(&mut self.observed, &old, &new, self.deps.env.wall());
        if old != new {
            self.is_refresh_due = true;
            self.recheck_readiness();
        }
        self.sync(ctx);
    }
}

impl Handler<Tell<SyncPod>> for PodActor {
    type Result = ();

    fn handle(&mut self, _: Tell<SyncPod>, ctx: &mut Context<Self>) {
        self.sync(ctx);
    }
}
