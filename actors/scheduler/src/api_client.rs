//! The scheduler's API requests: bindings, patches, evictions and Events. They run as `system:kube-scheduler` and are
//! fenced by the leader epoch.

use std::time::Duration;

use kactor_api::{
    Api, Body, Caller, Operation, Options, PatchType, Request, Resource, Status, User,
    allocation_key,
};
use kactor_cache::events::EventWrite;
use kactor_cache::events::writer::EventWriteResult;
use kactor_cache::json::text;
use kactor_cache::leader::is_server_fault;
use kactor_protocol::store::{Guard, Key};
use kactor_protocol::{Deadline, LeaderEpoch, Revision, TraceId, Uid};
use kactor_runtime::report;
use serde_json::{Value, json};

use crate::scheduler::{BindOutcome, BindRequest, PreBindRequest, PreemptRequest};

const USER: &str = "system:kube-scheduler";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before retrying a patch whose result is unknown.
const PATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct SchedulerClient {
    pub api: Api,
    pub leader_epoch: Option<LeaderEpoch>,
    pub trace: TraceId,
}

impl SchedulerClient {
    /// Binds pods, with a precondition on the revision of each node's allocation key (an internal object that every
    /// binding to the node writes). The requests for a node must be adjacent. Returns each outcome with its error
    /// message, which is empty on success.
    pub(crate) async fn bind(&self, requests: &[BindRequest]) -> Vec<(BindOutcome, String)> {
        let mut results = self.bind_in_one_transaction(requests).await;
        let mut remaining = &mut results[..];
        for for_node in requests.chunk_by(|a, b| a.node == b.node) {
            let node_results;
            (node_results, remaining) = remaining.split_at_mut(for_node.len());
            // If the node has not changed, the conflict may be due to other nodes, whose pods filled the transaction.
            let conflict = BindOutcome::Conflict { allocation: for_node[0].allocation };
            if for_node.len() < requests.len() && node_results.iter().all(|it| it.0 == conflict) {
                node_results.clone_from_slice(&self.bind_in_one_transaction(for_node).await);
            }
        }
        results
    }

    async fn bind_in_one_transaction(
        &self,
        requests: &[BindRequest],
    ) -> Vec<(BindOutcome, String)> {
        if let [request @ BindRequest { binder: Some(extender), .. }] = requests {
            match self.bind_via_extender(extender, request).await {
                Ok(()) => return vec![(BindOutcome::Bound, String::new())],
                Err(error) if extender.is_ignorable => tracing::warn!(
                    error,
                    "ignorable extender failed to bind the pod; using the default binder"
                ),
                Err(error) => return vec![(BindOutcome::Failed, error)],
            }
        }
        let keys: Option<Vec<Key>> = requests.iter().map(|it| allocation_key(&it.node)).collect();
        let Some(keys) = keys else {
            return vec![(BindOutcome::Failed, "invalid node name".to_owned()); requests.len()];
        };
        let to_api_request = |(request, key): (&BindRequest, &Key)| {
            let precondition = match request.allocation {
                Some(revision) => Guard::Revision { key: key.clone(), revision },
                None => Guard::Absent { key: key.clone() },
            };
            let options = Options { guards: vec![precondition], ..Options::default() };
            let resource = pod_subresource(&request.pod, "binding");
            self.build_request(resource, Operation::Create, options, request.body.clone())
        };
        let responses =
            self.api.bind_batch(requests.iter().zip(&keys).map(to_api_request).collect()).await;
        let outcomes = responses.into_iter().zip(keys).map(|(response, key)| match response {
            Ok(_) => (BindOutcome::Bound, String::new()),
            Err(status) if status.code == 409 => {
                // The API returns a conflict only after the local store shows the conflicting write, so this read
                // includes that write.
                let allocation = self.api.store().get(&key).map(|it| it.modified);
                (BindOutcome::Conflict { allocation }, status.message)
            }
            Err(status) if is_server_fault(status.code, &status.message) => {
                (BindOutcome::Failed, status.message)
            }
            Err(status) => (BindOutcome::Rejected, status.message),
        });
        outcomes.collect()
    }

    /// Applies the PreBind patches in order. Returns the last revision written or, on failure, how many patches were
    /// applied.
    pub(crate) async fn apply_patches(
        &self,
        request: &PreBindRequest,
    ) -> Result<Revision, (usize, Status)> {
        let mut last_revision = Revision::default();
        let mut previous_key: Option<&Key> = None;
        for (n_applied, it) in request.patches.iter().enumerate() {
            let mut resource = Resource::new(it.key.group(), "v1", it.key.resource());
            if !it.key.namespace().is_empty() {
                resource = resource.in_namespace(it.key.namespace());
            }
            let mut resource = resource.named(it.key.name());
            resource.subresource = it.subresource.filter(|_| !it.is_create()).map(str::to_owned);
            let mut patch = it.patch.clone();
            if previous_key.replace(&it.key) == Some(&it.key) {
                // The patch's `resourceVersion` is stale, because the previous patch changed the same object.
                patch["metadata"]["resourceVersion"] = last_revision.to_string().into();
            }
            let revision = self
                .apply_patch(&resource, &patch, it.is_create())
                .await
                .map_err(|status| (n_applied, status))?;
            last_revision = last_revision.max(revision);
        }
        Ok(last_revision)
    }

    /// Applies one patch, and returns only once its result is known; otherwise a volume or device could be assigned
    /// twice. The patch has a `resourceVersion` precondition, so retries apply it at most once. With `is_create`, it
    /// is a whole object, and a repeated create conflicts in the same way.
    async fn apply_patch(
        &self,
        resource: &Resource,
        patch: &Value,
        is_create: bool,
    ) -> Result<Revision, Status> {
        let mut may_be_applied = false;
        loop {
            let (target, operation) = match is_create {
                true => (Resource { name: None, ..resource.clone() }, Operation::Create),
                false => (resource.clone(), Operation::Patch(PatchType::Merge)),
            };
            let api_request =
                self.build_request(target, operation, Options::default(), patch.clone());
            let status = match self.api.handle(api_request).await {
                Ok(response) => return Ok(response.revision.unwrap_or_default()),
                Err(status) => status,
            };
            match PatchRecovery::for_status(status.code, may_be_applied) {
                PatchRecovery::Fail => return Err(status),
                PatchRecovery::Retry => may_be_applied = true,
                PatchRecovery::ReadBack => {
                    let object = Resource { subresource: None, ..resource.clone() };
                    let get =
                        self.build_request(object, Operation::Get, Options::default(), Value::Null);
                    if let Ok(response) = self.api.handle(Request { body: None, ..get }).await {
                        return match contains_patch(&response.object.to_json().to_serde(), patch) {
                            true => Ok(response.revision.unwrap_or_default()),
                            false => Err(status),
                        };
                    }
                }
            }
            self.api.env().sleep(PATCH_RETRY_DELAY).await;
        }
    }

    /// Sets `DisruptionTarget` on the victims and deletes them. Returns the deleted pods and the first error. If a
    /// victim cannot be deleted, the preemptor is scheduled again.
    pub(crate) async fn preempt(
        &self,
        request: &PreemptRequest,
        now: &str,
    ) -> (Vec<Key>, Option<Status>) {
        let (mut evicted, mut first_error) = (Vec::new(), None);
        for (key, uid) in &request.displaced {
            let cleared = self.patch_status(key, uid, json!({"nominatedNodeName": null})).await;
            first_error = first_error.or(cleared.err().filter(|it| it.code != 404));
        }
        let message =
            format!("{}: preempting to accommodate a higher priority pod", request.scheduler);
        for (key, uid, generation) in &request.victims {
            let condition = json!({
                "type": "DisruptionTarget",
                "status": "True",
                "observedGeneration": generation,
                "reason": "PreemptionByScheduler",
                "message": message,
                "lastTransitionTime": now,
            });
            let patched = self.patch_status(key, uid, json!({"conditions": [condition]})).await;
            let deleted = match patched {
                Ok(()) => self.delete(key, uid).await,
                Err(status) => Err(status),
            };
            match deleted {
                Ok(()) => evicted.push(key.clone()),
                Err(status) if status.code == 404 => {}
                Err(status) => first_error = first_error.or(Some(status)),
            }
        }
        (evicted, first_error)
    }

    async fn delete(&self, key: &Key, uid: &Uid) -> Result<(), Status> {
        let resource = Resource::new("", "v1", "pods").in_namespace(key.namespace());
        let mut options = Options::default();
        options.preconditions.uid = Some(uid.to_string());
        let api_request =
            self.build_request(resource.named(key.name()), Operation::Delete, options, Value::Null);
        self.api.handle(Request { body: None, ..api_request }).await.map(|_| ())
    }

    /// Applies a strategic merge patch to the pod's status.
    pub(crate) async fn patch_status(
        &self,
        key: &Key,
        uid: &Uid,
        status: Value,
    ) -> Result<(), Status> {
        let patch = json!({"metadata": {"uid": uid.as_str()}, "status": status});
        let operation = Operation::Patch(PatchType::Strategic);
        let api_request = self.build_request(
            pod_subresource(key, "status"),
            operation,
            Options::default(),
            patch,
        );
        self.api.handle(api_request).await.map(|_| ())
    }

    pub(crate) async fn write_event(&self, event: EventWrite) -> EventWriteResult {
        let events = |key: &Key| Resource::new("", "v1", "events").in_namespace(key.namespace());
        let request = match event {
            EventWrite::Create { key, body } => {
                self.build_request(events(&key), Operation::Create, Options::default(), body)
            }
            EventWrite::Increment { key, patch } => {
                let resource = events(&key).named(key.name());
                self.build_request(
                    resource,
                    Operation::Patch(PatchType::Merge),
                    Options::default(),
                    patch,
                )
            }
        };
        match self.api.handle(request).await {
            Ok(_) => EventWriteResult::Written,
            Err(status) if status.code == 404 => EventWriteResult::NotFound,
            Err(status) => {
                tracing::debug!(status = status.message, "failed to write Event");
                report::error("failed to write an Event", &status.message);
                EventWriteResult::Rejected
            }
        }
    }

    pub(crate) fn build_request(
        &self,
        resource: Resource,
        operation: Operation,
        options: Options,
        body: Value,
    ) -> Request {
        let user = User::authenticated(USER, &[]);
        let mut caller = Caller::internal(user, "kube-scheduler", self.trace);
        caller.leader_epoch = self.leader_epoch;
        debug_assert!(text(&body, "/kind") != "Binding" || resource.subresource.is_some());
        let deadline = Deadline::after(self.api.env().monotonic(), REQUEST_TIMEOUT);
        Request {
            caller,
            resource,
            operation,
            options,
            body: Some(Body::Json(body.into())),
            deadline,
        }
    }
}

/// What to do after a patch failed.
#[derive(Debug, PartialEq, Eq)]
enum PatchRecovery {
    Fail,
    Retry,
    /// The object has changed, possibly by an earlier attempt of this patch. Read it to find out.
    ReadBack,
}

impl PatchRecovery {
    /// `may_be_applied` means that an earlier attempt may have been applied.
    fn for_status(code: u16, may_be_applied: bool) -> Self {
        match code {
            504 => Self::Retry,
            409 if may_be_applied => Self::ReadBack,
            429 | 500..=599 if may_be_applied => Self::Retry,
            _ => Self::Fail,
        }
    }
}

/// Whether the object contains all values of the merge patch, except for `resourceVersion`.
fn contains_patch(object: &Value, patch: &Value) -> bool {
    match patch {
        Value::Object(fields) => fields.iter().all(|(name, it)| {
            name == "resourceVersion" || contains_patch(&object[name.as_str()], it)
        }),
        Value::Array(list) => object.as_array().is_some_and(|actual| {
            actual.len() == list.len()
                && actual.iter().zip(list).all(|(actual, it)| contains_patch(actual, it))
        }),
        other => object == other,
    }
}

fn pod_subresource(key: &Key, subresource: &str) -> Resource {
    let mut pod = Resource::new("", "v1", "pods").in_namespace(key.namespace()).named(key.name());
    pod.subresource = Some(subresource.to_owned());
    pod
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_fails_only_when_it_cannot_have_been_applied() {
        for (code, on_first_attempt, after_uncertain_attempt) in [
            (504, PatchRecovery::Retry, PatchRecovery::Retry),
            (503, PatchRecovery::Fail, PatchRecovery::Retry),
            (429, PatchRecovery::Fail, PatchRecovery::Retry),
            (409, PatchRecovery::Fail, PatchRecovery::ReadBack),
            (404, PatchRecovery::Fail, PatchRecovery::Fail),
        ] {
            assert_eq!(
                (PatchRecovery::for_status(code, false), PatchRecovery::for_status(code, true)),
                (on_first_attempt, after_uncertain_attempt),
                "{code}"
            );
        }
    }

    #[test]
    fn detects_applied_patch_in_object() {
        let patch = json!({
            "metadata": {"uid": "u", "resourceVersion": "7"},
            "status": {"allocation": {"devices": {"results": [{"device": "1"}]}}},
        });
        let claim = |uid: &str, device: &str| {
            json!({
                "metadata": {"uid": uid, "resourceVersion": "8", "name": "c"},
                "status": {"allocation": {"devices": {"results": [{"device": device, "pool": "n"}]}}},
            })
        };
        assert!(contains_patch(&claim("u", "1"), &patch));
        assert!(!contains_patch(&claim("u", "2"), &patch));
        assert!(!contains_patch(&claim("another", "1"), &patch));
        assert!(!contains_patch(&json!({"metadata": {"uid": "u"}}), &patch));
    }
}
