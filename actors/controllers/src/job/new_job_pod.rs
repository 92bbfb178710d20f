//! Builds a Job's pod from the template, with the tracking finalizer and, for an Indexed Job, the completion index.

use serde_json::{Value, json};

use super::snapshot::{
    COMPLETION_INDEX, INDEX_FAILURE_COUNT, INDEX_IGNORED_FAILURE_COUNT, JobSnapshot,
    annotation_count,
};
use super::{TRACKING_FINALIZER, ref_manager};
use crate::owner;

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// Returns the pod's `generateName`: `JOB-`, or `JOB-INDEX-` for an Indexed Job. A long Job name is truncated, never
/// the index.
pub(super) fn generate_name(job: &str, index: Option<i64>) -> String {
    let Some(index) = index else {
        return format!("{job}-");
    };
    let suffix = format!("-{index}-");
    let max_len = owner::GENERATED_BASE_LEN_MAX - suffix.len();
    format!("{}{suffix}", &job[..job.len().min(max_len)]) // names are ASCII
}

pub(super) fn body(
    snapshot: &JobSnapshot<'_>,
    generate_name: &str,
    name: &str,
    index: Option<i64>,
) -> Value {
    let job = snapshot.job;
    let mut pod = ref_manager(job).new_pod(&job.template, generate_name, name);
    push(&mut pod["metadata"]["finalizers"], TRACKING_FINALIZER.into());
    if let Some(index) = index {
        pod["metadata"]["labels"][COMPLETION_INDEX] = index.to_string().into();
        pod["metadata"]["annotations"][COMPLETION_INDEX] = index.to_string().into();
        pod["spec"]["hostname"] = format!("{}-{index}", job.meta.name()).into();
        add_index_env(&mut pod["spec"]);
        if job.backoff_limit_per_index.is_some() {
            inherit_failures(snapshot, &mut pod["metadata"]["annotations"], index);
        }
    }
    pod
}

/// Adds the index to the environment of each container that does not already set the variable.
fn add_index_env(spec: &mut Value) {
    let variable = json!({
        "name": INDEX_VARIABLE,
        "valueFrom": {"fieldRef": {"fieldPath": format!("metadata.labels['{COMPLETION_INDEX}']")}},
    });
    for field in ["initContainers", "containers"] {
        for container in spec.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            let environment = &mut container["env"];
            let is_set = environment
                .as_array()
                .is_some_and(|variables| variables.iter().any(|it| it["name"] == INDEX_VARIABLE));
            if !is_set {
                push(environment, variable.clone());
            }
        }
    }
}

/// Carries over the index's failure counts, including the failure of the pod being replaced.
fn inherit_failures(snapshot: &JobSnapshot<'_>, annotations: &mut Value, index: i64) {
    let (mut counted, mut ignored) = (0, 0);
    if let Some(last) = snapshot.awaiting_replacement.get(&index) {
        (counted, ignored) = (
            annotation_count(last, INDEX_FAILURE_COUNT),
            annotation_count(last, INDEX_IGNORED_FAILURE_COUNT),
        );
        if snapshot.is_counted_failure(last) {
            counted += 1;
        } else {
            ignored += 1;
        }
    }
    annotations[INDEX_FAILURE_COUNT] = counted.to_string().into();
    if ignored > 0 {
        annotations[INDEX_IGNORED_FAILURE_COUNT] = ignored.to_string().into();
    }
}

fn push(list: &mut Value, value: Value) {
    match list {
        Value::Array(items) => items.push(value),
        _ => *list = json!([value]),
    }
}
