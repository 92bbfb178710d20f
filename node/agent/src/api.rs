//! Requests to the API server as this node.

use kactor_interfaces::{ControlPlaneClient, NoResponseError};
use kactor_json::Value;
use kactor_pod::spec::Pod;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};

/// Why a request to the API server failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiCallError {
    #[error(transparent)]
    NoResponse(#[from] NoResponseError),
    /// The message of the API server's `Status`.
    #[error("{0}")]
    Rejected(String),
    #[error("the node is not registered")]
    NodeNotRegistered,
}

impl ApiCallError {
    pub fn rejected(code: u16, body: &[u8]) -> Self {
        let status = kactor_json::parse(body).unwrap_or_default();
        Self::Rejected(match status["message"].as_str() {
            Some(message) => message.to_owned(),
            None => format!("the API server returned HTTP {code}"),
        })
    }
}

pub(crate) fn core_target(resource: &str, namespace: &str, name: &str) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
    }
}

/// Gets a core object in the pod's namespace. Returns `None` if it does not exist; errors carry the API server's
/// message.
pub(crate) async fn get_namespaced(
    api: &dyn ControlPlaneClient,
    pod: &Pod,
    resource: &str,
    name: &str,
) -> Result<Option<Value>, ApiCallError> {
    get_object(api, core_target(resource, &pod.metadata.namespace, name)).await
}

/// Like `get_namespaced`, for any object.
pub(crate) async fn get_object(
    api: &dyn ControlPlaneClient,
    target: ApiTarget,
) -> Result<Option<Value>, ApiCallError> {
    let call = CallApi { verb: ApiVerb::Get, target, options: vec![], body: bytes::Bytes::new() };
    let reply = api.call(call).await?;
    match reply.code {
        200 => Ok(kactor_json::parse(&reply.body).ok()),
        404 => Ok(None),
        code => Err(ApiCallError::rejected(code, &reply.body)),
    }
}

/// Sends a request and returns the object or list in its response. Any status but success is an error.
pub(crate) async fn call_for_object(
    api: &dyn ControlPlaneClient,
    call: CallApi,
) -> Result<Value, ApiCallError> {
    let reply = api.call(call).await?;
    match kactor_json::parse(&reply.body) {
        Ok(object) if reply.code < 300 => Ok(object),
        _ => Err(ApiCallError::rejected(reply.code, &reply.body)),
    }
}
