//! Orders incoming streams: the streams of one sender and priority are read in the order in which they were opened.
//!
//! Connections are replaced over time, and two can be open at once if both hosts dialed. A stream that follows a
//! finished one waits until that one has been read to its end, even if it arrived first over another connection. A
//! stream that follows an abandoned one, or has a new boot ID, cancels its predecessor immediately.
//!
//! Each stream's `Hello` header holds the boot ID (which identifies one run of the sender's process), the stream's
//! sequence number (generation), and whether the previous stream was finished or abandoned with its connection.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use crate::hello::{Hello, Predecessor};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReadPhase {
    Reading,
    Canceled,
    Ended,
}

/// The most recent stream that requested a read permit.
struct LatestStream {
    hello: Hello,
    phase: watch::Sender<ReadPhase>,
}

/// Hands out read permits in stream order. There is one per peer and priority.
#[derive(Default)]
pub(crate) struct StreamSequencer {
    last: watch::Sender<Option<LatestStream>>,
    /// The boot ID of the stream that arrived last.
    boot_id: AtomicU64,
}

/// Permission to read a stream. Dropping it unblocks the next stream.
pub(crate) struct ReadPermit {
    phase: watch::Sender<ReadPhase>,
}

/// The stream is older than one that has already been read, or its sender has restarted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StaleStream;

impl StreamSequencer {
    /// Waits until this stream may be read. If its predecessor has not arrived yet, waits for it until `timeout`
    /// completes.
    pub async fn acquire(
        &self,
        hello: Hello,
        timeout: impl Future<Output = ()>,
    ) -> Result<ReadPermit, StaleStream> {
        self.boot_id.store(hello.boot_id, Ordering::SeqCst);
        if hello.predecessor == Predecessor::Finished {
            let mut last = self.last.subscribe();
            let predecessor_arrived = async move {
                let is_next = |last: &Option<LatestStream>| {
                    last.as_ref().is_some_and(|it| {
                        it.hello.boot_id == hello.boot_id
                            && it.hello.generation + 1 >= hello.generation
                    })
                };
                let _ = last.wait_for(is_next).await;
            };
            tokio::select! {
                biased;
                () = predecessor_arrived => {}
                () = timeout => {}
            }
            // Boot IDs have no order, so this stream would cancel the one of the new process.
            if self.boot_id.load(Ordering::SeqCst) != hello.boot_id {
                return Err(StaleStream);
            }
        }
        let (phase, _) = watch::channel(ReadPhase::Reading);
        // Created before waiting for the predecessor, so that a reader dropped while waiting unblocks its successor.
        let permit = ReadPermit { phase: phase.clone() };
        let mut previous = Err(StaleStream);
        self.last.send_if_modified(|last| {
            let is_stale = last.as_ref().is_some_and(|it| {
                it.hello.boot_id == hello.boot_id && it.hello.generation >= hello.generation
            });
            if !is_stale {
                previous = Ok(last.replace(LatestStream { hello, phase }));
            }
            !is_stale
        });
        let Some(previous) = previous? else { return Ok(permit) };
        let cancels_previous =
            previous.hello.boot_id != hello.boot_id || hello.predecessor == Predecessor::Abandoned;
        if cancels_previous {
            previous.phase.send_if_modified(|it| {
                let changed = *it == ReadPhase::Reading;
                *it = (*it).max(ReadPhase::Canceled);
                changed
            });
        }
        let mut phase = previous.phase.subscribe();
        drop(previous);
        let _ = phase.wait_for(|it| *it == ReadPhase::Ended).await;
        Ok(permit)
    }
}

impl ReadPermit {
    /// Completes when the rest of this stream must be discarded.
    pub async fn canceled(&self) {
        let mut phase = self.phase.subscribe();
        let _ = phase.wait_for(|it| *it != ReadPhase::Reading).await;
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        self.phase.send_replace(ReadPhase::Ended);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::task::Poll;

    use futures::poll;

    use super::{StaleStream, StreamSequencer};
    use crate::hello::{Hello, Predecessor};

    fn hello(boot_id: u64, generation: u64, predecessor: Predecessor) -> Hello {
        Hello { boot_id, generation, predecessor }
    }

    #[tokio::test]
    async fn waits_for_finished_predecessor_to_be_read() {
        let sequencer = StreamSequencer::default();
        let first =
            sequencer.acquire(hello(1, 1, Predecessor::Abandoned), ready(())).await.unwrap();
        let mut second = Box::pin(sequencer.acquire(hello(1, 2, Predecessor::Finished), ready(())));
        assert!(matches!(poll!(&mut second), Poll::Pending));
        assert!(
            matches!(poll!(Box::pin(first.canceled())), Poll::Pending),
            "the first is not canceled"
        );
        drop(first);
        assert!(second.await.is_ok());
    }

    #[tokio::test]
    async fn waits_for_predecessor_that_arrives_later() {
        let sequencer = StreamSequencer::default();
        let first =
            sequencer.acquire(hello(1, 1, Predecessor::Abandoned), pending()).await.unwrap();
        let mut third = Box::pin(sequencer.acquire(hello(1, 3, Predecessor::Finished), pending()));
        assert!(matches!(poll!(&mut third), Poll::Pending));
        drop(first);
        assert!(matches!(poll!(&mut third), Poll::Pending), "the second has not arrived yet");
        let second =
            sequencer.acquire(hello(1, 2, Predecessor::Finished), pending()).await.unwrap();
        assert!(matches!(poll!(&mut third), Poll::Pending), "the second is still being read");
        drop(second);
        assert!(third.await.is_ok());
    }

    #[tokio::test]
    async fn stops_waiting_for_missing_predecessor_after_timeout() {
        let sequencer = StreamSequencer::default();
        let first =
            sequencer.acquire(hello(1, 1, Predecessor::Abandoned), pending()).await.unwrap();
        drop(first);
        assert!(sequencer.acquire(hello(1, 3, Predecessor::Finished), ready(())).await.is_ok());
        assert_eq!(
            sequencer.acquire(hello(1, 2, Predecessor::Finished), pending()).await.err(),
            Some(StaleStream)
        );
    }

    #[tokio::test]
    async fn cancels_abandoned_predecessor_or_stream_of_earlier_boot() {
        for next in [hello(1, 2, Predecessor::Abandoned), hello(9, 1, Predecessor::Finished)] {
            let sequencer = StreamSequencer::default();
            let first =
                sequencer.acquire(hello(1, 1, Predecessor::Abandoned), ready(())).await.unwrap();
            let mut second = Box::pin(sequencer.acquire(next, ready(())));
            assert!(
                matches!(poll!(&mut second), Poll::Pending),
                "two streams are never read at the same time"
            );
            first.canceled().await;
            drop(first);
            assert!(second.await.is_ok());
        }
    }

    #[tokio::test]
    async fn stream_is_stale_if_its_sender_restarts_while_it_waits() {
        let sequencer = StreamSequencer::default();
        let (expire, timeout) = tokio::sync::oneshot::channel::<()>();
        let timeout = async { timeout.await.unwrap() };
        let mut old = Box::pin(sequencer.acquire(hello(1, 2, Predecessor::Finished), timeout));
        assert!(poll!(&mut old).is_pending());
        let new = sequencer.acquire(hello(9, 1, Predecessor::Abandoned), pending()).await.unwrap();
        expire.send(()).unwrap();
        assert!(matches!(poll!(&mut old), Poll::Ready(Err(StaleStream))));
        assert!(poll!(Box::pin(new.canceled())).is_pending());
    }

    #[tokio::test]
    async fn older_stream_is_stale_and_dropped_waiter_does_not_block() {
        let sequencer = StreamSequencer::default();
        let first =
            sequencer.acquire(hello(1, 5, Predecessor::Abandoned), ready(())).await.unwrap();
        assert_eq!(
            sequencer.acquire(hello(1, 5, Predecessor::Finished), ready(())).await.err(),
            Some(StaleStream)
        );
        let mut second = Box::pin(sequencer.acquire(hello(1, 6, Predecessor::Finished), ready(())));
        assert!(matches!(poll!(&mut second), Poll::Pending));
        drop(second);
        drop(first);
        assert!(sequencer.acquire(hello(1, 7, Predecessor::Finished), ready(())).await.is_ok());
    }
}
