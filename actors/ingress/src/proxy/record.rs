//! Tracks one request until its response ends, and then updates the route's metrics and writes the access log.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::header::USER_AGENT;
use http::uri::Authority;
use http::{HeaderName, HeaderValue, Method, Uri};

use super::rate_limit::ConcurrencyPermit;
use super::request::{ProxyRequest, target_of};
use crate::client::ClientConnection;
use crate::proxy_error::Failure;
use crate::route_metrics::RouteMetrics;

pub(super) static REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// nginx's code for a client that went away before the response.
const CLIENT_CLOSED: u16 = 499;
/// Keeps a few huge requests from rotating the lines of all others out of the log.
const LOGGED_BYTES_MAX: usize = 2048;

pub(super) struct AccessLogEntry {
    client: IpAddr,
    method: Method,
    host: Authority,
    uri: Uri,
    user_agent: Option<HeaderValue>,
    request_id: Option<HeaderValue>,
}

impl AccessLogEntry {
    pub fn new(request: &ProxyRequest) -> Box<Self> {
        Box::new(Self {
            client: request.origin.address,
            method: request.method.clone(),
            host: request.authority.clone(),
            uri: request.uri.clone(),
            user_agent: request.headers.get(USER_AGENT).cloned(),
            request_id: request.headers.get(&REQUEST_ID).cloned(),
        })
    }
}

pub(super) struct RequestRecord {
    client: Arc<ClientConnection>,
    pub started_at: Duration,
    is_busy: bool,
    /// Whether the request counts as one of its client's HTTP/2 streams.
    is_stream: bool,
    pub metrics: Arc<RouteMetrics>,
    pub log: Option<Box<AccessLogEntry>>,
    pub permit: Option<ConcurrencyPermit>,
    pub endpoint: Option<SocketAddr>,
    pub status: u16,
    pub failure: Option<Box<Failure>>,
    pub response_bytes: u64,
}

impl RequestRecord {
    pub fn start(client: Arc<ClientConnection>, metrics: Arc<RouteMetrics>) -> Self {
        client.activity.n_busy.fetch_add(1, Ordering::Relaxed);
        Self {
            started_at: client.clock.monotonic(),
            client,
            is_busy: true,
            is_stream: false,
            metrics,
            log: None,
            permit: None,
            endpoint: None,
            status: CLIENT_CLOSED,
            failure: None,
            response_bytes: 0,
        }
    }

    /// Counts an HTTP/2 request. Returns false if its client has too many.
    pub fn admit_stream(&mut self) -> bool {
        self.is_stream = true;
        self.client.slot.add_stream()
    }

    /// A request is busy while it waits for its backend. Passing `false` means that it now waits for the client, and
    /// updates the connection's last activity time.
    pub fn set_busy(&mut self, is_busy: bool) {
        let activity = &self.client.activity;
        let was_busy = std::mem::replace(&mut self.is_busy, is_busy);
        if is_busy && !was_busy {
            activity.n_busy.fetch_add(1, Ordering::Relaxed);
        } else if was_busy && !is_busy {
            activity.n_busy.fetch_sub(1, Ordering::Relaxed);
        }
        if !is_busy {
            activity.last.set(self.client.clock.monotonic());
        }
    }
}

fn shorten(value: &[u8]) -> String {
    String::from_utf8_lossy(&value[..value.len().min(LOGGED_BYTES_MAX)]).into_owned()
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        self.set_busy(false);
        let duration = self.client.activity.last.get().saturating_sub(self.started_at);
        self.metrics.observe(self.status, duration, self.response_bytes);
        if self.is_stream {
            self.client.slot.remove_stream();
        }
        if let Some(failure) = &self.failure {
            self.client.failures.record(
                &self.metrics,
                self.status,
                failure,
                self.client.activity.last.get(),
            );
        }
        let Some(entry) = &self.log else { return };
        let absent = HeaderValue::from_static("");
        // `?` quotes and escapes the client-controlled values.
        tracing::info!(
            target: "kactor_ingress::access",
            client = %entry.client,
            method = %shorten(entry.method.as_str().as_bytes()),
            host = %shorten(entry.host.as_str().as_bytes()),
            path = ?shorten(target_of(&entry.uri).as_str().as_bytes()),
            status = self.status,
            bytes = self.response_bytes,
            milliseconds = duration.as_millis() as u64,
            route = ?self.metrics.labels.route,
            endpoint = self.endpoint.map(tracing::field::display),
            request_id = ?shorten(entry.request_id.as_ref().unwrap_or(&absent).as_bytes()),
            user_agent = ?shorten(entry.user_agent.as_ref().unwrap_or(&absent).as_bytes()),
            "request"
        );
    }
}
