//! The faults of watches. Events are only delayed or cut off at a frame's end, so none is reordered or skipped.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use kactor_api::{Resource, Status};
use kactor_apiserver::query::Query;
use kactor_apiserver::{ConnectionInfo, HttpHandler, ReplyBody, error_reply};
use kactor_json::json;
use kactor_runtime::env::BoxFuture;

use crate::fault::FaultKind;
use crate::journal::OpenWatch;
use crate::proxy::{FaultProxy, REJECTIONS, Reply, describe_selectors, rejection};

const WATCH_DELAY: Duration = Duration::from_secs(1);
/// Exceeds client-go's backoff after three broken watches.
const CONFLICT_DELAY_MAX: Duration = Duration::from_secs(8);
const CONFLICT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const DELAYED_CHUNKS_MAX: usize = 256;

/// kube-apiserver reports an expired revision as the only event of a response with status 200.
fn expired_event(reply: &Reply, requested: u64, oldest: u64) -> Bytes {
    let status = Status::resource_version_too_old(requested, oldest).to_json();
    let content_type = reply.headers().get(CONTENT_TYPE).map(|it| it.as_bytes());
    if content_type.is_some_and(|it| it.starts_with(kactor_protobuf::MEDIA_TYPE.as_bytes())) {
        let frame = kactor_protobuf::encode_watch_frame("ERROR", status.to_string().into());
        return frame.unwrap_or_default();
    }
    format!("{}\n", json!({"type": "ERROR", "object": status})).into()
}

impl FaultProxy {
    pub(crate) async fn watch(
        self: Arc<Self>,
        request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
        resource: &Resource,
        query: &Query,
    ) -> Reply {
        let target = self.target("watch", resource, resource.name.as_deref().unwrap_or_default()).0;
        let target = format!("{target}{}", describe_selectors(query));
        let (fault, oldest, watch) = {
            let mut journal = self.journal.lock();
            let watch = journal.open_watch(target.trim_start_matches("watch ").to_owned());
            let oldest = journal.oldest_revisions.get(&watch.scope).copied().unwrap_or(0);
            (journal.inject(&target, &REJECTIONS, self.cluster.now()), oldest, watch)
        };
        if let Some(status) = fault.and_then(rejection) {
            self.journal.lock().broken_watches.insert(watch.scope);
            return error_reply(&status, request.headers());
        }
        let mut reply = self.server.clone().handle_http(request, connection).await;
        if reply.status() != StatusCode::OK {
            return reply;
        }
        let requested = query.get("resourceVersion").and_then(|it| it.parse().ok()).unwrap_or(0);
        if (1..oldest).contains(&requested) && !query.flag("sendInitialEvents") {
            *reply.body_mut() = ReplyBody::from_chunks([expired_event(&reply, requested, oldest)]);
            return reply;
        }
        self.journal.lock().confirm_watch(&watch, self.cluster.now());
        reply.map(|body| {
            let chunks = body.into_data_stream().map(move |it| self.pass_events(&watch, it));
            let chunks = chunks.buffered(DELAYED_CHUNKS_MAX);
            ReplyBody::try_stream(chunks.take_while(|it| ready(it.is_some())).filter_map(ready))
        })
    }

    /// Holds back a repeated Conflict until the operator's cache can be current. Every event of another watch would
    /// otherwise cause one more failed reconcile, and controller-runtime would double its backoff up to 1,000 s.
    pub(crate) async fn delay_conflict(&self, target: &str) {
        let started_at = self.cluster.now();
        if !self.journal.lock().count_conflict(target, started_at) {
            return;
        }
        let delivered_at = self.journal.lock().delayed_until;
        loop {
            let now = self.cluster.now();
            if now > started_at + CONFLICT_DELAY_MAX {
                // The operator does not need that watch, or opens it only after this write.
                return self.journal.lock().broken_watches.clear();
            }
            let is_current = now >= delivered_at && self.journal.lock().broken_watches.is_empty();
            self.cluster.0.env().sleep(CONFLICT_POLL_INTERVAL).await;
            if is_current {
                return;
            }
        }
    }

    /// Returns a chunk of whole events when it is due, or `None` to end the watch.
    fn pass_events(
        &self,
        watch: &OpenWatch,
        chunk: io::Result<Bytes>,
    ) -> BoxFuture<Option<io::Result<Bytes>>> {
        let (now, mut journal) = (self.cluster.now(), self.journal.lock());
        let fault = journal.event_fault(watch, self.cluster.revision(), now);
        if fault.is_none() {
            return ready(Some(chunk)).boxed();
        }
        let chunk = (fault == Some(FaultKind::SlowWatch)).then_some(chunk);
        journal.delayed_until = now + WATCH_DELAY;
        self.cluster.0.env().sleep(WATCH_DELAY).map(|()| chunk).boxed()
    }
}
