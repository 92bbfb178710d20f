//! The pool of connections to backends. Each executor has its own, so nothing crosses threads.
//!
//! An HTTP/1 connection has no background task. It is polled by its current request, first for the response head and
//! then for the body, which saves two task switches per request.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::TrySendError;
use hyper::upgrade::{OnUpgrade, Upgraded};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskSpec};
use parking_lot::Mutex;

pub(crate) use self::connect::{Stream, UpstreamEndpoint, connect};
use self::http1_connection::Http1Connection;
use self::http1_stream::Http1Stream;
use self::http2_connection::{Http2Lease, Http2Sender};
use crate::fairness::{Slot, SlotPool, tenant_of};
use crate::request_body::RequestBody;
use crate::route_table::BackendProtocol;
use crate::write_batcher::WriteBatcher;

mod connect;
mod http1_connection;
mod http1_stream;
mod http2_connection;

/// Shorter than the idle timeout of common servers (Node.js: 5 s), because a request that races with the server's close
/// fails unless it is safe to retry.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum idle connections per endpoint and executor.
const IDLE_MAX: usize = 256;

/// The address, and the ID of the TLS configuration or 0.
type PoolKey = (SocketAddr, u64);

pub(crate) enum UpstreamError {
    /// No part of the request was sent.
    Unsent(Box<Request<RequestBody>>, io::Error),
    /// Some or all of the request was sent.
    Lost { error: hyper::Error, was_reused: bool },
}

impl UpstreamError {
    fn new(mut error: TrySendError<Request<RequestBody>>, was_reused: bool) -> Self {
        match error.take_message() {
            Some(unsent) => Self::Unsent(Box::new(unsent), io::Error::other(error.into_error())),
            None => Self::Lost { error: error.into_error(), was_reused },
        }
    }
}

/// Which connection an attempt uses.
#[derive(Clone, Copy)]
pub(crate) enum ConnectionChoice<'a> {
    Pooled,
    New,
    /// A new connection, on which this HTTP/1 request target is sent in place of the request's.
    RawTarget(&'a [u8]),
}

struct PooledConnection {
    key: PoolKey,
    http1: Http1Connection,
}

#[derive(Default)]
struct PoolState {
    /// Each connection with its expiry time, the most recently used one last.
    idle: BTreeMap<PoolKey, Vec<(Duration, Box<PooledConnection>)>>,
    http2: BTreeMap<PoolKey, Vec<(Duration, Http2Sender)>>,
    has_sweeper: bool,
}

pub(crate) struct Upstreams {
    pub env: Env,
    pub executor: Executor,
    /// Also used by the executor's client connections.
    pub batcher: WriteBatcher,
    /// Shared by all executors. Each open connection holds a slot of the namespace for which it was opened.
    connections: SlotPool,
    state: Mutex<PoolState>,
}

impl Upstreams {
    pub fn new(env: &Env, executor: Executor, connections: &SlotPool) -> Arc<Self> {
        let batcher = WriteBatcher::start(env, executor);
        Arc::new(Self {
            env: env.clone(),
            executor,
            batcher,
            connections: connections.clone(),
            state: Mutex::default(),
        })
    }

    /// `source` is the object of the request's route.
    pub async fn send(
        self: &Arc<Self>,
        source: &str,
        endpoint: UpstreamEndpoint<'_>,
        choice: ConnectionChoice<'_>,
        mut request: Box<Request<RequestBody>>,
    ) -> Result<Response<UpstreamBody>, UpstreamError> {
        let key = (endpoint.address, endpoint.tls.map_or(0, |it| it.id));
        let may_reuse = matches!(choice, ConnectionChoice::Pooled);
        // The rarer paths are boxed to keep the future of every request small.
        if endpoint.protocol == BackendProtocol::Http2 {
            return Box::pin(self.send_http2(
                (key, tenant_of(source)),
                endpoint,
                may_reuse,
                *request,
            ))
            .await;
        }
        loop {
            let pooled = may_reuse.then(|| self.check_out(key)).flatten();
            let was_reused = pooled.is_some();
            let mut connection = match pooled {
                Some(connection) => connection,
                None => {
                    let start = request_start(&request, choice);
                    match Box::pin(self.connect_http1(key, tenant_of(source), endpoint, start))
                        .await
                    {
                        Ok(connection) => connection,
                        Err(error) => return Err(UpstreamError::Unsent(request, error)),
                    }
                }
            };
            let mut response = pin!(connection.http1.sender.try_send_request(*request));
            let response = poll_fn(|context| {
                connection.http1.poll_output(context, |it| response.as_mut().poll(it))
            });
            match response.await {
                Ok(response) => {
                    let lease = Some((connection, self.clone()));
                    return Ok(response.map(|incoming| UpstreamBody {
                        incoming,
                        lease,
                        _http2: None,
                    }));
                }
                Err(error) => match UpstreamError::new(error, was_reused) {
                    // hyper reads before it writes, so it returns the request if the backend has closed the connection.
                    UpstreamError::Unsent(unsent, _) if was_reused => request = unsent,
                    error => return Err(error),
                },
            }
        }
    }

    async fn connect_http1(
        &self,
        key: PoolKey,
        tenant: &str,
        endpoint: UpstreamEndpoint<'_>,
        start: Option<(Vec<u8>, usize)>,
    ) -> io::Result<Box<PooledConnection>> {
        let slot = self.take_slot(tenant)?;
        let mut stream =
            Http1Stream::new(connect(&self.env, &self.batcher, endpoint).await?).holding(slot);
        if let Some((start, n_replaced)) = start {
            stream.replace_start(&start, n_replaced).await?;
        }
        Ok(Box::new(PooledConnection { key, http1: Http1Connection::handshake(stream).await? }))
    }

    pub fn take_slot(&self, tenant: &str) -> io::Result<Slot> {
        let message = "the namespace has its share of the setting backend-connections";
        self.connections
            .try_take(tenant)
            .ok_or_else(|| io::Error::new(io::ErrorKind::QuotaExceeded, message))
    }

    fn check_out(&self, key: PoolKey) -> Option<Box<PooledConnection>> {
        let (expires_at, connection) = self.state.lock().idle.get_mut(&key)?.pop()?;
        // If the newest connection has expired, so have the others. The sweeper task closes them.
        (self.env.monotonic() < expires_at).then_some(connection)
    }

    fn check_in(self: &Arc<Self>, connection: Box<PooledConnection>) {
        let expires_at = self.env.monotonic() + IDLE_TIMEOUT;
        let mut state = self.state.lock();
        let idle = state.idle.entry(connection.key).or_default();
        if idle.len() < IDLE_MAX {
            idle.push((expires_at, connection));
        }
        self.ensure_sweeper(&mut state);
    }

    /// Starts the task that closes expired connections. It ends when the pool is empty.
    fn ensure_sweeper(self: &Arc<Self>, state: &mut PoolState) {
        if std::mem::replace(&mut state.has_sweeper, true) {
            return;
        }
        let pool = self.clone();
        let spec = TaskSpec::new("ingress/pool", self.executor, "closes idle connections");
        self.env.start_task_fn(spec.with_start_delay(IDLE_TIMEOUT), async move || {
            let now = pool.env.monotonic();
            let mut state = pool.state.lock();
            state.idle.values_mut().for_each(|idle| idle.retain(|it| now < it.0));
            state.idle.retain(|_, it| !it.is_empty());
            state
                .http2
                .values_mut()
                .for_each(|idle| idle.retain(|it| now < it.0 && !it.1.is_closed()));
            state.http2.retain(|_, it| !it.is_empty());
            report::show("http1Backends", state.idle.len());
            report::show("http2Backends", state.http2.len());
            if state.idle.is_empty() && state.http2.is_empty() {
                state.has_sweeper = false;
                return Ok(Next::Stop);
            }
            Ok(Next::After(IDLE_TIMEOUT))
        });
    }
}

/// Returns the `METHOD TARGET` text that `RawTarget` sends at the start of the request line, and how many bytes of
/// the line written by hyper it replaces.
fn request_start(
    request: &Request<RequestBody>,
    choice: ConnectionChoice<'_>,
) -> Option<(Vec<u8>, usize)> {
    let ConnectionChoice::RawTarget(target) = choice else { return None };
    let method = request.method().as_str();
    let n_replaced = method.len() + 1 + request.uri().path_and_query()?.as_str().len();
    Some(([method.as_bytes(), b" ", target].concat(), n_replaced))
}

/// The body of a backend's response. When it is dropped, a connection that has finished returns to the pool.
pub(crate) struct UpstreamBody {
    incoming: Incoming,
    lease: Option<(Box<PooledConnection>, Arc<Upstreams>)>,
    _http2: Option<Box<Http2Lease>>,
}

impl UpstreamBody {
    /// Takes over the connection after a 101 response.
    pub async fn upgrade(&mut self, mut upgrade: OnUpgrade) -> hyper::Result<Upgraded> {
        poll_fn(|context| match &mut self.lease {
            Some((connection, _)) => {
                connection.http1.poll_output(context, |it| Pin::new(&mut upgrade).poll(it))
            }
            None => Pin::new(&mut upgrade).poll(context),
        })
        .await
    }

    /// Reads the body to its end, so that the connection can be reused.
    pub async fn discard(mut self) {
        poll_fn(|context| {
            while let Some(Ok(_)) = ready!(Pin::new(&mut self).poll_frame(context)) {}
            Poll::Ready(())
        })
        .await;
    }
}

impl Body for UpstreamBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Self { incoming, lease, .. } = self.get_mut();
        let mut poll = |context: &mut Context<'_>| Pin::new(&mut *incoming).poll_frame(context);
        let Some((connection, _)) = lease else { return poll(context) };
        // The first chunk usually arrives with the head.
        match poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => connection.http1.poll_output(context, poll),
            frame => frame,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl Drop for UpstreamBody {
    fn drop(&mut self) {
        if let Some((mut connection, pool)) = self.lease.take()
            && connection.http1.release()
        {
            pool.check_in(connection);
        }
    }
}
