//! `Plan`, the result of a reconcile: API requests with their preconditions, events, and an optional requeue time.
//!
//! A plan is deterministic: it has the full name of every object, including any generated suffix. Table-driven tests
//! compare its `Display` output, which is also stored with the trace and printed by `kactor why`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use kactor_cache::Meta;
pub use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp, Uid};
use serde_json::{Value, json};

use crate::query::PlanQuery;

mod size;

/// Memory limit for the request bodies of one plan; the last body may exceed it. The remaining requests are left to the
/// next reconcile.
const BODY_BYTES_MAX: usize = 8 << 20;
/// A plan that has reached `BODY_BYTES_MAX` still accepts bodies below this size. The number of such bodies is bounded
/// by the number of objects, not by a field such as `replicas`.
const SMALL_BODY_BYTES: usize = 16 << 10;

/// The `propagationPolicy` of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PropagationPolicy {
    Background,
    Foreground,
    Orphan,
}

impl PropagationPolicy {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Background => "Background",
            Self::Foreground => "Foreground",
            Self::Orphan => "Orphan",
        }
    }
}

/// The preconditions of a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletePrecondition {
    pub uid: Uid,
    pub revision: Option<Revision>,
}

/// The verb and body of a planned request.
#[derive(Debug, Clone, PartialEq)]
pub enum PlanOperation {
    /// Reads the object from the API. The next reconcile receives the result.
    Get,
    /// Runs a query on behalf of this key. The next reconcile receives the result.
    Query(PlanQuery),
    /// Fails if the name is taken.
    Create { body: Value },
    /// A JSON merge patch; `metadata.uid` and `metadata.resourceVersion` in it are preconditions.
    Patch { subresource: Option<&'static str>, patch: Value },
    /// Replaces the subresource, or the object if `subresource` is empty. The body's `resourceVersion` is the
    /// precondition.
    Update { subresource: &'static str, body: Value },
    Delete {
        precondition: DeletePrecondition,
        propagation: Option<PropagationPolicy>,
        grace_seconds: Option<u64>,
    },
}

impl PlanOperation {
    pub fn verb(&self) -> RequestVerb {
        match self {
            Self::Get | Self::Query(_) => RequestVerb::Get,
            Self::Create { .. } => RequestVerb::Create,
            Self::Patch { subresource: Some("status"), .. } => RequestVerb::PatchStatus,
            Self::Patch { .. } => RequestVerb::Patch,
            Self::Update { .. } => RequestVerb::Update,
            Self::Delete { .. } => RequestVerb::Delete,
        }
    }
}

/// The type of request that an outcome belongs to.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum RequestVerb {
    Get,
    Create,
    Patch,
    PatchStatus,
    Update,
    Delete,
}

/// One API request of a plan, and the events to record for its outcome.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedRequest {
    pub key: Key,
    pub operation: PlanOperation,
    /// Recorded if the request succeeds.
    pub success_event: Option<ObjectEvent>,
    /// Recorded if the request fails, with the error message appended.
    pub failure_event: Option<ObjectEvent>,
}

/// How the requests are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SendMode {
    #[default]
    Sequential,
    /// Creates are sent in slow-start batches of 1, 2, 4, … and stop at the first failure, so that an exceeded quota
    /// causes few errors. Deletions are sent concurrently, then patches of objects, then the rest in order.
    Concurrent,
}

/// The result of one reconcile.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    pub requests: Vec<PlannedRequest>,
    pub events: Vec<ObjectEvent>,
    pub send_mode: SendMode,
    /// Reconcile again at this time even if nothing changes.
    pub requeue_at: Option<Timestamp>,
    /// The numbers of active and of desired pods, which `kactor decisions` gives as the reason.
    pub pod_counts: Option<(usize, usize)>,
    body_bytes: usize,
    /// Holds a request that did not fit, so that `add` can always return a reference. It is never sent.
    dropped: Option<PlannedRequest>,
}

impl Plan {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.requeue_at.is_none()
    }

    /// The approximate memory use of the request bodies.
    pub fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    /// Whether a controller must stop creating objects from a template. The objects created so far trigger the next
    /// reconcile.
    pub fn is_full(&self) -> bool {
        self.body_bytes >= BODY_BYTES_MAX
    }

    /// Adds a request and returns it, for attaching events. A full plan drops large bodies other than status
    /// patches, and requeues immediately.
    pub fn add(&mut self, key: Key, operation: PlanOperation) -> &mut PlannedRequest {
        let bytes = size::estimate_body_bytes(&operation);
        let request = PlannedRequest { key, operation, success_event: None, failure_event: None };
        if self.is_full()
            && bytes >= SMALL_BODY_BYTES
            && request.operation.verb() != RequestVerb::PatchStatus
        {
            self.requeue_at(Timestamp(0));
            return self.dropped.insert(request);
        }
        self.body_bytes += bytes;
        self.requests.push(request);
        self.requests.last_mut().expect("the request was just pushed")
    }

    /// Adds queries on behalf of `object`.
    pub fn query(&mut self, object: &Key, queries: impl IntoIterator<Item = PlanQuery>) {
        for query in queries {
            self.add(object.clone(), PlanOperation::Query(query));
        }
    }

    /// Creates an object. The name must be unused.
    pub fn create(&mut self, key: Key, body: Value) -> &mut PlannedRequest {
        self.add(key, PlanOperation::Create { body })
    }

    /// Adds a merge patch with a UID precondition.
    pub fn patch(&mut self, meta: &Meta, patch: Value) -> &mut PlannedRequest {
        let patch = with_metadata(patch, json!({"uid": meta.uid.as_str()}));
        self.add(meta.key.clone(), PlanOperation::Patch { subresource: None, patch })
    }

    /// Adds a merge patch with UID and `resourceVersion` preconditions. Use it for lists, which a merge patch replaces
    /// entirely.
    pub fn patch_if_unchanged(&mut self, meta: &Meta, patch: Value) -> &mut PlannedRequest {
        let patch = with_metadata(patch, revision_preconditions(meta));
        self.add(meta.key.clone(), PlanOperation::Patch { subresource: None, patch })
    }

    /// Patches a `status` that only this controller writes.
    pub fn patch_status(&mut self, meta: &Meta, status: Value) -> &mut PlannedRequest {
        let patch = json!({"metadata": {"uid": meta.uid.as_str()}, "status": status});
        self.add(meta.key.clone(), PlanOperation::Patch { subresource: Some("status"), patch })
    }

    /// Patches annotations through the `status` subresource, which does not increment the generation.
    pub fn patch_annotations_by_status(
        &mut self,
        meta: &Meta,
        annotations: Value,
    ) -> &mut PlannedRequest {
        let patch = json!({"metadata": {"uid": meta.uid.as_str(), "annotations": annotations}});
        self.add(meta.key.clone(), PlanOperation::Patch { subresource: Some("status"), patch })
    }

    /// Patches a `status` that has other writers, with a `resourceVersion` precondition.
    pub fn patch_status_if_unchanged(&mut self, meta: &Meta, status: Value) -> &mut PlannedRequest {
        let patch = json!({"metadata": revision_preconditions(meta), "status": status});
        self.add(meta.key.clone(), PlanOperation::Patch { subresource: Some("status"), patch })
    }

    /// Deletes the object, with a UID precondition.
    pub fn delete(&mut self, meta: &Meta) -> &mut PlannedRequest {
        self.delete_with(meta, None, None)
    }

    pub fn delete_with(
        &mut self,
        meta: &Meta,
        propagation: Option<PropagationPolicy>,
        grace_seconds: Option<u64>,
    ) -> &mut PlannedRequest {
        let precondition = DeletePrecondition { uid: meta.uid.clone(), revision: None };
        let operation = PlanOperation::Delete { precondition, propagation, grace_seconds };
        self.add(meta.key.clone(), operation)
    }

    /// Deletes the object only if it is unchanged, since a concurrent update may have made it needed again.
    pub fn delete_if_unchanged(
        &mut self,
        meta: &Meta,
        propagation: Option<PropagationPolicy>,
    ) -> &mut PlannedRequest {
        let precondition =
            DeletePrecondition { uid: meta.uid.clone(), revision: Some(meta.revision) };
        let operation = PlanOperation::Delete { precondition, propagation, grace_seconds: None };
        self.add(meta.key.clone(), operation)
    }

    /// Records a note in the trace, for `kactor why`. No Kubernetes Event is written.
    pub fn explain(&mut self, object: &Key, reason: &'static str, message: impl Into<String>) {
        self.record_event(object, EventSeverity::Trace, reason, message);
    }

    pub fn record_event(
        &mut self,
        object: &Key,
        severity: EventSeverity,
        reason: &'static str,
        message: impl Into<String>,
    ) {
        self.events.push(ObjectEvent::new(object, severity, reason, message));
    }

    /// Requeues the key at `time`, unless an earlier time is already set.
    pub fn requeue_at(&mut self, time: Timestamp) {
        self.requeue_at = Some(self.requeue_at.map_or(time, |it| it.min(time)));
    }
}

impl PlannedRequest {
    pub fn on_success(&mut self, event: ObjectEvent) -> &mut Self {
        self.success_event = Some(event);
        self
    }

    pub fn on_failure(&mut self, event: ObjectEvent) -> &mut Self {
        self.failure_event = Some(event);
        self
    }
}

fn revision_preconditions(meta: &Meta) -> Value {
    json!({"uid": meta.uid.as_str(), "resourceVersion": meta.revision.to_string()})
}

fn with_metadata(mut patch: Value, preconditions: Value) -> Value {
    let Value::Object(fields) = preconditions else {
        unreachable!("preconditions are always a JSON object");
    };
    for (field, value) in fields {
        patch["metadata"][field] = value;
    }
    patch
}

/// The error status of a failed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestFailure {
    pub code: u16,
    /// `status.reason`, such as `NotFound`.
    pub reason: String,
    pub message: String,
}

/// The result of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedRequestOutcome {
    pub key: Key,
    pub verb: RequestVerb,
    /// On success, the UID of the returned object, if the response had one.
    pub result: Result<Option<Uid>, RequestFailure>,
}

/// The inputs of a reconcile that do not come from the cache.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observations {
    /// The outcomes of this key's last plan, in order. Requests that were not sent have none.
    pub outcomes: Vec<PlannedRequestOutcome>,
    /// The results of the last plan's queries.
    pub query_results: BTreeMap<PlanQuery, Result<Arc<Value>, RequestFailure>>,
    /// If the key is a node, when that node last sent a message.
    pub last_seen: Option<Timestamp>,
}

impl Observations {
    pub fn first_failure(&self, verb: RequestVerb) -> Option<&RequestFailure> {
        self.outcomes.iter().filter(|it| it.verb == verb).find_map(|it| it.result.as_ref().err())
    }

    /// The result of a live read of `key`.
    pub fn live_read(&self, key: &Key) -> Option<&Result<Option<Uid>, RequestFailure>> {
        self.outcomes
            .iter()
            .find(|it| it.verb == RequestVerb::Get && it.key == *key)
            .map(|it| &it.result)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for request in &self.requests {
            writeln!(f, "{request}")?;
        }
        for event in &self.events {
            writeln!(f, "{event}")?;
        }
        match self.requeue_at {
            Some(time) => writeln!(f, "requeue at {}s", time.seconds()),
            None => Ok(()),
        }
    }
}

impl fmt::Display for PlannedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = kactor_cache::fixture::format_key(&self.key);
        match &self.operation {
            PlanOperation::Get => write!(f, "get {key}"),
            PlanOperation::Query(query) => write!(f, "query {query}"),
            PlanOperation::Create { .. } => write!(f, "create {key}"),
            PlanOperation::Patch { subresource: Some("status"), patch }
                if patch["status"].is_null() =>
            {
                write!(f, "status {key} {}", without_preconditions(patch))
            }
            PlanOperation::Patch { subresource: Some("status"), patch } => {
                write!(f, "status {key} {}", patch["status"])
            }
            PlanOperation::Patch { patch, .. } => {
                write!(f, "patch {key} {}", without_preconditions(patch))
            }
            PlanOperation::Update { subresource: "", .. } => write!(f, "update {key}"),
            PlanOperation::Update { subresource, .. } => write!(f, "{subresource} {key}"),
            PlanOperation::Delete { propagation, grace_seconds, .. } => {
                write!(f, "delete {key}")?;
                if let Some(propagation) = propagation {
                    write!(f, " {}", propagation.as_str())?;
                }
                match grace_seconds {
                    Some(seconds) => write!(f, " grace={seconds}"),
                    None => Ok(()),
                }
            }
        }
    }
}

/// Prints a patch without its preconditions. It copies only `metadata`, because the rest can list 1,000 endpoints.
fn without_preconditions(patch: &Value) -> String {
    let (Some(fields), Some(metadata)) = (patch.as_object(), patch["metadata"].as_object()) else {
        return patch.to_string();
    };
    let mut metadata = metadata.clone();
    metadata.remove("uid");
    metadata.remove("resourceVersion");
    let metadata = (!metadata.is_empty()).then_some(Value::Object(metadata));
    let fields: BTreeMap<&String, &Value> = fields
        .iter()
        .filter_map(|(name, value)| match name.as_str() {
            "metadata" => Some((name, metadata.as_ref()?)),
            _ => Some((name, value)),
        })
        .collect();
    serde_json::to_string(&fields).expect("a map of JSON values can be printed")
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::{self, key_of};

    use super::*;
    use crate::controller::{Controller, ReconcileContext};
    use crate::daemonset::DaemonSetController;
    use crate::job::JobController;
    use crate::replicaset::ReplicaSetController;
    use crate::replication_controller::ReplicationManager;
    use crate::statefulset::StatefulSetController;
    use crate::testing::FakeCluster;

    #[test]
    fn full_plan_drops_large_bodies_and_requeues() {
        let fixture = fixture::parse("pod/a");
        let meta = fixture.cache().meta(&key_of("pod/a")).unwrap();
        let large = json!({"data": "x".repeat(BODY_BYTES_MAX)});
        let mut plan = Plan::new();
        plan.create(key_of("pod/b"), large.clone());
        assert!(plan.is_full() && plan.requeue_at.is_none());
        plan.create(key_of("pod/c"), large.clone());
        plan.patch(meta, large.clone());
        plan.patch_status(meta, large);
        plan.delete(meta);
        let verbs: Vec<RequestVerb> = plan.requests.iter().map(|it| it.operation.verb()).collect();
        assert_eq!(verbs, [RequestVerb::Create, RequestVerb::PatchStatus, RequestVerb::Delete]);
        assert_eq!(plan.requeue_at, Some(Timestamp(0)));
    }

    /// Gives the workload a 1 MiB template and reconciles until it has all its pods.
    fn assert_creates_pods_in_batches<C: Controller>(controller: &C, workload: &str, nodes: &str) {
        let mut fake = FakeCluster::new(&format!("{workload}\n{nodes}"));
        let key = key_of(workload.split(' ').next().unwrap());
        fake.set_field(&key, "/spec/template/spec/containers/0/image", "x".repeat(1 << 20).into());
        for _ in 0..10 {
            let (observations, now) = (Observations::default(), Timestamp::from_seconds(100));
            let ctx = ReconcileContext {
                cache: fake.fixture.cache(),
                key: &key,
                observations: &observations,
                now,
            };
            let plan = controller.reconcile(&ctx, &mut C::KeyState::default());
            assert!(plan.body_bytes() < BODY_BYTES_MAX + (2 << 20), "{workload}");
            fake.apply(&plan);
            if fake.fixture.cache().pods().iter().count() == 11 {
                return;
            }
        }
        panic!("{workload} did not create all its pods");
    }

    #[test]
    fn large_templates_are_spread_over_several_reconciles() {
        assert_creates_pods_in_batches(&ReplicaSetController, "rs/a replicas=11", "");
        assert_creates_pods_in_batches(&ReplicationManager, "rc/a replicas=11", "");
        assert_creates_pods_in_batches(
            &JobController,
            "job/a .spec.parallelism=11 .spec.completions=11",
            "",
        );
        let parallel = "sts/a replicas=11 .spec.podManagementPolicy=Parallel";
        assert_creates_pods_in_batches(&StatefulSetController, parallel, "");
        let nodes: String = (0..11).map(|it| format!("node/n{it}\n")).collect();
        assert_creates_pods_in_batches(&DaemonSetController, "ds/a", &nodes);
    }
}
