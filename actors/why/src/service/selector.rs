//! Explains a selector that matches no pod, and a Service without a selector that has no endpoints.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::{Map, Value};
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};

use super::names::{endpoint_slices, ready_endpoints, set_command};
use crate::cluster::{ApiResourceType, Cluster};
use crate::code::{self, Code};
use crate::finding::Finding;
use crate::near_miss::closest;
use crate::network_policy::protocol_of;
use crate::object::{join_truncated, kubectl_name, shell_word, title};

/// Labels that differ between the pods or the revisions of a workload, so that a selector should not use them.
const GENERATED_LABELS: [&str; 6] = [
    "pod-template-hash",
    "controller-revision-hash",
    "pod-template-generation",
    "pod-name",
    "pod-index",
    "controller-uid",
];

pub(crate) fn stable_labels(pod: &Value) -> BTreeMap<String, String> {
    let mut labels = json::text_map(pod, "metadata.labels");
    labels.retain(|key, _| !GENERATED_LABELS.iter().any(|it| key.ends_with(it)));
    labels
}

pub(crate) fn describe_labels(labels: &BTreeMap<String, String>) -> String {
    match labels.is_empty() {
        true => "no labels".to_owned(),
        false => {
            labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
        }
    }
}

pub(crate) fn labels_value(labels: &BTreeMap<String, String>) -> Value {
    let entries = labels.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str())));
    Value::Object(entries.collect::<Map>())
}

/// Names the workload of a pod, or the pod if it has no owner.
pub(crate) fn workload_title(pod: &Value) -> String {
    let Some(owner) = json::list(pod, "metadata.ownerReferences").first() else {
        return title(pod);
    };
    let name = json::text(owner, "name");
    let hash = meta::label(pod, "pod-template-hash");
    match hash.and_then(|it| name.strip_suffix(it)?.strip_suffix('-')) {
        Some(deployment) => format!("Deployment {deployment}"),
        None => format!("{} {name}", json::text(owner, "kind")),
    }
}

pub(crate) fn is_active(pod: &Value) -> bool {
    !matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// How closely the pod meets each requirement of the selector, from 0 to 3.
fn similarities(selector: &LabelSelector, pod: &Value) -> impl Iterator<Item = usize> {
    let labels = stable_labels(pod);
    selector.requirements().iter().map(move |it| {
        let (actual, text) = (meta::label(pod, it.key()), it.to_string());
        let wanted = it.only_value().or(text.split_once('=').map(|it| it.1)).unwrap_or_default();
        match actual {
            _ if it.accepts(actual) => 3,
            Some(actual) if closest(wanted, [actual].into_iter()).is_some() => 2,
            _ => usize::from(labels.values().any(|it| it == wanted)),
        }
    })
}

/// Whether `object` is a Service, and another Service selects the pod.
pub(crate) async fn has_other_service(cluster: &Cluster<'_>, object: &Value, pod: &Value) -> bool {
    let selects = |it: &Value| {
        let selector = LabelSelector::from_map(&it["spec"]["selector"]);
        meta::name(it) != meta::name(object)
            && !selector.is_everything()
            && selector.matches(meta::labels(pod))
    };
    meta::kind(object) == "Service"
        && (cluster.list(ApiResourceType::SERVICES, meta::namespace(object)).await)
            .is_some_and(|it| it.iter().any(selects))
}

/// Returns the pod that a selector probably means: one of the only workload whose labels are most like the selector.
pub(crate) fn intended_pod<'a>(selector: &LabelSelector, pods: &'a [Value]) -> Option<&'a Value> {
    let score = |pod: &Value| similarities(selector, pod).sum::<usize>();
    let best = pods.iter().map(score).max().filter(|it| *it > 0)?;
    let mut candidates = pods.iter().filter(|it| score(it) == best);
    let first = candidates.next()?;
    candidates.all(|it| stable_labels(it) == stable_labels(first)).then_some(first)
}

/// Explains a selector of a Service, a NetworkPolicy or a PodDisruptionBudget that matches no pod.
pub(crate) async fn explain_empty_selection(
    cluster: &Cluster<'_>,
    object: &Value,
    selector: &LabelSelector,
) -> Finding {
    let (subject, namespace) = (title(object), meta::namespace(object));
    let (code, detail, fix) = advise(cluster, object, selector).await;
    let cause = format!(
        "The selector {selector} of {subject} matches no pod in the namespace {namespace}.{detail}"
    );
    code.proved(cause).with_fix(fix).with_link(object, "selects no pod")
}

/// Returns the code, what to add to the cause, and the fix.
async fn advise(
    cluster: &Cluster<'_>,
    object: &Value,
    selector: &LabelSelector,
) -> (Code, String, String) {
    let namespace = meta::namespace(object);
    let select = |labels: &BTreeMap<String, String>| {
        let value = labels_value(labels);
        match meta::kind(object) {
            "Service" => set_command(object, "/spec/selector", value),
            "NetworkPolicy" => set_command(object, "/spec/podSelector/matchLabels", value),
            _ => set_command(object, "/spec/selector/matchLabels", value),
        }
    };
    let mut workloads = Vec::new();
    for plural in ["deployments", "statefulsets", "daemonsets"] {
        let list = cluster.list(ApiResourceType::new("apps/v1", plural), namespace).await;
        workloads.extend(list.unwrap_or_default());
    }
    let template_of = |it: &Value| it["spec"]["template"].clone();
    if let Some(it) = workloads.iter().find(|it| selector.matches(meta::labels(&template_of(it)))) {
        let (workload, kind, name) = (title(it), meta::kind(it).to_lowercase(), kubectl_name(it));
        return match it["spec"]["replicas"] == 0 {
            true => (
                code::SCALED_TO_ZERO,
                format!(" {workload} has these labels, but is scaled to 0."),
                format!("Run `kubectl scale {kind} {name} --replicas 1`."),
            ),
            false => (
                code::NO_PODS,
                format!(" {workload} has these labels, but no pods."),
                format!("Run `kactor why {kind}/{name}` to see why it has none."),
            ),
        };
    }
    if let Some(it) = workloads.iter().find(|it| selector.matches(meta::labels(it))) {
        let labels = stable_labels(&template_of(it));
        let detail = format!(
            " It matches the labels of {} itself, but its pods have those of its template: {}.",
            title(it),
            describe_labels(&labels)
        );
        return (
            code::SELECTOR_MISMATCH,
            detail,
            format!("Select the pods' labels: {}.", select(&labels)),
        );
    }
    let mut pods = cluster.list(ApiResourceType::PODS, namespace).await.unwrap_or_default();
    let is_namesake =
        |it: &&Value| meta::name(it) == meta::name(object) && stable_labels(it).is_empty();
    if let Some(pod) = pods.iter().find(is_namesake).filter(|_| meta::kind(object) == "Service") {
        let labels = json::text_map(object, "spec.selector");
        let labels: Vec<String> =
            labels.iter().map(|(key, value)| shell_word(&format!("{key}={value}"))).collect();
        return (
            code::SELECTOR_MISMATCH,
            format!(" {} has no labels.", title(pod)),
            format!(
                "If it is meant, run `kubectl label pod {} {}`.",
                kubectl_name(pod),
                labels.join(" ")
            ),
        );
    }
    pods.retain(|it| is_active(it) && !stable_labels(it).is_empty());
    // Pods that have a Service already are probably not meant: a database's read-only Service must not get its primary.
    if let Some(pod) = intended_pod(selector, &pods)
        && let is_free = !has_other_service(cluster, object, pod).await
        && (is_free || similarities(selector, pod).all(|it| it > 0))
    {
        let (labels, workload) = (stable_labels(pod), workload_title(pod));
        return (
            if is_free { code::SELECTOR_MISMATCH } else { code::NO_PODS },
            format!(
                " The closest is {workload}, with the pod labels {}.",
                describe_labels(&labels)
            ),
            format!("If {workload} is meant, run {}.", select(&labels)),
        );
    }
    let describe =
        |it: &Value| format!("{} ({})", describe_labels(&stable_labels(it)), workload_title(it));
    let labels: BTreeSet<String> = pods.iter().map(describe).collect();
    let mut fix = match labels.is_empty() {
        true => "Correct the selector, or create pods with those labels.".to_owned(),
        false => format!(
            "If it should have pods now, correct the selector or the pods' labels. Pods here have: {}.",
            join_truncated(labels)
        ),
    };
    let elsewhere = cluster.select(ApiResourceType::PODS, "", selector).await.unwrap_or_default();
    let others: BTreeSet<&str> =
        elsewhere.iter().filter(|it| is_active(it)).map(meta::namespace).collect();
    if others.is_empty() {
        return (code::NO_PODS, String::new(), fix);
    }
    let (kind, others) = (meta::kind(object), join_truncated(others));
    if pods.is_empty() {
        fix = format!("Otherwise deploy the pods in the namespace {namespace}.");
    }
    (
        if pods.is_empty() { code::SELECTOR_MISMATCH } else { code::NO_PODS },
        format!(
            " It matches pods in the namespace {others}, but a {kind} selects only in its own namespace."
        ),
        format!("If those pods are meant, create the {kind} in their namespace. {fix}"),
    )
}

/// Whether this is the Service of the API or of kactor's own cluster DNS.
pub(crate) fn is_built_in(object: &Value) -> bool {
    let name = (meta::kind(object), meta::namespace(object), meta::name(object));
    matches!(name, ("Service", "default", "kubernetes") | ("Service", "kube-system", "kube-dns"))
        && object["spec"]["selector"].is_null()
}

pub(crate) async fn explain_without_selector(cluster: &Cluster<'_>, service: &Value) -> Finding {
    let (subject, name) = (title(service), meta::name(service));
    let Some(slices) = endpoint_slices(cluster, service).await else {
        return code::UNREADABLE
            .unknown(format!("Failed to list the EndpointSlices of {subject}."));
    };
    let ready: Vec<&Value> =
        slices.iter().filter(|it| ready_endpoints(it).next().is_some()).collect();
    let Some(first) = ready.first() else {
        if is_built_in(service) {
            let cause = format!(
                "kactor maintains {subject}, and gives it no endpoints while the cluster has only simulated pods \
                 or listens only on loopback. `kactor status` checks the API and cluster DNS."
            );
            return code::NOT_CHECKED.unknown(cause).with_link(service, "has no endpoints");
        }
        let (detail, fix) = advise_on_endpoints(cluster, service).await;
        let cause = format!(
            "{subject} has no selector, and no EndpointSlice gives it a ready endpoint.{detail}"
        );
        return code::NO_ENDPOINTS
            .proved(cause)
            .with_fix(fix)
            .with_link(service, "has no endpoints");
    };
    for port in
        json::list(service, "spec.ports").iter().filter(|_| service["spec"]["clusterIP"] != "None")
    {
        let wanted = json::text(port, "name");
        let offered = ready.iter().flat_map(|it| json::list(it, "ports"));
        let names: Vec<&str> = offered.map(|it| json::text(it, "name")).collect();
        if !names.contains(&wanted) {
            let cause = format!(
                "Port {} of {subject} has the name {wanted:?}, but the ports of EndpointSlice {} are named {}, so it \
                 has no endpoints.",
                port["port"],
                meta::name(first),
                join_truncated(names.iter().map(|it| format!("{it:?}")))
            );
            let fix = format!(
                "Give the port the same name in the EndpointSlice or Endpoints as in Service {name}."
            );
            return code::ENDPOINTS_MISMATCH
                .proved(cause)
                .with_fix(fix)
                .with_link(service, "has a port without endpoints");
        }
        let same_name = || {
            ready
                .iter()
                .flat_map(|it| json::list(it, "ports"))
                .filter(|it| json::text(it, "name") == wanted)
        };
        if same_name().all(|it| protocol_of(it) != protocol_of(port))
            && let Some(actual) = same_name().map(protocol_of).next()
        {
            let cause = format!(
                "Port {} of {subject} has the protocol {}, but its endpoints have {actual}.",
                port["port"],
                protocol_of(port)
            );
            let fix = "Set the protocol that the server speaks in both the Service and the EndpointSlice or Endpoints.";
            return code::ENDPOINTS_MISMATCH
                .proved(cause)
                .with_fix(fix)
                .with_link(service, "has a port with another protocol");
        }
    }
    let endpoints = ready.iter().flat_map(|it| ready_endpoints(it));
    let addresses: Vec<String> = endpoints.flat_map(|it| json::texts(it, "addresses")).collect();
    let ports = json::list(first, "ports").iter().map(|it| it["port"].to_string());
    let untranslated = json::list(service, "spec.ports").iter().find_map(|it| {
        let target = untranslated_port(service, &slices, it["port"].as_i64()?)?;
        Some(format!(
            " It is headless and translates no ports: pods must use port {target}, not {}.",
            it["port"]
        ))
    });
    let untranslated = untranslated.unwrap_or_default();
    Finding::healthy(format!(
        "{subject} has no selector, and ready endpoints at {} with the port {}.{untranslated} Whether they answer is not checked.",
        join_truncated(addresses),
        join_truncated(ports)
    ))
}

/// Returns the endpoints' port that a headless Service pairs with `port`, unless they also offer `port` itself.
pub(crate) fn untranslated_port(service: &Value, slices: &[Value], port: i64) -> Option<i64> {
    let declared = json::list(service, "spec.ports").iter().find(|it| it["port"] == port)?;
    let offered = || slices.iter().flat_map(|it| json::list(it, "ports"));
    if service["spec"]["clusterIP"] != "None" || offered().any(|it| it["port"] == port) {
        return None;
    }
    offered().find(|it| json::text(it, "name") == json::text(declared, "name"))?["port"].as_i64()
}

async fn advise_on_endpoints(cluster: &Cluster<'_>, service: &Value) -> (String, String) {
    const LABEL: &str = "kubernetes.io/service-name";
    let (namespace, name) = (meta::namespace(service), meta::name(service));
    let services = cluster.list(ApiResourceType::SERVICES, namespace).await.unwrap_or_default();
    let slices =
        cluster.list(ApiResourceType::ENDPOINT_SLICES, namespace).await.unwrap_or_default();
    let is_orphan = |slice: &&Value| {
        !services.is_empty()
            && services.iter().all(|it| Some(meta::name(it)) != meta::label(slice, LABEL))
    };
    if let Some(slice) = slices.iter().find(is_orphan) {
        let label = meta::label(slice, LABEL)
            .map_or("no such label".to_owned(), |it| format!("the value {it}"));
        return (
            format!(" A slice needs the label {LABEL}={name}, and {} has {label}.", title(slice)),
            format!(
                "If it is meant for this Service, run `kubectl label endpointslice {} {LABEL}={name} --overwrite`.",
                kubectl_name(slice)
            ),
        );
    }
    let endpoints =
        cluster.list(ApiResourceType::new("v1", "endpoints"), namespace).await.unwrap_or_default();
    let is_orphan =
        |other: &&str| !services.is_empty() && services.iter().all(|it| meta::name(it) != *other);
    if let Some(other) = endpoints.iter().map(meta::name).find(is_orphan) {
        return (
            format!(
                " The Endpoints {other} belong to no Service, because the names must be equal."
            ),
            format!("If they are meant for this Service, recreate them with the name {name}."),
        );
    }
    (
        String::new(),
        format!("Add spec.selector, or create an EndpointSlice with the label {LABEL}={name}."),
    )
}
