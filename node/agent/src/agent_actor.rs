//! The node's agent: registers the node, follows its pods, and keeps one actor per pod.
//!
//! It decides which pods have an actor and nothing else of them. A feed that begins anew names everything that
//! exists; what this node runs beyond that, once the feed is complete, is removed. Until a feed is complete nothing
//! is ended for being absent. Feeds never go back: a position below the one held is refused, and only the control host
//! that the session is with is listened to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_drivers::event::DriverEvent;
use kactor_protocol::node::{
    ApiReply, ApiTarget, ApiVerb, CallApi, Feed, Follow, Following, Heartbeat, ObjectChange,
    ObjectsChanged,
};
use kactor_runtime::Origin;
use kactor_runtime::env::Lane;
use kactor_runtime::prelude::*;
use serde_json::{Value, json};

use crate::admission::{admit, has_ended, refusal_event};
use crate::feeds::{FeedState, Step};
use crate::folders;
use crate::machine::Doom;
use crate::node_object::{self, Health, Machine};
use crate::perform::{Host, refusal};
use crate::placement::Place;
use crate::pod_actor::{LookAgain, PodActor, PodEnded, PodWanted};
use crate::pod_logs::PodLogs;
use crate::ports::{NetworkFeed, Session, Unanswered};
use crate::spec::{self, Metadata, Pod};
use crate::upkeep::Upkeep;

mod amounts;
mod doubts;
mod driver_look;
pub mod going_down;
mod host_look;
mod inspection;
mod manifests;
mod network_look;
mod notify_gone;
mod orphans;
mod own_status;
mod plugged;
pub(crate) mod residents;
pub(crate) mod voice;

/// How often a node says that it lives.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(5);
/// Wait before the control plane is asked again.
const AGAIN: Duration = Duration::from_millis(500);
/// How often the node's own status is compared with what the API has (kubelet nodeStatusReportFrequency).
const STATUS_EVERY: Duration = Duration::from_secs(300);
/// How often the driver is asked for its images and features (kubelet imageCache).
const IMAGES_EVERY: Duration = Duration::from_secs(30);
/// Letters that one pod's actor may hold: each kind is coalesced.
const POD_MAILBOX: u32 = 16;

pub struct AgentActor {
    host: Host,
    system: ActorSystem,
    name: String,
    session: Arc<dyn Session>,
    network: Arc<dyn NetworkFeed>,
    machine: Arc<Machine>,
    health: Health,
    upkeep: Upkeep,
    /// By uid.
    pods: BTreeMap<String, Running>,
    /// Pods whose name is still taken by one before them, by (namespace, name).
    queued: BTreeMap<(String, String), ObjectChange>,
    doubts: doubts::Doubts,
    /// Every pod of this node as the API last sent it, by uid: what the kubelet's API lists.
    objects: BTreeMap<String, Bytes>,
    feeds: BTreeMap<Feed, FeedState>,
    registered: bool,
    /// Why it is not, when that was tried last.
    unregistered: Option<String>,
    /// What the API took last.
    node_status: Value,
    is_publishing: bool,
    /// The API may hold another status than that.
    is_overwritten: bool,
    /// Of the node's object, as its feed last had it.
    node_uid: String,
    /// When the API was told last that this node is not lost; and whether it must be told again.
    said_alive: Option<Duration>,
    is_given_up: bool,
    beats: u64,
    own: Option<ActorRef<AgentActor>>,
}

struct Running {
    key: (String, String),
    actor: ActorRef<PodActor>,
    pod: Arc<Pod>,
    status: Value,
}

/// The feeds of a node. Pods wait for their policies, so these come first; the others only serve pods.
const FEEDS: [Feed; 6] =
    [Feed::Policies, Feed::Pods, Feed::Services, Feed::EndpointSlices, Feed::Nodes, Feed::Volumes];

impl AgentActor {
    /// `name` is the actor's own.
    pub fn new(
        host: Host,
        (system, name): (ActorSystem, String),
        session: Arc<dyn Session>,
        network: Arc<dyn NetworkFeed>,
        machine: Arc<Machine>,
    ) -> Self {
        let n_reserved_cpus = host.care.n_reserved_cpus();
        Self {
            host,
            system,
            name,
            session,
            network,
            machine,
            health: Health {
                not_ready: Some("the pod network is not set up yet".to_owned()),
                n_reserved_cpus,
                ..Health::default()
            },
            upkeep: Upkeep::default(),
            pods: BTreeMap::new(),
            queued: BTreeMap::new(),
            doubts: doubts::Doubts::default(),
            objects: BTreeMap::new(),
            feeds: BTreeMap::new(),
            registered: false,
            unregistered: None,
            node_status: Value::Null,
            is_publishing: false,
            is_overwritten: false,
            node_uid: String::new(),
            said_alive: None,
            is_given_up: false,
            beats: 0,
            own: None,
        }
    }

    fn node_target(&self, subresource: Option<&str>, name: Option<&str>) -> ApiTarget {
        ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "nodes".to_owned(),
            subresource: subresource.map(str::to_owned),
            namespace: None,
            name: name.map(str::to_owned),
        }
    }

    fn call(
        &self,
        verb: ApiVerb,
        target: ApiTarget,
        body: &Value,
    ) -> impl Future<Output = Result<ApiReply, Unanswered>> + use<> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let call = CallApi { verb, target, options: vec![], body: body.into() };
        let control = self.host.control.clone();
        async move { control.call(call).await }
    }

    /// Creates the Node object, or finds it; then its status is sent and the feeds begin.
    fn register(&mut self, ctx: &mut Context<Self>) {
        let name = self.host.config.node_name.clone();
        let object = node_object::node(&name, &self.machine, &self.health, self.host.env.wall());
        let created = self.call(ApiVerb::Create, self.node_target(None, None), &object);
        ctx.spawn(created.into_actor(self).map(|reply, actor, ctx| match reply {
            Ok(reply) if reply.code < 300 || reply.code == 409 => {
                (actor.registered, actor.unregistered) = (true, None);
                actor.beat(ctx);
                actor.relabel(ctx);
                actor.follow_all(ctx);
            }
            other => {
                let why = match other {
                    Ok(reply) => refusal(reply.code, &reply.body),
                    Err(error) => error.to_string(),
                };
                if actor.unregistered.as_ref() != Some(&why) {
                    tracing::warn!(why, "the node could not be registered yet; tried again");
                }
                actor.unregistered = Some(why);
                ctx.run_later(AGAIN, |actor, ctx| actor.register(ctx));
            }
        }));
    }

    fn beat(&mut self, ctx: &mut Context<Self>) {
        self.beats += 1;
        let beat = Heartbeat { at: self.host.env.wall(), sequence: self.beats };
        let session = self.session.clone();
        let sent = async move { session.beat(beat).await };
        ctx.spawn(sent.into_actor(self));
    }

    /// A node that was here before may have another kernel or host name now.
    fn relabel(&mut self, ctx: &mut Context<Self>) {
        let name = self.host.config.node_name.clone();
        let metadata = node_object::renewed(&self.machine, &self.host.volumes.folders());
        let patch = json!({ "metadata": metadata });
        let patched =
            self.call(ApiVerb::StrategicPatch, self.node_target(None, Some(&name)), &patch);
        ctx.spawn(patched.into_actor(self).map(|reply, actor, ctx| {
            // Without it nobody knows where its folders are, and no claim gets one here.
            if !reply.is_ok_and(|it| it.code < 500 && it.code != 409) {
                ctx.run_later(AGAIN, |actor, ctx| actor.relabel(ctx));
            }
            actor.publish(ctx);
        }));
    }

    /// What carries this host's address follows when that is another one.
    fn look_at_addresses(&mut self, ctx: &mut Context<Self>) {
        if !self.host.addresses.look_again() {
            return;
        }
        let addresses = self.host.addresses.now();
        tracing::info!(?addresses, "this host is known by other addresses than before");
        self.machine = Arc::new(Machine { addresses, ..(*self.machine).clone() });
        self.publish(ctx);
        let pods: Vec<ActorRef<PodActor>> = self.pods.values().map(|it| it.actor.clone()).collect();
        for actor in pods {
            actor.tell_from(self, ctx, LookAgain);
        }
    }

    fn follow(&mut self, feed: Feed, ctx: &mut Context<Self>) {
        let now = self.host.env.monotonic();
        let (nth, resume) = self.feeds.entry(feed).or_default().ask(now);
        let session = self.session.clone();
        let asked = async move { session.follow(Follow { feed, resume }).await };
        ctx.spawn(asked.into_actor(self).map(move |answer, _, ctx| {
            if matches!(answer, Ok(Following::Resumed | Following::Anew)) {
                return;
            }
            ctx.run_later(AGAIN, move |actor, ctx| {
                if actor.feeds.get(&feed).is_some_and(|it| it.is_latest(nth)) {
                    actor.follow(feed, ctx);
                }
            });
        }));
    }

    fn follow_all(&mut self, ctx: &mut Context<Self>) {
        for feed in FEEDS {
            self.follow(feed, ctx);
        }
    }

    /// Whoever broke off a feed may not have been able to say so.
    fn follow_silent(&mut self, ctx: &mut Context<Self>) {
        let now = self.host.env.monotonic();
        let silent: Vec<Feed> =
            self.feeds.iter().filter(|(_, it)| it.is_silent(now)).map(|(feed, _)| *feed).collect();
        for feed in silent {
            self.follow(feed, ctx);
        }
    }

    fn pod_changed(&mut self, change: ObjectChange, ctx: &mut Context<Self>) {
        let uid = change.uid.as_str().to_owned();
        let Some(json) = &change.object else {
            self.objects.remove(&uid);
            return self.pod_gone(&change, ctx);
        };
        self.objects.insert(uid.clone(), json.clone());
        let status = status_of(json);
        match spec::parse(json) {
            Ok(pod) => self.pod_wanted(change.clone(), Arc::new(pod), status, ctx),
            Err(why) if !self.pods.contains_key(&uid) => {
                let doom =
                    Doom { reason: "PodFeatureUnsupported".to_owned(), message: why.to_string() };
                self.refuse(&change, &status, &doom, ctx);
            }
            // A running pod whose spec became unreadable goes on as it is.
            Err(why) => self.system.note(key_of(&change), format!("an update is ignored: {why}")),
        }
    }

    fn pod_wanted(
        &mut self,
        change: ObjectChange,
        pod: Arc<Pod>,
        status: Value,
        ctx: &mut Context<Self>,
    ) {
        let uid = pod.metadata.uid.clone();
        if self.pods.contains_key(&uid) {
            let pod = self.allocated(pod, &status);
            if let Some(running) = self.pods.get_mut(&uid) {
                (running.pod, running.status) = (pod.clone(), status.clone());
                running.actor.clone().tell_from(self, ctx, PodWanted { pod, status });
            }
            return self.allocate_again(ctx);
        }
        if has_ended(&status) && pod.metadata.deletion_timestamp.is_none() {
            return; // Ended before this agent began, or refused; only its deletion concerns us.
        }
        let key = (change.namespace.clone(), change.name.clone());
        if self.pods.values().any(|it| it.key == key) {
            self.queued.insert(key, change);
            return;
        }
        let started = status["startTime"].is_string();
        let is_bearable = match self.upkeep.manifests.has(&pod) {
            _ if self.upkeep.is_going_down => Err(crate::shutdown::not_admitted()),
            true => Ok(()),
            false => self.upkeep.pressure.admit(&pod),
        };
        // A pod that was taken once is not refused by a later life of this agent.
        let admitted =
            is_bearable.and_then(|()| admit(&pod, &self.others(&uid), self.allocatable()));
        if !started && let Err(doom) = admitted {
            return self.refuse(&change, &status, &doom, ctx);
        }
        if !started && pod.metadata.deletion_timestamp.is_none() && self.doubts(&change, ctx) {
            return;
        }
        let pod = if started { self.allocated(pod, &status) } else { pod };
        self.start(key, pod, status);
    }

    fn start(&mut self, key: (String, String), pod: Arc<Pod>, status: Value) {
        let Some(own) = self.own.clone() else { return };
        let uid = pod.metadata.uid.clone();
        let (host, system) = (self.host.clone(), self.system.clone());
        let ended = own.tells::<PodEnded>();
        let wanted = PodWanted { pod: pod.clone(), status: status.clone() };
        let row = Child::new(format!("pod/{}/{}", key.0, key.1), Lane::Node)
            .under(own.address().name.as_str().to_owned())
            .mailbox(POD_MAILBOX)
            .restart(Restart::THEN_GIVE_UP);
        let make =
            move || PodActor::new(host.clone(), system.clone(), ended.clone(), wanted.clone());
        match self.system.start(row, make) {
            Ok(actor) => drop(self.pods.insert(uid, Running { key, actor, pod, status })),
            Err(error) => {
                tracing::error!(%error, "a pod's actor could not be started; tried again with its next change")
            }
        }
    }

    /// The object is gone although this node did not give it up: what runs of it ends at once.
    fn pod_gone(&mut self, change: &ObjectChange, ctx: &mut Context<Self>) {
        let key = (change.namespace.clone(), change.name.clone());
        if self.queued.get(&key).is_some_and(|it| it.uid == change.uid) {
            self.queued.remove(&key);
        }
        if let Some(running) = self.pods.get(change.uid.as_str()) {
            let mut pod = (*running.pod).clone();
            pod.metadata.deletion_timestamp = Some(self.host.env.wall().to_string());
            pod.metadata.deletion_grace_period_seconds = Some(0);
            let letter = PodWanted { pod: Arc::new(pod), status: running.status.clone() };
            running.actor.clone().tell_from(self, ctx, letter);
        } else {
            // A pod that had ended before this agent began has nothing else here.
            let pod = Metadata {
                namespace: change.namespace.clone(),
                name: change.name.clone(),
                uid: change.uid.as_str().to_owned(),
                ..Metadata::default()
            };
            let logs = PodLogs::of(&self.host);
            ctx.spawn(async move { logs.forget(&pod).await }.into_actor(self));
        }
    }

    fn refuse(
        &mut self,
        change: &ObjectChange,
        status: &Value,
        doom: &Doom,
        ctx: &mut Context<Self>,
    ) {
        self.system.note(
            key_of(change),
            format!("refused by the node: {}: {}", doom.reason, doom.message),
        );
        if status["phase"] == "Failed" {
            return;
        }
        let target = ApiTarget {
            resource: "pods".to_owned(),
            namespace: Some(change.namespace.clone()),
            ..self.node_target(Some("status"), Some(&change.name))
        };
        let object: Option<Value> =
            change.object.as_deref().and_then(|it| serde_json::from_slice(it).ok());
        let generation = object.as_ref().map_or(0, kactor_objects::meta::generation);
        let body = json!({
            "metadata": { "uid": change.uid.as_str() },
            "status": {
                "phase": "Failed", "reason": doom.reason, "message": doom.message,
                "observedGeneration": generation,
                "startTime": self.host.env.wall().to_string(),
            },
        });
        let sent = self.call(ApiVerb::StrategicPatch, target, &body);
        let env = &self.host.env;
        let said = (env.wall(), env.random_u64());
        let event = refusal_event(change, doom, &self.host.config.node_name, said);
        let target = ApiTarget {
            resource: "events".to_owned(),
            namespace: Some(change.namespace.clone()),
            ..self.node_target(None, None)
        };
        let told = self.call(ApiVerb::Create, target, &event);
        ctx.spawn(async move { (sent.await, told.await) }.into_actor(self).map(|_, _, _| ()));
    }

    /// The API holds this node for lost: it is told otherwise, at once but not more often than the node speaks anyway, or a
    /// control plane that sees it otherwise would be answered in a circle.
    fn say_alive(&mut self) {
        let now = self.host.env.monotonic();
        if self.said_alive.is_none_or(|it| now >= it + HEARTBEAT_EVERY) {
            (self.said_alive, self.is_given_up) = (Some(now), false);
            (self.node_status, self.is_overwritten) = (Value::Null, true);
        } else {
            self.is_given_up = true;
        }
    }

    fn object_changed(&mut self, feed: Feed, change: &ObjectChange) {
        let object: Option<Value> =
            change.object.as_ref().and_then(|it| serde_json::from_slice(it).ok());
        let is_own = feed == Feed::Nodes && change.name == self.host.config.node_name;
        if let (true, Some(node)) = (is_own, &object) {
            self.doubts.place = Some(Place::of(node));
            if let Some(cidrs) = node_object::pod_cidrs(node) {
                self.set_up_network(&cidrs);
            }
            if self.node_uid != change.uid.as_str() {
                self.node_uid = change.uid.as_str().to_owned();
                // What went with the object before it is missed at once.
                if let Some(storage) = self.host.volumes.storage() {
                    storage.show_again();
                }
            }
            if node_object::is_given_up(node) {
                self.say_alive();
            }
            if node_object::is_blanked(node, &self.machine) {
                self.is_overwritten = true;
            }
        }
        self.network.changed(feed, &change.namespace, &change.name, object.as_ref());
    }
}

fn key_of(change: &ObjectChange) -> String {
    format!("//pods/{}/{}", change.namespace, change.name)
}

fn status_of(json: &[u8]) -> Value {
    let mut object: Value = serde_json::from_slice(json).unwrap_or_default();
    object["status"].take()
}

impl Actor for AgentActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.own = self.system.find::<AgentActor>(&self.name);
        self.follow_devices(ctx);
        self.register(ctx);
        ctx.run_interval(HEARTBEAT_EVERY, |actor, ctx| {
            actor.look_at_addresses(ctx);
            actor.look_at_network(ctx);
            actor.share_processors(ctx);
            if actor.registered {
                actor.beat(ctx);
                actor.follow_silent(ctx);
            }
            if std::mem::take(&mut actor.is_given_up) {
                actor.say_alive();
                actor.publish(ctx);
            }
        });
        ctx.run_interval(STATUS_EVERY, |actor, ctx| actor.publish(ctx));
        self.look_at_host(ctx);
        self.look_at_driver(ctx);
        ctx.run_interval(IMAGES_EVERY, |actor, ctx| actor.look_at_driver(ctx));
        let mut events = self.host.driver.events();
        let own = self.own.clone();
        let forward = async move {
            while let (Some(event), Some(own)) = (events.next().await, &own) {
                if own.tell(DriverNews(event)).await.is_err() {
                    return;
                }
            }
        };
        ctx.spawn(forward.into_actor(self));
    }
}

/// The driver's event, as a letter.
struct DriverNews(DriverEvent);

impl Letter for DriverNews {
    type Reply = ();
    const NAME: &'static str = "DriverNews";
}

impl Handler<Tell<DriverNews>> for AgentActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<DriverNews>, ctx: &mut Context<Self>) {
        let of = match tell.body.0 {
            DriverEvent::ContainerStarted(id) | DriverEvent::ContainerExited(id) => {
                Some(id.sandbox)
            }
            DriverEvent::SandboxLost(id) => Some(id),
            DriverEvent::Resync => None,
        };
        let wake: Vec<ActorRef<PodActor>> = match of {
            Some(id) => self.pods.get(&id.0).map(|it| it.actor.clone()).into_iter().collect(),
            None => self.pods.values().map(|it| it.actor.clone()).collect(),
        };
        for actor in wake {
            actor.tell_from(self, ctx, LookAgain);
        }
    }
}

impl Handler<Ask<ObjectsChanged>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ObjectsChanged>, ctx: &mut Context<Self>) {
        let from = match &ask.trail.from {
            Origin::Local(_) => None,
            Origin::Peer { host, .. } => Some(host),
        };
        if from != self.session.host().as_ref() {
            return; // A session that this node left: unanswered, its feed ends.
        }
        let batch = ask.body;
        remark(format!("{:?} {:?}: {} changes", batch.feed, batch.begin, batch.changes.len()));
        self.feed_went_on(batch, ctx);
        ask.reply.reply(());
    }
}

impl AgentActor {
    fn feed_went_on(&mut self, batch: ObjectsChanged, ctx: &mut Context<Self>) {
        let step =
            self.feeds.entry(batch.feed).or_default().take(&batch, self.host.env.monotonic());
        let ObjectsChanged { feed, changes, .. } = batch;
        match &step {
            Step::Refused => {
                tracing::debug!(?feed, "a change older than what this node holds was refused");
                return;
            }
            Step::Stale => {
                tracing::warn!(?feed, "a feed began at a state older than what this node holds");
                return self.follow(feed, ctx);
            }
            Step::Taken { begins: true } if feed != Feed::Pods => self.network.begin(feed),
            _ => {}
        }
        let is_own = |it: &ObjectChange| it.name == self.host.config.node_name;
        let concerns_itself = feed == Feed::Nodes
            && (matches!(step, Step::Complete { .. }) || changes.iter().any(is_own));
        for change in changes {
            match feed {
                Feed::Pods => self.pod_changed(change, ctx),
                Feed::Volumes => {
                    ctx.spawn(folders::follow(self.host.clone(), change).into_actor(self));
                }
                other => self.object_changed(other, &change),
            }
        }
        match (feed, step) {
            (Feed::Pods, Step::Complete { named }) => self.remove_orphans(named, ctx),
            (other, Step::Complete { .. }) => self.network.complete(other),
            _ => {}
        }
        if feed == Feed::Pods {
            self.share_processors(ctx);
        }
        if concerns_itself {
            self.publish(ctx);
        }
    }
}

impl Handler<Tell<PodEnded>> for AgentActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PodEnded>, ctx: &mut Context<Self>) {
        let Some(ended) = self.pods.remove(&tell.body.uid) else { return };
        self.allocate_again(ctx);
        if let Some(change) = self.queued.remove(&ended.key) {
            // The name is free once the old actor has stopped.
            ctx.run_later(Duration::from_millis(20), move |actor, ctx| {
                actor.pod_changed(change, ctx);
                actor.share_processors(ctx);
            });
        }
    }
}

/// Which pods are this node's, as JSON?
#[derive(Debug, Clone, Copy)]
pub struct ListPods;

impl Letter for ListPods {
    type Reply = Vec<Bytes>;
    const NAME: &'static str = "ListPods";
    const OVERLOAD: Overload = Overload::Shed;
}

impl Handler<Ask<ListPods>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ListPods>, _: &mut Context<Self>) {
        ask.reply.reply(self.objects.values().cloned().collect());
    }
}

/// The session has another end now (it restarted, or another host has it): every feed is followed again.
#[derive(Debug, Clone, Copy)]
pub struct SessionRenewed;

impl Letter for SessionRenewed {
    type Reply = ();
    const NAME: &'static str = "SessionRenewed";
    const OVERLOAD: Overload = Overload::Coalesce;
}

impl Handler<Tell<SessionRenewed>> for AgentActor {
    type Result = ();

    fn handle(&mut self, _: Tell<SessionRenewed>, ctx: &mut Context<Self>) {
        if self.registered {
            self.beat(ctx);
            self.follow_all(ctx);
        }
    }
}

#[cfg(test)]
mod tests;
