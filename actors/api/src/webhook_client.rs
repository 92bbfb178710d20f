//! The client for webhooks that the administrator configures with a kubeconfig file: for authentication, authorization
//! or audit.
//!
//! Unlike webhooks that are configured by API objects, these can be sent credentials. `kubeconfig` parses the file,
//! and `reviewer` sends reviews and caches the responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use kactor_runtime::env::Env;

use crate::egress::{Egress, SendError};

pub(crate) mod endpoint;
mod kubeconfig;
pub(crate) mod reviewer;

pub use endpoint::WebhookEndpoint;
pub use kubeconfig::FileReader;

/// Maximum length of an error response quoted in a message.
const QUOTED_CHARS_MAX: usize = 200;

/// A failed POST to a webhook.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PostError {
    #[error(transparent)]
    Send(#[from] SendError),
    #[error("the server responded with status {code}: {body}")]
    Status { code: u16, body: String },
    #[error("timed out after {0:?}")]
    Timeout(Duration),
}

/// Posts a body and returns the body of a 2xx response.
pub(crate) async fn post(
    (env, egress): (&Env, &dyn Egress),
    endpoint: &Arc<WebhookEndpoint>,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, PostError> {
    let response = match select(egress.post(endpoint.clone(), body), env.sleep(timeout)).await {
        Either::Left((response, _)) => response?,
        Either::Right(_) => return Err(PostError::Timeout(timeout)),
    };
    if (200..300).contains(&response.code) {
        return Ok(response.body);
    }
    let excerpt =
        String::from_utf8_lossy(&response.body).trim().chars().take(QUOTED_CHARS_MAX).collect();
    Err(PostError::Status { code: response.code, body: excerpt })
}
