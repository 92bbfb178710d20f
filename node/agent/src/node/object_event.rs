//! Builds Events from this node that are sent once, without deduplication.

use kactor_json::{Value, json};
use kactor_pod::kubelet_event::kubelet_event;
use kactor_runtime::env::Env;

/// Builds an Event from this node about `involved_object`.
pub(crate) fn build_event(
    env: &Env,
    node: &str,
    involved_object: Value,
    type_and_reason: (&str, &str),
    message: &str,
) -> Value {
    let object_name = involved_object["name"].as_str().unwrap_or_default();
    let name = format!("{object_name}.{:016x}", env.random_u64());
    kubelet_event(node, &name, involved_object, type_and_reason, message, env.wall())
}

/// Builds an Event about this node itself.
pub(crate) fn node_event(
    env: &Env,
    node: &str,
    type_and_reason: (&str, &str),
    message: &str,
) -> Value {
    let involved_object = json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node });
    build_event(env, node, involved_object, type_and_reason, message)
}
