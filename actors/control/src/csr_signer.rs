//! Connects the controller of CertificateSigningRequests to the cluster's CA.

use std::sync::Arc;
use std::time::Duration;

use kactor_controllers::certificate_requests::{SignFn, SigningRequest};
use kactor_pki::{ApprovedCsr, Pki};
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;

/// Signs approved requests. `pki` returns the current CA.
pub fn csr_signer_for(env: &Env, pki: Box<dyn Fn() -> Arc<Pki> + Send + Sync>) -> SignFn {
    let env = env.clone();
    Arc::new(move |request: &SigningRequest| {
        let requested = ApprovedCsr {
            request: &request.request,
            signer: &request.signer,
            usages: &request.usages,
            lifetime: Duration::from_secs(request.lifetime_seconds),
        };
        let issued = pki().issue_for_csr(env.wall(), &requested);
        issued.map_err(|it| error_chain(&anyhow::Error::from(it)))
    })
}
