//! Decides when to delete a CSR.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_cache::{CertificateRequest, Condition};
use kactor_protocol::Timestamp;
use x509_parser::pem::parse_x509_pem;

use super::{APPROVED, DENIED, FAILED};

/// How long a CSR is kept after it was approved, denied or failed.
const DECIDED_TTL: Duration = Duration::from_secs(60 * 60);
const PENDING_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// When to delete the CSR; `None` keeps it until its conditions change.
pub(super) fn delete_at(request: &CertificateRequest) -> Option<Timestamp> {
    if request.conditions.is_empty() {
        return Some(request.meta.created.plus(PENDING_TTL));
    }
    let decided = [APPROVED, DENIED, FAILED].into_iter().filter_map(|kind| {
        let updated_at = Condition::find(&request.conditions, kind)?.last_update?;
        Some(updated_at.plus(DECIDED_TTL))
    });
    let is_approved = Condition::find(&request.conditions, APPROVED).is_some();
    let expiry = is_approved.then(|| expires_at(&request.certificate)).flatten();
    decided.chain(expiry).min()
}

/// The expiry of a base64-encoded PEM certificate.
fn expires_at(certificate: &str) -> Option<Timestamp> {
    let pem = STANDARD.decode(certificate).ok()?;
    let (_, pem) = parse_x509_pem(&pem).ok()?;
    let seconds = pem.parse_x509().ok()?.validity().not_after.timestamp();
    Some(Timestamp::from_seconds(u64::try_from(seconds).unwrap_or(0)))
}
