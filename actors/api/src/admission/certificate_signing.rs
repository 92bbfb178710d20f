//! Requires the `sign` permission on the signer to change the certificate or the conditions of a
//! CertificateSigningRequest.
//!
//! Reference: Kubernetes plugin/pkg/admission/certificates/signing.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::certificate_approval::{GROUP, KIND, is_authorized_for_signer};
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;

pub(super) struct CertificateSigning;

impl AdmissionPlugin for CertificateSigning {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let is_status = admission.subresource.is_some_and(|it| it.name == "status");
        let (Some(old), Some(new)) = (admission.old, new) else {
            return Ok(());
        };
        let is_unchanged = |field: &str| {
            let (before, after) = (json::get(old, field), json::get(new, field));
            before == after || (json::is_empty(before) && json::is_empty(after))
        };
        if !is_status
            || !admission.is_kind(GROUP, KIND)
            || (is_unchanged("status.certificate") && is_unchanged("status.conditions"))
        {
            return Ok(());
        }
        let signer = json::text(old, "spec.signerName");
        if is_authorized_for_signer(admission, "sign", signer) {
            return Ok(());
        }
        let message = format!("user not permitted to sign requests with signerName {signer:?}");
        Err(admission.forbid(meta::name(new), &message))
    }
}
