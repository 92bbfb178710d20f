//! Checks a change of a PodCertificateRequest's status: the caller needs the `sign` permission on the signer, and the
//! certificate must become valid at about the current time.
//!
//! Kubernetes does this in the status strategy, so the errors are field errors. Strategies here have neither the caller
//! nor a clock.

use std::time::Duration;

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{FieldError, FieldPath, json, meta};

use super::certificate_approval::{GROUP, is_authorized_for_signer};
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;

const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

pub(super) struct PodCertificateSigning;

impl AdmissionPlugin for PodCertificateSigning {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let (Some(old), Some(new)) = (admission.old, new) else { return Ok(()) };
        if !admission.is_kind(GROUP, "PodCertificateRequest")
            || json::entries(old, "status").eq(json::entries(new, "status"))
        {
            return Ok(());
        }
        let (signer, now) = (json::text(old, "spec.signerName"), admission.deps.env.wall());
        let is_skewed = json::time(new, "status.notBefore")
            .is_some_and(|it| it.plus(CLOCK_SKEW_MAX) <= now || now.plus(CLOCK_SKEW_MAX) <= it);
        let error = if is_skewed {
            let path = FieldPath::new("status.notBefore");
            let detail = "must be set to within 5 minutes of kube-apiserver's current time";
            FieldError::invalid(path, json::text(new, "status.notBefore"), detail)
        } else if is_authorized_for_signer(admission, "sign", signer) {
            return Ok(());
        } else {
            let user = &admission.request.caller.user.name;
            let detail =
                format!("User {user:?} is not permitted to \"sign\" for signer {signer:?}");
            FieldError::forbidden(FieldPath::new("spec.signerName"), detail)
        };
        Err(Status::invalid(admission.kind, meta::name(new), &[error]))
    }
}
