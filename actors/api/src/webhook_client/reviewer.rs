//! Sends TokenReviews and SubjectAccessReviews to a webhook. Identical concurrent reviews share one call, transient
//! failures are retried, and responses are cached.
//!
//! A call runs independently of the requests that wait for it. A client that disconnects or sets a short `timeout`
//! therefore does not affect others, and cannot make a webhook appear to have failed. Reference: k8s.io/apiserver
//! pkg/util/webhook.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, Shared, select};
use kactor_protocol::ErrorChain;
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::TtlCache;
use kactor_runtime::env::{Env, Executor};
use parking_lot::{Mutex, MutexGuard};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use super::{PostError, WebhookEndpoint, post};
use crate::egress::{Egress, EgressContext, SendError};

const CACHE_ENTRIES_MAX: usize = 8192;
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Maximum concurrent calls to the webhook. Each uses a connection.
pub(crate) const CONCURRENT_CALLS_MAX: usize = 64;
/// Maximum reviews in flight or queued.
pub(crate) const PENDING_MAX: usize = 4096;
const PENDING_BYTES_MAX: usize = 32 << 20;
const ATTEMPTS_MAX: u32 = 5;
/// The backoff before the second attempt. It grows by a factor of 1.5.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
/// How long a request waits for a webhook whose last call failed. The wait is short because waiting requests hold API
/// Priority and Fairness seats, and because kactor's own controllers have shorter deadlines than a webhook's timeout.
const FAILING_WAIT_MAX: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A version of `authentication.k8s.io` or `authorization.k8s.io`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReviewVersion {
    V1,
    V1beta1,
}

impl ReviewVersion {
    pub const NAMES: [&str; 2] = ["v1", "v1beta1"];

    pub fn parse(name: &str) -> Option<Self> {
        [Self::V1, Self::V1beta1].into_iter().find(|it| it.as_str() == name)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V1beta1 => "v1beta1",
        }
    }
}

/// The `status` of a review.
pub(crate) trait ReviewStatus: DeserializeOwned + Send + Sync + 'static {
    const KIND: &'static str;

    /// Returns how long to cache this status.
    fn ttl(&self, config: &ReviewClientConfig) -> Duration;
}

/// The administrator's settings for a webhook.
#[derive(Debug)]
pub(crate) struct ReviewClientConfig {
    pub endpoint: Arc<WebhookEndpoint>,
    /// The total timeout for all attempts.
    pub timeout: Duration,
    pub allowed_ttl: Duration,
    pub denied_ttl: Duration,
}

/// A review that produced no status.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ReviewError {
    /// The webhook failed.
    #[error(transparent)]
    Failed(Arc<WebhookFailure>),
    /// The caller gave up, and the webhook may be healthy. Clients can cause this, so the request is always denied,
    /// whatever the failure policy.
    #[error("{0}")]
    Canceled(&'static str),
}

/// A failed review. All requests that waited for the call share it.
#[derive(Debug, thiserror::Error)]
#[error("Post {url:?}: {source}")]
pub(crate) struct WebhookFailure {
    url: String,
    source: ReviewFailureCause,
}

#[derive(Debug, thiserror::Error)]
enum ReviewFailureCause {
    #[error(transparent)]
    Post(#[from] PostError),
    #[error("the response is not a valid {kind}: {source}")]
    Decode { kind: &'static str, source: serde_json::Error },
    #[error("the response is not a valid {kind}: its kind is {found}")]
    WrongKind { kind: &'static str, found: String },
    #[error("the response is not a valid {kind}: it has no status")]
    NoStatus { kind: &'static str },
}

type ReviewResult<T> = Result<Arc<T>, Arc<WebhookFailure>>;
type PendingReview<T> = Shared<oneshot::Receiver<ReviewResult<T>>>;

/// The cache key: a digest of a TokenReview or SubjectAccessReview request, so that tokens themselves are not stored.
type ReviewDigest = [u8; 32];

/// A serialized review and its digest.
pub(crate) struct ReviewRequest {
    key: ReviewDigest,
    body: Bytes,
}

impl ReviewRequest {
    pub fn new(object: &kactor_json::Value) -> Self {
        let body = Bytes::from(object.to_string());
        let mut key = ReviewDigest::default();
        key.copy_from_slice(digest(&SHA256, &body).as_ref());
        Self { key, body }
    }
}

pub(crate) struct ReviewClient<T>(Arc<ReviewClientInner<T>>);

struct ReviewClientInner<T> {
    config: ReviewClientConfig,
    permits: Semaphore,
    state: Mutex<ReviewClientState<T>>,
}

struct ReviewClientState<T> {
    cache: TtlCache<ReviewDigest, Arc<T>>,
    in_flight: BTreeMap<ReviewDigest, PendingReview<T>>,
    in_flight_bytes: usize,
    succeeded_at: Option<Duration>,
    /// The last failure, unless a call has succeeded since the failed one started.
    last_failure: Option<Arc<WebhookFailure>>,
    logged_at: Option<Duration>,
}

impl<T: ReviewStatus> ReviewClient<T> {
    pub fn new(config: ReviewClientConfig) -> Self {
        let state = ReviewClientState {
            cache: TtlCache::with_bytes_max(CACHE_ENTRIES_MAX, CACHE_BYTES_MAX),
            in_flight: BTreeMap::new(),
            in_flight_bytes: 0,
            succeeded_at: None,
            last_failure: None,
            logged_at: None,
        };
        Self(Arc::new(ReviewClientInner {
            config,
            permits: Semaphore::new(CONCURRENT_CALLS_MAX),
            state: Mutex::new(state),
        }))
    }

    /// Returns the cached status, if any.
    pub fn cached(&self, review: &ReviewRequest, now: Duration) -> Option<Arc<T>> {
        self.0.state().cache.get(&review.key, now).cloned()
    }

    pub async fn send(
        &self,
        client: &EgressContext,
        review: ReviewRequest,
        deadline: Deadline,
    ) -> Result<Arc<T>, ReviewError> {
        let (env, now) = (&client.env, client.env.monotonic());
        let (pending, failure) = {
            let mut state = self.0.state();
            if let Some(status) = state.cache.get(&review.key, now) {
                return Ok(status.clone());
            }
            (self.start_call(client, &mut state, review)?, state.last_failure.clone())
        };
        let shortened = Deadline::after(now, FAILING_WAIT_MAX);
        let (wait_deadline, error) = match failure {
            Some(cause) if shortened < deadline => (shortened, ReviewError::Failed(cause)),
            _ => (
                deadline,
                ReviewError::Canceled("the request timed out before the webhook responded"),
            ),
        };
        match select(pending, env.clock.sleep_until(wait_deadline.at())).await {
            Either::Left((Ok(outcome), _)) => outcome.map_err(ReviewError::Failed),
            Either::Left((Err(_), _)) => Err(ReviewError::Canceled("this host is shutting down")),
            Either::Right(_) => Err(error),
        }
    }

    /// Starts the call, or joins an identical one that is in flight.
    fn start_call(
        &self,
        client: &EgressContext,
        state: &mut ReviewClientState<T>,
        review: ReviewRequest,
    ) -> Result<PendingReview<T>, ReviewError> {
        if let Some(pending) = state.in_flight.get(&review.key) {
            return Ok(pending.clone());
        }
        if state.in_flight.len() >= PENDING_MAX
            || state.in_flight_bytes + review.body.len() > PENDING_BYTES_MAX
        {
            let busy = ReviewError::Canceled("too many reviews are pending; try again");
            return Err(state.last_failure.clone().map_or(busy, ReviewError::Failed));
        }
        let (sender, pending) = oneshot::channel();
        let pending = pending.shared();
        state.in_flight.insert(review.key, pending.clone());
        state.in_flight_bytes += review.body.len();
        let (inner, EgressContext { env, egress }) = (self.0.clone(), client.clone());
        let started_at = env.monotonic();
        client.env.spawn(Executor::Http(0), async move {
            let wait_deadline = Deadline::after(started_at, inner.config.timeout);
            let result = inner.call((&env, &*egress), &review.body, wait_deadline).await;
            let _ = sender.send(inner.finish_call(&review, result, started_at, env.monotonic()));
        });
        Ok(pending)
    }
}

impl<T: ReviewStatus> ReviewClientInner<T> {
    fn state(&self) -> MutexGuard<'_, ReviewClientState<T>> {
        self.state.lock()
    }

    /// Calls the webhook with retries. Returns the status and the size of the response.
    async fn call(
        &self,
        (env, egress): (&Env, &dyn Egress),
        body: &Bytes,
        wait_deadline: Deadline,
    ) -> Result<(T, usize), ReviewFailureCause> {
        let ReviewClientConfig { endpoint, timeout, .. } = &self.config;
        let timed_out = || ReviewFailureCause::Post(PostError::Timeout(*timeout));
        let permit = pin!(self.permits.acquire());
        let Either::Left((_permit, _)) =
            select(permit, env.clock.sleep_until(wait_deadline.at())).await
        else {
            return Err(timed_out());
        };
        let (mut backoff, mut attempt) = (INITIAL_BACKOFF, 1);
        loop {
            let remaining = wait_deadline.remaining(env.monotonic());
            if remaining.is_zero() {
                return Err(timed_out());
            }
            let _stage = env.work.track_call(RequestStage::AccessWebhook, &endpoint.url);
            let error = match post((env, egress), endpoint, body.clone(), remaining).await {
                Ok(body) => return parse_status(&body).map(|it| (it, body.len())),
                Err(PostError::Timeout(_)) => return Err(timed_out()),
                Err(error) => error,
            };
            let has_time = backoff < wait_deadline.remaining(env.monotonic());
            if !is_retryable(&error) || attempt == ATTEMPTS_MAX || !has_time {
                return Err(error.into());
            }
            env.sleep(backoff).await;
            (backoff, attempt) = (backoff * 3 / 2, attempt + 1);
        }
    }

    fn finish_call(
        &self,
        review: &ReviewRequest,
        result: Result<(T, usize), ReviewFailureCause>,
        started_at: Duration,
        now: Duration,
    ) -> ReviewResult<T> {
        let (url, kind) = (&self.config.endpoint.url, T::KIND);
        let mut state = self.state();
        state.in_flight.remove(&review.key);
        state.in_flight_bytes -= review.body.len();
        match result {
            Ok((status, len_bytes)) => {
                let (ttl, status) = (status.ttl(&self.config), Arc::new(status));
                state.cache.insert_sized(review.key, status.clone(), len_bytes, now, ttl);
                state.succeeded_at = Some(now);
                if state.last_failure.take().is_some() {
                    tracing::info!(url, kind, "webhook has recovered");
                }
                Ok(status)
            }
            Err(cause) => {
                if state.logged_at.is_none_or(|it| now >= it + LOG_INTERVAL) {
                    state.logged_at = Some(now);
                    tracing::error!(url, kind, error = %ErrorChain(&cause), "webhook review failed");
                }
                let cause = Arc::new(WebhookFailure { url: url.clone(), source: cause });
                if state.succeeded_at.is_none_or(|it| it < started_at) {
                    state.last_failure = Some(cause.clone());
                }
                Err(cause)
            }
        }
    }
}

/// Whether to retry the call. An unreachable server is not retried, so that the failure is reported immediately.
fn is_retryable(error: &PostError) -> bool {
    match error {
        PostError::Send(SendError::Interrupted(_)) => true,
        PostError::Status { code, .. } => *code == 429 || *code >= 500,
        PostError::Send(SendError::Unreachable(_)) | PostError::Timeout(_) => false,
    }
}

fn parse_status<T: ReviewStatus>(body: &[u8]) -> Result<T, ReviewFailureCause> {
    #[derive(Deserialize)]
    struct Review<T> {
        kind: Option<String>,
        status: Option<T>,
    }
    let kind = T::KIND;
    let review: Review<T> = serde_json::from_slice(body)
        .map_err(|source| ReviewFailureCause::Decode { kind, source })?;
    match review.kind.filter(|it| !it.is_empty() && it != kind) {
        Some(found) => Err(ReviewFailureCause::WrongKind { kind, found }),
        None => review.status.ok_or(ReviewFailureCause::NoStatus { kind }),
    }
}
