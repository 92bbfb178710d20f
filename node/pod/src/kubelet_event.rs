//! The JSON form of every core/v1 Event that a node reports.

use kactor_json::{Value, json};
use kactor_protocol::time::Timestamp;

/// Builds the first occurrence of an Event. It is in the namespace of `involved_object`, or in `default` if that is
/// cluster-scoped.
pub fn kubelet_event(
    node: &str,
    name: &str,
    involved_object: Value,
    (event_type, reason): (&str, &str),
    message: &str,
    now: Timestamp,
) -> Value {
    let namespace = involved_object["namespace"].as_str().unwrap_or("default");
    let timestamp = now.to_string();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": { "namespace": namespace, "name": name },
        "involvedObject": involved_object,
        "reason": reason, "message": message, "type": event_type, "count": 1,
        "firstTimestamp": timestamp, "lastTimestamp": timestamp,
        "source": { "component": "kubelet", "host": node },
        "reportingComponent": "kubelet", "reportingInstance": node,
    })
}
