//! Sends a plan (the API requests that a reconcile returned) to the API. Each request is sent as the
//! controller's service account and fenced by the leader epoch.
//!
//! Outcomes are returned in plan order. Nothing is retried here; the next reconcile sees the failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_api::request::{
    self as api, Body, Caller, Operation, Options, PatchType, Resource, User,
};
use kactor_api::{Api, Status};
use kactor_cache::events::EventWrite;
use kactor_cache::events::writer::EventWriteResult;
use kactor_cache::kinds;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, LeaderEpoch, Revision, TraceId, Uid};
use kactor_runtime::report;
use serde_json::{Value, json};

use crate::certificate_requests::{SignFn, SigningRequest};
use crate::controller::Controller;
use crate::merge_patch::merge;
use crate::plan::{
    Plan, PlanOperation, PlannedRequest, PlannedRequestOutcome, PropagationPolicy, RequestFailure,
    RequestVerb, SendMode,
};
use crate::query::PlanQuery;
use crate::storage_version_migrator::StorageVersionMigrator;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent deletions or patches.
const CONCURRENCY_MAX: usize = 64;
/// Resources that Kubernetes' roles allow a controller to update but not to patch. For these resources, the patch is
/// applied to the stored object, which is then sent as an update of that revision.
const UPDATE_ONLY: &[(&str, Option<&str>)] = &[
    ("certificatesigningrequests", Some("approval")),
    ("certificatesigningrequests", Some("status")),
    ("configmaps", None),
    ("cronjobs", Some("status")),
    ("daemonsets", Some("status")),
    ("deployments", None),
    ("deployments", Some("status")),
    ("endpoints", None),
    ("endpointslices", None),
    ("horizontalpodautoscalers", Some("status")),
    ("jobs", Some("status")),
    ("namespaces", Some("status")),
    ("persistentvolumeclaims", None),
    ("persistentvolumeclaims", Some("status")),
    ("persistentvolumes", None),
    ("persistentvolumes", Some("status")),
    ("poddisruptionbudgets", Some("status")),
    ("replicasets", Some("status")),
    ("replicationcontrollers", Some("status")),
    ("statefulsets", Some("status")),
    ("resourcequotas", Some("status")),
    ("volumeattributesclasses", None),
];

/// Sends requests on behalf of one controller.
#[derive(Clone)]
pub(crate) struct ControllerClient {
    pub api: Api,
    pub name: &'static str,
    pub leader_epoch: Option<LeaderEpoch>,
    pub trace: TraceId,
    /// `None` if this host has no CA.
    pub sign: Option<SignFn>,
}

/// The results of sending a plan.
#[derive(Debug, Default)]
pub(crate) struct PlanResults {
    /// The outcomes of the requests that were sent, with their indexes, in plan order.
    pub outcomes: Vec<(usize, PlannedRequestOutcome)>,
    /// The results of the plan's queries.
    pub query_results: BTreeMap<PlanQuery, Result<Arc<Value>, RequestFailure>>,
    /// The highest revision written.
    pub revision: Option<Revision>,
}

impl PlanResults {
    pub(crate) fn push(
        &mut self,
        index: usize,
        planned: &PlannedRequest,
        result: Result<api::Response, RequestFailure>,
    ) {
        if let PlanOperation::Query(query) = &planned.operation {
            let body = result.as_ref().map(|it| Arc::new(it.object.to_json().to_serde()));
            self.query_results.insert(query.clone(), body.map_err(RequestFailure::clone));
        }
        let result = match result {
            Ok(response) => {
                if planned.operation.verb() != RequestVerb::Get {
                    self.revision = self.revision.max(response.revision);
                }
                Ok(uid_of(&planned.operation, &response))
            }
            Err(failure) => Err(failure),
        };
        let (key, verb) = (planned.key.clone(), planned.operation.verb());
        self.outcomes.push((index, PlannedRequestOutcome { key, verb, result }));
    }
}

/// Returns the object's UID for a live read; the other responses are not inspected.
fn uid_of(operation: &PlanOperation, response: &api::Response) -> Option<Uid> {
    let body = matches!(operation, PlanOperation::Get).then(|| response.object.to_json())?;
    body["metadata"]["uid"].as_str().map(Uid::from)
}

fn to_failure(status: &Status) -> RequestFailure {
    RequestFailure {
        code: status.code,
        reason: status.reason.as_str().to_owned(),
        message: status.message.clone(),
    }
}

impl ControllerClient {
    /// Sends the plan's requests according to its `SendMode`.
    pub(crate) async fn send(
        &self,
        plan: &Plan,
        version_of: impl Fn(&Key) -> String,
    ) -> PlanResults {
        let mut results = PlanResults::default();
        let requests: Vec<(usize, &PlannedRequest, String)> = plan
            .requests
            .iter()
            .enumerate()
            .map(|(index, it)| (index, it, version_of(&it.key)))
            .collect();
        let (creates, rest): (Vec<_>, Vec<_>) = requests.into_iter().partition(|it| {
            plan.send_mode == SendMode::Concurrent && it.1.operation.verb() == RequestVerb::Create
        });
        let (deletes, rest): (Vec<_>, Vec<_>) = rest.into_iter().partition(|it| {
            plan.send_mode == SendMode::Concurrent && it.1.operation.verb() == RequestVerb::Delete
        });
        let (patches, rest): (Vec<_>, Vec<_>) = rest.into_iter().partition(|it| {
            plan.send_mode == SendMode::Concurrent && it.1.operation.verb() == RequestVerb::Patch
        });
        self.send_slow_start(creates, &mut results).await;
        self.send_concurrently(deletes, &mut results).await;
        self.send_concurrently(patches, &mut results).await;
        for (index, planned, version) in rest {
            let result = self.send_one(planned, version).await;
            results.push(index, planned, result);
        }
        results.outcomes.sort_by_key(|it| it.0);
        results
    }

    /// Sends batches of 1, 2, 4, … and stops after the first batch with a failure.
    async fn send_slow_start(
        &self,
        mut remaining: Vec<(usize, &PlannedRequest, String)>,
        results: &mut PlanResults,
    ) {
        let mut size = 1;
        while !remaining.is_empty() {
            let batch: Vec<_> = remaining.drain(..size.min(remaining.len())).collect();
            let batch_start = results.outcomes.len();
            self.send_batch(batch, results).await;
            if results.outcomes[batch_start..].iter().any(|it| it.1.result.is_err()) {
                return;
            }
            size *= 2;
        }
    }

    async fn send_concurrently(
        &self,
        mut remaining: Vec<(usize, &PlannedRequest, String)>,
        results: &mut PlanResults,
    ) {
        while !remaining.is_empty() {
            let batch: Vec<_> = remaining.drain(..CONCURRENCY_MAX.min(remaining.len())).collect();
            self.send_batch(batch, results).await;
        }
    }

    async fn send_batch(
        &self,
        batch: Vec<(usize, &PlannedRequest, String)>,
        results: &mut PlanResults,
    ) {
        let in_flight = batch.into_iter().map(|(index, planned, version)| async move {
            (index, planned, self.send_one(planned, version).await)
        });
        for (index, planned, result) in join_all(in_flight).await {
            results.push(index, planned, result);
        }
    }

    pub(crate) async fn send_one(
        &self,
        planned: &PlannedRequest,
        version: String,
    ) -> Result<api::Response, RequestFailure> {
        let request = match &planned.operation {
            PlanOperation::Query(PlanQuery { certificate: Some(signing_request), .. }) => {
                return self.sign_certificate(signing_request);
            }
            PlanOperation::Query(it) if it.resource.is_empty() => {
                let deadline = Deadline::after(self.api.env().monotonic(), REQUEST_TIMEOUT);
                let result = self.api.check_discovery(&it.group, &it.version, deadline).await;
                return result.map_err(|it| to_failure(&it));
            }
            // The migrator's role is the reverse: it may patch every resource, but not update it.
            PlanOperation::Patch { subresource, patch }
                if UPDATE_ONLY.contains(&(planned.key.resource(), *subresource))
                    && self.name != StorageVersionMigrator::NAME =>
            {
                let mut resource = resource(&planned.key, version);
                resource.subresource = subresource.map(str::to_owned);
                let body = self.patched_object(&planned.key, patch)?;
                self.build_request(resource, Operation::Update, Options::default(), Some(body))
            }
            _ => self.to_api_request(planned, version),
        };
        self.api.handle(request).await.map_err(|it| to_failure(&it))
    }

    fn sign_certificate(
        &self,
        signing_request: &SigningRequest,
    ) -> Result<api::Response, RequestFailure> {
        let signed = match &self.sign {
            Some(sign) => sign(signing_request),
            None => Err("no certificate authority is configured for signing".to_owned()),
        };
        let to_error =
            |message| RequestFailure { code: 500, reason: "InternalError".to_owned(), message };
        let certificate = signed.map_err(to_error)?;
        let body = json!({"certificate": certificate});
        Ok(api::Response::new(200, api::ApiResponseBody::from_json(&body.into())))
    }

    /// The stored object with the patch applied. Its UID and `resourceVersion` are the preconditions.
    fn patched_object(&self, key: &Key, patch: &Value) -> Result<Value, RequestFailure> {
        let not_found = || RequestFailure {
            code: 404,
            reason: "NotFound".to_owned(),
            message: format!("{key} not found"),
        };
        let stored = self.api.store().get(key).ok_or_else(not_found)?;
        let internal_error =
            |message| RequestFailure { code: 500, reason: "InternalError".to_owned(), message };
        let bytes = self
            .api
            .decrypt_stored(&stored)
            .ok_or_else(|| internal_error(format!("failed to decrypt {key}")))?;
        let mut body: Value = serde_json::from_slice(&bytes)
            .map_err(|error| internal_error(format!("failed to parse {key}: {error}")))?;
        body["metadata"]["resourceVersion"] = stored.modified.to_string().into();
        merge(&mut body, patch);
        Ok(body)
    }

    fn to_api_request(&self, planned: &PlannedRequest, version: String) -> api::Request {
        let mut options = Options::default();
        let mut resource = resource(&planned.key, version);
        let (operation, body) = match &planned.operation {
            PlanOperation::Get => (Operation::Get, None),
            PlanOperation::Query(query) => return self.query_request(query),
            PlanOperation::Create { body } => {
                resource.name = None;
                (Operation::Create, Some(body.clone()))
            }
            PlanOperation::Patch { subresource, patch } => {
                resource.subresource = subresource.map(str::to_owned);
                (Operation::Patch(PatchType::Merge), Some(patch.clone()))
            }
            PlanOperation::Update { subresource, body } => {
                let non_empty = Some(*subresource).filter(|it| !it.is_empty());
                resource.subresource = non_empty.map(str::to_owned);
                (Operation::Update, Some(body.clone()))
            }
            PlanOperation::Delete { precondition, propagation, grace_seconds } => {
                options.preconditions.uid = Some(precondition.uid.to_string());
                options.preconditions.resource_version =
                    precondition.revision.map(|it| it.to_string());
                options.propagation = propagation.map(propagation_of);
                options.grace_period_seconds =
                    grace_seconds.map(|it| i64::try_from(it).unwrap_or(i64::MAX));
                (Operation::Delete, None)
            }
        };
        self.build_request(resource, operation, options, body)
    }

    fn query_request(&self, query: &PlanQuery) -> api::Request {
        let non_empty = |text: &String| Some(text.clone()).filter(|it| !it.is_empty());
        let resource = Resource {
            subresource: non_empty(&query.subresource),
            namespace: non_empty(&query.namespace),
            name: non_empty(&query.name),
            ..Resource::new(&query.group, &query.version, &query.resource)
        };
        if !query.review.is_empty() {
            let review = serde_json::from_str(&query.review).unwrap_or_default();
            return self.build_request(
                resource,
                Operation::Create,
                Options::default(),
                Some(review),
            );
        }
        let operation = if query.name.is_empty() { Operation::List } else { Operation::Get };
        let options = Options {
            label_selector: non_empty(&query.label_selector),
            metric_selector: non_empty(&query.metric_selector),
            resource_version: Some("0".to_owned()), // read this host's store, which is at least as new as the cache
            ..Options::default()
        };
        self.build_request(resource, operation, options, None)
    }

    fn build_request(
        &self,
        resource: Resource,
        operation: Operation,
        options: Options,
        body: Option<Value>,
    ) -> api::Request {
        let mut caller = Caller::internal(User::controller(self.name), self.name, self.trace);
        caller.leader_epoch = self.leader_epoch;
        let now = self.api.env().monotonic();
        api::Request {
            caller,
            resource,
            operation,
            options,
            body: body.map(|it| Body::Json(it.into())),
            deadline: Deadline::after(now, REQUEST_TIMEOUT),
        }
    }

    /// Writes one Event.
    pub(crate) async fn write_event(&self, event: EventWrite) -> EventWriteResult {
        let request = match event {
            EventWrite::Create { key, body } => {
                let mut resource = resource(&key, "v1".to_owned());
                resource.name = None;
                self.build_request(resource, Operation::Create, Options::default(), Some(body))
            }
            EventWrite::Increment { key, patch } => {
                let resource = resource(&key, "v1".to_owned());
                let operation = Operation::Patch(PatchType::Merge);
                self.build_request(resource, operation, Options::default(), Some(patch))
            }
        };
        match self.api.handle(request).await {
            Ok(_) => EventWriteResult::Written,
            Err(status) if status.code == 404 => EventWriteResult::NotFound,
            Err(status) => {
                tracing::debug!(
                    controller = self.name,
                    status = status.message,
                    "failed to write Event"
                );
                report::error("failed to write an Event", &status.message);
                EventWriteResult::Rejected
            }
        }
    }
}

fn propagation_of(propagation: PropagationPolicy) -> api::DeletionPropagation {
    match propagation {
        PropagationPolicy::Background => api::DeletionPropagation::Background,
        PropagationPolicy::Foreground => api::DeletionPropagation::Foreground,
        PropagationPolicy::Orphan => api::DeletionPropagation::Orphan,
    }
}

fn resource(key: &Key, version: String) -> Resource {
    let mapping = kinds::by_resource(key.group(), key.resource());
    let version = mapping.map_or(version, |it| it.version.to_owned());
    let mut resource = Resource::new(key.group(), &version, key.resource()).named(key.name());
    if !key.namespace().is_empty() {
        resource = resource.in_namespace(key.namespace());
    }
    resource
}
