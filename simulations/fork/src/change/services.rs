//! Checks that Services keep their endpoints and ports, and that workloads that name one still find it.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_why::network_policy::protocol_of;
use kactor_why::object::{join_truncated, path};
use kactor_why::service::names::ready_endpoints;
use kactor_why::service::{is_port, target_port};

use super::configuration::references;
use super::containers::{declared_ports, describe_undeclared};
use super::report::{Category, ChangeReport};
use super::retirement;
use super::route_table::all_routes;
use super::state::{ClusterObjects, Workload, containers, mentions, settings};

pub(super) const SERVICES: &str = "//services/";

fn selector(service: &Value) -> LabelSelector {
    LabelSelector::from_map(&service["spec"]["selector"])
}

/// A DNS alias counts as one endpoint.
pub(super) fn n_endpoints(state: &ClusterObjects, service: &Value) -> usize {
    let selector = selector(service);
    if service["spec"]["type"] == "ExternalName" {
        return 1;
    }
    if selector.is_everything() {
        let slices = state.list("/discovery.k8s.io/endpointslices/", meta::namespace(service));
        let slices = slices.filter(|it| {
            meta::label(it, "kubernetes.io/service-name") == Some(meta::name(service))
                // These stay when the selector is removed, but are no longer updated.
                && meta::label(it, "endpointslice.kubernetes.io/managed-by") != Some("endpointslice-controller.k8s.io")
        });
        return slices.flat_map(ready_endpoints).count();
    }
    let pods = state.backends(service).into_iter().flat_map(|it| &it.ready);
    pods.filter(|it| selector.matches(meta::labels(it))).count()
}

/// Says why a reference to a Service leads nowhere. `port` is a number, a name, or `Null` for any port.
pub(super) fn describe_dead_backend(
    state: &ClusterObjects,
    (namespace, name): (&str, &str),
    port: &Value,
) -> Option<String> {
    let Some(service) = state.get(SERVICES, namespace, name) else {
        return Some(format!("Service {name} does not exist"));
    };
    let has_port = |it: &Value| is_port(it, port);
    let needs_port = !port.is_null() && service["spec"]["type"] != "ExternalName";
    if needs_port && !json::list(service, "spec.ports").iter().any(has_port) {
        return Some(format!("Service {name} has no port {port}"));
    }
    (n_endpoints(state, service) == 0 && !state.depends_on_driver(&path(service)))
        .then(|| format!("Service {name} has no ready endpoint"))
}

/// A word of a pod's settings that has the form of a Service's address.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub port: Option<i64>,
    /// It ends in `.svc` or `.svc.DOMAIN`, so it can be nothing else.
    pub is_qualified: bool,
}

pub(super) fn parse_addresses<'a>(text: &'a str, own_namespace: &'a str) -> Vec<Address<'a>> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-._:".contains(it));
    let parse = |word: &'a str| {
        let (host, port) = word.split_once(':').unwrap_or((word, ""));
        let (name, namespace, is_qualified) = match host.split('.').collect::<Vec<_>>()[..] {
            [name] => (name, own_namespace, false),
            [name, namespace] => (name, namespace, false),
            [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => {
                (name, namespace, true)
            }
            _ => return None,
        };
        (!name.is_empty()).then(|| Address {
            namespace,
            name,
            port: port.parse().ok(),
            is_qualified,
        })
    };
    words.filter_map(parse).collect()
}

/// Returns the addresses in a workload's settings and ConfigMaps. Secrets are not searched.
pub(super) fn addresses<'a>(
    state: &'a ClusterObjects,
    workload: &'a Workload,
) -> BTreeSet<Address<'a>> {
    let maps = references(&workload.pod).into_iter().filter(|it| it.kind == "ConfigMap");
    let values = maps.filter_map(|it| it.object(state)).flat_map(|it| json::entries(it, "data"));
    let texts =
        containers(&workload.pod).flat_map(settings).chain(values.filter_map(|it| it.1.as_str()));
    let all = texts.flat_map(|it| parse_addresses(it, workload.namespace()));
    all.filter(|it| it.is_qualified || state.get(SERVICES, it.namespace, it.name).is_some())
        .collect()
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for service in state.list(SERVICES, "") {
        if let Some(message) = describe_dead_end(state, service) {
            report.harm(Category::Traffic, &path(service), message);
        }
        let backends = state.backends(service);
        for port in json::list(service, "spec.ports") {
            let target = &port["targetPort"];
            // A pod without a named port gets no traffic for it, which is harmless as long as another pod has it.
            let has_target = backends.iter().any(|it| target_port(port, &it.pod).is_some());
            for backend in &backends {
                let problem = match target_port(port, &backend.pod) {
                    Some(number) => describe_undeclared(&backend.pod, number),
                    None => (!has_target).then(|| "no port has that name".to_owned()),
                };
                if let Some(problem) = problem {
                    let message =
                        format!("Its targetPort is {target}, but in {} {problem}.", backend.path);
                    report.harm(Category::Traffic, &path(service), message);
                }
            }
        }
    }
    for workload in state.active() {
        for Address { namespace, name, port, .. } in addresses(state, workload) {
            let problem = match (state.get(SERVICES, namespace, name), port) {
                (None, _) => "which does not exist".to_owned(),
                (Some(service), Some(port))
                    if !["", "None"].contains(&json::text(service, "spec.clusterIP"))
                        && !json::list(service, "spec.ports")
                            .iter()
                            .any(|it| it["port"] == port) =>
                {
                    format!("which has no port {port}")
                }
                _ => continue,
            };
            let message = format!("It is configured to use Service {namespace}/{name}, {problem}.");
            report.harm(Category::Traffic, &workload.path, message);
        }
    }
}

/// Says why a Service that has endpoints does not lead to them.
fn describe_dead_end(state: &ClusterObjects, service: &Value) -> Option<String> {
    if service["spec"]["type"] == "ExternalName" {
        let it = parse_addresses(json::text(service, "spec.externalName"), "")
            .pop()
            .filter(|it| it.is_qualified)?;
        let problem = describe_dead_backend(state, (it.namespace, it.name), &Value::Null)?;
        return Some(format!("Its externalName leads nowhere: {problem}."));
    }
    if !selector(service).is_everything() || service["spec"]["clusterIP"] == "None" {
        return None;
    }
    let slices = state.list("/discovery.k8s.io/endpointslices/", meta::namespace(service));
    let slices = slices
        .filter(|it| meta::label(it, "kubernetes.io/service-name") == Some(meta::name(service)));
    let offered = Vec::from_iter(
        slices
            .flat_map(|it| json::list(it, "ports"))
            .map(|it| (json::text(it, "name"), protocol_of(it))),
    );
    let mut ports = json::list(service, "spec.ports").iter();
    let port = ports.find(|it| {
        n_endpoints(state, service) > 0
            && !offered.contains(&(json::text(it, "name"), protocol_of(it)))
    })?;
    Some(format!(
        "Its endpoints have no port with the name and protocol of its port {}.",
        port["port"]
    ))
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    let routed: BTreeSet<_> = all_routes(before).iter().map(|it| it.service).collect();
    for old in before.list(SERVICES, "") {
        let (n_before, subject) = (n_endpoints(before, old), path(old));
        let problem = match after.find(SERVICES, old) {
            _ if n_before == 0 => continue,
            None if retirement::is_service_retired([before, after], old) => {
                report.warn(&subject, retirement::WARNING);
                continue;
            }
            None => {
                let clients = retirement::clients([before, after], old);
                let users = if clients.is_empty() {
                    String::new()
                } else {
                    format!(" and is still named by {}", join_truncated(clients))
                };
                Some(format!("It is deleted, although it has ready endpoints ({n_before}){users}."))
            }
            Some(new) => {
                let is_routed = routed.contains(&(meta::namespace(old), meta::name(old)));
                describe_lost_endpoints([before, after], [old, new])
                    .or_else(|| describe_lost_port([before, after], [old, new], is_routed))
            }
        };
        if let Some(message) = problem.filter(|_| !report.has_harm(&subject)) {
            report.harm(Category::Traffic, &subject, message);
        }
        if let Some(new) = after.find(SERVICES, old) {
            report_switch([before, after], [old, new], report);
            if old["spec"]["externalName"] != new["spec"]["externalName"]
                && !report.has_harm(&subject)
            {
                report.warn(&subject, "its clients now reach another server.");
            }
            let is_local = |it: &Value| it["spec"]["internalTrafficPolicy"] == "Local";
            if is_local(new) && !is_local(old) {
                let pods = after.backends(new).into_iter().flat_map(|it| &it.ready);
                let hosts = BTreeSet::from_iter(pods.map(|it| json::text(it, "spec.nodeName")));
                if let Some(node) =
                    after.list("//nodes/", "").map(meta::name).find(|it| !hosts.contains(it))
                {
                    let message = format!(
                        "With internalTrafficPolicy Local, clients on the node {node} reach no pod."
                    );
                    report.harm(Category::Traffic, &subject, message);
                }
            }
        }
    }
    for (old, new) in before.kept(after) {
        let earlier = variables(before, old);
        for (name, text) in variables(after, new).into_iter().filter(|it| is_address(it.0)) {
            let names_service = |state: &ClusterObjects, text: &str| {
                let addresses = parse_addresses(text, new.namespace());
                addresses.iter().any(|it| state.get(SERVICES, it.namespace, it.name).is_some())
            };
            if earlier.get(name).is_some_and(|it| *it != text && names_service(before, it))
                && !names_service(after, text)
                && !(report.has_harm(&new.path)
                    || text.is_empty()
                    || text.contains(['.', '$'])
                    || text.contains("localhost"))
            {
                let message = format!("{name} named a Service, and now names none that exists.");
                report.harm(Category::Traffic, &new.path, message);
            }
        }
    }
}

/// Returns the variables and ConfigMap entries of a workload that have a literal value.
pub(super) fn variables<'a>(
    state: &'a ClusterObjects,
    workload: &'a Workload,
) -> BTreeMap<&'a str, &'a str> {
    let maps = references(&workload.pod).into_iter().filter(|it| it.kind == "ConfigMap");
    let entries = maps.filter_map(|it| it.object(state)).flat_map(|it| json::entries(it, "data"));
    let variables = containers(&workload.pod).flat_map(|it| json::list(it, "env"));
    let all = entries.chain(variables.map(|it| (json::text(it, "name"), &it["value"])));
    all.filter_map(|it| Some((it.0, it.1.as_str()?))).collect()
}

/// Whether a variable's name says that it holds an address.
fn is_address(name: &str) -> bool {
    ["HOST", "URL", "URI", "ADDR", "SERVER", "ENDPOINT"]
        .iter()
        .any(|it| name.to_uppercase().contains(it))
}

/// Reports a Service whose pods are replaced by those of another program. That may be intended, as for a maintenance
/// page, so it is a harm only if the objects show that the new pods have another job.
fn report_switch(
    [before, after]: [&ClusterObjects; 2],
    [old, new]: [&Value; 2],
    report: &mut ChangeReport,
) {
    if old["spec"]["selector"] == new["spec"]["selector"] {
        return;
    }
    let (earlier, later, subject) = (before.backends(old), after.backends(new), path(new));
    let Some(from) = earlier.first() else { return };
    let is_related = |to: &Workload| {
        earlier.iter().any(|it| {
            it.path == to.path || it.programs().iter().any(|it| to.programs().contains(it))
        })
    };
    for to in later.iter().filter(|it| !is_related(it)) {
        let targets = |service: &Value| {
            Vec::from_iter(
                json::list(service, "spec.ports").iter().filter_map(|it| target_port(it, &to.pod)),
            )
        };
        let services = before.list(SERVICES, to.namespace());
        let services =
            services.filter(|it| before.backends(it).iter().any(|it| it.path == to.path));
        let served: Vec<i64> = services.flat_map(targets).collect();
        let listens = targets(new).iter().any(|it| {
            served.contains(it)
                || declared_ports(&to.pod).contains(it)
                || mentions(&to.pod, &it.to_string())
        });
        let has_other_job = before.workloads.contains_key(&to.path)
            && (!served.is_empty()
                || to.is_batch()
                || (to.kind() == "DaemonSet" && from.kind() != "DaemonSet"));
        let switch =
            format!("now leads to {}, which runs other images than {}", to.path, from.path);
        if listens || !has_other_job {
            report.warn(&subject, &format!("it {switch}."));
        } else if !report.has_harm(&subject) {
            let message =
                format!("It {switch}, and nothing shows that it listens on the targetPort.");
            report.harm(Category::Traffic, &subject, message);
        }
    }
}

fn describe_lost_endpoints(
    [before, after]: [&ClusterObjects; 2],
    [old, new]: [&Value; 2],
) -> Option<String> {
    let selects_template = |state: &ClusterObjects, service: &Value| {
        state.backends(service).iter().any(|it| selector(service).matches(meta::labels(&it.pod)))
    };
    let (backends, selector) = (after.backends(new), selector(new));
    if n_endpoints(after, new) > 0 {
        return (!backends.is_empty()
            && selects_template(before, old)
            && !selects_template(after, new))
        .then(|| {
            format!("It loses its endpoints at the next restart: new pods do not match {selector}.")
        });
    }
    let is_stopped =
        |it: &Workload| after.workloads.get(&it.path).is_none_or(|it| it.replicas == 0);
    let cause = match before.backends(old).into_iter().find(|it| is_stopped(it)) {
        _ if selector.is_everything() => {
            "it has no selector and no EndpointSlice of its own".to_owned()
        }
        _ if !backends.is_empty() && after.is_still_changing => return None,
        _ if !backends.is_empty() => "none of its pods is ready".to_owned(),
        Some(stopped) => format!("{} no longer runs", stopped.path),
        None => format!("its selector {selector} matches no pod"),
    };
    Some(format!("It loses all of its endpoints: {cause}."))
}

/// The ports of a Service behind an Ingress may change together with that Ingress, which is checked separately.
fn describe_lost_port(
    [before, after]: [&ClusterObjects; 2],
    [old, new]: [&Value; 2],
    is_routed: bool,
) -> Option<String> {
    let exposure = |it: &Value| {
        ["NodePort", "LoadBalancer"].iter().position(|kind| it["spec"]["type"] == *kind)
    };
    if exposure(new) < exposure(old) {
        let kind = json::text(old, "spec.type");
        return Some(format!(
            "It is no longer of type {kind}, so clients outside the cluster lose it."
        ));
    }
    if new["spec"]["type"] == "ExternalName" {
        return (old["spec"]["type"] != "ExternalName")
            .then(|| "It becomes a DNS alias and no longer leads to its pods.".to_owned());
    }
    for port in json::list(old, "spec.ports") {
        let (number, protocol) = (&port["port"], protocol_of(port));
        let mut ports =
            json::list(new, "spec.ports").iter().filter(|it| protocol_of(it) == protocol);
        let Some(kept) = ports.clone().find(|it| it["port"] == *number) else {
            if is_routed && ports.any(|it| it["targetPort"] == port["targetPort"]) {
                continue;
            }
            return Some(format!(
                "Its port {number}/{protocol} is removed, so clients that use it fail."
            ));
        };
        if !port["nodePort"].is_null() && port["nodePort"] != kept["nodePort"] {
            return Some(format!("Its node port {} is no longer served.", port["nodePort"]));
        }
        for backend in after.backends(new) {
            let Some(earlier) = before.workloads.get(&backend.path) else { continue };
            let (Some(from), Some(to)) =
                (target_port(port, &earlier.pod), target_port(kept, &backend.pod))
            else {
                continue;
            };
            let is_declared = declared_ports(&backend.pod).contains(&to);
            if !is_declared && declared_ports(&earlier.pod).contains(&to) {
                return Some(format!(
                    "Its targetPort is {to}, which {} no longer declares.",
                    backend.path
                ));
            }
            let is_same_program =
                earlier.pod["spec"]["containers"] == backend.pod["spec"]["containers"];
            if from != to
                && is_same_program
                && !is_declared
                && !mentions(&backend.pod, &to.to_string())
            {
                return Some(format!(
                    "Its targetPort moves from {from} to {to}, but nothing shows that {} listens there.",
                    backend.path
                ));
            }
        }
    }
    None
}
