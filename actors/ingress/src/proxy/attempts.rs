//! Sends a request to a backend, and retries it where that is safe (RFC 9112, 9.3.1).
//!
//! A request that was not sent goes to the next endpoint. One that may have been received is only retried if its
//! method is idempotent and its body is buffered. If it was lost on a pooled connection, the backend probably closed
//! that connection as it was being reused, so the request is retried on a new connection to the same endpoint.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, Version};
use hyper::body::Body;
use kactor_protocol::ErrorChain;

use super::balancer::Destination;
use super::headers::has_other_coding;
use super::request::is_safe_path;
use super::response::AttemptTimer;
use crate::proxy_error::{FailureCause, ProxyError};
use crate::request_body::{RequestBody, Upload};
use crate::route_table::{BackendProtocol, PathRewrite, Route, Timeouts};
use crate::upstreams::{
    ConnectionChoice, UpstreamBody, UpstreamEndpoint, UpstreamError, Upstreams,
};

/// The head of a request for a backend, in either HTTP version.
#[derive(Clone)]
pub(super) struct OutboundHead {
    pub method: Method,
    pub target: PathAndQuery,
    /// Sent in place of `target` over HTTP/1.
    pub raw_target: Option<Bytes>,
    pub host: HeaderValue,
    pub headers: HeaderMap,
    pub upgrade: Option<HeaderValue>,
}

impl OutboundHead {
    pub fn apply_filters(&mut self, route: &Route) -> Result<(), ProxyError> {
        route.request_headers.apply(&mut self.headers);
        if let Some(rewrite) = &route.rewritten_path {
            self.expand_forwarded_prefix(route, rewrite);
            let mut target =
                route.rewrite_path(self.target.path(), rewrite).ok_or(ProxyError::URI_TOO_LONG)?;
            // As in nginx, a final question mark drops the client's query.
            if matches!(rewrite, PathRewrite::Captures(it) if it.ends_with('?')) {
                target.pop();
            } else if let Some(query) = self.target.query() {
                target = format!("{target}{}{query}", if target.contains('?') { '&' } else { '?' });
            }
            // A capture group can produce a dot segment: `/files(.*)` captures `../secret` from `/files../secret`.
            let target = PathAndQuery::try_from(target).ok().filter(|it| is_safe_path(it.path()));
            (self.target, self.raw_target) = (target.ok_or(ProxyError::BAD_REQUEST)?, None);
        }
        if let Some(host) = &route.rewritten_host {
            self.host = host.clone();
        }
        Ok(())
    }

    /// The annotation `x-forwarded-prefix` may use the capture groups of a rewrite.
    fn expand_forwarded_prefix(&mut self, route: &Route, rewrite: &PathRewrite) {
        let mut set = route.request_headers.set.iter();
        if matches!(rewrite, PathRewrite::Captures(_))
            && let Some((name, value)) = set.rfind(|it| it.0 == "x-forwarded-prefix")
            && let Some(template) = value.to_str().ok().filter(|it| it.contains('$'))
            && let Some(value) = route.insert_captures(self.target.path(), template)
            && let Ok(value) = HeaderValue::try_from(value)
        {
            self.headers.insert(name, value);
        }
    }

    fn into_request(
        self,
        protocol: BackendProtocol,
        is_tls: bool,
        body: RequestBody,
    ) -> Option<Box<Request<RequestBody>>> {
        let (mut headers, is_empty) = (self.headers, body.is_end_stream());
        let mut request = Box::new(Request::new(body));
        match protocol {
            BackendProtocol::Http1 => {
                headers.insert(HOST, self.host);
                // Without this header, hyper assumes that a GET has no body.
                if !is_empty && !headers.contains_key(CONTENT_LENGTH) {
                    headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
                }
                if let Some(protocol) = self.upgrade {
                    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
                    headers.insert(UPGRADE, protocol);
                }
                *request.uri_mut() = self.target.into();
            }
            BackendProtocol::Http2 => {
                headers.remove(HOST);
                let uri = Uri::builder().scheme(if is_tls { Scheme::HTTPS } else { Scheme::HTTP });
                *request.uri_mut() =
                    uri.authority(self.host.as_bytes()).path_and_query(self.target).build().ok()?;
                *request.version_mut() = Version::HTTP_2;
            }
        }
        (*request.method_mut(), *request.headers_mut()) = (self.method, headers);
        Some(request)
    }
}

fn copy_for_retry(request: &Request<RequestBody>) -> Option<Box<Request<RequestBody>>> {
    let mut copy = Box::new(Request::new(
        request.body().try_clone().filter(|_| request.method().is_idempotent())?,
    ));
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    Some(copy)
}

fn connect_failure(address: SocketAddr, error: &io::Error) -> ProxyError {
    // rustls reports its errors as invalid data, and a backend that hangs up in the handshake as an early end.
    let cause = match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => FailureCause::BackendTls,
        io::ErrorKind::QuotaExceeded => FailureCause::Overloaded,
        _ => FailureCause::ConnectFailed,
    };
    let mut detail = ErrorChain(error).to_string();
    if cause == FailureCause::BackendTls && !detail.contains("certificate") {
        detail += "; the backend needs TLS 1.3, or TLS 1.2 with ECDHE and an AES-GCM or ChaCha20-Poly1305 cipher suite";
    }
    ProxyError::failed(cause, detail).at(address)
}

fn response_failure(address: SocketAddr, error: &hyper::Error) -> ProxyError {
    let cause = match error.is_parse() {
        true => FailureCause::InvalidResponse,
        false => FailureCause::BackendClosed,
    };
    ProxyError::failed(cause, ErrorChain(error)).at(address)
}

pub(super) struct Attempts<'a> {
    pub upstreams: &'a Arc<Upstreams>,
    /// The route's object. Its namespace is charged for the connection.
    pub source: &'a str,
    pub destination: Destination<'a>,
    pub timeouts: Timeouts,
    /// When the request's own timeout began.
    pub started_at: Duration,
    pub upload: Option<&'a Arc<Upload>>,
}

pub(super) struct BackendResponse {
    pub response: Response<UpstreamBody>,
    /// The index of the endpoint that answered.
    pub endpoint: usize,
    /// The timer keeps running while the response body is read.
    pub timer: AttemptTimer,
}

impl<'a> Attempts<'a> {
    /// For a request that the proxy itself originates, which must be answered within `limit`.
    pub fn with_timeout(
        upstreams: &'a Arc<Upstreams>,
        source: &'a str,
        destination: Destination<'a>,
        limit: Duration,
    ) -> Self {
        let timeouts = Timeouts { request: Some(limit), ..Timeouts::default() };
        Self {
            upstreams,
            source,
            destination,
            timeouts,
            started_at: upstreams.env.monotonic(),
            upload: None,
        }
    }

    pub async fn send(
        &self,
        mut head: Box<OutboundHead>,
        body: RequestBody,
    ) -> Result<BackendResponse, ProxyError> {
        let Destination { backend, state, pinned } = self.destination;
        let Some(rotation) = state.rotation.over(&backend.endpoints) else {
            return Err(ProxyError::with_status(backend.empty_status, FailureCause::NoEndpoints));
        };
        backend.request_headers.apply(&mut head.headers);
        // HTTP/2 has no upgrade mechanism.
        let protocol =
            if head.upgrade.is_some() { BackendProtocol::Http1 } else { backend.protocol };
        let raw_target = head.raw_target.take().filter(|_| protocol == BackendProtocol::Http1);
        let mut choice =
            raw_target.as_deref().map_or(ConnectionChoice::Pooled, ConnectionChoice::RawTarget);
        let mut request = head
            .into_request(protocol, state.tls.is_some(), body)
            .ok_or(ProxyError::BAD_REQUEST)?;
        let (mut index, mut n_failed) =
            (rotation.first(pinned, || self.upstreams.env.monotonic()), 0);
        loop {
            let (address, tls) = (backend.endpoints[index], state.tls.as_deref());
            let endpoint =
                UpstreamEndpoint { address, protocol, tls, connect_timeout: self.timeouts.connect };
            let (copy, mut timer) = (copy_for_retry(&request), self.start_timer());
            let mut sent = pin!(self.upstreams.send(self.source, endpoint, choice, request));
            let result = poll_fn(|context| match sent.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(Ok(result)),
                Poll::Pending => timer.poll_expired(context).map(|()| {
                    Err(ProxyError::failed(FailureCause::BackendTimeout, "").at(address))
                }),
            });
            let failure = match result.await? {
                Ok(response) if has_other_coding(response.headers()) => {
                    let detail = "it has a Transfer-Encoding other than chunked";
                    return Err(
                        ProxyError::failed(FailureCause::InvalidResponse, detail).at(address)
                    );
                }
                Ok(response) => {
                    timer.note_progress();
                    return Ok(BackendResponse { response, endpoint: index, timer });
                }
                Err(UpstreamError::Unsent(unsent, error)) => {
                    tracing::debug!(%address, error = %ErrorChain(&error), "failed to connect to backend");
                    request = unsent;
                    if error.kind() != io::ErrorKind::QuotaExceeded {
                        rotation.record_failure(address, self.upstreams.env.monotonic());
                    }
                    connect_failure(address, &error)
                }
                Err(UpstreamError::Lost { error, was_reused }) => {
                    tracing::debug!(%address, error = %ErrorChain(&error), "backend did not respond");
                    let client_failure = self.upload.and_then(|it| it.failure.get().cloned());
                    let copy = copy.filter(|_| !error.is_parse());
                    let failure = response_failure(address, &error);
                    let Some(copy) = copy else { return Err(client_failure.unwrap_or(failure)) };
                    request = copy;
                    if was_reused {
                        choice = ConnectionChoice::New;
                        continue;
                    }
                    failure
                }
            };
            n_failed += 1;
            if n_failed >= rotation.attempts_max() {
                return Err(failure);
            }
            index = rotation.after(index);
        }
    }

    fn start_timer(&self) -> AttemptTimer {
        let clock = &self.upstreams.env.clock;
        let deadlines = [
            self.timeouts.request.map(|it| self.started_at + it),
            self.timeouts.backend_request.map(|it| clock.monotonic() + it),
        ];
        AttemptTimer::new(
            clock,
            deadlines.into_iter().flatten().min(),
            self.timeouts.idle,
            self.upload,
        )
    }
}
