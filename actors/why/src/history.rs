//! Uses the history of changes: configuration that changed under a running pod, and the change before a failure.

use kactor_json::Value;
use kactor_model::well_known::POD_TEMPLATE_HASH_LABEL;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::evidence::{Change, ChangeKind};
use crate::finding::Finding;
use crate::object::{ObjectRef, condition, join_truncated, kubectl_name, shell_word, title};

/// The most objects whose history is read for one pod or one finding.
const OBJECTS_MAX: usize = 12;
const RBAC: &str = "rbac.authorization.k8s.io";
/// The kinds that chains name, each with its group and whether it is namespaced.
const KINDS: [(&str, &str, bool); 28] = [
    ("ClusterRole", RBAC, false),
    ("ClusterRoleBinding", RBAC, false),
    ("ConfigMap", "", true),
    ("CronJob", "batch", true),
    ("DaemonSet", "apps", true),
    ("Deployment", "apps", true),
    ("HorizontalPodAutoscaler", "autoscaling", true),
    ("Ingress", "networking.k8s.io", true),
    ("IngressClass", "networking.k8s.io", false),
    ("Job", "batch", true),
    ("LimitRange", "", true),
    ("MutatingWebhookConfiguration", "admissionregistration.k8s.io", false),
    ("Namespace", "", false),
    ("NetworkPolicy", "networking.k8s.io", true),
    ("Node", "", false),
    ("PersistentVolume", "", false),
    ("PersistentVolumeClaim", "", true),
    ("Pod", "", true),
    ("PriorityClass", "scheduling.k8s.io", false),
    ("ResourceQuota", "", true),
    ("Role", RBAC, true),
    ("RoleBinding", RBAC, true),
    ("Secret", "", true),
    ("Service", "", true),
    ("ServiceAccount", "", true),
    ("StatefulSet", "apps", true),
    ("StorageClass", "storage.k8s.io", false),
    ("ValidatingWebhookConfiguration", "admissionregistration.k8s.io", false),
];

/// Refers to an object of a built-in kind, which may be written in lowercase.
pub(crate) fn reference(kind: &str, namespace: &str, name: &str) -> Option<ObjectRef> {
    let (kind, group, is_namespaced) = KINDS.iter().find(|it| it.0.eq_ignore_ascii_case(kind))?;
    Some(ObjectRef {
        group: (*group).to_owned(),
        resource: format!("{}s", kind.to_lowercase()).replace("cys", "cies").replace("sss", "sses"),
        namespace: if *is_namespaced { namespace.to_owned() } else { String::new() },
        name: name.to_owned(),
    })
}

/// A container's use of a ConfigMap or Secret.
struct ConfigUse<'a> {
    kind: &'static str,
    name: &'a str,
    /// Empty if all keys are used.
    key: &'a str,
    is_optional: bool,
    delivery: Delivery,
}

#[derive(Clone, Copy, PartialEq)]
enum Delivery {
    Environment,
    SubPath,
    /// The node updates these files.
    Volume,
}

fn config_uses<'a>(pod: &'a Value, container: &'a Value) -> Vec<ConfigUse<'a>> {
    let mut uses = Vec::new();
    let mut add = |[config_map, secret]: [&'a Value; 2], key: &'a str, delivery| {
        for (kind, source) in [("ConfigMap", config_map), ("Secret", secret)] {
            if let Some(name) =
                json::opt_text(source, "name").or(json::opt_text(source, "secretName"))
            {
                let key = json::opt_text(source, "key").unwrap_or(key);
                uses.push(ConfigUse {
                    kind,
                    name,
                    key,
                    is_optional: json::is_true(source, "optional"),
                    delivery,
                });
            }
        }
    };
    for it in json::list(container, "envFrom") {
        add([&it["configMapRef"], &it["secretRef"]], "", Delivery::Environment);
    }
    for it in json::list(container, "env") {
        add(
            [&it["valueFrom"]["configMapKeyRef"], &it["valueFrom"]["secretKeyRef"]],
            "",
            Delivery::Environment,
        );
    }
    for mount in json::list(container, "volumeMounts") {
        for volume in
            json::list(pod, "spec.volumes").iter().filter(|it| it["name"] == mount["name"])
        {
            let path = json::text(mount, "subPath");
            let delivery = if path.is_empty() { Delivery::Volume } else { Delivery::SubPath };
            for source in json::list(volume, "projected.sources").iter().chain([volume]) {
                let sources = [&source["configMap"], &source["secret"]];
                let item = sources
                    .iter()
                    .flat_map(|it| json::list(it, "items"))
                    .find(|it| it["path"] == path);
                add(sources, item.map_or(path, |it| json::text(it, "key")), delivery);
            }
        }
    }
    uses.retain(|it| it.name != "kube-root-ca.crt");
    uses
}

/// Whether a change can have altered the key, or any key if it is empty. An older host does not list the fields.
fn alters(change: &Change, key: &str) -> bool {
    let is_data = |field: &String| {
        let rest = field.strip_prefix("data").or(field.strip_prefix("binaryData"));
        rest.is_some_and(|it| it.is_empty() || it.contains(key))
    };
    !matches!(change.kind, ChangeKind::Updated)
        || change.fields.is_empty()
        || change.fields.iter().any(is_data)
}

fn restart_advice(pod: &Value) -> String {
    let owner = json::list(pod, "metadata.ownerReferences")
        .iter()
        .find(|it| json::is_true(it, "controller"));
    let Some(owner) = owner else {
        return format!("Run `kubectl delete pod {}` and create the pod again.", kubectl_name(pod));
    };
    let name = json::text(owner, "name");
    let deployment = meta::label(pod, POD_TEMPLATE_HASH_LABEL)
        .and_then(|it| name.strip_suffix(it)?.strip_suffix('-'));
    let (kind, name) = match (json::text(owner, "kind"), deployment) {
        ("ReplicaSet", Some(name)) => ("Deployment", name),
        (kind @ ("StatefulSet" | "DaemonSet"), _) => (kind, name),
        _ => {
            return format!(
                "Run `kubectl delete pod {}`, so that its owner replaces it.",
                kubectl_name(pod)
            );
        }
    };
    format!(
        "Restart the pods: `kubectl rollout restart {}/{} -n {}`.",
        kind.to_lowercase(),
        shell_word(name),
        shell_word(meta::namespace(pod))
    )
}

const STALE: &str = "changed after the pod started";

/// Whether the cause is a pod that has not picked up a change.
pub(crate) fn is_stale(finding: &Finding) -> bool {
    finding.code == code::STALE_CONFIG
}

/// Finds a ConfigMap or Secret that changed after a container of the pod started. The chain does not include the pod.
/// It is a note for mounted files, which the program may read again, and for a controller's change.
pub(crate) async fn explain_stale_config(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let (this, namespace) = (title(pod), meta::namespace(pod));
    let mut histories: Vec<(ObjectRef, Vec<Change>)> = Vec::new();
    let mut possible = None;
    for container in json::list(pod, "spec.containers") {
        let status = json::list(pod, "status.containerStatuses")
            .iter()
            .find(|it| it["name"] == container["name"]);
        let Some(started) = status.and_then(|it| json::time(it, "state.running.startedAt")) else {
            continue;
        };
        for ConfigUse { kind, name, key, is_optional, delivery } in config_uses(pod, container) {
            let object = reference(kind, namespace, name)?;
            if histories.len() < OBJECTS_MAX && !histories.iter().any(|it| it.0 == object) {
                histories
                    .push((object.clone(), cluster.changes(&object).await.unwrap_or_default()));
            }
            let mut changes = histories.iter().filter(|it| it.0 == object).flat_map(|it| &it.1);
            let Some(change) =
                changes.find(|it| it.at.seconds() >= started.seconds() && alters(it, key))
            else {
                continue;
            };
            // The start is known only to the second. Within that second, the order of the writes decides.
            if change.at.seconds() == started.seconds() {
                let config = cluster
                    .get(ApiResourceType::new("v1", &object.resource), namespace, name)
                    .await
                    .found();
                if config.as_ref().and_then(meta::resource_version) <= meta::resource_version(pod) {
                    continue;
                }
            }
            let what = format!("{kind} {name} was {}", describe(change));
            let link = |finding: Finding, state| {
                finding.with_path_link(format!("{}/{namespace}/{name}", kind.to_lowercase()), state)
            };
            let reason = match delivery {
                _ if matches!(change.kind, ChangeKind::Deleted) => {
                    if is_optional {
                        continue;
                    }
                    let cause =
                        format!("{what}. {this} still runs, but cannot start again without it.");
                    let fix = restore_advice(change).unwrap_or(format!("Create the {kind} again."));
                    return Some(link(
                        code::NOT_FOUND.proved(cause).with_fix(fix),
                        "does not exist",
                    ));
                }
                Delivery::Environment => {
                    "environment variables are set only when a container starts"
                }
                Delivery::SubPath => "a file that is mounted with subPath is never updated",
                Delivery::Volume => {
                    let cause = format!(
                        "{this} started before {what}. The mounted files follow the change, but a program that reads \
                         them only at its start still has the old values."
                    );
                    let fix = format!(
                        "If the program does not reload its files: {}",
                        restart_advice(pod)
                    );
                    possible = possible
                        .or(Some(link(code::STALE_CONFIG.note(cause).with_fix(fix), STALE)));
                    continue;
                }
            };
            let has = if change.fields.is_empty() { "may still have" } else { "still has" };
            let cause =
                format!("{this} started before {what}, and {has} the old values: {reason}.");
            let finding =
                link(code::STALE_CONFIG.proved(cause).with_fix(restart_advice(pod)), STALE);
            if !change.is_by_controller {
                return Some(finding);
            }
            possible = possible.or(Some(finding.into_note()));
        }
    }
    possible
}

/// Finds a pod that still runs with an earlier version of this ConfigMap or Secret.
pub(crate) async fn explain_stale_users(cluster: &Cluster<'_>, config: &Value) -> Option<Finding> {
    let pods = cluster.list(ApiResourceType::PODS, meta::namespace(config)).await?;
    let is_user = |pod: &&Value| {
        let mut uses =
            json::list(pod, "spec.containers").iter().flat_map(|it| config_uses(pod, it));
        uses.any(|it| it.kind == meta::kind(config) && it.name == meta::name(config))
    };
    let oldest = pods.iter().filter(is_user).min_by_key(|it| meta::creation_timestamp(it))?;
    let finding = explain_stale_config(cluster, oldest).await?;
    (finding.chain.last()?.object == crate::object::path(config)).then_some(finding)
}

/// Such as `changed by jane at 2026-01-01T00:00:00Z (data.mode)`.
fn describe(change: &Change) -> String {
    let (verb, fields) = match change.kind {
        ChangeKind::Created => ("created", String::new()),
        ChangeKind::Deleted => ("deleted", String::new()),
        ChangeKind::Updated if change.fields.is_empty() => ("changed", String::new()),
        ChangeKind::Updated => ("changed", format!(" ({})", join_truncated(&change.fields))),
    };
    format!("{verb} by {} at {}{fields}", change.user, change.at.rfc3339())
}

fn restore_advice(deletion: &Change) -> Option<String> {
    deletion.undo.as_ref().map(|it| format!("Restore it with `{it}`."))
}

/// Says who deleted a missing object, and makes the undo the fix. Returns `None` if no deletion is recorded.
pub(crate) async fn with_deletion(
    cluster: &Cluster<'_>,
    object: &ObjectRef,
    finding: &Finding,
) -> Option<Finding> {
    add_deletion(&cluster.changes(object).await?, finding)
}

fn add_deletion(changes: &[Change], finding: &Finding) -> Option<Finding> {
    // A controller completes the deletion of an object with finalizers, which a user requested.
    let mut deletions = changes
        .iter()
        .take_while(|it| !matches!(it.kind, ChangeKind::Created))
        .filter(|it| matches!(it.kind, ChangeKind::Deleted));
    let last = changes.first().filter(|it| matches!(it.kind, ChangeKind::Deleted))?;
    let change = deletions.find(|it| !it.is_by_controller).unwrap_or(last);
    let restore = restore_advice(change).filter(|_| !change.is_by_controller);
    Some(Finding {
        cause: format!("{} It was {}.", finding.cause, describe(change)),
        fix: restore.or(finding.fix.clone()),
        ..finding.clone()
    })
}

/// Names the last change by a user, before the failure, to an object that the finding involves.
pub(crate) async fn add_last_change(
    cluster: &Cluster<'_>,
    target: &ObjectRef,
    finding: Finding,
) -> Finding {
    // The cause names the change already, and the fix is to apply it, not to revert it.
    if finding.is_problem() && is_stale(&finding) {
        return finding;
    }
    let mut objects = vec![target.clone()];
    let mut namespace = target.namespace.as_str();
    let mut pod = None;
    for link in &finding.chain {
        let Some((kind, rest)) = link.object.split_once('/') else { continue };
        let name = rest.split_once('/').map_or(rest, |(first, name)| {
            namespace = first;
            name
        });
        objects.extend(reference(kind, namespace, name));
        if kind == "pod" {
            pod = cluster.get(ApiResourceType::PODS, namespace, name).await.found();
        }
    }
    // The root of the chain may be an object that was deleted.
    if finding.chain.last().is_some_and(|it| it.body.is_null())
        && let [_, .., root] = &objects[..]
        && let Some(finding) = with_deletion(cluster, root, &finding).await
    {
        return finding;
    }
    let mut onset: Option<Timestamp> = None;
    if let Some(pod) = &pod {
        let containers =
            json::list(pod, "spec.initContainers").iter().chain(json::list(pod, "spec.containers"));
        let uses = containers.flat_map(|it| config_uses(pod, it));
        objects.extend(uses.filter_map(|it| reference(it.kind, meta::namespace(pod), it.name)));
        onset =
            condition(pod, "Ready", "False").and_then(|it| json::time(it, "lastTransitionTime"));
    }
    let mut changes = Vec::new();
    for (index, object) in objects
        .iter()
        .enumerate()
        .filter(|(index, it)| !objects[..*index].contains(it))
        .take(OBJECTS_MAX)
    {
        let history = cluster.changes(object).await.unwrap_or_default();
        changes.extend(history.into_iter().filter(|it| !it.is_by_controller).map(|it| (index, it)));
    }
    changes.sort_by_key(|(_, it)| std::cmp::Reverse(it.at));
    let before = onset
        .and_then(|onset| changes.iter().position(|(_, it)| it.at.seconds() <= onset.seconds()));
    let mut finding = finding;
    let latest = (before != Some(0)).then_some(0);
    for (position, label) in
        [(before, "Last change before the failure"), (latest, "Latest change to these objects")]
    {
        let Some((index, change)) = position.and_then(|it| changes.get(it)) else { continue };
        // That the object and its configuration were created says nothing, unlike a new policy or quota.
        let is_own =
            *index == 0 || ["configmaps", "secrets"].contains(&objects[*index].resource.as_str());
        if is_own && matches!(change.kind, ChangeKind::Created) {
            continue;
        }
        let undo = change.undo.as_ref().filter(|_| matches!(change.kind, ChangeKind::Updated));
        let undo = undo.map(|it| format!(". To revert it: `{it}`")).unwrap_or_default();
        finding = finding.with_evidence(format!(
            "{label}: {} was {}{undo}",
            objects[*index],
            describe(change)
        ));
    }
    finding
}
