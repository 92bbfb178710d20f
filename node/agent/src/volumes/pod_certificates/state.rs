//! The keys and certificates that a node holds in memory for its pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_pki::pem_certificates;
use kactor_pki::pod_key::PodKey;
use kactor_protocol::time::Timestamp;
use tokio::sync::Mutex as AsyncMutex;

/// By volume name and index of the source.
pub(super) type PodState = BTreeMap<(String, usize), CertificateState>;

/// The certificates of a node's pods. Nothing in it implements `Debug`, so that no key can reach a log.
#[derive(Default)]
pub struct PodCertificates {
    /// By pod UID.
    pub(super) pods: parking_lot::Mutex<BTreeMap<String, Arc<AsyncMutex<PodState>>>>,
    /// Held while an RSA key is generated, so that these occupy at most one thread.
    pub(super) rsa_generation: Arc<AsyncMutex<()>>,
}

impl PodCertificates {
    /// Drops the keys of a pod that has ended.
    pub fn remove_pod(&self, uid: &str) {
        self.pods.lock().remove(uid);
    }
}

#[derive(Default)]
pub(super) struct CertificateState {
    pub(super) current: Option<Credential>,
    /// The key of the next certificate. It outlives a request that fails or is deleted, because it may be expensive.
    pub(super) next_key: Option<PodKey>,
    /// The name of the request that the signer has not answered.
    pub(super) request: Option<String>,
    /// The signer's denial or failure. As in the kubelet, it is final.
    pub(super) refusal: Option<String>,
}

pub(super) struct Credential {
    pub(super) key: String,
    pub(super) chain: String,
    pub(super) refresh_at: Timestamp,
    pub(super) not_after: Timestamp,
    pub(super) has_reported_overdue: bool,
    pub(super) has_reported_expiry: bool,
}

impl Credential {
    pub(super) fn new(key: String, chain: String, refresh_at: Timestamp) -> Option<Self> {
        let not_after = pem_certificates::blocks(&chain).first()?.parse_certificate()?.not_after;
        let (has_reported_overdue, has_reported_expiry) = (false, false);
        Some(Self { key, chain, refresh_at, not_after, has_reported_overdue, has_reported_expiry })
    }
}
