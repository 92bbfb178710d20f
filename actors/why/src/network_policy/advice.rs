//! Describes the rules of NetworkPolicies, and says how a policy nearly allows a connection that it blocks. Performs no
//! I/O.

use kactor_json::{Value, json};
use kactor_model::labels::print_object;
use kactor_model::{json, meta};

use crate::network_policy::{
    Connection, Direction, Peer, allows_port, matches_peer, named_port, protocol_of, selects,
};
use crate::object::{join_truncated, title};
use crate::service::names::{port_text, set_command};
use crate::service::selector::{describe_labels, labels_value, stable_labels};

pub(crate) const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// Returns the start of a sentence, such as `NetworkPolicies a, b block`.
pub(crate) fn policies_that(policies: &[&Value], verb: &str) -> String {
    let names = join_truncated(policies.iter().map(|it| meta::name(it)));
    match policies {
        [_] => format!("NetworkPolicy {names} {verb}s"),
        _ => format!("NetworkPolicies {names} {verb}"),
    }
}

pub(crate) fn describe_peer(peer: &Value, policy: &Value) -> String {
    if let Some(cidr) = json::opt_text(peer, "ipBlock.cidr") {
        let except = json::texts(peer, "ipBlock.except");
        return if except.is_empty() {
            cidr.to_owned()
        } else {
            format!("{cidr} except {}", join_truncated(except))
        };
    }
    let describe = |noun: &str, selector: &Value| match selects_all(selector) {
        true => format!("all {noun}"),
        false => format!("{noun} with {}", print_object(selector)),
    };
    let namespaces = match &peer["namespaceSelector"] {
        Value::Null => format!("the namespace {}", meta::namespace(policy)),
        selector => describe("namespaces", selector),
    };
    format!("{} in {namespaces}", describe("pods", &peer["podSelector"]))
}

pub(crate) fn selects_all(selector: &Value) -> bool {
    json::is_empty(&selector["matchLabels"]) && json::is_empty(&selector["matchExpressions"])
}

/// Returns what a policy allows, such as `ingress on port 80/TCP from all pods in the namespace shop`.
pub(crate) fn describe_rules(policy: &Value, direction: Direction) -> String {
    let (_, rules, peers) = direction.fields();
    let describe = |rule: &Value| {
        let describe_port = |it: &Value| match (&it["port"], it["endPort"].as_i64()) {
            (Value::Null, _) => format!("any/{}", protocol_of(it)),
            (first, Some(last)) => format!("{first}-{last}/{}", protocol_of(it)),
            (port, None) => format!("{}/{}", port_text(port), protocol_of(it)),
        };
        let ports = match json::list(rule, "ports") {
            [] => "any port".to_owned(),
            ports => format!("port {}", join_truncated(ports.iter().map(describe_port))),
        };
        let others: Vec<String> =
            json::list(rule, peers).iter().take(5).map(|it| describe_peer(it, policy)).collect();
        let others = if others.is_empty() { "anywhere".to_owned() } else { others.join(" OR ") };
        format!("on {ports} {peers} {others}")
    };
    match json::list(policy, rules) {
        [] => format!("no {}", direction.word()),
        rules => format!("{} {}", direction.word(), join_truncated(rules.iter().map(describe))),
    }
}

/// Returns the command that adds a rule to a policy.
pub(crate) fn add_rule_command(policy: &Value, direction: Direction, rule: Value) -> String {
    let pointer = format!("/spec/{}", direction.word());
    match json::list(policy, direction.fields().1) {
        [] => set_command(policy, &pointer, vec![rule]),
        _ => set_command(policy, &format!("{pointer}/-"), rule),
    }
}

pub(crate) fn allow_dns_fix(policy: &Value, direction: Direction) -> String {
    let mut rule =
        json!({ "ports": [{ "port": 53, "protocol": "UDP" }, { "port": 53, "protocol": "TCP" }] });
    if direction == Direction::Egress {
        let namespace = json!({ "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } });
        let pods = json!({ "matchLabels": { "k8s-app": "kube-dns" } });
        json::set(
            &mut rule,
            "to",
            json!([{ "namespaceSelector": namespace, "podSelector": pods }]),
        );
        let is_meant = |it: &Value| {
            let [peer] = json::list(it, "to") else { return false };
            !json::list(it, "ports").is_empty()
                && allows_port(it, &Value::Null, 53, "UDP")
                && json::entries(&peer["namespaceSelector"], "matchLabels")
                    .any(|it| *it.1 == "kube-system")
        };
        if let Some(index) = json::list(policy, "spec.egress").iter().position(is_meant) {
            let command =
                set_command(policy, &format!("/spec/egress/{index}/to"), rule["to"].clone());
            return format!("Correct the selectors of its rule for port 53: {command}.");
        }
    }
    format!(
        "Allow port 53 over UDP and TCP to cluster DNS: {}.",
        add_rule_command(policy, direction, rule)
    )
}

/// If a rule names a Service's port instead of the port of its pods, returns the explanation and the fix.
pub(crate) fn explain_service_port(
    policy: &Value,
    direction: Direction,
    rule_index: usize,
    (service_port, pod_port): (i64, i64),
) -> Option<(String, String)> {
    let rule = json::list(policy, direction.fields().1).get(rule_index)?;
    let index = json::list(rule, "ports")
        .iter()
        .position(|it| it["port"] == service_port && service_port != pod_port)?;
    let pointer = format!("/spec/{}/{rule_index}/ports/{index}/port", direction.word());
    Some((
        format!(
            " It allows the Service's port {service_port}, but policies apply to the pod's port {pod_port}."
        ),
        format!("Name the pod's port in the rule: {}.", set_command(policy, &pointer, pod_port)),
    ))
}

/// If a rule that does not allow the port names it for another protocol, returns the explanation and the fix.
pub(crate) fn explain_protocol(
    policy: &Value,
    direction: Direction,
    rule_index: usize,
    (pod, port): (&Value, i64),
    protocol: &str,
) -> Option<(String, String)> {
    let rule = json::list(policy, direction.fields().1).get(rule_index)?;
    let is_port = |it: &&Value| {
        it["port"] == port
            || it["port"].as_str().is_some_and(|name| named_port(pod, name, protocol) == Some(port))
    };
    let actual = json::list(rule, "ports")
        .iter()
        .filter(is_port)
        .map(protocol_of)
        .find(|it| *it != protocol)?;
    let default =
        if actual == "TCP" { ", which is the default if a rule names no protocol" } else { "" };
    let pointer = format!("/spec/{}/{rule_index}/ports/-", direction.word());
    Some((
        format!(
            " The rule of {} for port {port} allows only {actual}{default}.",
            meta::name(policy)
        ),
        format!(
            "Add the protocol to that rule: {}.",
            set_command(policy, &pointer, json!({ "port": port, "protocol": protocol }))
        ),
    ))
}

/// Returns what to add to the cause, and the fix. `blocking` is not empty.
pub(crate) fn advise(
    blocking: &[&Value],
    connection: &Connection<'_>,
    direction: Direction,
    service_port: Option<i64>,
) -> (String, String) {
    let Connection { source, destination, port, protocol } = *connection;
    let other = if direction == Direction::Ingress { source } else { destination };
    let (_, rules, peers_field) = direction.fields();
    let (mut nearest, mut is_named) = (None, false);
    for policy in blocking {
        for (index, rule) in json::list(policy, rules).iter().enumerate() {
            let peers = json::list(rule, peers_field);
            if peers.is_empty() || peers.iter().any(|it| matches_peer(it, policy, other)) {
                let ports = (service_port.unwrap_or(port), port);
                if let Some(advice) =
                    explain_protocol(policy, direction, index, (&destination.pod, port), protocol)
                        .or_else(|| explain_service_port(policy, direction, index, ports))
                {
                    return advice;
                }
            } else if allows_port(rule, &destination.pod, port, protocol) {
                let detail = peers.iter().find_map(|it| describe_mismatch(it, policy, other));
                // A rule that names the port was written for this traffic.
                let names_port = !json::list(rule, "ports").is_empty();
                if let Some(detail) =
                    detail.filter(|_| nearest.is_none() || names_port && !is_named)
                {
                    (nearest, is_named) = (Some((*policy, detail)), names_port);
                }
            }
        }
    }
    let (policy, detail) = nearest.unwrap_or_else(|| {
        let policy =
            blocking.iter().find(|it| !json::list(it, rules).is_empty()).unwrap_or(&blocking[0]);
        (
            *policy,
            format!(
                " The policy {} allows {}.",
                meta::name(policy),
                describe_rules(policy, direction)
            ),
        )
    });
    let mut rule = json!({ "ports": [{ "port": port, "protocol": protocol }] });
    let peer = peer_for(other, policy);
    let allowed = describe_peer(&peer, policy);
    json::set(&mut rule, peers_field, vec![peer]);
    let command = add_rule_command(policy, direction, rule);
    let scope = match selects_all(&policy["spec"]["podSelector"]) {
        true => format!(
            " The policy {} selects all pods in the namespace {}, so all get this rule; to limit it, put the rule in a \
             new policy with a narrower podSelector.",
            meta::name(policy),
            meta::namespace(policy)
        ),
        false => String::new(),
    };
    (
        detail,
        format!(
            "If this traffic is intended, allow {} {peers_field} {allowed}: {command}.{scope}",
            direction.word()
        ),
    )
}

/// Returns the narrowest lasting peer that matches `other`.
fn peer_for(other: &Peer, policy: &Value) -> Value {
    if other.pod.is_null() || json::is_true(&other.pod, "spec.hostNetwork") {
        let cidr = other.addresses.first().map(|it| ipnet::IpNet::from(*it).to_string());
        return json!({ "ipBlock": { "cidr": cidr.unwrap_or_default() } });
    }
    let mut peer =
        json!({ "podSelector": { "matchLabels": labels_value(&stable_labels(&other.pod)) } });
    let namespace = meta::namespace(&other.pod);
    if namespace != meta::namespace(policy) {
        let selector = json!({ "matchLabels": { "kubernetes.io/metadata.name": namespace } });
        json::set(&mut peer, "namespaceSelector", selector);
    }
    peer
}

/// Says why a peer does not match, if one of its two selectors does.
fn describe_mismatch(peer: &Value, policy: &Value, other: &Peer) -> Option<String> {
    if other.pod.is_null() || !peer["ipBlock"].is_null() {
        return None;
    }
    let (subject, namespace) = (title(&other.pod), meta::namespace(&other.pod));
    let (pods, namespaces) = (&peer["podSelector"], &peer["namespaceSelector"]);
    let is_local = namespace == meta::namespace(policy);
    let is_in_namespace =
        if namespaces.is_null() { is_local } else { selects(namespaces, &other.namespace_labels) };
    let reason = match (selects(pods, meta::labels(&other.pod)), is_in_namespace) {
        (false, false) => return None,
        (true, true) => format!("{subject} has hostNetwork, so that no selector matches it"),
        (false, true) => format!("{subject} has {}", describe_labels(&stable_labels(&other.pod))),
        (true, false) if namespaces.is_null() => {
            format!(
                "{subject} is in the namespace {namespace}, and the rule has no namespaceSelector"
            )
        }
        (true, false) => {
            let labels =
                json::text_map(&json!({ "labels": other.namespace_labels.clone() }), "labels");
            format!("the namespace {namespace} has {}", describe_labels(&labels))
        }
    };
    let conjunction = match selects_all(pods) || namespaces.is_null() {
        true => "",
        false => {
            " Selectors in one list item must both match (AND); as two items, either is enough (OR)."
        }
    };
    Some(format!(" It allows {}, but {reason}.{conjunction}", describe_peer(peer, policy)))
}
