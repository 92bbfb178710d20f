//! A gRPC server on a Unix socket, for the services that a node offers to its plugins and for fake plugins in tests.

use std::convert::Infallible;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kactor_runtime::env::{BoxFuture, Env, Executor};
use kactor_runtime::http::HyperExecutor;
use kactor_runtime::report;
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use crate::authority;
use crate::frame::{GrpcCode, MESSAGE_BYTES_MAX, decode_frame, encode_frame, percent_encode};

/// The response to a call: its messages and its final status.
pub struct GrpcResponse {
    messages: mpsc::Receiver<Bytes>,
    status: (GrpcCode, String),
}

/// Maximum number of unread messages per call.
const MESSAGES_MAX: usize = 16;

/// Buffer between a socket and its HTTP/2 server, in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// The delay before retrying after `accept` fails, which happens while the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Sends the messages of a streaming response. Dropping it ends the call.
pub struct GrpcStreamSender(mpsc::Sender<Bytes>);

impl GrpcStreamSender {
    /// Sends a message. Returns `false` if the client is gone or too slow.
    pub fn send(&self, message: &impl Message) -> bool {
        self.0.try_send(encode_frame(message)).is_ok()
    }

    /// Waits until the client has room for the message, and sends it. Returns `false` if the client is gone.
    pub async fn send_when_ready(&self, message: &impl Message) -> bool {
        self.0.send(encode_frame(message)).await.is_ok()
    }

    /// Waits until the client is gone.
    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

impl GrpcResponse {
    /// Decodes the request and responds with the handler's result.
    pub fn unary<Q: Message + Default, A: Message>(
        request: Bytes,
        handler: impl FnOnce(Q) -> Result<A, (GrpcCode, String)>,
    ) -> Self {
        let decoded =
            decode_frame(request).map_err(|it| (GrpcCode::INVALID_ARGUMENT, it.to_string()));
        let (sender, response_stream) = Self::streaming();
        match decoded.and_then(handler) {
            Ok(it) => {
                sender.send(&it);
                response_stream
            }
            Err(status) => Self { status, ..response_stream },
        }
    }

    /// Creates a streaming response and its sender.
    pub fn streaming() -> (GrpcStreamSender, Self) {
        let (sender, messages) = mpsc::channel(MESSAGES_MAX);
        (GrpcStreamSender(sender), Self { messages, status: (GrpcCode::OK, String::new()) })
    }

    /// Sets the status that follows the last message.
    pub fn with_status(self, status: (GrpcCode, String)) -> Self {
        Self { status, ..self }
    }

    pub fn unimplemented(method: &str) -> Self {
        let status = (GrpcCode::UNIMPLEMENTED, format!("unknown method {method}"));
        Self { status, ..Self::streaming().1 }
    }
}

/// Listens in a directory after removing all old sockets in it, which signals plugins to register again. Fails if
/// another process is still listening.
pub async fn clear_sockets_and_bind(dir: &Path, name: &str) -> io::Result<UnixListener> {
    let socket = dir.join(name);
    if UnixStream::connect(&socket).await.is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another process is listening on this socket",
        ));
    }
    fs::create_dir_all(dir)?;
    for entry in fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|it| it.is_socket()) {
            fs::remove_file(entry.path())?;
        }
    }
    UnixListener::bind(socket)
}

/// Serves every call with `handler`, which gets the method and the request frame. Runs until it is dropped.
pub async fn serve<F>(env: Env, listener: UnixListener, handler: F)
where
    F: Fn(&str, Bytes) -> GrpcResponse + Send + Sync + 'static,
{
    let async_handler =
        move |method: String, request| std::future::ready(handler(&method, request));
    serve_async(env, listener, async_handler).await;
}

/// Like `serve`, with an async handler.
pub async fn serve_async<F, A>(env: Env, listener: UnixListener, handler: F)
where
    F: Fn(String, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = GrpcResponse> + Send + 'static,
{
    let handler: BoxedHandler = Arc::new(move |method, request| Box::pin(handler(method, request)));
    accept_connections(env, listener, handler).await;
}

/// Erases the handler's type, so that the HTTP/2 server is not compiled again for each handler.
type BoxedHandler = Arc<dyn Fn(String, Bytes) -> BoxFuture<GrpcResponse> + Send + Sync>;

async fn accept_connections(env: Env, listener: UnixListener, handler: BoxedHandler) {
    report::waits_for("a connection");
    loop {
        let mut stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                report::failure(format_args!("failed to accept a connection: {error}"));
                env.sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        report::success();
        let handler = handler.clone();
        let service = service_fn(move |request: http::Request<Incoming>| {
            let handler = handler.clone();
            async move {
                let method = request.uri().path().to_owned();
                let body = Limited::new(request.into_body(), MESSAGE_BYTES_MAX).collect().await;
                let body = body.map_err(|it| it.to_string());
                let response_stream = match body {
                    Ok(body) => handler(method, body.to_bytes()).await,
                    Err(reason) => {
                        let status = (GrpcCode::INVALID_ARGUMENT, reason);
                        GrpcResponse { status, ..GrpcResponse::streaming().1 }
                    }
                };
                Ok::<_, Infallible>(response(response_stream))
            }
        });
        let (pipe, server_end) = tokio::io::duplex(PIPE_BYTES);
        let connection = http2::Builder::new(HyperExecutor::new(&env, Executor::Node))
            .serve_connection(TokioIo::new(server_end), service);
        env.spawn(Executor::Node, async move {
            let (mut from_client, mut to_client) = stream.split();
            let (mut from_server, mut to_server) = tokio::io::split(pipe);
            // Errors close the connection, which is how the client learns of them.
            let requests = async {
                let _ = authority::forward(&mut from_client, &mut to_server).await;
                let _ = to_server.shutdown().await;
                std::future::pending::<()>().await;
            };
            let server = async {
                let _ = connection.await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = requests => {}
                () = server => {}
                // This ends after the server has dropped its end of the pipe, or when the client disconnects.
                _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
            }
        });
    }
}

/// A response body: the messages, followed by the status trailers.
struct ResponseBody {
    messages: mpsc::Receiver<Bytes>,
    trailers: Option<HeaderMap>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let body = self.get_mut();
        let frame = match ready!(body.messages.poll_recv(context)) {
            Some(message) => Some(Frame::data(message)),
            None => body.trailers.take().map(Frame::trailers),
        };
        Poll::Ready(frame.map(Ok))
    }
}

fn response(
    GrpcResponse { messages, status: (code, message) }: GrpcResponse,
) -> Response<ResponseBody> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(code.0));
    if let Ok(message) = HeaderValue::from_str(&percent_encode(&message)) {
        trailers.insert("grpc-message", message);
    }
    let mut response = Response::new(ResponseBody { messages, trailers: Some(trailers) });
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
