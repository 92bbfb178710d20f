//! Translates Gateways and their attached HTTPRoutes into routes, certificates and status.
//!
//! Reference: gateway.networking.k8s.io/v1. All Gateways share this host's two ports. A listener must use one of them
//! or its protocol's default port, and listeners are distinguished by hostname.

use std::collections::BTreeSet;

use kactor_protocol::store::Key;
use kactor_view::{Selector, json};
use serde_json::{Value, json};

use super::grants::ObjectRef;
use super::http_routes::{CompiledRoute, compile};
use super::{
    CONTROLLER, DesiredStatus, GATEWAY_GROUP, Routing, RoutingInputs, RoutingObjects, key_of, name,
    namespace,
};
use crate::conditions::{DesiredCondition, conditions};
use crate::route_table::{Entrypoint, HostMatch};

/// A listener of a Gateway, to which routes attach.
struct GatewayListener<'a> {
    gateway: &'a Value,
    spec: &'a Value,
    /// `None` if the listener is not served; a condition gives the reason.
    entrypoint: Option<Entrypoint>,
    conditions: Vec<DesiredCondition>,
    n_attached: usize,
}

/// Returns the GatewayClasses of this controller.
pub(super) fn classes(objects: &RoutingObjects) -> Vec<&Value> {
    let is_ours = |it: &&Value| json::text(it, "/spec/controllerName") == CONTROLLER;
    objects.undeleted("gatewayclasses").filter(is_ours).collect()
}

/// Returns the Gateways of these classes.
pub(super) fn managed<'a>(objects: &'a RoutingObjects, classes: &[&Value]) -> Vec<&'a Value> {
    let is_ours = |it: &&Value| {
        let class = json::text(it, "/spec/gatewayClassName");
        classes.iter().any(|it| name(it) == class)
    };
    objects.undeleted("gateways").filter(is_ours).collect()
}

pub(super) fn build(inputs: &RoutingInputs<'_>, routing: &mut Routing) {
    let classes = classes(inputs.objects);
    for class in &classes {
        let desired = [DesiredCondition::satisfied("Accepted", "Accepted")];
        set_status(
            routing,
            "gatewayclasses",
            class,
            json!({"conditions": build_conditions(inputs, class, class, &desired)}),
        );
    }
    let gateways = managed(inputs.objects, &classes);
    let mut listeners: Vec<GatewayListener<'_>> = Vec::new();
    for gateway in gateways.iter().copied() {
        routing.served.extend(key_of(GATEWAY_GROUP, "gateways", gateway));
        for spec in json::list(gateway, "/spec/listeners") {
            listeners.push(build_listener(inputs, routing, gateway, spec));
        }
    }
    for route in inputs.objects.undeleted("httproutes") {
        attach_route(inputs, routing, route, &mut listeners);
    }
    for gateway in gateways {
        let gateway_listeners = listeners.iter().filter(|it| std::ptr::eq(it.gateway, gateway));
        set_gateway_status(inputs, routing, gateway, &gateway_listeners.collect::<Vec<_>>());
    }
}

fn set_status(routing: &mut Routing, resource: &str, object: &Value, status: Value) {
    if let Some(key) = key_of(GATEWAY_GROUP, resource, object) {
        routing.statuses.push(DesiredStatus { key, status });
    }
}

/// Builds the conditions of `object`. `holder` has the current conditions: it is either the object itself or an entry
/// of its status.
fn build_conditions(
    inputs: &RoutingInputs<'_>,
    object: &Value,
    holder: &Value,
    desired: &[DesiredCondition],
) -> Vec<Value> {
    let pointer = if std::ptr::eq(object, holder) { "/status/conditions" } else { "/conditions" };
    let generation = json::int(object, "/metadata/generation").unwrap_or(0);
    conditions(json::list(holder, pointer), desired, generation, inputs.now)
}

fn build_listener<'a>(
    inputs: &RoutingInputs<'_>,
    routing: &mut Routing,
    gateway: &'a Value,
    spec: &'a Value,
) -> GatewayListener<'a> {
    let entrypoint = listener_entrypoint(inputs, spec);
    let accepted = match &entrypoint {
        Ok(_) => DesiredCondition::satisfied("Accepted", "Accepted"),
        Err(condition) => condition.clone(),
    };
    let resolved_refs = match entrypoint {
        Ok(Entrypoint::Https) => resolve_certificates(inputs, routing, gateway, spec),
        _ => DesiredCondition::satisfied("ResolvedRefs", "ResolvedRefs"),
    };
    let programmed = match &entrypoint {
        Ok(entrypoint) if !inputs.open_entrypoints.contains(entrypoint) => {
            let message = format!("port {} is not open", inputs.ports.port(*entrypoint));
            DesiredCondition::unsatisfied("Programmed", "Pending", message)
        }
        Ok(_) if resolved_refs.is_true => DesiredCondition::satisfied("Programmed", "Programmed"),
        _ => DesiredCondition::unsatisfied("Programmed", "Invalid", "the listener is not valid"),
    };
    let conditions = vec![accepted, programmed, resolved_refs];
    GatewayListener { gateway, spec, entrypoint: entrypoint.ok(), conditions, n_attached: 0 }
}

fn listener_entrypoint(
    inputs: &RoutingInputs<'_>,
    spec: &Value,
) -> Result<Entrypoint, DesiredCondition> {
    let (listener_entrypoint, default_port) = match json::text(spec, "/protocol") {
        "HTTP" => (Entrypoint::Http, 80),
        "HTTPS" => (Entrypoint::Https, 443),
        other => {
            let message = format!("protocol {other} is not supported; use HTTP or HTTPS");
            return Err(DesiredCondition::unsatisfied("Accepted", "UnsupportedProtocol", message));
        }
    };
    let (port, served_port) =
        (json::int(spec, "/port").unwrap_or(0), inputs.ports.port(listener_entrypoint));
    if port != i64::from(served_port) && port != default_port {
        let message = format!("this protocol is only served on port {served_port}");
        return Err(DesiredCondition::unsatisfied("Accepted", "PortUnavailable", message));
    }
    if listener_entrypoint == Entrypoint::Https
        && json::opt_text(spec, "/tls/mode").is_some_and(|it| it != "Terminate")
    {
        let message = "only TLS mode Terminate is supported";
        return Err(DesiredCondition::unsatisfied("Accepted", "UnsupportedValue", message));
    }
    Ok(listener_entrypoint)
}

/// Adds the listener's certificates and returns its ResolvedRefs condition.
fn resolve_certificates(
    inputs: &RoutingInputs<'_>,
    routing: &mut Routing,
    gateway: &Value,
    spec: &Value,
) -> DesiredCondition {
    let unresolved = |reason: &'static str, message: String| {
        DesiredCondition::unsatisfied("ResolvedRefs", reason, message)
    };
    let references = json::list(spec, "/tls/certificateRefs");
    if references.is_empty() {
        return unresolved(
            "InvalidCertificateRef",
            "the listener has no certificateRefs".to_owned(),
        );
    }
    let mut condition = DesiredCondition::satisfied("ResolvedRefs", "ResolvedRefs");
    for reference in references {
        let gateway_namespace = namespace(gateway);
        let secret_namespace = json::opt_text(reference, "/namespace").unwrap_or(gateway_namespace);
        let secret = json::text(reference, "/name");
        let grant_request = ObjectRef {
            from: ("Gateway", gateway_namespace),
            to: ("Secret", secret_namespace, secret),
        };
        let is_secret = json::opt_text(reference, "/kind").is_none_or(|it| it == "Secret")
            && json::text(reference, "/group").is_empty();
        if !grant_request.is_granted(inputs.objects) {
            condition = unresolved(
                "RefNotPermitted",
                format!("no ReferenceGrant permits the reference to {secret_namespace}/{secret}"),
            );
            continue;
        }
        let key = Key::new("", "secrets", secret_namespace, secret).ok().filter(|_| is_secret);
        if !key
            .is_some_and(|it| routing.add_certificate(inputs, it, &[json::text(spec, "/hostname")]))
        {
            let message = format!(
                "{secret_namespace}/{secret} is not a Secret with a usable certificate and key"
            );
            condition = unresolved("InvalidCertificateRef", message);
        }
    }
    condition
}

/// Attaches a route to the listeners that it references, and sets its status.
fn attach_route(
    inputs: &RoutingInputs<'_>,
    routing: &mut Routing,
    route: &Value,
    listeners: &mut [GatewayListener<'_>],
) {
    let mut compiled: Option<CompiledRoute> = None;
    let (mut parents, mut bindings) = (Vec::new(), BTreeSet::new());
    for parent in json::list(route, "/spec/parentRefs") {
        let parent_namespace = json::opt_text(parent, "/namespace").unwrap_or(namespace(route));
        let is_gateway = json::opt_text(parent, "/kind").is_none_or(|it| it == "Gateway")
            && json::opt_text(parent, "/group").is_none_or(|it| it == GATEWAY_GROUP);
        let is_referenced = |it: &&mut GatewayListener<'_>| {
            is_gateway
                && namespace(it.gateway) == parent_namespace
                && name(it.gateway) == json::text(parent, "/name")
        };
        let gateway_listeners: Vec<&mut GatewayListener<'_>> =
            listeners.iter_mut().filter(is_referenced).collect();
        if gateway_listeners.is_empty() {
            continue; // The Gateway belongs to another controller.
        }
        let compiled = compiled.get_or_insert_with(|| compile(inputs, routing, route));
        let accepted = match &compiled.routes {
            Err(feature) => {
                let message = format!("{feature} is not supported");
                DesiredCondition::unsatisfied("Accepted", "UnsupportedValue", message)
            }
            Ok(_) => attach_to_parent(inputs, route, parent, gateway_listeners, &mut bindings),
        };
        parents.push((parent, [accepted, compiled.resolved_refs.clone()]));
    }
    let Some(compiled) = compiled else {
        // The route no longer references one of our Gateways: remove our status entries.
        if json::list(route, "/status/parents").iter().any(is_our_parent_status) {
            set_route_status(inputs, routing, route, parents);
        }
        return;
    };
    for (entrypoint, host) in
        bindings.into_iter().map(|(entrypoint, host)| (entrypoint, parse_host(&host)))
    {
        let routes = compiled.routes.iter().flatten().cloned();
        routing.routes.extend(routes.map(|mut it| {
            it.host = host.clone();
            (entrypoint, it)
        }));
    }
    set_route_status(inputs, routing, route, parents);
}

/// Attaches the route to one parent, recording the entrypoints and hostnames at which it is served.
fn attach_to_parent(
    inputs: &RoutingInputs<'_>,
    route: &Value,
    parent: &Value,
    gateway_listeners: Vec<&mut GatewayListener<'_>>,
    bindings: &mut BTreeSet<(Entrypoint, String)>,
) -> DesiredCondition {
    let hosts = json::texts(route, "/spec/hostnames");
    let hosts = if hosts.is_empty() { vec![String::new()] } else { hosts };
    let (section, port) = (json::opt_text(parent, "/sectionName"), json::int(parent, "/port"));
    let mut condition = DesiredCondition::unsatisfied(
        "Accepted",
        "NoMatchingParent",
        "the Gateway has no matching listener",
    );
    for listener in gateway_listeners {
        let spec = listener.spec;
        let matches_parent_ref = section.is_none_or(|it| it == json::text(spec, "/name"))
            && port.is_none_or(|it| Some(it) == json::int(spec, "/port"));
        if !matches_parent_ref {
            continue;
        }
        if !allows_route(inputs, listener, route) {
            if !condition.is_true {
                let message = "the listener does not allow routes of this kind from this namespace";
                condition =
                    DesiredCondition::unsatisfied("Accepted", "NotAllowedByListeners", message);
            }
            continue;
        }
        let listener_hostname = json::text(spec, "/hostname");
        let common: Vec<String> =
            hosts.iter().filter_map(|it| common_host(listener_hostname, it)).collect();
        if common.is_empty() {
            if !condition.is_true {
                let message = "no hostname of the route matches the listener";
                condition = DesiredCondition::unsatisfied(
                    "Accepted",
                    "NoMatchingListenerHostname",
                    message,
                );
            }
            continue;
        }
        listener.n_attached += 1;
        condition = DesiredCondition::satisfied("Accepted", "Accepted");
        if let Some(entrypoint) = listener.entrypoint {
            bindings.extend(common.into_iter().map(|it| (entrypoint, it)));
        }
    }
    condition
}

fn allows_route(inputs: &RoutingInputs<'_>, listener: &GatewayListener<'_>, route: &Value) -> bool {
    let allowed = &listener.spec["allowedRoutes"];
    let kinds = json::list(allowed, "/kinds");
    if !kinds.is_empty() && !kinds.iter().any(|it| json::text(it, "/kind") == "HTTPRoute") {
        return false;
    }
    match json::opt_text(allowed, "/namespaces/from").unwrap_or("Same") {
        "All" => true,
        "Same" => namespace(listener.gateway) == namespace(route),
        "Selector" => {
            let selector = Selector::parse(allowed["namespaces"].get("selector"));
            let key = Key::new("", "namespaces", "", namespace(route)).ok();
            let route_namespace = key.and_then(|it| inputs.cache.namespaces().get(&it));
            route_namespace.is_some_and(|it| selector.matches(&it.meta.labels))
        }
        _ => false,
    }
}

/// Returns the intersection of two hostname patterns. An empty name matches every host.
fn common_host(listener: &str, route: &str) -> Option<String> {
    let is_within = |narrow: &str, wide: &str| match wide.strip_prefix('*') {
        _ if wide.is_empty() || narrow == wide => true,
        Some(suffix) => {
            narrow.trim_start_matches('*').len() > suffix.len() && narrow.ends_with(suffix)
        }
        None => false,
    };
    if is_within(route, listener) {
        Some(route.to_lowercase())
    } else if is_within(listener, route) {
        Some(listener.to_lowercase())
    } else {
        None
    }
}

fn parse_host(text: &str) -> HostMatch {
    match text.strip_prefix('*') {
        _ if text.is_empty() => HostMatch::Any,
        Some(suffix) => HostMatch::MultiLabel(suffix.to_owned()),
        None => HostMatch::Exact(text.to_owned()),
    }
}

fn is_our_parent_status(parent: &Value) -> bool {
    json::text(parent, "/controllerName") == CONTROLLER
}

/// Sets the route's status, preserving the entries of other controllers.
fn set_route_status(
    inputs: &RoutingInputs<'_>,
    routing: &mut Routing,
    route: &Value,
    parents: Vec<(&Value, [DesiredCondition; 2])>,
) {
    let current = json::list(route, "/status/parents");
    let mut parent_statuses: Vec<Value> =
        current.iter().filter(|it| !is_our_parent_status(it)).cloned().collect();
    for (parent, desired) in parents {
        let previous =
            current.iter().find(|it| is_our_parent_status(it) && it["parentRef"] == *parent);
        let parent_conditions =
            build_conditions(inputs, route, previous.unwrap_or(&Value::Null), &desired);
        parent_statuses.push(json!({"parentRef": parent, "controllerName": CONTROLLER, "conditions": parent_conditions}));
    }
    set_status(routing, "httproutes", route, json!({"parents": parent_statuses}));
}

fn set_gateway_status(
    inputs: &RoutingInputs<'_>,
    routing: &mut Routing,
    gateway: &Value,
    gateway_listeners: &[&GatewayListener<'_>],
) {
    let is_healthy = |it: &&&GatewayListener<'_>| it.conditions.iter().all(|it| it.is_true);
    let n_healthy = gateway_listeners.iter().filter(is_healthy).count();
    let accepted = match gateway_listeners.iter().all(|it| it.entrypoint.is_some()) {
        true => DesiredCondition::satisfied("Accepted", "Accepted"),
        false => {
            let any_valid = gateway_listeners.iter().any(|it| it.entrypoint.is_some());
            let message = "not every listener is valid".to_owned();
            let (kind, reason) = ("Accepted", "ListenersNotValid");
            DesiredCondition { kind, is_true: any_valid, reason, message }
        }
    };
    let programmed = match n_healthy {
        0 => DesiredCondition::unsatisfied("Programmed", "Invalid", "no listener is served"),
        _ => DesiredCondition::satisfied("Programmed", "Programmed"),
    };
    let current = json::list(gateway, "/status/listeners");
    let listeners = gateway_listeners.iter().map(|it| {
        let name = json::text(it.spec, "/name");
        let previous = current.iter().find(|it| json::text(it, "/name") == name);
        json!({
            "name": name,
            "supportedKinds": [{"group": GATEWAY_GROUP, "kind": "HTTPRoute"}],
            "attachedRoutes": it.n_attached,
            "conditions": build_conditions(inputs, gateway, previous.unwrap_or(&Value::Null), &it.conditions),
        })
    });
    let listeners: Vec<Value> = listeners.collect();
    let gateway_conditions = build_conditions(inputs, gateway, gateway, &[accepted, programmed]);
    set_status(
        routing,
        "gateways",
        gateway,
        json!({"conditions": gateway_conditions, "listeners": listeners}),
    );
}
