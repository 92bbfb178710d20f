//! Responses to clients. The proxy either generates one itself, or streams a backend's within the route's timeouts.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, SizeHint};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{BoxFuture, Clock};

use super::record::RequestRecord;
use super::substitution::SubstitutedBody;
use crate::proxy_error::{Failure, FailureCause, ProxyError};
use crate::request_body::Upload;
use crate::upstreams::UpstreamBody;

pub(crate) type ProxyResponse = Response<ResponseBody>;

/// Enforces the timeouts of one request to a backend. Without timeouts, it allocates nothing.
#[derive(Default)]
pub(super) struct AttemptTimer(Option<Box<TimerState>>);

struct TimerState {
    clock: Arc<dyn Clock>,
    deadline: Option<Duration>,
    idle_max: Option<Duration>,
    /// When the proxy started waiting for the backend.
    waiting_since: Option<Duration>,
    upload: Option<Arc<Upload>>,
    /// May fire before the timeout is due, because it is not reset for each chunk.
    sleep: Option<BoxFuture<()>>,
}

impl AttemptTimer {
    pub fn new(
        clock: &Arc<dyn Clock>,
        deadline: Option<Duration>,
        idle_max: Option<Duration>,
        upload: Option<&Arc<Upload>>,
    ) -> Self {
        Self(deadline.or(idle_max).map(|_| {
            let (clock, upload) = (clock.clone(), upload.cloned());
            Box::new(TimerState {
                clock,
                deadline,
                idle_max,
                waiting_since: None,
                upload,
                sleep: None,
            })
        }))
    }

    /// Call this while waiting for the backend.
    pub fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(state) = &mut self.0 else { return Poll::Pending };
        loop {
            let now = state.clock.monotonic();
            let uploaded_at =
                state.upload.as_ref().map_or(Duration::ZERO, |it| it.last_chunk.get());
            let active_at = uploaded_at.max(*state.waiting_since.get_or_insert(now));
            let limits = [state.deadline, state.idle_max.map(|it| active_at + it)];
            let Some(due) = limits.into_iter().flatten().min().filter(|it| now < *it) else {
                return Poll::Ready(());
            };
            ready!(
                state
                    .sleep
                    .get_or_insert_with(|| state.clock.sleep_until(due))
                    .as_mut()
                    .poll(context)
            );
            state.sleep = None;
        }
    }

    /// Call this when the backend has sent something. Returns false if the deadline has passed.
    pub fn note_progress(&mut self) -> bool {
        let Some(state) = &mut self.0 else { return true };
        state.waiting_since = None;
        state.deadline.is_none_or(|it| state.clock.monotonic() < it)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ResponseBodyError {
    #[error("timed out waiting for the backend's response body")]
    Timeout,
    #[error("failed to read the backend's response body")]
    Read(#[source] hyper::Error),
}

enum Content {
    Fixed(Bytes),
    Backend(UpstreamBody, AttemptTimer),
    Substituted(Box<SubstitutedBody>),
}

pub(crate) struct ResponseBody {
    content: Content,
    /// The request's access log and metrics data, which is recorded when the body is dropped.
    pub(super) record: Option<Box<RequestRecord>>,
    /// The cause, if the proxy generated this response as a 5xx. Whatever replaces the response must keep it.
    pub(super) failure: Option<Box<Failure>>,
}

impl ResponseBody {
    pub(super) fn fixed(bytes: Bytes) -> Self {
        Self { content: Content::Fixed(bytes), record: None, failure: None }
    }

    /// Replaces the content, and keeps the cause of a failure.
    pub(super) fn set_fixed(&mut self, bytes: Bytes) {
        self.content = Content::Fixed(bytes);
    }

    /// See `SubstitutedBody`.
    pub(super) fn substituted(
        mut inner: Self,
        rules: Vec<(String, String)>,
        is_once: bool,
    ) -> Self {
        let failure = inner.failure.take();
        let content = Content::Substituted(Box::new(SubstitutedBody::new(inner, rules, is_once)));
        Self { content, record: None, failure }
    }

    pub(super) fn from_backend(body: UpstreamBody, timer: AttemptTimer) -> Self {
        Self { content: Content::Backend(body, timer), record: None, failure: None }
    }
}

type NextFrame = Option<Result<Frame<Bytes>, ResponseBodyError>>;

impl Content {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        match self {
            Self::Fixed(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Fixed(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Substituted(body) => body.poll_next(context),
            Self::Backend(body, timer) => match Pin::new(body).poll_frame(context) {
                Poll::Ready(Some(_)) if !timer.note_progress() => {
                    Poll::Ready(Some(Err(ResponseBodyError::Timeout)))
                }
                Poll::Ready(frame) => {
                    Poll::Ready(frame.map(|it| it.map_err(ResponseBodyError::Read)))
                }
                Poll::Pending => {
                    timer.poll_expired(context).map(|()| Some(Err(ResponseBodyError::Timeout)))
                }
            },
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = ResponseBodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let frame = self.content.poll_next(context);
        if let Some(record) = &mut self.record {
            record.set_busy(frame.is_pending());
            if let Poll::Ready(Some(Ok(frame))) = &frame {
                record.response_bytes += frame.data_ref().map_or(0, |it| it.len() as u64);
            } else if let Poll::Ready(Some(Err(error))) = &frame {
                record.failure.get_or_insert_with(|| {
                    Failure::new(FailureCause::ResponseInterrupted, ErrorChain(error))
                });
            }
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Fixed(bytes) => bytes.is_empty(),
            Content::Backend(body, _) => body.is_end_stream(),
            Content::Substituted(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Fixed(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Backend(body, _) => body.size_hint(),
            Content::Substituted(_) => SizeHint::default(),
        }
    }
}

pub(super) fn no_content_response() -> ProxyResponse {
    let mut response = Response::new(ResponseBody::fixed(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

pub(super) fn health_response() -> ProxyResponse {
    Response::new(ResponseBody::fixed(Bytes::new()))
}

pub(super) fn status_response(error: ProxyError) -> ProxyResponse {
    let code = error.status();
    let text = format!("{} {}\n", code.as_u16(), code.canonical_reason().unwrap_or_default());
    let mut response = Response::new(ResponseBody::fixed(text.into()));
    *response.status_mut() = code;
    response.body_mut().failure = error.into_failure();
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

pub(super) fn redirect_response(code: StatusCode, location: &str) -> ProxyResponse {
    let Ok(location) = HeaderValue::from_str(location) else {
        return status_response(ProxyError::BAD_REQUEST);
    };
    let mut response =
        status_response(ProxyError::with_status(code, FailureCause::InvalidTemplate));
    response.headers_mut().insert(LOCATION, location);
    response
}
