//! `pods/NAME/proxy/…` and `services/NAME/proxy/…`: proxies to a pod, for clients without access to the pod network.
//!
//! A Service resolves to one of its ready pods, at the port in its EndpointSlice. The pod's node dials the pod's IP
//! address, so whatever listens on a pod's loopback stays unreachable. Reference: Kubernetes
//! pkg/registry/core/{pod,service} (`ResourceLocation`).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::TryFutureExt;
use http::header::{HOST, HeaderName, HeaderValue, LOCATION, UPGRADE};
use http::uri::Authority;
use http::{Method, StatusCode};
use kactor_api::{Caller, Operation, Options, Request as ApiRequest, Resource, Status, User};
use kactor_json::Value;
use kactor_model::well_known::SERVICE_NAME_LABEL;
use kactor_streams::{DialRequest, StreamError};

use super::rewrite::{self, LinkRewriter};
use super::stream::duplex;
use super::{ProxyTarget, forward, path_after, run_admission, target_uri, unreachable, verb};
use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::reply::{self, Reply, ReplyBody};
use crate::stream_target::{LOOKUP_USER_AGENT, RequestContext, StreamPod, look_up_pod};
use crate::tls_outgoing;

/// The number of segments in `/api/v1/namespaces/NAMESPACE/pods/NAME/proxy`.
const PREFIX_SEGMENTS: usize = 7;
/// The header that gives the backend the path under which its client sees it.
static FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

pub(super) async fn serve(
    api_server: &Arc<ApiServer>,
    mut http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    let request_verb = verb(&http_request.method);
    api_server.authorize(&http_request, request_verb, &resource).await?;
    let uri = http_request.http.uri().clone();
    let path = path_after(&uri, PREFIX_SEGMENTS);
    run_admission(api_server, &http_request, &resource, path).await?;
    let is_read = matches!(http_request.method, Method::GET | Method::HEAD);
    if path.is_empty() && is_read && !http_request.headers.contains_key(UPGRADE) {
        return Ok(redirect_to_trailing_slash(&uri));
    }
    let id = resource.name.clone().unwrap_or_default();
    let kind = if resource.resource == "pods" { "pod" } else { "service" };
    let target = ProxyTarget::parse(&id)
        .ok_or_else(|| Status::bad_request(format!("invalid {kind} request {id:?}")))?;
    let namespace = resource.namespace.as_deref().unwrap_or_default();
    let (pod, address) = match kind {
        "pod" => pod_and_address(api_server, &http_request, namespace, target).await?,
        _ => {
            let endpoints =
                ServiceEndpoints::look_up(api_server, (&http_request).into(), namespace, target)
                    .await?;
            let picked = endpoints.pick_pod(api_server, (&http_request).into()).await?;
            picked.ok_or_else(|| no_endpoints(&id))?
        }
    };
    let host = request_host(&http_request);
    if let Ok(forwarded_uri) = HeaderValue::from_str(uri.path()) {
        http_request.headers.insert(&FORWARDED_URI, forwarded_uri);
    }
    rewrite::disable_html_compression(&mut http_request.headers);
    let rewriter = LinkRewriter::new(&uri, path, &host);
    let destination = (target_uri(path, &uri)?, host);
    // If the node does not support dialing a pod, port forwarding is the fallback. For a host network pod, that would
    // reach the host's own loopback.
    let may_fall_back = !pod.is_on_host_network();
    let request = DialRequest { target: pod.target()?, address, may_fall_back };
    let connection =
        api_server.node_streams.open_dial(request).await.map_err(|it| dial_failed(it, address))?;
    let response = match target.scheme {
        "https" => {
            let tls = tls_outgoing::connect_insecure(duplex(connection));
            let tls = tls.map_err(unreachable);
            let tls = api_server.with_deadline(http_request.deadline, tls).await?;
            forward(api_server, http_request, destination, Box::new(tls)).await
        }
        _ => forward(api_server, http_request, destination, Box::new(duplex(connection))).await,
    };
    response.map(|it| rewriter.rewrite_response(it))
}

/// Redirects to the path with a trailing slash, without which relative links would resolve incorrectly.
fn redirect_to_trailing_slash(uri: &http::Uri) -> Reply {
    let query = uri.query().map(|it| format!("?{it}")).unwrap_or_default();
    let mut redirect = reply::with_body(301, reply::TEXT, ReplyBody::empty());
    *redirect.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::from_str(&format!("{}/{query}", uri.path())) {
        redirect.headers_mut().insert(LOCATION, location);
    }
    redirect
}

/// The host name that the client used, which upstream forwards too.
fn request_host(http_request: &HttpRequest) -> HeaderValue {
    let from_uri = http_request.http.uri().authority().map(Authority::as_str);
    let from_uri = from_uri.and_then(|it| HeaderValue::from_str(it).ok());
    let host = http_request.headers.get(HOST).cloned().or(from_uri);
    host.unwrap_or_else(|| HeaderValue::from_static("localhost"))
}

/// Uses the wording of Go's dialer, which clients match on.
pub(super) fn dial_failed(error: StreamError, address: SocketAddr) -> Status {
    match error {
        StreamError::BadRequest(message) => Status::bad_request(message),
        // `StreamError` is sent between hosts and its format cannot change, so the cause arrives only as text. The
        // first letter is omitted to match both "Connection" and "connection".
        StreamError::Failed(message) if message.contains("onnection refused") => {
            unreachable(format!("dial tcp {address}: connect: connection refused"))
        }
        other => unreachable(other),
    }
}

/// Looks up the pod and its address, with the requested port, its first port, or the scheme's default.
async fn pod_and_address(
    api_server: &ApiServer,
    http_request: &HttpRequest,
    namespace: &str,
    target: ProxyTarget<'_>,
) -> Result<(StreamPod, SocketAddr), Status> {
    let pod = look_up_pod(api_server, http_request.into(), namespace, target.name).await?;
    let port = match (target.port, pod.first_port()) {
        ("", Some(port)) => port,
        ("", None) if target.scheme == "https" => 443,
        ("", None) => 80,
        (port_text, _) => port_text
            .parse()
            .map_err(|_| Status::bad_request(format!("invalid pod port {port_text:?}")))?,
    };
    let ip = pod.ips().next().filter(|it| is_allowed_address(*it));
    let ip = ip.ok_or_else(|| Status::bad_request("address not allowed"))?;
    Ok((pod, SocketAddr::new(ip, port)))
}

/// The endpoints behind one port of a Service.
pub(super) struct ServiceEndpoints<'a> {
    namespace: &'a str,
    slices: Value,
    port_name: String,
    /// The endpoint to pick if it is ready.
    pub preferred: Option<SocketAddr>,
}

impl<'a> ServiceEndpoints<'a> {
    pub(super) async fn look_up(
        api_server: &ApiServer,
        context: RequestContext,
        namespace: &'a str,
        target: ProxyTarget<'_>,
    ) -> Result<Self, Status> {
        let name = target.name;
        let internal_request = |resource: Resource, operation, options| ApiRequest {
            caller: Caller::internal(User::api_server(), LOOKUP_USER_AGENT, context.trace),
            resource: resource.in_namespace(namespace),
            operation,
            options,
            body: None,
            deadline: context.deadline,
        };
        let service = Resource::new("", "v1", "services").named(name);
        let service = api_server
            .api
            .handle(internal_request(service, Operation::Get, Options::default()))
            .await?;
        let port_name = port_name(&service.object.to_json(), target.port).ok_or_else(|| {
            let message = format!("no service port {} found for service {name:?}", target.port);
            Status::service_unavailable(message)
        })?;
        let label_selector = Some(format!("{SERVICE_NAME_LABEL}={name}"));
        let options = Options { label_selector, ..Options::default() };
        let slices = Resource::new("discovery.k8s.io", "v1", "endpointslices");
        let slices =
            api_server.api.handle(internal_request(slices, Operation::List, options)).await?;
        Ok(Self { namespace, slices: slices.object.to_json(), port_name, preferred: None })
    }

    /// Returns the addresses of the ready pods or, if there are none, of the other ready endpoints.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        let pods = ready_pods(&self.slices, &self.port_name);
        if pods.is_empty() {
            return ready_addresses(&self.slices, &self.port_name);
        }
        pods.into_iter().map(|it| it.1).collect()
    }

    /// Picks a random ready pod and the address that it serves on; `None` if no pod is ready.
    pub(super) async fn pick_pod(
        &self,
        api_server: &ApiServer,
        context: RequestContext,
    ) -> Result<Option<(StreamPod, SocketAddr)>, Status> {
        let mut pods = ready_pods(&self.slices, &self.port_name);
        while !pods.is_empty() {
            let index = pods.iter().position(|it| Some(it.1) == self.preferred);
            let index =
                index.unwrap_or_else(|| (api_server.env.random_u64() % pods.len() as u64) as usize);
            let (pod_name, address) = pods.swap_remove(index);
            // Skip a pod that was deleted since the slice was written.
            match look_up_pod(api_server, context, self.namespace, pod_name).await {
                Ok(pod) if pod.ips().any(|it| it == address.ip()) => {
                    return Ok(Some((pod, address)));
                }
                Ok(_) => {} // The slice is outdated, or lists an address that is not the pod's.
                Err(status) if status.code == 404 => {}
                Err(status) => return Err(status),
            }
        }
        Ok(None)
    }

    /// Picks a random ready endpoint that is not a pod, from a manually managed slice.
    pub(super) fn pick_external_address(&self, api_server: &ApiServer) -> Option<SocketAddr> {
        let mut addresses = ready_addresses(&self.slices, &self.port_name);
        if self.preferred.is_some_and(|it| addresses.contains(&it)) {
            return self.preferred;
        }
        if addresses.is_empty() {
            return None;
        }
        let index = (api_server.env.random_u64() % addresses.len() as u64) as usize;
        Some(addresses.swap_remove(index))
    }
}

/// `service` is the name as the client gave it, which may include a scheme and a port.
pub(super) fn no_endpoints(service: &str) -> Status {
    Status::service_unavailable(format!("no endpoints available for service {service:?}"))
}

/// Resolves a port, given by number, by name or not at all, to its name, which is what slices use.
fn port_name(service: &Value, requested: &str) -> Option<String> {
    let Ok(number) = requested.parse::<u64>() else {
        return Some(requested.to_owned());
    };
    let ports = service["spec"]["ports"].as_array()?;
    let port = ports.iter().find(|it| it["port"].as_u64() == Some(number))?;
    Some(port["name"].as_str().unwrap_or_default().to_owned())
}

/// Returns the names and addresses of the ready pods behind a port.
fn ready_pods<'a>(slices: &'a Value, port_name: &str) -> Vec<(&'a str, SocketAddr)> {
    let endpoints = ready_endpoints(slices, port_name).into_iter();
    endpoints.filter_map(|(it, port)| Some((pod_of(it)?, address_of(it, port)?))).collect()
}

/// Returns the addresses of the ready endpoints that are not pods.
fn ready_addresses(slices: &Value, port_name: &str) -> Vec<SocketAddr> {
    let endpoints =
        ready_endpoints(slices, port_name).into_iter().filter(|(it, _)| pod_of(it).is_none());
    endpoints.filter_map(|(it, port)| address_of(it, port)).collect()
}

fn address_of(endpoint: &Value, port: u16) -> Option<SocketAddr> {
    let ip: IpAddr = endpoint["addresses"][0].as_str()?.parse().ok()?;
    is_allowed_address(ip).then(|| SocketAddr::new(ip, port))
}

/// Rejects loopback and link-local addresses (such as cloud metadata), which must not be reachable for anyone who can
/// write a slice or a pod's status.
fn is_allowed_address(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(it) => it.is_link_local(),
        IpAddr::V6(it) => it.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

fn pod_of(endpoint: &Value) -> Option<&str> {
    let target = &endpoint["targetRef"];
    target["name"].as_str().filter(|_| target["kind"] == "Pod")
}

/// Returns the ready endpoints behind a port, each with its port number.
fn ready_endpoints<'a>(slices: &'a Value, port_name: &str) -> Vec<(&'a Value, u16)> {
    let list = |it: &'a Value| it.as_array().map_or(&[][..], Vec::as_slice);
    let mut ready_with_ports = Vec::new();
    for slice in list(&slices["items"]) {
        let port = list(&slice["ports"])
            .iter()
            .find(|it| it["name"].as_str().unwrap_or_default() == port_name)
            .and_then(|it| u16::try_from(it["port"].as_u64()?).ok());
        let Some(port) = port else { continue };
        let endpoints = list(&slice["endpoints"]).iter();
        let ready = endpoints.filter(|it| it["conditions"]["ready"] != false);
        ready_with_ports.extend(ready.map(|it| (it, port)));
    }
    ready_with_ports
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn resolves_service_port_by_number_name_or_default() {
        let service = json!({"spec": {"ports": [{"port": 80, "name": "http"}, {"port": 81}]}});
        for (requested, name) in [
            ("80", Some("http")),
            ("81", Some("")),
            ("82", None),
            ("http", Some("http")),
            ("", Some("")),
        ] {
            assert_eq!(port_name(&service, requested).as_deref(), name, "{requested:?}");
        }
    }

    #[test]
    fn selects_only_ready_pods() {
        let endpoint = |name: &str, ready: Value| json!({"addresses": ["10.0.0.9"], "conditions": {"ready": ready}, "targetRef": {"kind": "Pod", "name": name}});
        let slices = json!({"items": [
            {"ports": [{"name": "http", "port": 8080}],
             "endpoints": [endpoint("a", json!(true)), endpoint("b", json!(false)),
                           endpoint("c", json!(null)), {"addresses": ["192.0.2.1"]}]},
            {"ports": [{"port": 9090}], "endpoints": [endpoint("d", json!(true))]},
        ]});
        let with_port = |port| SocketAddr::from(([10, 0, 0, 9], port));
        assert_eq!(ready_pods(&slices, "http"), [("a", with_port(8080)), ("c", with_port(8080))]);
        assert_eq!(ready_pods(&slices, ""), [("d", with_port(9090))]);
        assert_eq!(ready_pods(&slices, "other"), []);
        assert_eq!(ready_addresses(&slices, "http"), [SocketAddr::from(([192, 0, 2, 1], 8080))]);
        assert!(ready_addresses(&slices, "").is_empty(), "pod endpoints are excluded");
    }

    #[test]
    fn external_endpoint_is_dialed_unless_host_local() {
        for (address, dialed) in [
            ("192.0.2.1", Some("192.0.2.1:443")),
            ("2001:db8::1", Some("[2001:db8::1]:443")),
            ("127.0.0.1", None),
            ("::1", None),
            ("::ffff:127.0.0.1", None),
            ("169.254.169.254", None),
            ("fe80::1", None),
            ("0.0.0.0", None),
            ("224.0.0.1", None),
            ("hook.example.com", None),
        ] {
            let slices = json!({"items": [
                {"ports": [{"port": 443}], "endpoints": [{"addresses": [address]}]},
            ]});
            let actual = ready_addresses(&slices, "").first().map(SocketAddr::to_string);
            assert_eq!(actual.as_deref(), dialed, "{address}");
        }
    }

    #[test]
    fn dial_errors_use_go_wording() {
        let address = SocketAddr::from(([10, 0, 0, 9], 81));
        let refused = "dial tcp 10.0.0.9:81: Connection refused (os error 111)";
        let failed = |message: &str| StreamError::Failed(message.to_owned());
        for (error, address, message) in [
            (failed(refused), address, "dial tcp 10.0.0.9:81: connect: connection refused"),
            (failed("too many streams"), address, "too many streams"),
        ] {
            let status = dial_failed(error, address);
            let expected = format!("error trying to reach service: {message}");
            assert_eq!((status.code, status.message), (503, expected));
        }
        assert_eq!(dial_failed(StreamError::BadRequest("no".to_owned()), address).code, 400);
    }
}
