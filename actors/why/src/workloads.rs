//! Explains the kinds that keep replicas running: finds the pod, the admission error or the setting that blocks them.

use kactor_json::{Value, json};
use kactor_model::well_known::POD_TEMPLATE_HASH_LABEL;
use kactor_model::{json, meta, pod_resources};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::Finding;
use crate::fix::Fix;
use crate::object::{condition, count, list_names, message, title};
use crate::pod::constraints::repelling;
use crate::pod::obstacle::{Obstacle, refusal};
use crate::pod::placement;
use crate::selection::{
    REVISION_ANNOTATION, REVISION_LABEL, describe_values, is_owned_by, pods_of, selector_of,
    workload_of,
};
use crate::{admission, pod};

const REPLICA_SETS: ApiResourceType = ApiResourceType::new("apps/v1", "replicasets");

/// Whether the pod belongs to the workload, and does not merely match its selector.
fn is_own_pod(workload: &Value, pod: &Value) -> bool {
    let this = (meta::kind(workload), meta::name(workload));
    let mut owners = json::list(pod, "metadata.ownerReferences").iter();
    workload_of(pod) == Some(this)
        || owners.any(|it| (meta::kind(it), json::text(it, "name")) == this)
}

/// The label and value that the pods of the latest template have.
async fn latest_revision(
    cluster: &Cluster<'_>,
    workload: &Value,
) -> Option<(&'static str, String)> {
    if let Some(revision) = json::opt_text(workload, "status.updateRevision") {
        return Some((REVISION_LABEL, revision.to_owned()));
    }
    let deployment = Some(workload).filter(|it| meta::kind(it) == "Deployment")?;
    let sets =
        cluster.select(REPLICA_SETS, meta::namespace(deployment), &selector_of(deployment)).await?;
    let revision = |it: &&Value| meta::annotation(it, REVISION_ANNOTATION)?.parse::<u64>().ok();
    let latest = sets.iter().filter(|it| is_owned_by(it, deployment)).max_by_key(revision)?;
    Some((POD_TEMPLATE_HASH_LABEL, meta::label(latest, POD_TEMPLATE_HASH_LABEL)?.to_owned()))
}

/// Explains a Deployment, ReplicaSet, ReplicationController, StatefulSet or DaemonSet.
pub(crate) async fn explain_replicas(cluster: &Cluster<'_>, workload: &Value) -> Finding {
    let (this, kind) = (title(workload), meta::kind(workload));
    let [desired, created, updated, ready] = match kind {
        "DaemonSet" => [
            "status.desiredNumberScheduled",
            "status.currentNumberScheduled",
            "status.updatedNumberScheduled",
            "status.numberReady",
        ],
        "Deployment" | "StatefulSet" => {
            ["spec.replicas", "status.replicas", "status.updatedReplicas", "status.readyReplicas"]
        }
        _ => ["spec.replicas", "status.replicas", "status.replicas", "status.readyReplicas"],
    }
    .map(|it| count(workload, it));
    let state = format!("{ready} of {desired} pods ready");
    if let Some(failure) = condition(workload, "ReplicaFailure", "True") {
        return explain_failed_create(cluster, workload, failure).await;
    }
    let Some(mut pods) = pods_of(cluster, workload).await else {
        return Finding::unreadable(&format!("the pods of {this}, which reports {state}"));
    };
    // A workload adopts the pods without an owner.
    let has_own = pods.iter().any(|it| is_own_pod(workload, it) && !pod::has_finished(it));
    let is_adopted = |it: &Value| {
        !has_own && !pod::has_finished(it) && it["metadata"]["ownerReferences"].is_null()
    };
    pods.retain(|it| is_own_pod(workload, it) || is_adopted(it));
    let (ended, pods): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(pod::has_finished);
    let revision = latest_revision(cluster, workload).await;
    let is_new = |it: &Value| {
        revision.as_ref().is_none_or(|(label, hash)| meta::label(it, label) == Some(hash))
    };
    let (new, old): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(is_new);
    let is_paused = json::is_true(workload, "spec.paused");
    let resume = Fix::kubectl("Run", "rollout resume", workload, "");

    let worst = match explain_pods(cluster, workload, &new, &old).await {
        Some(finding) if finding.is_problem() && is_paused => {
            let more = format!("{this} is also paused, so no change to it is rolled out.");
            return finding.and_fix(more).and_fix(resume).with_link(workload, state);
        }
        Some(finding) if finding.is_problem() => return finding.with_link(workload, state),
        worst => worst,
    };
    if (created < desired || ready < desired)
        && worst.is_none()
        && let Some(finding) = explain_last_create(cluster, workload).await
    {
        return finding;
    }
    if is_paused {
        return code::PAUSED
            .waiting(format!("{this} is paused, so changes are not rolled out; it has {state}."))
            .with_fix(resume);
    }
    if count(workload, "status.observedGeneration") < meta::generation(workload) {
        return code::IN_PROGRESS
            .waiting(format!("The controller has not processed the latest change to {this} yet."));
    }
    if desired == 0 {
        return explain_without_pods(cluster, workload).await;
    }
    let is_complete = ready >= desired && updated >= desired;
    // During a rollout, the ready pods that the status counts may be the old ones.
    let is_starting = new.iter().any(|it| !pod::is_ready(it) && !meta::is_terminating(it));
    if let Some(finding) = worst.filter(|_| !is_complete || is_starting) {
        let is_late = condition(workload, "Progressing", "False").is_some();
        return if is_late { finding.into_problem() } else { finding }.with_link(workload, state);
    }
    if !is_complete {
        return explain_stalled_update(
            workload,
            &format!("{this} has {state} and {updated} updated"),
        );
    }
    // What ended the pods of an earlier template may be corrected already.
    let pods: Vec<Value> = new.into_iter().chain(ended.into_iter().filter(is_new)).collect();
    explain_ready(cluster, workload, &pods, &state).await
}

/// Notes the last crash among the deleted pods, whose log a rollback or a restart takes from `kubectl logs`.
pub(crate) async fn note_deleted_crash(cluster: &Cluster<'_>, workload: &Value) {
    let selector = selector_of(workload).to_string();
    if let crash @ Some(_) = cluster.crash_log(meta::namespace(workload), "", &selector).await {
        let cause = format!("A pod that {} selects crashed earlier.", title(workload));
        let note = pod::add_crash(code::CONTAINER_EXITS.note(cause), crash);
        cluster.add_note(workload, note.into_note());
    }
}

async fn explain_without_pods(cluster: &Cluster<'_>, workload: &Value) -> Finding {
    let this = title(workload);
    if meta::kind(workload) == "DaemonSet" {
        let reason = describe_missed_nodes(cluster, workload).await;
        let reason = reason.as_deref().unwrap_or("no node was found that it could run on");
        return code::DAEMON_SET_NODES
            .note(format!("{this} has no pods, because {reason}."))
            .with_fix("If it should run on a node that exists, correct that in its template.");
    }
    let finding = Finding::healthy(format!("{this} is scaled to zero, so it has no pods."));
    match workload["metadata"]["ownerReferences"].is_null() {
        true => finding.with_fix(Fix::kubectl("To run it:", "scale", workload, "--replicas=1")),
        false => finding,
    }
}

/// Explains the unready pods, those of the latest template first: the faults of the others may be corrected already.
async fn explain_pods(
    cluster: &Cluster<'_>,
    workload: &Value,
    new: &[Value],
    old: &[Value],
) -> Option<Finding> {
    if let Some(finding) = explain_blocked_by_old_pods(workload, new, old) {
        return Some(finding);
    }
    if let Some(finding) = pod::explain_worst(cluster, new).await {
        return Some(finding);
    }
    let finding = pod::explain_worst(cluster, old).await?;
    let pod = finding.objects().next().filter(|it| meta::kind(it) == "Pod").unwrap_or(&Value::Null);
    let ordinal = meta::name(pod).rsplit('-').next().and_then(|it| it.parse().ok());
    let is_due = ordinal >= Some(count(workload, "spec.updateStrategy.rollingUpdate.partition"));
    // A new pod would get the same claim, and may get the same node.
    let is_external = finding
        .objects()
        .any(|it| matches!(meta::kind(it), "PersistentVolume" | "PersistentVolumeClaim" | "Node"));
    let is_stuck = meta::kind(workload) == "StatefulSet" && is_due && !meta::is_terminating(pod);
    if !is_stuck || is_external || !finding.is_problem() {
        return Some(finding);
    }
    let cause = format!(
        "{} still has an old revision of the template, and a StatefulSet does not replace an unready pod.",
        title(pod)
    );
    let fix = Fix::kubectl("To get the current template, run", "delete", pod, "");
    let stuck =
        code::ROLLOUT_STUCK.proved(cause).with_fix(fix).with_link(pod, "not ready, old revision");
    let evidence = vec![format!("With the old revision: {}", finding.cause)];
    Some(Finding { evidence, output: finding.output, ..stuck })
}

/// Whether a Deployment's rollout may stop an old pod before a new one is ready.
fn may_stop_a_pod(deployment: &Value) -> bool {
    let limit = json::get(deployment, "spec.strategy.rollingUpdate.maxUnavailable");
    let percent =
        limit.as_str().and_then(|it| it.strip_suffix('%')?.parse::<i64>().ok()).unwrap_or(25);
    let allowed =
        limit.as_i64().unwrap_or(count(deployment, "spec.replicas").saturating_mul(percent) / 100);
    allowed > 0 || deployment["spec"]["strategy"]["type"] == "Recreate"
}

/// Finds a rollout whose new pod needs the place of an old pod, which stays until the new one is ready.
fn explain_blocked_by_old_pods(workload: &Value, new: &[Value], old: &[Value]) -> Option<Finding> {
    if meta::kind(workload) != "Deployment"
        || may_stop_a_pod(workload)
        || !old.iter().all(pod::is_ready)
    {
        return None;
    }
    let (pod, refusal) = new.iter().find_map(|it| Some((it, refusal(it)?)))?;
    let old = old.first()?;
    let each = |pod: &Value, field: &str| -> Vec<Value> {
        json::list(pod, "spec.containers").iter().map(|it| json::get(it, field).clone()).collect()
    };
    // Otherwise the new pod may not fit where the old one runs.
    let placement = ["spec.nodeSelector", "spec.affinity.nodeAffinity", "spec.tolerations"];
    if placement.iter().any(|it| json::get(pod, it) != json::get(old, it))
        || each(pod, "resources") != each(old, "resources")
    {
        return None;
    }
    let reason = Obstacle::all_of(pod).find_map(|obstacle| match obstacle {
        Obstacle::AntiAffinity => {
            repelling(pod, old).map(|_| "its required anti-affinity forbids their nodes")
        }
        Obstacle::HostPort if each(pod, "ports") == each(old, "ports") => {
            Some("they hold its hostPort")
        }
        Obstacle::ExclusiveClaim => Some("one of them holds its ReadWriteOncePod claim"),
        Obstacle::Resources => Some("no node has room for it while they run"),
        _ => None,
    })?;
    let cause =
        format!("The old pods of {} keep the new {} out: {reason}.", title(workload), title(pod));
    let spec = json!({ "strategy": { "rollingUpdate": { "maxUnavailable": 1 } } });
    let lead = "Let an old pod stop first, which is a short outage if it is the only one:";
    let finding =
        code::OLD_PODS_IN_THE_WAY.proved(cause).with_fix(Fix::merge(lead, workload, spec));
    Some(finding.with_evidence(format!("Scheduler: {refusal}")).with_link(pod, "Pending"))
}

/// Looks for what can be wrong although all pods are ready.
async fn explain_ready(
    cluster: &Cluster<'_>,
    workload: &Value,
    pods: &[Value],
    state: &str,
) -> Finding {
    let doubt = match pod::explain_ready(cluster, pods).await {
        Some(finding) if finding.is_problem() => return finding.with_link(workload, state),
        doubt => doubt.map(|it| it.with_link(workload, state)),
    };
    let mut healthy = Finding::healthy(format!("{} has {state}.", title(workload)));
    if let Some(pod) = pods.iter().find(|it| pod::is_ready(it)) {
        let node = json::text(pod, "spec.nodeName");
        healthy.evidence.push(format!("{} is running and ready on the node {node}.", title(pod)));
    }
    if meta::kind(workload) == "DaemonSet" {
        let reason = describe_missed_nodes(cluster, workload).await;
        healthy.evidence.extend(reason.map(|it| format!("It leaves out nodes, because {it}.")));
    }
    explain_unused_claim(workload).or(doubt).unwrap_or(healthy)
}

/// Finds a StatefulSet whose data does not reach its claims.
fn explain_unused_claim(workload: &Value) -> Option<Finding> {
    let containers = pod_resources::containers(json::get(workload, "spec.template.spec"));
    let uses = containers.flat_map(|(_, it)| {
        json::list(it, "volumeMounts").iter().chain(json::list(it, "volumeDevices"))
    });
    let used: Vec<&str> = uses.map(|it| json::text(it, "name")).collect();
    let claims = json::list(workload, "spec.volumeClaimTemplates").iter();
    let (this, name) = (title(workload), claims.map(meta::name).find(|it| !used.contains(it))?);
    let cause = format!(
        "No container of {this} mounts its volumeClaimTemplate {name}, so nothing is stored in those claims."
    );
    let fix = format!(
        "Save the pods' data first, because the change replaces them. Then mount the volume named {name} at the data directory, in volumeMounts."
    );
    Some(code::CLAIM_NOT_MOUNTED.likely(cause).with_fix(fix))
}

/// Says why a DaemonSet leaves out nodes. That is often intended, even if it leaves out all.
async fn describe_missed_nodes(cluster: &Cluster<'_>, daemon_set: &Value) -> Option<String> {
    let template = &daemon_set["spec"]["template"];
    let nodes = cluster.list(ApiResourceType::NODES, "").await?;
    let (selected, others): (Vec<&Value>, Vec<&Value>) =
        nodes.iter().partition(|it| placement::has_selected_labels(template, it));
    // The controller adds tolerations for the taints that describe a node's conditions.
    let is_own = |taint: &&Value| !json::text(taint, "key").starts_with("node.kubernetes.io/");
    for node in &selected {
        if let Some(taint) = placement::blocking_taints(template, node).find(is_own) {
            let (key, effect) = (json::text(taint, "key"), json::text(taint, "effect"));
            return Some(format!(
                "it does not tolerate the taint {key}:{effect} of {}",
                title(node)
            ));
        }
    }
    let rule = format!("nodeSelector or node affinity {}", placement::describe_selection(template));
    if !selected.is_empty() {
        return (!others.is_empty()).then(|| format!("its {rule} excludes {}", list_names(others)));
    }
    let near =
        placement::unmet_label(template, &nodes).map(|it| describe_values("nodes", &nodes, it.0));
    Some(format!("no node matches its {rule}{}", near.unwrap_or_default()))
}

fn explain_stalled_update(workload: &Value, state: &str) -> Finding {
    let strategy = &workload["spec"]["updateStrategy"];
    if strategy["type"] == "OnDelete" {
        let cause = format!("{state}, because its update strategy is OnDelete.");
        return code::PAUSED.waiting(cause).with_fix("Delete the old pods one by one.");
    }
    if let partition @ 1.. = count(strategy, "rollingUpdate.partition") {
        let cause = format!("{state}, because its partition is {partition}.");
        let fix = "To update all pods, set spec.updateStrategy.rollingUpdate.partition to 0.";
        return code::PAUSED.waiting(cause).with_fix(fix);
    }
    match (condition(workload, "Progressing", "False"), count(workload, "spec.minReadySeconds")) {
        (_, seconds @ 1..) => {
            code::IN_PROGRESS.waiting(format!("{state}; minReadySeconds is {seconds}."))
        }
        (Some(it), _) => code::ROLLOUT_STUCK.proved(format!("{state}: {}.", message(it))),
        _ => code::IN_PROGRESS.waiting(format!("{state}; it waits for its controller.")),
    }
}

pub(crate) async fn explain_failed_create(
    cluster: &Cluster<'_>,
    workload: &Value,
    failure: &Value,
) -> Finding {
    let finding =
        admission::explain_rejection(cluster, meta::namespace(workload), message(failure)).await;
    let created = if meta::kind(workload) == "CronJob" { "Jobs" } else { "pods" };
    finding
        .after(&format!("{} cannot create {created}.", title(workload)))
        .with_link(workload, format!("cannot create {created}"))
}

/// Returns `None` unless the workload's last attempt to create a pod has failed.
pub(crate) async fn explain_last_create(
    cluster: &Cluster<'_>,
    workload: &Value,
) -> Option<Finding> {
    let event = cluster.last_event(workload, &["FailedCreate", "SuccessfulCreate"]).await;
    let failure = event.filter(|it| it["reason"] == "FailedCreate")?;
    Some(explain_failed_create(cluster, workload, &failure).await)
}
