//! A copy of the cluster on which plans take effect immediately: Pods run as soon as they are scheduled, and terminate
//! instantly.

mod drain;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_controllers::deployment::DeploymentController;
use kactor_controllers::disruption::DisruptionController;
use kactor_controllers::merge_patch::merge;
use kactor_controllers::replicaset::ReplicaSetController;
use kactor_controllers::replication_controller::ReplicationManager;
use kactor_controllers::statefulset::StatefulSetController;
use kactor_controllers::{
    Controller, Observations, PlanOperation, PlannedRequest, ReconcileContext,
};
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp, Uid};
use kactor_scheduler::scheduler::SchedulerStep;
use kactor_scheduler::{Profile, Scheduler, SchedulingOutcome};
use kactor_view::{ClusterCache, CurrentValue, ObjectChange, kinds};
use serde_json::{Value, json};

use super::{PodPrediction, WhatIfQuery, WhatIfResult};

/// Maximum number of Pods created in the copy.
const PODS_MAX: usize = 1000;
const REPORTED_STEPS_MAX: usize = 200;
/// Maximum number of controller iterations per round.
const ITERATIONS_MAX: usize = 50;
/// Maximum number of scheduler steps per round. Each step tries a few hundred Pods.
const SCHEDULER_STEPS_MAX: usize = 8;
/// Simulated time per round. Longer than the backoff of an unschedulable Pod.
const ROUND_DURATION: Duration = Duration::from_secs(20);

/// Reads an object's stored body.
pub(super) type BodyReader = Box<dyn Fn(&Key) -> Option<Value> + Send>;

pub(super) struct Simulation {
    cache: ClusterCache,
    read_body: BodyReader,
    /// Bodies that differ from the stored ones.
    bodies: BTreeMap<Key, Value>,
    scheduler: Scheduler,
    now: Timestamp,
    clock: Duration,
    /// Changes that the controllers have not processed yet.
    changes: Vec<ObjectChange>,
    created: BTreeSet<Key>,
    /// Why each pending Pod is unschedulable.
    unschedulable: BTreeMap<Key, String>,
    drained_node: Option<String>,
    blocked: BTreeMap<Key, String>,
    rollout_deployment: Option<Key>,
    steps: Vec<String>,
    n_uids: u64,
}

impl Simulation {
    pub(super) fn new(
        cache: ClusterCache,
        read_body: BodyReader,
        now: Timestamp,
        profiles: Vec<Profile>,
    ) -> Self {
        let mut scheduler = Scheduler::new(profiles, 0);
        let changes: Vec<ObjectChange> =
            cache.objects().cloned().map(ObjectChange::added).collect();
        scheduler.apply_changes(&changes, &cache);
        Self {
            cache,
            read_body,
            bodies: BTreeMap::new(),
            scheduler,
            now,
            clock: ROUND_DURATION,
            changes: Vec::new(),
            created: BTreeSet::new(),
            unschedulable: BTreeMap::new(),
            drained_node: None,
            blocked: BTreeMap::new(),
            rollout_deployment: None,
            steps: Vec::new(),
            n_uids: 0,
        }
    }

    /// Applies the change that the query describes. The error message is shown to the user.
    pub(super) fn start(&mut self, query: WhatIfQuery) -> Result<(), String> {
        match query {
            WhatIfQuery::Pending { pod } => {
                let key = Key::parse(&pod).map_err(|it| it.to_string())?;
                self.steps = self.scheduler.explain(&key, &self.cache).unwrap_or_default();
                Ok(())
            }
            WhatIfQuery::Create { objects } => {
                objects.into_iter().try_for_each(|it| self.add_object(it))
            }
            WhatIfQuery::Drain { node } => self.cordon(node),
            WhatIfQuery::Rollout { deployment, image } => self.set_image(&deployment, &image),
        }
    }

    /// Runs one round: evicts Pods, runs the controllers and schedules Pods. Returns whether there is more to process.
    pub(super) fn run_round(&mut self) -> bool {
        self.settle(); // Update the status of PodDisruptionBudgets before evicting.
        self.evict();
        self.settle();
        if !self.created.is_empty() {
            self.schedule();
        }
        !self.changes.is_empty() && self.created.len() < PODS_MAX
    }

    pub(super) fn into_result(mut self, truncated: Option<String>) -> WhatIfResult {
        if let Some(it) =
            self.rollout_deployment.as_ref().and_then(|it| self.cache.deployments().get(it))
        {
            let (status, replicas) = (&it.status, it.replicas);
            let (updated, available) = (status.updated, status.available);
            let is_done =
                updated == replicas && available == replicas && status.replicas == replicas;
            let outcome = if is_done { "is complete" } else { "is stuck" };
            let summary = format!(
                "the rollout {outcome}: {updated} of {replicas} pods updated, {available} available"
            );
            self.steps.push(summary);
        }
        let predict = |key: &Key| {
            let pod = self.cache.pods().get(key)?;
            let node = pod.node.as_deref().map(str::to_owned);
            let reason = match node {
                Some(_) => None,
                None => Some(
                    self.unschedulable
                        .get(key)
                        .cloned()
                        .unwrap_or_else(|| "scheduling was not attempted".to_owned()),
                ),
            };
            Some(PodPrediction { pod: namespaced_name(key), node, reason })
        };
        let pods = self.created.iter().filter_map(predict).collect();
        let blocked_pod = |(key, reason): (&Key, &String)| PodPrediction {
            pod: namespaced_name(key),
            node: self.drained_node.clone(),
            reason: Some(reason.clone()),
        };
        let blocked = self.blocked.iter().map(blocked_pod).collect();
        let too_many = || format!("the simulation reached its limit of {PODS_MAX} pods");
        let truncated = truncated.or_else(|| (self.created.len() >= PODS_MAX).then(too_many));
        WhatIfResult { steps: self.steps, pods, blocked, truncated }
    }

    fn add_object(&mut self, object: Value) -> Result<(), String> {
        let text = |it: &Value| it.as_str().unwrap_or_default().to_owned();
        let (version, kind) = (text(&object["apiVersion"]), text(&object["kind"]));
        let mapping = kinds::by_kind(kinds::group_of(&version), &kind)
            .ok_or_else(|| format!("cannot simulate objects of kind {kind:?}"))?;
        let namespace =
            if mapping.namespaced { text(&object["metadata"]["namespace"]) } else { String::new() };
        let name = text(&object["metadata"]["name"]);
        let key = Key::new(kinds::group_of(&version), mapping.resource, &namespace, &name);
        self.create(&key.map_err(|it| it.to_string())?, object);
        Ok(())
    }

    fn set_image(&mut self, deployment: &str, image: &str) -> Result<(), String> {
        let key = Key::parse(deployment).map_err(|it| it.to_string())?;
        let exists = self.cache.deployments().get(&key).is_some();
        let body = if exists { self.body(&key) } else { None };
        let mut body =
            body.ok_or_else(|| format!("deployment {} not found", namespaced_name(&key)))?;
        let containers = body["spec"]["template"]["spec"]["containers"].as_array_mut();
        let containers = containers.ok_or("the deployment has no containers")?;
        let (name, image) = image.split_once('=').map_or((None, image), |it| (Some(it.0), it.1));
        let n_containers = containers.len();
        let container = match name {
            Some(name) => containers.iter_mut().find(|it| it["name"] == name),
            None => containers.first_mut().filter(|_| n_containers == 1),
        };
        let container =
            container.ok_or("specify the container by name: --image CONTAINER=IMAGE")?;
        if container["image"] == image {
            return Err(format!("the container already uses image {image}"));
        }
        container["image"] = image.into();
        let generation = body["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
        body["metadata"]["generation"] = generation.into();
        self.put(&key, body);
        self.rollout_deployment = Some(key);
        Ok(())
    }

    /// Runs the controllers until they make no more changes.
    fn settle(&mut self) {
        for _ in 0..ITERATIONS_MAX {
            let changes = std::mem::take(&mut self.changes);
            if changes.is_empty() {
                return;
            }
            self.run_controller(&DeploymentController, &changes);
            self.run_controller(&ReplicaSetController, &changes);
            self.run_controller(&ReplicationManager, &changes);
            self.run_controller(&StatefulSetController, &changes);
            self.run_controller(&DisruptionController, &changes);
        }
    }

    fn run_controller<C: Controller>(&mut self, controller: &C, changes: &[ObjectChange]) {
        let keys: BTreeSet<Key> =
            changes.iter().flat_map(|it| controller.affected_keys(it, &self.cache)).collect();
        let observations = Observations::default();
        for key in keys {
            let ctx = ReconcileContext {
                cache: &self.cache,
                key: &key,
                observations: &observations,
                now: self.now,
            };
            let plan = controller.reconcile(&ctx, &mut C::KeyState::default());
            plan.requests.into_iter().for_each(|it| self.apply_request(it));
        }
    }

    fn apply_request(&mut self, request: PlannedRequest) {
        let PlannedRequest { key, operation, success_event, .. } = request;
        match operation {
            PlanOperation::Get | PlanOperation::Query(_) => return,
            PlanOperation::Create { body } => self.create(&key, body),
            PlanOperation::Patch { patch, .. } => self.patch(&key, &patch),
            PlanOperation::Update { body, .. } => self.put(&key, body),
            PlanOperation::Delete { .. } => self.delete(&key),
        }
        if let Some(event) = success_event {
            self.record_step(event.message);
        }
    }

    /// Schedules Pods. Pods created in the copy become ready immediately, so that controllers waiting for them can
    /// proceed.
    fn schedule(&mut self) {
        self.clock += ROUND_DURATION;
        for _ in 0..SCHEDULER_STEPS_MAX {
            let step = self.scheduler.step(&self.cache, self.clock);
            if step.told.is_empty() && step.binds.is_empty() {
                break;
            }
            self.record_failures(step);
        }
        let is_pending = |it: &&Key| self.cache.pods().get(it).is_some_and(|it| it.node.is_none());
        let placement =
            |it: &Key| Some((it.clone(), self.scheduler.node_cache().node_of(it)?.clone()));
        let placed: Vec<_> = self.created.iter().filter(is_pending).filter_map(placement).collect();
        for (pod, node) in placed {
            let Some(mut body) = self.body(&pod) else { continue };
            body["spec"]["nodeName"] = (*node).into();
            body["status"] = json!({"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:00Z"},
            ]});
            self.put(&pod, body);
        }
    }

    fn record_failures(&mut self, step: SchedulerStep) {
        for outcome in step.told {
            if let SchedulingOutcome::Unschedulable { pod, refusals: fit_error, .. } = outcome {
                let equivalent = step.twins.get(&pod).into_iter().flatten().map(|it| it.0.clone());
                let reason = fit_error.to_string();
                self.unschedulable.extend(equivalent.chain([pod]).map(|it| (it, reason.clone())));
            }
        }
        for request in step.preemptions {
            let victims: Vec<String> =
                request.victims.iter().map(|it| namespaced_name(&it.0)).collect();
            let suffix = format!(" It would preempt {} on {}.", victims.join(", "), request.node);
            self.unschedulable.entry(request.pod).or_default().push_str(&suffix);
        }
    }

    fn body(&self, key: &Key) -> Option<Value> {
        self.cache.meta(key)?; // Objects deleted in the copy are still in the store.
        self.bodies.get(key).cloned().or_else(|| (self.read_body)(key))
    }

    fn create(&mut self, key: &Key, mut body: Value) {
        self.n_uids += 1;
        body["metadata"]["uid"] = format!("simulated-{}", self.n_uids).into();
        body["metadata"]["generation"] = 1.into();
        body["metadata"]["creationTimestamp"] = self.now.to_string().into();
        if (key.group(), key.resource()) == ("", "pods") {
            if self.created.len() >= PODS_MAX || !body["spec"].is_object() {
                return;
            }
            if body["spec"]["priority"].is_null() {
                body["spec"]["priority"] = self.priority(&body).into();
            }
            self.created.insert(key.clone());
        }
        self.put(key, body);
    }

    /// Resolves `priorityClassName` as the Priority admission plugin would.
    fn priority(&self, pod: &Value) -> i64 {
        let class = pod["spec"]["priorityClassName"].as_str();
        let class =
            class.and_then(|it| Key::new("scheduling.k8s.io", "priorityclasses", "", it).ok());
        class.and_then(|it| self.body(&it)?["value"].as_i64()).unwrap_or(0)
    }

    fn patch(&mut self, key: &Key, patch: &Value) {
        let Some(old_body) = self.body(key) else { return };
        let mut patch = patch.clone();
        if let Some(metadata) = patch.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("resourceVersion");
        }
        let mut body = old_body.clone();
        merge(&mut body, &patch);
        if body == old_body {
            return;
        }
        if body["spec"] != old_body["spec"] {
            let generation = old_body["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            body["metadata"]["generation"] = generation.into();
        }
        self.put(key, body);
    }

    fn put(&mut self, key: &Key, body: Value) {
        let uid = Uid::from(body["metadata"]["uid"].as_str().unwrap_or_default());
        let revision = Revision(self.cache.revision().0 + 1);
        let current = CurrentValue { uid: &uid, modified: revision, body: &body };
        let change = self.cache.apply(revision, key, Some(current));
        self.bodies.insert(key.clone(), body);
        self.notify(change);
    }

    fn delete(&mut self, key: &Key) {
        self.bodies.remove(key);
        self.created.remove(key);
        let change = self.cache.apply(Revision(self.cache.revision().0 + 1), key, None);
        self.notify(change);
    }

    fn notify(&mut self, change: ObjectChange) {
        self.scheduler.apply_changes(std::slice::from_ref(&change), &self.cache);
        self.changes.push(change);
    }

    fn record_step(&mut self, step: String) {
        if self.steps.len() < REPORTED_STEPS_MAX {
            self.steps.push(step);
        }
    }
}

fn namespaced_name(key: &Key) -> String {
    format!("{}/{}", key.namespace(), key.name())
}

#[cfg(test)]
mod tests;
