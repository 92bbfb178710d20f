//! Decides whether a failed S3 request is repeated, when, and at which URL.
//!
//! Amazon documents 500 and 503 as temporary, and other services use 503 in normal operation. The number of attempts
//! and the delays are those of minio-go, which k3s uses.

use std::time::Duration;

use kactor_runtime::env::Env;
use reqwest::{StatusCode, Url};

const ATTEMPTS_MAX: u32 = 10;
const FIRST_DELAY: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(1);

/// A response that is not a success.
#[derive(Debug)]
pub(super) struct ErrorResponse {
    pub status: StatusCode,
    /// S3's error code and message.
    pub detail: Option<String>,
    pub location: Option<Url>,
}

impl std::fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let detail = self.detail.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
        let advice = match self.status.as_u16() {
            300..=399 => "; check --s3-endpoint and --s3-region",
            403 => "; check the credentials, their permissions and this host's clock",
            _ => "",
        };
        write!(f, "the server responded with {}{detail}{advice}", self.status)
    }
}

impl std::error::Error for ErrorResponse {}

impl ErrorResponse {
    /// Where to repeat a request that was sent to `url`; `None` if the error is permanent.
    fn next_url(&self, url: &Url) -> Option<Url> {
        let is_timeout = self.detail.as_ref().is_some_and(|it| it.starts_with("RequestTimeout:"));
        match self.status.as_u16() {
            307 => {
                let mut target = self.location.clone().filter(|it| is_same_service(url, it))?;
                target.set_query(None); // The request is signed again.
                Some(target)
            }
            408 | 429 | 500 | 502 | 503 | 504 => Some(url.clone()),
            _ => is_timeout.then(|| url.clone()),
        }
    }
}

/// A snapshot holds the cluster's keys, so it must not follow a redirect to another server, or from HTTPS to HTTP.
/// Amazon redirects the requests for a new bucket to the same bucket in its region.
fn is_same_service(from: &Url, to: &Url) -> bool {
    let amazon_bucket = |url: &Url| {
        let name = url.host_str()?.strip_suffix(".amazonaws.com")?;
        let (bucket, service) = name.split_once('.')?;
        service.starts_with("s3").then(|| (bucket.to_owned(), url.path().to_owned()))
    };
    let is_same_bucket = amazon_bucket(from).is_some() && amazon_bucket(from) == amazon_bucket(to);
    from.scheme() == to.scheme() && (from.host_str() == to.host_str() || is_same_bucket)
}

pub(super) fn status_of(error: &anyhow::Error) -> Option<StatusCode> {
    error.downcast_ref::<ErrorResponse>().map(|it| it.status)
}

/// Whether the connection failed for another reason than TLS, which would fail again.
fn is_connection_error(error: &anyhow::Error) -> bool {
    let is_tls = |mut cause: &(dyn std::error::Error + 'static)| {
        // `io::Error` leaves the error that it wraps out of the chain.
        while let Some(inner) = cause.downcast_ref::<std::io::Error>().and_then(|it| it.get_ref()) {
            cause = inner;
        }
        cause.is::<rustls::Error>()
    };
    error.is::<reqwest::Error>() && !error.chain().any(is_tls)
}

/// The attempts of one request.
pub(super) struct Attempts {
    env: Env,
    /// The URL of the next attempt, without a query.
    pub url: Url,
    n_failed: u32,
    /// No attempt starts after this time.
    give_up_at: Duration,
}

impl Attempts {
    pub fn new(env: &Env, url: Url, timeout: Duration) -> Self {
        let give_up_at = env.monotonic().saturating_add(timeout);
        Self { env: env.clone(), url, n_failed: 0, give_up_at }
    }

    /// Waits until the request may be sent again, or returns its error.
    pub async fn prepare_next(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let next_url = match error.downcast_ref::<ErrorResponse>() {
            Some(response) => response.next_url(&self.url),
            None => is_connection_error(&error).then(|| self.url.clone()),
        };
        let Some(next_url) = next_url else { return Err(error) };
        let delay = (FIRST_DELAY * 2_u32.pow(self.n_failed)).min(DELAY_MAX);
        (self.url, self.n_failed) = (next_url, self.n_failed + 1);
        if self.n_failed == ATTEMPTS_MAX || self.env.monotonic() + delay >= self.give_up_at {
            return Err(error.context(format!("gave up after attempt {}", self.n_failed)));
        }
        tracing::info!(error = format!("{error:#}"), "S3 request failed; will retry");
        self.env.sleep(delay).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_temporary_errors_and_follows_redirects_within_the_service() {
        const URL: &str = "https://b.s3.amazonaws.com/x";
        const REGIONAL: &str = "https://b.s3.eu-west-1.amazonaws.com/x";
        for (status, detail, location, expected) in [
            (503, Some("SlowDown: "), None, Some(URL)),
            (500, None, None, Some(URL)),
            (400, Some("RequestTimeout: idle"), None, Some(URL)),
            (400, Some("BadDigest: "), None, None),
            (403, Some("RequestTimeTooSkewed: "), None, None),
            (404, None, None, None),
            (301, None, Some(REGIONAL), None),
            (307, None, Some(&format!("{REGIONAL}?X-Amz-Signature=0")[..]), Some(REGIONAL)),
            (307, None, Some("https://other.s3.amazonaws.com/x"), None),
            (307, None, Some("https://b.execute-api.amazonaws.com/x"), None),
            (307, None, Some("https://login.example/x"), None),
            (307, None, Some("http://b.s3.amazonaws.com/x"), None),
            (307, None, None, None),
        ] {
            let response = ErrorResponse {
                status: StatusCode::from_u16(status).unwrap(),
                detail: detail.map(str::to_owned),
                location: location.map(|it| it.parse().unwrap()),
            };
            let next = response.next_url(&URL.parse().unwrap());
            assert_eq!(next.as_ref().map(Url::as_str), expected, "{response:?}");
        }
    }
}
