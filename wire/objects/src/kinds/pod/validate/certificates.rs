//! Validates the `clusterTrustBundle` and `podCertificate` sources of a projected volume.

use kactor_json::Value;
use kactor_pki::pod_key::PodKeyType;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::signer;
use crate::labels;

/// The fields of a source that name a file in the volume.
pub(super) const FILE_FIELDS: [&str; 4] = [
    "clusterTrustBundle.path",
    "podCertificate.credentialBundlePath",
    "podCertificate.keyPath",
    "podCertificate.certificateChainPath",
];

/// Validates a source of any type, except for the syntax of its `FILE_FIELDS`.
pub(super) fn validate(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let Some(bundle) = source.get("clusterTrustBundle").filter(|it| !it.is_null()) {
        errors.extend(validate_bundle(bundle, &path.child("clusterTrustBundle")));
    }
    if let Some(certificate) = source.get("podCertificate").filter(|it| !it.is_null()) {
        let path = path.child("podCertificate");
        errors.extend(validate_certificate(certificate, &path));
        if FILE_FIELDS[1..].iter().all(|it| json::text(source, it).is_empty()) {
            let detail =
                "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
            errors.push(FieldError::required(path, detail));
        }
    }
    errors
}

fn validate_bundle(bundle: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (selector, selector_path) =
        (json::get(bundle, "labelSelector"), path.child("labelSelector"));
    match (json::get(bundle, "name").as_str(), json::get(bundle, "signerName").as_str()) {
        (Some(_), Some(_)) => {
            let detail = "only one of name and signerName may be used";
            errors.push(FieldError::invalid(path.clone(), bundle.clone(), detail));
        }
        (Some(name), None) => {
            if name.is_empty() {
                errors
                    .push(FieldError::required(path.child("name"), "must be a valid object name"));
            }
            let signer_name = name.rsplit_once(':').map_or("", |it| it.0).replace(':', "/");
            for detail in signer::validate_bundle_name(&signer_name, name) {
                let detail = format!("not a valid clustertrustbundlename: {detail}");
                errors.push(FieldError::invalid(path.child("name"), name, detail));
            }
            if !selector.is_null() {
                let detail = "labelSelector must be unset if name is specified";
                errors.push(FieldError::invalid(selector_path, selector.clone(), detail));
            }
        }
        (None, Some(signer_name)) => {
            let signer_path = path.child("signerName");
            if signer_name.is_empty() {
                let detail = "must be a valid signer name";
                errors.push(FieldError::required(signer_path.clone(), detail));
            }
            errors.extend(signer::validate_name(signer_name, &signer_path));
            errors.extend(labels::validate(selector, &selector_path));
        }
        (None, None) => {
            let detail = "either name or signerName must be specified";
            errors.push(FieldError::required(path.clone(), detail));
        }
    }
    if json::text(bundle, "path").is_empty() {
        errors.push(FieldError::required(path.child("path"), ""));
    }
    errors
}

fn validate_certificate(certificate: &Value, path: &FieldPath) -> Vec<FieldError> {
    let signer_name = json::text(certificate, "signerName");
    let mut errors = signer::validate_name(signer_name, &path.child("signerName"));
    let annotations = json::get(certificate, "userAnnotations");
    errors.extend(signer::validate_user_annotations(annotations, &path.child("userAnnotations")));
    let key_type = json::text(certificate, "keyType");
    if PodKeyType::from_name(key_type).is_none() {
        let supported = PodKeyType::ALL.map(PodKeyType::name);
        errors.push(FieldError::not_supported(path.child("keyType"), key_type, &supported));
    }
    let (min, max) = (signer::LIFETIME_SECONDS_MIN, signer::lifetime_seconds_max(signer_name));
    if let Some(seconds) = json::integer(certificate, "maxExpirationSeconds")
        && !(min..=max).contains(&seconds)
    {
        let bound = if seconds < min { format!(">= {min}") } else { format!("<= {max}") };
        let detail = format!("if provided, maxExpirationSeconds must be {bound}");
        errors.push(FieldError::invalid(path.child("maxExpirationSeconds"), seconds, detail));
    }
    errors
}
