//! Compares the templates from which two pods of a workload were made.
//!
//! The pods themselves always differ: in their token volumes, their claims, and what admission has added.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::well_known::POD_TEMPLATE_HASH_LABEL;
use kactor_model::{json, meta};

use super::Outcome;
use crate::cluster::Cluster;
use crate::fix::Fix;
use crate::object::{ObjectRef, join_truncated, stub};
use crate::selection::{REVISION_ANNOTATION, REVISION_LABEL, restartable_workload, workload_of};

/// `kubectl rollout restart` sets it, and it changes nothing in a pod.
const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";
const SUBJECT: &str = "the template";

/// Returns `None` for a pod whose owner keeps no revisions.
pub(super) async fn compare(
    cluster: &Cluster<'_>,
    working: &Value,
    failing: &Value,
) -> Option<Outcome> {
    let (old, new) = (revision_of(working)?, revision_of(failing)?);
    if old == new {
        return Some(Outcome::Same(SUBJECT.to_owned()));
    }
    let (Some((old_number, old)), Some((new_number, new))) =
        (read(cluster, &old).await, read(cluster, &new).await)
    else {
        return Some(Outcome::Unknown("A revision of the template cannot be read".to_owned()));
    };
    let mut paths = Vec::new();
    add_differences("", &old, &new, &mut paths);
    if paths.is_empty() {
        return Some(Outcome::Same(format!("{SUBJECT} except for the time of a restart")));
    }
    let workload = restartable_workload(failing)?;
    let undo = roll_back(cluster, &workload, working, old_number).await;
    Some(Outcome::Differs {
        subject: SUBJECT.to_owned(),
        detail: format!("the template has changed in {}", join_truncated(paths)),
        undo: (old_number < new_number).then_some(undo),
    })
}

/// Prefers `kactor undo`, because `rollout undo` leaves the last applied manifest, which misleads the next apply.
async fn roll_back(cluster: &Cluster<'_>, workload: &Value, working: &Value, number: u64) -> Fix {
    let (lead, object) = ("Roll the template back with", ObjectRef::of(workload));
    let mut edits = cluster.changes(&object).await;
    edits.retain(|it| {
        Some(it.at) >= meta::creation_timestamp(working)
            && it.fields.iter().any(|it| it.starts_with("spec.template"))
    });
    // Without the number, kubectl takes the previous revision, which may fail too.
    let exact = edits.first().filter(|_| edits.len() == 1).and_then(|it| it.undo(lead, &object));
    exact.unwrap_or_else(|| {
        Fix::kubectl(lead, "rollout undo", workload, &format!("--to-revision={number}"))
    })
}

/// An `object::stub` of the pod's ReplicaSet or ControllerRevision.
fn revision_of(pod: &Value) -> Option<Value> {
    let (kind, name) = match workload_of(pod)? {
        ("Deployment", name) => {
            ("ReplicaSet", format!("{name}-{}", meta::label(pod, POD_TEMPLATE_HASH_LABEL)?))
        }
        ("StatefulSet", _) => ("ControllerRevision", meta::label(pod, REVISION_LABEL)?.to_owned()),
        ("DaemonSet", name) => {
            ("ControllerRevision", format!("{name}-{}", meta::label(pod, REVISION_LABEL)?))
        }
        _ => return None,
    };
    Some(stub("apps/v1", kind, meta::namespace(pod), &name))
}

/// Returns a revision's number and its template.
async fn read(cluster: &Cluster<'_>, revision: &Value) -> Option<(u64, Value)> {
    let object = cluster.resolve(revision).await.found()?;
    let number = meta::annotation(&object, REVISION_ANNOTATION).and_then(|it| it.parse().ok());
    let template =
        json::find(&object, "spec.template").or(json::find(&object, "data.spec.template"));
    Some((object["revision"].as_u64().or(number)?, template?.clone()))
}

/// Lists the paths that differ, such as `spec.containers[app].env[MODE].value`.
fn add_differences(path: &str, old: &Value, new: &Value, paths: &mut Vec<String>) {
    if old == new {
        return;
    }
    let is_map = |it: &Value| it.is_object() || it.is_null() && path.starts_with("metadata");
    if is_map(old) && is_map(new) {
        let keys = [old, new].into_iter().flat_map(|it| json::entries(it, "")).map(|it| it.0);
        for key in BTreeSet::from_iter(keys) {
            if ![RESTART_ANNOTATION, POD_TEMPLATE_HASH_LABEL].contains(&key) {
                let path = format!("{path}.{key}");
                add_differences(path.trim_start_matches('.'), &old[key], &new[key], paths);
            }
        }
        return;
    }
    let n_paths = paths.len();
    let lists = [old, new].map(|it| json::list(it, ""));
    let names = lists.into_iter().flatten().filter_map(|it| json::opt_text(it, "name"));
    for name in BTreeSet::from_iter(names) {
        let [old, new] = lists.map(|it| it.iter().find(|it| it["name"] == name));
        let (old, new) = (old.unwrap_or(&Value::Null), new.unwrap_or(&Value::Null));
        add_differences(&format!("{path}[{name}]"), old, new, paths);
    }
    // Other text, such as an argument or a variable, may be a password.
    let is_public = path.ends_with(".image") || path.contains(".resources.") || new.is_number();
    match (old, new) {
        _ if paths.len() > n_paths => {}
        (Value::Null, _) => paths.push(format!("{path} (added)")),
        (_, Value::Null) => paths.push(format!("{path} (removed)")),
        _ if is_public => paths.push(format!("{path} (from {old} to {new})")),
        _ => paths.push(path.to_owned()),
    }
}
