//! Suspects among the hosts that a container calls: those that its node saw fail, and those that its spec names.

use std::cmp::Reverse;
use std::net::IpAddr;

use kactor_facts::{ConnectionFailure, FailedConnection, FailedLookup, LookupFailure};
use kactor_json::{Value, json};
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;

use super::addresses::{self, Address};
use super::case::{Case, Suspect};
use crate::cluster::ApiResourceType;
use crate::code::{CONNECTIONS_FAILED, LOOKUP_FAILS, PEER_NOT_READY, PEERS_WAIT};
use crate::dns;
use crate::evidence::describe_duration;
use crate::finding::Finding;
use crate::fix::Fix;
use crate::selection::{is_behind, is_ready};

/// The most addresses of the spec that are checked.
const ADDRESSES_MAX: usize = 6;
/// The most failed lookups, and the most failed connections, that are checked.
const FAILURES_MAX: usize = 3;
const DNS_PORT: u16 = 53;

/// A failure that the node saw. It is proved if the container needs that host and the objects still show the fault.
pub(super) struct Observed {
    pub suspect: Suspect,
    pub count: u64,
    pub last_seen: Timestamp,
}

/// Checks the addresses of the spec, and those in the output that lead to a Service or to the pod itself.
pub(super) async fn suspects(case: &Case<'_>) -> Vec<Suspect> {
    let (pod, mut addresses) = (case.container.pod, addresses::configured(case));
    let printed: Vec<Address> =
        case.output.words().into_iter().filter_map(Address::recognize).collect();
    let is_calling = !addresses.is_empty() || !printed.is_empty();
    let services = if is_calling { case.cluster.services_near(pod).await } else { Vec::new() };
    let is_near = |address: &Address| {
        let is_service = |it: &Value| {
            meta::name(it) == address.first_label()
                || it["spec"]["clusterIP"] == address.host.as_str()
        };
        address.is_loopback() || services.iter().any(is_service)
    };
    // The port of a URL in a file may be a default that does not apply, as for an upstream of nginx.
    addresses.retain(|it| {
        it.is_explicit
            || case.output.names(&it.host)
            || !it.is_secret && it.port != Some(80) && is_near(it)
    });
    for address in printed {
        // A resolver may print each step of its search list.
        let is_step =
            address.host.ends_with(".cluster.local") && address.host.split('.').count() < 5;
        if is_near(&address) && !is_step && addresses.iter().all(|it| it.host != address.host) {
            addresses.push(address);
        }
    }
    addresses.sort_by_key(|it| !case.output.names(&it.host));
    let mut suspects = Vec::new();
    for address in addresses.iter().take(ADDRESSES_MAX) {
        let suspect = examine(case, &services, &address.host, address.port, false).await;
        suspects.extend(suspect.map(|it| it.about(&address.host)));
    }
    if suspects.is_empty() {
        let blocked = dns::explain_blocked_lookup(case.cluster, pod).await;
        suspects.extend(blocked.map(|it| Suspect::from(it).guess_unless(false)));
    }
    suspects
}

/// Explains the lookups and connections that failed since the run began.
pub(super) async fn observed(case: &Case<'_>) -> Vec<Observed> {
    let start = json::time(case.run, "startedAt");
    let mut lookups = case.facts.failed_lookups.clone().unwrap_or_default();
    let mut connections = case.facts.failed_connections.clone().unwrap_or_default();
    // Clients probe for names with an underscore, and do without them.
    lookups.retain(|it| Some(it.last_seen) >= start && !it.name.starts_with('_'));
    connections
        .retain(|it| Some(it.last_seen) >= start && it.failure != ConnectionFailure::IngressDenied);
    if lookups.is_empty() && connections.is_empty() {
        return Vec::new();
    }
    let configured = addresses::configured(case);
    let services = case.cluster.services_near(case.container.pod).await;
    lookups.sort_by_key(|it| Reverse((find_name(&configured, &it.name).is_some(), it.last_seen)));
    connections.sort_by_key(|it| Reverse((is_needed(&configured, it), it.last_seen)));
    let mut all = Vec::new();
    for it in connections.iter().take(FAILURES_MAX) {
        let suspect = connection(case, &services, it, is_needed(&configured, it)).await;
        all.push(Observed { suspect, count: it.count, last_seen: it.last_seen });
    }
    for it in lookups.iter().take(FAILURES_MAX) {
        let suspect = lookup(case, &services, it, find_name(&configured, &it.name)).await;
        all.push(Observed { suspect, count: it.count, last_seen: it.last_seen });
    }
    for it in &mut all {
        let age = case.cluster.age(it.last_seen).map(describe_duration);
        let last = age.map(|it| format!(", the last one {it} ago")).unwrap_or_default();
        it.suspect.finding.cause += &format!(" Failures that its node saw: {}{last}.", it.count);
    }
    all
}

/// The node drops what looks like a search domain from a name.
fn find_name<'a>(configured: &'a [Address], name: &str) -> Option<&'a Address> {
    configured.iter().find(|it| it.host == name || it.host.starts_with(&format!("{name}.")))
}

/// A policy may be meant to stop a program's calls to the internet, such as a check for updates.
fn is_needed(configured: &[Address], it: &FailedConnection) -> bool {
    let is_private = match it.peer {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    it.failure != ConnectionFailure::EgressDenied
        || is_private
        || configured.iter().any(|known| known.is_explicit && known.port == Some(it.port))
}

async fn connection(
    case: &Case<'_>,
    services: &[Value],
    it: &FailedConnection,
    is_needed: bool,
) -> Suspect {
    let (peer, port) = (it.peer.to_string(), it.port);
    let service = services.iter().find(|it| it["spec"]["clusterIP"] == peer.as_str());
    let host = service.map_or(peer.as_str(), meta::name);
    let blocked = match port == DNS_PORT {
        true => {
            dns::explain_blocked_lookup(case.cluster, case.container.pod).await.map(Suspect::from)
        }
        false => examine(case, services, host, Some(port), true).await,
    };
    let obstacle = match it.failure {
        ConnectionFailure::NoEndpoints => "found no ready endpoint",
        _ => "were dropped by a NetworkPolicy",
    };
    let suspect = match blocked {
        Some(suspect) if is_needed => suspect.proved(),
        Some(suspect) => suspect,
        None => Suspect::new(
            CONNECTIONS_FAILED,
            format!("its connections to {host}:{port} {obstacle}; the objects show no fault now"),
            "If that has been corrected, wait for its next attempt, or restart the pod.",
        ),
    };
    suspect.about(host)
}

async fn lookup(
    case: &Case<'_>,
    services: &[Value],
    it: &FailedLookup,
    known: Option<&Address>,
) -> Suspect {
    let (name, port) = (it.name.as_str(), known.and_then(|it| it.port));
    if known.is_some_and(|it| it.is_secret) && !case.output.names(name) {
        let reason = "its lookups of a host that a Secret names fail";
        let fix = "Check the name in that Secret, and its DNS record.";
        return Suspect::new(LOOKUP_FAILS, reason, fix).about(name);
    }
    let host = known.filter(|it| !it.is_secret).map_or(name, |it| it.host.as_str());
    let suffix = dns::explain_wrong_suffix(case.cluster, case.container.pod, host).await;
    // A short name that the cluster lacks goes upstream at the end of the search list.
    let fault = examine(case, services, host, port, true).await;
    let (result, fix) = match it.failure {
        LookupFailure::NotFound => {
            ("found no address", "Correct the name, or create its DNS record.")
        }
        LookupFailure::UpstreamFailed => (
            "got no answer from the node's nameservers",
            "Check the name, and the nameservers in /etc/resolv.conf on the pod's node.",
        ),
    };
    let suspect = match suffix.map(Suspect::from).or(fault) {
        Some(suspect) if known.is_some() => suspect.proved(),
        Some(suspect) => suspect,
        None => Suspect::new(LOOKUP_FAILS, format!("its lookups of {host} {result}"), fix),
    };
    suspect.about(name)
}

/// `is_seen` says that the node saw a call to the host fail.
async fn examine(
    case: &Case<'_>,
    services: &[Value],
    host: &str,
    port: Option<u16>,
    is_seen: bool,
) -> Option<Suspect> {
    let pod = case.container.pod;
    let finding = dns::explain_peer(case.cluster, pod, host, port).await?;
    let labels: Vec<&str> = host.split('.').take(2).collect();
    let is_named = |it: &Value| labels.contains(&meta::name(it)) || it["spec"]["clusterIP"] == host;
    let own = services.iter().find(|it| is_named(it) && is_behind(it, pod));
    let Some(service) = own.filter(|_| finding.code == PEER_NOT_READY) else {
        return Some(finding.into());
    };
    // A list of seeds names members that need not exist, and one that fails has its own finding.
    if is_ready(pod) {
        return None;
    }
    // A pod often names its own Service, which lacks the pod only as a result of the failure.
    let member = (labels.get(1) == Some(&meta::name(service))).then_some(labels[0]);
    let member = member.filter(|it| *it != meta::name(service));
    if member.is_none() && !is_seen && !case.container.runs_to_completion() {
        return None;
    }
    let finding = match fix_deadlock(case, service, member).await {
        Some(fix) => Finding { code: PEERS_WAIT, ..finding }.with_fix(fix),
        None => finding,
    };
    Some(Suspect::from(finding).guess_unless(is_seen || !case.has_exited()))
}

/// Returns the fix for an unready pod that waits for its own Service, or for a member of it.
async fn fix_deadlock(case: &Case<'_>, service: &Value, member: Option<&str>) -> Option<Fix> {
    let (name, namespace) = (meta::name(service), meta::namespace(service));
    if member.is_none() && case.container.runs_to_completion() {
        return Some(format!("Remove the wait: Service {name} selects this very pod.").into());
    }
    let mut steps = Vec::new();
    if !json::is_true(service, "spec.publishNotReadyAddresses") {
        let spec = json!({ "publishNotReadyAddresses": true });
        steps.push(Fix::merge("Set publishNotReadyAddresses: true in the Service:", service, spec));
    }
    if let Some(member) = member
        && case.cluster.get(ApiResourceType::PODS, namespace, member).await.is_missing()
    {
        let (set, ordinal) = member.rsplit_once('-')?;
        let set = case.cluster.find(ApiResourceType::STATEFUL_SETS, namespace, set).await?;
        if ordinal.parse::<i64>().ok()? >= json::integer(&set, "spec.replicas")?
            || set["spec"]["podManagementPolicy"] == "Parallel"
        {
            return None;
        }
        let step = format!(
            "Recreate the StatefulSet with podManagementPolicy: Parallel, so that {member} starts."
        );
        steps.push(step.into());
    }
    let wait = Fix::from(format!("The pods of Service {name} wait for each other to be ready."));
    Some(wait.and(steps.into_iter().reduce(Fix::and)?))
}
