//! Puts the numbers, labels and taints of the nodes to the scheduler's reasons for rejecting them.

use kactor_json::Value;
use kactor_model::node_affinity::pod_matches_node;
use kactor_model::pod_resources::{ResourceSource, pod_requests};
use kactor_model::taints::tolerates;
use kactor_model::{ResourceList, json, meta, resource_list};

use super::constraints;
use super::view::{Diagnosis, has_finished};
use crate::cluster::{ApiResourceType, Cluster, LIST_ITEMS_MAX};
use crate::near_miss::closest;
use crate::object::{join_truncated, shell_word};

/// `reason` is the part of the scheduler's message that decides, and `message` is all of it.
pub(super) async fn diagnose(
    cluster: &Cluster<'_>,
    pod: &Value,
    reason: &str,
    message: &str,
) -> Option<Diagnosis> {
    let nodes = cluster.list(ApiResourceType::NODES, "").await?;
    let selected: Vec<&Value> = nodes.iter().filter(|it| has_selected_labels(pod, it)).collect();
    match reason {
        "Insufficient" => {
            let resource = message
                .split_once("Insufficient ")?
                .1
                .split([',', ' '])
                .next()?
                .trim_end_matches('.');
            diagnose_resource(cluster, pod, &selected, resource).await
        }
        "PersistentVolume's node affinity" | "available persistent volumes" => {
            diagnose_volume(cluster, pod, &nodes).await
        }
        "anti-affinity" => constraints::diagnose_anti_affinity(pod, &placed_pods(cluster).await?),
        "ReadWriteOncePod" => {
            constraints::diagnose_exclusive_claim(pod, &placed_pods(cluster).await?)
        }
        "Too many pods" => {
            let limit = |it: &&Value| {
                Some(format!(
                    "{} on {}",
                    json::opt_text(it, "status.allocatable.pods")?,
                    meta::name(it)
                ))
            };
            let limits = join_truncated(selected.iter().filter_map(limit));
            (!limits.is_empty()).then(|| {
                Diagnosis::new(
                    format!("the nodes have reached their limit of pods ({limits})"),
                    "Add a node, or run fewer pods.",
                )
            })
        }
        "free ports" => diagnose_host_port(cluster, pod).await,
        // A node that is rejected for a taint or a cordon is not tested for its labels.
        "node affinity/selector" if !selected.is_empty() => {
            diagnose_taints(pod, &selected).or_else(|| diagnose_labels(pod, &nodes))
        }
        "node affinity/selector" => diagnose_labels(pod, &nodes),
        "taint" | "unschedulable" if selected.is_empty() => diagnose_labels(pod, &nodes),
        "taint" | "unschedulable" => diagnose_taints(pod, &selected),
        "topology spread" | "pod affinity rules" => {
            let terms = json::list(
                pod,
                "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution",
            );
            let terms = json::list(pod, "spec.topologySpreadConstraints").iter().chain(terms);
            let mut keys = terms.map(|it| json::text(it, "topologyKey"));
            let Some(key) = keys.find(|key| nodes.iter().all(|it| meta::label(it, key).is_none()))
            else {
                return match reason {
                    "topology spread" => constraints::diagnose_spread(pod, &nodes),
                    _ => constraints::diagnose_affinity(pod, &placed_pods(cluster).await?),
                };
            };
            Some(Diagnosis::new(
                format!("no node has the label {key}, which is its topologyKey"),
                format!("Label the nodes with {key}, or use topologyKey: kubernetes.io/hostname."),
            ))
        }
        _ => None,
    }
}

fn has_selected_labels(pod: &Value, node: &Value) -> bool {
    pod_matches_node(pod, meta::name(node), &json::text_map(node, "metadata.labels"))
}

async fn diagnose_volume(cluster: &Cluster<'_>, pod: &Value, nodes: &[Value]) -> Option<Diagnosis> {
    let (needs, mut allowed) = match constraints::volume_nodes(cluster, pod, nodes).await? {
        Ok(it) => it,
        Err(diagnosis) => return Some(diagnosis),
    };
    let names = join_truncated(allowed.iter().map(|it| meta::name(it)));
    allowed.retain(|it| has_selected_labels(pod, it));
    if allowed.is_empty() {
        return Some(Diagnosis::new(
            format!("{needs} ({names}), which the pod's nodeSelector or node affinity excludes"),
            format!(
                "Let the pod's nodeSelector and node affinity admit {names}, or use a new claim for another node."
            ),
        ));
    }
    let other = diagnose_taints(pod, &allowed).unwrap_or_else(|| {
        Diagnosis::new(
            format!("{names} cannot take the pod"),
            format!("Remove the other obstacle that the scheduler reports on {names}, or use a new claim for another node."),
        )
    });
    Some(Diagnosis::new(format!("{needs}, and {}", other.reason), other.fix))
}

/// Returns the pods that hold resources, or `None` if the list may be incomplete.
async fn placed_pods(cluster: &Cluster<'_>) -> Option<Vec<Value>> {
    let mut pods =
        cluster.list(ApiResourceType::PODS, "").await.filter(|it| it.len() < LIST_ITEMS_MAX)?;
    pods.retain(|it| it["spec"]["nodeName"].is_string() && !has_finished(it));
    Some(pods)
}

async fn diagnose_resource(
    cluster: &Cluster<'_>,
    pod: &Value,
    nodes: &[&Value],
    resource: &str,
) -> Option<Diagnosis> {
    let requested = |pod: &Value| {
        pod_requests::<ResourceList>(pod, ResourceSource::Spec).get(resource).copied()
    };
    let allocatable =
        |node: &Value| resource_list::parse(&node["status"]["allocatable"]).get(resource).copied();
    let request = requested(pod)?;
    let Some(largest) =
        nodes.iter().filter_map(|it| allocatable(it)).max_by_key(|it| it.milli_value())
    else {
        return Some(Diagnosis::new(
            format!("it requests {resource}, which no node offers"),
            "Install the device plugin for that resource, correct its name, or remove the request.",
        ));
    };
    let lower = format!(
        "Lower the pod's resource requests (a limit without a request counts as one) for {resource}"
    );
    if request.milli_value() > largest.milli_value() {
        let unit = match request.to_string() {
            cores if resource == "cpu" && cores.len() == 3 && cores.parse::<u16>().is_ok() => {
                format!(" {cores} means whole cores; for thousandths of a core, write {cores}m.")
            }
            _ => String::new(),
        };
        return Some(Diagnosis::new(
            format!("it requests {request} of {resource}, and the largest node has only {largest}"),
            format!("{lower} to well below {largest}, or add a larger node.{unit}"),
        ));
    }
    let pods = placed_pods(cluster).await?;
    let free = nodes.iter().filter_map(|node| {
        let used = pods
            .iter()
            .filter(|it| it["spec"]["nodeName"] == meta::name(node))
            .filter_map(requested);
        Some((used.fold(allocatable(node)?, |free, it| free.minus(it)), meta::name(node)))
    });
    let (free, node) = free
        .filter(|it| it.0.milli_value() < request.milli_value())
        .max_by_key(|it| it.0.milli_value())?;
    let on_node = pods.iter().filter(|it| it["spec"]["nodeName"] == node);
    let (size, other) =
        on_node.filter_map(|it| Some((requested(it)?, it))).max_by_key(|it| it.0.milli_value())?;
    Some(Diagnosis::new(
        format!(
            "it requests {request} of {resource}, and the requests of other pods leave {free} on the node {node}"
        ),
        format!(
            "{lower}, or those of other pods ({} requests {size}), or add a node.",
            meta::full_name(other)
        ),
    ))
}

async fn diagnose_host_port(cluster: &Cluster<'_>, pod: &Value) -> Option<Diagnosis> {
    let host_ports = |pod: &Value| -> Vec<i64> {
        let ports =
            json::list(pod, "spec.containers").iter().flat_map(|it| json::list(it, "ports"));
        ports.filter_map(|it| it["hostPort"].as_i64()).collect()
    };
    let (wanted, pods) = (host_ports(pod), placed_pods(cluster).await?);
    let (port, other) = pods
        .iter()
        .find_map(|it| Some((host_ports(it).into_iter().find(|it| wanted.contains(it))?, it)))?;
    Some(Diagnosis::new(
        format!(
            "the pod {} has its hostPort {port} on the node {}",
            meta::full_name(other),
            json::text(other, "spec.nodeName")
        ),
        "Only one pod per node can have a hostPort. Remove hostPort or hostNetwork and use a Service, use another \
         port, or run at most one such pod per node.",
    ))
}

fn diagnose_labels(pod: &Value, nodes: &[Value]) -> Option<Diagnosis> {
    let selector = json::entries(pod, "spec.nodeSelector");
    let mut wanted: Vec<(&str, Vec<String>)> = selector
        .map(|(key, value)| (key, Vec::from_iter(value.as_str().map(str::to_owned))))
        .collect();
    let terms = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    if let [term] = json::list(pod, terms) {
        let expressions =
            json::list(term, "matchExpressions").iter().filter(|it| it["operator"] == "In");
        wanted.extend(expressions.map(|it| (json::text(it, "key"), json::texts(it, "values"))));
    }
    let has = |node: &Value, key: &str, values: &[String]| {
        values.iter().any(|it| meta::label(node, key) == Some(it))
    };
    let Some((key, values)) =
        wanted.iter().find(|(key, values)| !nodes.iter().any(|it| has(it, key, values)))
    else {
        let selector = json::text_map(pod, "spec.nodeSelector");
        let mut parts: Vec<String> =
            selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
        parts.push(constraints::describe_terms(json::list(pod, terms)));
        parts.retain(|it| !it.is_empty());
        return (!nodes.iter().any(|it| has_selected_labels(pod, it))).then(|| Diagnosis::new(
            format!("no single node satisfies {}", parts.join(" and ")),
            "Correct the pod's nodeSelector or required node affinity, or label one node so that it meets all of it; \
             see `kubectl get nodes --show-labels`.",
        ));
    };
    let labels = || nodes.iter().flat_map(|it| json::entries(it, "metadata.labels"));
    let near_key = if labels().any(|it| it.0 == *key) {
        Some(*key)
    } else {
        closest(key, labels().map(|it| it.0))
    };
    let mut near: Vec<String> = (labels().filter(|it| Some(it.0) == near_key))
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    near.sort();
    near.dedup();
    let near = if near.is_empty() {
        String::new()
    } else {
        format!(" (nodes have {})", join_truncated(near))
    };
    let label = format!("{key}={}", values.first()?);
    Some(Diagnosis::new(
        format!("it needs the node label {key}={}, which no node has{near}", values.join(" or ")),
        format!(
            "Correct the pod's nodeSelector or node affinity, or label a node with `kubectl label node NODE {} \
             --overwrite`.",
            shell_word(&label)
        ),
    ))
}

fn diagnose_taints(pod: &Value, nodes: &[&Value]) -> Option<Diagnosis> {
    let tolerations = json::list(pod, "spec.tolerations");
    let blocks = |taint: &&Value| {
        taint["effect"] != "PreferNoSchedule" && !tolerations.iter().any(|it| tolerates(it, taint))
    };
    if let Some(node) = nodes.iter().find(|it| json::is_true(it, "spec.unschedulable")) {
        let name = meta::name(node);
        return Some(Diagnosis::new(
            format!("the node {name} is cordoned"),
            format!("Run `kubectl uncordon {name}`."),
        ));
    }
    let (name, taint) = nodes.iter().find_map(|it| {
        Some((meta::name(it), json::list(it, "spec.taints").iter().find(blocks)?))
    })?;
    let [key, value, effect] = ["key", "value", "effect"].map(|it| json::text(taint, it));
    let text = if value.is_empty() {
        format!("{key}:{effect}")
    } else {
        format!("{key}={value}:{effect}")
    };
    let near = if tolerations.iter().any(|it| it["key"] == key) {
        "; its toleration has another value or effect"
    } else {
        ""
    };
    let fix = match key.starts_with("node.kubernetes.io/") {
        true => format!("The taint reflects the node's state; see `kactor why node/{name}`."),
        false => format!(
            "Add the toleration {{key: {key}, value: {value:?}, effect: {effect}}} to the pod, or run `kubectl taint node \
             {name} {key}:{effect}-`."
        ),
    };
    Some(Diagnosis::new(
        format!("it does not tolerate the taint {text} of the node {name}{near}"),
        fix,
    ))
}
