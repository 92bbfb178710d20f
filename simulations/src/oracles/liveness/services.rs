//! Liveness checks for Services, other than their EndpointSlices (`service_pods.rs`): Endpoints, mirroring, load
//! balancer addresses and cluster DNS.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::{json, meta};

use super::LivenessCheck;
use super::LivenessRule::{Live, Terminating};
use super::settled_cluster::{SettledCluster, condition_status, is_finished};
use crate::oracles::readiness::is_ready;

const SLICES: &str = "discovery.k8s.io/endpointslices";
const MIRRORING_CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
const CLEANUP_FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Endpoints and their mirrors are truncated beyond this many addresses.
const ADDRESSES_MAX: usize = 1000;

pub(super) const CHECKS: &[LivenessCheck] = &[
    LivenessCheck {
        name: "endpoints-name-ready-pods",
        invariant: "A Service's Endpoints list exactly its ready pods, and are deleted with it.",
        rules: &[Live("/services", check_endpoints), Live("/endpoints", check_orphaned_endpoints)],
    },
    LivenessCheck {
        name: "endpoints-mirrored",
        invariant: "Manual Endpoints of a Service without a selector are mirrored to EndpointSlices with the same \
             addresses.",
        rules: &[Live("/endpoints", check_endpoints_mirrored)],
    },
    LivenessCheck {
        name: "load-balancers-have-addresses",
        invariant: "A LoadBalancer Service gets an address from the pool, the addresses of ready nodes, or an Event \
             with the reason for the failure. It releases its address when it is deleted.",
        rules: &[
            Live("/services", check_load_balancer_address),
            Terminating("/services", check_load_balancer_released),
        ],
    },
    LivenessCheck {
        name: "cluster-dns-published",
        invariant: "The kube-dns Service and its EndpointSlice exist, and are recreated if deleted.",
        rules: &[Live("/namespaces", check_cluster_dns)],
    },
];

/// Collects the value at `path` from each address in the given lists of all subsets.
fn addresses<'a>(endpoints: &'a Value, lists: &[&str], path: &str) -> BTreeSet<&'a str> {
    let subsets = json::list(endpoints, "subsets").iter();
    let all = subsets.flat_map(|subset| lists.iter().flat_map(move |it| json::list(subset, it)));
    all.map(|it| json::text(it, path)).collect()
}

fn check_endpoints(cluster: &SettledCluster<'_>, service: &Value) -> Option<String> {
    let (namespace, selector) = (meta::namespace(service), json::get(service, "spec.selector"));
    if json::is_empty(selector) || json::text(service, "spec.type") == "ExternalName" {
        return None;
    }
    let Some(endpoints) = cluster.get("/endpoints", namespace, meta::name(service)) else {
        return (!cluster.has_quota(namespace)).then(|| "has no Endpoints".to_owned());
    };
    let selector = LabelSelector::from_map(selector);
    let pods =
        cluster.in_namespace("/pods", namespace).filter(|it| selector.matches(meta::labels(it)));
    let pods: Vec<&Value> = pods.collect();
    // Pods without the named port are omitted, so this case is not checked.
    let has_named_ports =
        json::list(service, "spec.ports").iter().any(|it| it["targetPort"].is_string());
    let publishes_not_ready = json::is_true(service, "spec.publishNotReadyAddresses");
    if has_named_ports || publishes_not_ready || pods.len() > ADDRESSES_MAX {
        return None;
    }
    let is_serving =
        |it: &&Value| is_ready(it) && !is_finished(it) && it["status"]["podIP"].is_string();
    let ready: BTreeSet<&str> = pods.into_iter().filter(is_serving).map(meta::name).collect();
    let listed = addresses(endpoints, &["addresses"], "targetRef.name");
    (listed != ready)
        .then(|| format!("has the ready pods {ready:?}, but its Endpoints list {listed:?}"))
}

fn check_orphaned_endpoints(cluster: &SettledCluster<'_>, endpoints: &Value) -> Option<String> {
    meta::label(endpoints, "endpoints.kubernetes.io/managed-by")?;
    let service = cluster.get("/services", meta::namespace(endpoints), meta::name(endpoints));
    service.is_none().then(|| "outlives its Service".to_owned())
}

fn check_endpoints_mirrored(cluster: &SettledCluster<'_>, endpoints: &Value) -> Option<String> {
    let (namespace, name) = (meta::namespace(endpoints), meta::name(endpoints));
    let service = cluster.get("/services", namespace, name);
    let is_mirrored = service.is_some_and(|it| json::is_empty(json::get(it, "spec.selector")))
        && meta::label(endpoints, "endpointslice.kubernetes.io/skip-mirror") != Some("true")
        && meta::annotation(endpoints, "control-plane.alpha.kubernetes.io/leader").is_none();
    let mut expected = addresses(endpoints, &["addresses", "notReadyAddresses"], "ip");
    expected.retain(|_| is_mirrored);
    let is_mirror = |it: &&Value| {
        meta::label(it, "kubernetes.io/service-name") == Some(name)
            && meta::label(it, "endpointslice.kubernetes.io/managed-by")
                == Some(MIRRORING_CONTROLLER)
            && !meta::is_terminating(it)
    };
    let slices = cluster.in_namespace(SLICES, namespace).filter(is_mirror);
    let listed = slices.flat_map(|it| json::list(it, "endpoints"));
    let listed = listed.flat_map(|it| json::list(it, "addresses")).filter_map(Value::as_str);
    let listed: BTreeSet<&str> = listed.collect();
    let is_checked = expected.len() <= ADDRESSES_MAX && !cluster.has_quota(namespace);
    (is_checked && listed != expected)
        .then(|| format!("should be mirrored as {expected:?}, not {listed:?}"))
}

/// Returns the load balancer pool configured on `kube-system`. It is empty if node addresses are used, and the literal
/// value `elsewhere` if an external controller assigns the addresses.
fn load_balancer_pool<'a>(cluster: &SettledCluster<'a>) -> &'a str {
    let kube_system = cluster.get("/namespaces", "", "kube-system");
    kube_system
        .and_then(|it| meta::annotation(it, "kactor.dev/load-balancer-pool"))
        .unwrap_or_default()
}

fn is_managed_by_kactor(cluster: &SettledCluster<'_>, service: &Value) -> bool {
    json::text(service, "spec.loadBalancerClass").is_empty()
        && load_balancer_pool(cluster) != "elsewhere"
}

fn ingress_ips(service: &Value) -> Vec<&str> {
    let all = json::list(service, "status.loadBalancer.ingress").iter();
    all.map(|it| json::text(it, "ip")).collect()
}

fn check_load_balancer_address(cluster: &SettledCluster<'_>, service: &Value) -> Option<String> {
    if json::text(service, "spec.type") != "LoadBalancer" {
        return check_load_balancer_released(cluster, service);
    }
    if !is_managed_by_kactor(cluster, service)
        || cluster.has_event(service, "SyncLoadBalancerFailed")
    {
        return None;
    }
    let ips = ingress_ips(service);
    if !load_balancer_pool(cluster).is_empty() {
        let Some(ip) = ips.first() else { return Some("has no address".to_owned()) };
        let mut others = cluster.list("/services").filter(|it| meta::uid(it) != meta::uid(service));
        let other = others.find(|it| ingress_ips(it).contains(ip))?;
        return Some(format!("shares {ip} with {}", meta::name(other)));
    }
    let is_eligible = |it: &&Value| {
        condition_status(it, "Ready") == "True"
            && !meta::is_terminating(it)
            && meta::label(it, "node.kubernetes.io/exclude-from-external-load-balancers").is_none()
    };
    let node_addresses = cluster
        .list("/nodes")
        .filter(is_eligible)
        .flat_map(|it| json::list(it, "status.addresses"));
    let node_addresses: BTreeSet<&str> =
        node_addresses.map(|it| json::text(it, "address")).collect();
    // While no node is ready, any previous address is acceptable.
    if node_addresses.is_empty() {
        return None;
    }
    if ips.is_empty() && json::text(service, "spec.externalTrafficPolicy") != "Local" {
        return Some("has no address".to_owned());
    }
    let stale = ips.into_iter().find(|it| !node_addresses.contains(it))?;
    Some(format!("has the address {stale}, which belongs to no ready node"))
}

fn check_load_balancer_released(cluster: &SettledCluster<'_>, service: &Value) -> Option<String> {
    let has_finalizer = meta::finalizers(service).contains(&CLEANUP_FINALIZER)
        && is_managed_by_kactor(cluster, service);
    has_finalizer
        .then(|| format!("needs no load balancer and still has the finalizer {CLEANUP_FINALIZER}"))
}

fn check_cluster_dns(cluster: &SettledCluster<'_>, namespace: &Value) -> Option<String> {
    let namespace_name = meta::name(namespace);
    if namespace_name != "kube-system" || cluster.has_quota(namespace_name) {
        return None;
    }
    let Some(service) = cluster.get("/services", namespace_name, "kube-dns") else {
        return Some("has no Service kube-dns".to_owned());
    };
    // A selector means that the user runs their own DNS server.
    let is_built_in =
        json::is_empty(json::get(service, "spec.selector")) && !meta::is_terminating(service);
    let is_missing = is_built_in && cluster.get(SLICES, namespace_name, "kube-dns").is_none();
    is_missing.then(|| "has no EndpointSlice kube-dns".to_owned())
}
