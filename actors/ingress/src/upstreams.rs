//! The pool of connections to backends.
//!
//! A request that was not sent is returned to the caller, which may retry it elsewhere. That happens when connecting
//! fails or when a pooled connection has been closed.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{Either, select};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use tokio::net::TcpStream;

use crate::route_table::BackendProtocol;
use crate::sockets;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter than the idle timeout of common servers (Node.js: 5 s), because a request that races with the server's close
/// would be lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum idle connections per endpoint and executor.
const IDLE_MAX: usize = 64;
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Each executor has its own connections, so nothing crosses threads.
type PoolKey = (Executor, SocketAddr);

pub(crate) enum UpstreamError {
    /// No part of the request was sent.
    Unsent(Box<Request<Incoming>>, BackendConnectError),
    /// Some or all of the request was sent.
    Lost(hyper::Error),
}

/// Why a request could not be sent to a backend.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackendConnectError {
    #[error("connect timed out")]
    Timeout,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

struct IdleConnection {
    sender: http1::SendRequest<Incoming>,
    expires_at: Duration,
}

pub(crate) struct Upstreams {
    env: Env,
    idle: Mutex<BTreeMap<PoolKey, Vec<IdleConnection>>>,
    /// HTTP/2 connections, each shared by all requests of one executor to one endpoint.
    http2_connections: Mutex<BTreeMap<PoolKey, http2::SendRequest<Incoming>>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Upstreams {
    pub fn new(env: &Env) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            idle: Mutex::default(),
            http2_connections: Mutex::default(),
        })
    }

    pub async fn send(
        self: &Arc<Self>,
        key: PoolKey,
        protocol: BackendProtocol,
        request: Request<Incoming>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        match protocol {
            BackendProtocol::Http1 => self.send_http1(key, request).await,
            BackendProtocol::Http2 => self.send_http2(key, request).await,
        }
    }

    async fn send_http1(
        self: &Arc<Self>,
        key: PoolKey,
        mut request: Request<Incoming>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        while let Some(mut sender) = self.check_out(key) {
            match sender.try_send_request(request).await {
                Ok(response) => {
                    self.check_in(key, sender);
                    return Ok(response);
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(UpstreamError::Lost(error.into_error())),
                },
            }
        }
        let handshake = match self.connect(key.1).await {
            Ok(stream) => http1::handshake::<_, Incoming>(TokioIo::new(stream))
                .await
                .map_err(BackendConnectError::from),
            Err(error) => Err(error),
        };
        let (mut sender, connection) = match handshake {
            Ok(handshake) => handshake,
            Err(error) => return Err(UpstreamError::Unsent(Box::new(request), error)),
        };
        self.env.spawn(key.0, async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(error = %ErrorChain(&error), "backend connection failed");
            }
        });
        match sender.try_send_request(request).await {
            Ok(response) => {
                self.check_in(key, sender);
                Ok(response)
            }
            Err(error) => Err(classify_error(error)),
        }
    }

    async fn send_http2(
        self: &Arc<Self>,
        key: PoolKey,
        request: Request<Incoming>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let existing =
            locked(&self.http2_connections).get(&key).filter(|it| !it.is_closed()).cloned();
        let request = match existing {
            None => request,
            Some(mut sender) => match sender.try_send_request(request).await {
                Ok(response) => return Ok(response),
                Err(error) => match classify_error(error) {
                    UpstreamError::Unsent(unsent, _) => *unsent,
                    lost => return Err(lost),
                },
            },
        };
        match self.connect_http2(key).await {
            Ok(mut sender) => sender.try_send_request(request).await.map_err(classify_error),
            Err(error) => Err(UpstreamError::Unsent(Box::new(request), error)),
        }
    }

    async fn connect_http2(
        &self,
        key: PoolKey,
    ) -> Result<http2::SendRequest<Incoming>, BackendConnectError> {
        let stream = self.connect(key.1).await?;
        let mut builder =
            http2::Builder::new(HyperExecutor { env: self.env.clone(), executor: key.0 });
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT);
        let handshake = builder.handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake?;
        self.env.spawn(key.0, async move {
            if let Err(error) = connection.await {
                tracing::debug!(error = %ErrorChain(&error), "backend connection failed");
            }
        });
        let mut shared = locked(&self.http2_connections);
        shared.retain(|_, it| !it.is_closed());
        shared.insert(key, sender.clone());
        Ok(sender)
    }

    async fn connect(&self, address: SocketAddr) -> Result<TcpStream, BackendConnectError> {
        let connected = pin!(TcpStream::connect(address));
        let stream = match select(connected, self.env.sleep(CONNECT_TIMEOUT)).await {
            Either::Left((stream, _)) => stream?,
            Either::Right(_) => return Err(BackendConnectError::Timeout),
        };
        sockets::configure(&stream)?;
        Ok(stream)
    }

    fn check_out(&self, key: PoolKey) -> Option<http1::SendRequest<Incoming>> {
        let now = self.env.monotonic();
        let mut idle = locked(&self.idle);
        let pooled = idle.get_mut(&key)?;
        while let Some(it) = pooled.pop() {
            if now < it.expires_at && it.sender.is_ready() {
                return Some(it.sender);
            }
        }
        idle.remove(&key);
        None
    }

    /// Returns the connection to the pool once the response has been read completely.
    fn check_in(self: &Arc<Self>, key: PoolKey, mut sender: http1::SendRequest<Incoming>) {
        let upstreams = self.clone();
        self.env.spawn(key.0, async move {
            if sender.ready().await.is_err() {
                return; // The connection was closed or upgraded.
            }
            let now = upstreams.env.monotonic();
            let mut idle = locked(&upstreams.idle);
            idle.retain(|_, it| {
                it.retain(|it| now < it.expires_at && !it.sender.is_closed());
                !it.is_empty()
            });
            let pooled = idle.entry(key).or_default();
            if pooled.len() < IDLE_MAX {
                pooled.push(IdleConnection { sender, expires_at: now + IDLE_TIMEOUT });
            }
        });
    }
}

fn classify_error(
    mut error: hyper::client::conn::TrySendError<Request<Incoming>>,
) -> UpstreamError {
    match error.take_message() {
        Some(unsent) => UpstreamError::Unsent(Box::new(unsent), error.into_error().into()),
        None => UpstreamError::Lost(error.into_error()),
    }
}

/// Runs hyper's background tasks on an `Env` executor.
#[derive(Clone)]
pub(crate) struct HyperExecutor {
    pub env: Env,
    pub executor: Executor,
}

impl<F> hyper::rt::Executor<F> for HyperExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        self.env.spawn(self.executor, future);
    }
}
