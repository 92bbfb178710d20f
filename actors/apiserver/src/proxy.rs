//! `nodes/NAME/proxy`, `pods/NAME/proxy` and `services/NAME/proxy`: forwards any HTTP request to the target in the
//! path.
//!
//! kube-apiserver dials the target's address. Here the request travels as HTTP/1.1 over a stream of the node's session
//! (its existing connection to the control plane) instead. This reaches nodes on other networks, needs no second
//! trusted connection, and supports upgrades. As upstream, the client is authorized for the name as it appears in the
//! URL (`https:web:443`). `rewrite` adjusts the links in responses. A node that is not a kactor host has no session,
//! so `node_router` dials its kubelet or pod.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http::header::{CONNECTION, HOST, HeaderName, HeaderValue, UPGRADE};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Either, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kactor_api::{Resource, Status, StatusReason};
use kactor_json::json;
use kactor_objects::status::GroupResource;
use kactor_protocol::ErrorChain;
use kactor_runtime::http::connect_http1;
use kactor_streams::DialRequest;

use crate::api_server::ApiServer;
use crate::egress::dial::dial;
use crate::http_request::HttpRequest;
use crate::reply::{Reply, ReplyBody};
use crate::stream_target::RequestContext;

pub(crate) mod aggregated;
mod node;
mod rewrite;
pub(crate) mod stream;
mod workload;

use aggregated::Duplex;
use stream::duplex;
use workload::ServiceEndpoints;

pub(crate) async fn serve(
    api_server: &Arc<ApiServer>,
    http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    match resource.resource.as_str() {
        "nodes" => node::serve(api_server, http_request, resource).await,
        _ => workload::serve(api_server, http_request, resource).await,
    }
}

/// Opens a stream to one of the Service's ready endpoints for the API itself, without authorization.
pub(crate) async fn open_service(
    api_server: &ApiServer,
    context: RequestContext,
    service: (&str, &str, u16),
) -> Result<Box<dyn Duplex>, Status> {
    Ok(open_endpoint(api_server, context, service, None).await?.0)
}

/// Returns the addresses that [`open_endpoint`] chooses from.
pub(crate) async fn service_addresses(
    api_server: &ApiServer,
    context: RequestContext,
    service: (&str, &str, u16),
) -> Result<Vec<SocketAddr>, Status> {
    Ok(look_up_service(api_server, context, service).await?.addresses())
}

async fn look_up_service<'a>(
    api_server: &ApiServer,
    context: RequestContext,
    (namespace, name, port): (&'a str, &str, u16),
) -> Result<ServiceEndpoints<'a>, Status> {
    let port = port.to_string();
    let target = ProxyTarget { scheme: "https", name, port: &port };
    let endpoints = ServiceEndpoints::look_up(api_server, context, namespace, target).await;
    endpoints.map_err(|status| match status.code {
        404 => Status::not_found(GroupResource { group: "", resource: "service" }, name),
        _ => status,
    })
}

/// Like [`open_service`], but uses `preferred` if that endpoint is ready, and also returns the endpoint's address.
pub(crate) async fn open_endpoint(
    api_server: &ApiServer,
    context: RequestContext,
    service: (&str, &str, u16),
    preferred: Option<SocketAddr>,
) -> Result<(Box<dyn Duplex>, SocketAddr), Status> {
    let mut endpoints = look_up_service(api_server, context, service).await?;
    endpoints.preferred = preferred;
    if let Some((pod, address)) = endpoints.pick_pod(api_server, context).await? {
        // `may_fall_back` allows port forwarding if the node does not support dialing a pod.
        let request = DialRequest { target: pod.target()?, address, may_fall_back: true };
        let opened = api_server.node_streams.open_dial(request).await;
        let opened = opened.map_err(|it| workload::dial_failed(it, address))?;
        let stream: Box<dyn Duplex> = Box::new(duplex(opened));
        return Ok((stream, address));
    }
    let address = endpoints
        .pick_external_address(api_server)
        .ok_or_else(|| workload::no_endpoints(service.1))?;
    let dialed = dial(&address.ip().to_string(), address.port()).await;
    let stream: Box<dyn Duplex> = Box::new(dialed.map_err(unreachable)?);
    Ok((stream, address))
}

/// Runs admission for a proxied request. Webhooks receive its path and may reject it.
async fn run_admission(
    api_server: &ApiServer,
    http_request: &HttpRequest,
    resource: &Resource,
    path: &str,
) -> Result<(), Status> {
    let options = json!({ "path": path });
    api_server
        .api
        .admit_connect(&http_request.caller, resource, options, http_request.deadline)
        .await
}

/// The verb that a proxied request is authorized for. Other methods have none, so only a wildcard permission allows
/// them.
fn verb(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" | "HEAD" => "get",
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "",
    }
}

/// The target of a proxy request: `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProxyTarget<'a> {
    scheme: &'a str,
    name: &'a str,
    port: &'a str,
}

impl<'a> ProxyTarget<'a> {
    fn parse(id: &'a str) -> Option<Self> {
        let parts: Vec<&str> = id.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme @ ("http" | "https"), name, port] => (*scheme, *name, *port),
            _ => return None,
        };
        (!name.is_empty()).then_some(Self { scheme, name, port })
    }
}

/// Returns the raw path after the first `n_segments` segments; empty if there is none.
fn path_after(uri: &Uri, n_segments: usize) -> &str {
    let mut rest = uri.path();
    for _ in 0..n_segments {
        let trimmed = rest.trim_start_matches('/');
        rest = &trimmed[trimmed.find('/').unwrap_or(trimmed.len())..];
    }
    rest
}

/// Builds a URI from `path` and the query of `uri`.
fn target_uri(path: &str, uri: &Uri) -> Result<Uri, Status> {
    let path = if path.is_empty() { "/" } else { path };
    let parsed = match uri.query() {
        Some(query) => format!("{path}?{query}").parse(),
        None => path.parse(),
    };
    parsed.map_err(|_| Status::bad_request("the proxied path is invalid"))
}

/// Removes credentials and hop-by-hop headers.
fn strip_headers(headers: &mut HeaderMap, is_upgrade: bool) {
    let is_stripped = |name: &HeaderName| {
        let name = name.as_str();
        name.starts_with("impersonate-")
            || matches!(name, "authorization" | "host" | "te" | "keep-alive" | "proxy-connection")
            || (!is_upgrade && matches!(name, "connection" | "upgrade"))
    };
    let removed: Vec<HeaderName> = headers.keys().filter(|it| is_stripped(it)).cloned().collect();
    for name in removed {
        headers.remove(name);
    }
}

fn unreachable(error: impl std::fmt::Display) -> Status {
    Status::new(StatusReason::ServiceUnavailable, format!("error trying to reach service: {error}"))
}

/// Sends the request for `uri` over the connection with the given `Host`, and streams the response back.
pub(crate) async fn forward(
    api_server: &ApiServer,
    http_request: HttpRequest,
    (uri, host): (Uri, HeaderValue),
    connection: Box<dyn Duplex>,
) -> Result<Reply, Status> {
    let executor = http_request.connection.executor;
    let log_error = |error: hyper::Error| {
        tracing::debug!(error = %ErrorChain(&error), "proxied connection closed with an error");
    };
    let mut sender = connect_http1(&api_server.env, executor, connection, log_error)
        .await
        .map_err(unreachable)?;
    let is_upgrade = http_request.headers.contains_key(UPGRADE);
    let body =
        http_request.body.take().map_or_else(|| Either::Right(Empty::<Bytes>::new()), Either::Left);
    let (mut client, request_guards) =
        (http_request.http, (http_request.audit, http_request.reservation));
    let mut request = Request::new(body);
    *request.method_mut() = http_request.method;
    *request.uri_mut() = uri;
    *request.headers_mut() = http_request.headers;
    strip_headers(request.headers_mut(), is_upgrade);
    request.headers_mut().insert(HOST, host);
    let mut response =
        sender.send_request(request).await.map_err(|it| unreachable(ErrorChain(&it)))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (client_io, backend_io) =
            (hyper::upgrade::on(&mut client), hyper::upgrade::on(&mut response));
        api_server.env.spawn(executor, async move {
            let (Ok(client_io), Ok(backend_io)) = (client_io.await, backend_io.await) else {
                return;
            };
            let (mut client_io, mut backend_io) =
                (TokioIo::new(client_io), TokioIo::new(backend_io));
            // The tunnel ends when either side closes; there is no one to report an error to.
            let _ = tokio::io::copy_bidirectional(&mut client_io, &mut backend_io).await;
            drop(request_guards); // This records the end of the request in the audit log.
        });
        let (parts, _) = response.into_parts();
        return Ok(Response::from_parts(parts, ReplyBody::empty()));
    }
    Ok(stream_response(response))
}

pub(crate) fn stream_response(response: Response<Incoming>) -> Reply {
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(CONNECTION);
    let bytes = body.into_data_stream().map(|it| it.map_err(io::Error::other));
    Response::from_parts(parts, ReplyBody::try_stream(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_target_with_optional_scheme_and_port() {
        let parse = |id| ProxyTarget::parse(id).map(|it| (it.scheme, it.name, it.port));
        assert_eq!(parse("n1"), Some(("", "n1", "")));
        assert_eq!(parse("n1:10250"), Some(("", "n1", "10250")));
        assert_eq!(parse("https:n1:"), Some(("https", "n1", "")));
        for bad in ["", ":1", "ftp:n1:1", "a:b:c:d"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn forwards_path_after_proxy_verbatim() {
        let pod = "/api/v1/namespaces/a/pods/b/proxy";
        for (url, n_segments, expected) in [
            ("/api/v1/nodes/n1/proxy".to_owned(), 5, "/"),
            ("/api/v1/nodes/n1/proxy/".to_owned(), 5, "/"),
            ("/api/v1/nodes/n1/proxy/stats/summary".to_owned(), 5, "/stats/summary"),
            ("/api/v1/nodes/https:n1:/proxy/pods/?x=%20a".to_owned(), 5, "/pods/?x=%20a"),
            (format!("{pod}/exec/a%2Fb/proxy"), 7, "/exec/a%2Fb/proxy"),
            (format!("{pod}?q"), 7, "/?q"),
        ] {
            let uri: Uri = url.parse().unwrap();
            let forwarded = target_uri(path_after(&uri, n_segments), &uri).unwrap();
            assert_eq!(forwarded.to_string(), expected, "{url}");
        }
    }

    #[test]
    fn strips_credentials_and_hop_by_hop_headers() {
        let mut headers = HeaderMap::new();
        for name in ["authorization", "impersonate-user", "connection", "upgrade", "accept"] {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static("x"));
        }
        let mut upgrading = headers.clone();
        strip_headers(&mut headers, false);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
        strip_headers(&mut upgrading, true);
        assert_eq!(upgrading.len(), 3);
    }
}
