//! Decides whether a Service's defect harms anybody. Charts and operators declare many Services and ports that nothing
//! calls, so a defect alone is only a note.

use std::time::Duration;

use kactor_facts::{ConnectionFailure, FailedConnection};
use kactor_json::Value;
use kactor_model::{json, meta};

use super::is_port;
use super::selector::has_other_service;
use crate::cluster::{ApiResourceType, Cluster};
use crate::code::{self, Code, Confidence};
use crate::finding::Finding;
use crate::ingress::rules::is_redirect;
use crate::object::{operator_of, title};
use crate::selection::{has_finished, is_headless, is_ready};

/// The most pods whose facts are read.
const PODS_MAX: usize = 4;
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(300);
const ROUTES: [ApiResourceType; 2] = [
    ApiResourceType::INGRESSES,
    ApiResourceType::new("gateway.networking.k8s.io/v1", "httproutes"),
];
/// A Service that is not needed yet, or not at all, looks like this too.
const IDLE_STATES: [Code; 5] = [
    code::SCALED_TO_ZERO,
    code::NO_PODS,
    code::NO_ENDPOINTS,
    code::PORT_CLOSED,
    code::UNREADY_ENDPOINT,
];

/// `port` is the number of the defective port, or `Null` if no port works. `ready` has the Service's ready pods.
pub(super) async fn weigh(
    cluster: &Cluster<'_>,
    service: &Value,
    port: &Value,
    ready: &[Value],
    defect: Finding,
) -> Finding {
    let is_failure_of_pod = defect.objects().any(|it| meta::kind(it) == "Pod" && !is_ready(it));
    if is_failure_of_pod || !defect.is_problem() {
        return defect;
    }
    if let Some(refusal) = find_refusal(cluster, service, port, ready, defect.code).await {
        return defect.with_evidence(refusal);
    }
    if defect.code == code::SCALED_TO_ZERO {
        return defect.into_note();
    }
    if let Some(route) = find_route(cluster, service, port).await {
        return defect.with_evidence(format!("{} sends requests to it.", title(&route)));
    }
    let is_published = matches!(json::text(service, "spec.type"), "LoadBalancer" | "NodePort");
    let has_detour = !ready.is_empty() && has_other_service(cluster, service, &ready[0]).await;
    // A port that is published beside a working one is an option that is off, and one without pods serves nobody.
    let is_meant = !IDLE_STATES.contains(&defect.code) || is_published && !ready.is_empty();
    let is_by_hand = operator_of(service).is_none() && !is_headless(service);
    match port.is_null() && is_by_hand && is_meant && !has_detour {
        true => Finding { confidence: Confidence::Likely, ..defect },
        false => defect.into_note().with_evidence("Nothing is known to call it."),
    }
}

async fn find_route(cluster: &Cluster<'_>, service: &Value, number: &Value) -> Option<Value> {
    let port = json::list(service, "spec.ports").iter().find(|it| it["port"] == *number);
    let is_backend = |backend: &Value| {
        let named = json::find(backend, "port.number").or(json::find(backend, "port.name"));
        let named = named.unwrap_or(&backend["port"]);
        backend["name"] == meta::name(service)
            && backend["weight"] != 0
            && port.is_none_or(|it| it["port"] == *named || it["name"] == *named)
    };
    for resource in ROUTES {
        let routes = cluster.all(resource, meta::namespace(service)).await;
        if let Some(route) =
            routes.into_iter().find(|it| !is_redirect(it) && backends(it).any(is_backend))
        {
            return Some(route);
        }
    }
    None
}

/// The references to Services in an Ingress or an HTTPRoute.
fn backends(route: &Value) -> impl Iterator<Item = &Value> {
    let of_rules = json::list(route, "spec.rules").iter().flat_map(|rule| {
        let paths = json::list(rule, "http.paths").iter();
        paths.map(|it| json::get(it, "backend.service")).chain(json::list(rule, "backendRefs"))
    });
    of_rules.chain([json::get(route, "spec.defaultBackend.service")])
}

/// Looks for a recent connection that a node stopped because of the defect.
async fn find_refusal(
    cluster: &Cluster<'_>,
    service: &Value,
    port: &Value,
    ready: &[Value],
    code: Code,
) -> Option<String> {
    let addresses = json::texts(service, "spec.clusterIPs");
    let ports = json::list(service, "spec.ports").iter();
    let ports = Vec::from_iter(ports.filter(|it| is_port(it, port)));
    let is_refused = |it: &FailedConnection| match it.failure {
        ConnectionFailure::NoEndpoints => addresses.contains(&it.peer.to_string()),
        ConnectionFailure::IngressDenied => {
            code == code::PORT_ISOLATED
                && ports.iter().any(|own| own["targetPort"] == i64::from(it.port))
        }
        ConnectionFailure::EgressDenied | ConnectionFailure::DeniedByPeer => false,
    };
    let pods = match ready {
        [] if !is_headless(service) => likely_callers(cluster, service).await,
        _ if code == code::PORT_ISOLATED => ready.to_vec(),
        _ => Vec::new(),
    };
    for pod in pods.iter().take(PODS_MAX) {
        let failures = cluster.facts(pod).await?.failed_connections.unwrap_or_default();
        let is_recent = |it: &FailedConnection| cluster.age(it.last_seen) <= Some(REFUSAL_AGE_MAX);
        if let Some(it) = failures.iter().find(|it| is_refused(it) && is_recent(it)) {
            let client = if ready.is_empty() { title(pod) } else { it.peer.to_string() };
            let time = it.last_seen.rfc3339();
            return Some(format!("A connection from {client} last failed at {time}."));
        }
    }
    None
}

/// The running pods of the Service's namespace; first those whose containers mention its name.
async fn likely_callers(cluster: &Cluster<'_>, service: &Value) -> Vec<Value> {
    let mut pods = cluster.all(ApiResourceType::PODS, meta::namespace(service)).await;
    pods.retain(|it| !has_finished(it) && it["status"]["podIP"].is_string());
    pods.sort_by_cached_key(|it| {
        (!it["spec"]["containers"].to_string().contains(meta::name(service)), is_ready(it))
    });
    pods
}
