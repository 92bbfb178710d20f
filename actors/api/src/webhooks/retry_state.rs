//! State that is kept across the attempts of one write (`commit.rs`), so that a webhook is never called twice with the
//! same request.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kactor_protocol::time::Timestamp;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::review::{AdmissionResponse, ResponseError};
use crate::authorize::permission_checks::PermissionChecks;
use crate::egress::CallError;

/// A webhook's response, or the cause of the failure.
pub(super) type CallResult = Result<AdmissionResponse, WebhookError>;

/// A failed call to an admission webhook. The messages are upstream's.
#[derive(Debug, thiserror::Error)]
pub(super) enum WebhookError {
    #[error(
        "could not create webhook objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)"
    )]
    NoReviewVersion,
    #[error("could not get REST client: the webhook's clientConfig has no url or service")]
    NoTarget,
    #[error("failed to call webhook: Post \"{url}?timeout={timeout_seconds}s\": {source}")]
    Call { url: String, timeout_seconds: u64, source: CallError },
    #[error("received invalid webhook response: {0}")]
    InvalidResponse(#[source] ResponseError),
}

#[derive(Debug)]
pub(crate) struct RetryState {
    /// When the write started.
    pub started_at: Timestamp,
    /// The random suffix for names that admission generates.
    pub name_suffix: OnceLock<String>,
    /// The suffix for `generateName`, reused while that name is free.
    pub generate_name_suffix: OnceLock<String>,
    /// The results of the authorization checks made during admission.
    pub permissions: PermissionChecks,
    /// Call results, by webhook and request digest.
    outcomes: Mutex<BTreeMap<Vec<u8>, Arc<CallResult>>>,
}

impl RetryState {
    pub fn new(started_at: Timestamp) -> Self {
        let (name_suffix, generate_name_suffix) = (OnceLock::new(), OnceLock::new());
        Self {
            started_at,
            name_suffix,
            generate_name_suffix,
            permissions: PermissionChecks::default(),
            outcomes: Mutex::new(BTreeMap::new()),
        }
    }

    /// Returns the cache key of a call.
    pub(super) fn key(hook: &str, request: &[u8]) -> Vec<u8> {
        [hook.as_bytes(), digest(&SHA256, request).as_ref()].concat()
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<Arc<CallResult>> {
        self.outcomes.lock().get(key).cloned()
    }

    pub(super) fn put(&self, key: Vec<u8>, outcome: CallResult) -> Arc<CallResult> {
        let outcome = Arc::new(outcome);
        let mut outcomes = self.outcomes.lock();
        outcomes.insert(key, outcome.clone());
        outcome
    }
}
