//! Sends a request to a node's kubelet API. A kactor host is reached over the links between hosts.

use std::error::Error;

use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, HOST, HeaderValue};
use http_body_util::{BodyExt, Full, Limited};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::connect_http1;
use kactor_streams::NodeStreams;

use crate::proxy::stream::duplex;

const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Posts a binary body, and returns the status code and body of the response. It has no timeout.
pub async fn post_to_kubelet(
    env: &Env,
    nodes: &dyn NodeStreams,
    node: &str,
    path: &str,
    body: Bytes,
) -> Result<(u16, Bytes), Box<dyn Error + Send + Sync>> {
    let head = Request::post(path).header(CONTENT_TYPE, "application/octet-stream");
    call_kubelet(env, nodes, node, head, body).await
}

pub(crate) async fn call_kubelet(
    env: &Env,
    nodes: &dyn NodeStreams,
    node: &str,
    head: http::request::Builder,
    body: Bytes,
) -> Result<(u16, Bytes), Box<dyn Error + Send + Sync>> {
    let connection = nodes.open_kubelet(node.to_owned()).await?;
    let mut sender = connect_http1(env, Executor::Control, duplex(connection), drop).await?;
    let mut request = head.body(Full::new(body))?;
    request.headers_mut().entry(HOST).or_insert(HeaderValue::from_static("kubelet"));
    let response = sender.send_request(request).await?;
    let code = response.status().as_u16();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?;
    Ok((code, body.to_bytes()))
}
