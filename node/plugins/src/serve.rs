//! Answers at a socket: what a node offers to its plugins, and what plugins of tests are made of.

use std::convert::Infallible;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fs, io};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kactor_runtime::env::{Env, Lane};
use prost::Message;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use crate::call::OnLane;
use crate::frame::{Code, MESSAGE_BYTES_MAX, escaped, framed, message};

/// What comes of a call: messages, and how it went.
pub struct Answered {
    messages: mpsc::Receiver<Bytes>,
    end: (Code, String),
}

/// Messages of one call that nobody has read yet.
const MESSAGES_MAX: usize = 16;

/// Answers one call as often as it likes; dropped, it ends the call.
pub struct Teller(mpsc::Sender<Bytes>);

impl Teller {
    /// False if nobody hears it, or too slowly.
    pub fn tell(&self, message: &impl Message) -> bool {
        self.0.try_send(framed(message)).is_ok()
    }
}

impl Answered {
    /// Reads the request and answers it.
    pub fn with<Q: Message + Default, A: Message>(
        request: Bytes,
        answer: impl FnOnce(Q) -> Result<A, (Code, String)>,
    ) -> Self {
        let asked = message(request).map_err(|it| (Code::INVALID_ARGUMENT, it));
        let (teller, answered) = Self::many();
        match asked.and_then(answer) {
            Ok(it) => {
                teller.tell(&it);
                answered
            }
            Err(end) => Self { end, ..answered },
        }
    }

    /// Answers with what the teller is given.
    pub fn many() -> (Teller, Self) {
        let (teller, messages) = mpsc::channel(MESSAGES_MAX);
        (Teller(teller), Self { messages, end: (Code::OK, String::new()) })
    }

    pub fn unknown(method: &str) -> Self {
        let end = (Code::UNIMPLEMENTED, format!("unknown method {method}"));
        Self { end, ..Self::many().1 }
    }
}

/// Listens in a folder where programs wait for that to begin: the sockets of before are removed. Fails where somebody still
/// listens.
pub async fn listen_anew(folder: &Path, name: &str) -> io::Result<UnixListener> {
    let socket = folder.join(name);
    if UnixStream::connect(&socket).await.is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another program listens there"));
    }
    fs::create_dir_all(folder)?;
    for entry in fs::read_dir(folder)?.flatten() {
        if entry.file_type().is_ok_and(|it| it.is_socket()) {
            fs::remove_file(entry.path())?;
        }
    }
    UnixListener::bind(socket)
}

/// Answers every call with `answer`, which gets the method and the request's frame, until it is dropped.
pub async fn serve<F>(env: Env, listener: UnixListener, answer: F)
where
    F: Fn(&str, Bytes) -> Answered + Send + Sync + 'static,
{
    let at_once = move |method: String, request| std::future::ready(answer(&method, request));
    serve_later(env, listener, at_once).await;
}

/// As `serve`, for answers that have to be asked for elsewhere.
pub async fn serve_later<F, A>(env: Env, listener: UnixListener, answer: F)
where
    F: Fn(String, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Answered> + Send + 'static,
{
    let answer = Arc::new(answer);
    while let Ok((stream, _)) = listener.accept().await {
        let answer = answer.clone();
        let service = service_fn(move |request: http::Request<Incoming>| {
            let answer = answer.clone();
            async move {
                let method = request.uri().path().to_owned();
                let body = Limited::new(request.into_body(), MESSAGE_BYTES_MAX).collect().await;
                let body = body.map_err(|it| it.to_string());
                let answered = match body {
                    Ok(body) => answer(method, body.to_bytes()).await,
                    Err(why) => {
                        let end = (Code::INVALID_ARGUMENT, why);
                        Answered { end, ..Answered::many().1 }
                    }
                };
                Ok::<_, Infallible>(response(answered))
            }
        });
        let connection = http2::Builder::new(OnLane(env.clone()))
            .serve_connection(TokioIo::new(stream), service);
        env.spawn(Lane::Node, async move {
            let _ = connection.await; // The caller sees it end.
        });
    }
}

/// The messages, and behind them how the call went.
struct Messages {
    messages: mpsc::Receiver<Bytes>,
    trailers: Option<HeaderMap>,
}

impl Body for Messages {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let it = self.get_mut();
        let frame = match ready!(it.messages.poll_recv(context)) {
            Some(message) => Some(Frame::data(message)),
            None => it.trailers.take().map(Frame::trailers),
        };
        Poll::Ready(frame.map(Ok))
    }
}

fn response(Answered { messages, end: (code, message) }: Answered) -> Response<Messages> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(code.0));
    if let Ok(message) = HeaderValue::from_str(&escaped(&message)) {
        trailers.insert("grpc-message", message);
    }
    let mut response = Response::new(Messages { messages, trailers: Some(trailers) });
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
