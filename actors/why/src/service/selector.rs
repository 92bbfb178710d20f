//! Explains a selector that matches no pod, and a Service without a selector that has no endpoints.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};

use super::names::{describe_ports, endpoint_slices, ready_endpoints};
use crate::cluster::{ApiResourceType, Cluster};
use crate::code::{self, Code};
use crate::finding::Finding;
use crate::fix::Fix;
use crate::near_miss::closest;
use crate::network_policy::protocol_of;
use crate::object::{join_truncated, path, title};
use crate::selection::{
    describe_labels, has_finished, is_behind, is_headless, pods_of, selector_of, stable_labels,
    workload_title,
};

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
    let is_other = |it: &Value| meta::name(it) != meta::name(object) && is_behind(it, pod);
    meta::kind(object) == "Service" && cluster.services_near(object).await.iter().any(is_other)
}

/// Returns the pod that a selector probably means: one of the only workload whose labels are most like the selector.
fn intended_pod<'a>(selector: &LabelSelector, pods: &'a [Value]) -> Option<&'a Value> {
    let score = |pod: &Value| similarities(selector, pod).sum::<usize>();
    let best = pods.iter().map(score).max().filter(|it| *it > 0)?;
    let mut candidates = pods.iter().filter(|it| score(it) == best);
    let first = candidates.next()?;
    candidates.all(|it| stable_labels(it) == stable_labels(first)).then_some(first)
}

/// Returns the unfinished pods of a Service, or explains where its endpoints come from if it has no pod.
pub(crate) async fn selected_pods(
    cluster: &Cluster<'_>,
    service: &Value,
) -> Result<Vec<Value>, Finding> {
    let selector = selector_of(service);
    if selector.is_everything() {
        return Err(explain_without_selector(cluster, service).await);
    }
    let Some(mut pods) = pods_of(cluster, service).await else {
        return Err(Finding::unreadable(&format!("the pods of {}", title(service))));
    };
    pods.retain(|it| !has_finished(it));
    if pods.is_empty() {
        return Err(explain_empty_selection(cluster, service, &selector).await);
    }
    Ok(pods)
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
) -> (Code, String, Fix) {
    let (kind, namespace) = (meta::kind(object), meta::namespace(object));
    // The other kinds get only a note, which has no command.
    let select = |lead: &str, pod: &Value| {
        Fix::set(lead, object, "/spec/selector", json!(stable_labels(pod)))
    };
    let labels = |pod: &Value| describe_labels(&stable_labels(pod));
    let matches = |it: &Value| selector.matches(meta::labels(it));
    let workloads = cluster.workloads(namespace).await.unwrap_or_default();
    if let Some(it) = workloads.iter().find(|it| matches(&it["spec"]["template"])) {
        let has = format!(" {} has these labels, but", title(it));
        if it["spec"]["replicas"] == 0 {
            let fix = Fix::kubectl("If it should run, scale it up:", "scale", it, "--replicas 1");
            return (code::SCALED_TO_ZERO, format!("{has} is scaled to 0."), fix);
        }
        let fix = format!("Run `kactor why {}` to see why it has none.", path(it));
        return (code::NO_PODS, format!("{has} no pods."), fix.into());
    }
    if let Some(it) = workloads.iter().find(|it| matches(it)) {
        let (workload, template) = (title(it), &it["spec"]["template"]);
        let detail = format!(
            " It matches the labels of {workload} itself, but its pods have those of its template: {}.",
            labels(template)
        );
        return (code::SELECTOR_MISMATCH, detail, select("Select the pods' labels:", template));
    }
    let mut pods = cluster.all(ApiResourceType::PODS, namespace).await;
    pods.retain(|it| !has_finished(it) && !stable_labels(it).is_empty());
    // Pods that have a Service already are probably not meant: a database's read-only Service must not get its primary.
    if let Some(pod) = intended_pod(selector, &pods)
        && let is_free = !has_other_service(cluster, object, pod).await
        && (is_free || similarities(selector, pod).all(|it| it > 0))
    {
        let workload = workload_title(pod);
        let detail = format!(" The closest is {workload}, with the pod labels {}.", labels(pod));
        let code = if is_free { code::SELECTOR_MISMATCH } else { code::NO_PODS };
        return (code, detail, select(&format!("If {workload} is meant, select its labels:"), pod));
    }
    let here = BTreeSet::from_iter(
        pods.iter().map(|it| format!("{} ({})", labels(it), workload_title(it))),
    );
    let fix = format!(
        "If it should have pods now, create them, or correct the selector or the labels. Pods here have: [{}].",
        join_truncated(here)
    );
    let elsewhere = cluster.select(ApiResourceType::PODS, "", selector).await.unwrap_or_default();
    let others = elsewhere.iter().filter(|it| !has_finished(it)).map(meta::namespace);
    let others = join_truncated(BTreeSet::from_iter(others));
    if others.is_empty() {
        return (code::NO_PODS, String::new(), fix.into());
    }
    let code = if pods.is_empty() { code::SELECTOR_MISMATCH } else { code::NO_PODS };
    let fix = format!("If those pods are meant, create the {kind} in their namespace. {fix}");
    (code, format!(" It matches pods in the namespace {others}."), fix.into())
}

/// Whether this is the Service of the API or of kactor's own cluster DNS.
pub(crate) fn is_built_in(object: &Value) -> bool {
    let name = (meta::kind(object), meta::namespace(object), meta::name(object));
    matches!(name, ("Service", "default", "kubernetes") | ("Service", "kube-system", "kube-dns"))
        && object["spec"]["selector"].is_null()
}

async fn explain_without_selector(cluster: &Cluster<'_>, service: &Value) -> Finding {
    let subject = title(service);
    let Some(mut slices) = endpoint_slices(cluster, service).await else {
        return Finding::unreadable(&format!("the EndpointSlices of {subject}"));
    };
    slices.retain(|it| ready_endpoints(it).next().is_some());
    if slices.is_empty() {
        return explain_no_endpoints(service).with_link(service, "has no endpoints");
    }
    let (ports, offered) = (json::list(service, "spec.ports"), || {
        slices.iter().flat_map(|it| json::list(it, "ports"))
    });
    let is_pair = |a: &Value, b: &Value| {
        json::text(a, "name") == json::text(b, "name") && protocol_of(a) == protocol_of(b)
    };
    let mut unpaired =
        ports.iter().filter(|port| !offered().any(|it| is_pair(it, port))).peekable();
    let offer = describe_ports(offered(), "port");
    if !is_headless(service) && unpaired.peek().is_some() {
        let unpaired = describe_ports(unpaired, "port");
        return code::ENDPOINTS_MISMATCH
            .proved(format!("Port {unpaired} of {subject} has no endpoints, because those have only {offer}."))
            .with_fix("Give the port the same name and protocol in both the Service and its EndpointSlice or Endpoints.")
            .with_link(service, "has a port without endpoints");
    }
    let endpoints = slices.iter().flat_map(ready_endpoints);
    let addresses = join_truncated(endpoints.flat_map(|it| json::texts(it, "addresses")));
    Finding::healthy(format!(
        "{subject} has no selector, and ready endpoints at {addresses} with the port {offer}. Whether they answer is \
         not checked."
    ))
}

fn explain_no_endpoints(service: &Value) -> Finding {
    let (subject, name) = (title(service), meta::name(service));
    if is_built_in(service) {
        return code::NOT_CHECKED.unknown(format!(
            "kactor maintains {subject}, and gives it no endpoints while the cluster has only simulated pods or \
             listens only on loopback. `kactor status` checks the API and cluster DNS."
        ));
    }
    let cause =
        format!("{subject} has no selector, and no EndpointSlice gives it a ready endpoint.");
    code::NO_ENDPOINTS.proved(cause).with_fix(format!(
        "Add spec.selector, or an EndpointSlice with the label kubernetes.io/service-name={name}."
    ))
}
