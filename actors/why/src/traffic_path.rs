//! Follows a connection from a pod: its access to cluster DNS, a Service's endpoints, NetworkPolicies and the listening
//! socket. It explains no pod, so the diagnosis of a pod can use it without recursion.

use std::net::IpAddr;

use kactor_json::{Value, json};
use kactor_model::built_in_pods::BuiltInPod;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::code;
use crate::finding::Finding;
use crate::fix::Fix;
use crate::network_policy::advice::{
    NAMESPACE_NAME_LABEL, allow_dns_fix, allow_fix, describe_allowed, describe_identity,
    policies_that,
};
use crate::network_policy::{self, Connection, Direction, Peer, protocol_of};
use crate::object::{join_truncated, title};
use crate::selection::is_headless;
use crate::service::names::{endpoint_slices, explain_missing_port, ready_endpoints};
use crate::service::sockets::{self, Listening};
use crate::{node, node_pairs};

/// The most endpoints of a Service that are checked.
const ENDPOINTS_MAX: usize = 20;
const DNS_SERVICE: &str = "kube-dns";
const DNS_PORT: i64 = 53;

/// `Err` holds the finding that ends the check.
pub(crate) type CheckResult<T> = Result<T, Finding>;

/// Of the namespace's labels, the peer has only the name. The others are read if a policy needs them.
pub(crate) fn pod_peer(pod: Value) -> Peer {
    let addresses = json::list(&pod, "status.podIPs").iter();
    let addresses = addresses.filter_map(|it| json::text(it, "ip").parse().ok()).collect();
    let namespace_labels = json!({ "kubernetes.io/metadata.name": meta::namespace(&pod) });
    Peer { pod, namespace_labels, addresses }
}

pub(crate) async fn dns_service(cluster: &Cluster<'_>) -> Option<Value> {
    cluster.find(ApiResourceType::SERVICES, "kube-system", DNS_SERVICE).await
}

pub(crate) fn address_peer(addresses: Vec<IpAddr>) -> Peer {
    Peer { pod: Value::Null, namespace_labels: Value::Null, addresses }
}

/// Explains a pod whose `dnsPolicy` gives it the host's nameservers.
pub(crate) fn explain_host_nameservers(pod: &Value) -> Option<Finding> {
    let (reason, wanted) =
        match (json::text(pod, "spec.dnsPolicy"), json::is_true(pod, "spec.hostNetwork")) {
            ("Default" | "ClusterFirst" | "", true) => ("hostNetwork", "ClusterFirstWithHostNet"),
            ("Default", false) => ("dnsPolicy: Default", "ClusterFirst"),
            _ => return None,
        };
    let cause = format!(
        "{} uses the host's nameservers, which have no DNS records for Services, because it has {reason}.",
        title(pod)
    );
    let fix = format!("Set dnsPolicy: {wanted} in the pod's spec or template.");
    Some(code::HOST_NAMESERVERS.proved(cause).with_fix(fix))
}

pub(crate) struct TrafficPath<'a> {
    pub cluster: &'a Cluster<'a>,
    pub source: &'a Peer,
    pub protocol: &'a str,
}

impl TrafficPath<'_> {
    /// Returns the ready endpoints that the source may be sent to, each with its target port.
    pub async fn endpoints(&self, service: &Value, port: i64) -> CheckResult<Vec<(Value, i64)>> {
        let subject = title(service);
        let service_port = self.port_index(service, port).map(|it| &service["spec"]["ports"][it]);
        if service_port.is_none() && !is_headless(service) {
            return Err(explain_missing_port(service, &port.into(), Some(self.protocol)));
        }
        let Some(slices) = endpoint_slices(self.cluster, service).await else {
            return Err(Finding::unreadable(&format!("the EndpointSlices of {subject}")));
        };
        let mut endpoints = Vec::new();
        for slice in &slices {
            let target_port = match service_port {
                None => Some(port),
                Some(wanted) => json::list(slice, "ports")
                    .iter()
                    .filter(|it| protocol_of(it) == self.protocol)
                    .find(|it| json::text(it, "name") == json::text(wanted, "name"))
                    .and_then(|it| it["port"].as_i64()),
            };
            let Some(target_port) = target_port else { continue };
            endpoints.extend(ready_endpoints(slice).map(|it| (it.clone(), target_port)));
        }
        if service["spec"]["internalTrafficPolicy"] == "Local"
            && !is_headless(service)
            && !endpoints.is_empty()
        {
            let node = json::text(&self.source.pod, "spec.nodeName");
            endpoints.retain(|(it, _)| it["nodeName"] == node);
            if endpoints.is_empty() {
                let cause = format!(
                    "{subject} has internalTrafficPolicy: Local and no ready endpoint on the node {node}."
                );
                let lead = "Run one of its pods on that node, or set the policy to Cluster:";
                let fix = Fix::set(lead, service, "/spec/internalTrafficPolicy", "Cluster");
                let finding = code::NO_ENDPOINTS.proved(cause).with_fix(fix);
                return Err(finding.with_link(service, "has no local endpoint"));
            }
        }
        endpoints.truncate(ENDPOINTS_MAX);
        Ok(endpoints)
    }

    /// A headless Service resolves to the pods' addresses, so none of its ports translates the client's port.
    fn port_index(&self, service: &Value, port: i64) -> Option<usize> {
        let mut ports = json::list(service, "spec.ports").iter();
        ports.position(|it| {
            !is_headless(service) && it["port"] == port && protocol_of(it) == self.protocol
        })
    }

    /// Checks the policies and sockets of a Service's endpoints. Returns what is known about the sockets.
    pub async fn check_endpoints(
        &self,
        service: &Value,
        port: i64,
        endpoints: &[(Value, i64)],
    ) -> CheckResult<Listening> {
        let mut peers = Vec::new();
        for (endpoint, target_port) in endpoints {
            let mut peer = address_peer(
                json::texts(endpoint, "addresses").iter().flat_map(|it| it.parse()).collect(),
            );
            if endpoint["targetRef"]["kind"] == "Pod" {
                let name = json::text(endpoint, "targetRef.name");
                let pod =
                    self.cluster.find(ApiResourceType::PODS, meta::namespace(service), name).await;
                peer = pod_peer(pod.ok_or_else(|| Finding::unreadable(&format!("Pod {name}")))?);
            }
            peers.push((peer, *target_port));
        }
        let targets: Vec<(&Value, i64)> =
            peers.iter().filter(|it| !it.0.pod.is_null()).map(|it| (&it.0.pod, it.1)).collect();
        let forwarder = self.port_index(service, port).map(|it| (service, it));
        let sockets = sockets::check(self.cluster, forwarder, &targets, self.protocol).await;
        // A rule for the wrong target port would not help, so the sockets come before the policies.
        let role =
            if is_headless(service) { "is headless, and does not translate" } else { "forwards" };
        let sockets = sockets.map_err(|it| it.with_link(service, format!("{role} port {port}")))?;
        let mut blocked = Vec::new();
        for (peer, target_port) in &peers {
            blocked.extend(self.check_policies(peer, *target_port).await.err());
        }
        let state = format!("{} of {} endpoints checked are blocked", blocked.len(), peers.len());
        blocked.into_iter().next().map(|it| it.with_link(service, state)).map_or(Ok(()), Err)?;
        let nodes = endpoints.iter().map(|(it, _)| json::text(it, "nodeName")).collect();
        node_pairs::check_paths(self.cluster, &self.source.pod, nodes).await.map(|()| sockets)
    }

    /// Checks that no policy keeps the source from cluster DNS.
    pub async fn check_dns_policies(&self, directions: &[Direction]) -> CheckResult<()> {
        let mut server = pod_peer(BuiltInPod::cluster_dns().to_pod());
        server.pod["kind"] = json!("Service");
        server.pod["metadata"]["name"] = json!(DNS_SERVICE);
        // An ipBlock matches cluster DNS by its Service address, or by the pod CIDR of the client's node.
        let service = dns_service(self.cluster).await;
        let address = service.and_then(|it| json::text(&it, "spec.clusterIP").parse().ok());
        server.addresses = self.source.addresses.iter().copied().chain(address).collect();
        let connection = Connection {
            source: self.source,
            destination: &server,
            port: DNS_PORT,
            protocol: "UDP",
        };
        for direction in directions {
            if let Some((finding, policy)) = self.find_block(&connection, *direction).await? {
                let fix = allow_dns_fix(&policy, *direction);
                let finding = finding.after("The DNS lookup fails.").with_fix(fix);
                return Err(Finding { code: code::DNS_UNREACHABLE, ..finding });
            }
        }
        Ok(())
    }

    /// Checks the policies at both ends, and the path between their nodes.
    pub async fn check_route(&self, destination: &Peer, port: i64) -> CheckResult<()> {
        self.check_policies(destination, port).await?;
        let nodes = [json::text(&destination.pod, "spec.nodeName")].into();
        node_pairs::check_paths(self.cluster, &self.source.pod, nodes).await
    }

    async fn check_policies(&self, destination: &Peer, port: i64) -> CheckResult<()> {
        let (from, to) = (&self.source.pod, &destination.pod);
        // A pod always reaches itself and its own node, and its node always reaches it.
        let is_on_host = |pod: &Value| json::is_true(pod, "spec.hostNetwork");
        let shares_node = from["spec"]["nodeName"] == to["spec"]["nodeName"];
        let is_own_node = to.is_null()
            && json::text(from, "status.hostIP")
                .parse()
                .is_ok_and(|it| destination.addresses.contains(&it));
        if from == to || is_own_node || (shares_node && (is_on_host(from) || is_on_host(to))) {
            return Ok(());
        }
        let connection =
            Connection { source: self.source, destination, port, protocol: self.protocol };
        let egress = self.find_block(&connection, Direction::Egress).await?;
        match (egress, self.find_block(&connection, Direction::Ingress).await) {
            (Some((mut first, _)), Ok(Some((second, _)))) => {
                first.cause += &format!(" The other end blocks it too. {}", second.cause);
                Err(first.and_fix(second.advice))
            }
            (Some((finding, _)), _) | (None, Ok(Some((finding, _))) | Err(finding)) => Err(finding),
            (None, Ok(None)) => Ok(()),
        }
    }

    /// Returns the explanation and the first of the policies that block one direction.
    async fn find_block(
        &self,
        connection: &Connection<'_>,
        direction: Direction,
    ) -> CheckResult<Option<(Finding, Value)>> {
        let Connection { source, destination, port, protocol } = *connection;
        let (subject, other) = match direction {
            Direction::Egress => (&source.pod, destination),
            Direction::Ingress => (&destination.pod, source),
        };
        if subject.is_null() {
            return Ok(None);
        }
        let namespace = meta::namespace(subject);
        let Some(policies) = self.cluster.list(ApiResourceType::NETWORK_POLICIES, namespace).await
        else {
            return Err(Finding::unreadable(&format!("the NetworkPolicies in {namespace}")));
        };
        let isolating = network_policy::isolating(&policies, subject, direction);
        if isolating.is_empty() {
            return Ok(None);
        }
        let other = self.with_namespace_labels(other, &isolating, direction).await?;
        let connection = match direction {
            Direction::Egress => Connection { destination: &other, ..*connection },
            Direction::Ingress => Connection { source: &other, ..*connection },
        };
        let blocking = network_policy::blocking(&policies, &connection, direction);
        // A policy without rules is the namespace's default, and no place for an exception.
        let first =
            blocking.iter().min_by_key(|it| json::list(it, direction.fields().1).is_empty());
        let Some(first) = first.copied() else { return Ok(None) };
        let word = direction.word();
        // Cluster DNS is on no particular node.
        let node = json::text(subject, "spec.nodeName");
        let node = self.cluster.find(ApiResourceType::NODES, "", node).await.unwrap_or_default();
        if let Some(finding) = node::explain_unenforced_policies(&node) {
            let symptom =
                format!("{} the traffic, but it may pass.", policies_that(&blocking, "forbid"));
            return Err(finding.after(&symptom).with_link(first, "is not enforced"));
        }
        let target = match destination.pod.is_null() {
            true => join_truncated(destination.addresses.iter().map(IpAddr::to_string)),
            false => title(&destination.pod),
        };
        let cause = format!(
            "{} the traffic: no {word} rule allows {} to reach {target} on port {port}/{protocol}. {}{}{}",
            policies_that(&blocking, "block"),
            title(&source.pod),
            describe_allowed(&blocking, direction),
            describe_identity(&other),
            node::describe_policy_plugin(&node).map(|it| format!(" {it}")).unwrap_or_default()
        );
        let finding = code::POLICY_BLOCKS_TRAFFIC
            .proved(cause)
            .with_fix(allow_fix(first, direction, &connection, &other))
            .with_link(first, format!("has no matching {word} rule"));
        Ok(Some((finding, first.clone())))
    }

    /// A user who may not read the namespace still gets an answer if the policies select namespaces only by name.
    async fn with_namespace_labels(
        &self,
        peer: &Peer,
        policies: &[&Value],
        direction: Direction,
    ) -> CheckResult<Peer> {
        let (name, (_, rules, peers)) = (meta::namespace(&peer.pod), direction.fields());
        let needs_labels = |peer: &Value| {
            let selector = &peer["namespaceSelector"];
            !json::list(selector, "matchExpressions").is_empty()
                || json::text_map(selector, "matchLabels")
                    .keys()
                    .any(|it| it != NAMESPACE_NAME_LABEL)
        };
        let rules = policies.iter().flat_map(|it| json::list(it, rules));
        let is_needed = rules.flat_map(|it| json::list(it, peers)).any(needs_labels);
        let name = if is_needed { name } else { "" };
        let namespace_labels = match self.cluster.get(ApiResourceType::NAMESPACES, "", name).await {
            Lookup::Found(namespace) => meta::labels(&namespace).clone(),
            Lookup::Missing => peer.namespace_labels.clone(),
            Lookup::Unreadable => {
                return Err(Finding::unreadable(&format!("the labels of the namespace {name}")));
            }
        };
        Ok(Peer { pod: peer.pod.clone(), namespace_labels, addresses: peer.addresses.clone() })
    }
}
