//! Computes from the objects which Gateway API routes are attached and resolved. No Gateway controller runs on a copy,
//! so the status there is stale.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_why::object::{path, title};

use super::certificates::describe_unusable_secret;
use super::report::{Category, ChangeReport};
use super::state::ClusterObjects;

pub(super) const GROUP: &str = "gateway.networking.k8s.io";
const GATEWAYS: &str = "/gateway.networking.k8s.io/gateways/";
const LISTENER_SETS: &str = "/gateway.networking.k8s.io/listenersets/";
const CLASSES: &str = "/gateway.networking.k8s.io/gatewayclasses/";

/// A host, which is empty for every host, and the listener that serves it. That is `Null` for a mesh route.
type Attachment<'a> = (&'a str, &'a Value);

pub(super) fn routes(state: &ClusterObjects) -> Vec<&Value> {
    let kinds = ["http", "grpc", "tls", "tcp", "udp"].iter();
    kinds.flat_map(|kind| state.list(&format!("/{GROUP}/{kind}routes/"), "")).collect()
}

pub(super) fn namespace_of<'a>(reference: &'a Value, owner: &'a Value) -> &'a str {
    json::opt_text(reference, "namespace").unwrap_or(meta::namespace(owner))
}

pub(super) fn or_null(list: &[Value]) -> &[Value] {
    if list.is_empty() { &[Value::Null] } else { list }
}

fn includes(pattern: &str, host: &str) -> bool {
    pattern.is_empty()
        || pattern == host
        || pattern.strip_prefix('*').is_some_and(|it| host.ends_with(it))
}

fn common_host<'a>(a: &'a str, b: &'a str) -> Option<&'a str> {
    if includes(a, b) { Some(b) } else { includes(b, a).then_some(a) }
}

fn allows_namespace(state: &ClusterObjects, rule: &Value, owner: &Value, other: &Value) -> bool {
    let namespace = state.get("//namespaces/", "", meta::namespace(other)).unwrap_or_default();
    match rule["from"].as_str() {
        Some("All") => true,
        Some("None") => false,
        Some("Selector") => LabelSelector::from_object(&rule["selector"])
            .is_ok_and(|it| it.matches(meta::labels(namespace))),
        _ => meta::namespace(owner) == meta::namespace(other),
    }
}

fn allows_kind(listener: &Value, kind: &str) -> bool {
    let kinds = json::list(&listener["allowedRoutes"], "kinds");
    let fits = match listener["protocol"].as_str() {
        Some("HTTP" | "HTTPS") => matches!(kind, "HTTPRoute" | "GRPCRoute"),
        Some("TLS") => matches!(kind, "TLSRoute" | "TCPRoute"),
        Some("TCP") => kind == "TCPRoute",
        Some("UDP") => kind == "UDPRoute",
        other => other.is_some_and(|it| it.contains('/')),
    };
    fits && (kinds.is_empty() || kinds.iter().any(|it| it["kind"] == kind))
}

/// Returns the Gateway of a Gateway or ListenerSet, or why no controller serves it.
fn served_gateway<'a>(state: &'a ClusterObjects, owner: &'a Value) -> Result<&'a Value, String> {
    let mut gateway = owner;
    if meta::kind(owner) != "Gateway" {
        let parent = &owner["spec"]["parentRef"];
        let allows = |it: &&Value| {
            let rule = &it["spec"]["allowedListeners"]["namespaces"];
            rule["from"].is_string() && allows_namespace(state, rule, it, owner)
        };
        let found = state.get(GATEWAYS, namespace_of(parent, owner), json::text(parent, "name"));
        gateway =
            found.filter(allows).ok_or_else(|| format!("no Gateway allows {}", title(owner)))?;
    }
    let class = json::text(gateway, "spec.gatewayClassName");
    state
        .get(CLASSES, "", class)
        .map(|_| gateway)
        .ok_or_else(|| format!("GatewayClass {class} does not exist"))
}

fn attach<'a>(
    state: &'a ClusterObjects,
    route: &'a Value,
    parent: &'a Value,
) -> Result<Vec<Attachment<'a>>, String> {
    let hosts = or_null(json::list(route, "spec.hostnames"))
        .iter()
        .map(|it| it.as_str().unwrap_or_default());
    let (kind, name) =
        (json::opt_text(parent, "kind").unwrap_or("Gateway"), json::text(parent, "name"));
    let prefix = match kind {
        "Gateway" => GATEWAYS,
        "ListenerSet" => LISTENER_SETS,
        _ => return Ok(hosts.map(|it| (it, &Value::Null)).collect()),
    };
    let owner = state
        .get(prefix, namespace_of(parent, route), name)
        .ok_or_else(|| format!("{kind} {name} does not exist"))?;
    served_gateway(state, owner)?;
    let all = json::list(owner, "spec.listeners");
    let mut listeners = Vec::from_iter(all);
    let mut keep = |test: &dyn Fn(&Value) -> bool, what: &str| {
        listeners.retain(|it| test(it));
        if listeners.is_empty() {
            Err(format!("{kind} {name} has no listener {what}"))
        } else {
            Ok(())
        }
    };
    let (section, port) = (&parent["sectionName"], &parent["port"]);
    keep(&|it| section.is_null() || it["name"] == *section, &format!("named {section}"))?;
    keep(&|it| port.is_null() || it["port"] == *port, &format!("for it on port {port}"))?;
    keep(
        &|it| allows_kind(it, meta::kind(route)),
        "whose protocol and allowedRoutes fit its kind",
    )?;
    keep(
        &|it| allows_namespace(state, &it["allowedRoutes"]["namespaces"], owner, route),
        "whose allowedRoutes admit its namespace",
    )?;
    keep(
        &|it| !all.iter().any(|other| are_in_conflict(it, other)),
        "for it that is free of port conflicts",
    )?;
    let common = |it: &'a Value| {
        hosts.clone().filter_map(move |host| {
            Some((common_host(it["hostname"].as_str().unwrap_or_default(), host)?, it))
        })
    };
    let found = Vec::from_iter(listeners.into_iter().flat_map(common));
    if found.is_empty() {
        Err(format!("{kind} {name} has no listener for it whose hostname matches"))
    } else {
        Ok(found)
    }
}

fn are_in_conflict(a: &Value, b: &Value) -> bool {
    let protocols = [a, b].map(|it| it["protocol"].as_str().unwrap_or_default());
    a["port"] == b["port"]
        && protocols[0] != protocols[1]
        && !protocols.contains(&"UDP")
        && protocols.iter().any(|it| matches!(*it, "HTTP" | "TCP"))
}

pub(super) fn attachments<'a>(state: &'a ClusterObjects, route: &'a Value) -> Vec<Attachment<'a>> {
    json::list(route, "spec.parentRefs")
        .iter()
        .filter_map(|it| attach(state, route, it).ok())
        .flatten()
        .collect()
}

/// Says why `owner` may not use the Service or Secret of another namespace.
fn describe_missing_grant(
    state: &ClusterObjects,
    owner: &Value,
    kind: &str,
    reference: &Value,
) -> Option<String> {
    let (namespace, name) = (namespace_of(reference, owner), json::text(reference, "name"));
    let is_source = |it: &Value| {
        it["group"] == GROUP
            && it["kind"] == meta::kind(owner)
            && it["namespace"] == meta::namespace(owner)
    };
    let is_target = |it: &Value| {
        json::text(it, "group").is_empty()
            && it["kind"] == kind
            && json::opt_text(it, "name").is_none_or(|it| it == name)
    };
    let mut grants = state.list("/gateway.networking.k8s.io/referencegrants/", namespace);
    let is_allowed = namespace == meta::namespace(owner)
        || grants.any(|it| {
            json::list(it, "spec.from").iter().any(is_source)
                && json::list(it, "spec.to").iter().any(is_target)
        });
    (!is_allowed).then(|| format!("no ReferenceGrant permits the use of {kind} {namespace}/{name}"))
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for route in routes(state) {
        let mut harm = |message| report.harm(Category::Traffic, &path(route), message);
        for problem in json::list(route, "spec.parentRefs")
            .iter()
            .filter_map(|it| attach(state, route, it).err())
        {
            harm(format!("It is not attached: {problem}."));
        }
        let backends =
            json::list(route, "spec.rules").iter().flat_map(|it| json::list(it, "backendRefs"));
        for backend in backends.filter(|it| it["weight"] != 0 && json::text(it, "group").is_empty())
        {
            let problem = match json::opt_text(backend, "kind").filter(|it| *it != "Service") {
                Some(kind) => Some(format!("a backend has the kind {kind}, not Service")),
                None => describe_missing_grant(state, route, "Service", backend),
            };
            problem.into_iter().for_each(|it| harm(format!("Its requests fail: {it}.")));
        }
    }
    for owner in state.list(GATEWAYS, "").chain(state.list(LISTENER_SETS, "")) {
        let mut harm = |message| report.harm(Category::Traffic, &path(owner), message);
        if let Err(problem) = served_gateway(state, owner) {
            harm(format!("It is not served: {problem}."));
        }
        let has_issuer = json::entries(owner, "metadata.annotations")
            .any(|it| it.0.starts_with("cert-manager.io/"));
        for listener in json::list(owner, "spec.listeners")
            .iter()
            .filter(|it| it["tls"]["mode"] != "Passthrough")
        {
            for reference in json::list(listener, "tls.certificateRefs")
                .iter()
                .filter(|it| json::text(it, "group").is_empty())
            {
                let name = json::text(reference, "name");
                let problem = describe_missing_grant(state, owner, "Secret", reference).or_else(
                    || match state.get("//secrets/", namespace_of(reference, owner), name) {
                        Some(secret) => describe_unusable_secret(secret, &listener["hostname"]),
                        None => (!has_issuer).then(|| format!("Secret {name} does not exist")),
                    },
                );
                problem.into_iter().for_each(|it| {
                    harm(format!("TLS on its port {} fails: {it}.", listener["port"]))
                });
            }
        }
    }
    for policy in state.list("/gateway.networking.k8s.io/backendtlspolicies/", "") {
        for it in json::list(policy, "spec.validation.caCertificateRefs")
            .iter()
            .filter(|it| it["kind"] == "ConfigMap")
        {
            let name = json::text(it, "name");
            if state
                .get("//configmaps/", meta::namespace(policy), name)
                .is_none_or(|it| it["data"]["ca.crt"].is_null())
            {
                let message = format!(
                    "Requests to its backends fail: there is no ConfigMap {name} with a ca.crt."
                );
                report.harm(Category::Traffic, &path(policy), message);
            }
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    let entrypoint = |listener: &Value| {
        format!("{} port {}", listener["protocol"].as_str().unwrap_or_default(), listener["port"])
    };
    let served = routes(after).into_iter().flat_map(|it| attachments(after, it));
    let served = BTreeSet::from_iter(served.map(|it| (entrypoint(it.1), it.0)));
    for route in routes(before) {
        // A host that is lost on every port is reported with its paths.
        for (host, listener) in attachments(before, route) {
            let (wanted, mut kept) =
                (entrypoint(listener), served.iter().filter(|it| includes(it.1, host)));
            if !served.contains(&(wanted.clone(), host))
                && kept.clone().next().is_some()
                && !kept.any(|it| it.0 == wanted)
                && !listener.is_null()
            {
                let host = if host.is_empty() { "*" } else { host };
                report.harm(
                    Category::Traffic,
                    &path(route),
                    format!("The host {host} is no longer served on {wanted}."),
                );
            }
        }
    }
    for old in before.list(GATEWAYS, "") {
        let Some(new) = after.find(GATEWAYS, old) else { continue };
        let controller = |state: &ClusterObjects, it: &Value| {
            state
                .get(CLASSES, "", json::text(it, "spec.gatewayClassName"))
                .map(|it| it["spec"]["controllerName"].clone())
        };
        if controller(after, new)
            .is_some_and(|it| controller(before, old).is_some_and(|old| old != it))
        {
            report.unverified.insert(format!(
                "{}: it moves to another controller, which may not run",
                path(new)
            ));
        }
        if json::list(old, "spec.addresses")
            .iter()
            .any(|it| !json::list(new, "spec.addresses").contains(it))
        {
            report.harm(
                Category::Traffic,
                &path(new),
                "It gives up an address in spec.addresses.".to_owned(),
            );
        }
        for it in json::list(new, "spec.listeners")
            .iter()
            .flat_map(|it| json::list(it, "tls.certificateRefs"))
        {
            let name = json::text(it, "name");
            let exists = [before, after]
                .map(|state| state.get("//secrets/", namespace_of(it, new), name).is_some());
            if exists == [true, false] && !report.has_harm(&path(new)) {
                report.harm(
                    Category::Traffic,
                    &path(new),
                    format!("It loses the certificate in Secret {name}."),
                );
            }
        }
    }
}
