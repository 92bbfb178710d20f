//! Builds node taint patches, and identifies the taints of unhealthy nodes.

use kactor_cache::{Node, Taint, TaintEffect};
pub(crate) use kactor_model::well_known::NOT_READY_TAINT as NOT_READY;
pub(crate) use kactor_model::well_known::OUT_OF_SERVICE_TAINT as OUT_OF_SERVICE;
pub(crate) use kactor_model::well_known::UNREACHABLE_TAINT as UNREACHABLE;
use kactor_protocol::Timestamp;
use serde_json::{Value, json};

use crate::conditions::WholeSeconds;

/// The taint key for the node's Ready condition; `None` if it is ready or has never reported.
pub(crate) fn unhealthy_taint_key(node: &Node) -> Option<&'static str> {
    match node.ready()?.status.as_str() {
        "True" => None,
        "False" => Some(NOT_READY),
        _ => Some(UNREACHABLE),
    }
}

/// Whether the node has a not-ready or unreachable NoExecute taint.
pub(crate) fn has_eviction_taint(node: &Node) -> bool {
    node.taints.iter().any(is_eviction_taint)
}

/// Whether this is the not-ready or unreachable NoExecute taint.
pub(crate) fn is_eviction_taint(taint: &Taint) -> bool {
    taint.effect == TaintEffect::NoExecute && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
}

/// Serializes an existing taint.
pub(crate) fn to_value(taint: &Taint) -> Value {
    let mut value = json!({"key": taint.key, "effect": taint.effect.as_str()});
    if !taint.value.is_empty() {
        value["value"] = taint.value.as_str().into();
    }
    if let Some(added) = taint.added {
        value["timeAdded"] = added.to_string().into();
    }
    value
}

pub(crate) fn new_taint(key: &str, effect: TaintEffect, now: Timestamp) -> Value {
    json!({"key": key, "effect": effect.as_str(), "timeAdded": now.whole_seconds().to_string()})
}

/// A patch that replaces the node's taints.
pub(crate) fn patch(taints: Vec<Value>) -> Value {
    let taints = if taints.is_empty() { Value::Null } else { taints.into() };
    json!({"spec": {"taints": taints}})
}
