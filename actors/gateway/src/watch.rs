//! A watch over HTTP: an unbounded body of JSON or protobuf frames, or one WebSocket message per event.
//!
//! Reference: k8s.io/apiserver pkg/endpoints/handlers/watch.go.

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, StatusCode};
use kactor_api::{ObjectWatch, Resource, Status, WatchEvent, WatchRequest};
use kactor_streams::handshake::{
    HttpUpgradeError, UpgradeProtocol, UpgradedSession, accept_upgrade, negotiate_watch,
    requested_protocol,
};
use kactor_streams::websocket::WebSocketMessageKind;

use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::negotiate::{self, Encoding, ResponseShape, protobuf_support_of};
use crate::options::{self, OptionsVerb};
use crate::protobuf;
use crate::reply::{self, Reply, ReplyBody};
use crate::upgrade::{handshake_error_status, spawn_session};

/// A protobuf frame starts with its length, which a WebSocket message does not need.
const LENGTH_PREFIX_BYTES: usize = 4;

pub(crate) async fn serve(
    api_server: &ApiServer,
    http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    let protobuf_support = protobuf_support_of(&resource);
    let negotiated = negotiate::negotiate(
        &http_request.headers,
        &http_request.query,
        ResponseShape::Stream,
        protobuf_support,
    )?;
    let options = options::parse(&http_request.query, OptionsVerb::Watch, negotiated.form)?;
    let watch_options = options::parse_watch(&http_request.query)?;
    let request = WatchRequest {
        caller: http_request.caller.clone(),
        resource,
        label_selector: options.label_selector,
        field_selector: options.field_selector,
        resource_version: options.resource_version,
        version_match: options.version_match,
        initial_events: watch_options.initial,
        bookmarks: watch_options.bookmarks,
        timeout_seconds: watch_options.timeout_seconds,
        format: negotiated.form,
        deadline: http_request.deadline,
    };
    let mut reply = reply::with_body(200, negotiated.encoding.stream_type(), ReplyBody::empty());
    let is_websocket =
        accept_websocket(&http_request.headers, &mut reply).map_err(handshake_error_status)?;
    let watch = api_server.api.watch(request).await?;
    let frames = http_request.reservation.limit_frames(frames(watch, negotiated.encoding));
    if !is_websocket {
        *reply.body_mut() = ReplyBody::stream(frames);
        return Ok(reply);
    }
    let (kind, events) = match negotiated.encoding {
        Encoding::Protobuf => {
            (WebSocketMessageKind::Binary, frames.map(|it| it.slice(LENGTH_PREFIX_BYTES..)).boxed())
        }
        _ => (WebSocketMessageKind::Text, frames),
    };
    let stall_max = http_request.deadline.remaining(api_server.env.monotonic());
    spawn_session(
        api_server,
        http_request,
        UpgradedSession::Watch { kind, events, stall_timeout: stall_max },
    );
    Ok(reply)
}

/// Turns `reply` into a 101 if the client requests a WebSocket.
fn accept_websocket(headers: &HeaderMap, reply: &mut Reply) -> Result<bool, HttpUpgradeError> {
    let Ok(UpgradeProtocol::WebSocket) = requested_protocol(headers) else { return Ok(false) };
    accept_upgrade(UpgradeProtocol::WebSocket, headers, reply.headers_mut())?;
    negotiate_watch(headers, reply.headers_mut());
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    Ok(true)
}

fn frames(watch: ObjectWatch, encoding: Encoding) -> impl Stream<Item = Bytes> + Send {
    stream::unfold(watch, move |mut watch| async move {
        let event = watch.next().await?;
        let frame = match encoding {
            Encoding::Protobuf => event.protobuf_frame(encode_protobuf_frame)?,
            _ => event.to_line(),
        };
        Some((frame, watch))
    })
}

/// `None` ends the watch, as kube-apiserver does when it cannot encode an object.
fn encode_protobuf_frame(event: &WatchEvent) -> Option<Bytes> {
    protobuf::encode_watch_frame(event.event_type.as_str(), event.object.clone())
        .inspect_err(|error| tracing::error!(%error, "closing a watch: failed to encode its object as protobuf"))
        .ok()
}
