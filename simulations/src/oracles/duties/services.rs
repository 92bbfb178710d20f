//! What is owed to a Service beside its slices (`service_pods.rs`): Endpoints, mirrors, an address from outside, and the nameserver's.

use std::collections::BTreeSet;

use kactor_objects::labels::Selector;
use kactor_objects::{meta, tree};
use serde_json::Value;

use super::Duty;
use super::Rule::{Ending, Living};
use super::settled::{Settled, condition, has_ended};
use crate::oracles::is_ready;

const SLICES: &str = "discovery.k8s.io/endpointslices";
const MIRRORING: &str = "endpointslicemirroring-controller.k8s.io";
const CLEANUP: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Beyond so many, addresses are left out of Endpoints and of their mirrors.
const ADDRESSES_MAX: usize = 1000;

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "endpoints-name-ready-pods",
        promise: "The Endpoints of a Service name exactly its ready pods, and go with it.",
        rules: &[Living("/services", endpoints), Living("/endpoints", left_behind)],
    },
    Duty {
        name: "endpoints-mirrored",
        promise: "Endpoints that somebody writes for a Service without a selector have slices with the same addresses.",
        rules: &[Living("/endpoints", mirrored)],
    },
    Duty {
        name: "load-balancers-have-addresses",
        promise: "A LoadBalancer has an address of its own or those of ready nodes, or is told why not, and gives it back.",
        rules: &[Living("/services", balanced), Ending("/services", given_back)],
    },
    Duty {
        name: "cluster-dns-published",
        promise: "The Service kube-dns is there with its slice, whoever deletes them.",
        rules: &[Living("/namespaces", nameserver)],
    },
];

/// What stands at `path` in each address of these lists of all subsets.
fn addresses<'a>(endpoints: &'a Value, lists: &[&str], path: &str) -> BTreeSet<&'a str> {
    let subsets = tree::list(endpoints, "subsets").iter();
    let all = subsets.flat_map(|subset| lists.iter().flat_map(move |it| tree::list(subset, it)));
    all.map(|it| tree::text(it, path)).collect()
}

fn endpoints(cluster: &Settled<'_>, service: &Value) -> Option<String> {
    let (namespace, selector) = (meta::namespace(service), tree::at(service, "spec.selector"));
    if tree::is_empty(selector) || tree::text(service, "spec.type") == "ExternalName" {
        return None;
    }
    let Some(endpoints) = cluster.get("/endpoints", namespace, meta::name(service)) else {
        return (!cluster.has_quota(namespace)).then(|| "has no Endpoints".to_owned());
    };
    let selector = Selector::from_map(selector);
    let pods = cluster.within("/pods", namespace).filter(|it| selector.matches(meta::labels(it)));
    let pods: Vec<&Value> = pods.collect();
    // A pod that lacks a port of that name is left out.
    let names_ports =
        tree::list(service, "spec.ports").iter().any(|it| it["targetPort"].is_string());
    let has_all = tree::is_true(service, "spec.publishNotReadyAddresses");
    if names_ports || has_all || pods.len() > ADDRESSES_MAX {
        return None;
    }
    let serves = |it: &&Value| is_ready(it) && !has_ended(it) && it["status"]["podIP"].is_string();
    let ready: BTreeSet<&str> = pods.into_iter().filter(serves).map(meta::name).collect();
    let named = addresses(endpoints, &["addresses"], "targetRef.name");
    (named != ready).then(|| format!("has the ready pods {ready:?}, its Endpoints name {named:?}"))
}

fn left_behind(cluster: &Settled<'_>, endpoints: &Value) -> Option<String> {
    meta::label(endpoints, "endpoints.kubernetes.io/managed-by")?;
    let service = cluster.get("/services", meta::namespace(endpoints), meta::name(endpoints));
    service.is_none().then(|| "outlives its Service".to_owned())
}

fn mirrored(cluster: &Settled<'_>, endpoints: &Value) -> Option<String> {
    let (namespace, name) = (meta::namespace(endpoints), meta::name(endpoints));
    let service = cluster.get("/services", namespace, name);
    let is_mirrored = service.is_some_and(|it| tree::is_empty(tree::at(it, "spec.selector")))
        && meta::label(endpoints, "endpointslice.kubernetes.io/skip-mirror") != Some("true")
        && meta::annotation(endpoints, "control-plane.alpha.kubernetes.io/leader").is_none();
    let mut wanted = addresses(endpoints, &["addresses", "notReadyAddresses"], "ip");
    wanted.retain(|_| is_mirrored);
    let is_mirror = |it: &&Value| {
        meta::label(it, "kubernetes.io/service-name") == Some(name)
            && meta::label(it, "endpointslice.kubernetes.io/managed-by") == Some(MIRRORING)
            && !meta::is_terminating(it)
    };
    let slices = cluster.within(SLICES, namespace).filter(is_mirror);
    let named = slices.flat_map(|it| tree::list(it, "endpoints"));
    let named = named.flat_map(|it| tree::list(it, "addresses")).filter_map(Value::as_str);
    let named: BTreeSet<&str> = named.collect();
    let is_judged = wanted.len() <= ADDRESSES_MAX && !cluster.has_quota(namespace);
    (is_judged && named != wanted)
        .then(|| format!("should be mirrored as {wanted:?}, not {named:?}"))
}

/// What `kube-system` says of the addresses of load balancers; empty when nodes lend theirs.
fn pool<'a>(cluster: &Settled<'a>) -> &'a str {
    let system = cluster.get("/namespaces", "", "kube-system");
    system.and_then(|it| meta::annotation(it, "kactor.dev/load-balancer-pool")).unwrap_or_default()
}

fn is_ours(cluster: &Settled<'_>, service: &Value) -> bool {
    tree::text(service, "spec.loadBalancerClass").is_empty() && pool(cluster) != "elsewhere"
}

fn ingress(service: &Value) -> Vec<&str> {
    let all = tree::list(service, "status.loadBalancer.ingress").iter();
    all.map(|it| tree::text(it, "ip")).collect()
}

fn balanced(cluster: &Settled<'_>, service: &Value) -> Option<String> {
    if tree::text(service, "spec.type") != "LoadBalancer" {
        return given_back(cluster, service);
    }
    if !is_ours(cluster, service) || cluster.is_told(service, "SyncLoadBalancerFailed") {
        return None;
    }
    let has = ingress(service);
    if !pool(cluster).is_empty() {
        let Some(own) = has.first() else { return Some("has no address".to_owned()) };
        let mut others = cluster.all("/services").filter(|it| meta::uid(it) != meta::uid(service));
        let other = others.find(|it| ingress(it).contains(own))?;
        return Some(format!("shares {own} with {}", meta::name(other)));
    }
    let serves = |it: &&Value| {
        condition(it, "Ready") == "True"
            && !meta::is_terminating(it)
            && meta::label(it, "node.kubernetes.io/exclude-from-external-load-balancers").is_none()
    };
    let lent =
        cluster.all("/nodes").filter(serves).flat_map(|it| tree::list(it, "status.addresses"));
    let lent: BTreeSet<&str> = lent.map(|it| tree::text(it, "address")).collect();
    // While no node is ready, what it had is as good as anything.
    if lent.is_empty() {
        return None;
    }
    if has.is_empty() && tree::text(service, "spec.externalTrafficPolicy") != "Local" {
        return Some("has no address".to_owned());
    }
    let dead = has.into_iter().find(|it| !lent.contains(it))?;
    Some(format!("has the address {dead}, which is of no ready node"))
}

fn given_back(cluster: &Settled<'_>, service: &Value) -> Option<String> {
    let is_held = meta::finalizers(service).contains(&CLEANUP) && is_ours(cluster, service);
    is_held.then(|| format!("needs no load balancer and keeps the finalizer {CLEANUP}"))
}

fn nameserver(cluster: &Settled<'_>, namespace: &Value) -> Option<String> {
    let system = meta::name(namespace);
    if system != "kube-system" || cluster.has_quota(system) {
        return None;
    }
    let Some(service) = cluster.get("/services", system, "kube-dns") else {
        return Some("has no Service kube-dns".to_owned());
    };
    // Who gives it a selector brings a nameserver of their own.
    let is_ours =
        tree::is_empty(tree::at(service, "spec.selector")) && !meta::is_terminating(service);
    let is_missing = is_ours && cluster.get(SLICES, system, "kube-dns").is_none();
    is_missing.then(|| "has no EndpointSlice kube-dns".to_owned())
}
