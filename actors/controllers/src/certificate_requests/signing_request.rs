//! A request to the controller's actor, which has the CA key, to sign a certificate. The controller has already
//! validated the CSR.

use std::sync::Arc;

/// Requests a certificate for the public key, subject and names of a CSR.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SigningRequest {
    /// PKCS #10, PEM.
    pub request: String,
    /// The signer name, such as `kubernetes.io/kubelet-serving`, which may select the CA.
    pub signer: String,
    /// `spec.usages`.
    pub usages: Vec<String>,
    pub lifetime_seconds: u64,
}

/// Signs a certificate. Returns it as PEM, or an error message.
pub type SignFn = Arc<dyn Fn(&SigningRequest) -> Result<String, String> + Send + Sync>;
