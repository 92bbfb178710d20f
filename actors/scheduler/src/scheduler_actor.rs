//! The scheduler's shell: changes in, steps, bindings and what is told of Pods out. It decides nothing.
//!
//! It works while this host leads; a new reign begins from the whole view. Outcomes of a former reign are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::Api;
use kactor_protocol::store::Key;
use kactor_protocol::{Reign, TraceId, Uid};
use kactor_runtime::StartError;
use kactor_runtime::env::{BoxFuture, Lane};
use kactor_runtime::prelude::*;
use kactor_view::events::writer::{EventWriter, Written};
use kactor_view::events::{EventWrite, Note, Severity};
use kactor_view::feed::{Batch, SharedView, Subscription};
use kactor_view::{Changed, Condition};
use serde_json::{Value, json};

use crate::config::Configuration;
use crate::figures::{Figures, Tried};
use crate::outbox::Outbox;
use crate::profile::DEFAULT_SCHEDULER;
use crate::rest;
use crate::scheduler::{
    BindOutcome, BindRequest, ChangeRequest, Compared, Inquiry, PreemptRequest, RoomInquiry,
    Scheduler, Told,
};
use crate::send::Sender;

/// Under way at once: enough bindings to share a sync, and so few of the rest that it holds up none of them.
const BINDINGS_MAX: usize = 256;
const PREEMPTIONS_MAX: usize = 64;
const REFUSALS_MAX: usize = 16;

/// Starts the scheduler that is configured so; it works while this host leads. Gives what monitors read of it.
pub fn start(
    system: &ActorSystem,
    api: &Api,
    view: &SharedView,
    configuration: Configuration,
) -> Result<Figures, StartError> {
    let events = EventWriter::start(system.env(), view.clone(), write_events(api));
    let figures = Figures::of(configuration.profiles.iter().map(|it| it.scheduler_name.as_str()));
    let (api, view) = (api.clone(), view.clone());
    let host = Host { system: system.clone(), api, view, events, figures: figures.clone() };
    let child = Child::new("scheduler", Lane::Control);
    system.start(child, move || SchedulerActor::new(host.clone(), configuration.clone()))?;
    Ok(figures)
}

fn write_events(api: &Api) -> kactor_view::events::writer::Write {
    let sender = Sender { api: api.clone(), reign: None, trace: TraceId::NONE };
    Arc::new(move |_: Arc<str>, event: EventWrite| -> BoxFuture<Written> {
        let sender = sender.clone();
        Box::pin(async move { sender.write_event(event).await })
    })
}

#[derive(Clone)]
struct Host {
    system: ActorSystem,
    api: Api,
    view: SharedView,
    events: EventWriter,
    figures: Figures,
}

/// What a Pod's status and Events shall say of its last try.
struct Refused {
    uid: Uid,
    note: Note,
    nominated: Option<Arc<str>>,
}

struct SchedulerActor {
    host: Host,
    configuration: Configuration,
    scheduler: Scheduler,
    reporter: Arc<str>,
    reign: Option<Reign>,
    /// Counts fresh starts: what was under way before one is ignored.
    era: u64,
    alarm: Option<SpawnHandle>,
    rests_until: Duration,
    /// By node, with the time of the step that chose it.
    bindings: Outbox<Arc<str>, (BindRequest, Duration)>,
    preemptions: Outbox<Uid, PreemptRequest>,
    refusals: Outbox<Key, Refused>,
    n_bound: u64,
    n_conflicts: u64,
}

impl SchedulerActor {
    fn new(host: Host, configuration: Configuration) -> Self {
        let seed = host.system.env().random_u64();
        let scheduler = Scheduler::configured(configuration.clone(), seed);
        Self {
            host,
            configuration,
            scheduler,
            reporter: DEFAULT_SCHEDULER.into(),
            reign: None,
            era: 0,
            alarm: None,
            rests_until: Duration::ZERO,
            bindings: Outbox::new(BINDINGS_MAX),
            preemptions: Outbox::new(PREEMPTIONS_MAX),
            refusals: Outbox::new(REFUSALS_MAX),
            n_bound: 0,
            n_conflicts: 0,
        }
    }

    fn listen(&self, subscription: Arc<Subscription>, ctx: &mut Context<Self>) {
        let next = {
            let subscription = subscription.clone();
            async move { subscription.next().await }
        };
        ctx.spawn(next.into_actor(self).map(move |batch, actor, ctx| {
            actor.changed(batch);
            actor.step(ctx);
            actor.listen(subscription, ctx);
        }));
    }

    fn follow_leadership(&self, ctx: &mut Context<Self>) {
        let next = self.host.view.next_reign(self.host.api.store(), self.reign);
        ctx.spawn(next.into_actor(self).map(|reign, actor, ctx| {
            let Some(reign) = reign else { return }; // the store is gone
            actor.reign = reign;
            actor.changed(Batch::Everything);
            actor.step(ctx);
            actor.follow_leadership(ctx);
        }));
    }

    fn changed(&mut self, batch: Batch) {
        if self.reign.is_none() {
            return;
        }
        let view = self.host.view.snapshot();
        match batch {
            Batch::Changes(changes) => self.scheduler.changed(&changes, &view),
            Batch::Everything => {
                self.era += 1;
                self.bindings.clear();
                self.preemptions.clear();
                self.refusals.clear();
                let seed = self.host.system.env().random_u64();
                self.scheduler = Scheduler::configured(self.configuration.clone(), seed);
                let all: Vec<Changed> = view.objects().cloned().map(Changed::appeared).collect();
                self.scheduler.changed(&all, &view);
            }
        }
    }

    fn step(&mut self, ctx: &mut Context<Self>) {
        if self.reign.is_none() {
            return;
        }
        let now = self.host.system.env().monotonic();
        if now < self.rests_until {
            return self.wake_at(Some(self.rests_until), ctx);
        }
        let view = self.host.view.snapshot();
        let step = self.scheduler.step(&view, now);
        drop(view);
        self.host.figures.queued(self.scheduler.queued());
        step.changes.into_iter().for_each(|it| self.change(it, ctx));
        for request in step.binds {
            self.refusals.forget(&request.pod);
            self.bindings.put(request.node.clone(), (request, now));
        }
        self.send_waiting(ctx);
        step.inquiries.into_iter().for_each(|it| self.ask(it, ctx));
        step.room_inquiries.into_iter().for_each(|it| self.ask_rooms(it, ctx));
        step.compared.iter().for_each(|it| self.note_scores(it));
        step.told.into_iter().for_each(|it| self.tell(it, &step.twins, now));
        step.preemptions.into_iter().for_each(|it| self.preemptions.put(it.uid.clone(), it));
        self.send_waiting(ctx);
        self.rests_until = rest::until(now, self.host.system.env().monotonic());
        self.wake_at(step.next, ctx);
    }

    /// Sends what has its turn.
    fn send_waiting(&mut self, ctx: &mut Context<Self>) {
        if self.reign.is_none() {
            return; // Nothing would fence it.
        }
        while let Some((request, began)) = self.bindings.take() {
            self.bind(request, began, ctx);
        }
        while let Some(refused) = self.refusals.take() {
            self.tell_refused(refused, ctx);
        }
        while let Some(request) = self.preemptions.take() {
            if request.is_wanted(&self.host.view.snapshot()) {
                self.preempt(request, ctx);
            } else {
                self.preemptions.ended();
                self.scheduler.preemption_ended(&request);
            }
        }
    }

    fn wake_at(&mut self, at: Option<Duration>, ctx: &mut Context<Self>) {
        if let Some(alarm) = self.alarm.take() {
            ctx.cancel_future(alarm);
        }
        if let Some(at) = at {
            let alarm = self.host.system.env().clock.sleep_until(at);
            self.alarm = Some(ctx.spawn(alarm.into_actor(self).map(|(), actor, ctx| {
                actor.alarm = None;
                actor.step(ctx);
            })));
        }
    }

    fn sender(&self) -> Sender {
        let trace = self.host.system.new_trace();
        Sender { api: self.host.api.clone(), reign: self.reign, trace }
    }

    /// Requests cost more than the decisions that lead to them: the next Pods are placed meanwhile.
    fn aside<W>(&self, requests: W) -> impl Future<Output = W::Output> + use<W>
    where
        W: Future<Output: Send> + Send + 'static,
    {
        let env = self.host.system.env().clone();
        async move { env.on(Lane::Api, requests).await }
    }

    /// `began`: when the step began that chose the node.
    fn bind(&self, request: BindRequest, began: Duration, ctx: &mut Context<Self>) {
        let (sender, era) = (self.sender(), self.era);
        let work = self.aside(async move {
            let outcome = sender.bind(&request).await;
            (request, outcome)
        });
        ctx.spawn(work.into_actor(self).map(move |(request, (outcome, why)), actor, ctx| {
            actor.bindings.ended();
            actor.send_waiting(ctx);
            if actor.era == era {
                actor.bind_ended(&request, began, outcome, why, ctx);
            }
        }));
    }

    /// Asks extenders about a Pod; others are placed meanwhile.
    fn ask(&self, inquiry: Inquiry, ctx: &mut Context<Self>) {
        let (sender, era) = (self.sender(), self.era);
        let work = async move {
            let answer = sender.ask(&inquiry).await;
            (inquiry, answer)
        };
        ctx.spawn(work.into_actor(self).map(move |(inquiry, answer), actor, ctx| {
            if actor.era == era {
                actor.scheduler.answered(&inquiry, answer);
                actor.step(ctx);
            }
        }));
    }

    /// Asks extenders who may go for a Pod.
    fn ask_rooms(&self, inquiry: RoomInquiry, ctx: &mut Context<Self>) {
        let (sender, era) = (self.sender(), self.era);
        let work = async move {
            let answer = sender.ask_rooms(&inquiry).await;
            (inquiry, answer)
        };
        ctx.spawn(work.into_actor(self).map(move |(inquiry, answer), actor, ctx| {
            if actor.era == era {
                actor.scheduler.rooms_answered(&inquiry, answer);
                actor.step(ctx);
            }
        }));
    }

    /// Asks for what must be there before a Pod is bound.
    fn change(&self, mut request: ChangeRequest, ctx: &mut Context<Self>) {
        let (sender, era) = (self.sender(), self.era);
        let work = async move {
            let outcome = sender.change(&request).await;
            let outcome = outcome.map_err(|(n_made, status)| {
                request.changes.drain(..n_made);
                status
            });
            (request, outcome)
        };
        ctx.spawn(work.into_actor(self).map(move |(request, outcome), actor, ctx| {
            if actor.era != era {
                return;
            }
            if let Err(status) = &outcome {
                let text = format!("what it needs could not be asked for: {}", status.message);
                actor.host.system.note(request.pod.to_string(), text);
            }
            actor.scheduler.changes_ended(&request, outcome.ok());
            actor.step(ctx);
        }));
    }

    /// Lets Pods go so that another gets their room.
    fn preempt(&self, request: PreemptRequest, ctx: &mut Context<Self>) {
        self.host.figures.preempted(request.victims.len());
        let (sender, era) = (self.sender(), self.era);
        let now = self.host.system.env().wall().to_string();
        let work = self.aside(async move {
            let outcome = sender.preempt(&request, &now).await;
            (request, outcome)
        });
        ctx.spawn(work.into_actor(self).map(move |(request, (gone, refused)), actor, ctx| {
            actor.preemptions.ended();
            actor.send_waiting(ctx);
            for victim in gone {
                let message = format!("Preempted by pod {} on node {}", request.uid, request.node);
                actor.say(&Note::new(&victim, Severity::Normal, "Preempted", message));
            }
            if let Some(status) = refused {
                let text = format!("room on {} was not made: {}", request.node, status.message);
                actor.host.system.note(request.pod.to_string(), text);
            }
            if actor.era == era {
                actor.scheduler.preemption_ended(&request);
                actor.step(ctx);
            }
        }));
    }

    fn bind_ended(
        &mut self,
        request: &BindRequest,
        began: Duration,
        outcome: BindOutcome,
        why: String,
        ctx: &mut Context<Self>,
    ) {
        match outcome {
            BindOutcome::Bound => self.n_bound += 1,
            BindOutcome::Conflict { .. } => self.n_conflicts += 1,
            BindOutcome::Failed => self.count(&request.pod, Tried::Error, began),
        }
        if !why.is_empty() {
            let text = format!("binding to {} was refused: {why}", request.node);
            self.host.system.note(request.pod.to_string(), text);
        }
        if let Some(told) = self.scheduler.bind_ended(request, outcome) {
            self.tell(told, &BTreeMap::new(), began);
        }
        self.step(ctx);
    }

    fn tell(&mut self, told: Told, twins: &BTreeMap<Key, Vec<(Key, Uid)>>, began: Duration) {
        match told {
            Told::Bound { pod, node, .. } => {
                self.count(&pod, Tried::Scheduled, began);
                let message =
                    format!("Successfully assigned {}/{} to {node}", pod.namespace(), pod.name());
                self.say(&Note::new(&pod, Severity::Normal, "Scheduled", message));
            }
            Told::Unschedulable { pod, uid, refusals, nominated } => {
                let (message, by_node) = (refusals.to_string(), refusals.told());
                let twins = twins.get(&pod).into_iter().flatten().cloned();
                for (pod, uid) in [(pod.clone(), uid)].into_iter().chain(twins) {
                    self.count(&pod, Tried::Unschedulable, began);
                    if refusals.preemption.is_some() {
                        self.host.figures.preempted(0);
                    }
                    let note = Note::new(&pod, Severity::Warning, "FailedScheduling", &message);
                    self.note(&note);
                    // Which node refused it and why, for `kactor why`: the message only counts.
                    if !by_node.is_empty() {
                        self.host.system.note(pod.to_string(), by_node.clone());
                    }
                    self.refusals.put(pod, Refused { uid, note, nominated: nominated.clone() });
                }
            }
        }
    }

    fn tell_refused(&self, Refused { uid, note, nominated }: Refused, ctx: &mut Context<Self>) {
        let (sender, pod) = (self.sender(), note.about.clone());
        let change = self.refused_status(&pod, note.message.clone(), nominated);
        let work = self.aside(async move {
            match change {
                Some(status) => sender.patch_status(&pod, &uid, status).await,
                None => Ok(()),
            }
        });
        ctx.spawn(work.into_actor(self).map(move |result, actor, ctx| {
            if let Err(status) = result {
                tracing::debug!(status = status.message, "PodScheduled was not told");
            }
            // Last: whoever hears of it looks at the condition.
            actor.host.events.say(&actor.reporter_of(&note.about), &note);
            actor.refusals.ended();
            actor.send_waiting(ctx);
        }));
    }

    fn count(&self, pod: &Key, result: Tried, began: Duration) {
        let (profile, now) = (self.reporter_of(pod), self.host.system.env().monotonic());
        self.host.figures.tried(&profile, result);
        self.host.figures.took(&profile, result, now.saturating_sub(began));
    }

    fn say(&self, note: &Note) {
        self.note(note);
        self.host.events.say(&self.reporter_of(&note.about), note);
    }

    /// The scheduler that the Pod asked for.
    fn reporter_of(&self, pod: &Key) -> Arc<str> {
        let view = self.host.view.snapshot();
        let named = view.pods().get(pod).map(|it| Arc::from(it.spec.scheduler_name.as_str()));
        named.unwrap_or_else(|| self.reporter.clone())
    }

    fn note(&self, note: &Note) {
        self.host.system.note(note.about.to_string(), format!("{}: {}", note.reason, note.message));
    }

    /// How the best nodes compared, for `kactor why`.
    fn note_scores(&self, compared: &Compared) {
        self.host.system.note(compared.pod.to_string(), compared.to_string());
    }

    /// `PodScheduled` is false for this reason, and the Pod waits for this node; nothing if its status says so already, or it has a node by now.
    fn refused_status(
        &self,
        pod: &Key,
        message: String,
        nominated: Option<Arc<str>>,
    ) -> Option<Value> {
        let view = self.host.view.snapshot();
        let current = view.pods().get(pod).filter(|it| it.node.is_none())?;
        let before = Condition::find(&current.conditions, "PodScheduled");
        let is_told = |it: &Condition| it.status == "False" && it.message == message;
        let is_nominated = current.nominated == nominated;
        if is_nominated && before.is_some_and(is_told) {
            return None;
        }
        // The transition's time stays while the condition stays false.
        let since = before.filter(|it| it.status == "False").and_then(|it| it.last_transition);
        let since = since.unwrap_or_else(|| self.host.system.env().wall()).to_string();
        let mut status = json!({"conditions": [{
            "type": "PodScheduled",
            "status": "False",
            "observedGeneration": current.meta.generation,
            "reason": "Unschedulable",
            "message": message,
            "lastTransitionTime": since,
        }]});
        if !is_nominated {
            status["nominatedNodeName"] = json!(nominated.as_deref());
        }
        Some(status)
    }
}

impl Actor for SchedulerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.listen(Arc::new(self.host.view.subscribe()), ctx);
        self.follow_leadership(ctx);
    }
}

impl Inspect for SchedulerActor {
    const KIND: &'static str = "Scheduler";

    fn state(&self) -> Value {
        json!({
            "reign": self.reign.map(|it| it.0),
            "summary": self.scheduler.summary(),
            "bound": self.n_bound,
            "conflicts": self.n_conflicts,
            "eventsDropped": self.host.events.n_dropped(),
        })
    }
}
