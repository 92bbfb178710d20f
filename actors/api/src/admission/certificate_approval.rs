//! Requires the `approve` permission on the signer to approve a CertificateSigningRequest. Also fills in missing
//! condition timestamps.
//!
//! Reference: Kubernetes plugin/pkg/admission/certificates/approval.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::authorize::attributes::Attributes;
use crate::request::Resource;

pub(super) const GROUP: &str = "certificates.k8s.io";
pub(super) const KIND: &str = "CertificateSigningRequest";

pub(super) struct CertificateApproval;

impl AdmissionPlugin for CertificateApproval {
    fn complete(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if admission.subresource.is_none() || !admission.is_kind(GROUP, KIND) {
            return Ok(());
        }
        let now = admission.deps.env.wall().rfc3339();
        for condition in json::each_mut(new, "status.conditions") {
            for field in ["lastUpdateTime", "lastTransitionTime"] {
                json::default_if_empty(condition, field, now.as_str());
            }
        }
        Ok(())
    }

    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let is_approval = admission.subresource.is_some_and(|it| it.name == "approval");
        let Some(new) = new.filter(|_| is_approval && admission.is_kind(GROUP, KIND)) else {
            return Ok(());
        };
        let signer = json::text(new, "spec.signerName");
        if is_authorized_for_signer(admission, "approve", signer) {
            return Ok(());
        }
        let message = format!("user not permitted to approve requests with signerName {signer:?}");
        Err(admission.forbid(meta::name(new), &message))
    }
}

/// Whether the caller has the verb on this signer, or on the wildcard for its domain.
pub(super) fn is_authorized_for_signer(
    admission: &AdmissionContext<'_>,
    verb: &str,
    signer: &str,
) -> bool {
    let domain_wildcard = format!("{}/*", signer.split('/').next().unwrap_or_default());
    [signer, domain_wildcard.as_str()].into_iter().any(|name| {
        let signers = Resource::new(GROUP, "*", "signers").named(name);
        let attributes = Attributes::new(&admission.request.caller.user, verb, &signers);
        admission.permissions.authorize(&admission.deps.authorizer, &attributes).is_allowed()
    })
}
