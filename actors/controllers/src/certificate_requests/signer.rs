//! Validates an approved CSR against its signer's rules, and stores the signed certificate.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_cache::{CertificateRequest, json};
use serde_json::json;

use super::parsed_csr::ParsedCsr;
use super::{FAILED, KUBELET_CLIENT_SIGNER, RETRY_INTERVAL, SigningRequest, with_condition};
use crate::controller::ReconcileContext;
use crate::plan::Plan;
use crate::query::PlanQuery;

/// The default of kube-controller-manager's `--cluster-signing-duration`.
const LIFETIME_SECONDS: u64 = 365 * 24 * 60 * 60;
const LIFETIME_SECONDS_MIN: u64 = 600;

pub(super) fn sign(plan: &mut Plan, request: &CertificateRequest, ctx: &ReconcileContext<'_>) {
    let Some(parsed) = ParsedCsr::parse(request) else {
        plan.explain(ctx.key, "NotSigned", "failed to parse spec.request");
        return;
    };
    let error = match request.signer() {
        "kubernetes.io/kube-apiserver-client" => client_usages_error(&parsed.usages),
        KUBELET_CLIENT_SIGNER => parsed.kubelet_client_error(),
        "kubernetes.io/kubelet-serving" => parsed.kubelet_serving_error(),
        "kubernetes.io/legacy-unknown" => None,
        _ => return, // An external signer handles it.
    };
    if let Some(message) = error {
        let failed = (FAILED, "SignerValidationFailure", message.as_str());
        plan.patch_status_if_unchanged(&request.meta, with_condition(request, failed, ctx));
        return;
    }
    let query = PlanQuery::certificate(SigningRequest {
        request: parsed.pem,
        signer: request.signer().to_owned(),
        usages: parsed.usages,
        lifetime_seconds: lifetime_seconds(request),
    });
    match ctx.observations.query_results.get(&query) {
        None => plan.query(ctx.key, [query]),
        Some(Ok(response)) => {
            let certificate = STANDARD.encode(json::text(response, "/certificate"));
            plan.patch_status_if_unchanged(&request.meta, json!({"certificate": certificate}));
        }
        Some(Err(failure)) => {
            plan.explain(ctx.key, "NotSigned", failure.message.as_str());
            plan.requeue_at(ctx.now.plus(RETRY_INTERVAL));
        }
    }
}

/// Returns why these are not valid usages for an API client certificate.
fn client_usages_error(usages: &[String]) -> Option<String> {
    let allowed = ["client auth", "digital signature", "key encipherment"];
    if let Some(other) = usages.iter().find(|it| !allowed.contains(&it.as_str())) {
        return Some(format!("invalid usage for client certificate: {other}"));
    }
    let is_client = usages.iter().any(|it| it == "client auth");
    (!is_client).then(|| "missing required usage for client certificate: client auth".to_owned())
}

fn lifetime_seconds(request: &CertificateRequest) -> u64 {
    let requested = json::int(&request.spec, "/expirationSeconds");
    let requested = requested.map_or(LIFETIME_SECONDS, |it| u64::try_from(it).unwrap_or(0));
    requested.clamp(LIFETIME_SECONDS_MIN, LIFETIME_SECONDS)
}
