//! gRPC client calls to a plugin: unary with a timeout, or server streaming.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use kactor_runtime::ErrorChain;
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::http::connect_http2;
use prost::Message;
use tokio::net::UnixStream;

use crate::frame::{
    GrpcCode, MESSAGE_BYTES_MAX, decode_frame, encode_frame, next_message, percent_decode,
};

/// Why a gRPC call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrpcCallError {
    /// The connection failed, so the call was not made.
    #[error("failed to connect to the plugin at {socket}: {reason}")]
    Unreachable { socket: PathBuf, reason: String },
    /// The call may have been made, and may still be running.
    #[error("{method} call to the plugin at {socket} timed out after {timeout:?}")]
    Timeout { socket: PathBuf, method: String, timeout: Duration },
    #[error("{method} call to the plugin at {socket} failed: {reason}")]
    Transport { socket: PathBuf, method: String, reason: String },
    /// An error status returned by the plugin.
    #[error("rpc error: code = {code} desc = {message}")]
    Status { code: GrpcCode, message: String },
}

impl GrpcCallError {
    /// Whether the plugin returned this status code.
    pub fn has_code(&self, expected: GrpcCode) -> bool {
        matches!(self, Self::Status { code, .. } if *code == expected)
    }

    /// Whether the operation is certainly not in progress (a "final error" in the kubelet's CSI client). Otherwise its
    /// outcome is unknown, and the same call must be repeated until it completes.
    pub fn is_outcome_known(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Timeout { .. } | Self::Transport { .. } => false,
            Self::Status { code, .. } => !matches!(
                *code,
                GrpcCode::CANCELLED
                    | GrpcCode::DEADLINE_EXCEEDED
                    | GrpcCode::UNAVAILABLE
                    | GrpcCode::RESOURCE_EXHAUSTED
                    | GrpcCode::ABORTED
            ),
        }
    }
}

/// A gRPC client for the plugin at a Unix socket.
#[derive(Clone)]
pub struct PluginClient {
    env: Env,
    socket: PathBuf,
}

/// Closes the connection when the call finishes or is canceled.
struct ConnectionGuard(TaskHandle);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl PluginClient {
    pub fn new(env: Env, socket: impl Into<PathBuf>) -> Self {
        Self { env, socket: socket.into() }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Calls `method`, such as `/csi.v1.Identity/Probe`.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<A, GrpcCallError> {
        let response = self.unary_with_timeout(method, encode_frame(request), timeout).await?;
        decode_frame(response).map_err(|it| self.transport_error(method, &it))
    }

    /// Calls a server-streaming method and passes each message to `on_message`. Returns when the plugin ends the
    /// stream. There is no timeout; drop the future to cancel.
    pub async fn call_streaming<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        mut on_message: impl FnMut(A) + Send,
    ) -> Result<(), GrpcCallError> {
        let mut call_response = self.send_request(method, encode_frame(request)).await?;
        let (mut buffer, mut trailers) = (BytesMut::new(), None);
        while let Some(frame) = call_response.response.body_mut().frame().await {
            let frame = frame.map_err(|it| self.transport_error(method, &ErrorChain(&it)))?;
            match frame.into_data() {
                Ok(data) => buffer.extend_from_slice(&data),
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
            while let Some(it) =
                next_message(&mut buffer).map_err(|it| self.transport_error(method, &it))?
            {
                on_message(it);
            }
        }
        check_status(trailers.as_ref().unwrap_or(call_response.response.headers()))
    }

    /// The future is boxed so that it is compiled once, and not in each crate that awaits it.
    fn unary_with_timeout<'a>(
        &'a self,
        method: &'a str,
        frame: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, GrpcCallError>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                result = self.unary(method, frame) => result,
                () = self.env.sleep(timeout) => Err(GrpcCallError::Timeout {
                    socket: self.socket.clone(),
                    method: method.to_owned(),
                    timeout,
                }),
            }
        })
    }

    async fn unary(&self, method: &str, frame: Bytes) -> Result<Bytes, GrpcCallError> {
        let mut call_response = self.send_request(method, frame).await?;
        let body =
            Limited::new(call_response.response.body_mut(), MESSAGE_BYTES_MAX).collect().await;
        let body = body.map_err(|it| self.transport_error(method, &ErrorChain(&*it)))?;
        check_status(body.trailers().unwrap_or(call_response.response.headers()))?;
        Ok(body.to_bytes())
    }

    async fn send_request(
        &self,
        method: &str,
        frame: Bytes,
    ) -> Result<OpenResponse, GrpcCallError> {
        let stream =
            UnixStream::connect(&self.socket).await.map_err(|it| self.unreachable_error(&it))?;
        let (mut sender, connection) = connect_http2(&self.env, Executor::Node, stream)
            .await
            .map_err(|it| self.unreachable_error(&ErrorChain(&it)))?;
        let connection = ConnectionGuard(connection);
        let request = http::Request::builder()
            .method(Method::POST)
            .uri(format!("http://localhost{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(frame))
            .map_err(|it| self.transport_error(method, &it))?;
        let response = sender
            .send_request(request)
            .await
            .map_err(|it| self.transport_error(method, &ErrorChain(&it)))?;
        if response.status() != StatusCode::OK {
            return Err(self.transport_error(method, &format!("HTTP status {}", response.status())));
        }
        Ok(OpenResponse { response, _sender: sender, _connection: connection })
    }

    fn unreachable_error(&self, reason: &dyn fmt::Display) -> GrpcCallError {
        GrpcCallError::Unreachable { socket: self.socket.clone(), reason: reason.to_string() }
    }

    fn transport_error(&self, method: &str, reason: &dyn fmt::Display) -> GrpcCallError {
        GrpcCallError::Transport {
            socket: self.socket.clone(),
            method: method.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// A response whose headers have arrived, together with its connection.
struct OpenResponse {
    response: http::Response<Incoming>,
    _sender: http2::SendRequest<Full<Bytes>>,
    _connection: ConnectionGuard,
}

fn check_status(trailers: &HeaderMap) -> Result<(), GrpcCallError> {
    let status = trailers.get("grpc-status").and_then(|it| it.to_str().ok()?.parse().ok());
    let code = GrpcCode(status.unwrap_or(GrpcCode::UNKNOWN.0));
    if code == GrpcCode::OK {
        return Ok(());
    }
    let message = trailers.get("grpc-message").map(|it| percent_decode(it.as_bytes()));
    Err(GrpcCallError::Status { code, message: message.unwrap_or_default() })
}
