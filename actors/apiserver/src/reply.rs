//! HTTP responses of the API server: bodies that are chunks, compressed chunks or an unbounded stream, and their
//! headers.
//!
//! A list's chunks are never concatenated. gzip compresses one chunk at a time, when the connection polls for it, so a
//! slow client holds only its chunks. Every error is sent as a `Status`.

use std::collections::VecDeque;
use std::future::ready;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{FutureExt, Stream, StreamExt, stream};
use http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER,
    VARY,
};
use http::{Response, StatusCode};
use hyper::body::{Body, Frame, SizeHint};
use kactor_api::{ApiResponseBody, BodyChunk};
use kactor_json::Value;
use kactor_objects::status::Status;

/// Smaller responses are not worth compressing (k8s.io/apiserver: 128 KiB).
const GZIP_BYTES_MIN: usize = 128 * 1024;
/// Chunks are compressed in steps of this size, so that one poll does a bounded amount of work.
const GZIP_STEP_BYTES: usize = 64 * 1024;

/// The maximum total length of a response's warnings, and the length that each is truncated to if they exceed it
/// (k8s.io/apiserver).
const WARNINGS_CHARS_MAX: usize = 4096;
const WARNING_CHARS_MAX: usize = 256;

pub const JSON: &str = "application/json";
pub const YAML: &str = "application/yaml";
pub const TEXT: &str = "text/plain; charset=utf-8";
pub static AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

pub type Reply = Response<ReplyBody>;

/// The body of a response.
pub enum ReplyBody {
    Chunks(VecDeque<BodyChunk>),
    Gzip(Box<GzipStream>),
    /// A watch, a log or a proxied response. An error aborts the client's connection, so that a truncated stream never
    /// looks complete.
    Stream(Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>),
}

/// Chunks that are compressed as they are sent.
pub struct GzipStream {
    chunks: VecDeque<BodyChunk>,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl GzipStream {
    fn next(&mut self) -> Option<Bytes> {
        loop {
            let encoder = self.encoder.as_mut()?;
            let compressed = match self.chunks.pop_front().map(BodyChunk::into_bytes) {
                Some(mut chunk) => {
                    let step = chunk.split_to(chunk.len().min(GZIP_STEP_BYTES));
                    if !chunk.is_empty() {
                        self.chunks.push_front(chunk.into());
                    }
                    encoder.write_all(&step).expect("writing into memory does not fail");
                    std::mem::take(encoder.get_mut())
                }
                None => {
                    let encoder = self.encoder.take()?;
                    encoder.finish().expect("writing into memory does not fail")
                }
            };
            if !compressed.is_empty() {
                return Some(Bytes::from(compressed));
            }
        }
    }
}

impl ReplyBody {
    pub fn empty() -> Self {
        Self::Chunks(VecDeque::new())
    }

    pub fn from_chunks(chunks: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Chunks(chunks.into_iter().filter(|it| !it.is_empty()).map(BodyChunk::from).collect())
    }

    /// Each chunk is assembled only when the connection polls for it.
    pub(crate) fn from_api(body: ApiResponseBody) -> Self {
        Self::Chunks(body.into_chunks().into_iter().filter(|it| it.bytes_len() > 0).collect())
    }

    pub fn stream(stream: impl Stream<Item = Bytes> + Send + 'static) -> Self {
        Self::try_stream(stream.map(Ok::<_, io::Error>))
    }

    /// A stream that can fail, such as a proxied response.
    pub fn try_stream(stream: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Self {
        Self::Stream(Box::pin(stream))
    }

    /// Aborts a stream that has not ended when `timeout` completes.
    pub fn with_timeout(self, timeout: impl Future<Output = ()> + Send + 'static) -> Self {
        let chunks = match self {
            Self::Stream(chunks) => chunks,
            other => return other,
        };
        let end_marker = stream::once(ready(None));
        let timeout = timeout.map(|()| Some(Err(io::Error::from(io::ErrorKind::TimedOut))));
        let with_timeout =
            stream::select(chunks.map(Some).chain(end_marker), stream::once(timeout));
        Self::try_stream(with_timeout.take_while(|it| ready(it.is_some())).filter_map(ready))
    }

    /// Holds `held` until the stream is dropped. Any other body drops it immediately.
    pub fn hold_until_end(self, held: impl Send + 'static) -> Self {
        match self {
            Self::Stream(chunks) => Self::try_stream(chunks.inspect(move |_| {
                let _ = &held;
            })),
            other => other,
        }
    }

    pub(crate) fn is_stream(&self) -> bool {
        matches!(self, Self::Stream(_))
    }

    /// The uncompressed length; 0 for a stream.
    pub(crate) fn bytes_len(&self) -> usize {
        match self {
            Self::Chunks(chunks) => chunks.iter().map(BodyChunk::bytes_len).sum(),
            _ => 0,
        }
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let next = match self.get_mut() {
            Self::Chunks(chunks) => {
                Poll::Ready(chunks.pop_front().map(BodyChunk::into_bytes).map(Ok))
            }
            Self::Gzip(gzip) => Poll::Ready(gzip.next().map(Ok)),
            Self::Stream(stream) => stream.as_mut().poll_next(cx),
        };
        next.map(|it| it.map(|it| it.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Chunks(chunks) if chunks.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Chunks(_) => SizeHint::with_exact(self.bytes_len() as u64),
            _ => SizeHint::default(),
        }
    }
}

/// Builds a response. `content_type` is one of this module's constants or the negotiated type.
pub fn with_body(code: u16, content_type: &str, body: ReplyBody) -> Reply {
    let mut reply = Response::new(body);
    *reply.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if let Ok(value) = HeaderValue::from_str(content_type) {
        reply.headers_mut().insert(CONTENT_TYPE, value);
    }
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    reply
}

pub fn bytes(code: u16, content_type: &str, bytes: impl Into<Bytes>) -> Reply {
    with_body(code, content_type, ReplyBody::from_chunks([bytes.into()]))
}

pub fn json(code: u16, value: &Value) -> Reply {
    let mut text = serde_json::to_vec(value).expect("a JSON value has only string keys");
    text.push(b'\n');
    bytes(code, JSON, text)
}

pub fn text(code: u16, text: impl Into<String>) -> Reply {
    let mut reply = bytes(code, TEXT, text.into().into_bytes());
    let nosniff = HeaderValue::from_static("nosniff");
    reply.headers_mut().insert(http::header::X_CONTENT_TYPE_OPTIONS, nosniff);
    reply
}

/// Builds an error response with a JSON `Status`.
pub fn status(status: &Status) -> Reply {
    let mut reply = json(status.code, &status.to_json());
    if let Some(seconds) = status.retry_after_seconds() {
        reply.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    add_warnings(&mut reply, &status.warnings);
    reply
}

/// Whether `Accept-Encoding` lists gzip with a non-zero weight.
pub fn accepts_gzip(request: &HeaderMap) -> bool {
    let encodings = request.get_all(http::header::ACCEPT_ENCODING).iter();
    encodings.filter_map(|it| it.to_str().ok()).flat_map(|it| it.split(',')).any(|it| {
        let mut parts = it.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|it| it.eq_ignore_ascii_case("gzip"));
        let weight = parts.find_map(|it| it.strip_prefix("q=")?.parse::<f32>().ok());
        is_gzip && weight != Some(0.0)
    })
}

/// Compresses a large unencoded body if the client accepts gzip.
pub fn compress(mut reply: Reply, request: &HeaderMap) -> Reply {
    let is_encoded = reply.headers().contains_key(CONTENT_ENCODING);
    if is_encoded || reply.body().bytes_len() < GZIP_BYTES_MIN || !accepts_gzip(request) {
        return reply;
    }
    let body = std::mem::replace(reply.body_mut(), ReplyBody::empty());
    *reply.body_mut() = match body {
        ReplyBody::Chunks(chunks) => ReplyBody::Gzip(Box::new(GzipStream {
            chunks,
            encoder: Some(GzEncoder::new(Vec::new(), Compression::fast())),
        })),
        other => other,
    };
    mark_gzip(&mut reply);
    reply
}

/// Sets the headers of a compressed response.
pub(crate) fn mark_gzip(reply: &mut Reply) {
    let headers = reply.headers_mut();
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
}

/// Adds one `Warning` header per message (RFC 7234, code 299, no agent). If they are too long in total, each is
/// truncated.
pub fn add_warnings(reply: &mut Reply, warnings: &[String]) {
    let n_chars: usize = warnings.iter().map(|it| it.chars().count()).sum();
    let all_fit = n_chars <= WARNINGS_CHARS_MAX;
    let chars_max_each = if all_fit { WARNINGS_CHARS_MAX } else { WARNING_CHARS_MAX };
    let mut n_written = 0;
    for warning in warnings {
        if n_written >= WARNINGS_CHARS_MAX {
            return;
        }
        let clean: String =
            warning.chars().filter(|it| !it.is_control()).take(chars_max_each).collect();
        n_written += clean.chars().count();
        let quoted = clean.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            reply.headers_mut().append(http::header::WARNING, value);
        }
    }
}

#[cfg(test)]
mod tests;
