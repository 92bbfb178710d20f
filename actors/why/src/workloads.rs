//! `kactor why` for the kinds that keep replicas running: finds the pod, the admission error or the setting that blocks
//! them. `with_link` adds an object and its state to the finding's chain of causes.

use kactor_json::{Value, json};
use kactor_model::labels::LabelSelector;
use kactor_model::well_known::POD_TEMPLATE_HASH_LABEL;
use kactor_model::{json, meta, node_affinity, taints};

use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::code;
use crate::finding::{Finding, HealthVerdict};
use crate::near_miss::closest;
use crate::object::{condition, join_truncated, kubectl_name, message, shell_word, title};
use crate::{admission, pod};

const REPLICA_SETS: ApiResourceType = ApiResourceType::new("apps/v1", "replicasets");
const REVISION_LABEL: &str = "controller-revision-hash";

pub(crate) fn selector_of(object: &Value) -> LabelSelector {
    let selector = &object["spec"]["selector"];
    match meta::kind(object) {
        "ReplicationController" | "Service" => LabelSelector::from_map(selector),
        _ => LabelSelector::from_object(selector).unwrap_or(LabelSelector::Nothing),
    }
}

pub(crate) async fn pods_of(cluster: &Cluster<'_>, object: &Value) -> Option<Vec<Value>> {
    cluster.select(ApiResourceType::PODS, meta::namespace(object), &selector_of(object)).await
}

pub(crate) fn count(object: &Value, path: &str) -> i64 {
    json::integer(object, path).unwrap_or_default()
}

pub(crate) fn is_owned_by(object: &Value, owner: &Value) -> bool {
    json::list(object, "metadata.ownerReferences").iter().any(|it| it["uid"] == meta::uid(owner))
}

/// Returns a `kubectl patch` command that merges these fields into the object's spec.
pub(crate) fn patch_command(object: &Value, spec: Value) -> String {
    let (kind, patch) = (meta::kind(object).to_lowercase(), json!({ "spec": spec }).to_string());
    format!("`kubectl patch {kind} {} -p {}`", kubectl_name(object), shell_word(&patch))
}

/// Whether the pod belongs to the workload, and does not merely match its selector.
fn is_own_pod(workload: &Value, pod: &Value) -> bool {
    let name = match (meta::kind(workload), meta::label(pod, POD_TEMPLATE_HASH_LABEL)) {
        ("Deployment", Some(hash)) => format!("{}-{hash}", meta::name(workload)),
        _ => meta::name(workload).to_owned(),
    };
    json::list(pod, "metadata.ownerReferences").iter().any(|it| it["name"] == name.as_str())
}

/// The label and value that the pods of the latest template have.
async fn latest_revision(
    cluster: &Cluster<'_>,
    workload: &Value,
) -> Option<(&'static str, String)> {
    match meta::kind(workload) {
        "StatefulSet" => {
            Some((REVISION_LABEL, json::opt_text(workload, "status.updateRevision")?.to_owned()))
        }
        "Deployment" => {
            let sets = cluster
                .select(REPLICA_SETS, meta::namespace(workload), &selector_of(workload))
                .await?;
            let revision = |it: &&Value| {
                meta::annotation(it, "deployment.kubernetes.io/revision")?.parse::<u64>().ok()
            };
            let latest = sets.iter().filter(|it| is_owned_by(it, workload)).max_by_key(revision)?;
            Some((
                POD_TEMPLATE_HASH_LABEL,
                meta::label(latest, POD_TEMPLATE_HASH_LABEL)?.to_owned(),
            ))
        }
        _ => None,
    }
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
        let finding = explain_failed_create(cluster, workload, failure).await;
        let is_surge =
            kind == "Deployment" && desired > 0 && ready >= desired && !may_stop_a_pod(workload);
        if is_surge && message(failure).contains("exceeded quota") {
            let fix = format!(
                "{} The old pods count against the quota until new ones are ready. If the new pods fit without them: {}",
                finding.fix.as_deref().unwrap_or_default(),
                stop_first_advice(workload)
            );
            return finding.with_fix(fix);
        }
        return finding;
    }
    let Some(pods) = pods_of(cluster, workload).await else {
        return code::UNREADABLE
            .unknown(format!("{this} reports {state}, but its pods cannot be listed."));
    };
    let (ended, pods): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(pod::has_finished);
    let has_own = pods.iter().any(|it| is_own_pod(workload, it));
    let (pods, foreign): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(|it| {
        is_own_pod(workload, it) || !has_own && it["metadata"]["ownerReferences"].is_null()
    });
    let revision = latest_revision(cluster, workload).await;
    let is_new = |it: &Value| {
        revision.as_ref().is_none_or(|(label, hash)| meta::label(it, label) == Some(hash))
    };
    let (new, old): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(is_new);
    let is_paused = json::is_true(workload, "spec.paused");
    let resume = format!("Run `kubectl rollout resume deployment {}`.", kubectl_name(workload));

    let worst = match explain_pods(cluster, workload, &new, &old).await {
        Some(finding) if finding.is_problem() && is_paused => {
            let fix = format!(
                "{} {this} is also paused, so no change to it is rolled out. {resume}",
                finding.fix.as_deref().unwrap_or_default()
            );
            return finding.with_fix(fix.trim_start()).with_link(workload, state);
        }
        Some(finding) if finding.is_problem() => return finding.with_link(workload, state),
        worst => worst,
    };
    if (created < desired || ready < desired)
        && worst.is_none()
        && let Some(event) =
            cluster.last_event(workload, &["FailedCreate", "SuccessfulCreate"]).await
        && event["reason"] == "FailedCreate"
    {
        return explain_failed_create(cluster, workload, &event).await;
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
    let missed = if kind == "DaemonSet" {
        explain_missed_nodes(cluster, workload, desired).await
    } else {
        None
    };
    match worst {
        _ if desired == 0 && kind == "DaemonSet" => missed.unwrap_or_else(|| {
            code::DAEMON_SET_NODES
                .note(format!("{this} has no pods, and no node was found that it could run on."))
        }),
        _ if desired == 0 && !workload["metadata"]["ownerReferences"].is_null() => {
            Finding::healthy(format!("{this} is scaled to zero by its owner."))
        }
        _ if desired == 0 => Finding::healthy(format!(
            "{this} is scaled to zero, so it has no pods."
        ))
        .with_fix(format!(
            "To run it: `kubectl scale {} {} --replicas=1`.",
            kind.to_lowercase(),
            kubectl_name(workload)
        )),
        // During a rollout, the ready pods that the status counts may be the old ones.
        Some(finding)
            if ready < desired
                || updated < desired
                || new.iter().any(|it| !pod::is_ready(it) && !meta::is_terminating(it)) =>
        {
            let is_late = condition(workload, "Progressing", "False").is_some();
            if is_late { finding.into_problem() } else { finding }.with_link(workload, state)
        }
        _ if ready >= desired && updated >= desired => {
            // What ended the pods of an earlier template may be corrected already.
            let ended = ended.into_iter().filter(|it| is_own_pod(workload, it) && is_new(it));
            let pods: Vec<Value> = new.into_iter().chain(ended).collect();
            let finding = explain_ready(cluster, workload, &pods, &foreign, &state).await;
            missed.filter(|_| finding.verdict == HealthVerdict::Healthy).unwrap_or(finding)
        }
        _ => explain_stalled_update(
            workload,
            &old,
            &format!("{this} has {state} and {updated} updated"),
        ),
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
        return Some(match old.iter().filter(|it| pod::is_ready(it)).count() {
            0 => finding,
            serving => finding.with_evidence(format!(
                "The rollout waits for this pod of the new template; ready pods of an earlier template: {serving}. \
                 `kubectl rollout undo {} {}` returns to the previous template.",
                meta::kind(workload).to_lowercase(),
                kubectl_name(workload)
            )),
        });
    }
    let finding = pod::explain_worst(cluster, old).await?;
    let stuck = old.iter().find(|it| {
        finding.chain.first().is_some_and(|link| link.object == crate::object::path(it))
    });
    let ordinal = |pod: &Value| meta::name(pod).rsplit('-').next()?.parse::<i64>().ok();
    let partition = count(workload, "spec.updateStrategy.rollingUpdate.partition");
    // A new pod would get the same claim, and may get the same node.
    let is_external = finding
        .chain
        .iter()
        .any(|it| it.object.starts_with("persistentvolume") || it.object.starts_with("node/"));
    match stuck.filter(|it| !meta::is_terminating(it) && ordinal(it) >= Some(partition)) {
        Some(pod) if meta::kind(workload) == "StatefulSet" && finding.is_problem() && !is_external => Some(
            code::ROLLOUT_STUCK.proved(format!(
                    "{} still has an old revision of the template and is not ready. The template of {} has changed \
                     since, but a StatefulSet does not replace a pod that is not ready.",
                    title(pod),
                    title(workload)
                )).with_fix(format!("Run `kubectl delete pod {}`; it is created again from the current template.", kubectl_name(pod)))
            .with_evidence(format!("With the old revision: {}", finding.cause))
            .with_link(pod, "not ready, old revision"),
        ),
        _ => Some(finding),
    }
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

fn stop_first_advice(deployment: &Value) -> String {
    let patch = patch_command(
        deployment,
        json!({ "strategy": { "rollingUpdate": { "maxUnavailable": 1 } } }),
    );
    let outage = if count(deployment, "spec.replicas") == 1 {
        " With one replica, that means a short outage."
    } else {
        ""
    };
    format!("Set maxUnavailable to 1, so that an old pod stops first: {patch}.{outage}")
}

/// Finds a rollout whose new pod needs the place of an old pod, which stays until the new one is ready.
fn explain_blocked_by_old_pods(workload: &Value, new: &[Value], old: &[Value]) -> Option<Finding> {
    if meta::kind(workload) != "Deployment"
        || may_stop_a_pod(workload)
        || !old.iter().all(pod::is_ready)
    {
        return None;
    }
    let (pod, refusal) =
        new.iter().find_map(|it| Some((it, message(condition(it, "PodScheduled", "False")?))))?;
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
    let terms = json::list(
        pod,
        "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution",
    );
    let repels = |term: &Value| {
        LabelSelector::from_object(&term["labelSelector"])
            .is_ok_and(|it| it.matches(meta::labels(old)))
    };
    let reason = match refusal {
        it if it.contains("anti-affinity") && terms.iter().any(repels) => {
            "its required anti-affinity forbids the nodes where they run"
        }
        it if it.contains("free ports") && each(pod, "ports") == each(old, "ports") => {
            "they hold its hostPort"
        }
        it if it.contains("ReadWriteOncePod") => "one of them holds its ReadWriteOncePod claim",
        it if it.contains("Insufficient") => "no node has room for it while they run",
        _ => return None,
    };
    let cause = format!(
        "The old pods of {} keep the new {} out: {reason}. The rollout stops no old pod first, because maxUnavailable amounts to 0.",
        title(workload),
        title(pod)
    );
    Some(
        code::OLD_PODS_IN_THE_WAY
            .proved(cause)
            .with_fix(stop_first_advice(workload))
            .with_evidence(format!("Scheduler: {refusal}"))
            .with_link(pod, "Pending"),
    )
}

/// Looks for what can be wrong although all pods are ready.
async fn explain_ready(
    cluster: &Cluster<'_>,
    workload: &Value,
    pods: &[Value],
    foreign: &[Value],
    state: &str,
) -> Finding {
    let this = title(workload);
    let doubt =
        match pod::explain_ready(cluster, pods).await.map(|it| it.with_link(workload, state)) {
            Some(finding) if finding.is_problem() => return finding,
            doubt => doubt,
        };
    let mut healthy = Finding::healthy(format!("{this} has {state}."));
    if let Some(pod) = pods.iter().find(|it| pod::is_ready(it)) {
        let node = json::text(pod, "spec.nodeName");
        healthy.evidence.push(format!("{} is running and ready on the node {node}.", title(pod)));
    }
    if !foreign.is_empty() {
        let plural = format!("{}s", meta::kind(workload).to_lowercase());
        let peers = cluster
            .list(ApiResourceType::new("apps/v1", &plural), meta::namespace(workload))
            .await
            .unwrap_or_default();
        let is_twin = |it: &&Value| {
            meta::name(it) != meta::name(workload)
                && it["spec"]["selector"] == workload["spec"]["selector"]
        };
        let selector = selector_of(workload);
        if let Some(twin) = peers.iter().find(is_twin) {
            let note = code::SAME_SELECTOR.note(format!(
                    "{this} and {} have the same selector {selector}, so Services, autoscalers and `kubectl logs` that use it get the pods of both.",
                    title(twin)
                )).with_fix("Give each its own label in the selector and the pod template, and select it in the Service. A selector \
                 cannot be edited, so delete the workload and create it again.");
            cluster.add_note(workload, note);
        }
        let names = join_truncated(foreign.iter().map(meta::name));
        healthy = healthy.with_evidence(format!(
            "Its selector {selector} also matches pods that it does not own: {names}"
        ));
    }
    if let Some(note) = explain_pod_names(cluster, workload).await {
        cluster.add_note(workload, note);
    }
    explain_unused_claim(workload).or(doubt).unwrap_or(healthy)
}

/// Finds a StatefulSet whose data does not reach its claims.
fn explain_unused_claim(workload: &Value) -> Option<Finding> {
    let spec = &workload["spec"]["template"]["spec"];
    let is_used = |name: &&str| {
        let containers =
            json::list(spec, "containers").iter().chain(json::list(spec, "initContainers"));
        containers
            .flat_map(|it| {
                json::list(it, "volumeMounts").iter().chain(json::list(it, "volumeDevices"))
            })
            .any(|it| it["name"] == *name)
    };
    let name = json::list(workload, "spec.volumeClaimTemplates")
        .iter()
        .map(meta::name)
        .find(|it| !is_used(it))?;
    Some(code::CLAIM_NOT_MOUNTED.likely(format!(
            "No container of {} mounts its volumeClaimTemplate {name}, so nothing is stored in those claims.",
            title(workload)
        )).with_fix(format!(
            "Save the pods' data first, because the change replaces them. Then mount the volume named {name} at the data directory, in volumeMounts."
        )))
}

/// Checks the Service that gives a StatefulSet's pods their DNS names.
async fn explain_pod_names(cluster: &Cluster<'_>, workload: &Value) -> Option<Finding> {
    let (name, namespace) =
        (json::opt_text(workload, "spec.serviceName")?, meta::namespace(workload));
    let labels = json::get(workload, "spec.template.metadata.labels");
    let headless =
        format!("a Service {name} with clusterIP: None and the selector {}", selector_of(workload));
    let (fault, fix) = match cluster.get(ApiResourceType::SERVICES, namespace, name).await {
        Lookup::Missing => {
            let services =
                cluster.list(ApiResourceType::SERVICES, namespace).await.unwrap_or_default();
            let other = services
                .iter()
                .find(|it| it["spec"]["clusterIP"] == "None" && selector_of(it).matches(labels));
            let other = other.map(|it| format!(" The headless {} selects the pods, but only the name in serviceName counts, and that field cannot be edited.", title(it)));
            ("does not exist", format!("Create {headless}.{}", other.unwrap_or_default()))
        }
        Lookup::Found(it)
            if it["spec"]["selector"].is_object() && !selector_of(&it).matches(labels) =>
        {
            (
                "does not select them",
                format!("Set the Service's selector to {}.", selector_of(workload)),
            )
        }
        // Many StatefulSets are only reached through an ordinary Service.
        _ => return None,
    };
    let cause = format!(
        "The pods of {} are ready, but have no DNS names such as {}-0.{name}, because its serviceName, the Service {name}, {fault}.",
        title(workload),
        meta::name(workload)
    );
    Some(
        code::NO_POD_NAMES
            .note(cause)
            .with_fix(fix)
            .with_path_link(format!("service/{namespace}/{name}"), fault)
            .with_link(workload, "its pods have no DNS names"),
    )
}

/// Names the nodes that a DaemonSet leaves out. That is often intended, even if it leaves out all.
async fn explain_missed_nodes(
    cluster: &Cluster<'_>,
    daemon_set: &Value,
    desired: i64,
) -> Option<Finding> {
    let (this, template) = (title(daemon_set), &daemon_set["spec"]["template"]);
    let nodes = cluster.list(ApiResourceType::NODES, "").await?;
    let (selected, unselected): (Vec<&Value>, Vec<&Value>) = nodes.iter().partition(|it| {
        node_affinity::pod_matches_node(
            template,
            meta::name(it),
            &json::text_map(it, "metadata.labels"),
        )
    });
    // The controller adds tolerations for the taints that describe a node's conditions.
    let blocks = |taint: &&Value| {
        taint["effect"] != "PreferNoSchedule"
            && !json::text(taint, "key").starts_with("node.kubernetes.io/")
            && !json::list(template, "spec.tolerations")
                .iter()
                .any(|it| taints::tolerates(it, taint))
    };
    let tainted: Vec<(&str, &Value)> = selected
        .iter()
        .filter_map(|it| Some((meta::name(it), json::list(it, "spec.taints").iter().find(blocks)?)))
        .collect();
    let (reason, fix) = match (tainted.first(), unselected.first()) {
        (Some((_, taint)), _) if i64::try_from(selected.len()).is_ok_and(|it| it > desired) => {
            let (key, effect) = (json::text(taint, "key"), json::text(taint, "effect"));
            let names =
                join_truncated(tainted.iter().filter(|it| it.1["key"] == key).map(|it| it.0));
            (
                format!("it does not tolerate the taint {key}:{effect} of {names}"),
                format!(
                    "add {{key: {key}, operator: Exists, effect: {effect}}} to the tolerations of its pod template"
                ),
            )
        }
        (_, Some(node)) => {
            let wanted = json::text_map(template, "spec.nodeSelector");
            let label = wanted.iter().find(|(key, value)| meta::label(node, key) != Some(value));
            let rule = label.map_or("required node affinity".to_owned(), |(key, value)| {
                format!("nodeSelector {key}={value}")
            });
            let fix = match label {
                Some((key, _)) => {
                    let keys = json::entries(node, "metadata.labels").map(|it| it.0);
                    let similar =
                        meta::label(node, key).map(|_| key.as_str()).or_else(|| closest(key, keys));
                    let similar = similar.map(|it| {
                        format!(
                            " ({} has {it}={})",
                            meta::name(node),
                            meta::label(node, it).unwrap_or_default()
                        )
                    });
                    format!(
                        "correct the nodeSelector{}, or label the nodes that qualify",
                        similar.unwrap_or_default()
                    )
                }
                None => {
                    "change the affinity, or label the nodes; see `kubectl get nodes --show-labels`"
                        .to_owned()
                }
            };
            match selected.is_empty() {
                true => (format!("no node matches its {rule}"), fix),
                false => (
                    format!(
                        "its {rule} excludes {}",
                        join_truncated(unselected.iter().map(|it| meta::name(it)))
                    ),
                    fix,
                ),
            }
        }
        _ => return None,
    };
    Some(match desired {
        0 => code::DAEMON_SET_NODES
            .note(format!("{this} has no pods, because {reason}."))
            .with_fix(format!("If it should run on a node that exists, {fix}.")),
        _ => Finding::healthy(format!(
            "{this} has ready pods on only {desired} of {} nodes, because {reason}.",
            nodes.len()
        ))
        .with_fix(format!("If it should run there too, {fix}.")),
    })
}

fn explain_stalled_update(workload: &Value, old: &[Value], state: &str) -> Finding {
    let strategy = &workload["spec"]["updateStrategy"];
    if strategy["type"] == "OnDelete" {
        let example = old.last().map(|it| format!(" (`kubectl delete pod {}`)", kubectl_name(it)));
        let patch =
            patch_command(workload, json!({ "updateStrategy": { "type": "RollingUpdate" } }));
        return code::PAUSED.waiting(format!("{state}, because its update strategy is OnDelete: a pod gets the new template only when it is deleted."))
            .with_fix(format!("Delete the old pods one by one{}, or run {patch}.", example.unwrap_or_default()));
    }
    if let partition @ 1.. = count(strategy, "rollingUpdate.partition") {
        let patch = patch_command(
            workload,
            json!({ "updateStrategy": { "rollingUpdate": { "partition": 0 } } }),
        );
        return code::PAUSED.waiting(format!("{state}, because its partition is {partition}: pods with a lower ordinal keep the old template."))
            .with_fix(format!("To update all pods, run {patch}."));
    }
    match (condition(workload, "Progressing", "False"), count(workload, "spec.minReadySeconds")) {
        (_, seconds @ 1..) => code::IN_PROGRESS.waiting(format!(
            "{state}; each new pod must be ready for {seconds} seconds (minReadySeconds) before the rollout goes on."
        )),
        (Some(it), _) => code::ROLLOUT_STUCK.proved(format!("{state}: {}.", message(it))),
        _ => code::IN_PROGRESS.waiting(format!(
            "{state}; it waits for its controller to create or replace pods."
        )),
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
    let cause = format!("{} cannot create {created}. {}", title(workload), finding.cause);
    Finding { cause, ..finding }.with_link(workload, format!("cannot create {created}"))
}
