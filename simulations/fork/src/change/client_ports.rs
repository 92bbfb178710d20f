//! Checks that the port with which a workload's variable names a Service still leads somewhere.
//!
//! A headless Service reaches ports that nothing declares, and `X_PORT` need not belong to `X_HOST`. So a port counts
//! as wrong only if the same variable named the same Service, with a known port or none, before the change.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::object::join_truncated;
use kactor_why::service::target_port;

use super::codes::UNKNOWN_ADDRESS;
use super::report::ChangeReport;
use super::services::{SERVICES, parse_addresses, variables};
use super::state::{ClusterObjects, Workload, declared_ports, mentions};

/// Returns for each variable and the Service that it names why the port is wrong, if it is.
fn check_ports<'a>(
    state: &'a ClusterObjects,
    client: &'a Workload,
) -> BTreeMap<[&'a str; 3], Option<String>> {
    let (variables, mut results) = (variables(state, client), BTreeMap::new());
    for (name, text) in &variables {
        let port_name = [("HOSTNAME", "PORT"), ("HOST", "PORT"), ("host", "port")]
            .iter()
            .find_map(|(host, port)| Some(format!("{}{port}", name.strip_suffix(host)?)))
            .unwrap_or_default();
        let separate_port = variables.get(port_name.as_str()).and_then(|it| it.parse().ok());
        for address in parse_addresses(text, client.namespace()) {
            let Some(service) = state.get(SERVICES, address.namespace, address.name) else {
                continue;
            };
            let source = if address.port.is_some() { *name } else { port_name.as_str() };
            let problem = address
                .port
                .or(separate_port)
                .and_then(|it| describe_unknown(state, client, service, it));
            results.insert(
                [*name, address.namespace, address.name],
                problem.map(|it| format!("{source} {it}")),
            );
        }
    }
    results
}

fn describe_unknown(
    state: &ClusterObjects,
    client: &Workload,
    service: &Value,
    port: i64,
) -> Option<String> {
    let (ports, backends) = (json::list(service, "spec.ports"), state.backends(service));
    let is_headless = service["spec"]["clusterIP"] == "None";
    let mut known = BTreeSet::from_iter(ports.iter().filter_map(|it| it["port"].as_i64()));
    for backend in backends.iter().filter(|_| is_headless) {
        known.extend(declared_ports(&backend.pod));
        known.extend(ports.iter().filter_map(|it| target_port(it, &backend.pod)));
        known.extend(mentions(&backend.pod, &port.to_string()).then_some(port));
    }
    // For a Service's own pods, the variables may say where to listen.
    let is_own = backends.iter().any(|it| it.path == client.path);
    (!is_own
        && service["spec"]["type"] != "ExternalName"
        && !known.is_empty()
        && !known.contains(&port))
    .then(|| {
        let known = join_truncated(known.iter().map(i64::to_string));
        format!("names port {port}, but Service {} has only {known}.", meta::full_name(service))
    })
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for (old, new) in before.kept(after) {
        let earlier = check_ports(before, old);
        for (key, problem) in check_ports(after, new) {
            if let (Some(None), Some(message)) = (earlier.get(&key), problem)
                && !report.has(&new.path, &[UNKNOWN_ADDRESS])
            {
                report.likely(UNKNOWN_ADDRESS, &new.path, message);
            }
        }
    }
}
