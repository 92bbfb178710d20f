//! The HTTPS listener: accepts connections, performs the TLS handshake, and assigns each connection to one of the HTTP
//! executors (threads).
//!
//! Requests are handled by an [`HttpHandler`]. The listener limits the number of connections in total and per address
//! (`connection_limiter`), the header size, the handshake time, the idle time and the time to read a response
//! (`activity`). Draining stops accepting, lets in-flight requests finish, and closes what remains after a grace
//! period. Everything runs as an `Env` task, including hyper's own tasks ([`HyperExecutor`]).

use std::cell::LazyCell;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, TcpStream as StdStream};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures::future::{Either, select};
use http::header::{CONNECTION, CONTENT_LENGTH, HeaderValue};
use http::{Method, Request, Response};
use hyper::body::{Body, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use kactor_api::Status;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use rustls::{CipherSuite, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::LazyConfigAcceptor;

use crate::reply::{self, ReplyBody};
use crate::tls::{ClientCertChecker, ClientIdentity};

mod activity;
mod connection_limiter;
mod tracked_body;

pub(crate) use activity::SendLimit;
use activity::{ConnectionAction, ConnectionActivity};
use connection_limiter::{ConnectionLimiter, ConnectionSlot, CountedSocket};
pub(crate) use tracked_body::SendPolicy;
use tracked_body::TrackedBody;

const PUMP: TaskSpec = TaskSpec::new("listener", Executor::Http(0), "accepts HTTPS connections");
/// Maximum concurrent requests on one HTTP/2 connection. A node agent or a controller may hold hundreds of watches on
/// one connection.
const STREAMS_PER_CONNECTION_MAX: u32 = 2000;
const HEADER_BYTES_MAX: usize = 64 * 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of an HTTP/2 response is buffered for a slow client.
const SEND_BUFFER_BYTES: usize = 128 * 1024;
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// How long to pause after a failed accept, such as when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The timeouts after which a connection is closed. The defaults are kube-apiserver's (k8s.io/apiserver
/// pkg/server/secure_serving.go).
#[derive(Debug, Clone, Copy)]
pub struct ConnectionTimeouts {
    /// From the accept to the end of the first request's headers.
    pub first_request: Duration,
    /// With no request in flight.
    pub idle: Duration,
    /// For the client to read a non-streaming response, unless the response sets its own limit.
    pub response: Duration,
    /// How often the timeouts are checked.
    pub check_interval: Duration,
}

impl Default for ConnectionTimeouts {
    fn default() -> Self {
        Self {
            first_request: Duration::from_secs(32),
            idle: Duration::from_secs(90),
            response: Duration::from_secs(60),
            check_interval: Duration::from_secs(2),
        }
    }
}

/// What is known about a connection's client.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    pub peer: ClientIdentity,
    pub address: SocketAddr,
    /// The executor that serves the connection and runs its tasks.
    pub executor: Executor,
}

/// Handles requests. It never fails: an error is a response too.
pub trait HttpHandler: Send + Sync + 'static {
    fn handle_http(
        self: Arc<Self>,
        request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>>;
}

#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("cannot listen on {address}: {source}; choose another with --listen IP:PORT")]
    Bind {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
}

/// A socket that is being served. Dropping it does not stop it; [`Listener::drain`] does.
pub struct Listener {
    address: SocketAddr,
    draining: watch::Sender<DrainState>,
    connections: Arc<Semaphore>,
    connections_max: usize,
    env: Env,
    pub(crate) client_verifier: ClientCertChecker,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DrainState {
    Serving,
    /// Accept no more connections, and close each one when its requests have finished.
    Graceful,
    /// Close all connections now.
    Immediate,
}

impl Listener {
    /// Binds immediately, so that a port in use is reported to the caller, and serves on the HTTP executors. `limits`
    /// holds the maximum number of connections and the timeouts.
    pub fn start(
        env: &Env,
        address: SocketAddr,
        tls: (Arc<ServerConfig>, ClientCertChecker),
        handler: Arc<dyn HttpHandler>,
        limits: (usize, ConnectionTimeouts),
    ) -> Result<Self, ListenError> {
        let bound = StdListener::bind(address)
            .and_then(|it| Self::serve_with_limits(env, it, tls, handler, limits));
        bound.map_err(|source| ListenError::Bind { address, source })
    }

    /// Serves a socket that is already bound.
    pub fn serve_on(
        env: &Env,
        socket: StdListener,
        tls: (Arc<ServerConfig>, ClientCertChecker),
        handler: Arc<dyn HttpHandler>,
        connections_max: usize,
    ) -> io::Result<Self> {
        Self::serve_with_limits(
            env,
            socket,
            tls,
            handler,
            (connections_max, ConnectionTimeouts::default()),
        )
    }

    fn serve_with_limits(
        env: &Env,
        socket: StdListener,
        tls: (Arc<ServerConfig>, ClientCertChecker),
        handler: Arc<dyn HttpHandler>,
        (connections_max, timeouts): (usize, ConnectionTimeouts),
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let local = socket.local_addr()?;
        let (draining, drain_receiver) = watch::channel(DrainState::Serving);
        let connections = Arc::new(Semaphore::new(connections_max));
        let accept = Acceptor {
            env: env.clone(),
            tls: tls.0,
            client_verifier: tls.1.clone(),
            handler,
            connections: Arc::clone(&connections),
            limiter: ConnectionLimiter::new(env, connections_max),
            timeouts,
            n_unsent: Arc::default(),
            draining: drain_receiver,
        };
        // The socket must be registered on the executor that polls it.
        let socket = LazyCell::new(|| TcpListener::from_std(socket));
        env.start_pump(PUMP.instance(local), async move || accept.run(&socket).await);
        Ok(Self {
            address: local,
            draining,
            connections,
            connections_max,
            env: env.clone(),
            client_verifier: tls.1,
        })
    }

    /// The listen address, with the port that the system chose if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn connections(&self) -> usize {
        self.connections_max - self.connections.available_permits()
    }

    /// Stops accepting, waits up to `grace` for in-flight requests, then closes every connection.
    pub async fn drain(&self, grace: Duration) {
        self.draining.send_replace(DrainState::Graceful);
        let all_permits = u32::try_from(self.connections_max)
            .expect("the connection limit is at most a few thousand");
        let all_closed = pin!(self.connections.acquire_many(all_permits));
        if let Either::Right((_, _)) = select(all_closed, self.env.sleep(grace)).await {
            self.draining.send_replace(DrainState::Immediate);
        }
    }
}

struct Acceptor {
    env: Env,
    tls: Arc<ServerConfig>,
    client_verifier: ClientCertChecker,
    handler: Arc<dyn HttpHandler>,
    /// The connections that still speak HTTP, which draining waits for. `limiter` also counts the upgraded ones.
    connections: Arc<Semaphore>,
    limiter: Arc<ConnectionLimiter>,
    timeouts: ConnectionTimeouts,
    /// Number of responses that clients have not read yet.
    n_unsent: Arc<AtomicUsize>,
    draining: watch::Receiver<DrainState>,
}

impl Acceptor {
    async fn run(&self, socket: &io::Result<TcpListener>) {
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                report::result(Err(format!("failed to register the listening socket: {error}")));
                let mut draining = self.draining.clone();
                let _ = draining.wait_for(|it| *it != DrainState::Serving).await;
                return;
            }
        };
        report::waits_for("a connection");
        let mut next_executor = 0;
        let mut draining = self.draining.clone();
        let mut drain_receiver = pin!(async move {
            let _ = draining.wait_for(|it| *it != DrainState::Serving).await;
        });
        loop {
            let accepted = pin!(self.accept(socket));
            let (stream, address, slot) = match select(drain_receiver.as_mut(), accepted).await {
                Either::Left(_) => return,
                Either::Right((Ok(accepted), _)) => accepted,
                Either::Right((Err(error), _)) => {
                    report::failure(format_args!("failed to accept a connection: {error}"));
                    self.env.sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let executor = Executor::Http(next_executor);
            next_executor = (next_executor + 1) % self.env.http_executors.max(1);
            report::success();
            report::show("freeSlotsAtLastAccept", self.connections.available_permits());
            self.spawn_connection(executor, stream, address, slot);
        }
    }

    /// While all connections are busy, further clients wait in the listen backlog.
    async fn accept(
        &self,
        socket: &TcpListener,
    ) -> io::Result<(StdStream, SocketAddr, ConnectionSlot)> {
        loop {
            let (stream, address) = socket.accept().await?;
            let activity =
                ConnectionActivity::new(&self.env, self.timeouts, Arc::clone(&self.n_unsent));
            if let Some(slot) = self.limiter.acquire_slot(address.ip(), activity).await {
                stream.set_nodelay(true)?;
                return Ok((stream.into_std()?, address, slot));
            }
        }
    }

    fn spawn_connection(
        &self,
        executor: Executor,
        stream: StdStream,
        address: SocketAddr,
        slot: ConnectionSlot,
    ) {
        let (env, updated_config) = (self.env.clone(), self.client_verifier.updated_config());
        let tls = updated_config.unwrap_or_else(|| Arc::clone(&self.tls));
        let (client_verifier, draining) = (self.client_verifier.clone(), self.draining.clone());
        let handler: Arc<dyn HttpHandler> = match slot.exceeded_limit() {
            Some(limit) => Arc::new(TooManyConnections { limit }),
            None => Arc::clone(&self.handler),
        };
        let connections = Arc::clone(&self.connections);
        self.env.spawn(executor, async move {
            let Ok(_permit) = connections.acquire_owned().await else { return };
            let activity = slot.activity();
            let served = async {
                let handshake = Box::pin(tls_handshake(stream, slot, tls));
                let stream = match select(handshake, env.sleep(HANDSHAKE_TIMEOUT)).await {
                    Either::Left((Ok(stream), _)) => stream,
                    Either::Left((Err(error), _)) => {
                        tracing::debug!(%address, %error, "TLS handshake failed");
                        return;
                    }
                    Either::Right(_) => return,
                };
                let (peer, revoked) = client_verifier.identify(stream.get_ref().1, &env);
                let connection = Arc::new(ConnectionInfo { peer, address, executor });
                select(
                    pin!(revoked),
                    pin!(serve_connection(
                        &env,
                        stream,
                        (connection, &activity),
                        handler,
                        draining
                    )),
                )
                .await;
                activity.end_http();
            };
            select(pin!(activity.evicted()), pin!(served)).await;
        });
    }
}

type Stream = tokio_rustls::server::TlsStream<CountedSocket>;

async fn tls_handshake(
    stream: StdStream,
    slot: ConnectionSlot,
    mut tls: Arc<ServerConfig>,
) -> io::Result<Stream> {
    let socket = slot.attach(TcpStream::from_std(stream)?);
    let handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
    // Like kube-apiserver, prefer AES-128 to the slower AES-256. Other preferences are honored: a client without AES
    // instructions puts ChaCha20 first.
    if handshake.client_hello().cipher_suites().first()
        == Some(&CipherSuite::TLS13_AES_256_GCM_SHA384)
    {
        Arc::make_mut(&mut tls).ignore_client_order = true;
    }
    handshake.into_stream(tls).await
}

/// Serves a connection that exceeds its address's limit: responds with 429 once and closes.
struct TooManyConnections {
    limit: usize,
}

impl HttpHandler for TooManyConnections {
    fn handle_http(
        self: Arc<Self>,
        _: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>> {
        let (address, limit) = (connection.address.ip(), self.limit);
        let message = format!(
            "too many connections from {address}: the limit is {limit}; close some, or share one over HTTP/2"
        );
        let mut response = reply::status(&Status::too_many_requests(message, 1));
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        Box::pin(std::future::ready(response))
    }
}

/// Serves one externally established connection until it closes. The caller supplies the client's identity.
pub async fn serve_stream<S>(
    env: &Env,
    stream: S,
    connection: Arc<ConnectionInfo>,
    handler: Arc<dyn HttpHandler>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (_draining, drain_receiver) = watch::channel(DrainState::Serving);
    let activity = ConnectionActivity::new(env, ConnectionTimeouts::default(), Arc::default());
    serve_connection(env, stream, (connection, &activity), handler, drain_receiver).await;
}

async fn serve_connection<S>(
    env: &Env,
    stream: S,
    (connection, activity): (Arc<ConnectionInfo>, &Arc<ConnectionActivity>),
    handler: Arc<dyn HttpHandler>,
    mut draining: watch::Receiver<DrainState>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let executor = HyperExecutor {
        env: env.clone(),
        executor: connection.executor,
        activity: Arc::clone(activity),
    };
    let builder = http_builder(executor);
    let (address, connection_activity) = (connection.address, Arc::clone(activity));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (handler, connection) = (Arc::clone(&handler), Arc::clone(&connection));
        let (in_flight, is_head) =
            (connection_activity.begin_request(), request.method() == Method::HEAD);
        async move {
            let mut response = handler.handle_http(request, connection).await;
            if is_head {
                drop_body(&mut response);
            }
            Ok::<_, std::convert::Infallible>(TrackedBody::track(response, in_flight))
        }
    });
    let mut http = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let mut drain_state = DrainState::Serving;
    loop {
        let action = {
            let changed = pin!(draining.wait_for(move |it| *it != drain_state));
            match select(http.as_mut(), select(changed, activity.next_check())).await {
                Either::Left((Ok(()), _)) => return,
                Either::Left((Err(error), _)) => {
                    tracing::debug!(%address, error = %ErrorChain(&*error), "connection closed with an error");
                    return;
                }
                Either::Right((Either::Left((Ok(state), _)), _))
                    if *state == DrainState::Graceful =>
                {
                    drain_state = DrainState::Graceful;
                    ConnectionAction::ShutDown
                }
                Either::Right((Either::Left(_), _)) => return, // An immediate drain, or the listener was dropped.
                Either::Right((Either::Right(_), _)) => activity.check(),
            }
        };
        match action {
            ConnectionAction::Keep => {}
            ConnectionAction::ShutDown => http.as_mut().graceful_shutdown(),
            ConnectionAction::Close(reason) => {
                tracing::debug!(%address, reason, "closing connection");
                return;
            }
        }
    }
}

/// Removes the body of a HEAD response. On HTTP/2, hyper would send it, which clients treat as a protocol error.
fn drop_body(response: &mut Response<ReplyBody>) {
    let body = std::mem::replace(response.body_mut(), ReplyBody::empty());
    if let Some(len) = body.size_hint().exact().filter(|it| *it > 0) {
        response.headers_mut().insert(CONTENT_LENGTH, len.into());
    }
}

fn http_builder(executor: HyperExecutor) -> auto::Builder<HyperExecutor> {
    let mut builder = auto::Builder::new(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(None) // `ConnectionActivity` enforces this timeout, for both HTTP versions.
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}

/// Runs hyper's tasks (one per HTTP/2 stream) on the connection's executor.
#[derive(Clone)]
struct HyperExecutor {
    env: Env,
    executor: Executor,
    activity: Arc<ConnectionActivity>,
}

impl<F> hyper::rt::Executor<F> for HyperExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        self.activity.set_task_of_newest(self.env.spawn(self.executor, future));
    }
}
