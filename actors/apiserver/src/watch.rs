//! A watch over HTTP: an unbounded body of JSON or protobuf frames, or one WebSocket message per event.
//!
//! Reference: k8s.io/apiserver pkg/endpoints/handlers/watch.go.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, stream};
use http::{HeaderMap, StatusCode};
use kactor_api::{
    Bookmarks, InitialEvents, ObjectWatch, Resource, Status, WatchEvent, WatchRequest, WatcherCount,
};
use kactor_protobuf as protobuf;
use kactor_runtime::env::Env;
use kactor_streams::handshake::{
    HttpUpgradeError, UpgradeProtocol, UpgradedSession, accept_upgrade, negotiate_watch,
    requested_protocol,
};
use kactor_streams::websocket::WebSocketMessageKind;

use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::negotiate::{self, Encoding, ResponseShape, protobuf_support_of};
use crate::options::{self, OptionsVerb};
use crate::reply::{self, Reply, ReplyBody};
use crate::upgrade::{handshake_error_status, spawn_session};

mod gzip;

/// A protobuf frame starts with its length, which a WebSocket message does not need.
const LENGTH_PREFIX_BYTES: usize = 4;
/// Most of an event's cost is the write to each watcher's socket. So a watch that shares its events with at least this
/// many watchers pauses after each write, and then sends the events that arrived meanwhile in one write.
const BATCHING_WATCHERS_MIN: u32 = 100;
/// About twice the CPU time of a write.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(50);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Events that have already arrived are joined into one chunk of the response until it has this size. Each chunk has a
/// fixed cost in the server and in the client, and hyper writes at most 16 of them at a time.
const CHUNK_BYTES: usize = 16 << 10;

pub(crate) async fn serve(
    api_server: &ApiServer,
    http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    let protobuf_support = || protobuf_support_of(&resource);
    let negotiated = negotiate::negotiate(
        &http_request.headers,
        &http_request.query,
        ResponseShape::Stream,
        protobuf_support,
    )?;
    let options = options::parse(&http_request.query, OptionsVerb::Watch, negotiated.api_format())?;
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
        format: options.format,
        deadline: http_request.deadline,
    };
    let mut reply = reply::with_body(200, negotiated.encoding.stream_type(), ReplyBody::empty());
    let kind = api_server.api.local_kind(&request.resource).ok();
    reply::add_warnings(&mut reply, kind.and_then(|it| it.deprecation_warning()).as_slice());
    let is_websocket =
        accept_websocket(&http_request.headers, &mut reply).map_err(handshake_error_status)?;
    let is_watch_list =
        request.initial_events == InitialEvents::Send && request.bookmarks == Bookmarks::Allow;
    let watch = api_server.api.watch(request).await?;
    // A WebSocket message holds exactly one event.
    let chunk_bytes = if is_websocket { 0 } else { CHUNK_BYTES };
    let frames = frames(api_server.env.clone(), watch, negotiated.encoding, chunk_bytes);
    if is_watch_list && !is_websocket && reply::accepts_gzip(&http_request.headers) {
        reply::mark_gzip(&mut reply);
        *reply.body_mut() =
            ReplyBody::stream(http_request.reservation.limit_frames(gzip::compress(frames)));
        return Ok(reply);
    }
    let frames = http_request.reservation.limit_frames(frames);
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

fn frames(
    env: Env,
    watch: ObjectWatch,
    encoding: Encoding,
    chunk_bytes: usize,
) -> impl Stream<Item = Bytes> + Send {
    stream::unfold(
        Box::new(BatchedWatch {
            env,
            watch,
            n_watchers: 0,
            last_watchers: WatcherCount::default(),
            has_failed: false,
        }),
        move |mut watch| async move {
            let first = watch.next().await?;
            Some((watch.join_ready(first, encoding, chunk_bytes)?, watch))
        },
    )
}

/// A watch that batches its events while many watchers share them. An event after a quiet period is never delayed.
struct BatchedWatch {
    env: Env,
    watch: ObjectWatch,
    /// The highest number of watchers that shared one event, since the last pause.
    n_watchers: u32,
    /// Counts the watchers that received the previous event. It is read only when the next event arrives, because by
    /// then most watchers have received the previous one.
    last_watchers: WatcherCount,
    /// Whether an event could not be encoded. The watch ends after the events before it.
    has_failed: bool,
}

impl BatchedWatch {
    async fn next(&mut self) -> Option<Arc<WatchEvent>> {
        if self.has_failed {
            return None;
        }
        let mut next = pin!(self.watch.next_shared());
        let mut ready = None;
        if self.n_watchers >= BATCHING_WATCHERS_MIN {
            // This poll registers no waker, so new events do not wake the connection during the pause.
            ready = next.as_mut().now_or_never();
            if ready.is_none() {
                self.env.sleep((PAUSE_PER_WATCHER * self.n_watchers).min(PAUSE_MAX)).await;
                self.n_watchers = 0;
            }
        }
        let event = match ready {
            Some(event) => event?,
            None => next.await?,
        };
        self.n_watchers = self.n_watchers.max(self.last_watchers.get());
        Some(event)
    }

    /// Returns the frame of `event`, followed by those of the events that have already arrived.
    fn join_ready(
        &mut self,
        mut event: Arc<WatchEvent>,
        encoding: Encoding,
        chunk_bytes: usize,
    ) -> Option<Bytes> {
        let mut chunk = Vec::new();
        while let Some(frame) = frame_of(&event, encoding) {
            let has_room = chunk.len() + frame.len() < chunk_bytes;
            let Some(next) = has_room.then(|| self.watch.try_next()).flatten() else {
                self.last_watchers = event.watchers.clone();
                // `concat` leaves no spare capacity, which the user's memory limit would not count.
                return Some(if chunk.is_empty() {
                    frame.clone()
                } else {
                    [&chunk[..], frame].concat().into()
                });
            };
            chunk.reserve(chunk_bytes - chunk.len());
            chunk.extend_from_slice(frame);
            self.n_watchers = self.n_watchers.max(event.watchers.get());
            event = next;
        }
        self.has_failed = true;
        (!chunk.is_empty()).then(|| chunk.into())
    }
}

fn frame_of(event: &WatchEvent, encoding: Encoding) -> Option<&Bytes> {
    match encoding {
        Encoding::Protobuf => event.protobuf_frame(encode_protobuf_frame),
        _ => Some(event.line()),
    }
}

/// `None` ends the watch, as kube-apiserver does when it cannot encode an object.
fn encode_protobuf_frame(event: &WatchEvent) -> Option<Bytes> {
    protobuf::encode_watch_frame(event.event_type.as_str(), event.object.clone())
        .inspect_err(|error| tracing::error!(%error, "closing a watch: failed to encode its object as protobuf"))
        .ok()
}
