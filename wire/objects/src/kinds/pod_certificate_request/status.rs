//! Validates the status of a PodCertificateRequest. It is written once: the signer issues, denies or fails the request.

use std::time::Duration;

use kactor_json::Value;
use kactor_pki::pem_certificates::{self, CertificateFields};
use kactor_pki::stub_request;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::{conditions, signer};

const OUTCOMES: &[&str] = &["Issued", "Denied", "Failed"];
const CHAIN: &str = "status.certificateChain";
const NOT_BEFORE: &str = "status.notBefore";
const NOT_AFTER: &str = "status.notAfter";
const BEGIN_REFRESH_AT: &str = "status.beginRefreshAt";
const CERTIFICATE_FIELDS: [&str; 4] = [CHAIN, NOT_BEFORE, NOT_AFTER, BEGIN_REFRESH_AT];
const CHAIN_BYTES_MAX: usize = 100 * 1024;
/// The least distance between `beginRefreshAt` and either end of the certificate's validity.
const REFRESH_MARGIN: Duration = Duration::from_secs(600);
const ONLY_CERTIFICATES: &str =
    "issued certificate chain must consist entirely of CERTIFICATE PEM blocks";

/// The signer's decision. Validation allows no other conditions.
pub(super) fn outcome(request: &Value) -> Option<&str> {
    json::list(request, "status.conditions").first().map(|it| json::text(it, "type"))
}

/// `stub` is the DER of the PKCS#10 request.
pub(super) fn validate(new: &Value, old: &Value, stub: &[u8]) -> Vec<FieldError> {
    let errors = validate_conditions(json::get(new, "status"));
    if !errors.is_empty() {
        return errors;
    }
    let has_same_certificate =
        CERTIFICATE_FIELDS.iter().all(|it| json::text(new, it) == json::text(old, it));
    let is_unchanged = has_same_certificate
        && json::list(new, "status.conditions") == json::list(old, "status.conditions");
    let detail = match (outcome(old), outcome(new)) {
        _ if is_unchanged => return Vec::new(),
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, Some("Issued")) => return validate_issued(new, stub),
        (None, Some(_)) if has_same_certificate => return Vec::new(),
        (None, Some(_)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, None) => {
            "status is immutable unless transitioning to \"Issued\", \"Denied\", or \"Failed\""
        }
    };
    vec![FieldError::invalid_without_value(FieldPath::new("status"), detail)]
}

fn validate_conditions(status: &Value) -> Vec<FieldError> {
    let (mut errors, mut has_outcome) = (Vec::new(), false);
    for (index, condition) in json::list(status, "conditions").iter().enumerate() {
        // Kubernetes reports the index as a field, with a dot before the bracket.
        let path = FieldPath::new("status.conditions").child(&format!("[{index}]"));
        let (name, value) = (json::text(condition, "type"), json::text(condition, "status"));
        if !OUTCOMES.contains(&name) {
            errors.push(FieldError::not_supported(path.child("type"), name, OUTCOMES));
            continue;
        }
        if has_outcome {
            let detail = "There may be at most one condition with type \"Issued\", \"Denied\", or \"Failed\"";
            errors.push(FieldError::invalid(path.child("type"), name, detail));
        }
        has_outcome = true;
        if value != "True" {
            errors.push(FieldError::not_supported(path.child("status"), value, &["True"]));
        }
    }
    errors.extend(conditions::validate(status, &FieldPath::new("status")));
    errors
}

fn invalid(request: &Value, field: &str, detail: &str) -> FieldError {
    FieldError::invalid(FieldPath::new(field), json::text(request, field), detail)
}

fn validate_issued(request: &Value, stub: &[u8]) -> Vec<FieldError> {
    if json::text(request, CHAIN).len() > CHAIN_BYTES_MAX {
        return vec![FieldError::too_long(FieldPath::new(CHAIN), CHAIN_BYTES_MAX)];
    }
    let leaf = match parse_leaf(json::text(request, CHAIN), stub) {
        Ok(it) => it,
        Err(detail) => return vec![invalid(request, CHAIN, detail)],
    };
    let mut errors = validate_names(&leaf);
    let consistent = "must be present and consistent with the issued certificate";
    for (field, detail) in [
        (NOT_BEFORE, consistent),
        (NOT_AFTER, consistent),
        (BEGIN_REFRESH_AT, "must be present and in the range [notbefore+10min, notafter-10min]"),
    ] {
        if json::time(request, field).is_none() {
            errors.push(FieldError::required(FieldPath::new(field), detail));
        }
    }
    if errors.is_empty() {
        errors.extend(validate_times(request, &leaf));
    }
    errors
}

/// Returns the first certificate, if the whole chain is well-formed and is for the key in `stub`.
fn parse_leaf(chain: &str, stub: &[u8]) -> Result<CertificateFields, &'static str> {
    let blocks = pem_certificates::blocks(chain);
    let (first, intermediates) = blocks
        .split_first()
        .ok_or("issued certificate chain must contain at least one certificate")?;
    if !blocks.iter().all(|it| it.is_certificate()) {
        return Err(ONLY_CERTIFICATES);
    }
    let leaf = first.parse_certificate().ok_or("leaf certificate does not parse as valid X.509")?;
    if stub_request::public_key(stub).as_ref() != Some(&leaf.public_key) {
        return Err("leaf certificate was not issued to the requested public key");
    }
    if intermediates.iter().any(|it| it.parse_certificate().is_none()) {
        return Err("intermediate certificate does not parse as valid X.509");
    }
    Ok(leaf)
}

fn validate_names(leaf: &CertificateFields) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut reject = |name: &str, detail: &str| {
        errors.push(FieldError::invalid(FieldPath::new(CHAIN), name, detail));
    };
    for name in leaf.dns_names.iter().map(String::as_str) {
        if name.is_empty() {
            reject(name, "leaf certificate should not contain empty DNSName");
        }
        if name.contains("..") {
            reject(name, "leaf certificate's DNSName should not contain '..'");
        }
        if name.starts_with('.') || name.ends_with('.') {
            reject(name, "leaf certificate's DNSName should not start or end with '.'");
        }
    }
    for address in leaf.email_addresses.iter().map(String::as_str) {
        if !address.split_once('@').is_some_and(|it| is_dot_atom(it.0) && is_dot_atom(it.1)) {
            reject(address, "leaf certificate should not contain invalid EmailAddress");
        }
    }
    errors
}

/// Whether `text` is a `dot-atom` of RFC 5322.
fn is_dot_atom(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_graphic() && !"()<>[]:;@\\,\"".contains(it);
    text.split('.').all(|it| !it.is_empty() && it.chars().all(is_allowed))
}

fn validate_times(request: &Value, leaf: &CertificateFields) -> Option<FieldError> {
    let lifetime = leaf.not_after.since(leaf.not_before);
    let seconds = i64::try_from(lifetime.as_secs()).unwrap_or(i64::MAX);
    let seconds_max = json::integer(request, "spec.maxExpirationSeconds").unwrap_or(0);
    let refresh_at = json::time(request, BEGIN_REFRESH_AT)?;
    let bad_lifetime = |detail: &str| FieldError::invalid(FieldPath::new(CHAIN), seconds, detail);
    Some(if json::time(request, NOT_BEFORE) != Some(leaf.not_before) {
        let detail = "must be set to the NotBefore time encoded in the leaf certificate";
        invalid(request, NOT_BEFORE, detail)
    } else if json::time(request, NOT_AFTER) != Some(leaf.not_after) {
        let detail = "must be set to the NotAfter time encoded in the leaf certificate";
        invalid(request, NOT_AFTER, detail)
    } else if seconds < signer::LIFETIME_SECONDS_MIN {
        bad_lifetime("leaf certificate lifetime must be >= 1 hour")
    } else if seconds > seconds_max {
        bad_lifetime(&format!(
            "leaf certificate lifetime must be <= spec.maxExpirationSeconds ({seconds_max})"
        ))
    } else if refresh_at < leaf.not_before.plus(REFRESH_MARGIN) {
        invalid(request, BEGIN_REFRESH_AT, "must be at least 10 minutes after status.notBefore")
    } else if refresh_at > leaf.not_after.minus(REFRESH_MARGIN) {
        invalid(request, BEGIN_REFRESH_AT, "must be at least 10 minutes before status.notAfter")
    } else {
        return None;
    })
}
