//! Converts a node's `CallApi` message to an API request authenticated as that node.

use kactor_api::request::{Body, Options};
use kactor_api::{
    Api, Caller, Operation, PatchType, Preconditions, Request, Resource, Response, Status, User,
};
use kactor_protocol::TraceId;
use kactor_protocol::node::{ApiReply, ApiTarget, ApiVerb, CallApi};
use kactor_protocol::store::Key;
use kactor_protocol::time::Deadline;

use crate::write_limiter::WriteLimiter;

/// Returns a node's API identity: `system:node:NAME` in `system:nodes`, with the kubelet's field manager.
pub fn node_caller(node: &str, trace: TraceId) -> Caller {
    Caller::internal(User::node(node), "kubelet", trace)
}

fn to_resource(target: &ApiTarget) -> Resource {
    Resource {
        group: target.group.clone(),
        version: target.version.clone(),
        resource: target.resource.clone(),
        subresource: target.subresource.clone(),
        namespace: target.namespace.clone(),
        name: target.name.clone(),
    }
}

/// Builds the API request for a message. Options that a node does not need are ignored.
pub fn to_api_request(node: &str, call: CallApi, trace: TraceId, deadline: Deadline) -> Request {
    let operation = match call.verb {
        ApiVerb::Get => Operation::Get,
        ApiVerb::List => Operation::List,
        ApiVerb::Create => Operation::Create,
        ApiVerb::Update => Operation::Update,
        ApiVerb::MergePatch => Operation::Patch(PatchType::Merge),
        ApiVerb::StrategicPatch => Operation::Patch(PatchType::Strategic),
        ApiVerb::Delete => Operation::Delete,
    };
    let mut caller = node_caller(node, trace);
    let mut options = Options::default();
    for (name, value) in call.options {
        match name.as_str() {
            "fieldManager" => caller.field_manager = Some(value),
            "labelSelector" => options.label_selector = Some(value),
            "fieldSelector" => options.field_selector = Some(value),
            "resourceVersion" => options.resource_version = Some(value),
            "preconditionUid" => {
                options.preconditions =
                    Preconditions { uid: Some(value), ..Preconditions::default() }
            }
            _ => {}
        }
    }
    let body = (!call.body.is_empty()).then(|| Body::encoded_json(call.body));
    Request { caller, resource: to_resource(&call.target), operation, options, body, deadline }
}

/// Executes a node's request. It is boxed because each nested future of a queued write would reserve space for it.
///
/// A node polls for a VolumeAttachment before it exists and keeps waiting on 404. The Node authorizer forbids reading
/// an attachment that does not belong to the node yet, so that 403 is returned as 404, which reveals nothing more.
pub(crate) async fn handle(
    api: &Api,
    request: Box<Request>,
    limiter: Option<WriteLimiter>,
) -> ApiReply {
    if let Some(key) = lease_of_peer(&request) {
        return last_renewal(api, &key);
    }
    let awaits_attachment =
        request.operation == Operation::Get && request.resource.resource == "volumeattachments";
    let result = match limiter {
        None => api.handle(*request).await,
        Some(limiter) => {
            let deadline = request.deadline;
            // `Api::handle` allocates a large future, so it is not called while the write is queued.
            let write = async { api.handle(*request).await };
            limiter.run(&*api.env().clock, deadline, write).await.unwrap_or_else(|| {
                Err(Status::too_many_requests(
                    "too many writes from nodes are queued; try again later",
                    1,
                ))
            })
        }
    };
    to_api_reply(match result {
        Err(status) if awaits_attachment && status.code == 403 => Err(Status::path_not_found()),
        result => result,
    })
}

/// Returns the key if the request reads the Lease of another node, which the Node authorizer would refuse.
fn lease_of_peer(request: &Request) -> Option<Key> {
    let Resource { group, resource, namespace, name, .. } = &request.resource;
    let (namespace, name) = (namespace.as_deref()?, name.as_deref()?);
    let is_peers = request.operation == Operation::Get
        && [group.as_str(), resource, namespace]
            == ["coordination.k8s.io", "leases", "kube-node-lease"]
        && request.caller.user.node_name() != Some(name);
    is_peers.then(|| Key::new(group, resource, namespace, name).ok())?
}

/// Reveals only when the Lease was renewed. A host that gets no answer to its probes learns whether the peer runs.
fn last_renewal(api: &Api, key: &Key) -> ApiReply {
    match api.store().get(key).and_then(|it| kactor_json::parse(&it.value.body).ok()) {
        Some(lease) => {
            let body =
                kactor_json::json!({"spec": {"renewTime": lease["spec"]["renewTime"].clone()}});
            ApiReply { code: 200, body: body.to_string().into() }
        }
        None => to_api_reply(Err(Status::path_not_found())),
    }
}

/// Converts an API result to the reply for the node.
pub fn to_api_reply(result: Result<Response, Status>) -> ApiReply {
    match result {
        Ok(response) => ApiReply { code: response.code, body: response.object.to_bytes() },
        Err(status) => {
            let json = status.to_json();
            let code = json["code"].as_u64().and_then(|it| u16::try_from(it).ok()).unwrap_or(500);
            ApiReply { code, body: json.to_string().into() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_always_runs_as_the_node() {
        let target = ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "pods".to_owned(),
            subresource: Some("status".to_owned()),
            namespace: Some("default".to_owned()),
            name: Some("web".to_owned()),
        };
        let options = vec![
            ("fieldManager".to_owned(), "m".to_owned()),
            ("impersonate".to_owned(), "root".to_owned()),
        ];
        let call = CallApi { verb: ApiVerb::StrategicPatch, target, options, body: "{}".into() };
        let it = to_api_request("n1", call, TraceId(7), Deadline(5));
        assert_eq!(it.caller.user.name, "system:node:n1");
        assert_eq!(it.caller.field_manager_name(), "m");
        assert!(it.caller.impersonator.is_none());
        assert_eq!(it.operation, Operation::Patch(PatchType::Strategic));
        assert_eq!(it.resource.subresource.as_deref(), Some("status"));
    }

    #[test]
    fn error_reply_keeps_code_and_message() {
        let it = to_api_reply(Err(Status::bad_request("no")));
        assert_eq!(it.code, 400);
        assert!(String::from_utf8_lossy(&it.body).contains("\"message\":\"no\""));
    }
}
