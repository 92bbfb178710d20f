//! The single writer of the journal (the Raft WAL), with group commit: requests that arrive during a sync share the
//! next one.
//!
//! It runs on `Executor::Journal`, because syncs block. Votes and entries wait in one bounded FIFO queue. After a
//! failure every request fails, and the process must exit (`disk_failure.rs`).

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{Either, select};
use kactor_protocol::work::WindowStats;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::work::WindowMeter;
use kactor_store::SyncLatency;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::disk_failure::DiskFailure;
use crate::journal::{Journal, JournalError, JournalPosition, SegmentExtent};
use crate::journal_end;
use crate::raft_types::TypeConfig;
use crate::record::{JournalRecord, LogIdRecord};

/// Queue capacity. Senders wait when it is full.
const QUEUE_LEN: usize = 4096;
/// Maximum number of records per group commit.
const RECORDS_PER_SYNC_MAX: usize = 8192;
/// Interval between attempts to allocate a spare segment while the disk is full.
const SPARE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of recent syncs that percentiles are computed from.
const SYNC_SAMPLES_MAX: usize = 1024;

/// The callback to notify when records are durable.
pub(crate) enum WriteCallback {
    Raft(IOFlushed<TypeConfig>),
    Oneshot(oneshot::Sender<Result<(), Arc<JournalError>>>),
}

pub(crate) enum JournalRequest {
    Write {
        records: Vec<JournalRecord>,
        done: WriteCallback,
    },
    Purge {
        id: LogIdRecord,
        done: oneshot::Sender<Result<(), Arc<JournalError>>>,
    },
    /// Updates the file `journal-end`.
    RecordEnd {
        done: oneshot::Sender<()>,
    },
    ListExtents {
        done: oneshot::Sender<Vec<SegmentExtent>>,
    },
}

/// The writer's metrics, for status reports and inspection.
#[derive(Debug, Default)]
pub struct WriterStats {
    pub n_syncs: AtomicU64,
    pub sync_us_last: AtomicU64,
    pub sync_us_max: AtomicU64,
    /// The monotonic start time of the current sync, or 0 if there is none.
    pub syncing_since_us: AtomicU64,
    /// Likewise for all work on the current requests, including a purge and the allocation of a segment.
    busy_since_us: AtomicU64,
    /// Recent sync durations, newest last.
    recent_us: Mutex<VecDeque<u64>>,
    window: Mutex<WindowMeter>,
    pub journal_bytes: AtomicU64,
    pub journal_segments: AtomicU64,
    /// What can be written without allocating.
    pub unused_bytes: AtomicU64,
    /// Allocating a spare segment failed because the disk is full.
    pub is_full: AtomicBool,
    /// The number of sealed segments, which only a checkpoint can free.
    pub n_sealed: AtomicU64,
    /// Notified after a purge.
    pub segments_freed: Notify,
}

impl WriterStats {
    fn record_sync(&self, elapsed: Duration) {
        let us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.n_syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_us_last.store(us, Ordering::Relaxed);
        self.sync_us_max.fetch_max(us, Ordering::Relaxed);
        let mut recent = self.recent_us.lock();
        if recent.len() == SYNC_SAMPLES_MAX {
            recent.pop_front();
        }
        recent.push_back(us);
    }

    /// Returns the duration of the current sync so far, or else of the last one.
    pub fn sync_time(&self, now: Duration) -> Duration {
        match self.syncing_since_us.load(Ordering::Relaxed) {
            0 => Duration::from_micros(self.sync_us_last.load(Ordering::Relaxed)),
            since => now.saturating_sub(Duration::from_micros(since)),
        }
    }

    /// Returns how long the current requests have waited for the disk, or else zero.
    pub fn sync_wait(&self, now: Duration) -> Duration {
        match self.busy_since_us.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => now.saturating_sub(Duration::from_micros(since)),
        }
    }

    /// The syncs of the last seconds. The current one counts too, because it may never end.
    pub fn recent_syncs(&self, now: Duration) -> WindowStats {
        let mut window = *self.window.lock();
        if self.syncing_since_us.load(Ordering::Relaxed) != 0 {
            window.record(now, self.sync_time(now));
        }
        window.stats(now)
    }

    fn update_sizes(&self, journal: &Journal) {
        self.journal_bytes.store(journal.bytes(), Ordering::Relaxed);
        self.unused_bytes.store(journal.unused_bytes(), Ordering::Relaxed);
        self.journal_segments.store(journal.n_segments(), Ordering::Relaxed);
        self.n_sealed.store(journal.n_sealed(), Ordering::Relaxed);
    }

    pub fn latency(&self) -> SyncLatency {
        let recent = self.recent_us.lock();
        let mut sorted: Vec<u64> = recent.iter().copied().collect();
        drop(recent);
        sorted.sort_unstable();
        // The rank is rounded down, so that one slow sync among a few is not their 99th percentile.
        let percentile = |n: usize| match sorted.len() {
            0 => 0,
            len => sorted[(len - 1) * n / 100],
        };
        SyncLatency {
            n_recent: sorted.len() as u64,
            p50_us: percentile(50),
            p99_us: percentile(99),
        }
    }
}

/// A handle for sending requests to the writer task.
#[derive(Clone)]
pub(crate) struct JournalWriter {
    requests: mpsc::Sender<JournalRequest>,
    pub stats: Arc<WriterStats>,
    pub segment_bytes: u64,
    failure: DiskFailure,
}

impl JournalWriter {
    pub fn start(env: &Env, journal: Journal, failure: DiskFailure) -> Self {
        let (requests, queue) = mpsc::channel(QUEUE_LEN);
        let stats = Arc::new(WriterStats::default());
        stats.update_sizes(&journal);
        let writer = Self { requests, stats, segment_bytes: journal.segment_bytes(), failure };
        let recorded_end = journal.end();
        let (stats, failure) = (writer.stats.clone(), writer.failure.clone());
        env.spawn(
            Executor::Journal,
            WriterTask { env: env.clone(), journal, queue, stats, failure, recorded_end }.run(),
        );
        writer
    }

    pub async fn send(&self, request: JournalRequest) -> Result<(), Arc<JournalError>> {
        self.requests.send(request).await.map_err(|_| self.report_stopped())
    }

    /// Writes the records, and returns once they are durable.
    pub async fn write(&self, records: Vec<JournalRecord>) -> Result<(), Arc<JournalError>> {
        let (done, result) = oneshot::channel();
        self.send(JournalRequest::Write { records, done: WriteCallback::Oneshot(done) }).await?;
        result.await.unwrap_or_else(|_| Err(self.report_stopped()))
    }

    /// Waits until all earlier requests are durable.
    pub async fn flushed(&self) -> Result<(), Arc<JournalError>> {
        self.write(Vec::new()).await
    }

    pub async fn purge(&self, id: LogIdRecord) -> Result<(), Arc<JournalError>> {
        let (done, result) = oneshot::channel();
        self.send(JournalRequest::Purge { id, done }).await?;
        result.await.unwrap_or_else(|_| Err(self.report_stopped()))
    }

    /// Durably records where the journal ends after all earlier requests. Errors are reported as disk failures.
    pub async fn record_end(&self) {
        let (done, result) = oneshot::channel();
        let _ = self.requests.send(JournalRequest::RecordEnd { done }).await;
        let _ = result.await;
    }

    /// Returns the durable part of each segment, or nothing if the writer has stopped.
    pub async fn extents(&self) -> Vec<SegmentExtent> {
        let (done, result) = oneshot::channel();
        let _ = self.requests.send(JournalRequest::ListExtents { done }).await;
        result.await.unwrap_or_default()
    }

    /// Reports that the writer task is gone, which is treated like a failed sync.
    fn report_stopped(&self) -> Arc<JournalError> {
        let error = Arc::new(JournalError::Poisoned);
        self.failure.report(&*error);
        error
    }
}

struct WriterTask {
    env: Env,
    journal: Journal,
    queue: mpsc::Receiver<JournalRequest>,
    stats: Arc<WriterStats>,
    failure: DiskFailure,
    /// The position in the file `journal-end`.
    recorded_end: JournalPosition,
}

impl WriterTask {
    async fn run(mut self) {
        while let Some(first) = self.next_request().await {
            let now_us = u64::try_from(self.env.monotonic().as_micros()).unwrap_or(u64::MAX);
            self.stats.busy_since_us.store(now_us.max(1), Ordering::Relaxed);
            self.group_commit(first).await;
            self.prepare_spare();
            // From now on, the loss of this whole segment is detected even after a crash.
            if self.recorded_end.offset == 0
                || self.recorded_end.segment < self.journal.end().segment
            {
                self.record_end().await;
            }
            self.stats.busy_since_us.store(0, Ordering::Relaxed);
        }
    }

    async fn record_end(&mut self) {
        let end = self.journal.end();
        assert!(end >= self.recorded_end, "the journal's end never moves back");
        // Nothing may be synced after a disk failure.
        if end == self.recorded_end || self.failure.message().is_some() {
            return;
        }
        match journal_end::write(&self.env.disk, self.journal.store_dir(), end).await {
            Ok(()) => self.recorded_end = end,
            Err(error) => self.failure.report(&error),
        }
    }

    /// Waits for the next request. While the disk is full, writes are rejected and no request may arrive, so this also
    /// retries allocating a spare segment.
    async fn next_request(&mut self) -> Option<JournalRequest> {
        while self.stats.is_full.load(Ordering::Relaxed) {
            let retry_delay =
                pin!(self.env.clock.sleep_until(self.env.monotonic() + SPARE_RETRY_INTERVAL));
            match select(pin!(self.queue.recv()), retry_delay).await {
                Either::Left((request, _)) => return request,
                Either::Right(_) => {}
            }
            self.prepare_spare();
        }
        self.queue.recv().await
    }

    /// Drains the queue, syncs everything together, then completes the requests.
    async fn group_commit(&mut self, first: JournalRequest) {
        let mut records = Vec::new();
        let mut callbacks = Vec::new();
        let mut last_request = None;
        let mut next = Some(first);
        while let Some(request) = next {
            match request {
                JournalRequest::Write { records: request_records, done } => {
                    records.extend(request_records);
                    callbacks.push(done);
                }
                other => {
                    last_request = Some(other);
                    break;
                }
            }
            if records.len() >= RECORDS_PER_SYNC_MAX {
                break;
            }
            next = self.queue.try_recv().ok();
        }
        if !callbacks.is_empty() {
            let written = self.write(&records).await;
            callbacks.into_iter().for_each(|it| complete_request(it, &written));
        }
        match last_request {
            Some(JournalRequest::Purge { id, done }) => {
                let purged = self.journal.purge(id).await.map_err(|error| self.fail(error));
                self.stats.n_sealed.store(self.journal.n_sealed(), Ordering::Relaxed);
                self.stats.segments_freed.notify_waiters();
                let _ = done.send(purged);
            }
            Some(JournalRequest::RecordEnd { done }) => {
                self.record_end().await;
                let _ = done.send(());
            }
            Some(JournalRequest::ListExtents { done }) => drop(done.send(self.journal.extents())),
            Some(JournalRequest::Write { .. }) | None => {}
        }
    }

    async fn write(&mut self, records: &[JournalRecord]) -> Result<(), Arc<JournalError>> {
        if records.is_empty() {
            // A flush request only waits for earlier writes, so there is no sync to count.
            return self.journal.write(records).await.map_err(|error| self.fail(error));
        }
        let start = self.env.monotonic();
        let start_us = u64::try_from(start.as_micros()).unwrap_or(u64::MAX).max(1);
        self.stats.syncing_since_us.store(start_us, Ordering::Relaxed);
        let written = self.journal.write(records).await;
        self.stats.syncing_since_us.store(0, Ordering::Relaxed);
        let elapsed = self.env.monotonic().saturating_sub(start);
        self.stats.record_sync(elapsed);
        self.stats.window.lock().record(start + elapsed, elapsed);
        written.map_err(|error| self.fail(error))
    }

    fn fail(&self, error: JournalError) -> Arc<JournalError> {
        let error = Arc::new(error);
        self.failure.report(&*error);
        error
    }

    /// Allocates the next segment after completing requests, so that no write waits for it. An error means a full disk
    /// and is not fatal. `is_full` is also cleared when a purge frees a segment for reuse.
    fn prepare_spare(&mut self) {
        let is_full = self.journal.needs_spare() && self.journal.prepare_spare().is_err();
        self.stats.is_full.store(is_full, Ordering::Relaxed);
        self.stats.update_sizes(&self.journal);
    }
}

fn complete_request(done: WriteCallback, result: &Result<(), Arc<JournalError>>) {
    match done {
        WriteCallback::Raft(flushed) => {
            flushed.io_completed(result.clone().map_err(std::io::Error::other));
        }
        WriteCallback::Oneshot(sender) => {
            let _ = sender.send(result.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_sync_is_not_the_99th_percentile() {
        let stats = WriterStats::default();
        stats.record_sync(Duration::from_secs(1));
        for n_recent in 2..=200 {
            stats.record_sync(Duration::from_micros(7));
            assert_eq!(stats.latency(), SyncLatency { n_recent, p50_us: 7, p99_us: 7 });
        }
        for _ in 0..3 {
            stats.record_sync(Duration::from_secs(1));
        }
        assert_eq!(stats.latency().p99_us, 1_000_000);
    }

    #[test]
    fn percentiles_cover_only_recent_syncs() {
        let stats = WriterStats::default();
        assert_eq!(stats.latency(), SyncLatency::default());
        stats.record_sync(Duration::from_micros(7));
        assert_eq!(stats.latency(), SyncLatency { n_recent: 1, p50_us: 7, p99_us: 7 });
        stats.record_sync(Duration::from_secs(9));
        for us in 1..=SYNC_SAMPLES_MAX as u64 {
            stats.record_sync(Duration::from_micros(us));
        }
        let n_samples = SYNC_SAMPLES_MAX as u64;
        assert_eq!(stats.latency(), SyncLatency { n_recent: n_samples, p50_us: 512, p99_us: 1013 });
        assert_eq!(
            stats.sync_us_max.load(Ordering::Relaxed),
            9_000_000,
            "the maximum is never reset"
        );
    }
}
