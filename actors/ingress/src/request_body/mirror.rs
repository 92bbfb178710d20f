//! Copies a request body to mirrors while it is read.
//!
//! A mirror never slows the client down: what it has not read yet is queued. If the queue is full or the client's body
//! fails, the mirrored request is aborted, so a mirror never takes a part of a body for the whole.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use kactor_runtime::env::{Env, Executor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{NextFrame, RequestBody, RequestBodyError};
use crate::fairness::{Slot, SlotPool};

/// How far one mirrored request may fall behind.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The memory that a frame takes besides its data.
const FRAME_BYTES: usize = 256;
/// Counts the queued bytes of all mirrored requests, by namespace.
static MEMORY: LazyLock<SlotPool> = LazyLock::new(|| SlotPool::new(4 * QUEUED_BYTES_MAX));

/// `None` marks the regular end of the body.
type QueueEntry = Option<(Frame<Bytes>, OwnedSemaphorePermit, Slot)>;

struct Queue {
    sender: mpsc::Sender<QueueEntry>,
    bytes: Arc<Semaphore>,
    tenant: String,
}

impl Queue {
    /// Returns `None` if the mirror is gone or too far behind.
    fn push(&self, frame: &Frame<Bytes>) -> Option<()> {
        let (frame, length) = match frame.data_ref() {
            // The data is a slice of a larger buffer, which the queue must not keep in memory.
            Some(data) => (Frame::data(Bytes::copy_from_slice(data)), data.len()),
            None => (Frame::trailers(frame.trailers_ref()?.clone()), 0),
        };
        let cost = u32::try_from(length + FRAME_BYTES).ok()?;
        let own = self.bytes.clone().try_acquire_many_owned(cost).ok()?;
        let shared = MEMORY.try_take_many(&self.tenant, length + FRAME_BYTES)?;
        self.sender.try_send(Some((frame, own, shared))).ok()
    }
}

/// The body that a mirror gets.
pub(crate) struct MirrorBody(mpsc::Receiver<QueueEntry>);

impl MirrorBody {
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        Poll::Ready(match ready!(self.0.poll_recv(context)) {
            Some(entry) => entry.map(|it| Ok(it.0)),
            None => Some(Err(RequestBodyError::Incomplete)),
        })
    }
}

/// The body that the route's backend gets.
pub(crate) struct MirroredBody {
    source: RequestBody,
    queues: Vec<Queue>,
    /// Where the rest of the body is read if the backend does not read it. `None` in that task itself.
    spawner: Option<(Env, Executor)>,
}

impl MirroredBody {
    pub fn new(source: RequestBody, env: &Env, executor: Executor) -> Self {
        Self { source, queues: Vec::new(), spawner: Some((env.clone(), executor)) }
    }

    pub fn source(&self) -> &RequestBody {
        &self.source
    }

    pub fn add_mirror(&mut self, tenant: &str) -> MirrorBody {
        let (sender, receiver) = mpsc::channel(QUEUED_BYTES_MAX / FRAME_BYTES + 1);
        self.queues.push(Queue {
            sender,
            bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            tenant: tenant.to_owned(),
        });
        MirrorBody(receiver)
    }
}

impl Body for MirroredBody {
    type Data = Bytes;
    type Error = RequestBodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let body = self.get_mut();
        let next = ready!(Pin::new(&mut body.source).poll_frame(context));
        // hyper does not poll again after trailers or after the last byte of a known length.
        let is_complete = match &next {
            Some(Ok(frame)) => {
                body.queues.retain(|it| it.push(frame).is_some());
                frame.is_trailers() || body.source.is_end_stream()
            }
            Some(Err(_)) => {
                body.queues.clear();
                false
            }
            None => true,
        };
        if is_complete {
            body.queues.drain(..).for_each(|it| drop(it.sender.try_send(None)));
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}

impl Drop for MirroredBody {
    /// The backend may fail or answer before it has read the body, and the mirrors still need the rest.
    fn drop(&mut self) {
        let Some((env, executor)) = self.spawner.take().filter(|_| !self.queues.is_empty()) else {
            return;
        };
        let mut rest = Self {
            source: std::mem::replace(&mut self.source, RequestBody::empty()),
            queues: std::mem::take(&mut self.queues),
            spawner: None,
        };
        env.spawn(executor, async move {
            while !rest.queues.is_empty() && rest.frame().await.is_some() {}
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn mirror_that_falls_too_far_behind_gets_an_error_instead_of_a_part() {
        for (length, is_whole) in [(1 << 20, true), (QUEUED_BYTES_MAX, false)] {
            let source = RequestBody::Buffered(vec![0_u8; length].into());
            let mut body = MirroredBody { source, queues: Vec::new(), spawner: None };
            let mirror = RequestBody::Mirror(body.add_mirror("default"));
            assert_eq!(body.collect().await.unwrap().to_bytes().len(), length);
            let copied = mirror.collect().await.ok().map(|it| it.to_bytes().len());
            assert_eq!(copied, is_whole.then_some(length));
        }
    }
}
