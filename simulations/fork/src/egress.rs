//! Stubs out the API server's outgoing calls in a fork (an in-memory copy of a cluster). Admission webhooks are
//! skipped, and everything else fails.

use std::future::ready;

use bytes::Bytes;
use kactor_api::egress::{EgressResponse, EgressTarget, ExtensionRequest, ExtensionServer};
use kactor_api::{Egress, EgressError};
use kactor_json::{Value, json};
use kactor_protocol::Deadline;
use kactor_runtime::env::BoxFuture;

pub(crate) struct NoEgress;

const NO_CONNECTIONS: &str = "a fork does not connect to other servers";

impl Egress for NoEgress {
    fn call(
        &self,
        target: EgressTarget,
        body: Bytes,
        _: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>> {
        Box::pin(ready(skip_webhook(&target, &body)))
    }

    fn fetch(&self, _: EgressTarget, _: Deadline) -> BoxFuture<Result<Bytes, EgressError>> {
        Box::pin(ready(Err(EgressError(NO_CONNECTIONS.to_owned()))))
    }

    fn forward(
        &self,
        _: ExtensionServer,
        _: ExtensionRequest,
        _: Deadline,
    ) -> BoxFuture<Result<EgressResponse, EgressError>> {
        Box::pin(ready(Err(EgressError(NO_CONNECTIONS.to_owned()))))
    }
}

/// Allows an AdmissionReview with a warning. A ConversionReview fails, because a made-up conversion would silently drop
/// fields.
fn skip_webhook(target: &EgressTarget, body: &[u8]) -> Result<Bytes, EgressError> {
    let review: Value = serde_json::from_slice(body).unwrap_or_default();
    if review["kind"] != "AdmissionReview" {
        return Err(EgressError(format!("{NO_CONNECTIONS}; use the CRD's storage version")));
    }
    let warning = format!("the fork skipped the admission webhook at {}", target.url());
    let response = json!({"uid": review["request"]["uid"], "allowed": true, "warnings": [warning]});
    let reply =
        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
    Ok(reply.to_string().into())
}
