//! CertificateSigningRequest (CSR) controller: approves kubelet CSRs, signs approved CSRs, and deletes old ones.
//!
//! Follows Kubernetes' pkg/controller/certificates, whose approver, signer and cleaner share one service account. Only
//! the actor that runs the controller has the CA key. So one reconcile validates the CSR and requests a signature
//! (`signing_request.rs`), and the next reconcile receives the certificate.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{CertificateRequest, ClusterCache, Condition, Object, ObjectChange};
use kactor_model::well_known::KUBELET_CLIENT_SIGNER;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::conditions::{self, WholeSeconds};
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;

mod approver;
mod cleaner;
mod parsed_csr;
mod signer;
mod signing_request;

pub use signing_request::{SignFn, SigningRequest};

const APPROVED: &str = "Approved";
const DENIED: &str = "Denied";
const FAILED: &str = "Failed";

/// Retry interval for a CSR whose requester is not authorized or whose signing failed. No watched change signals when
/// to retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub struct CertificateController;

impl Controller for CertificateController {
    const NAME: &'static str = "certificate-controller";
    const WATCHES: Watches = Watches::Only(&[watches::CERTIFICATE_SIGNING_REQUESTS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match &change.after {
            Some(Object::CertificateRequest(it)) => vec![it.meta.key.clone()],
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let request = ctx.cache.certificate_requests().get(ctx.key);
        let Some(request) = request.filter(|it| !it.meta.is_terminating()) else {
            return plan;
        };
        if let Some(delete_at) = cleaner::delete_at(request) {
            if delete_at <= ctx.now {
                plan.delete(&request.meta);
                return plan;
            }
            plan.requeue_at(delete_at);
        }
        let is_issued_or_failed = !request.certificate.is_empty() || request.has_condition(FAILED);
        match (request.has_condition(APPROVED), request.has_condition(DENIED)) {
            _ if is_issued_or_failed => {}
            (_, true) => {}
            (true, false) => signer::sign(&mut plan, request, ctx),
            (false, false) => approver::approve(&mut plan, request, ctx),
        }
        plan
    }
}

/// The CSR's conditions plus a new one with status `True`.
fn with_condition(
    request: &CertificateRequest,
    (kind, reason, message): (&str, &str, &str),
    ctx: &ReconcileContext<'_>,
) -> Value {
    let mut new_conditions = request.conditions.clone();
    new_conditions.push(Condition {
        kind: kind.to_owned(),
        status: "True".to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition: None, // set by the API server
        last_update: Some(ctx.now.whole_seconds()),
        last_heartbeat: None,
        observed_generation: None,
    });
    json!({"conditions": conditions::values(&new_conditions)})
}

#[cfg(test)]
mod tests;
