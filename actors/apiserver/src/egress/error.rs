//! The errors of the egress client.

use std::io;

use http::StatusCode;
use http::uri::InvalidUri;
use kactor_api::egress::{RESPONSE_BYTES_MAX, SendError};
use kactor_api::{EgressError, Status};
use kactor_protocol::ErrorChain;

use super::dial::DialError;

#[derive(Debug, thiserror::Error)]
pub enum InvalidUrlError {
    #[error("invalid URL {url:?}: {source}")]
    Syntax { url: String, source: InvalidUri },
    #[error("invalid URL {url:?}: the port must be a number below 65536")]
    Port { url: String },
}

/// A webhook's settings with which no request could be sent.
#[derive(Debug, thiserror::Error)]
pub enum WebhookEndpointError {
    #[error(transparent)]
    Url(#[from] InvalidUrlError),
    #[error("invalid certificate-authority or TLS server name {name:?}: {source}")]
    ServerTrust { name: String, source: io::Error },
    #[error("invalid client-certificate or client-key: {0}")]
    ClientIdentity(#[source] io::Error),
}

/// A failed request to an external server.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    InvalidUrl(#[from] InvalidUrlError),
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error("the API is not serving yet")]
    NotServing,
    /// The API server could not reach a Service, or could not set the identity headers for it.
    #[error("{0}")]
    Service(String),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Tls(io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("the server returned {code}: {excerpt}")]
    Status { code: StatusCode, excerpt: String },
    #[error("the response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("failed to read the response")]
    Read(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl RequestError {
    pub fn service(status: Status) -> Self {
        Self::Service(status.message)
    }

    /// Returns the message with all causes. hyper, for example, reports only "connection error", and has the cause,
    /// such as a rejected client certificate, in its source.
    pub fn into_message(self) -> String {
        ErrorChain(&self).to_string()
    }

    pub fn into_egress_error(self) -> EgressError {
        EgressError(self.into_message())
    }

    pub fn into_unreachable(self) -> SendError {
        SendError::Unreachable(self.into_message())
    }

    pub fn into_interrupted(self) -> SendError {
        SendError::Interrupted(self.into_message())
    }
}
