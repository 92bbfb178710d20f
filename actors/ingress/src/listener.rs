//! One listener: accepts connections, terminates TLS for HTTPS, and hands each connection to one of the executors that
//! also serve the API.
//!
//! It limits connections, header size, and the time that it waits for a client. Draining stops accepting, lets
//! in-flight requests finish, and closes the remaining connections after a grace period.

use std::cell::LazyCell;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, TcpStream as StdStream};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use http::{Request, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::HyperExecutor;
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::client_stream::ClientStream;
use self::handshake::{EstablishedConnection, establish};
use crate::client::{Activity, ClientConnection, address_text};
use crate::client_limiter::{CONNECTIONS_MAX, ClientLimiter};
use crate::proxy::IngressProxy;
use crate::request_line::Replacements;
use crate::route_table::Entrypoint;
use crate::sockets;

mod client_stream;
mod handshake;

const PUMP: TaskSpec = TaskSpec::new("ingress/listener", Executor::Http(0), "accepts connections");
const STREAMS_PER_CONNECTION_MAX: u32 = 250;
/// How much of a response is queued for an HTTP/2 client that does not read.
const STREAM_BUFFER_BYTES_MAX: usize = 64 * 1024;
const HEADER_BYTES_MAX: usize = 64 * 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between asking an idle connection to close and closing it.
const CLOSE_DELAY: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Backoff after a failed accept (for example, out of file descriptors).
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DrainState {
    Serving,
    /// Stop accepting, and close each HTTP/1 connection after its next response.
    Lingering,
    /// Stop accepting, and close connections once their requests have finished.
    Graceful,
    /// Close connections immediately.
    Forced,
}

/// A listening socket that is served until it is drained.
pub struct ProxyListener {
    env: Env,
    address: SocketAddr,
    draining: watch::Sender<DrainState>,
    /// Set before `draining` changes, so that the very next response sees it without taking a lock.
    is_closing: Arc<AtomicBool>,
    connections: Arc<Semaphore>,
}

impl ProxyListener {
    /// Serves a socket that is already listening. Other processes may accept from the same socket.
    pub fn serve(
        env: &Env,
        socket: StdListener,
        entrypoint: Entrypoint,
        proxy: &Arc<IngressProxy>,
    ) -> io::Result<Self> {
        Self::start(env, socket, Some(entrypoint), proxy)
    }

    /// Serves a port of Gateways. The configuration says which protocol it has at each address.
    pub(crate) fn serve_gateway_port(
        env: &Env,
        socket: StdListener,
        proxy: &Arc<IngressProxy>,
    ) -> io::Result<Self> {
        Self::start(env, socket, None, proxy)
    }

    fn start(
        env: &Env,
        socket: StdListener,
        entrypoint: Option<Entrypoint>,
        proxy: &Arc<IngressProxy>,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let (draining, drained) = watch::channel(DrainState::Serving);
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let is_closing = Arc::new(AtomicBool::new(false));
        let accept = AcceptLoop {
            env: env.clone(),
            entrypoint,
            port: address.port(),
            proxy: proxy.clone(),
            connections: connections.clone(),
            clients: ClientLimiter::default(),
            draining: drained,
            is_closing: is_closing.clone(),
        };
        // The socket must be registered on the executor that polls it.
        let (accept, socket) = (Arc::new(accept), LazyCell::new(|| TcpListener::from_std(socket)));
        env.start_pump(PUMP.instance(address), async move || accept.clone().run(&socket).await);
        Ok(Self { env: env.clone(), address, draining, is_closing, connections })
    }

    /// Returns the bound address, including the assigned port if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting, and waits up to `time` for clients to move to new connections. Unlike `drain`, this closes no
    /// idle connection, which would fail a request that the client is just sending.
    pub async fn linger(&self, time: Duration) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.draining.send_replace(DrainState::Lingering);
        let all_permits = u32::try_from(CONNECTIONS_MAX).expect("CONNECTIONS_MAX fits in u32");
        select(pin!(self.connections.acquire_many(all_permits)), self.env.sleep(time)).await;
    }

    /// Stops accepting and closes this process's descriptor of the socket, waits up to `grace` for open connections to
    /// finish, then closes the remaining ones.
    pub async fn drain(&self, grace: Duration) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.draining.send_replace(DrainState::Graceful);
        let all_permits = u32::try_from(CONNECTIONS_MAX).expect("CONNECTIONS_MAX fits in u32");
        let all_closed = pin!(self.connections.acquire_many(all_permits));
        if let Either::Right((_, _)) = select(all_closed, self.env.sleep(grace)).await {
            self.draining.send_replace(DrainState::Forced);
        }
    }
}

struct AcceptLoop {
    env: Env,
    entrypoint: Option<Entrypoint>,
    port: u16,
    proxy: Arc<IngressProxy>,
    connections: Arc<Semaphore>,
    clients: ClientLimiter,
    draining: watch::Receiver<DrainState>,
    is_closing: Arc<AtomicBool>,
}

impl AcceptLoop {
    async fn run(self: Arc<Self>, socket: &io::Result<TcpListener>) {
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                report::result(Err(format!("failed to register the listening socket: {error}")));
                return self.wait_for(DrainState::Lingering).await;
            }
        };
        report::waits_for("a connection");
        let mut next_executor = 0;
        let mut drained = pin!(self.wait_for(DrainState::Lingering));
        loop {
            let accepted = pin!(self.accept(socket));
            let (stream, address, permit) = match select(drained.as_mut(), accepted).await {
                Either::Left(_) => return,
                Either::Right((Ok(accepted), _)) => accepted,
                Either::Right((Err(error), _)) => {
                    report::failure(format_args!("failed to accept a connection: {error}"));
                    self.env.sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            report::success();
            report::show("freeSlotsAtLastAccept", self.connections.available_permits());
            let connection = self.clone().serve(stream, address, next_executor, permit);
            self.env.spawn(Executor::Http(next_executor), connection);
            next_executor = (next_executor + 1) % self.env.http_executors.max(1);
        }
    }

    async fn accept(
        &self,
        socket: &TcpListener,
    ) -> io::Result<(StdStream, SocketAddr, OwnedSemaphorePermit)> {
        let permit = Arc::clone(&self.connections)
            .acquire_owned()
            .await
            .map_err(|_| io::Error::other("the listener's semaphore was closed"))?;
        let (stream, address) = socket.accept().await?;
        Ok((stream.into_std()?, address, permit))
    }

    /// Completes once draining has reached `state`, or the listener was dropped.
    async fn wait_for(&self, state: DrainState) {
        let mut draining = self.draining.clone();
        let _ = draining.wait_for(move |it| *it >= state).await;
    }

    async fn serve(
        self: Arc<Self>,
        stream: StdStream,
        peer: SocketAddr,
        executor: u8,
        permit: OwnedSemaphorePermit,
    ) {
        // This fails if the client has already disconnected.
        let Ok(stream) = sockets::configure(&stream).and_then(|()| TcpStream::from_std(stream))
        else {
            return;
        };
        let config = self.proxy.config();
        let timeout = config.settings.client_timeout.unwrap_or(CLIENT_TIMEOUT);
        let established = Box::pin(establish(
            &self.env,
            self.proxy.batcher(executor),
            &config,
            &self.clients,
            self.entrypoint,
            stream,
            peer.ip().to_canonical(),
        ));
        let (established, slot, is_https_at_balancer) =
            match select(established, self.env.sleep(HANDSHAKE_TIMEOUT.min(timeout))).await {
                Either::Left((Ok(established), _)) => established,
                Either::Left((Err(error), _)) => {
                    return tracing::debug!(%peer, %error, "ingress handshake failed");
                }
                Either::Right(_) => return,
            };
        drop(config); // A long connection must not keep old routes in memory.
        match established {
            EstablishedConnection::Passthrough { mut client, mut backend, source } => {
                let Some(_connection) = self.proxy.take_connection(&source) else { return };
                let copied = pin!(tokio::io::copy_bidirectional(&mut client, &mut backend));
                // An error cannot be reported to either side.
                select(copied, pin!(self.wait_for(DrainState::Forced))).await;
            }
            EstablishedConnection::Http {
                stream,
                unread,
                address,
                entrypoint,
                gateway_port,
                server_name,
                destination,
                identity,
            } => {
                let client = Arc::new(ClientConnection {
                    address,
                    address_text: address_text(address),
                    local_port: gateway_port.unwrap_or(self.port),
                    gateway_port,
                    server_name,
                    destination,
                    entrypoint,
                    is_https_at_balancer,
                    executor,
                    identity,
                    clock: self.env.clock.clone(),
                    timeout,
                    activity: Activity::default(),
                    scanner: Default::default(),
                    is_closing: self.is_closing.clone(),
                    _permit: permit,
                    slot,
                    failures: self.proxy.failures.clone(),
                });
                client.activity.last.set(self.env.monotonic());
                self.serve_http(ClientStream::new(stream, unread, client.clone()), &client).await;
            }
        }
    }

    async fn serve_http(&self, stream: ClientStream, client: &Arc<ClientConnection>) {
        let builder = http_builder(HyperExecutor::new(&self.env, Executor::Http(client.executor)));
        let service = service_fn(|request: Request<Incoming>| {
            let replacements = if request.version() == Version::HTTP_2 {
                client.scanner().stop();
                Replacements::default()
            } else {
                client.scanner().start_request()
            };
            self.proxy.clone().serve(request, &replacements, client.clone())
        });
        let mut http = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        // `FuturesUnordered` polls these futures only when they are woken, and not for each request.
        let mut close_triggers = FuturesUnordered::from_iter(self.close_triggers(client));
        loop {
            tokio::select! {
                biased;
                result = http.as_mut() => {
                    if let Err(error) = result {
                        tracing::debug!(
                            address = %client.address,
                            error = %ErrorChain(&*error),
                            "ingress connection failed"
                        );
                    }
                    return;
                }
                close_mode = close_triggers.next() => match close_mode {
                    Some(CloseMode::Graceful) => http.as_mut().graceful_shutdown(),
                    Some(CloseMode::Immediate) | None => return,
                },
            }
        }
    }

    /// Returns futures that complete when the connection should be closed: on idle timeout or when draining.
    fn close_triggers<'a>(&'a self, client: &'a ClientConnection) -> [BoxFuture<'a, CloseMode>; 4] {
        [
            Box::pin(async {
                client.wait_until_idle(client.timeout).await;
                CloseMode::Graceful
            }),
            Box::pin(async {
                client.wait_until_idle(client.timeout + CLOSE_DELAY).await;
                CloseMode::Immediate
            }),
            Box::pin(async {
                self.wait_for(DrainState::Lingering).await;
                // HTTP/2 can announce a shutdown at any time; HTTP/1 only in a response.
                let is_http2 = client.scanner().is_stopped();
                if !is_http2 {
                    self.wait_for(DrainState::Graceful).await;
                }
                CloseMode::Graceful
            }),
            Box::pin(async {
                self.wait_for(DrainState::Forced).await;
                CloseMode::Immediate
            }),
        ]
    }
}

enum CloseMode {
    /// Requests in flight may finish.
    Graceful,
    Immediate,
}

fn http_builder(executor: HyperExecutor) -> auto::Builder<HyperExecutor> {
    let mut builder = auto::Builder::new(executor);
    // `ClientConnection::wait_until_idle` limits the time for headers, without a timer for each request.
    builder.http1().header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX).keep_alive(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_send_buf_size(STREAM_BUFFER_BYTES_MAX)
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}
