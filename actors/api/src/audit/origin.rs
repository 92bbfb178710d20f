//! HTTP-level information that a request carries for the audit log.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_protocol::time::Timestamp;

use crate::authorize::decision::AuthorizationDecision;

/// HTTP-level information about a request.
#[derive(Debug)]
pub struct HttpOrigin {
    pub started_at: Timestamp,
    /// Path and query.
    pub uri: String,
    /// The client addresses that proxies report, followed by the connection's peer address.
    pub source_ips: Vec<IpAddr>,
    is_recorded: AtomicBool,
    decision: OnceLock<AuthorizationDecision>,
    /// The verb of the constrained impersonation mode that allowed the request.
    pub(crate) impersonation_constraint: OnceLock<String>,
}

impl HttpOrigin {
    pub fn new(started_at: Timestamp, uri: &str, source_ips: Vec<IpAddr>) -> Self {
        let (is_recorded, decision) = (AtomicBool::new(false), OnceLock::new());
        let impersonation_constraint = OnceLock::new();
        Self {
            started_at,
            uri: uri.to_owned(),
            source_ips,
            is_recorded,
            decision,
            impersonation_constraint,
        }
    }

    /// The authorizer chain's decision, kept so that auditing does not call a webhook again.
    pub fn decision(&self) -> Option<&AuthorizationDecision> {
        self.decision.get()
    }

    /// Saves the decision if it is the request's first. Later decisions are about additional permissions, not about the
    /// request itself.
    pub(crate) fn set_decision(&self, decision: AuthorizationDecision) {
        let _ = self.decision.set(decision);
    }

    /// Whether the API has recorded the request's outcome.
    pub fn is_recorded(&self) -> bool {
        self.is_recorded.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_recorded(&self) {
        self.is_recorded.store(true, Ordering::Relaxed);
    }
}
