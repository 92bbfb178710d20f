//! Sends a follower's concurrent writes to the leader together, like Nagle's algorithm: a write is sent immediately if
//! none is in flight, and otherwise waits briefly for those in flight.
//!
//! A whole batch needs only one message (`forward_batch.rs`), one append, and one sync on each
//! replica.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use kactor_protocol::raft::BATCH_LEN_MAX;
use kactor_runtime::env::Env;
use tokio::sync::{Notify, mpsc};

/// How long after a batch the next one starts at the latest, so that a slow or lost write does not block others.
const BATCH_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// A batch of this size starts without waiting. It shares most of the cost already, and the hosts would be idle.
const FULL_BATCH_LEN: usize = 16;
/// Queue capacity. Callers wait when the queue is full.
const QUEUE_LEN: usize = 1024;

pub(crate) struct ForwardBatcher<T> {
    queue: mpsc::Sender<T>,
    has_full_batch: Arc<Notify>,
}

/// The receiving end of a `ForwardBatcher`.
pub(crate) struct BatchQueue<T> {
    queue: mpsc::Receiver<T>,
    has_full_batch: Arc<Notify>,
}

impl<T> ForwardBatcher<T> {
    pub fn new() -> (Self, BatchQueue<T>) {
        let (sender, receiver) = mpsc::channel(QUEUE_LEN);
        let has_full_batch = Arc::new(Notify::new());
        (
            Self { queue: sender, has_full_batch: has_full_batch.clone() },
            BatchQueue { queue: receiver, has_full_batch },
        )
    }

    /// Adds `write` to the next batch. It is dropped if the queue has been dropped.
    pub async fn push(&self, write: T) {
        let _ = self.queue.send(write).await;
        if QUEUE_LEN - self.queue.capacity() == FULL_BATCH_LEN {
            self.has_full_batch.notify_waiters();
        }
    }
}

impl<T> BatchQueue<T> {
    /// Calls `send` with each batch, which is in flight until the returned future completes.
    pub async fn run<F: Future<Output = ()>>(self, env: &Env, send: impl Fn(Vec<T>) -> F) {
        let Self { mut queue, has_full_batch } = self;
        // Bounded by the store's limit on concurrent proposals, because a batch ends when no caller waits for it.
        let mut in_flight = FuturesUnordered::new();
        let mut next_batch_at = Duration::ZERO;
        loop {
            let first = match select(pin!(finish_all(&mut in_flight)), pin!(queue.recv())).await {
                Either::Left(((), first)) => first.await,
                Either::Right((first, _)) => first,
            };
            let Some(first) = first else { return };
            // The queue is not polled meanwhile, so further writes do not wake this thread.
            let is_full = pin!(has_full_batch.notified());
            if queue.len() < FULL_BATCH_LEN && !in_flight.is_empty() {
                let is_due = select(is_full, env.clock.sleep_until(next_batch_at));
                select(pin!(finish_all(&mut in_flight)), is_due).await;
            }
            let others = (1..BATCH_LEN_MAX).map_while(|_| queue.try_recv().ok());
            in_flight.push(send(std::iter::once(first).chain(others).collect()));
            next_batch_at = env.monotonic() + BATCH_INTERVAL_MAX;
        }
    }
}

async fn finish_all(in_flight: &mut FuturesUnordered<impl Future<Output = ()>>) {
    while in_flight.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use kactor_sim_world::SimWorld;

    use super::*;

    /// Returns how long the last of `n_writes` waits while an earlier write is in flight.
    fn wait_behind_slow_write(n_writes: usize, head_start_ms: u64) -> Duration {
        SimWorld::run(1, |world| async move {
            let env = world.host("follower").env().clone();
            let (batcher, queue) = ForwardBatcher::new();
            let last_sent_at = Cell::new(Duration::ZERO);
            let send = |_: Vec<()>| {
                last_sent_at.set(env.monotonic());
                env.sleep(Duration::from_secs(1))
            };
            let clients = async {
                batcher.push(()).await;
                env.sleep(Duration::from_millis(1)).await;
                let start = env.monotonic();
                let writes = (0..n_writes).map(async |nth| {
                    // If the first write has a head start, the batcher is already waiting when the others arrive.
                    if nth > 0 && head_start_ms > 0 {
                        env.sleep(Duration::from_millis(head_start_ms)).await;
                    }
                    batcher.push(()).await;
                });
                join_all(writes).await;
                env.sleep(Duration::from_secs(2)).await;
                last_sent_at.get() - start
            };
            match select(pin!(queue.run(&env, send)), pin!(clients)).await {
                Either::Left(_) => unreachable!("the queue runs as long as its batcher exists"),
                Either::Right((waited, _)) => waited,
            }
        })
    }

    #[test]
    fn only_a_small_batch_waits_for_the_writes_in_flight() {
        let (small, full) = (FULL_BATCH_LEN / 2, 2 * FULL_BATCH_LEN);
        let waits = [(small, 1), (full, 1), (full, 0)].map(|it| wait_behind_slow_write(it.0, it.1));
        assert_eq!(waits.map(|it| it.as_millis()), [9, 1, 0]);
    }
}
