//! API aggregation: proxies `/apis/GROUP/VERSION/…` to the Service that an APIService names.
//!
//! The client is authenticated and authorized here. The aggregated server receives its identity in headers, which it
//! trusts because the connection presents the front proxy certificate. So a client must never gain control of such a
//! connection or set such a header. Reference: Kubernetes kube-aggregator, pkg/apiserver/handler_proxy.go.

use std::sync::Arc;

use http::HeaderMap;
use http::header::{CONNECTION, HeaderName, HeaderValue, LOCATION, UPGRADE};
use kactor_api::egress::ExtensionServer;
use kactor_api::{AggregatedApi, Attributes, Resource, Status, User};
use kactor_protocol::ErrorChain;
use kactor_protocol::work::RequestStage;
use kactor_runtime::work::enter_stage;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{forward, open_service, target_uri, unreachable};
use crate::api_server::ApiServer;
use crate::classify::is_watch;
use crate::http_request::HttpRequest;
use crate::query::{PlusDecoding, decode};
use crate::reply::{self, Reply};
use crate::stream_target::RequestContext;
use crate::tls_outgoing;

/// The prefix of the headers that only the front proxy may send.
const IDENTITY_HEADER_PREFIX: &str = "x-remote-";
static USER_HEADER: HeaderName = HeaderName::from_static("x-remote-user");
static UID_HEADER: HeaderName = HeaderName::from_static("x-remote-uid");
static GROUP_HEADER: HeaderName = HeaderName::from_static("x-remote-group");
const EXTRA_HEADER_PREFIX: &str = "x-remote-extra-";
/// Subresources that are long-running on any server (k8s.io/apiserver).
const LONG_RUNNING: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

/// Authorizes a request for a resource of the aggregated server and forwards it.
pub(crate) async fn serve(
    api_server: &Arc<ApiServer>,
    http_request: HttpRequest,
    aggregated_api: &AggregatedApi,
    (resource, has_watch_path_prefix): (Resource, bool),
) -> Result<Reply, Status> {
    if !is_unambiguous(&http_request.path) {
        return Err(Status::path_not_found());
    }
    let is_watch =
        is_watch(&http_request.method, &resource, has_watch_path_prefix, &http_request.query);
    let verb = match (super::verb(&http_request.method), resource.name.is_none()) {
        ("get", _) if is_watch => "watch",
        ("get", true) => "list",
        ("delete", true) => "deletecollection",
        (verb, _) => verb,
    };
    let attributes = Attributes::new(&http_request.caller.user, verb, &resource);
    let selector = http_request.query.get("fieldSelector");
    let labels = http_request.query.get("labelSelector");
    let attributes = match verb {
        "list" | "watch" => attributes.with_selected_name(selector).with_label_selector(labels),
        "deletecollection" => attributes.with_field_selector(selector).with_label_selector(labels),
        _ => attributes,
    };
    api_server.api.check_access(&http_request.caller, attributes, http_request.deadline).await?;
    let subresource = resource.subresource.as_deref().unwrap_or_default();
    if is_watch || LONG_RUNNING.contains(&subresource) {
        return send(api_server, http_request, aggregated_api).await;
    }
    forward_with_deadline(api_server, http_request, aggregated_api).await
}

/// Forwards an authorized request that is not long-running. The response is aborted if it does not complete by the
/// deadline.
pub(crate) async fn forward_with_deadline(
    api_server: &Arc<ApiServer>,
    http_request: HttpRequest,
    aggregated_api: &AggregatedApi,
) -> Result<Reply, Status> {
    let deadline = http_request.deadline;
    let response =
        api_server.with_deadline(deadline, send(api_server, http_request, aggregated_api)).await?;
    let timeout = api_server.env.clock.sleep_until(deadline.at());
    Ok(response.map(|it| it.with_timeout(timeout)))
}

async fn send(
    api_server: &Arc<ApiServer>,
    mut http_request: HttpRequest,
    aggregated_api: &AggregatedApi,
) -> Result<Reply, Status> {
    if !aggregated_api.is_available {
        return Err(Status::service_unavailable("service unavailable"));
    }
    set_identity_headers(&mut http_request.headers, &http_request.caller.user)?;
    filter_upgrade_headers(&mut http_request.headers);
    let uri = target_uri(http_request.http.uri().path(), http_request.http.uri())?;
    let server = &aggregated_api.server;
    let host = HeaderValue::from_str(&server.host())
        .map_err(|_| Status::internal("the Service's name is not a valid host name"))?;
    let _stage = enter_stage(RequestStage::AggregatedApi, &server.host());
    let connecting = connect(api_server, (&http_request).into(), server);
    let connection = api_server.with_deadline(http_request.deadline, connecting).await?;
    let response = forward(api_server, http_request, (uri, host), connection).await?;
    if response.status().is_redirection() && response.headers().contains_key(LOCATION) {
        let message = "the backend attempted to redirect this request, which is not permitted";
        return Ok(reply::text(502, message));
    }
    Ok(response)
}

/// A bidirectional byte stream.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// Opens a front proxy connection, on which the server trusts the identity headers.
pub(crate) async fn connect(
    api_server: &ApiServer,
    context: RequestContext,
    server: &ExtensionServer,
) -> Result<Box<dyn Duplex>, Status> {
    let service = (server.namespace.as_str(), server.name.as_str(), server.port);
    let stream = open_service(api_server, context, service).await?;
    let identity =
        api_server.front_proxy().map(|it| it.identity(api_server.env.wall())).transpose();
    let identity = identity.map_err(|it| Status::internal(&ErrorChain(&it).to_string()))?;
    let ca_bundle = (!server.skip_tls_verify).then_some(server.ca_bundle.as_slice());
    let host = server.host();
    let tls = tls_outgoing::connect_as(stream, &host, ca_bundle, identity.as_ref());
    Ok(Box::new(tls.await.map_err(unreachable)?))
}

/// Sets the identity headers, replacing any that the client sent.
pub(crate) fn set_identity_headers(headers: &mut HeaderMap, user: &User) -> Result<(), Status> {
    let identity_headers =
        headers.keys().filter(|it| it.as_str().starts_with(IDENTITY_HEADER_PREFIX));
    for name in identity_headers.cloned().collect::<Vec<HeaderName>>() {
        headers.remove(name);
    }
    // Fail if a name is not a valid header value, rather than sending an anonymous request.
    let invalid_header = |_| {
        Status::internal(
            "the user's identity cannot be sent to the aggregated API server in a header",
        )
    };
    let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).map_err(invalid_header);
    headers.insert(&USER_HEADER, value(&user.name)?);
    if !user.uid.is_empty() {
        headers.insert(&UID_HEADER, value(&user.uid)?);
    }
    for group in &user.groups {
        headers.append(&GROUP_HEADER, value(group)?);
    }
    for (key, texts) in &user.extra {
        let name = HeaderName::from_bytes(
            format!("{EXTRA_HEADER_PREFIX}{}", escape_header_name(key)).as_bytes(),
        );
        let name = name.map_err(|_| {
            Status::internal("a key in the user's extra info is too long for a header name")
        })?;
        for text in texts {
            headers.append(&name, value(text)?);
        }
    }
    Ok(())
}

/// Percent-encodes the characters that are not allowed in a header name.
fn escape_header_name(key: &str) -> String {
    let plain = |it: u8| it.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&it);
    let escape = |it: u8| match plain(it) {
        true => char::from(it).to_string(),
        false => format!("%{it:02x}"),
    };
    key.bytes().map(escape).collect()
}

/// Forwards only WebSocket and SPDY upgrades. Any other protocol could carry further requests over the trusted
/// connection, so its upgrade headers are removed.
fn filter_upgrade_headers(headers: &mut HeaderMap) {
    let is_stream = |it: &HeaderValue| {
        let name = it.to_str().unwrap_or_default().trim();
        ["websocket", "spdy/3.1"].iter().any(|protocol| name.eq_ignore_ascii_case(protocol))
    };
    let requested: Vec<&HeaderValue> = headers.get_all(UPGRADE).iter().collect();
    if !requested.is_empty() && requested.into_iter().all(is_stream) {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    } else {
        headers.remove(UPGRADE);
        headers.remove(CONNECTION);
    }
}

/// Whether every server interprets the path in the same way as our authorization did.
fn is_unambiguous(path: &str) -> bool {
    let path = path.strip_prefix('/').unwrap_or(path);
    let path = path.strip_suffix('/').unwrap_or(path);
    path.split('/').all(|segment| {
        let segment = decode(segment, PlusDecoding::Literal);
        !matches!(segment.as_str(), "" | "." | "..") && !segment.contains('/')
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn replaces_client_identity_headers() {
        let mut headers = HeaderMap::new();
        for name in ["x-remote-user", "x-remote-group", "x-remote-extra-a", "accept"] {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static("admin"));
        }
        let user = User {
            name: "jäne".to_owned(),
            uid: "7".to_owned(),
            groups: vec!["dev".to_owned(), "ops".to_owned()],
            extra: BTreeMap::from([("acme.com/Team".to_owned(), vec!["x".to_owned()])]),
        };
        set_identity_headers(&mut headers, &user).unwrap();
        let mut actual: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}={}", String::from_utf8_lossy(value.as_bytes())))
            .collect();
        actual.sort();
        let expected = [
            "accept=admin",
            "x-remote-extra-acme.com%2fteam=x",
            "x-remote-group=dev",
            "x-remote-group=ops",
            "x-remote-uid=7",
            "x-remote-user=jäne",
        ];
        assert_eq!(actual, expected);
        let user = User { name: "a\nb".to_owned(), ..User::default() };
        assert_eq!(set_identity_headers(&mut headers, &user).unwrap_err().code, 500);
    }

    #[test]
    fn forwards_only_known_upgrade_protocols() {
        for (requested, is_kept) in
            [("websocket", true), ("SPDY/3.1", true), ("h2c", false), ("websocket, h2c", false)]
        {
            let mut headers = HeaderMap::new();
            headers.insert(UPGRADE, HeaderValue::from_static(requested));
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            filter_upgrade_headers(&mut headers);
            assert_eq!(headers.len(), if is_kept { 2 } else { 0 }, "{requested}");
        }
    }

    #[test]
    fn rejects_ambiguous_paths() {
        for (path, expected) in [
            ("/apis/a.com/v1/things/x", true),
            ("/apis/a.com/v1/things/", true),
            ("/apis/a.com/v1/things/a%20b", true),
            ("/apis/a.com/v1/things%2Fx", false),
            ("/apis/a.com/v1/things/../secrets", false),
            ("/apis/a.com/v1/things/%2e%2e/secrets", false),
            ("/apis/a.com/v1//things", false),
        ] {
            assert_eq!(is_unambiguous(path), expected, "{path}");
        }
    }
}
