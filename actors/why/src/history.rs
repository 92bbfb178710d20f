//! Uses the history of changes: configuration that changed under a running pod, deletions, and who changed what.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::config_drift::ConfigDrift;
use crate::config_uses::{self, ConfigUse, OBJECTS_MAX, ROOT_CA};
use crate::evidence::{Change, ChangeKind};
use crate::finding::{Finding, LastChange};
use crate::fix::Fix;
use crate::foreign_text::unmark;
use crate::object::{ObjectRef, is_custom_group, path, title};
use crate::selection::{restartable_workload, workload_of};
use crate::{code, comparison, former_pods};

const RECENT_CHANGES_MAX: usize = 3;

fn restart_advice(pod: &Value) -> Fix {
    if let Some(workload) = restartable_workload(pod) {
        return Fix::kubectl("Restart the pods:", "rollout restart", &workload, "");
    }
    match workload_of(pod) {
        Some(_) => Fix::kubectl("Let its owner replace the pod:", "delete", pod, ""),
        None => {
            Fix::kubectl("Delete the pod:", "delete", pod, "").and("Then create the pod again.")
        }
    }
}

/// Finds a ConfigMap or Secret that changed after a container of the pod started. The chain does not include the pod.
/// It is a note for mounted files, which the program may read again, and for a controller's change.
pub(crate) async fn explain_stale_config(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let (mut histories, mut findings) = (BTreeMap::new(), Vec::new());
    for status in json::list(pod, "status.containerStatuses") {
        let Some(started) = json::time(status, "state.running.startedAt") else { continue };
        let container =
            json::list(pod, "spec.containers").iter().find(|it| it["name"] == status["name"]);
        for uses in config_uses::by_object(pod, container) {
            let key = title(&uses[0].object);
            if histories.len() < OBJECTS_MAX && !histories.contains_key(&key) {
                let history = cluster.changes(&ObjectRef::of(&uses[0].object)).await;
                histories.insert(key.clone(), history);
            }
            let Some(history) = histories.get(&key) else { continue };
            let judge = |used| {
                let drift = ConfigDrift::new(std::slice::from_ref(used), history, pod, started);
                judge_change(pod, used, drift.last_edit()?)
            };
            if let Some(finding) = uses.iter().filter_map(judge).min_by_key(Finding::is_note) {
                let drift = ConfigDrift::new(&uses, history, pod, started);
                findings.push(warn_of_restart(cluster, pod, &drift, finding).await);
            }
        }
    }
    findings.into_iter().min_by_key(Finding::is_note)
}

/// A restart is harmful advice if another pod has failed with the new values.
async fn warn_of_restart(
    cluster: &Cluster<'_>,
    pod: &Value,
    drift: &ConfigDrift<'_>,
    mut finding: Finding,
) -> Finding {
    let Some(edit) = drift.last_edit().filter(|_| finding.code == code::STALE_CONFIG) else {
        return finding;
    };
    let Some(other) = former_pods::failed_since(cluster, pod, edit.at).await else {
        return finding;
    };
    finding.cause += &format!(
        " {} failed after that change, so this pod may fail at its next start.",
        title(&other)
    );
    finding.with_fix("Correct or undo the change before the pod starts again.")
}

fn judge_change(pod: &Value, used: &ConfigUse<'_>, change: &Change) -> Option<Finding> {
    let (this, config) = (title(pod), &used.object);
    let what = format!("{} was {}", title(config), change.describe());
    if change.kind == ChangeKind::Deleted {
        let cause = format!("{what}. {this} still runs, but cannot start again without it.");
        let fix = change.undo("Restore it with", &ObjectRef::of(config));
        let finding =
            code::NOT_FOUND.proved(cause).with_fix(fix.unwrap_or("Create it again.".into()));
        return (!used.is_optional()).then(|| finding.with_stub(config, "does not exist"));
    }
    let is_updated = used.is_updated();
    let reason = match used.sub_path() {
        _ if is_updated => {
            "the mounted files follow the change, but a program may read them only at its start"
        }
        Some(_) => "a file that is mounted with subPath is never updated",
        None => "environment variables are set only when a container starts",
    };
    let has = if is_updated || change.fields.is_empty() { "may still have" } else { "still has" };
    let finding = code::STALE_CONFIG
        .proved(format!("{this} started before {what}, and {has} the old values: {reason}."))
        .with_fix(restart_advice(pod))
        .with_stub(config, "changed after the pod started");
    Some(if is_updated || change.is_by_controller() { finding.into_note() } else { finding })
}

/// Finds a pod that still runs with an earlier version of this ConfigMap or Secret.
pub(crate) async fn explain_stale_users(cluster: &Cluster<'_>, config: &Value) -> Option<Finding> {
    let pods = cluster.list(ApiResourceType::PODS, meta::namespace(config)).await?;
    let is_user =
        |pod: &&Value| config_uses::of_pod(pod).iter().any(|it| path(&it.object) == path(config));
    let oldest = pods.iter().filter(is_user).min_by_key(|it| meta::creation_timestamp(it))?;
    let finding = explain_stale_config(cluster, oldest).await?;
    (finding.chain.last()?.object == path(config)).then_some(finding)
}

/// A controller completes the deletion of an object with finalizers, so a user's request comes first.
pub(crate) fn find_deletion(changes: &[Change]) -> Option<&Change> {
    changes.first().filter(|it| it.kind == ChangeKind::Deleted)?;
    let life = changes.iter().take_while(|it| it.kind != ChangeKind::Created);
    life.filter(|it| it.kind == ChangeKind::Deleted).min_by_key(|it| it.is_by_controller())
}

/// Says who deleted a missing object, and makes the undo the fix. Returns `None` if no deletion is recorded.
pub(crate) fn with_deletion(base: &Finding, of: &ObjectRef, changes: &[Change]) -> Option<Finding> {
    let change = find_deletion(changes)?;
    let cause = format!("{} It was {}.", base.cause, change.describe());
    let fix = change.undo("Restore it with", of).unwrap_or_else(|| base.advice.clone());
    Some(Finding { cause, ..base.clone() }.with_fix(fix))
}

/// Adds what has changed: a deletion, the differences from a pod that worked, and users' recent changes.
pub(crate) async fn add_changes(
    cluster: &Cluster<'_>,
    target: &ObjectRef,
    finding: Finding,
) -> Finding {
    let pod = finding.objects().filter(|it| meta::kind(it) == "Pod").last();
    let configs = config_uses::of_pod(pod.unwrap_or(&Value::Null));
    let mut objects = vec![target.clone()];
    for object in finding.objects().chain(configs.iter().map(|it| &it.object)).map(ObjectRef::of) {
        if !objects.contains(&object) && !is_custom_group(&object.group) && object.name != ROOT_CA {
            objects.push(object);
        }
    }
    let mut changes = list_recent_changes(cluster, &objects).await;
    let last_change = changes.first().map(|(object, it)| {
        let (object, user) = (unmark(&object.to_string()), unmark(&it.user));
        let (time, revision) = (it.at.rfc3339(), it.revision.to_string());
        let fields = it.fields.iter().map(|it| unmark(it)).collect();
        Box::new(LastChange { object, operation: it.kind, user, time, revision, fields })
    });
    let mut finding = Finding { last_change, ..finding };
    // The cause names the change already.
    if finding.code == code::STALE_CONFIG {
        return finding;
    }
    // The root of the chain may be an object that was deleted.
    if let Some(root) = finding.chain.last().filter(|it| !it.is_read)
        && let root = ObjectRef::of(&root.body)
        && let Some(finding) = with_deletion(&finding, &root, &cluster.changes(&root).await)
    {
        return finding;
    }
    if let Some(compared) = comparison::compare(cluster, &finding).await {
        changes.retain(|(object, _)| !object.is_config());
        finding = compared;
    }
    let lines =
        changes.iter().map(|(object, it)| format!("Recent change: {object} was {}", it.describe()));
    lines.take(RECENT_CHANGES_MAX).fold(finding, Finding::with_evidence)
}

/// Returns the last change by a user of each object, the newest first. The first object is the subject. That a change is
/// recent does not make it a cause, so no undo is offered.
async fn list_recent_changes<'a>(
    cluster: &Cluster<'_>,
    objects: &'a [ObjectRef],
) -> Vec<(&'a ObjectRef, Change)> {
    let is_restart = |it: &Change| matches!(&it.fields[..], [field] if field.starts_with("spec.template.metadata.annotations"));
    let mut changes = Vec::new();
    for (index, object) in objects.iter().take(OBJECTS_MAX).enumerate() {
        let mut history = cluster.changes(object).await.into_iter();
        let last = history.find(|it| !it.is_by_controller() && !is_restart(it));
        // That the object and its configuration were created says nothing, unlike a new policy or quota.
        let is_own = index == 0 || object.is_config();
        changes.extend(
            last.filter(|it| !is_own || it.kind != ChangeKind::Created).map(|it| (object, it)),
        );
    }
    changes.sort_by_key(|(_, it)| std::cmp::Reverse(it.at));
    changes
}
