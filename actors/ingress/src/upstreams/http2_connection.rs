//! HTTP/2 connections to backends. Like nginx, the proxy uses a connection for one request at a time.
//!
//! Requests on a shared connection would share the backend's limit on streams, and both flow control windows. One
//! client's long streams or unread responses would then stall the requests of all others.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{Request, Response};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use kactor_runtime::http::HyperExecutor;

use super::{IDLE_MAX, PoolKey, UpstreamBody, UpstreamEndpoint, UpstreamError, Upstreams, connect};
use crate::request_body::{RequestBody, Upload};

const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// gRPC servers close a connection that pings more often.
const PING_INTERVAL: Duration = Duration::from_secs(300);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// How much of a response the proxy holds for a client that does not read.
const WINDOW_BYTES: u32 = 128 * 1024;

pub(super) type Http2Sender = http2::SendRequest<RequestBody>;

/// Returns the connection to the pool when the response is dropped.
pub(super) struct Http2Lease {
    pool: Arc<Upstreams>,
    key: PoolKey,
    sender: Http2Sender,
    upload: Option<Arc<Upload>>,
}

impl Drop for Http2Lease {
    fn drop(&mut self) {
        // An unfinished request body may keep its stream open after the response has ended.
        let is_sent = self.upload.as_ref().is_none_or(|it| it.is_complete.load(Ordering::Relaxed));
        if !is_sent || self.sender.is_closed() {
            return;
        }
        let expires_at = self.pool.env.monotonic() + IDLE_TIMEOUT;
        let mut state = self.pool.state.lock();
        let idle = state.http2.entry(self.key).or_default();
        if idle.len() < IDLE_MAX {
            idle.push((expires_at, self.sender.clone()));
        }
        self.pool.ensure_sweeper(&mut state);
    }
}

impl Upstreams {
    pub(super) async fn send_http2(
        self: &Arc<Self>,
        (key, tenant): (PoolKey, &str),
        endpoint: UpstreamEndpoint<'_>,
        may_reuse: bool,
        mut request: Request<RequestBody>,
    ) -> Result<Response<UpstreamBody>, UpstreamError> {
        let upload = request.body().upload();
        loop {
            let pooled = may_reuse.then(|| self.check_out_http2(key)).flatten();
            let was_reused = pooled.is_some();
            let mut sender = match pooled {
                Some(sender) => sender,
                None => match self.connect_http2(tenant, endpoint).await {
                    Ok(sender) => sender,
                    Err(error) => return Err(UpstreamError::Unsent(Box::new(request), error)),
                },
            };
            let response = sender.try_send_request(request).await;
            match response.map_err(|it| UpstreamError::new(it, was_reused)) {
                Ok(response) => {
                    let _http2 =
                        Some(Box::new(Http2Lease { pool: self.clone(), key, sender, upload }));
                    return Ok(response.map(|incoming| UpstreamBody {
                        incoming,
                        lease: None,
                        _http2,
                    }));
                }
                Err(UpstreamError::Unsent(unsent, _)) if was_reused => request = *unsent,
                Err(error) => return Err(error),
            }
        }
    }

    fn check_out_http2(&self, key: PoolKey) -> Option<Http2Sender> {
        let mut state = self.state.lock();
        let idle = state.http2.get_mut(&key)?;
        std::iter::from_fn(|| idle.pop()).map(|it| it.1).find(|it| !it.is_closed())
    }

    async fn connect_http2(
        &self,
        tenant: &str,
        endpoint: UpstreamEndpoint<'_>,
    ) -> io::Result<Http2Sender> {
        let slot = self.take_slot(tenant)?;
        let stream = connect(&self.env, &self.batcher, endpoint).await?;
        let mut builder = http2::Builder::new(HyperExecutor::new(&self.env, self.executor));
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(WINDOW_BYTES)
            .max_send_buf_size(WINDOW_BYTES as usize)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT);
        let (sender, connection) =
            builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        self.env.spawn(self.executor, async move {
            drop(connection.await); // An error reaches the request on the connection.
            drop(slot);
        });
        Ok(sender)
    }
}
