//! The client of a kubelet that is not a kactor host: HTTP/1.1 over TLS, at the address in its Node's status.
//!
//! Each stream has a connection of its own. Exec, attach and port-forward always use SPDY, which every kubelet and
//! container runtime supports, whatever the API's client uses. References: Kubernetes pkg/kubelet/client and
//! pkg/registry/core/pod/strategy.go.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use http::header::{CONNECTION, HOST, UPGRADE, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kactor_api::{KUBELET_CLIENT_GROUP, KUBELET_CLIENT_PREFIX};
use kactor_json::Value;
use kactor_model::json;
use kactor_pki::{CertificateSubject, Pki};
use kactor_protocol::ErrorChain;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::connect_http1;
use kactor_streams::node_streams::CHANNEL_CHUNKS_MAX;
use kactor_streams::port_forward::SPDY_PROTOCOL;
use kactor_streams::{
    BoxFuture, ContainerStreams, ContainerTarget, LogRequest, LogStreamFilter, PortConnection,
    PortForwardRequest, StdStreams, StreamError,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{relay, session};
use crate::egress::dial::{dial, dial_allowed};
use crate::proxy::aggregated::Duplex;
use crate::tls_outgoing;

/// The order of kubeadm's `--kubelet-preferred-address-types`, followed by the remaining types.
const ADDRESS_TYPES: [&str; 5] =
    ["InternalIP", "ExternalIP", "Hostname", "InternalDNS", "ExternalDNS"];
const DEFAULT_PORT: u16 = 10250;
const COMMAND_PROTOCOL: &str = "v4.channel.k8s.io";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a kubelet may take to send the headers of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of connections to kubelets and their pods, on one control host.
const CONNECTIONS_MAX: usize = 1024;
/// A longer error response is not quoted.
const ERROR_BYTES_MAX: usize = 4096;

/// The TLS settings for kubelets that are not kactor hosts.
pub struct KubeletTls {
    /// Returns the current CA, which issues the client certificates.
    pub pki: Box<dyn Fn() -> Arc<Pki> + Send + Sync>,
    /// The CAs of the serving certificates, in PEM. Without them nothing is verified, as with kube-apiserver.
    pub serving_cas: Option<Vec<u8>>,
}

/// Where a Node says that its kubelet listens.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KubeletEndpoint {
    node: String,
    host: String,
    port: u16,
}

impl KubeletEndpoint {
    pub(super) fn of(name: &str, node: &Value) -> Result<Self, StreamError> {
        let addresses = json::list(node, "status.addresses");
        let host = ADDRESS_TYPES.into_iter().find_map(|kind| {
            let mut of_kind = addresses.iter().filter(|it| it["type"] == kind);
            of_kind.find_map(|it| it["address"].as_str().filter(|it| !it.is_empty()))
        });
        let host = host.ok_or_else(|| StreamError::NodeUnreachable {
            node: name.to_owned(),
            reason: "its status has no address".to_owned(),
        })?;
        let port = node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port");
        let port = port.and_then(Value::as_u64).and_then(|it| u16::try_from(it).ok());
        let port = port.filter(|it| *it != 0).unwrap_or(DEFAULT_PORT);
        Ok(Self { node: name.to_owned(), host: host.to_owned(), port })
    }

    fn unreachable(&self, reason: String) -> StreamError {
        StreamError::NodeUnreachable { node: self.node.clone(), reason }
    }

    fn failed(&self, error: &(dyn std::error::Error + 'static)) -> StreamError {
        self.unreachable(ErrorChain(error).to_string())
    }

    fn authority(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }

    /// Converts a kubelet's error response.
    fn response_error(&self, code: StatusCode, text: &str) -> StreamError {
        let (node, text) = (&self.node, text.trim());
        match code {
            StatusCode::BAD_REQUEST => StreamError::BadRequest(text.to_owned()),
            StatusCode::NOT_FOUND => StreamError::NotFound {
                what: format!("container on node {node:?}"),
                reason: text.to_owned(),
            },
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => self.unreachable(format!(
                "{} returned {code}: {text}; check that this is the node's kubelet, and that its \
                 clientCAFile has the cluster's CA",
                self.authority()
            )),
            _ => StreamError::Failed(format!("the kubelet of {node:?} returned {code}: {text}")),
        }
    }
}

/// Rejects the addresses of cloud metadata services, and those that are not one host's. Loopback is allowed, because a
/// virtual kubelet may run on a control host.
fn may_be_kubelet(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(it) => it.is_link_local(),
        IpAddr::V6(it) => it.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_unspecified() || ip.is_multicast())
}

pub(super) struct KubeletClient {
    env: Env,
    tls: KubeletTls,
    connections: Arc<Semaphore>,
}

impl KubeletClient {
    pub(super) fn new(env: &Env, tls: KubeletTls) -> Self {
        Self { env: env.clone(), tls, connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }

    /// Opens a connection for the caller's own HTTP requests.
    pub(super) async fn open_connection(
        &self,
        kubelet: &KubeletEndpoint,
    ) -> Result<PortConnection, StreamError> {
        let permit = self.reserve()?;
        Ok(self.relay_connection(permit, self.connect(kubelet).await?))
    }

    pub(super) async fn dial_pod(
        &self,
        address: SocketAddr,
    ) -> Result<PortConnection, StreamError> {
        let permit = self.reserve()?;
        let ip = address.ip().to_string();
        let dialed = tokio::select! { biased;
            dialed = dial(&ip, address.port()) => dialed.map_err(|it| it.to_string()),
            () = self.env.sleep(CONNECT_TIMEOUT) => Err(format!(
                "dial tcp {address}: i/o timeout; control hosts need a route to the pods of this node"
            )),
        };
        let stream = dialed.map_err(StreamError::Failed)?;
        let _ = stream.set_nodelay(true); // Only latency depends on it.
        Ok(self.relay_connection(permit, Box::new(stream)))
    }

    pub(super) async fn read_log(
        &self,
        kubelet: &KubeletEndpoint,
        request: &LogRequest,
    ) -> Result<mpsc::Receiver<Result<Bytes, StreamError>>, StreamError> {
        let permit = self.reserve()?;
        let response = self.send(kubelet, &log_path(request), None).await?;
        let (sender, log) = mpsc::channel(CHANNEL_CHUNKS_MAX);
        self.spawn(permit, Box::pin(relay::body(self.env.clone(), response.into_body(), sender)));
        Ok(log)
    }

    /// Runs `command` in the container, or attaches to it if there is none.
    pub(super) async fn run(
        &self,
        kubelet: &KubeletEndpoint,
        target: &ContainerTarget,
        command: Option<&[String]>,
        streams: StdStreams,
    ) -> Result<ContainerStreams, StreamError> {
        let permit = self.reserve()?;
        // A terminal has no separate stderr, and the runtime would not expect that stream.
        let streams = StdStreams { stderr: streams.stderr && !streams.tty, ..streams };
        let path = command_path(target, command, streams);
        let io = self.upgrade(kubelet, &path, COMMAND_PROTOCOL).await?;
        let (client, container) = ContainerStreams::pair();
        self.spawn(permit, Box::pin(session::run_command(io, streams, container)));
        Ok(client)
    }

    pub(super) async fn forward_port(
        &self,
        kubelet: &KubeletEndpoint,
        PortForwardRequest { target, port }: &PortForwardRequest,
    ) -> Result<PortConnection, StreamError> {
        let permit = self.reserve()?;
        let path = format!("/portForward/{}/{}", target.namespace, target.pod);
        let io = self.upgrade(kubelet, &path, SPDY_PROTOCOL).await?;
        let (client, pod) = PortConnection::pair();
        self.spawn(permit, Box::pin(session::forward_port(self.env.clone(), io, *port, pod)));
        Ok(client)
    }

    fn reserve(&self) -> Result<OwnedSemaphorePermit, StreamError> {
        self.connections.clone().try_acquire_owned().map_err(|_| {
            StreamError::Failed(format!(
                "{CONNECTIONS_MAX} connections to kubelets are open on this host; try again later"
            ))
        })
    }

    fn spawn(&self, permit: OwnedSemaphorePermit, work: BoxFuture<'static, ()>) {
        self.env.spawn(Executor::Http(0), async move {
            work.await;
            drop(permit);
        });
    }

    fn relay_connection(
        &self,
        permit: OwnedSemaphorePermit,
        io: Box<dyn Duplex>,
    ) -> PortConnection {
        let (client, server) = PortConnection::pair();
        self.spawn(permit, Box::pin(relay::connection(self.env.clone(), io, server)));
        client
    }

    async fn connect(&self, kubelet: &KubeletEndpoint) -> Result<Box<dyn Duplex>, StreamError> {
        tokio::select! { biased;
            connected = self.connect_without_timeout(kubelet) => connected,
            () = self.env.sleep(CONNECT_TIMEOUT) => {
                Err(kubelet.unreachable(format!("dial tcp {}: i/o timeout", kubelet.authority())))
            }
        }
    }

    async fn connect_without_timeout(
        &self,
        kubelet: &KubeletEndpoint,
    ) -> Result<Box<dyn Duplex>, StreamError> {
        let KubeletEndpoint { node, host, port } = kubelet;
        let dialed = dial_allowed(host, *port, may_be_kubelet).await;
        let Some(stream) = dialed.map_err(|it| kubelet.unreachable(it.to_string()))? else {
            return Err(kubelet.unreachable(format!("a kubelet cannot have the address {host}")));
        };
        let _ = stream.set_nodelay(true); // Only latency depends on it.
        let subject = CertificateSubject {
            user: format!("{KUBELET_CLIENT_PREFIX}{node}"),
            groups: vec![KUBELET_CLIENT_GROUP.to_owned()],
        };
        // Issuing costs about as much as the handshake, so nothing is cached.
        let identity = (self.tls.pki)().issue_client(self.env.wall(), &subject);
        let identity = identity.map_err(|it| kubelet.failed(&it))?;
        let serving_cas = self.tls.serving_cas.as_deref();
        let tls = tls_outgoing::connect_as(stream, host, serving_cas, Some(&identity)).await;
        let tls = tls.map_err(|error| {
            kubelet.unreachable(format!("TLS with {} failed: {error}", kubelet.authority()))
        })?;
        Ok(Box::new(tls))
    }

    /// Sends a GET, or with `protocol` a request to upgrade to SPDY. Any other response than the expected one is an
    /// error, so a redirect is neither followed nor passed on.
    async fn send(
        &self,
        kubelet: &KubeletEndpoint,
        path: &str,
        protocol: Option<&'static str>,
    ) -> Result<Response<Incoming>, StreamError> {
        let io = self.connect(kubelet).await?;
        let request = Request::get(path).header(HOST, kubelet.authority());
        let request = request.header(USER_AGENT, "kactor");
        let (request, expected) = match protocol {
            None => (request, StatusCode::OK),
            Some(protocol) => {
                let request = request.method(Method::POST).header(CONNECTION, "Upgrade");
                let request = request.header(UPGRADE, "SPDY/3.1");
                let request = request.header("x-stream-protocol-version", protocol);
                (request, StatusCode::SWITCHING_PROTOCOLS)
            }
        };
        let request = request.body(Empty::<Bytes>::new()).map_err(|it| kubelet.failed(&it))?;
        let exchange = async {
            let sender = connect_http1(&self.env, Executor::Http(0), io, drop).await;
            let mut sender = sender.map_err(|it| kubelet.failed(&it))?;
            let response = sender.send_request(request).await.map_err(|it| kubelet.failed(&it))?;
            let code = response.status();
            if code == expected {
                return Ok(response);
            }
            Err(kubelet.response_error(code, &read_error_text(response.into_body()).await))
        };
        tokio::select! { biased;
            response = exchange => response,
            () = self.env.sleep(RESPONSE_TIMEOUT) => {
                Err(kubelet.unreachable("its kubelet did not respond in time".to_owned()))
            }
        }
    }

    async fn upgrade(
        &self,
        kubelet: &KubeletEndpoint,
        path: &str,
        protocol: &'static str,
    ) -> Result<Box<dyn Duplex>, StreamError> {
        let response = self.send(kubelet, path, Some(protocol)).await?;
        let upgraded = hyper::upgrade::on(response).await.map_err(|it| kubelet.failed(&it))?;
        Ok(Box::new(TokioIo::new(upgraded)))
    }
}

async fn read_error_text(body: Incoming) -> String {
    match Limited::new(body, ERROR_BYTES_MAX).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Err(_) => String::new(),
    }
}

fn container_path(endpoint: &str, target: &ContainerTarget, query: &[(&str, String)]) -> String {
    let ContainerTarget { pod, container } = target;
    let path = format!("/{endpoint}/{}/{}/{container}", pod.namespace, pod.pod);
    if query.is_empty() {
        return path;
    }
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    format!("{path}?{query}")
}

fn log_path(request: &LogRequest) -> String {
    let flag = |is_set: bool| is_set.then(|| "true".to_owned());
    let lines = match request.lines {
        LogStreamFilter::All => None,
        LogStreamFilter::Stdout => Some("Stdout"),
        LogStreamFilter::Stderr => Some("Stderr"),
    };
    let options = [
        ("follow", flag(request.follow)),
        ("previous", flag(request.previous)),
        ("timestamps", flag(request.timestamps)),
        ("sinceTime", request.since_ms.map(|it| Timestamp(it).rfc3339())),
        ("tailLines", request.tail_lines.map(|it| it.to_string())),
        ("limitBytes", request.limit_bytes.map(|it| it.to_string())),
        ("stream", lines.map(str::to_owned)),
    ];
    let query: Vec<_> = options.into_iter().filter_map(|(name, it)| Some((name, it?))).collect();
    container_path("containerLogs", &request.target, &query)
}

fn command_path(
    target: &ContainerTarget,
    command: Option<&[String]>,
    StdStreams { stdin, stdout, stderr, tty }: StdStreams,
) -> String {
    let arguments = command.unwrap_or_default().iter().map(|it| ("command", it.clone()));
    let flags = [("input", stdin), ("output", stdout), ("error", stderr), ("tty", tty)];
    let flags = flags.into_iter().filter(|it| it.1).map(|it| (it.0, "1".to_owned()));
    let query: Vec<_> = arguments.chain(flags).collect();
    container_path(if command.is_some() { "exec" } else { "attach" }, target, &query)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_streams::PodTarget;

    use super::*;

    #[test]
    fn prefers_the_internal_address_and_defaults_the_port() {
        for (addresses, port, expected) in [
            (&[("Hostname", "a"), ("InternalIP", "192.0.2.1")][..], 10350, Some("192.0.2.1:10350")),
            (
                &[("Hostname", "a"), ("ExternalIP", "2001:db8::1")][..],
                0,
                Some("[2001:db8::1]:10250"),
            ),
            (&[("InternalIP", ""), ("InternalDNS", "a.lan")][..], 70000, Some("a.lan:10250")),
            (&[][..], 10250, None),
        ] {
            let addresses: Value =
                addresses.iter().map(|it| json!({"type": it.0, "address": it.1})).collect();
            let endpoints = json!({"kubeletEndpoint": {"Port": port}});
            let node = json!({"status": {"addresses": addresses, "daemonEndpoints": endpoints}});
            let authority = KubeletEndpoint::of("a", &node).ok().map(|it| it.authority());
            assert_eq!(authority.as_deref(), expected);
        }
    }

    #[test]
    fn rejects_addresses_that_no_kubelet_has() {
        for ip in ["169.254.0.1", "::ffff:169.254.0.1", "fe80::1", "0.0.0.0", "224.0.0.1"] {
            assert!(!may_be_kubelet(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["192.0.2.1", "127.0.0.1", "2001:db8::1"] {
            assert!(may_be_kubelet(ip.parse().unwrap()), "{ip}");
        }
    }

    #[test]
    fn paths_have_the_kubelets_parameters() {
        let [node, namespace, pod, uid] = ["n", "default", "far", "1"].map(str::to_owned);
        let pod = PodTarget { node, namespace, pod, uid };
        let target = ContainerTarget { pod, container: "c".to_owned() };
        let streams = StdStreams { stdin: true, stdout: true, stderr: false, tty: true };
        let command = ["echo".to_owned(), "a&b c".to_owned()];
        assert_eq!(
            command_path(&target, Some(&command), streams),
            "/exec/default/far/c?command=echo&command=a%26b+c&input=1&output=1&tty=1"
        );
        let attach = command_path(&target, None, streams);
        assert_eq!(attach, "/attach/default/far/c?input=1&output=1&tty=1");
        let log = LogRequest {
            target,
            follow: true,
            previous: false,
            timestamps: false,
            tail_lines: Some(0),
            limit_bytes: None,
            since_ms: Some(7_000),
            lines: LogStreamFilter::All,
        };
        assert_eq!(
            log_path(&log),
            "/containerLogs/default/far/c?follow=true&sinceTime=1970-01-01T00%3A00%3A07Z&tailLines=0"
        );
    }
}
