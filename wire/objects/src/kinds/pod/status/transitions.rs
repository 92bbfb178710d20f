//! Validates container state transitions: a container that has terminated and will not restart may not be reported as
//! waiting or running again.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;

use super::STATUS_LISTS;
use crate::field_error::{FieldError, FieldPath};
use crate::json;

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let containers = STATUS_LISTS.iter().flat_map(|(_, list)| json::list(old, list));
    let mut rules = containers.flat_map(|it| json::list(it, "restartPolicyRules"));
    if rules.any(|it| json::text(it, "action") == "RestartAllContainers") {
        return Vec::new();
    }
    let is_terminated = |status: &Value| !json::get(status, "state.terminated").is_null();
    let mut errors = Vec::new();
    for (statuses, list) in STATUS_LISTS {
        if !json::list(old, statuses).iter().any(is_terminated) {
            continue;
        }
        let not_terminated = json::list(new, statuses).iter().filter(|it| !is_terminated(it));
        let mut not_terminated: BTreeSet<&str> =
            not_terminated.map(|it| json::text(it, "name")).collect();
        let containers: BTreeMap<&str, &Value> =
            json::list(old, list).iter().map(|it| (json::text(it, "name"), it)).collect();
        for (index, status) in json::list(old, statuses).iter().enumerate() {
            let name = json::text(status, "name");
            if !is_terminated(status) || !not_terminated.remove(name) {
                continue;
            }
            let code = json::integer(status, "state.terminated.exitCode").unwrap_or(0);
            if !containers.get(name).is_some_and(|it| may_restart(it, list, old, code)) {
                let path = FieldPath::new(statuses).index(index).child("state");
                errors.push(FieldError::forbidden(
                    path,
                    "may not be transitioned to non-terminated state",
                ));
            }
        }
    }
    errors
}

fn may_restart(container: &Value, list: &str, pod: &Value, exit_code: i64) -> bool {
    if list == "spec.ephemeralContainers" {
        return false;
    }
    let pod_policy = json::text(pod, "spec.restartPolicy");
    // Regardless of its own policy, an init container runs again in a new sandbox, and a resize may restart a
    // container.
    let can_be_restarted_by_node =
        list == "spec.initContainers" || !json::list(container, "resizePolicy").is_empty();
    if pod_policy == "Always" && can_be_restarted_by_node {
        return true;
    }
    let matches = |rule: &Value| {
        let is_listed =
            json::list(rule, "exitCodes.values").iter().any(|it| it.as_i64() == Some(exit_code));
        is_listed == (json::text(rule, "exitCodes.operator") == "In")
    };
    json::list(container, "restartPolicyRules").iter().any(matches)
        || match json::get(container, "restartPolicy").as_str().unwrap_or(pod_policy) {
            "Never" => false,
            "OnFailure" => exit_code != 0,
            _ => true,
        }
}
