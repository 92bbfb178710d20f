//! Test helpers that run a controller on a fixture cluster. A plan holds the API requests that a reconcile returns.
//!
//! `FakeCluster` applies plans as the API would (create, merge patch, delete), so that a rollout can be followed to the
//! end without a store. It honors finalizers. Tests simulate the kubelet's part of graceful deletion themselves.

use kactor_cache::fixture::{self, ClusterFixture};
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_protocol::store::Key;
use kactor_protocol::{Timestamp, Uid};
use serde_json::Value;

use crate::controller::{Controller, ReconcileContext};
use crate::merge_patch::merge;
use crate::plan::{Observations, Plan, PlanOperation, PlannedRequestOutcome, RequestFailure};

/// Reconciles the object that the fixture marks as `<- subject`, once.
pub(crate) fn plan<C: Controller>(controller: &C, cluster: &str, now: u64) -> Plan {
    let fixture = fixture::parse(cluster);
    assert_ignores_unwatched(controller, fixture.cache());
    let ctx = ReconcileContext {
        cache: fixture.cache(),
        key: fixture.subject(),
        observations: &Observations::default(),
        now: Timestamp::from_seconds(now),
    };
    controller.reconcile(&ctx, &mut C::KeyState::default())
}

/// Calls `affected_keys`, and checks that the controller would have received the change.
pub(crate) fn affected_keys<C: Controller>(
    controller: &C,
    change: &ObjectChange,
    cache: &ClusterCache,
) -> Vec<Key> {
    let keys = controller.affected_keys(change, cache);
    assert!(
        keys.is_empty() || C::WATCHES.includes(&change.key),
        "{} reacts to {}, but its WATCHES does not list that resource",
        C::NAME,
        change.key
    );
    keys
}

/// Checks that creating or deleting the cache's objects of unwatched resources affects no key.
fn assert_ignores_unwatched<C: Controller>(controller: &C, cache: &ClusterCache) {
    for object in cache.objects().filter(|it| !C::WATCHES.includes(&it.meta().key)) {
        let added = ObjectChange::added(object.clone());
        let deleted = ObjectChange { before: Some(object.clone()), after: None, ..added.clone() };
        affected_keys(controller, &added, cache);
        affected_keys(controller, &deleted, cache);
    }
}

/// An in-memory cluster to which plans are applied.
pub(crate) struct FakeCluster {
    pub fixture: ClusterFixture,
    pub now: u64,
    /// The text of every plan that had requests.
    pub log: Vec<String>,
}

impl FakeCluster {
    pub(crate) fn new(cluster: &str) -> Self {
        Self { fixture: fixture::parse(cluster), now: 100, log: Vec::new() }
    }

    /// Reconciles one key, applies the plan, and returns the changes.
    pub(crate) fn reconcile<C: Controller>(
        &mut self,
        controller: &C,
        key: &Key,
    ) -> Vec<ObjectChange> {
        let ctx = ReconcileContext {
            cache: self.fixture.cache(),
            key,
            observations: &Observations::default(),
            now: Timestamp::from_seconds(self.now),
        };
        let plan = controller.reconcile(&ctx, &mut C::KeyState::default());
        let second_plan = controller.reconcile(&ctx, &mut C::KeyState::default());
        assert_eq!(plan, second_plan, "reconcile must be deterministic");
        if !plan.requests.is_empty() {
            self.log.push(plan.to_string());
        }
        self.apply(&plan)
    }

    /// Reconciles all affected keys until nothing changes.
    pub(crate) fn settle<C: Controller>(&mut self, controller: &C) {
        let initial_changes: Vec<_> =
            self.fixture.cache().objects().cloned().map(ObjectChange::added).collect();
        let mut pending = self.affected_keys(controller, &initial_changes);
        for _ in 0..200 {
            let Some(key) = pending.pop() else { return };
            let changes = self.reconcile(controller, &key);
            for key in self.affected_keys(controller, &changes) {
                if !pending.contains(&key) {
                    pending.insert(0, key);
                }
            }
        }
        panic!("the controller did not settle:\n{}", self.log.join("--\n"));
    }

    /// Like `settle`, but marks every created pod as ready.
    pub(crate) fn settle_with_ready_pods<C: Controller>(&mut self, controller: &C) {
        for _ in 0..50 {
            self.settle(controller);
            let pods = self.fixture.cache().pods().iter().filter(|it| !it.is_ready());
            let keys: Vec<Key> = pods.map(|it| it.meta.key.clone()).collect();
            if keys.is_empty() {
                return;
            }
            for key in keys {
                self.set_field(&key, "/status", serde_json::json!({"phase": "Running", "conditions": [
                    {"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:01:00Z"},
                ]}));
            }
        }
        panic!("not all pods became ready:\n{}", self.log.join("--\n"));
    }

    /// Sets a field of an object.
    pub(crate) fn set_field(&mut self, key: &Key, pointer: &str, value: Value) {
        let mut body = self.fixture.body(key).expect("the object exists").clone();
        match body.pointer_mut(pointer) {
            Some(field) => *field = value,
            None => body[pointer.trim_start_matches('/')] = value,
        }
        self.fixture.put(key, body);
    }

    fn affected_keys<C: Controller>(&self, controller: &C, changes: &[ObjectChange]) -> Vec<Key> {
        let mut keys: Vec<Key> = changes
            .iter()
            .flat_map(|it| affected_keys(controller, it, self.fixture.cache()))
            .collect();
        keys.sort();
        keys.dedup();
        keys
    }

    pub(crate) fn apply(&mut self, plan: &Plan) -> Vec<ObjectChange> {
        let mut changes = Vec::new();
        for request in &plan.requests {
            let key = &request.key;
            match &request.operation {
                PlanOperation::Get | PlanOperation::Query(_) => {}
                PlanOperation::Create { body } => {
                    assert!(self.fixture.body(key).is_none(), "{key} exists");
                    changes.push(self.fixture.put(key, self.with_server_fields(key, body)));
                }
                PlanOperation::Patch { patch, .. } => changes.extend(self.patch(key, patch)),
                PlanOperation::Update { body, .. } => {
                    changes.push(self.fixture.put(key, body.clone()));
                }
                PlanOperation::Delete { precondition, .. } => {
                    changes.extend(self.delete(key, &precondition.uid));
                }
            }
        }
        changes
    }

    fn with_server_fields(&self, key: &Key, body: &Value) -> Value {
        let mut body = body.clone();
        body["metadata"]["uid"] = format!("uid-of-{}", key.name()).into();
        body["metadata"]["generation"] = 1.into();
        body["metadata"]["creationTimestamp"] =
            Timestamp::from_seconds(self.now).to_string().into();
        body
    }

    fn patch(&mut self, key: &Key, patch: &Value) -> Option<ObjectChange> {
        let mut body = self.fixture.body(key)?.clone();
        let expected = &patch["metadata"]["resourceVersion"];
        if let (Some(expected), Some(meta)) = (expected.as_str(), self.fixture.cache().meta(key)) {
            assert_eq!(expected, meta.revision.to_string(), "{key} has a resourceVersion conflict");
        }
        let spec = body["spec"].clone();
        merge(&mut body, patch);
        if let Some(metadata) = body["metadata"].as_object_mut() {
            metadata.remove("resourceVersion");
        }
        if body["spec"] != spec {
            let generation = body["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            body["metadata"]["generation"] = generation.into();
        }
        let has_finalizers = !body["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty);
        if !body["metadata"]["deletionTimestamp"].is_null() && !has_finalizers {
            return Some(self.fixture.delete(key));
        }
        Some(self.fixture.put(key, body))
    }

    pub(crate) fn delete(&mut self, key: &Key, uid: &Uid) -> Option<ObjectChange> {
        let mut body = self.fixture.body(key)?.clone();
        assert_eq!(body["metadata"]["uid"], uid.as_str(), "UID mismatch for {key}");
        if body["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty) {
            return Some(self.fixture.delete(key));
        }
        body["metadata"]["deletionTimestamp"] =
            Timestamp::from_seconds(self.now).to_string().into();
        Some(self.fixture.put(key, body))
    }

    /// The name and the value at `pointer` of every object of a resource.
    pub(crate) fn field(&self, resource: &str, pointer: &str) -> Vec<(String, Value)> {
        self.fixture
            .cache()
            .objects()
            .map(|it| &it.meta().key)
            .filter(|it| it.resource() == resource)
            .map(|it| {
                let body = self.fixture.body(it).expect("every object in the cache has a body");
                (it.name().to_owned(), body.pointer(pointer).cloned().unwrap_or_default())
            })
            .collect()
    }
}

/// A failed outcome for the request.
pub(crate) fn failed_outcome(
    request: &crate::plan::PlannedRequest,
    code: u16,
    reason: &str,
    message: &str,
) -> PlannedRequestOutcome {
    PlannedRequestOutcome {
        key: request.key.clone(),
        verb: request.operation.verb(),
        result: Err(RequestFailure {
            code,
            reason: reason.to_owned(),
            message: message.to_owned(),
        }),
    }
}
