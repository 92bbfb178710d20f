//! Checks that workloads keep running, and that they survive a restart, a drain and the failure of a host.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::node_affinity::pod_matches_node;
use kactor_model::pod_resources::{ResourceSource, pod_requests};
use kactor_model::taints::tolerates;
use kactor_model::{ResourceList, json, meta, resource_list};
use kactor_why::Confidence;
use kactor_why::object::{condition, join_truncated, message, path};

use super::codes::{
    AUTOSCALER_BROKEN, BUDGET_BLOCKS_DRAIN, FEWER_PODS, INVALID_IMAGE, MISSING_REFERENCE,
    NO_NODE_FITS, NOT_VERIFIED, POD_CANNOT_START, POD_REJECTED, REDUNDANCY_LOST, RETIRED,
    WORKLOAD_STOPPED,
};
use super::report::{ChangeReport, Finding, Need};
use super::retirement;
use super::services::{SERVICES, n_endpoints};
use super::state::{ClusterObjects, Workload};

pub(super) const AUTOSCALERS: &str = "/autoscaling/horizontalpodautoscalers/";

pub(super) fn scale_target(autoscaler: &Value) -> String {
    let kind = json::text(autoscaler, "spec.scaleTargetRef.kind").to_lowercase();
    format!(
        "{kind}/{}/{}",
        meta::namespace(autoscaler),
        json::text(autoscaler, "spec.scaleTargetRef.name")
    )
}

pub(super) fn n_autoscalers(state: &ClusterObjects, workload: &Workload) -> usize {
    state
        .list(AUTOSCALERS, workload.namespace())
        .filter(|it| scale_target(it) == workload.path)
        .count()
}

/// Returns the replicas that remain once autoscalers have applied their bounds.
fn bounded_replicas(state: &ClusterObjects, workload: &Workload) -> i64 {
    match state.list(AUTOSCALERS, workload.namespace()).find(|it| scale_target(it) == workload.path)
    {
        Some(it) => {
            let bound = |field| json::integer(it, field).unwrap_or(1);
            workload.replicas.max(bound("spec.minReplicas")).min(bound("spec.maxReplicas"))
        }
        None => workload.replicas,
    }
}

/// Returns up to two nodes that could run the workload's next pod if they were empty.
fn possible_nodes<'a>(
    state: &ClusterObjects,
    nodes: &[&'a Value],
    workload: &Workload,
) -> Vec<&'a str> {
    let pod = state.admitted(workload);
    let requests: ResourceList = pod_requests(pod, ResourceSource::Spec);
    let bound_to = json::opt_text(pod, "spec.nodeName");
    let accepts = |node: &Value| {
        let allocatable = resource_list::parse(&node["status"]["allocatable"]);
        let mut taints =
            json::list(node, "spec.taints").iter().filter(|it| it["effect"] != "PreferNoSchedule");
        let is_open = !json::is_true(node, "spec.unschedulable")
            && taints.all(|taint| {
                json::list(pod, "spec.tolerations").iter().any(|it| tolerates(it, taint))
            });
        bound_to.map_or(is_open, |it| it == meta::name(node))
            && pod_matches_node(pod, meta::name(node), &json::text_map(node, "metadata.labels"))
            && requests.iter().all(|(name, it)| {
                it.is_zero() || allocatable.get(name).is_some_and(|has| has >= it)
            })
    };
    nodes.iter().copied().filter(|it| accepts(it)).take(2).map(meta::name).collect()
}

fn hosts(workload: &Workload) -> BTreeSet<&str> {
    workload.ready.iter().map(|it| json::text(it, "spec.nodeName")).collect()
}

/// Resolves a number or a percentage of `total`, rounded up.
fn scaled(value: &Value, total: i64) -> Option<i64> {
    let percent = || value.as_str()?.strip_suffix('%')?.parse::<i32>().ok();
    value.as_i64().or_else(|| Some((i64::from(percent()?) * total + 99) / 100))
}

/// Whether a Deployment's update may stop all of its pods before a new one is ready.
fn stops_all(workload: &Workload) -> bool {
    let (strategy, total) = (&workload.object["spec"]["strategy"], workload.replicas);
    let limits = &strategy["rollingUpdate"];
    // Unlike maxSurge, maxUnavailable is rounded down. If both come to 0, it is 1.
    let percent = || limits["maxUnavailable"].as_str()?.strip_suffix('%')?.parse::<i32>().ok();
    let limit =
        limits["maxUnavailable"].as_i64().or_else(|| Some(i64::from(percent()?) * total / 100));
    strategy["type"] == "Recreate"
        || limit.is_some_and(|it| it >= total)
        || (total == 1 && scaled(&limits["maxSurge"], total) == Some(0))
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    let mut budget_of = BTreeMap::new();
    for budget in state.list("/policy/poddisruptionbudgets/", "") {
        let Ok(selector) = LabelSelector::from_object(&budget["spec"]["selector"]) else {
            continue;
        };
        let mut covered = state.active_in(meta::namespace(budget));
        covered.retain(|it| !it.is_batch() && selector.matches(meta::labels(&it.pod)));
        let total: i64 = covered.iter().map(|it| it.replicas).sum();
        let mut harm = |message: String| report.proved(BUDGET_BLOCKS_DRAIN, &path(budget), message);
        let is_blocking = scaled(&budget["spec"]["maxUnavailable"], total) == Some(0)
            || scaled(&budget["spec"]["minAvailable"], total).is_some_and(|it| it >= total);
        if total > 0 && is_blocking {
            harm(
                "It allows no eviction even when all pods are ready, so it blocks every drain."
                    .to_owned(),
            );
        }
        for workload in
            covered.iter().filter(|it| budget_of.insert(it.path.as_str(), budget).is_some())
        {
            harm(format!(
                "Another budget also covers {}, so the API refuses to evict its pods.",
                workload.path
            ));
        }
    }
    for autoscaler in state.list(AUTOSCALERS, "") {
        let target = scale_target(autoscaler);
        let Some(workload) = state.workloads.get(&target) else {
            if !state.all.values().any(|it| {
                it["kind"] == autoscaler["spec"]["scaleTargetRef"]["kind"] && path(it) == target
            }) {
                let finding = Finding::new(
                    AUTOSCALER_BROKEN,
                    Confidence::Proved,
                    format!("Its target {target} does not exist."),
                );
                report.add(&path(autoscaler), finding.needing(Need::Object(target)));
            }
            continue;
        };
        let metrics = json::list(autoscaler, "spec.metrics").iter().map(|it| &it["resource"]);
        for name in metrics
            .filter(|it| it["target"]["type"] == "Utilization")
            .map(|it| json::text(it, "name"))
        {
            let lacks = |it: &Value| {
                ["requests", "limits"].iter().all(|list| it["resources"][*list][name].is_null())
            };
            let pod = state.admitted(workload);
            if lacks(&pod["spec"]) && json::list(pod, "spec.containers").iter().any(lacks) {
                let message = format!(
                    "It cannot compute a utilization, because a container of {target} requests no {name}."
                );
                report.proved(AUTOSCALER_BROKEN, &path(autoscaler), message);
            }
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    let nodes = [before, after].map(|it| Vec::from_iter(it.list("//nodes/", "")));
    for old in before.active() {
        let new = after.workloads.get(&old.path);
        let kept: BTreeSet<&str> = new.iter().flat_map(|it| &it.pods).map(meta::uid).collect();
        let gone = old.pods.iter().filter(|it| !kept.contains(meta::uid(it)));
        let gone: Vec<String> = gone.map(|it| meta::name(it).to_owned()).collect();
        if !gone.is_empty() && (!old.is_batch() || new.is_none()) {
            report.restarts.insert(old.path.clone(), gone);
        }
        match new.filter(|it| it.replicas > 0) {
            None => report_stopped([before, after], old, report),
            Some(new) if new.kind() != "DaemonSet" => {
                let possible =
                    [possible_nodes(before, &nodes[0], old), possible_nodes(after, &nodes[1], new)];
                compare_redundancy([before, after], [old, new], &possible, report);
            }
            Some(_) => {}
        }
    }
    for new in after.active() {
        let old = before.workloads.get(&new.path).filter(|it| it.replicas > 0);
        if old.is_none()
            && new.kind() == "CronJob"
            && possible_nodes(after, &nodes[1], new).is_empty()
        {
            report.proved(NO_NODE_FITS, &new.path, describe_no_node(after, new));
        }
        let known = old.map(|it| obstacles(before, it)).unwrap_or_default();
        let mut current = obstacles(after, new);
        let first = current.first().copied();
        current.retain(|it| !known.iter().any(|known| known["reason"] == it["reason"]));
        let is_worse = !current.is_empty()
            || new.n_missing() > old.map_or(0, Workload::n_missing)
            || (new.is_unfinished() && !old.is_some_and(Workload::is_unfinished));
        let causes = [MISSING_REFERENCE, POD_REJECTED, NO_NODE_FITS, INVALID_IMAGE];
        if !is_worse || after.is_still_changing || report.has(&new.path, &causes) {
            continue;
        }
        let finding = match current.first().copied().or(first).map(message) {
            Some(obstacle) => Finding::new(
                POD_CANNOT_START,
                Confidence::Proved,
                format!("A pod cannot start: {obstacle}."),
            ),
            None => Finding::incomplete(NOT_VERIFIED, "Its rollout did not finish on the copy."),
        };
        report.add(&new.path, finding.needing(Need::Volumes(new.path.clone())));
    }
}

fn describe_no_node(state: &ClusterObjects, workload: &Workload) -> String {
    let fits_if_uncordoned = |node: &&Value| {
        let (mut node, mut taints) = ((*node).clone(), json::list(node, "spec.taints").to_vec());
        taints.retain(|it| it["key"] != "node.kubernetes.io/unschedulable");
        json::set(&mut node, "spec.taints", taints);
        json::set(&mut node, "spec.unschedulable", false);
        !possible_nodes(state, &[&node], workload).is_empty()
    };
    let cordoned = state.list("//nodes/", "").filter(|it| json::is_true(it, "spec.unschedulable"));
    let names = join_truncated(cordoned.filter(fits_if_uncordoned).map(meta::name));
    let selector = LabelSelector::from_map(&state.admitted(workload)["spec"]["nodeSelector"]);
    if !names.is_empty() {
        format!("No node fits its next pod, except those that are cordoned: {names}.")
    } else if selector.is_everything()
        || state.list("//nodes/", "").any(|it| selector.matches(meta::labels(it)))
    {
        "No node fits its next pod: check its requests, node selector, affinity and tolerations."
            .to_owned()
    } else {
        format!("No node fits its next pod: none has the labels of its node selector, {selector}.")
    }
}

/// Returns the conditions, container states and Events that say why a rollout is unfinished.
fn obstacles<'a>(state: &'a ClusterObjects, workload: &'a Workload) -> Vec<&'a Value> {
    if !workload.is_unfinished() {
        return Vec::new();
    }
    let of_pod = |pod: &'a Value| {
        let statuses = json::list(pod, "status.initContainerStatuses").iter();
        let statuses = statuses.chain(json::list(pod, "status.containerStatuses"));
        let mut waiting = statuses.map(|it| &it["state"]["waiting"]);
        condition(pod, "PodScheduled", "False").or_else(|| {
            waiting.find(|it| {
                !["", "ContainerCreating", "PodInitializing"].contains(&json::text(it, "reason"))
            })
        })
    };
    let failed_create = || {
        let mut events = state.list("//events/", workload.namespace());
        events.find(|it| {
            it["reason"] == "FailedCreate"
                && it["involvedObject"]["uid"] == meta::uid(&workload.object)
        })
    };
    let rejection = condition(&workload.object, "ReplicaFailure", "True").or_else(failed_create);
    workload.pods.iter().filter_map(of_pod).chain(rejection).collect()
}

fn report_stopped(
    [before, after]: [&ClusterObjects; 2],
    old: &Workload,
    report: &mut ChangeReport,
) {
    if old.kind() == "CronJob" {
        return report.note(RETIRED, &old.path, "It no longer runs.");
    }
    if old.ready.is_empty() || old.is_batch() {
        return;
    }
    if retirement::is_workload_retired([before, after], old) {
        return report.note(RETIRED, &old.path, retirement::WARNING);
    }
    let services = before.list(SERVICES, old.namespace());
    let services = Vec::from_iter(
        services.filter(|it| before.backends(it).iter().any(|it| it.path == old.path)),
    );
    let is_served =
        |old: &&Value| after.find(SERVICES, old).is_some_and(|it| n_endpoints(after, it) > 0);
    let is_renamed = after.active_in(old.namespace()).into_iter().any(|it| {
        !before.workloads.contains_key(&it.path)
            && !it.is_batch()
            && it.programs() == old.programs()
    });
    if old.kind() == "Pod" || is_renamed || (!services.is_empty() && services.iter().all(is_served))
    {
        return report.note(RETIRED, &old.path, "It no longer runs.");
    }
    let message = format!("It has ready pods ({}), and would have none.", old.ready.len());
    report.proved(WORKLOAD_STOPPED, &old.path, message);
}

fn compare_redundancy(
    [before, after]: [&ClusterObjects; 2],
    [old, new]: [&Workload; 2],
    [could, can]: &[Vec<&str>; 2],
    report: &mut ChangeReport,
) {
    if can.is_empty() && !could.is_empty() && new.kind() != "Pod" {
        let text =
            obstacles(after, new).first().map(|it| format!("A pod cannot start: {}.", message(it)));
        return report.proved(
            NO_NODE_FITS,
            &new.path,
            text.unwrap_or_else(|| describe_no_node(after, new)),
        );
    }
    if new.is_batch() || old.ready.is_empty() {
        return;
    }
    let (n_before, n_after) = (bounded_replicas(before, old), bounded_replicas(after, new));
    let only_host = hosts(new).first().copied().filter(|_| hosts(new).len() == 1);
    let is_gathered = only_host.is_some() && hosts(old).len() > 1;
    let is_pinned = can.len() == 1 && could.len() > 1;
    let placement = |it: &Workload| {
        ["nodeName", "nodeSelector", "affinity"].map(|field| it.pod["spec"][field].clone())
    };
    let has_pod_affinity = json::find(
        &new.pod,
        "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution",
    )
    .is_some();
    // The scheduler may put two replicas on one host by chance, so that alone is reported but is no harm.
    let harm = if n_before > 1 && n_after == 1 && old.ready.len() > 1 {
        let is_of_helm = meta::annotation(&new.object, "meta.helm.sh/release-name").is_some();
        let hint = if is_of_helm {
            " A Helm rollback also restores the replica count of its revision."
        } else {
            ""
        };
        Some(format!(
            "It goes from {n_before} replicas to 1, so one failure or restart takes it down.{hint}"
        ))
    } else if (is_pinned && (is_gathered || placement(old) != placement(new)))
        || (is_gathered && has_pod_affinity)
    {
        Some("Its pods can now run on only one host, whose failure takes it down.".to_owned())
    } else if n_after > 1 && stops_all(new) && !stops_all(old) {
        Some("Its update strategy now stops all of its pods at once.".to_owned())
    } else {
        None
    };
    if let Some(host) = only_host.filter(|_| is_gathered || (is_pinned && harm.is_some())) {
        report.host_outages.entry(host.to_owned()).or_default().workloads.push(new.path.clone());
    }
    // The autoscaler may have restored the count on the copy already, so the pods that remain show how far it fell.
    let n_kept = old.pods.len() - report.restarts.get(&old.path).map_or(0, Vec::len);
    let is_scaled = old.pod == new.pod
        && (new.replicas < old.replicas
            || meta::generation(&old.object) != meta::generation(&new.object));
    let has_dip = is_scaled
        && (n_kept as i64) < n_after.min(old.pods.len() as i64)
        && n_autoscalers(after, new) > 0;
    match harm {
        Some(message) => report.proved(REDUNDANCY_LOST, &new.path, message),
        None if n_after <= n_before / 2 => {
            let message = format!(
                "It goes from {n_before} replicas to {n_after}, which may be too few for its load or quorum."
            );
            report.note(FEWER_PODS, &new.path, message)
        }
        None if stops_all(new) && old.pod != new.pod => {
            report.note(FEWER_PODS, &new.path, "It is down while its pods restart.")
        }
        None if has_dip => {
            let message = format!(
                "It drops from {} pods to {n_kept} until its autoscaler scales it up, as when `replicas` is \
                 removed from a manifest.",
                old.pods.len()
            );
            report.note(FEWER_PODS, &new.path, message)
        }
        None => {}
    }
}
