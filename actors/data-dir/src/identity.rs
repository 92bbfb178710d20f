//! The identity of a cluster that moves into or out of kactor: its CAs, its token keys and its issuers.
//!
//! ```text
//! kubeadm's pki/ or k3s' server/tls --OldIdentity::read, install--> DATA/pki --write_kubeadm_pki--> kubeadm's pki/
//! ```

pub mod given_keys;
pub mod kubeadm_pki;
pub mod old_identity;
#[cfg(test)]
mod tests;
pub mod token_settings;

/// The default issuer of service account tokens.
pub const SERVICE_ACCOUNT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
