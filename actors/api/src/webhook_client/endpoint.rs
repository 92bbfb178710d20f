//! The address and credentials of a webhook that the administrator configures.

use std::fmt;

/// A webhook's address, TLS settings and credentials.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WebhookEndpoint {
    /// The `https://` or `http://` URL to post to.
    pub url: String,
    /// The name to verify the server's certificate against, if not the URL's host.
    pub server_name: Option<String>,
    /// PEM certificates. If empty, the host's trust store is used.
    pub ca_bundle: Vec<u8>,
    /// Whether the server's certificate is not verified.
    pub skip_tls_verify: bool,
    /// The client certificate and its key, in PEM.
    pub client_identity: Option<(String, String)>,
    /// The value of the `Authorization` header.
    pub authorization: Option<String>,
}

/// Omits the credentials, which must not reach a log.
impl fmt::Debug for WebhookEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookEndpoint").field("url", &self.url).finish_non_exhaustive()
    }
}
