//! Explains a pod whose node is unreachable or not ready: since when, and when the pod will be evicted.

use std::time::Duration;

use kactor_model::taints::tolerates;
use kactor_objects::{json, meta};
use kactor_protocol::Timestamp;
use serde_json::Value;

/// Returns `None` while the node is Ready.
pub fn explain(pod: &Value, node: &Value) -> Option<String> {
    let ready = json::list(node, "status.conditions").iter().find(|it| it["type"] == "Ready")?;
    let state = match json::text(ready, "status") {
        "True" => return None,
        "False" => "is not ready",
        _ => "is unreachable",
    };
    let since = match json::text(ready, "lastTransitionTime") {
        "" => String::new(),
        time => format!(" (NotReady since {time})"),
    };
    let name = meta::name(node);
    Some(format!("its node {name} {state}{since}; {}", describe_eviction(pod, node, name)))
}

fn describe_eviction(pod: &Value, node: &Value, name: &str) -> String {
    if meta::is_terminating(pod) {
        return format!(
            "the pod stays Terminating until the node is back or `kactor leave --host {name}` removes it"
        );
    }
    let taints = json::list(node, "spec.taints").iter().filter(|it| it["effect"] == "NoExecute");
    if taints.clone().next().is_none() {
        return "no eviction is scheduled yet: the node has no NoExecute taint".to_owned();
    }
    match taints.filter_map(|it| eviction_time(pod, it)).min() {
        Some(time) => format!(
            "the pod will be evicted at {} and, if it has a controller, moved to another node",
            time.rfc3339()
        ),
        None => "the pod tolerates this and will not be moved".to_owned(),
    }
}

/// When this taint evicts the pod; `None` if it is tolerated forever.
fn eviction_time(pod: &Value, taint: &Value) -> Option<Timestamp> {
    let added = meta::time(taint, "timeAdded")?;
    // As in Kubernetes, the first matching toleration applies.
    let toleration = json::list(pod, "spec.tolerations").iter().find(|it| tolerates(it, taint));
    let seconds = toleration.map_or(Some(0), |it| it["tolerationSeconds"].as_i64())?;
    // Cap the value so that the timestamp remains printable.
    let seconds = u32::try_from(seconds.max(0)).ok()?;
    Some(added.plus(Duration::from_secs(seconds.into())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const KEY: &str = "node.kubernetes.io/unreachable";

    fn node(ready: &str, taints: Value) -> Value {
        let ready = json!({ "type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T10:00:00Z" });
        json!({ "metadata": { "name": "n4" }, "spec": { "taints": taints }, "status": { "conditions": [ready] } })
    }

    #[test]
    fn explains_eviction_time_of_pod_on_unreachable_node() {
        let taint =
            json!([{ "key": KEY, "effect": "NoExecute", "timeAdded": "2026-01-01T10:00:05Z" }]);
        let pod = |toleration: Value| json!({ "spec": { "tolerations": [toleration] } });
        let default_pod = pod(
            json!({ "key": KEY, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300 }),
        );
        assert_eq!(explain(&default_pod, &node("True", json!([]))), None);
        let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T10:06:00Z" } });
        for (pod, taints, expected) in [
            (default_pod.clone(), taint.clone(), "will be evicted at 2026-01-01T10:05:05Z"),
            (
                pod(json!({ "key": "other", "operator": "Exists" })),
                taint.clone(),
                "at 2026-01-01T10:00:05Z",
            ),
            (pod(json!({ "operator": "Exists" })), taint.clone(), "will not be moved"),
            (default_pod, json!([]), "no eviction is scheduled yet"),
            (deleted, taint, "`kactor leave --host n4`"),
        ] {
            let text = explain(&pod, &node("Unknown", taints)).unwrap();
            assert!(
                text.starts_with(
                    "its node n4 is unreachable (NotReady since 2026-01-01T10:00:00Z)"
                )
            );
            assert!(text.contains(expected), "{text}");
        }
    }
}
