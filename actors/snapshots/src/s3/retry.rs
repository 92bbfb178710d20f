//! Decides whether a failed S3 request is repeated, when, and at which URL.
//!
//! Amazon documents 500 and 503 as temporary, and other services use 503 in normal operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_runtime::env::Env;
use kactor_runtime::retry::{Retries, RetryPolicy, is_temporary_status};
use reqwest::{StatusCode, Url};

const RETRY: RetryPolicy =
    RetryPolicy { first_delay: Duration::from_millis(200), delay_max: Duration::from_secs(10) };
/// Until a request has succeeded, no work is at stake, and the likely cause is a wrong setting.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(8);
pub(super) const OUTAGE_PATIENCE: Duration = Duration::from_secs(16 * 60);

/// What a client does if its first request meets an outage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FirstContact {
    #[default]
    FailFast,
    Wait,
}

/// The context of a temporary error that has lasted too long, with the number of attempts.
#[derive(Debug)]
struct RetriesExhausted(u32);

impl std::fmt::Display for RetriesExhausted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "gave up after attempt {}", self.0)
    }
}

/// Tells an outage (`TimedOut`) and a refusal (`PermissionDenied`) from the client's other errors.
pub fn error_kind(error: &anyhow::Error) -> std::io::ErrorKind {
    if error.is::<RetriesExhausted>() {
        std::io::ErrorKind::TimedOut
    } else if matches!(status_of(error).map(|it| it.as_u16()), Some(401 | 403 | 405)) {
        std::io::ErrorKind::PermissionDenied
    } else {
        std::io::ErrorKind::Other
    }
}

/// A response that is not a success.
#[derive(Debug)]
pub(super) struct ErrorResponse {
    pub status: StatusCode,
    /// S3's error code and message.
    pub detail: Option<String>,
    pub location: Option<Url>,
    pub retry_after: Option<Duration>,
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
            status if is_temporary_status(status) => Some(url.clone()),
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
    retries: Retries,
    timeout: Duration,
    /// Whether a request of the client has succeeded since it last gave up.
    has_contact: Arc<AtomicBool>,
}

impl Attempts {
    pub fn new(env: &Env, url: Url, timeout: Duration, has_contact: Arc<AtomicBool>) -> Self {
        Self { env: env.clone(), url, retries: Retries::new(RETRY), timeout, has_contact }
    }

    fn next_delay(&mut self, now: Duration, retry_after: Option<Duration>) -> Option<Duration> {
        let is_patient = retry_after.is_some() || self.has_contact.load(Ordering::Relaxed);
        let timeout =
            if is_patient { self.timeout } else { self.timeout.min(FIRST_CONTACT_TIMEOUT) };
        let delay = self.retries.next_delay(now, retry_after, timeout);
        // The requests that clean up after the failure must not each wait as long again.
        self.has_contact.fetch_and(delay.is_some(), Ordering::Relaxed);
        delay
    }

    /// Waits until the request may be sent again, or returns its error.
    pub async fn prepare_next(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let response = error.downcast_ref::<ErrorResponse>();
        let next_url = match response {
            Some(response) => response.next_url(&self.url),
            None => is_connection_error(&error).then(|| self.url.clone()),
        };
        let Some(next_url) = next_url else { return Err(error) };
        self.url = next_url;
        let Some(delay) =
            self.next_delay(self.env.monotonic(), response.and_then(|it| it.retry_after))
        else {
            return Err(error.context(RetriesExhausted(self.retries.n_failures())));
        };
        tracing::info!(error = format!("{error:#}"), "S3 request failed; will retry");
        self.env.sleep(delay).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outlasts_an_outage_once_the_bucket_has_answered_or_asks_to_wait() {
        let (runtime, seconds) = (kactor_runtime::env::HostRuntime::start(), Duration::from_secs);
        for (has_contact, retry_after, patience, expected) in [
            (false, None, OUTAGE_PATIENCE, 6),
            (true, None, OUTAGE_PATIENCE, 952),
            (true, None, seconds(300), 292),
            (false, Some(seconds(60)), seconds(300), 300),
        ] {
            let (url, has_contact) =
                ("http://s3.test".parse().unwrap(), Arc::new(has_contact.into()));
            let mut attempts = Attempts::new(runtime.env(), url, patience, has_contact);
            let mut now = Duration::ZERO;
            while let Some(delay) = attempts.next_delay(now, retry_after) {
                now += delay;
            }
            assert_eq!(now.as_secs(), expected);
            assert!(!attempts.has_contact.load(Ordering::Relaxed));
        }
    }

    #[test]
    fn repeats_temporary_errors_and_follows_redirects_within_the_service() {
        const URL: &str = "https://b.s3.amazonaws.com/x";
        const REGIONAL: &str = "https://b.s3.eu-west-1.amazonaws.com/x";
        for (status, detail, location, expected) in [
            (503, Some("SlowDown: "), None, Some(URL)),
            (500, None, None, Some(URL)),
            (520, None, None, Some(URL)),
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
                retry_after: None,
            };
            let next = response.next_url(&URL.parse().unwrap());
            assert_eq!(next.as_ref().map(Url::as_str), expected, "{response:?}");
        }
    }
}
