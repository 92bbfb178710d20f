//! Adds the `not-ready` taint to a new Node, so that no pod is scheduled to it before its conditions have been checked.
//!
//! The node lifecycle controller removes the taint. Reference: Kubernetes plugin/pkg/admission/nodetaint.

use kactor_json::{Value, json};
use kactor_model::well_known::NOT_READY_TAINT;
use kactor_objects::json;
use kactor_objects::status::Status;

use super::plugin::{AdmissionContext, AdmissionPlugin};

const EFFECT: &str = "NoSchedule";

pub(super) struct TaintNodesByCondition;

impl AdmissionPlugin for TaintNodesByCondition {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if admission.old.is_some() || !admission.is_kind("", "Node") {
            return Ok(());
        }
        let mut taints = json::list(new, "spec.taints").to_vec();
        if !taints.iter().any(|it| it["key"] == NOT_READY_TAINT && it["effect"] == EFFECT) {
            taints.push(json!({"key": NOT_READY_TAINT, "effect": EFFECT}));
            json::set(new, "spec.taints", taints);
        }
        Ok(())
    }
}
