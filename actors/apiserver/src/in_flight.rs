//! Classifies requests as reads, writes or long-running, and counts those in flight for the metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How a request counts while it is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Read,
    Write,
    /// A stream, which is not counted as in flight.
    LongRunning,
}

/// Counts the reads and writes in flight.
#[derive(Debug, Default)]
pub struct InFlight {
    reads: Arc<AtomicUsize>,
    writes: Arc<AtomicUsize>,
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlightGuard(Option<Arc<AtomicUsize>>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        if let Some(counter) = &self.0 {
            counter.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl InFlight {
    pub fn enter(&self, kind: RequestKind) -> InFlightGuard {
        let counter = match kind {
            RequestKind::Read => &self.reads,
            RequestKind::Write => &self.writes,
            RequestKind::LongRunning => return InFlightGuard(None),
        };
        counter.fetch_add(1, Ordering::Relaxed);
        InFlightGuard(Some(Arc::clone(counter)))
    }

    /// Returns the number of reads and writes in flight.
    pub fn counts(&self) -> (usize, usize) {
        (self.reads.load(Ordering::Relaxed), self.writes.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_reads_and_writes_while_in_flight() {
        let in_flight = InFlight::default();
        let read = in_flight.enter(RequestKind::Read);
        let _write = in_flight.enter(RequestKind::Write);
        let _stream = in_flight.enter(RequestKind::LongRunning);
        assert_eq!(in_flight.counts(), (1, 1));
        drop(read);
        assert_eq!(in_flight.counts(), (0, 1));
    }
}
