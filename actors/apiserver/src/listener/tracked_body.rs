//! A response body whose chunks report when hyper has written them.
//!
//! hyper drops a body once it has taken the last chunk, which may be long before the client has read it. So the
//! request, and the resources held for it, are released only when the body and all of its chunks have been dropped.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use http::Response;
use hyper::body::{Body, Frame, SizeHint};

use super::activity::{RequestGuard, SendLimit};
use crate::reply::ReplyBody;

/// A response extension: how long the client may take to read, and the resources to hold until then.
#[derive(Clone)]
pub(crate) struct SendPolicy {
    pub limit: SendLimit,
    pub held: Arc<dyn Send + Sync>,
}

struct ResponseGuard {
    request: RequestGuard,
    _held: Option<Arc<dyn Send + Sync>>,
}

pub(super) struct TrackedBody {
    body: ReplyBody,
    in_flight: Arc<ResponseGuard>,
}

impl TrackedBody {
    pub fn track(mut response: Response<ReplyBody>, mut request: RequestGuard) -> Response<Self> {
        let policy = response.extensions_mut().remove::<SendPolicy>();
        let stream_limit = response.body().is_stream().then_some(SendLimit::None);
        if stream_limit.is_none() {
            request.count_as_unsent();
        }
        request.set_limit(policy.as_ref().map(|it| it.limit).or(stream_limit));
        let in_flight = Arc::new(ResponseGuard { request, _held: policy.map(|it| it.held) });
        response.map(|body| Self { body, in_flight })
    }
}

impl Body for TrackedBody {
    type Data = TrackedChunk;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<TrackedChunk>>>> {
        let Self { body, in_flight } = self.get_mut();
        Pin::new(body).poll_frame(cx).map_ok(|frame| {
            frame.map_data(|bytes| {
                in_flight.request.chunk_queued();
                TrackedChunk { bytes, in_flight: Arc::clone(in_flight) }
            })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

pub(super) struct TrackedChunk {
    bytes: Bytes,
    in_flight: Arc<ResponseGuard>,
}

impl Buf for TrackedChunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, n_bytes: usize) {
        self.bytes.advance(n_bytes);
    }
}

impl Drop for TrackedChunk {
    fn drop(&mut self) {
        self.in_flight.request.chunk_sent();
    }
}
