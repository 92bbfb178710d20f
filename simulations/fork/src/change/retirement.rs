//! Recognizes the removal of a whole application that, as far as the objects show, nothing uses.
//!
//! A workload without a Service never counts: it takes its work from elsewhere, so no object would show its use.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_model::{json, meta};

use super::configuration::references;
use super::route_table::all_routes;
use super::services::SERVICES;
use super::state::{ClusterObjects, Workload, containers, settings};
use super::{extensions, policies};

pub(super) const WARNING: &str =
    "It is deleted with its application, which no remaining object is seen to use.";

pub(super) fn is_service_retired(states: [&ClusterObjects; 2], service: &Value) -> bool {
    let backends = states[0].backends(service);
    !backends.is_empty() && backends.iter().all(|it| is_workload_retired(states, it))
}

pub(super) fn is_workload_retired(states: [&ClusterObjects; 2], workload: &Workload) -> bool {
    let [before, after] = states;
    let services = before.list(SERVICES, workload.namespace());
    let services = Vec::from_iter(
        services.filter(|it| before.backends(it).iter().any(|it| it.path == workload.path)),
    );
    let mut ports = containers(&workload.pod).flat_map(|it| json::list(it, "ports"));
    !services.is_empty()
        && !json::is_true(&workload.pod, "spec.hostNetwork")
        && !ports.any(|it| it["hostPort"].as_i64().is_some_and(|it| it > 0))
        && services.iter().all(|service| {
            after.find(SERVICES, service).is_none()
                && before.backends(service).iter().all(|it| !after.workloads.contains_key(&it.path))
                && !states.iter().any(|it| is_exposed(it, service))
                && clients(states, service).is_empty()
                && !policies::admits_remaining(states, service)
        })
}

fn is_exposed(state: &ClusterObjects, service: &Value) -> bool {
    let id = (meta::namespace(service), meta::name(service));
    let is_alias = |it: &Value| names(json::text(it, "spec.externalName"), "", service);
    !["", "ClusterIP"].contains(&json::text(service, "spec.type"))
        || !json::list(service, "spec.externalIPs").is_empty()
        || all_routes(state).iter().any(|it| it.service == id)
        || extensions::calls(state, service)
        || state.list(SERVICES, "").any(is_alias)
}

/// Returns the remaining workloads that name the Service. The earlier ConfigMaps and Secrets count too, because running
/// pods may still have their values.
pub(super) fn clients<'a>(states: [&'a ClusterObjects; 2], service: &Value) -> Vec<&'a str> {
    let is_client = |workload: &Workload| {
        let is_named = |text: &str| names(text, workload.namespace(), service);
        let sources = references(&workload.pod);
        let sources = sources.iter().flat_map(|it| states.map(|state| it.object(state))).flatten();
        let mut values = sources.flat_map(|source| {
            json::entries(source, "data").filter_map(move |it| match meta::kind(source) {
                "Secret" => String::from_utf8(STANDARD.decode(it.1.as_str()?).ok()?).ok(),
                _ => it.1.as_str().map(str::to_owned),
            })
        });
        containers(&workload.pod).flat_map(settings).any(is_named) || values.any(|it| is_named(&it))
    };
    states[1].workloads.values().filter(|it| is_client(it)).map(|it| it.path.as_str()).collect()
}

/// Whether `text` has the Service's IP address or DNS name, or the DNS name of one of its pods.
fn names(text: &str, own_namespace: &str, service: &Value) -> bool {
    let (namespace, name) = (meta::namespace(service), meta::name(service));
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-._".contains(it));
    words.filter(|it| !it.is_empty()).any(|word| {
        let mut rest = word.split('.').skip_while(|it| *it != name);
        (rest.next().is_some() && rest.next().unwrap_or(own_namespace) == namespace)
            || (word != "None" && word == json::text(service, "spec.clusterIP"))
    })
}
