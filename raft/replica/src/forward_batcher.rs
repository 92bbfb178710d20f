//! Sends a follower's concurrent writes to the leader together, like Nagle's algorithm: a write is sent immediately if
//! none is in flight, and otherwise waits briefly for those in flight.
//!
//! The writes of a batch start in one poll on the Raft executor. They therefore share QUIC packets, an append, a sync
//! on each replica and the wakeups of all threads involved. Each is still its own message, with its own deadline, trace
//! and outcome.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kactor_runtime::env::{BoxFuture, Env};
use kactor_runtime::{TraceContext, current_trace};
use tokio::sync::{Notify, mpsc, oneshot};

/// How long after a batch the next one starts at the latest, so that a slow or lost write does not block others.
const BATCH_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// A batch of this size starts without waiting. It shares most of the cost already, and the hosts would be idle.
const FULL_BATCH_LEN: usize = 16;
/// Queue capacity, and therefore the size limit of a batch. Callers wait when the queue is full.
const QUEUE_LEN: usize = 1024;

pub(crate) struct ForwardBatcher {
    queue: mpsc::Sender<BoxFuture<()>>,
    has_full_batch: Arc<Notify>,
}

impl ForwardBatcher {
    /// Returns the batcher and its task, which the caller must spawn.
    pub fn new(env: Env) -> (Self, impl Future<Output = ()>) {
        let (queue, receiver) = mpsc::channel(QUEUE_LEN);
        let has_full_batch = Arc::new(Notify::new());
        (
            Self { queue, has_full_batch: has_full_batch.clone() },
            run_batches(env, receiver, has_full_batch),
        )
    }

    /// Runs `write` in the next batch. Dropping the future cancels it. Returns `None` if the task has stopped.
    pub async fn run<T: Send + 'static>(
        &self,
        write: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let write = TraceContext::resume(current_trace().0, write);
        // A panic belongs to the caller, and must not end the task that all writes share.
        let write = AssertUnwindSafe(write).catch_unwind();
        let (mut sender, result) = oneshot::channel();
        let job = async move {
            let output = match select(pin!(sender.closed()), write).await {
                Either::Left(_) => return,
                Either::Right((output, _)) => output,
            };
            let _ = sender.send(output); // The caller may have stopped waiting.
        };
        self.queue.send(Box::pin(job)).await.ok()?;
        if QUEUE_LEN - self.queue.capacity() == FULL_BATCH_LEN {
            self.has_full_batch.notify_waiters();
        }
        Some(result.await.ok()?.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

async fn run_batches(
    env: Env,
    mut queue: mpsc::Receiver<BoxFuture<()>>,
    has_full_batch: Arc<Notify>,
) {
    // Bounded by the store's limit on concurrent proposals.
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
        let is_due = select(is_full, env.clock.sleep_until(next_batch_at));
        if queue.len() < FULL_BATCH_LEN {
            select(pin!(finish_all(&mut in_flight)), is_due).await;
        }
        in_flight.push(first);
        in_flight.extend((1..QUEUE_LEN).map_while(|_| queue.try_recv().ok()));
        next_batch_at = env.monotonic() + BATCH_INTERVAL_MAX;
    }
}

async fn finish_all(in_flight: &mut FuturesUnordered<BoxFuture<()>>) {
    while in_flight.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use futures::future::{join, join_all};
    use kactor_runtime::env::Executor;
    use kactor_sim_world::SimWorld;

    use super::*;

    /// Returns how long the last of `n_writes` waits while an earlier write is in flight.
    fn wait_behind_slow_write(n_writes: usize, head_start_ms: u64) -> Duration {
        SimWorld::run(1, |world| async move {
            let env = world.host("follower").env().clone();
            let (batcher, task) = ForwardBatcher::new(env.clone());
            env.spawn(Executor::Raft, task);
            let slow = batcher.run(env.sleep(Duration::from_secs(1)));
            let later = async {
                env.sleep(Duration::from_millis(1)).await;
                let (batcher, start) = (&batcher, env.monotonic());
                let writes = (0..n_writes).map(async |nth| {
                    // If the first write has a head start, the batcher is already waiting when the others arrive.
                    if nth > 0 && head_start_ms > 0 {
                        env.sleep(Duration::from_millis(head_start_ms)).await;
                    }
                    batcher.run(async {}).await
                });
                join_all(writes).await;
                env.monotonic() - start
            };
            join(slow, later).await.1
        })
    }

    #[test]
    fn only_a_small_batch_waits_for_the_writes_in_flight() {
        let (small, full) = (FULL_BATCH_LEN / 2, 2 * FULL_BATCH_LEN);
        let waits = [(small, 1), (full, 1), (full, 0)].map(|it| wait_behind_slow_write(it.0, it.1));
        assert_eq!(waits.map(|it| it.as_millis()), [9, 1, 0]);
    }
}
