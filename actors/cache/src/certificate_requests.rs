//! CertificateSigningRequest projection.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateRequest {
    pub meta: Arc<Meta>,
    /// The raw `spec`, which is immutable.
    pub spec: Value,
    pub conditions: Vec<Condition>,
    /// Base64-encoded PEM; empty until the certificate is issued.
    pub certificate: String,
}

impl CertificateRequest {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            spec: body.get("spec").cloned().unwrap_or_default(),
            conditions: Condition::parse_all(body, "/status/conditions"),
            certificate: json::text(body, "/status/certificate").to_owned(),
        }
    }

    pub fn signer(&self) -> &str {
        json::text(&self.spec, "/signerName")
    }

    /// Whether the condition is present and `True`.
    pub fn has_condition(&self, condition: &str) -> bool {
        Condition::find(&self.conditions, condition).is_some_and(Condition::is_true)
    }
}

impl Projected for CertificateRequest {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
