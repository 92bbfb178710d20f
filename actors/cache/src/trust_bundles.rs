//! ClusterTrustBundle projection.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrustBundle {
    pub meta: Arc<Meta>,
    /// Empty if the bundle belongs to no signer.
    pub signer: String,
    /// A hash of the certificates, which can take 1 MiB.
    pub content: u64,
}

impl TrustBundle {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            signer: json::text(body, "/spec/signerName").to_owned(),
            content: json::fingerprint(json::text(body, "/spec/trustBundle").as_bytes()),
        }
    }
}

impl Projected for TrustBundle {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
