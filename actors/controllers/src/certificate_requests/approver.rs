//! Auto-approves kubelet client CSRs whose requester has the `nodeclient` or `selfnodeclient` permission.

use kactor_cache::{CertificateRequest, json};
use serde_json::{Value, json};

use super::parsed_csr::ParsedCsr;
use super::{APPROVED, KUBELET_CLIENT_SIGNER, RETRY_INTERVAL, with_condition};
use crate::controller::ReconcileContext;
use crate::plan::{Plan, PlanOperation};
use crate::query::PlanQuery;

/// The subresource that the requester must be allowed to create, and the approval message.
const SELF_NODE_CLIENT: (&str, &str) =
    ("selfnodeclient", "Auto approving self kubelet client certificate after SubjectAccessReview.");
const NODE_CLIENT: (&str, &str) =
    ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview.");

pub(super) fn approve(plan: &mut Plan, request: &CertificateRequest, ctx: &ReconcileContext<'_>) {
    if request.signer() != KUBELET_CLIENT_SIGNER {
        return;
    }
    let Some(parsed) = ParsedCsr::parse(request).filter(|it| it.kubelet_client_error().is_none())
    else {
        return;
    };
    let is_self_request = json::text(&request.spec, "/username") == parsed.common_name;
    let permissions =
        if is_self_request { vec![SELF_NODE_CLIENT, NODE_CLIENT] } else { vec![NODE_CLIENT] };
    let queries: Vec<PlanQuery> =
        permissions.iter().map(|it| access_review(request, it.0)).collect();
    let results = &ctx.observations.query_results;
    if queries.iter().any(|it| !results.contains_key(it)) {
        plan.query(ctx.key, queries);
        return;
    }
    let is_allowed = |it: &PlanQuery| {
        let review = results.get(it).and_then(|it| it.as_ref().ok());
        review.is_some_and(|it| json::is_true(it, "/status/allowed"))
    };
    let Some(index) = queries.iter().position(is_allowed) else {
        let message = "the requester is not authorized to request node certificates";
        plan.explain(ctx.key, "NotApproved", message);
        plan.requeue_at(ctx.now.plus(RETRY_INTERVAL));
        return;
    };
    let (uid, revision) = (request.meta.uid.as_str(), request.meta.revision.to_string());
    let patch = json!({
        "metadata": {"uid": uid, "resourceVersion": revision},
        "status": with_condition(request, (APPROVED, "AutoApproved", permissions[index].1), ctx),
    });
    plan.add(ctx.key.clone(), PlanOperation::Patch { subresource: Some("approval"), patch });
}

/// Builds the SubjectAccessReview for the requester creating this CSR subresource.
fn access_review(request: &CertificateRequest, subresource: &str) -> PlanQuery {
    let spec_field = |field: &str| request.spec.get(field).cloned().unwrap_or(Value::Null);
    let mut spec = json!({
        "resourceAttributes": {
            "group": "certificates.k8s.io",
            "resource": "certificatesigningrequests",
            "subresource": subresource,
            "verb": "create",
            "version": "*",
        },
    });
    let requester_fields =
        [("user", "username"), ("uid", "uid"), ("groups", "groups"), ("extra", "extra")];
    for (field, source_field) in requester_fields {
        let value = spec_field(source_field);
        if !value.is_null() {
            spec[field] = value;
        }
    }
    PlanQuery::access_review(&spec)
}
