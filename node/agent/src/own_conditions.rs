//! Which of a pod's conditions are its node's, and what becomes of them when others write there too. Pure.

use serde_json::{Value, json};

/// Kinds of conditions that this actor writes.
const OWN_CONDITIONS: [&str; 7] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodResizeInProgress",
    "PodResizePending",
    crate::machine::rounds::RESTARTING,
];

/// Whether a condition is this actor's to write.
pub fn is_own(condition: &Value) -> bool {
    condition["type"].as_str().is_some_and(|it| OWN_CONDITIONS.contains(&it))
}

/// Takes over the conditions that others wrote; ours stay as they were published.
pub fn merge_foreign_conditions(published: &mut Value, theirs: &Value) {
    let ours = published["conditions"].as_array().cloned().unwrap_or_default();
    let foreign = theirs.as_array().into_iter().flatten().filter(|it| !is_own(it)).cloned();
    let merged: Vec<Value> = foreign.chain(ours.into_iter().filter(is_own)).collect();
    if !published.is_object() {
        *published = json!({});
    }
    published["conditions"] = Value::Array(merged);
}

/// Of `theirs`, those of our own conditions whose status is not what we published.
pub fn overwritten(published: &Value, theirs: &Value) -> Vec<Value> {
    let all = |it: &Value| it.as_array().cloned().unwrap_or_default();
    let ours = all(published);
    let differs = |it: &Value| {
        let known = ours.iter().find(|known| known["type"] == it["type"]);
        is_own(it) && known.is_some_and(|known| known["status"] != it["status"])
    };
    all(theirs).into_iter().filter(differs).collect()
}

/// What a strategic patch needs beside the `fresh` conditions, so that those of ours that ended go.
pub fn removals(published: &Value, fresh: &Value) -> Vec<Value> {
    let has = |all: &Value, kind: &Value| {
        all.as_array().is_some_and(|all| all.iter().any(|it| it["type"] == *kind))
    };
    let kinds = OWN_CONDITIONS.iter().map(|it| Value::from(*it));
    let ended = kinds.filter(|it| has(published, it) && !has(fresh, it));
    ended.map(|it| json!({ "$patch": "delete", "type": it })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_that_ended_is_taken_away() {
        let before =
            json!([{ "type": "Ready" }, { "type": "PodResizeInProgress" }, { "type": "Mine" }]);
        let gone = json!([{ "$patch": "delete", "type": "PodResizeInProgress" }]);
        assert_eq!(Value::Array(removals(&before, &json!([{ "type": "Ready" }]))), gone);
        assert!(removals(&Value::Null, &before).is_empty());
    }

    #[test]
    fn only_conditions_of_our_own_with_another_status_count_as_overwritten() {
        let condition = |kind: &str, status: &str| json!({ "type": kind, "status": status });
        let published = json!([condition("Ready", "True"), condition("PodScheduled", "True")]);
        let named = |theirs: Value| {
            let found = overwritten(&published, &theirs);
            found.iter().map(|it| it["type"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(named(json!([condition("Ready", "False")])), ["Ready"]);
        assert!(named(json!([condition("Ready", "True")])).is_empty());
        assert!(named(json!([condition("PodScheduled", "False")])).is_empty(), "another's");
        assert!(named(json!([condition("Initialized", "True")])).is_empty(), "not yet published");
    }
}
