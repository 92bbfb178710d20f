//! The actor `volumes/leader`. It feeds the queue from the store, and runs the steps that are due.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kactor_api::Api;
use kactor_json::{Value, json};
use kactor_protocol::store::Key;
use kactor_protocol::work::QueueStatus;
use kactor_protocol::{LeaderEpoch, Revision};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::prelude::*;
use kactor_runtime::work::ActorWork;
use kactor_runtime::{ActorStartError, report};
use kactor_store::{
    Leadership, MirrorEvent, MirrorWatch, StoredObject, Watch, WatchClosed, WatchItem,
};
use kactor_volume_model::transfer::Fence;

use super::next_step::{NextStep, STEP_ANNOTATIONS, has_standby, next_step};
use super::queue::{StepOutcome, StepQueue};
use super::{Coordinator, HostConnector, VolumeMemory, parse_if_annotated};
use crate::standby::HostState;

pub const LEADER_ACTOR: &str = "volumes/leader";
const VOLUMES_PREFIX: &str = "//persistentvolumes/";
const NODES_PREFIX: &str = "//nodes/";
const RELIST_INTERVAL: Duration = Duration::from_secs(1);
const COPY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many volumes `kactor inspect` names.
const SHOWN_MAX: usize = 50;

#[derive(Clone)]
pub(super) struct LeaderSetup {
    pub system: ActorSystem,
    pub api: Api,
    pub store_id: String,
    pub hosts: Arc<dyn HostConnector>,
}

pub(super) fn start(setup: LeaderSetup) -> Result<(), ActorStartError> {
    let spec =
        ChildSpec::new(LEADER_ACTOR, Executor::Control).restart(SupervisionPolicy::PERSISTENT);
    let system = setup.system.clone();
    system.start(spec, move || LeaderActor { setup: setup.clone(), term: None }).map(drop)
}

struct LeaderActor {
    setup: LeaderSetup,
    term: Option<Term>,
}

/// The work of one leader epoch.
struct Term {
    epoch: LeaderEpoch,
    coordinator: Rc<Coordinator>,
    queue: StepQueue,
    /// The PVs that have a next step.
    volumes: BTreeMap<Key, ActiveVolume>,
    copy_check: CopyCheck,
    /// Only while a volume has a standby.
    hosts: BTreeMap<Key, HostState>,
}

#[derive(Default)]
struct ActiveVolume {
    step: &'static str,
    is_running: bool,
    has_standby: bool,
    /// It has a standby, and the PV or a host has changed while the step ran.
    is_outdated: bool,
    /// The step takes it while it runs.
    memory: Option<VolumeMemory>,
    /// The PV's revision after the last step. That step's own writes must not end its backoff.
    seen: Option<Revision>,
}

/// The queue's one item that is no PV: comparing the idle volumes with the copies that hosts report.
#[derive(Default)]
struct CopyCheck {
    is_running: bool,
    /// Something has changed while it ran.
    is_outdated: bool,
    not_before: Duration,
}

/// What a term waits for. Dropping it ends the running steps.
struct Inputs {
    volumes: Watch,
    nodes: Watch,
    steps: FuturesUnordered<LocalBoxFuture<'static, Event>>,
}

enum Event {
    /// The leadership has changed, or a time has come.
    Wake,
    StoreDropped,
    WatchEnded,
    VolumeChanged(Option<StoredObject>),
    NodeChanged(Key, Option<StoredObject>),
    StepEnded(Key, Box<VolumeMemory>, StepOutcome),
    CopyCheckEnded(StepOutcome),
}

fn copy_check_key() -> Key {
    Key::new("", "volumecopies", "", "all").expect("the key is a constant")
}

fn step_of(stored: &StoredObject) -> Option<NextStep> {
    next_step(&parse_if_annotated(stored, &STEP_ANNOTATIONS)?)
}

/// The key and the new state of the next object that changes. `None` once the watch has ended.
async fn next_change(watch: &mut Watch) -> Option<(Key, Option<StoredObject>)> {
    loop {
        match watch.next().await {
            Ok(WatchItem::Change(change)) => {
                return Some((change.key.clone(), change.current.clone()));
            }
            Ok(WatchItem::Progress(_)) => {}
            Err(WatchClosed::Slow) => watch.resume(),
            Err(_) => return None,
        }
    }
}

async fn next_input(inputs: Option<&mut Inputs>) -> Event {
    let Some(Inputs { volumes, nodes, steps }) = inputs else {
        return std::future::pending().await;
    };
    tokio::select! {
        biased;
        change = next_change(volumes) => {
            change.map_or(Event::WatchEnded, |(_, volume)| Event::VolumeChanged(volume))
        }
        change = next_change(nodes) => {
            change.map_or(Event::WatchEnded, |(key, node)| Event::NodeChanged(key, node))
        }
        Some(event) = steps.next() => event,
    }
}

async fn sleep_until(env: &Env, deadline: Option<Duration>) {
    match deadline {
        Some(deadline) => env.clock.sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

impl LeaderActor {
    /// Handles one event, and waits for the next.
    fn turn(
        &mut self,
        event: Event,
        mut leadership: Leadership,
        mut inputs: Option<Inputs>,
        ctx: &mut Context<Self>,
    ) {
        let env = self.setup.api.env().clone();
        let (now, state) = (env.monotonic(), leadership.current());
        let must_relist = matches!(event, Event::WatchEnded);
        let is_over = |term: &Term| match state.local_epoch {
            Some(epoch) => epoch != term.epoch,
            // The steps are fenced, so they go on while the lease has only lapsed.
            None => state.leader != Some(self.setup.api.store().status().replica),
        };
        if matches!(event, Event::StoreDropped) {
            self.term = None;
            return;
        }
        if must_relist || self.term.as_ref().is_some_and(is_over) {
            (self.term, inputs) = (None, None);
            report::success();
        }
        match (&mut self.term, state.local_epoch) {
            (Some(term), _) => term.handle(event, now),
            (None, Some(epoch)) if !must_relist => inputs = self.begin_term(epoch, now),
            (None, _) => {}
        }
        let deadline = match self.term.as_mut().zip(inputs.as_mut()) {
            Some((term, inputs)) => term.start_due(&self.setup.system, inputs, now),
            None => state.local_epoch.map(|_| now + RELIST_INTERVAL),
        };
        let wait = async move {
            let event = tokio::select! {
                biased;
                state = leadership.changed() => state.map_or(Event::StoreDropped, |_| Event::Wake),
                event = next_input(inputs.as_mut()) => event,
                () = sleep_until(&env, deadline) => Event::Wake,
            };
            (event, leadership, inputs)
        };
        ctx.spawn(wait.into_actor(self).map(|(event, leadership, inputs), actor, ctx| {
            actor.turn(event, leadership, inputs, ctx);
        }));
    }

    fn begin_term(&mut self, epoch: LeaderEpoch, now: Duration) -> Option<Inputs> {
        let LeaderSetup { api, store_id, hosts, .. } = &self.setup;
        let store = api.store();
        let inputs = Inputs {
            volumes: store.watch(VOLUMES_PREFIX, store.revision()).ok()?,
            nodes: store.watch(NODES_PREFIX, store.revision()).ok()?,
            steps: FuturesUnordered::new(),
        };
        let fence = Fence { store: store_id.clone(), epoch: epoch.0 };
        let mut term = Term {
            epoch,
            coordinator: Rc::new(Coordinator::new(api.clone(), hosts.clone(), Some(fence))),
            queue: StepQueue::default(),
            volumes: BTreeMap::new(),
            copy_check: CopyCheck::default(),
            hosts: BTreeMap::new(),
        };
        MirrorWatch::new(VOLUMES_PREFIX).drain(store, |event| {
            if let MirrorEvent::Put(volume) = event {
                term.observe_volume(volume, now);
            }
        });
        MirrorWatch::new(NODES_PREFIX).drain(store, |event| {
            if let MirrorEvent::Put(node) = event {
                term.observe_node(&node.key, Some(node), now);
            }
        });
        self.term = Some(term);
        report::success();
        Some(inputs)
    }
}

impl Term {
    fn handle(&mut self, event: Event, now: Duration) {
        match event {
            Event::VolumeChanged(Some(volume)) => self.observe_volume(&volume, now),
            Event::NodeChanged(key, node) => self.observe_node(&key, node.as_ref(), now),
            Event::StepEnded(key, memory, outcome) => self.end_step(&key, *memory, outcome, now),
            Event::CopyCheckEnded(outcome) => {
                let is_outdated = self.copy_check.is_outdated;
                self.copy_check =
                    CopyCheck { not_before: now + COPY_CHECK_INTERVAL, ..CopyCheck::default() };
                self.finish(&copy_check_key(), outcome, now);
                if is_outdated {
                    self.want_copy_check(now);
                }
            }
            // A deleted PV leaves the queue with its next step.
            Event::VolumeChanged(None) | Event::Wake | Event::StoreDropped | Event::WatchEnded => {}
        }
    }

    fn observe_volume(&mut self, stored: &StoredObject, now: Duration) {
        if !self.volumes.contains_key(&stored.key) && step_of(stored).is_none() {
            return;
        }
        let volume = self.volumes.entry(stored.key.clone()).or_default();
        volume.has_standby =
            parse_if_annotated(stored, &STEP_ANNOTATIONS).is_some_and(|it| has_standby(&it));
        volume.is_outdated |= volume.has_standby && volume.is_running;
        if !volume.is_running && volume.seen < Some(stored.modified) {
            self.queue.wake(stored.key.clone(), now);
        }
    }

    fn observe_node(&mut self, key: &Key, node: Option<&StoredObject>, now: Duration) {
        if self.coordinator.host_queries.observe_node(key.name(), node) {
            self.want_copy_check(now);
        }
        if !self.volumes.values().any(|it| it.has_standby) {
            return self.hosts.clear();
        }
        let state = node.map(|it| HostState::of(kactor_json::parse(&it.value.body).ok().as_ref()));
        let before = match state {
            Some(state) => self.hosts.insert(key.clone(), state),
            None => self.hosts.remove(key),
        };
        if state.is_some() && before == state {
            return;
        }
        for (key, volume) in self.volumes.iter_mut().filter(|(_, it)| it.has_standby) {
            match volume.is_running {
                true => volume.is_outdated = true,
                false => self.queue.wake(key.clone(), now),
            }
        }
    }

    fn want_copy_check(&mut self, now: Duration) {
        match self.copy_check.is_running {
            true => self.copy_check.is_outdated = true,
            false => self.queue.wake(copy_check_key(), now.max(self.copy_check.not_before)),
        }
    }

    /// Returns when to call this again if no event comes before.
    fn start_due(
        &mut self,
        system: &ActorSystem,
        inputs: &Inputs,
        now: Duration,
    ) -> Option<Duration> {
        for key in self.queue.take_due(now) {
            let coordinator = self.coordinator.clone();
            let Some(volume) = self.volumes.get_mut(&key) else {
                self.copy_check.is_running = true;
                let check = async move { Event::CopyCheckEnded(coordinator.check_copies().await) };
                inputs.steps.push(check.boxed_local());
                continue;
            };
            let step = coordinator.stored(key.name()).as_ref().and_then(step_of);
            if let Some(action) = step.as_ref().map(NextStep::describe)
                && std::mem::replace(&mut volume.step, action) != action
            {
                system.record_trace_event(key.as_str(), format!("next step: {action}"));
            }
            volume.is_running = true;
            let mut memory = volume.memory.take().unwrap_or_else(|| VolumeMemory::new(now));
            let run = async move {
                let outcome = coordinator.advance(key.name(), &mut memory).await;
                Event::StepEnded(key, Box::new(memory), outcome)
            };
            inputs.steps.push(run.boxed_local());
            if matches!(step, Some(NextStep::CheckBackups(_))) {
                self.want_copy_check(now); // The hosts' copies must not wait for the bucket.
            }
        }
        if self.queue.expire_failures(now) {
            report::result(self.queue.health());
        }
        self.queue.next_deadline()
    }

    fn end_step(&mut self, key: &Key, memory: VolumeMemory, outcome: StepOutcome, now: Duration) {
        let (stored, is_idle) = (self.coordinator.stored(key.name()), outcome == StepOutcome::Idle);
        let is_waiting = matches!(outcome, StepOutcome::Waiting { .. });
        self.finish(key, outcome, now);
        if is_idle {
            self.volumes.remove(key);
            self.want_copy_check(now);
            // The next transfer may have been requested while this one was ending.
            if let Some(stored) = &stored {
                self.observe_volume(stored, now);
            }
        } else if let Some(volume) = self.volumes.get_mut(key) {
            volume.is_running = false;
            volume.memory = Some(memory);
            volume.seen = stored.map(|it| it.modified);
            // A failed move writes the PV itself, which must not end its backoff.
            if std::mem::take(&mut volume.is_outdated) && is_waiting {
                self.queue.wake(key.clone(), now);
            }
        }
    }

    fn finish(&mut self, key: &Key, outcome: StepOutcome, now: Duration) {
        if let StepOutcome::Failed { error, .. } = &outcome
            && self.queue.error(key) != Some(error)
        {
            tracing::warn!(volume = key.name(), error, "a step of a volume failed; will retry");
        }
        self.queue.finish(key, outcome, now);
        report::result(self.queue.health());
    }
}

impl Actor for LeaderActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        report::success();
        self.turn(Event::Wake, self.setup.api.store().leadership(), None, ctx);
    }
}

impl Inspect for LeaderActor {
    const KIND: &'static str = "VolumeLeader";
    const REPORTS_WORK: bool = true;

    fn state(&self) -> Value {
        let volumes = || self.term.iter().flat_map(|it| &it.volumes);
        let steps: BTreeMap<&str, &str> =
            volumes().take(SHOWN_MAX).map(|(key, volume)| (key.name(), volume.step)).collect();
        json!({
            "isLeader": self.term.is_some(),
            "activeVolumes": volumes().count(),
            "nextSteps": steps,
        })
    }

    fn work(&self) -> ActorWork {
        let Some(term) = &self.term else {
            return ActorWork { status: QueueStatus::Standby, ..ActorWork::default() };
        };
        let items = term.queue.items(self.setup.api.env().monotonic());
        ActorWork { status: QueueStatus::Active, items, ..ActorWork::default() }
    }
}
