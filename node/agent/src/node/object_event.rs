//! Builds Events from this node about objects other than its pods.

use kactor_json::{Value, json};
use kactor_runtime::env::Env;

/// Builds an Event from this node about `involved_object`.
pub(crate) fn build_event(
    env: &Env,
    node: &str,
    involved_object: Value,
    (kind, reason): (&str, &str),
    message: &str,
) -> Value {
    let timestamp = env.wall().to_string();
    let name = involved_object["name"].as_str().unwrap_or_default();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "namespace": involved_object["namespace"],
            "name": format!("{name}.{:016x}", env.random_u64()),
        },
        "involvedObject": involved_object,
        "reason": reason, "message": message, "type": kind, "count": 1,
        "firstTimestamp": timestamp, "lastTimestamp": timestamp,
        "source": { "component": "kubelet", "host": node },
        "reportingComponent": "kubelet", "reportingInstance": node,
    })
}
