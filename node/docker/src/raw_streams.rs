//! Raw HTTP streams from dockerd, for logs, exec and attach.
//!
//! bollard guesses from the first byte whether a stream is framed, and otherwise buffers until a newline. A terminal
//! that prints a byte below 3, or never a newline, would be misread or buffered without limit. So these requests each
//! get their own connection, and the container's settings determine the framing.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use kactor_drivers::DriverError;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::connect_http1;
use tokio::net::UnixStream;

use crate::engine::DockerEngine;

/// An upgraded, bidirectional connection.
pub type UpgradedStream = TokioIo<hyper::upgrade::Upgraded>;

const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Failure to open a stream.
#[derive(Debug)]
pub enum DockerStreamError {
    /// dockerd returned this status code and message.
    Status(u16, String),
    Unreachable(DriverError),
}

/// Sends a GET request and returns the streaming response body.
pub async fn get_stream(
    engine: &DockerEngine,
    env: &Env,
    path: &str,
) -> Result<Incoming, DockerStreamError> {
    let response = send(engine, env, Method::GET, path, None).await?;
    Ok(response.into_body())
}

/// Sends a POST request and upgrades the connection for a session.
pub async fn upgrade(
    engine: &DockerEngine,
    env: &Env,
    path: &str,
    body: Option<serde_json::Value>,
) -> Result<UpgradedStream, DockerStreamError> {
    let response = send(engine, env, Method::POST, path, body).await?;
    let upgraded = hyper::upgrade::on(response).await;
    upgraded.map(TokioIo::new).map_err(|it| {
        DockerStreamError::Unreachable(engine.unreachable_error(ErrorChain(&it).to_string()))
    })
}

async fn send(
    engine: &DockerEngine,
    env: &Env,
    method: Method,
    path: &str,
    body: Option<serde_json::Value>,
) -> Result<Response<Incoming>, DockerStreamError> {
    let connection_error = |it: &dyn std::error::Error| {
        DockerStreamError::Unreachable(engine.unreachable_error(ErrorChain(it).to_string()))
    };
    let socket = UnixStream::connect(&engine.socket).await.map_err(|it| connection_error(&it))?;
    let mut sender = connect_http1(env, Executor::Node, socket, drop)
        .await
        .map_err(|it| connection_error(&it))?;
    let version = engine.docker.client_version();
    let uri = format!("/v{}.{}{path}", version.major_version, version.minor_version);
    let mut request = Request::builder().method(&method).uri(uri).header("Host", "docker");
    if method == Method::POST {
        request = request.header("Connection", "Upgrade").header("Upgrade", "tcp");
    }
    let content = body.map(|it| Bytes::from(it.to_string())).unwrap_or_default();
    let request = request.header("Content-Type", "application/json").body(Full::new(content));
    let request = request.map_err(|it| connection_error(&it))?;
    let response = sender.send_request(request).await.map_err(|it| connection_error(&it))?;
    match response.status() {
        StatusCode::OK | StatusCode::SWITCHING_PROTOCOLS => Ok(response),
        status => {
            let text = Limited::new(response.into_body(), ERROR_BYTES_MAX).collect().await;
            let text = text.map(|it| it.to_bytes()).unwrap_or_default();
            let error_body: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
            let message = error_body["message"].as_str().unwrap_or("no error message").to_owned();
            Err(DockerStreamError::Status(status.as_u16(), message))
        }
    }
}
