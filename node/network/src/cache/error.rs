//! The errors for watched objects that the cache cannot use.

use crate::dns::forwarders::{self, ForwardersError};
use crate::dns::zone::custom_records;

/// Why a change was not applied in full.
#[derive(Debug, thiserror::Error)]
pub enum ObjectChangeError {
    #[error("{namespace}/{name}: {source}")]
    InvalidObject { namespace: String, name: String, source: ObjectParseError },
    #[error("annotation {} of kube-system/kube-dns: {source}", forwarders::ANNOTATION)]
    InvalidForwarders { source: ForwardersError },
    #[error("annotation {} of kube-system/kube-dns: {source}", custom_records::ANNOTATION)]
    InvalidCustomRecords { source: serde_json::Error },
}

/// An invalid Service, EndpointSlice or Node.
#[derive(Debug, thiserror::Error)]
pub enum ObjectParseError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("missing port number")]
    NoPortNumber,
    #[error("unknown protocol `{protocol}`")]
    UnknownProtocol { protocol: String },
}
