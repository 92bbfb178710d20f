//! Adds default five-minute tolerations for the `not-ready` and `unreachable` taints to pods.
//!
//! Updates get them too, so applying a manifest with its own list of tolerations does not remove the defaults.
//! Reference: Kubernetes plugin/pkg/admission/defaulttolerationseconds.

use kactor_json::Value;
use kactor_objects::admission::add_default_tolerations;
use kactor_objects::json;
use kactor_objects::status::Status;

use super::plugin::{AdmissionContext, AdmissionPlugin};

pub(super) struct DefaultTolerationSeconds;

impl AdmissionPlugin for DefaultTolerationSeconds {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !admission.is_kind("", "Pod") || admission.subresource.is_some() {
            return Ok(());
        }
        let n_before = json::list(new, "spec.tolerations").len();
        add_default_tolerations(new);
        let added_defaults = json::list(new, "spec.tolerations").len() > n_before;
        if let Some(old) = admission.old.filter(|_| added_defaults) {
            // Restoring omitted defaults is not a spec change, so recompute the generation.
            (admission.kind.strategy.prepare_update)(new, old);
        }
        Ok(())
    }
}
