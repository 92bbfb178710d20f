//! Explains references to a Service that lead nowhere: a wrong name, namespace, port or `externalName`.

use std::net::IpAddr;

use kactor_json::{Value, json};
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::Finding;
use crate::near_miss::closest;
use crate::network_policy::protocol_of;
use crate::object::{join_truncated, kubectl_name, shell_word, title};

/// How an object or a program refers to a Service, which decides how it can reach one in another namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Referrer {
    DnsName,
    Ingress,
    /// An object with a field for the Service's namespace.
    Object,
}

/// Returns the command that sets the field at a JSON pointer.
pub(crate) fn set_command(object: &Value, pointer: &str, value: impl Into<Value>) -> String {
    let value: Value = value.into();
    let patch = format!(r#"[{{"op":"add","path":"{pointer}","value":{value}}}]"#);
    let kind = meta::kind(object).to_lowercase();
    format!("`kubectl patch {kind} {} --type json -p {}`", kubectl_name(object), shell_word(&patch))
}

pub(crate) async fn explain_missing(
    cluster: &Cluster<'_>,
    namespace: &str,
    name: &str,
    referrer: Referrer,
) -> Finding {
    let mut cause = format!("Service {name} does not exist in the namespace {namespace}.");
    let here = cluster.list(ApiResourceType::SERVICES, namespace).await.unwrap_or_default();
    let all = cluster.list(ApiResourceType::SERVICES, "").await.unwrap_or_default();
    let elsewhere: Vec<&str> =
        all.iter().filter(|it| meta::name(it) == name).map(meta::namespace).collect();
    let similar = closest(name, here.iter().map(meta::name));
    let fix = match (elsewhere.first(), similar) {
        // A near miss in the same namespace is more likely meant than a namesake in another.
        (Some(first), None) => {
            let other = closest(namespace, elsewhere.iter().copied()).unwrap_or(first);
            cause += &format!(" There is one in the namespace {}.", join_truncated(&elsewhere));
            match referrer {
                Referrer::DnsName => {
                    format!("If that one is meant, use the name {name}.{other}.svc.")
                }
                Referrer::Ingress => format!(
                    "An Ingress can use only the Services of its own namespace. If that one is meant, create the \
                     Ingress in the namespace {other}, and delete this one."
                ),
                Referrer::Object => {
                    format!("If that one is meant, set the namespace {other} in the reference.")
                }
            }
        }
        (_, Some(similar)) => {
            cause += &format!(" Service {similar} has a similar name.");
            let fix = format!("Use the name {similar}, or create Service {name}.");
            match elsewhere.first().filter(|_| referrer == Referrer::DnsName) {
                Some(other) => format!(
                    "{fix} If the one in the namespace {other} is meant, use {name}.{other}.svc."
                ),
                None if elsewhere.is_empty() => fix,
                None => format!(
                    "{fix} That name exists only in other namespaces: {}.",
                    join_truncated(&elsewhere)
                ),
            }
        }
        (None, None) if here.is_empty() => format!("Create Service {name}, or correct the name."),
        (None, None) => format!(
            "Create Service {name}, or use one that exists: {}.",
            join_truncated(here.iter().map(meta::name))
        ),
    };
    code::NOT_FOUND
        .proved(cause)
        .with_fix(fix)
        .with_path_link(format!("service/{namespace}/{name}"), "does not exist")
}

/// `port` is a number or a name.
pub(crate) fn explain_missing_port(
    service: &Value,
    port: &Value,
    protocol: Option<&str>,
) -> Finding {
    let ports = json::list(service, "spec.ports");
    let wanted = port_text(port) + &protocol.map(|it| format!("/{it}")).unwrap_or_default();
    let mut cause = format!("{} has no port {wanted}.", title(service));
    let fix = if let Some(index) = ports.iter().position(|it| it["port"] == *port) {
        let (actual, protocol) = (protocol_of(&ports[index]), protocol.unwrap_or("TCP"));
        cause += &format!(" Its port {port} is for {actual}.");
        let command = set_command(service, &format!("/spec/ports/{index}/protocol"), protocol);
        format!("If the program uses {protocol}, run {command}. Otherwise connect with {actual}.")
    } else if let Some(it) = ports.iter().find(|it| it["targetPort"] == *port) {
        cause +=
            &format!(" That is the port of its pods; the Service's own port is {}.", it["port"]);
        format!(
            "Use port {} instead of {} in the client, Ingress or route that names the Service.",
            it["port"],
            port_text(port)
        )
    } else if let Some(it) = ports.iter().find(|it| it["nodePort"] == *port) {
        cause += " That is its node port, which is open only on the addresses of nodes.";
        format!("Use port {} instead of {port}.", it["port"])
    } else {
        let describe = |it: &Value| {
            let name = json::opt_text(it, "name").map(|it| format!(" (named {it})"));
            format!("{}/{}{}", it["port"], protocol_of(it), name.unwrap_or_default())
        };
        let ports = join_truncated(ports.iter().map(describe));
        format!("Use one of its ports: {ports}. Or add the port to the Service.")
    };
    code::NO_SUCH_PORT
        .proved(cause)
        .with_fix(fix)
        .with_link(service, format!("has no port {wanted}"))
}

/// Prints a port's number or name.
pub(crate) fn port_text(port: &Value) -> String {
    port.as_str().map_or_else(|| port.to_string(), str::to_owned)
}

/// Returns `None` if the alias is a DNS name that may exist.
pub(crate) async fn explain_alias(cluster: &Cluster<'_>, service: &Value) -> Option<Finding> {
    let (subject, alias) = (title(service), json::opt_text(service, "spec.externalName")?);
    let without_scheme = alias.split_once("://").map_or(alias, |it| it.1);
    let host = without_scheme.split([':', '/']).next().unwrap_or_default();
    let set = |name: &str| set_command(service, "/spec/externalName", name);
    let finding = if host.parse::<IpAddr>().is_ok() {
        code::ALIAS_INVALID.proved(format!(
                "{subject} has the externalName {alias}, which DNS treats as a name and not as an IP address."
            )).with_fix(format!(
                "Recreate it as a ClusterIP Service without a selector, and add an EndpointSlice with the address \
                 {host}, the same ports and the label kubernetes.io/service-name={}.",
                meta::name(service)
            ))
    } else if host != alias {
        code::ALIAS_INVALID.proved(format!(
                "{subject} has the externalName {alias}, but a DNS alias has no scheme, port or path."
            )).with_fix(format!("Run {}, and let the clients choose the port.", set(host)))
    } else if host == "localhost" {
        code::ALIAS_INVALID
            .proved(format!(
                "{subject} is a DNS alias for localhost, which is each client's own pod."
            ))
            .with_fix("Set externalName to a name of the server that pods can reach.")
    } else {
        let (name, namespace, is_complete) = match alias.split('.').collect::<Vec<_>>()[..] {
            [name, namespace, "svc", _, ..] => (name, namespace, true),
            [name, namespace] | [name, namespace, "svc"] => (name, namespace, false),
            [name] => (name, meta::namespace(service), false),
            _ => return None,
        };
        let target = cluster.get(ApiResourceType::SERVICES, namespace, name).await;
        if is_complete && target.is_missing() {
            let finding = explain_missing(cluster, namespace, name, Referrer::Object).await;
            Finding {
                cause: format!("{subject} is a DNS alias for {alias}. {}", finding.cause),
                ..finding
            }
        } else if !is_complete && target.found().is_some() {
            code::ALIAS_INVALID.proved(format!(
                    "{subject} has the externalName {alias}, but search domains do not apply to a DNS alias."
                )).with_fix(format!(
                    "Use the full name. With the default cluster domain, run {}.",
                    set(&format!("{name}.{namespace}.svc.cluster.local"))
                ))
        } else {
            return None;
        }
    };
    Some(finding.with_link(service, "has an externalName that does not resolve"))
}

pub(crate) async fn endpoint_slices(cluster: &Cluster<'_>, service: &Value) -> Option<Vec<Value>> {
    let selector =
        LabelSelector::from_map(&json!({ "kubernetes.io/service-name": meta::name(service) }));
    cluster.select(ApiResourceType::ENDPOINT_SLICES, meta::namespace(service), &selector).await
}

pub fn ready_endpoints(slice: &Value) -> impl Iterator<Item = &Value> {
    json::list(slice, "endpoints").iter().filter(|it| it["conditions"]["ready"] != false)
}
