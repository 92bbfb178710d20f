//! Rejects requests to the `kube-apiserver-client` signer for the group `system:masters`, which bypasses authorization.
//!
//! Reference: Kubernetes plugin/pkg/admission/certificates/subjectrestriction.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_model::well_known::API_SERVER_CLIENT_SIGNER;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use x509_parser::error::{PEMError, X509Error};
use x509_parser::nom;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509CertificationRequest};

use super::certificate_approval::{GROUP, KIND};
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::request::GROUP_MASTERS;

pub(super) struct CertificateSubjectRestriction;

impl AdmissionPlugin for CertificateSubjectRestriction {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let is_new = admission.old.is_none() && admission.is_kind(GROUP, KIND);
        let Some(new) = new
            .filter(|it| is_new && json::text(it, "spec.signerName") == API_SERVER_CLIENT_SIGNER)
        else {
            return Ok(());
        };
        let message = match CsrSubject::parse(new) {
            Err(error) => format!("failed to parse CSR: {error}"),
            Ok(subject) if subject.organizations.iter().any(|it| it == GROUP_MASTERS) => {
                format!(
                    "use of {API_SERVER_CLIENT_SIGNER} signer with {GROUP_MASTERS} group is not allowed"
                )
            }
            Ok(_) => return Ok(()),
        };
        Err(admission.forbid(meta::name(new), &message))
    }
}

/// The subject of a CertificateSigningRequest.
pub(super) struct CsrSubject {
    /// The requested user name.
    pub common_names: Vec<String>,
    /// The requested groups.
    pub organizations: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CsrError {
    #[error(transparent)]
    Pem(#[from] nom::Err<PEMError>),
    #[error(transparent)]
    Der(#[from] nom::Err<X509Error>),
    #[error(transparent)]
    Attribute(#[from] X509Error),
}

impl CsrSubject {
    /// Parses the subject. An attribute that is not a valid string is an error, because it could hide any value.
    pub fn parse(object: &Value) -> Result<Self, CsrError> {
        fn attribute_value(attribute: &AttributeTypeAndValue<'_>) -> Result<String, X509Error> {
            attribute.as_str().map(str::to_owned)
        }
        let pem = STANDARD.decode(json::text(object, "spec.request")).unwrap_or_default();
        let (_, pem) = parse_x509_pem(&pem)?;
        let (_, request) = X509CertificationRequest::from_der(&pem.contents)?;
        let subject = &request.certification_request_info.subject;
        let common_names =
            subject.iter_common_name().map(attribute_value).collect::<Result<_, _>>()?;
        let organizations =
            subject.iter_organization().map(attribute_value).collect::<Result<_, _>>()?;
        Ok(Self { common_names, organizations })
    }
}
