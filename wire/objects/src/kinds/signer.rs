//! The rules about signers that ClusterTrustBundles, PodCertificateRequests and their projected volumes share.

use kactor_json::Value;

use super::certificate_signing_request::validate_signer_format;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

/// The shortest lifetime of a pod certificate.
pub(crate) const LIFETIME_SECONDS_MIN: i64 = 3600;
const SIGNER_NAME_BYTES_MAX: usize = 253 + 1 + 253 + 1 + 63;
const USER_ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

pub(crate) fn validate_name(signer: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = validate_signer_format(signer, path);
    if signer.len() > SIGNER_NAME_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), SIGNER_NAME_BYTES_MAX));
    }
    errors
}

/// The longest lifetime that may be requested: a day from Kubernetes' own signers, and 91 days from others.
pub(crate) fn lifetime_seconds_max(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or_default();
    let is_kubernetes = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
    if is_kubernetes { 86_400 } else { 91 * 86_400 }
}

/// Validates the name of a ClusterTrustBundle. `signer` is empty if the bundle has none.
pub(crate) fn validate_bundle_name(signer: &str, name: &str) -> Vec<String> {
    if signer.is_empty() {
        let detail = "ClusterTrustBundle without signer name must not have \":\" in its name";
        return if name.contains(':') {
            vec![detail.to_owned()]
        } else {
            names::dns1123_subdomain(name)
        };
    }
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(prefix.as_str()) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}

/// Validates the map that a pod's author passes to the signer.
pub(crate) fn validate_user_annotations(annotations: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut bytes) = (Vec::new(), 0);
    for (key, value) in json::entries(annotations, "") {
        bytes += key.len() + value.as_str().map_or(0, str::len);
        let key = key.to_lowercase();
        let mut details = names::qualified_name(&key);
        if details.is_empty() && !key.contains('/') {
            details.push("must be a domain-prefixed key (such as \"acme.io/foo\")".to_owned());
        }
        errors.extend(FieldError::each_invalid(path, &key, details));
    }
    if bytes > USER_ANNOTATIONS_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), USER_ANNOTATIONS_BYTES_MAX));
    }
    errors
}
