//! Checks a connection from a pod to a Service or a pod: DNS, the port, endpoints, NetworkPolicies and the listening
//! socket. It sends nothing.

use kactor_json::Value;
use kactor_model::components::BuiltInComponent;
use kactor_model::{json, meta};

use crate::cluster::{ApiReader, ApiResourceType, Cluster, Lookup};
use crate::code;
use crate::explanation::Explanation;
use crate::finding::Finding;
use crate::network_policy::{Direction, Peer};
use crate::object::{ObjectRef, title};
use crate::service::names::{Referrer, explain_alias};
use crate::service::sockets::{self, Listening};
use crate::traffic_path::{CheckResult, TrafficPath, dns_service, pod_peer};
use crate::{dns, pod, service};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DestinationKind {
    Service,
    Pod,
}

/// Where traffic goes: `service/NAME:PORT` or `pod/NAMESPACE/NAME:PORT/udp`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficDestination {
    kind: DestinationKind,
    /// `None` means the namespace of the source.
    namespace: Option<String>,
    name: String,
    port: u16,
    protocol: &'static str,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "expected service/[NAMESPACE/]NAME:PORT or pod/[NAMESPACE/]NAME:PORT, optionally followed by /tcp, /udp or /sctp"
)]
pub struct DestinationError;

impl std::str::FromStr for TrafficDestination {
    type Err = DestinationError;

    fn from_str(text: &str) -> Result<Self, DestinationError> {
        let (object, port) = text.split_once(':').ok_or(DestinationError)?;
        let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        let protocol =
            ["TCP", "UDP", "SCTP"].into_iter().find(|it| it.eq_ignore_ascii_case(protocol));
        let (kind, namespace, name) = match object.split('/').collect::<Vec<_>>()[..] {
            [kind, name] => (kind, None, name),
            [kind, namespace, name] => (kind, Some(namespace), name),
            _ => return Err(DestinationError),
        };
        if name.is_empty() || namespace == Some("") {
            return Err(DestinationError);
        }
        Ok(Self {
            kind: match kind {
                "service" | "services" | "svc" => DestinationKind::Service,
                "pod" | "pods" | "po" => DestinationKind::Pod,
                _ => return Err(DestinationError),
            },
            namespace: namespace.map(str::to_owned),
            name: name.to_owned(),
            port: port.parse().ok().filter(|it| *it != 0).ok_or(DestinationError)?,
            protocol: protocol.ok_or(DestinationError)?,
        })
    }
}

/// Says whether the pod `source` can connect to the destination, and if not, what stops it.
pub async fn check_traffic(
    reader: &dyn ApiReader,
    source: &ObjectRef,
    destination: &TrafficDestination,
) -> Explanation {
    let cluster = Cluster::new(reader);
    let finding = check(&cluster, source, destination).await.unwrap_or_else(|it| it);
    Explanation::new(cluster, finding, Vec::new(), Vec::new())
}

async fn check(
    cluster: &Cluster<'_>,
    source: &ObjectRef,
    to: &TrafficDestination,
) -> CheckResult<Finding> {
    let source = running_pod(cluster, &source.namespace, &source.name).await?;
    let namespace = to.namespace.as_deref().unwrap_or(meta::namespace(&source.pod));
    let path = TrafficPath { cluster, source: &source, protocol: to.protocol };
    let finding = match to.kind {
        DestinationKind::Service => check_service(&path, namespace, &to.name, to.port.into()).await,
        DestinationKind::Pod => check_pod(&path, namespace, &to.name, to.port.into()).await,
    };
    finding.map_err(|it| {
        let state = match it.code == code::DNS_UNREACHABLE {
            true => "looks up the name on port 53/UDP".to_owned(),
            false => format!("connects to port {}/{}", to.port, to.protocol),
        };
        it.with_link(&source.pod, state)
    })
}

async fn running_pod(cluster: &Cluster<'_>, namespace: &str, name: &str) -> CheckResult<Peer> {
    let peer = match cluster.get(ApiResourceType::PODS, namespace, name).await {
        Lookup::Found(pod) => pod_peer(pod),
        Lookup::Missing => {
            let cause = format!("Pod {name} does not exist in the namespace {namespace}.");
            return Err(code::NOT_FOUND.proved(cause).with_fix("Check its name and namespace."));
        }
        Lookup::Unreadable => return Err(Finding::unreadable(&format!("Pod {name}"))),
    };
    if peer.addresses.is_empty() || pod::has_finished(&peer.pod) {
        let finding = pod::explain(cluster, &peer.pod).await;
        return Err(failure(&format!("Pod {name} has no active IP address."), finding));
    }
    Ok(peer)
}

/// Returns the failure of a step, which the finding explains.
fn failure(step: &str, finding: Finding) -> Finding {
    finding.after(step).into_problem()
}

/// The objects alone do not show that a real program accepts the connection.
fn outcome(path: &TrafficPath<'_>, sockets: &Listening) -> &'static str {
    match sockets.seen > 0 || path.cluster.reader.is_simulated() {
        true => "Traffic passes",
        false => "Nothing in the objects blocks the traffic",
    }
}

async fn check_pod(
    path: &TrafficPath<'_>,
    namespace: &str,
    name: &str,
    port: i64,
) -> CheckResult<Finding> {
    let destination = running_pod(path.cluster, namespace, name).await?;
    path.check_route(&destination, port).await?;
    let sockets =
        sockets::check(path.cluster, None, &[(&destination.pod, port)], path.protocol).await?;
    Ok(Finding::healthy(format!(
        "{}: no NetworkPolicy blocks {} from reaching port {port}/{} of Pod {name}. {sockets}",
        outcome(path, &sockets),
        title(&path.source.pod),
        path.protocol
    )))
}

async fn check_service(
    path: &TrafficPath<'_>,
    namespace: &str,
    name: &str,
    port: i64,
) -> CheckResult<Finding> {
    let cluster = path.cluster;
    let found =
        service::find_backend(cluster, namespace, name, &Value::Null, Referrer::DnsName).await;
    let service = found.map_err(|it| match it.is_problem() {
        true => it.after(&format!("There is no DNS record for {name}.{namespace}.svc.")),
        false => it,
    })?;
    // A namespace's user may not read all that decides about DNS, and should still learn of the other problems.
    let lookup = match check_dns(path).await {
        Err(finding) if finding.is_problem() => return Err(finding),
        lookup => lookup,
    };
    if let Some(alias) = json::opt_text(&service, "spec.externalName") {
        return Err(explain_alias(cluster, &service).await.unwrap_or_else(|| {
            code::NOT_CHECKED.unknown(format!(
                "Service {name} is a DNS alias for {alias}. The path to that name is not checked."
            ))
        }));
    }
    let endpoints = path.endpoints(&service, port).await?;
    if endpoints.is_empty() {
        let finding = service::explain_endpoints(cluster, &service).await;
        return Err(failure(
            &format!("Service {name} has no ready endpoint for port {port}."),
            finding,
        ));
    }
    let sockets = path.check_endpoints(&service, port, &endpoints).await?;
    let passed = format!("no NetworkPolicy blocks the endpoints that were checked. {sockets}");
    if let Err(finding) = lookup {
        return Err(code::UNREADABLE.unknown(format!(
            "The DNS lookup was not checked. {} Beyond that, {passed}",
            finding.cause
        )));
    }
    let outcome = outcome(path, &sockets);
    Ok(Finding::healthy(format!("{outcome}: {name}.{namespace}.svc resolves, and {passed}")))
}

async fn check_dns(path: &TrafficPath<'_>) -> CheckResult<()> {
    let (cluster, pod) = (path.cluster, &path.source.pod);
    dns::check_nameservers(cluster, pod).await?;
    if service::is_disabled(cluster, BuiltInComponent::Dns).await {
        let Some(service) = dns_service(cluster).await else {
            let cause =
                "kactor runs with --disable dns, and there is no Service kube-dns in kube-system.";
            return Err(code::NOT_CHECKED.unknown(cause.to_owned()));
        };
        let finding = service::explain_endpoints(cluster, &service).await;
        if finding.is_problem() {
            let finding = failure("The DNS lookup fails.", finding);
            return Err(Finding { code: code::DNS_UNREACHABLE, ..finding });
        }
    }
    path.check_dns_policies(&[Direction::Egress, Direction::Ingress]).await
}
