//! Which pod conditions the kubelet owns, and how they are merged with those of other writers.
//!
//! `published` is what this node last wrote, and `from_api` is what the API server holds now.

use kactor_json::{Value, json};

/// Condition types that the pod actor writes.
const KUBELET_CONDITIONS: [&str; 7] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodResizeInProgress",
    "PodResizePending",
    crate::state_machine::restart_all::RESTARTING_CONDITION,
];

/// Whether the pod actor owns this condition.
pub fn is_kubelet_owned(condition: &Value) -> bool {
    condition["type"].as_str().is_some_and(|it| KUBELET_CONDITIONS.contains(&it))
}

/// Adopts the conditions that other writers set. The kubelet's own conditions keep their published values.
pub fn merge_foreign_conditions(published: &mut Value, from_api: &Value) {
    let published_conditions = published["conditions"].as_array().cloned().unwrap_or_default();
    let foreign =
        from_api.as_array().into_iter().flatten().filter(|it| !is_kubelet_owned(it)).cloned();
    let merged: Vec<Value> =
        foreign.chain(published_conditions.into_iter().filter(is_kubelet_owned)).collect();
    if !published.is_object() {
        *published = json!({});
    }
    published["conditions"] = Value::Array(merged);
}

/// Returns the kubelet-owned conditions in `from_api` whose status differs from the published one.
pub fn overwritten_conditions(published: &Value, from_api: &Value) -> Vec<Value> {
    let to_vec = |it: &Value| it.as_array().cloned().unwrap_or_default();
    let published_conditions = to_vec(published);
    let differs = |it: &Value| {
        let existing = published_conditions.iter().find(|existing| existing["type"] == it["type"]);
        is_kubelet_owned(it) && existing.is_some_and(|existing| existing["status"] != it["status"])
    };
    to_vec(from_api).into_iter().filter(differs).collect()
}

/// Returns the strategic merge patch directives that delete kubelet-owned conditions missing from `desired`.
pub fn delete_directives(published: &Value, desired: &Value) -> Vec<Value> {
    let contains = |conditions: &Value, kind: &Value| {
        conditions
            .as_array()
            .is_some_and(|conditions| conditions.iter().any(|it| it["type"] == *kind))
    };
    let kinds = KUBELET_CONDITIONS.iter().map(|it| Value::from(*it));
    let removed = kinds.filter(|it| contains(published, it) && !contains(desired, it));
    removed.map(|it| json!({ "$patch": "delete", "type": it })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_condition_that_no_longer_applies() {
        let before =
            json!([{ "type": "Ready" }, { "type": "PodResizeInProgress" }, { "type": "Custom" }]);
        let expected = json!([{ "$patch": "delete", "type": "PodResizeInProgress" }]);
        assert_eq!(
            Value::Array(delete_directives(&before, &json!([{ "type": "Ready" }]))),
            expected
        );
        assert!(delete_directives(&Value::Null, &before).is_empty());
    }

    #[test]
    fn only_changed_kubelet_conditions_count_as_overwritten() {
        let condition = |kind: &str, status: &str| json!({ "type": kind, "status": status });
        let published = json!([condition("Ready", "True"), condition("PodScheduled", "True")]);
        let overwritten_types = |from_api: Value| {
            let conditions = overwritten_conditions(&published, &from_api);
            conditions.iter().map(|it| it["type"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(overwritten_types(json!([condition("Ready", "False")])), ["Ready"]);
        assert!(overwritten_types(json!([condition("Ready", "True")])).is_empty());
        assert!(
            overwritten_types(json!([condition("PodScheduled", "False")])).is_empty(),
            "owned by the scheduler"
        );
        assert!(
            overwritten_types(json!([condition("Initialized", "True")])).is_empty(),
            "not yet published"
        );
    }
}
