//! Assigns the default IngressClass, if any, to an Ingress that has no class.
//!
//! Reference: Kubernetes plugin/pkg/admission/network/defaultingressclass.

use kactor_json::Value;
use kactor_model::well_known::{DEFAULT_INGRESS_CLASS_ANNOTATION, INGRESS_CLASS_ANNOTATION};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};

const DEFAULT_ANNOTATIONS: &[&str] = &[DEFAULT_INGRESS_CLASS_ANNOTATION];

pub(super) struct DefaultIngressClass;

impl AdmissionPlugin for DefaultIngressClass {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        let is_new = admission.old.is_none() && admission.is_kind("networking.k8s.io", "Ingress");
        if is_new
            && json::get(new, "spec.ingressClassName").is_null()
            && meta::annotation(new, INGRESS_CLASS_ANNOTATION).is_none()
            && let Some(class) = classes::find_default(
                &admission.deps.store,
                "networking.k8s.io",
                "ingressclasses",
                DEFAULT_ANNOTATIONS,
            )
        {
            json::set(new, "spec.ingressClassName", class);
        }
        Ok(())
    }
}
