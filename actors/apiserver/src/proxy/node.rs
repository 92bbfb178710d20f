//! `nodes/NAME/proxy/…`: proxies to a node's kubelet API.
//!
//! The client is authorized here (`nodes/proxy`, as upstream), and the kubelet then trusts the control plane. An
//! upgrade runs something in a container, so it requires `create` regardless of the method, as `pods/exec` does.

use std::sync::Arc;

use http::header::{HeaderValue, UPGRADE};
use kactor_api::{Caller, Operation, Options, Request as ApiRequest, Resource, Status, User};

use super::stream::duplex;
use super::{ProxyTarget, forward, path_after, run_admission, target_uri, verb};
use crate::api_server::ApiServer;
use crate::http_request::{HttpRequest, method_not_allowed};
use crate::reply::Reply;
use crate::stream_target::{LOOKUP_USER_AGENT, stream_error_status};

/// The number of segments in `/api/v1/nodes/NAME/proxy`.
const PREFIX_SEGMENTS: usize = 5;

pub(super) async fn serve(
    api_server: &Arc<ApiServer>,
    http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    let verb = match verb(&http_request.method) {
        _ if http_request.headers.contains_key(UPGRADE) => "create",
        "" => return Err(method_not_allowed()),
        verb => verb,
    };
    let id = resource.name.clone().unwrap_or_default();
    let target = ProxyTarget::parse(&id)
        .ok_or_else(|| Status::bad_request(format!("invalid node request {id:?}")))?;
    let node_resource = Resource { name: Some(target.name.to_owned()), ..resource };
    api_server.authorize(&http_request, verb, &node_resource).await?;
    let path = path_after(http_request.http.uri(), PREFIX_SEGMENTS).to_owned();
    run_admission(api_server, &http_request, &node_resource, &path).await?;
    check_node(api_server, &http_request, target).await?;
    let uri = target_uri(&path, http_request.http.uri())?;
    let connection = api_server
        .node_streams
        .open_kubelet(target.name.to_owned())
        .await
        .map_err(stream_error_status)?;
    let host = HeaderValue::from_static("kubelet");
    forward(api_server, http_request, (uri, host), Box::new(duplex(connection))).await
}

/// Checks that the node exists and that the port is its kubelet's, the only one that is proxied.
async fn check_node(
    api_server: &ApiServer,
    http_request: &HttpRequest,
    ProxyTarget { name: node, port, .. }: ProxyTarget<'_>,
) -> Result<(), Status> {
    let request = ApiRequest {
        caller: Caller::internal(User::api_server(), LOOKUP_USER_AGENT, http_request.caller.trace),
        resource: Resource::new("", "v1", "nodes").named(node),
        operation: Operation::Get,
        options: Options::default(),
        body: None,
        deadline: http_request.deadline,
    };
    let node_object = api_server.api.handle(request).await?.object.to_json();
    let kubelet_port = node_object.pointer("/status/daemonEndpoints/kubeletEndpoint/Port");
    let kubelet_port = kubelet_port.and_then(kactor_json::Value::as_u64).map(|it| it.to_string());
    if port.is_empty() || kubelet_port.as_deref() == Some(port) {
        return Ok(());
    }
    let kubelet_port = kubelet_port.unwrap_or_else(|| "not known yet".to_owned());
    Err(Status::bad_request(format!(
        "port {port} of node {node} is not proxied; only the kubelet port is ({kubelet_port})"
    )))
}
