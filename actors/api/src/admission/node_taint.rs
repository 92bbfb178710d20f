//! A Node is born with the taint `not-ready`, so that no pod is placed on it before its conditions were looked at.
//!
//! The node lifecycle controller takes it off. Reference: Kubernetes plugin/pkg/admission/nodetaint.

use kactor_objects::status::Status;
use kactor_objects::tree;
use serde_json::{Value, json};

use super::{Admission, Plugin};

const KEY: &str = "node.kubernetes.io/not-ready";
const EFFECT: &str = "NoSchedule";

pub(super) struct TaintNodesByCondition;

impl Plugin for TaintNodesByCondition {
    fn mutate(&self, admission: &Admission<'_>, new: &mut Value) -> Result<(), Status> {
        if admission.old.is_some() || !admission.is("", "Node") {
            return Ok(());
        }
        let mut taints = tree::list(new, "spec.taints").to_vec();
        if !taints.iter().any(|it| it["key"] == KEY && it["effect"] == EFFECT) {
            taints.push(json!({"key": KEY, "effect": EFFECT}));
            tree::put(new, "spec.taints", taints);
        }
        Ok(())
    }
}
