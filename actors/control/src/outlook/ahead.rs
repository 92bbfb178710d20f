//! A copy of the cluster on which plans are carried out at once: Pods start as soon as they have a node, and end at once.

mod drain;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_controllers::deployment::DeploymentController;
use kactor_controllers::disruption::DisruptionController;
use kactor_controllers::merge_patch::merge;
use kactor_controllers::replicaset::ReplicaSetController;
use kactor_controllers::replication_controller::ReplicationManager;
use kactor_controllers::statefulset::StatefulSetController;
use kactor_controllers::{Controller, Effect, Facts, Pass, Request};
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp, Uid};
use kactor_scheduler::scheduler::Step;
use kactor_scheduler::{Profile, Scheduler, Told};
use kactor_view::{Changed, ClusterView, Current, kinds};
use serde_json::{Value, json};

use super::{Answer, Fate, Question};

/// Pods that are made in the copy.
const PODS_MAX: usize = 1000;
const STEPS_TOLD_MAX: usize = 200;
/// Rounds in which controllers answer each other within one turn.
const ROUNDS_MAX: usize = 50;
/// Steps of the scheduler within one turn: each tries a few hundred Pods.
const STEPS_MAX: usize = 8;
/// Longer than a refused Pod's back-off.
const TURN: Duration = Duration::from_secs(20);

/// An object's body as it is stored.
pub(super) type Read = Box<dyn Fn(&Key) -> Option<Value> + Send>;

pub(super) struct Ahead {
    view: ClusterView,
    read: Read,
    /// Of what is not as it is stored.
    bodies: BTreeMap<Key, Value>,
    scheduler: Scheduler,
    now: Timestamp,
    clock: Duration,
    /// What the controllers have not looked at.
    news: Vec<Changed>,
    made: BTreeSet<Key>,
    /// Why Pods have no node.
    refused: BTreeMap<Key, String>,
    drained: Option<String>,
    held: BTreeMap<Key, String>,
    rolled_out: Option<Key>,
    steps: Vec<String>,
    n_uids: u64,
}

impl Ahead {
    pub(super) fn new(
        view: ClusterView,
        read: Read,
        now: Timestamp,
        profiles: Vec<Profile>,
    ) -> Self {
        let mut scheduler = Scheduler::new(profiles, 0);
        let all: Vec<Changed> = view.objects().cloned().map(Changed::appeared).collect();
        scheduler.changed(&all, &view);
        Self {
            view,
            read,
            bodies: BTreeMap::new(),
            scheduler,
            now,
            clock: TURN,
            news: Vec::new(),
            made: BTreeSet::new(),
            refused: BTreeMap::new(),
            drained: None,
            held: BTreeMap::new(),
            rolled_out: None,
            steps: Vec::new(),
            n_uids: 0,
        }
    }

    /// Makes the change that is asked about. The error's text is for the operator.
    pub(super) fn begin(&mut self, question: Question) -> Result<(), String> {
        match question {
            Question::Pending { pod } => {
                let key = Key::parse(&pod).map_err(|it| it.to_string())?;
                self.steps = self.scheduler.explain(&key, &self.view).unwrap_or_default();
                Ok(())
            }
            Question::Create { objects } => objects.into_iter().try_for_each(|it| self.add(it)),
            Question::Drain { node } => self.cordon(node),
            Question::Rollout { deployment, image } => self.set_image(&deployment, &image),
        }
    }

    /// Who can leave leaves, controllers answer, Pods get nodes. Says whether anything is left to be answered.
    pub(super) fn turn(&mut self) -> bool {
        self.settle(); // Budgets count again before anybody is evicted.
        self.evict();
        self.settle();
        if !self.made.is_empty() {
            self.place();
        }
        !self.news.is_empty() && self.made.len() < PODS_MAX
    }

    pub(super) fn answer(mut self, cut: Option<String>) -> Answer {
        if let Some(it) = self.rolled_out.as_ref().and_then(|it| self.view.deployments().get(it)) {
            let (status, all) = (&it.status, it.replicas);
            let (updated, available) = (status.updated, status.available);
            let is_done = updated == all && available == all && status.replicas == all;
            let ends = if is_done { "is complete" } else { "stops" };
            let end = format!(
                "the rollout {ends}: of {all} pods {updated} are updated, {available} are available"
            );
            self.steps.push(end);
        }
        let fate = |key: &Key| {
            let pod = self.view.pods().get(key)?;
            let node = pod.node.as_deref().map(str::to_owned);
            let why = match node {
                Some(_) => None,
                None => {
                    Some(self.refused.get(key).cloned().unwrap_or_else(|| "not tried".to_owned()))
                }
            };
            Some(Fate { pod: named(key), node, why })
        };
        let pods = self.made.iter().filter_map(fate).collect();
        let stays = |(key, why): (&Key, &String)| Fate {
            pod: named(key),
            node: self.drained.clone(),
            why: Some(why.clone()),
        };
        let held = self.held.iter().map(stays).collect();
        let too_many = || format!("it makes {PODS_MAX} pods or more");
        let cut = cut.or_else(|| (self.made.len() >= PODS_MAX).then(too_many));
        Answer { steps: self.steps, pods, held, cut }
    }

    fn add(&mut self, object: Value) -> Result<(), String> {
        let text = |it: &Value| it.as_str().unwrap_or_default().to_owned();
        let (version, kind) = (text(&object["apiVersion"]), text(&object["kind"]));
        let row = kinds::by_kind(kinds::group_of(&version), &kind)
            .ok_or_else(|| format!("nobody can look ahead for the kind {kind:?}"))?;
        let namespace =
            if row.namespaced { text(&object["metadata"]["namespace"]) } else { String::new() };
        let name = text(&object["metadata"]["name"]);
        let key = Key::new(kinds::group_of(&version), row.resource, &namespace, &name);
        self.create(&key.map_err(|it| it.to_string())?, object);
        Ok(())
    }

    fn set_image(&mut self, deployment: &str, image: &str) -> Result<(), String> {
        let key = Key::parse(deployment).map_err(|it| it.to_string())?;
        let known = self.view.deployments().get(&key).is_some();
        let body = if known { self.body(&key) } else { None };
        let mut body = body.ok_or_else(|| format!("there is no deployment {}", named(&key)))?;
        let containers = body["spec"]["template"]["spec"]["containers"].as_array_mut();
        let containers = containers.ok_or("the deployment has no containers")?;
        let (name, image) = image.split_once('=').map_or((None, image), |it| (Some(it.0), it.1));
        let n_containers = containers.len();
        let chosen = match name {
            Some(name) => containers.iter_mut().find(|it| it["name"] == name),
            None => containers.first_mut().filter(|_| n_containers == 1),
        };
        let chosen =
            chosen.ok_or("say which container is meant, by its name: --image CONTAINER=IMAGE")?;
        if chosen["image"] == image {
            return Err(format!("it has the image {image} already"));
        }
        chosen["image"] = image.into();
        let generation = body["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
        body["metadata"]["generation"] = generation.into();
        self.put(&key, body);
        self.rolled_out = Some(key);
        Ok(())
    }

    /// Lets the controllers answer what changed, and each other, until they have nothing to say.
    fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let news = std::mem::take(&mut self.news);
            if news.is_empty() {
                return;
            }
            self.pass(&DeploymentController, &news);
            self.pass(&ReplicaSetController, &news);
            self.pass(&ReplicationManager, &news);
            self.pass(&StatefulSetController, &news);
            self.pass(&DisruptionController, &news);
        }
    }

    fn pass<C: Controller>(&mut self, controller: &C, news: &[Changed]) {
        let woken: BTreeSet<Key> =
            news.iter().flat_map(|it| controller.wakes(it, &self.view)).collect();
        let facts = Facts::default();
        for key in woken {
            let pass = Pass { view: &self.view, key: &key, facts: &facts, now: self.now };
            let plan = controller.reconcile(&pass, &mut C::Memory::default());
            plan.effects.into_iter().for_each(|it| self.carry_out(it));
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        let Effect { key, request, done, .. } = effect;
        match request {
            Request::Get | Request::Ask(_) => return,
            Request::Create { body } => self.create(&key, body),
            Request::Patch { patch, .. } => self.patch(&key, &patch),
            Request::Update { body, .. } => self.put(&key, body),
            Request::Delete { .. } => self.delete(&key),
        }
        if let Some(note) = done {
            self.say(note.message);
        }
    }

    /// Gives Pods nodes. Those of the copy run at once, so that who waits for them goes on.
    fn place(&mut self) {
        self.clock += TURN;
        for _ in 0..STEPS_MAX {
            let step = self.scheduler.step(&self.view, self.clock);
            if step.told.is_empty() && step.binds.is_empty() {
                break;
            }
            self.note_refusals(step);
        }
        let waits = |it: &&Key| self.view.pods().get(it).is_some_and(|it| it.node.is_none());
        let place = |it: &Key| Some((it.clone(), self.scheduler.columns().place_of(it)?.clone()));
        let placed: Vec<_> = self.made.iter().filter(waits).filter_map(place).collect();
        for (pod, node) in placed {
            let Some(mut body) = self.body(&pod) else { continue };
            body["spec"]["nodeName"] = (*node).into();
            body["status"] = json!({"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:00Z"},
            ]});
            self.put(&pod, body);
        }
    }

    fn note_refusals(&mut self, step: Step) {
        for told in step.told {
            if let Told::Unschedulable { pod, refusals, .. } = told {
                let twins = step.twins.get(&pod).into_iter().flatten().map(|it| it.0.clone());
                let why = refusals.to_string();
                self.refused.extend(twins.chain([pod]).map(|it| (it, why.clone())));
            }
        }
        for request in step.preemptions {
            let victims: Vec<String> = request.victims.iter().map(|it| named(&it.0)).collect();
            let more = format!(" It would displace {} on {}.", victims.join(", "), request.node);
            self.refused.entry(request.pod).or_default().push_str(&more);
        }
    }

    fn body(&self, key: &Key) -> Option<Value> {
        self.view.meta(key)?; // What is gone here is still stored.
        self.bodies.get(key).cloned().or_else(|| (self.read)(key))
    }

    fn create(&mut self, key: &Key, mut body: Value) {
        self.n_uids += 1;
        body["metadata"]["uid"] = format!("ahead-{}", self.n_uids).into();
        body["metadata"]["generation"] = 1.into();
        body["metadata"]["creationTimestamp"] = self.now.to_string().into();
        if (key.group(), key.resource()) == ("", "pods") {
            if self.made.len() >= PODS_MAX || !body["spec"].is_object() {
                return;
            }
            if body["spec"]["priority"].is_null() {
                body["spec"]["priority"] = self.priority(&body).into();
            }
            self.made.insert(key.clone());
        }
        self.put(key, body);
    }

    /// What admission would say, of a Pod that names its class.
    fn priority(&self, pod: &Value) -> i64 {
        let class = pod["spec"]["priorityClassName"].as_str();
        let class =
            class.and_then(|it| Key::new("scheduling.k8s.io", "priorityclasses", "", it).ok());
        class.and_then(|it| self.body(&it)?["value"].as_i64()).unwrap_or(0)
    }

    fn patch(&mut self, key: &Key, patch: &Value) {
        let Some(before) = self.body(key) else { return };
        let mut patch = patch.clone();
        if let Some(metadata) = patch.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("resourceVersion");
        }
        let mut body = before.clone();
        merge(&mut body, &patch);
        if body == before {
            return;
        }
        if body["spec"] != before["spec"] {
            let generation = before["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            body["metadata"]["generation"] = generation.into();
        }
        self.put(key, body);
    }

    fn put(&mut self, key: &Key, body: Value) {
        let uid = Uid::from(body["metadata"]["uid"].as_str().unwrap_or_default());
        let revision = Revision(self.view.revision().0 + 1);
        let current = Current { uid: &uid, modified: revision, body: &body };
        let changed = self.view.apply(revision, key, Some(current));
        self.bodies.insert(key.clone(), body);
        self.tell(changed);
    }

    fn delete(&mut self, key: &Key) {
        self.bodies.remove(key);
        self.made.remove(key);
        let changed = self.view.apply(Revision(self.view.revision().0 + 1), key, None);
        self.tell(changed);
    }

    fn tell(&mut self, changed: Changed) {
        self.scheduler.changed(std::slice::from_ref(&changed), &self.view);
        self.news.push(changed);
    }

    fn say(&mut self, step: String) {
        if self.steps.len() < STEPS_TOLD_MAX {
            self.steps.push(step);
        }
    }
}

fn named(key: &Key) -> String {
    format!("{}/{}", key.namespace(), key.name())
}

#[cfg(test)]
mod tests;
