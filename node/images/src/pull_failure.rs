//! Classifies image pull failures from registry, dockerd and network errors. No IO.
//!
//! The messages appear in the status of waiting pods. Each contains the phrase that containerd and dockerd use for the
//! same failure, since people and tools search for it.

use kactor_drivers::error::PullRetry;

use crate::manifest::host_architecture;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullFailure {
    NotFound,
    Denied,
    /// The registry's rate limit was exceeded.
    RateLimited,
    /// No connection through the proxy of `HTTPS_PROXY` or `HTTP_PROXY`.
    Proxy,
    UnknownHost,
    ConnectionRefused,
    UntrustedCertificate,
    /// The registry requires a client certificate, or rejected the node's.
    ClientCertificate,
    PlainHttp,
    Timeout,
    DiskFull,
    PlatformMismatch,
    /// Unclassified. The original message is shown as is.
    Other,
}

/// Precedes the address of a proxy that has failed. Go's errors have the same word.
pub(crate) const PROXY_PREFIX: &str = "proxyconnect ";

/// Lowercase phrases that identify each failure. The first match wins, because dockerd reports denied access as "does
/// not exist or may require" a login.
const MESSAGE_PATTERNS: &[(PullFailure, &[&str])] = &[
    (PullFailure::Proxy, &[PROXY_PREFIX]),
    (PullFailure::DiskFull, &["no space left on device"]),
    (
        PullFailure::PlatformMismatch,
        &["no matching manifest for", "no match for platform", "specified platform"],
    ),
    (PullFailure::RateLimited, &["toomanyrequests", "too many requests", "rate limit"]),
    (
        PullFailure::UnknownHost,
        &[
            "no such host",
            "failed to lookup address",
            "name or service not known",
            "name resolution",
            "server misbehaving",
        ],
    ),
    (PullFailure::ConnectionRefused, &["connection refused"]),
    (PullFailure::PlainHttp, &["http response to https", "invalidcontenttype"]),
    (
        PullFailure::ClientCertificate,
        &["alert: certificaterequired", "alert: badcertificate", "alert: unknownca"],
    ),
    (PullFailure::UntrustedCertificate, &["x509", "certificate"]),
    (
        PullFailure::Timeout,
        &[
            "timed out",
            "i/o timeout",
            "timeout exceeded",
            "deadline has elapsed",
            "deadline exceeded",
        ],
    ),
    (
        PullFailure::Denied,
        &[
            "access denied",
            "denied:",
            "unauthorized",
            "not authorized",
            "authentication required",
            "no basic auth",
        ],
    ),
    (PullFailure::NotFound, &["not found", "manifest unknown", "name unknown", "does not exist"]),
];

/// Maximum number of characters quoted from an external error message.
const DETAIL_CHARS_MAX: usize = 400;

impl PullFailure {
    /// Classifies a failure by its HTTP status, if any, and otherwise by its message.
    pub fn classify(status: Option<u16>, detail: &str) -> Self {
        match status {
            Some(401 | 403) => return PullFailure::Denied,
            Some(404) => return PullFailure::NotFound,
            Some(429) => return PullFailure::RateLimited,
            _ => {}
        }
        let detail = detail.to_lowercase();
        let contains_any = |phrases: &[&str]| phrases.iter().any(|it| detail.contains(it));
        MESSAGE_PATTERNS
            .iter()
            .find(|(_, phrases)| contains_any(phrases))
            .map_or(PullFailure::Other, |(cause, _)| *cause)
    }

    /// Describes the failure, followed by the original message.
    pub fn describe(self, detail: &str) -> String {
        let detail: String =
            strip_url_queries(detail.trim()).chars().take(DETAIL_CHARS_MAX).collect();
        let cause = match self {
            PullFailure::Other => return detail,
            PullFailure::NotFound => "not found: the registry has no image with this name".to_owned(),
            PullFailure::Denied => {
                "pull access denied: the repository does not exist, or requires a pull secret \
                     (imagePullSecrets) with access to it"
                    .to_owned()
            }
            PullFailure::RateLimited => "too many requests: the registry's rate limit was exceeded".to_owned(),
            PullFailure::Proxy => {
                "the proxy of HTTPS_PROXY or HTTP_PROXY is not reachable, or does not connect to the registry"
                    .to_owned()
            }
            PullFailure::UnknownHost => "no such host: this node cannot resolve the registry's hostname".to_owned(),
            PullFailure::ConnectionRefused => {
                "connection refused: nothing is listening at the registry's address".to_owned()
            }
            PullFailure::UntrustedCertificate => {
                "the registry's certificate is not trusted by this node (x509)".to_owned()
            }
            PullFailure::ClientCertificate => {
                "the registry requires a valid client certificate: set cert_file and key_file in --registries"
                    .to_owned()
            }
            PullFailure::PlainHttp => {
                "the registry uses HTTP without TLS: allow that with an http:// endpoint in --registries, or in \
                     the settings of Docker or containerd if they run the pods"
                    .to_owned()
            }
            PullFailure::Timeout => "timed out: the registry is not responding".to_owned(),
            PullFailure::DiskFull => "no space left on device: this node's disk is full".to_owned(),
            PullFailure::PlatformMismatch => {
                format!(
                    "no match for platform linux/{}: the image is built for other platforms",
                    host_architecture()
                )
            }
        };
        match detail.is_empty() {
            true => cause,
            false => format!("{cause} ({detail})"),
        }
    }

    pub fn retry_policy(self) -> PullRetry {
        match self {
            PullFailure::NotFound | PullFailure::Denied | PullFailure::PlatformMismatch => {
                PullRetry::Rejected
            }
            _ => PullRetry::Later,
        }
    }
}

/// Strips the query strings of URLs. A registry's redirect URLs carry signatures that act as credentials.
fn strip_url_queries(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let (mut in_url, mut in_query) = (false, false);
    for it in text.chars() {
        if it.is_whitespace() || matches!(it, ')' | '"' | '\'' | '>') {
            (in_url, in_query) = (false, false);
        }
        in_query |= in_url && it == '?';
        if !in_query {
            out.push(it);
            in_url |= out.ends_with("://");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_by_status_or_message() {
        use PullFailure::*;
        let cases = [
            (Some(404), "", NotFound),
            (Some(401), "", Denied),
            (Some(403), "not found", Denied),
            (Some(429), "", RateLimited),
            (Some(503), "upstream broke", Other),
            (None, "manifest for x:1 not found: manifest unknown: manifest unknown", NotFound),
            (
                None,
                "pull access denied for x, repository does not exist or may require 'docker login'",
                Denied,
            ),
            (None, "unauthorized: authentication required", Denied),
            (None, "toomanyrequests: You have reached your pull rate limit", RateLimited),
            (None, "dial tcp: lookup r.io on 127.0.0.53:53: no such host", UnknownHost),
            (
                None,
                "dns error: failed to lookup address information: Name or service not known",
                UnknownHost,
            ),
            (None, "tcp connect error: Connection refused (os error 111)", ConnectionRefused),
            (
                None,
                "tls: failed to verify certificate: x509: certificate signed by unknown authority",
                UntrustedCertificate,
            ),
            (None, "invalid peer certificate: UnknownIssuer", UntrustedCertificate),
            (None, "http: server gave HTTP response to HTTPS client", PlainHttp),
            (None, "received corrupt message of type InvalidContentType", PlainHttp),
            (
                None,
                "net/http: request canceled (Client.Timeout exceeded while awaiting headers)",
                Timeout,
            ),
            (None, "write /var/lib/docker/tmp/x: no space left on device", DiskFull),
            (
                None,
                "no matching manifest for linux/s390x in the manifest list entries",
                PlatformMismatch,
            ),
            (None, "proxyconnect tcp: dial tcp 127.0.0.1:7890: connection refused", Proxy),
            (None, "unexpected EOF", Other),
        ];
        for (status, detail, expected) in cases {
            assert_eq!(PullFailure::classify(status, detail), expected, "{status:?} {detail}");
        }
    }

    #[test]
    fn description_starts_with_cause_and_omits_signatures() {
        let detail = "error sending request for url (https://cdn.io/b?X-Signature=s3cret&x=1): Connection refused";
        let message = PullFailure::classify(None, detail).describe(detail);
        assert!(message.starts_with("connection refused: "), "{message}");
        assert!(message.contains("(https://cdn.io/b): Connection refused"), "{message}");
        assert_eq!(PullFailure::Other.describe("is this right? yes"), "is this right? yes");
        assert!(PullFailure::Other.describe(&"x".repeat(10_000)).len() <= DETAIL_CHARS_MAX);
        assert!(!PullFailure::NotFound.describe(" ").contains('('));
    }
}
