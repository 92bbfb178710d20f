//! The controller's API requests. They use its own service account, which may read the routing objects and write their
//! status.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::{
    Api, Body, Caller, Operation, Options, PatchType, Request, Resource, Response, Status, User,
};
use kactor_cache::events::EventWrite;
use kactor_cache::events::writer::{EventWriteFn, EventWriteResult};
use kactor_cache::reflector::SharedCache;
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, TraceId};
use kactor_runtime::env::BoxFuture;
use kactor_runtime::report;

/// The name of the actor and of its service account in kube-system, and the reporting component of Events.
pub(crate) const NAME: &str = "ingress-controller";
/// The namespace of the objects that the controller creates.
pub(crate) const NAMESPACE: &str = "kube-system";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A write to an object in `kube-system`.
#[derive(Debug, PartialEq)]
pub(crate) struct ObjectWrite {
    /// The group and the resource.
    pub resource: (&'static str, &'static str),
    pub operation: Operation,
    pub name: String,
    pub body: Option<Value>,
}

/// Returns the API resource for a store key, at the given version.
pub(crate) fn resource(key: &Key, version: &str) -> Resource {
    let resource = Resource::new(key.group(), version, key.resource()).named(key.name());
    match key.namespace() {
        "" => resource,
        namespace => resource.in_namespace(namespace),
    }
}

/// Reads from this host's local state, which may be slightly stale, so that routes keep updating without a quorum.
pub(crate) async fn read(
    api: &Api,
    operation: Operation,
    target: Resource,
) -> Result<Value, Status> {
    let options = Options { resource_version: Some("0".to_owned()), ..Options::default() };
    call_api(api, TraceId::NONE, operation, target, options, None)
        .await
        .map(|it| it.object.to_json())
}

/// Lists all objects of one of the resources that the controller watches.
pub(crate) async fn list(
    api: &Api,
    cache: &SharedCache,
    (group, resource): (&str, &str),
) -> Result<Vec<Value>, Status> {
    let version = {
        let cache = cache.snapshot();
        let first = cache.of_resource(group, resource).next();
        first.map(|it| cache.version_of(&it.key))
    };
    // If there are no objects, the kind may not be installed at all.
    let Some(version) = version else { return Ok(Vec::new()) };
    let collection = Resource::new(group, &version, resource);
    let list = read(api, Operation::List, collection).await?;
    Ok(json::list(&list, "/items").to_vec())
}

/// Returns a merge patch for the status, with the object's UID and `resourceVersion` as preconditions.
pub(crate) fn status_patch(object: &Value, status: Value) -> Value {
    let current = &object["metadata"];
    let metadata = json!({"uid": current["uid"], "resourceVersion": current["resourceVersion"]});
    json!({"metadata": metadata, "status": status})
}

pub(crate) async fn patch_status(
    api: &Api,
    trace: TraceId,
    target: Resource,
    patch: Value,
) -> Result<(), Status> {
    let operation = Operation::Patch(PatchType::Merge);
    call_api(api, trace, operation, target.subresource("status"), Options::default(), Some(patch))
        .await
        .map(drop)
}

/// Returns the function that writes Events to the API.
pub(crate) fn event_sink(api: &Api) -> EventWriteFn {
    let api = api.clone();
    Arc::new(move |_: Arc<str>, event: EventWrite| -> BoxFuture<EventWriteResult> {
        let api = api.clone();
        Box::pin(async move {
            let (operation, target, body) = match event {
                EventWrite::Create { key, body } => {
                    let target = Resource { name: None, ..resource(&key, "v1") };
                    (Operation::Create, target, body)
                }
                EventWrite::Increment { key, patch } => {
                    (Operation::Patch(PatchType::Merge), resource(&key, "v1"), patch)
                }
            };
            match call_api(
                &api,
                TraceId::NONE,
                operation,
                target,
                Options::default(),
                Some(body.into()),
            )
            .await
            {
                Ok(_) => EventWriteResult::Written,
                Err(status) if status.code == 404 => EventWriteResult::NotFound,
                Err(status) => {
                    report::error("failed to write an Event", status);
                    EventWriteResult::Rejected
                }
            }
        })
    })
}

async fn call_api(
    api: &Api,
    trace: TraceId,
    operation: Operation,
    resource: Resource,
    options: Options,
    body: Option<Value>,
) -> Result<Response, Status> {
    api.handle(Request {
        caller: Caller::internal(User::controller(NAME), NAME, trace),
        resource,
        operation,
        options,
        body: body.map(Body::Json),
        deadline: Deadline::after(api.env().monotonic(), REQUEST_TIMEOUT),
    })
    .await
}
