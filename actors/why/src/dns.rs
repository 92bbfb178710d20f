//! Explains why a pod cannot resolve or reach a host. It follows no host that another pod calls, so it cannot recurse.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::code::{
    LOOKUP_FAILS, PEER_NOT_READY, POLICIES_NOT_ENFORCED, POLICY_BLOCKS_TRAFFIC, WRONG_ADDRESS,
};
use crate::finding::Finding;
use crate::listeners::list_ports;
use crate::near_miss::closest;
use crate::network_policy::advice::describe_allowed;
use crate::network_policy::{Direction, allows_port, container_ports, isolating, protocol_of};
use crate::object::{condition, join_truncated, kubectl_name, title};
use crate::pod::unstarted;
use crate::selection::{has_finished, is_behind, is_headless};
use crate::service::names::{
    Referrer, endpoint_slices, explain_alias, explain_missing, explain_port_name, ready_endpoints,
};
use crate::service::selector::selected_pods;
use crate::traffic_path::{
    CheckResult, TrafficPath, address_peer, dns_service, explain_host_nameservers, pod_peer,
};

/// Explains what keeps the pod from cluster DNS. Many pods use the host's nameservers on purpose, so that counts only
/// if the pod's containers name a Service.
pub(crate) async fn explain_blocked_lookup(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let Some(finding) = explain_host_nameservers(pod) else {
        return explain_dns_policy(cluster, pod).await;
    };
    let containers = json::list(pod, "spec.containers").iter();
    let text: String =
        containers.map(|it| format!("{}{}{}", it["command"], it["args"], it["env"])).collect();
    let services = cluster.list(ApiResourceType::SERVICES, meta::namespace(pod)).await?;
    let is_named =
        |name: &str| text.contains(&format!("://{name}")) || text.contains(&format!("{name}:"));
    (text.contains(".svc") || services.iter().map(meta::name).any(is_named)).then_some(finding)
}

async fn explain_dns_policy(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    if matches!(json::text(pod, "spec.dnsPolicy"), "None" | "Default") {
        return None;
    }
    let policies = cluster.list(ApiResourceType::NETWORK_POLICIES, meta::namespace(pod)).await?;
    isolating(&policies, pod, Direction::Egress).first()?;
    let path = TrafficPath { cluster, source: &pod_peer(pod.clone()), protocol: "UDP" };
    path.check_dns_policies(&[Direction::Egress]).await.err().filter(is_blocked)
}

/// A policy that its node does not enforce explains no failure.
fn is_blocked(finding: &Finding) -> bool {
    finding.is_problem() && finding.code != POLICIES_NOT_ENFORCED
}

/// Fails if the pod asks other nameservers than cluster DNS.
pub(crate) async fn check_nameservers(cluster: &Cluster<'_>, pod: &Value) -> CheckResult<()> {
    if pod["spec"]["dnsPolicy"] != "None" {
        return explain_host_nameservers(pod).map_or(Ok(()), Err);
    }
    let service = dns_service(cluster).await;
    let servers = json::texts(pod, "spec.dnsConfig.nameservers");
    if service.is_none_or(|dns| servers.iter().any(|it| it == json::text(&dns, "spec.clusterIP"))) {
        return Ok(());
    }
    let (subject, servers) = (title(pod), join_truncated(&servers));
    let cause =
        format!("{subject} has dnsPolicy: None, and asks {servers} instead of cluster DNS.");
    let fix = "Set dnsPolicy: ClusterFirst, unless those nameservers forward to cluster DNS.";
    Err(LOOKUP_FAILS.proved(cause).with_fix(fix))
}

/// Explains what keeps the pod from resolving or reaching a host. Returns `None` if nothing is found.
pub(crate) async fn explain_peer(
    cluster: &Cluster<'_>,
    pod: &Value,
    host: &str,
    port: Option<u16>,
) -> Option<Finding> {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_lowercase();
    let address = host.parse::<IpAddr>().ok();
    let finding = if host == "localhost"
        || address.is_some_and(|it| it.is_loopback() || it.is_unspecified())
    {
        explain_localhost(cluster, pod, port?).await?
    } else if let Some(address) = address {
        check_address(cluster, pod, address, port).await.err()?
    } else if let Some(finding) = explain_dns_policy(cluster, pod).await {
        finding
    } else {
        check_name(cluster, pod, &host, port).await.err()?
    };
    let port = port.map(|it| format!(":{it}")).unwrap_or_default();
    is_blocked(&finding)
        .then(|| finding.after(&format!("{} cannot reach {host}{port}.", title(pod))))
}

/// Explains a name that does not resolve although it starts like that of a Service. The cluster's domain is a setting
/// that no object shows, so the fix is a name that works with any domain.
pub(crate) async fn explain_wrong_suffix(
    cluster: &Cluster<'_>,
    pod: &Value,
    host: &str,
) -> Option<Finding> {
    let (name, rest) = host.split_once('.')?;
    if rest.contains("svc.cluster.local") || rest.ends_with("svc") {
        return None;
    }
    let namespace = match rest.split_once('.') {
        Some((namespace, _)) if has_service(cluster, namespace, name).await => namespace,
        // `api.example.com` is not meant to be Service api.
        _ if ["local", "cluster", "cluster.local", "internal"].contains(&rest)
            || rest.starts_with("svc.") =>
        {
            meta::namespace(pod)
        }
        _ => return None,
    };
    let service = cluster.find(ApiResourceType::SERVICES, namespace, name).await?;
    let cause = format!(
        "{} cannot resolve {host}. Service {name} exists in the namespace {namespace}, so the end of that name is \
         likely wrong.",
        title(pod)
    );
    let fix =
        format!("Use {name}.{namespace}.svc, or by default {name}.{namespace}.svc.cluster.local.");
    Some(LOOKUP_FAILS.likely(cause).with_fix(fix).with_link(&service, "exists"))
}

async fn explain_localhost(cluster: &Cluster<'_>, pod: &Value, port: u16) -> Option<Finding> {
    let number = i64::from(port);
    if json::is_true(pod, "spec.hostNetwork")
        || container_ports(pod).any(|it| it["containerPort"] == number)
    {
        return None;
    }
    let listeners = cluster.listeners(pod).await;
    let open: BTreeSet<u16> = listeners.iter().flat_map(|it| &it.0).map(|it| it.port).collect();
    if open.contains(&port) {
        return None;
    }
    let services = cluster.list(ApiResourceType::SERVICES, meta::namespace(pod)).await?;
    let offer = services.iter().filter(|it| !is_behind(it, pod)).find_map(|service| {
        let mut ports = json::list(service, "spec.ports").iter();
        Some((
            meta::name(service),
            ports.find(|it| it["port"] == number || it["targetPort"] == number)?,
        ))
    });
    let (detail, fix) = match offer {
        Some((name, offered)) => (
            format!(". The server is likely behind Service {name}, which has this port"),
            format!("Configure the program to connect to {name}:{} instead.", offered["port"]),
        ),
        // In an unready pod, the server may still be starting.
        None if listeners.is_some() && condition(pod, "Ready", "True").is_some() => (
            format!(", where nothing listens on {port}; it listens on [{}]", list_ports(&open)),
            "Configure the server's own port, or its Service if it runs in another pod.".to_owned(),
        ),
        None => return None,
    };
    Some(WRONG_ADDRESS.likely(format!("That address is the pod itself{detail}.")).with_fix(fix))
}

async fn check_address(
    cluster: &Cluster<'_>,
    pod: &Value,
    address: IpAddr,
    port: Option<u16>,
) -> CheckResult<()> {
    let text = address.to_string();
    let path = TrafficPath { cluster, source: &pod_peer(pod.clone()), protocol: "TCP" };
    let mut peer = address_peer(vec![address]);
    for namespace in [meta::namespace(pod), ""] {
        // Without the lists, the address cannot be told from one outside the cluster.
        let Some(services) = cluster.list(ApiResourceType::SERVICES, namespace).await else {
            return Ok(());
        };
        if let Some(service) = services.iter().find(|it| json::text(it, "spec.clusterIP") == text) {
            return check_service(cluster, pod, service, port).await;
        }
        let Some(pods) = cluster.list(ApiResourceType::PODS, namespace).await else {
            return Ok(());
        };
        let has_address = |it: &Value| json::text(it, "status.podIP") == text && !has_finished(it);
        if let Some(other) = pods.into_iter().find(has_address) {
            peer = pod_peer(other);
            break;
        }
    }
    let Some(port) = port else { return Ok(()) };
    path.check_route(&peer, port.into()).await
}

async fn check_name(
    cluster: &Cluster<'_>,
    pod: &Value,
    host: &str,
    port: Option<u16>,
) -> CheckResult<()> {
    let own = meta::namespace(pod);
    let mut aliases = json::list(pod, "spec.hostAliases").iter();
    if aliases.any(|it| json::texts(it, "hostnames").iter().any(|it| it == host)) {
        return Ok(());
    }
    let labels: Vec<&str> = host.split('.').collect();
    let (member, name, namespace) = match labels[..] {
        [name] => (None, name, own),
        // A resolver reports the last search domain that it tried.
        [name, namespace, "svc", ..] => (None, name, namespace),
        [member, name, namespace, "svc", ..] => (Some(member), name, namespace),
        [name, "svc", "cluster", "local"] | [name, _, "cluster", "local"] => {
            let namespace = if labels[1] == "svc" { own } else { labels[1] };
            let cause = "The name of a Service has the form NAME.NAMESPACE.svc.cluster.local.";
            let fix = format!("Use {name}.{namespace}.svc.cluster.local.");
            return Err(LOOKUP_FAILS.proved(cause.to_owned()).with_fix(fix));
        }
        [member, name] if has_service(cluster, own, name).await => (Some(member), name, own),
        [name, namespace] if is_namespace(cluster, name, namespace).await => {
            (None, name, namespace)
        }
        [member, name, namespace] if has_service(cluster, namespace, name).await => {
            (Some(member), name, namespace)
        }
        _ => return check_external(cluster, pod, port).await,
    };
    let service = match cluster.get(ApiResourceType::SERVICES, namespace, name).await {
        Lookup::Found(service) => service,
        Lookup::Missing => {
            let missing = explain_missing(cluster, namespace, name, Referrer::DnsName).await;
            return Err(Finding { code: LOOKUP_FAILS, ..missing });
        }
        Lookup::Unreadable => return Ok(()),
    };
    check_nameservers(cluster, pod).await?;
    if let Some(member) = member {
        check_member(cluster, &service, member).await?;
    }
    check_service(cluster, pod, &service, port).await
}

pub(crate) async fn has_service(cluster: &Cluster<'_>, namespace: &str, name: &str) -> bool {
    cluster.find(ApiResourceType::SERVICES, namespace, name).await.is_some()
}

/// Whether `name.suffix` is meant to be a Service in a namespace, rather than a name outside the cluster.
async fn is_namespace(cluster: &Cluster<'_>, name: &str, suffix: &str) -> bool {
    if has_service(cluster, suffix, name).await {
        return true;
    }
    let namespaces = cluster.all(ApiResourceType::NAMESPACES, "").await;
    let names = || namespaces.iter().map(meta::name);
    names().any(|it| it == suffix) || (suffix.len() > 3 && closest(suffix, names()).is_some())
}

/// Checks the name `member.service` of a single pod.
async fn check_member(cluster: &Cluster<'_>, service: &Value, member: &str) -> CheckResult<()> {
    let (subject, name) = (title(service), meta::name(service));
    let Some(slices) = endpoint_slices(cluster, service).await else { return Ok(()) };
    let endpoints = slices.iter().flat_map(ready_endpoints);
    let known: Vec<&str> = endpoints.filter_map(|it| json::opt_text(it, "hostname")).collect();
    if known.contains(&member) {
        return Ok(());
    }
    let peer = cluster.get(ApiResourceType::PODS, meta::namespace(service), member).await;
    let (code, cause, fix) = match peer {
        Lookup::Unreadable => return Ok(()),
        Lookup::Missing => (
            PEER_NOT_READY,
            format!("No ready pod of {subject} has the hostname {member}."),
            format!("Use the name {name}, or a member that exists: [{}].", join_truncated(known)),
        ),
        Lookup::Found(pod) if pod["spec"]["subdomain"] != name => (
            LOOKUP_FAILS,
            format!(
                "Pod {member} has no DNS name under {subject}, because its subdomain is not {name}."
            ),
            format!(
                "Set serviceName: {name} in its StatefulSet, or hostname and subdomain in the pod."
            ),
        ),
        // The check of the Service explains its selector.
        Lookup::Found(pod) if !is_behind(service, &pod) => return Ok(()),
        Lookup::Found(pod) => (
            PEER_NOT_READY,
            format!("Pod {member} is not ready, so {subject} publishes no DNS name for it."),
            format!(
                "Run `kactor why pod/{}`. If the pods must find each other to become ready, set \
                 publishNotReadyAddresses: true in the Service.",
                kubectl_name(&pod)
            ),
        ),
    };
    Err(code.proved(cause).with_fix(fix).with_link(service, format!("has no record for {member}")))
}

async fn check_service(
    cluster: &Cluster<'_>,
    pod: &Value,
    service: &Value,
    port: Option<u16>,
) -> CheckResult<()> {
    if service["spec"]["type"] == "ExternalName" {
        return explain_alias(cluster, service).await.map_or(Ok(()), Err);
    }
    // An address does not tell the protocol, and not always the port.
    let ports = json::list(service, "spec.ports");
    let offered = ports.iter().find(|it| port.is_none_or(|port| it["port"] == i64::from(port)));
    let number =
        port.map(i64::from).or(offered.and_then(|it| it["port"].as_i64())).unwrap_or_default();
    let protocol = offered.map_or("TCP", protocol_of);
    let path = TrafficPath { cluster, source: &pod_peer(pod.clone()), protocol };
    let endpoints = path.endpoints(service, number).await?;
    if !endpoints.is_empty() {
        let is_port_known = port.is_some() || (ports.len() == 1 && !is_headless(service));
        if is_port_known {
            path.check_endpoints(service, number, &endpoints).await?;
        }
        return Ok(());
    }
    let pods = selected_pods(cluster, service).await?;
    let server = pods.first();
    if let Some((index, server)) = ports.iter().position(|it| it["port"] == number).zip(server)
        && let Some(finding) = explain_port_name(service, index, server)
    {
        return Err(finding);
    }
    let cause = format!("{} has no ready endpoint.", title(service));
    let fix = format!("Run `kactor why service/{}` to see why.", kubectl_name(service));
    if let Some(server) = server.filter(|_| !is_behind(service, pod))
        && let Some(finding) = unstarted::explain(cluster, server).await
    {
        return Err(finding.after(&cause).and_fix(fix).with_link(service, "has no ready endpoint"));
    }
    Err(PEER_NOT_READY.proved(cause).with_fix(fix).with_link(service, "has no ready endpoint"))
}

/// The address of an outside name is unknown, so a policy is the cause only if it allows no such address.
async fn check_external(cluster: &Cluster<'_>, pod: &Value, port: Option<u16>) -> CheckResult<()> {
    let policies = cluster.all(ApiResourceType::NETWORK_POLICIES, meta::namespace(pod)).await;
    let isolating = isolating(&policies, pod, Direction::Egress);
    let ports = port.map_or([80, 443], |it| [it.into(); 2]);
    let may_allow = |rule: &Value| {
        let peers = json::list(rule, "to");
        (peers.is_empty() || peers.iter().any(|it| !it["ipBlock"].is_null()))
            && ports.iter().any(|it| allows_port(rule, &Value::Null, *it, "TCP"))
    };
    let is_allowed = isolating.iter().flat_map(|it| json::list(it, "spec.egress")).any(may_allow);
    let Some(policy) = isolating.first().filter(|_| !is_allowed) else { return Ok(()) };
    let (subject, allowed) = (title(policy), describe_allowed(&isolating, Direction::Egress));
    let cause = format!("{subject} does not let that traffic leave the cluster. {allowed}");
    let fix = "If this traffic is intended, add an egress rule with its port and an ipBlock.";
    let finding = POLICY_BLOCKS_TRAFFIC.proved(cause).with_fix(fix);
    Err(finding.with_link(policy, "has no matching egress rule"))
}
