//! Sends API requests for a control host's background tasks, through the normal write pipeline.

use std::time::Duration;

use kactor_json::Value;
use kactor_objects::meta;
use kactor_protocol::{Deadline, LeaderEpoch, TraceId};

use crate::request::GROUP_MASTERS;
use crate::{
    Api, ApplyConflicts, Body, Caller, DeletionPropagation, FieldValidation, Operation, Options,
    PatchType, Preconditions, Request, Resource, Status, StatusReason, User,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Leaves time for several webhooks to time out.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

pub struct InternalClient {
    pub api: Api,
    /// The field manager. The user is `system:NAME`, in `system:masters`.
    pub name: &'static str,
    /// Set by a task of the leader. Its writes are rejected once a newer epoch has started.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl InternalClient {
    /// A linearizable read. Returns `None` if the object does not exist.
    pub async fn get(&self, resource: Resource) -> Result<Option<Value>, Status> {
        ignore_not_found(self.send(resource, Operation::Get, Options::default(), None).await)
    }

    pub async fn list(&self, resource: Resource, label_selector: String) -> Result<Value, Status> {
        let options = Options { label_selector: Some(label_selector), ..Options::default() };
        self.send(resource, Operation::List, options, None).await
    }

    pub async fn create(&self, resource: Resource, object: Value) -> Result<(), Status> {
        self.send(resource, Operation::Create, Options::default(), Some(object)).await.map(drop)
    }

    pub async fn merge_patch(&self, resource: Resource, patch: Value) -> Result<(), Status> {
        let operation = Operation::Patch(PatchType::Merge);
        self.send(resource, operation, Options::default(), Some(patch)).await.map(drop)
    }

    /// Patches as bootstrap does, for a write that the host waits for before it starts any pod. A stored webhook that
    /// cannot be called does not block it, because the webhook's own pods would never start.
    pub async fn merge_patch_at_startup(
        &self,
        resource: Resource,
        patch: Value,
    ) -> Result<(), Status> {
        let request = Request {
            caller: Caller::internal(User::api_server(), "kactor-api", TraceId::NONE),
            resource,
            operation: Operation::Patch(PatchType::Merge),
            options: Options::default(),
            body: Some(Body::Json(patch)),
            deadline: Deadline::after(self.api.env().monotonic(), STARTUP_TIMEOUT),
        };
        self.api.handle(request).await.map(drop)
    }

    /// Like `kubectl apply --server-side --force-conflicts`.
    pub async fn apply(&self, resource: Resource, object: Value) -> Result<(), Status> {
        let options = Options {
            conflicts: ApplyConflicts::Force,
            field_validation: FieldValidation::Strict,
            ..Options::default()
        };
        self.send(resource, Operation::Patch(PatchType::Apply), options, Some(object))
            .await
            .map(drop)
    }

    /// Deletes the object with this UID. Its dependents are deleted in the background.
    pub async fn delete(&self, resource: Resource, uid: &str) -> Result<(), Status> {
        let options = Options {
            propagation: Some(DeletionPropagation::Background),
            preconditions: Preconditions { uid: Some(uid.to_owned()), resource_version: None },
            ..Options::default()
        };
        ignore_not_found(self.send(resource, Operation::Delete, options, None).await).map(drop)
    }

    /// Deletes the pod with this UID without waiting for its node.
    pub async fn force_delete(&self, resource: Resource, uid: &str) -> Result<(), Status> {
        let options = Options {
            grace_period_seconds: Some(0),
            preconditions: Preconditions { uid: Some(uid.to_owned()), resource_version: None },
            ..Options::default()
        };
        ignore_not_found(self.send(resource, Operation::Delete, options, None).await).map(drop)
    }

    /// Fails with a conflict if the stored object is no longer this version.
    pub async fn delete_unchanged(&self, resource: Resource, object: &Value) -> Result<(), Status> {
        let preconditions = Preconditions {
            uid: Some(meta::uid(object).to_owned()),
            resource_version: meta::resource_version(object).map(|it| it.to_string()),
        };
        let options = Options { preconditions, ..Options::default() };
        ignore_not_found(self.send(resource, Operation::Delete, options, None).await).map(drop)
    }

    async fn send(
        &self,
        resource: Resource,
        operation: Operation,
        options: Options,
        body: Option<Value>,
    ) -> Result<Value, Status> {
        let user = User::authenticated(format!("system:{}", self.name), &[GROUP_MASTERS]);
        let mut caller = Caller::internal(user, self.name, TraceId::NONE);
        caller.field_manager = Some(self.name.to_owned());
        caller.leader_epoch = self.leader_epoch;
        let deadline = Deadline::after(self.api.env().monotonic(), REQUEST_TIMEOUT);
        let body = body.map(Body::Json);
        let request = Request { caller, resource, operation, options, body, deadline };
        Ok(self.api.handle(request).await?.object.to_json())
    }
}

fn ignore_not_found(result: Result<Value, Status>) -> Result<Option<Value>, Status> {
    match result {
        Err(status) if status.reason == StatusReason::NotFound => Ok(None),
        other => other.map(Some),
    }
}
