//! Runs hyper's connections as `Env` tasks, so that simulations control them like any other task.
//!
//! The caller opens the stream. A connection's errors also reach its pending requests and the reader of an upgraded
//! stream.

use std::error::Error;

use hyper::body::Body;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::env::{Env, Executor, TaskHandle};

/// Runs hyper's background tasks on an `Env` executor. They end with their connection.
#[derive(Clone)]
pub struct HyperExecutor {
    env: Env,
    executor: Executor,
}

impl HyperExecutor {
    pub fn new(env: &Env, executor: Executor) -> Self {
        Self { env: env.clone(), executor }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for HyperExecutor {
    fn execute(&self, future: F) {
        self.env.spawn(self.executor, future);
    }
}

/// Starts an HTTP/1.1 client connection that can be upgraded. `on_error` is called if it ends with an error.
pub async fn connect_http1<S, B>(
    env: &Env,
    executor: Executor,
    stream: S,
    on_error: fn(hyper::Error),
) -> hyper::Result<http1::SendRequest<B>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    env.spawn(executor, async move { connection.with_upgrades().await.unwrap_or_else(on_error) });
    Ok(sender)
}

/// Starts an HTTP/2 client connection. Also returns the connection's task, for a caller that has to abort it.
pub async fn connect_http2<S, B>(
    env: &Env,
    executor: Executor,
    stream: S,
) -> hyper::Result<(http2::SendRequest<B>, TaskHandle)>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    let (sender, connection) =
        http2::handshake(HyperExecutor::new(env, executor), TokioIo::new(stream)).await?;
    Ok((sender, env.spawn(executor, async move { drop(connection.await) })))
}
