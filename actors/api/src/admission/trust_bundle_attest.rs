//! Requires the `attest` permission on the signer to write a ClusterTrustBundle that names one.
//!
//! Reference: Kubernetes plugin/pkg/admission/certificates/ctbattest.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::certificate_approval::{GROUP, is_authorized_for_signer};
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::authorize::escalation::strip_gc_fields;

pub(super) struct ClusterTrustBundleAttest;

impl AdmissionPlugin for ClusterTrustBundleAttest {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let Some(new) = new.filter(|_| admission.is_kind(GROUP, "ClusterTrustBundle")) else {
            return Ok(());
        };
        let signer = json::text(new, "spec.signerName");
        // The garbage collector must be able to remove owners and finalizers.
        if signer.is_empty()
            || admission.old.is_some_and(|old| strip_gc_fields(old) == strip_gc_fields(new))
            || is_authorized_for_signer(admission, "attest", signer)
        {
            return Ok(());
        }
        let message = format!("user not permitted to attest for signerName {signer:?}");
        Err(admission.forbid(meta::name(new), &message))
    }
}
