//! Credit-based flow control for a byte stream between two actors.
//!
//! The receiver grants credit for the bytes that it has forwarded (`StreamCredit`), so a slow reader slows the writer
//! at the other end and at most one window is buffered in between. A chunk costs at least `CHUNK_COST_MIN`, which also
//! bounds the number of chunks: a receive queue of `CHUNKS_MAX` cannot overflow unless the sender violates the
//! protocol.

use std::sync::Arc;

use kactor_protocol::node::STREAM_WINDOW_BYTES;
use tokio::sync::Semaphore;

/// The minimum cost of a chunk, in bytes.
pub const CHUNK_COST_MIN: u32 = 4096;
/// Maximum number of chunks in flight on one channel.
pub const CHUNKS_MAX: usize = (STREAM_WINDOW_BYTES / CHUNK_COST_MIN) as usize;

/// The credit that a chunk consumes; the receiver grants the same amount back.
pub fn chunk_cost(chunk_bytes: usize) -> u32 {
    u32::try_from(chunk_bytes).unwrap_or(u32::MAX).clamp(CHUNK_COST_MIN, STREAM_WINDOW_BYTES)
}

/// The sender's side of one channel.
#[derive(Debug, Clone)]
pub struct SendWindow {
    credit: Arc<Semaphore>,
}

/// The stream is closed; nothing more may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed")]
pub struct StreamClosed;

impl Default for SendWindow {
    fn default() -> Self {
        Self { credit: Arc::new(Semaphore::new(STREAM_WINDOW_BYTES as usize)) }
    }
}

impl SendWindow {
    /// Waits until the chunk may be sent.
    pub async fn acquire(&self, chunk_bytes: usize) -> Result<(), StreamClosed> {
        let permit =
            self.credit.acquire_many(chunk_cost(chunk_bytes)).await.map_err(|_| StreamClosed)?;
        permit.forget();
        Ok(())
    }

    /// Adds credit granted by the receiver. Credit beyond a full window is a bug in the peer and is ignored.
    pub fn grant(&self, bytes: u32) {
        let missing =
            (STREAM_WINDOW_BYTES as usize).saturating_sub(self.credit.available_permits());
        self.credit.add_permits((bytes as usize).min(missing));
    }

    /// Fails all current and future waits.
    pub fn close(&self) {
        self.credit.close();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn sender_waits_for_credit_and_grants_are_capped() {
        let window = SendWindow::default();
        for _ in 0..CHUNKS_MAX {
            assert_eq!(window.acquire(1).now_or_never(), Some(Ok(())));
        }
        assert_eq!(window.acquire(1).now_or_never(), None, "the window is full");
        window.grant(u32::MAX);
        assert_eq!(window.acquire(STREAM_WINDOW_BYTES as usize).now_or_never(), Some(Ok(())));
        assert_eq!(window.acquire(1).now_or_never(), None, "no more than one window was granted");
        window.close();
        assert_eq!(window.acquire(1).now_or_never(), Some(Err(StreamClosed)));
    }
}
