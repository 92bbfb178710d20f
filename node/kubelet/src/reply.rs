//! Responses of the kubelet API.

use std::convert::Infallible;
use std::pin::Pin;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::{CONTENT_TYPE, HeaderValue, WARNING, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use kactor_json::Value;
use kactor_streams::zpages::{MEDIA_TYPES, ZPageResponse};

pub type KubeletResponse = Response<KubeletBody>;

/// The body of a response.
pub enum KubeletBody {
    Bytes(Bytes),
    /// A log or a file, which is sent as it is read.
    Stream(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
}

impl KubeletBody {
    pub fn into_body(self) -> UnsyncBoxBody<Bytes, Infallible> {
        match self {
            KubeletBody::Bytes(bytes) => Full::new(bytes).boxed_unsync(),
            KubeletBody::Stream(stream) => {
                StreamBody::new(stream.map(|it| Ok(Frame::data(it)))).boxed_unsync()
            }
        }
    }
}

fn response(code: StatusCode, content_type: &'static str, content: KubeletBody) -> KubeletResponse {
    let mut reply = Response::new(content);
    *reply.status_mut() = code;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Logs and error messages contain users' text, which a browser must not interpret as HTML.
    reply.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    reply
}

/// A plain text response.
pub fn text(code: StatusCode, text: impl Into<String>) -> KubeletResponse {
    let bytes = Bytes::from(text.into().into_bytes());
    response(code, "text/plain; charset=utf-8", KubeletBody::Bytes(bytes))
}

pub fn html(page: String) -> KubeletResponse {
    response(StatusCode::OK, "text/html; charset=utf-8", KubeletBody::Bytes(page.into()))
}

pub fn json(value: &Value) -> KubeletResponse {
    json_bytes(serde_json::to_vec(value).expect("a JSON value always serializes").into())
}

pub fn json_bytes(bytes: Bytes) -> KubeletResponse {
    response(StatusCode::OK, "application/json", KubeletBody::Bytes(bytes))
}

/// `None` means that the client accepts no form of the page.
pub fn zpage(page: Option<ZPageResponse>) -> KubeletResponse {
    let Some(page) = page else {
        let message =
            format!("only the following media types are accepted: {}", MEDIA_TYPES.join(", "));
        return text(StatusCode::NOT_ACCEPTABLE, message);
    };
    let mut reply =
        response(StatusCode::OK, page.content_type, KubeletBody::Bytes(page.body.into()));
    if let Some(Ok(warning)) =
        page.warning.map(|it| HeaderValue::from_str(&format!("299 - {it:?}")))
    {
        reply.headers_mut().insert(WARNING, warning);
    }
    reply
}

/// A response in the Prometheus text format.
pub fn metrics(page: String) -> KubeletResponse {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    response(StatusCode::OK, kind, KubeletBody::Bytes(page.into_bytes().into()))
}

pub fn log(stream: impl Stream<Item = Bytes> + Send + 'static) -> KubeletResponse {
    response(StatusCode::OK, "text/plain", KubeletBody::Stream(Box::pin(stream)))
}

pub fn binary(stream: impl Stream<Item = Bytes> + Send + 'static) -> KubeletResponse {
    response(StatusCode::OK, "application/octet-stream", KubeletBody::Stream(Box::pin(stream)))
}
