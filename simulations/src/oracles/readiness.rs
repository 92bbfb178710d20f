//! Pod readiness as the oracles (invariant checkers) define it, independently of the controllers that they check.

use kactor_json::Value;
use kactor_objects::json;

/// Returns whether the pod is Ready and not terminating.
pub(crate) fn is_ready(pod: &Value) -> bool {
    let mut conditions = json::list(pod, "status.conditions").iter();
    let ready = conditions
        .any(|it| json::text(it, "type") == "Ready" && json::text(it, "status") == "True");
    ready && json::get(pod, "metadata.deletionTimestamp").is_null()
}
