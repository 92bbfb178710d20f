//! Validation that the ports of containers, Services and Endpoints share.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Validates the `protocol` of any kind of port.
pub(crate) fn validate_protocol(port: &Value, path: &FieldPath) -> Option<FieldError> {
    let path = path.child("protocol");
    match json::text(port, "protocol") {
        "" => Some(FieldError::required(path, "")),
        it if PROTOCOLS.contains(&it) => None,
        it => Some(FieldError::not_supported(path, it, PROTOCOLS)),
    }
}
