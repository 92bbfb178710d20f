//! A bounded queue of events from the controllers and the scheduler, and the task that writes them as Kubernetes Events
//! one at a time.
//!
//! Recording never blocks: if the queue is full, the event is dropped and counted. The caller supplies the function
//! that sends a write, because this crate does not depend on the API.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kactor_runtime::env::{BoxFuture, Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use tokio::sync::mpsc;

use super::{EventCorrelator, EventSeverity, EventWrite, InvolvedObject, ObjectEvent};
use crate::reflector::SharedCache;

const PUMP: TaskSpec = TaskSpec::new("event-writer", Executor::Api, "writes queued Events");
const QUEUE_LEN_MAX: usize = 1024;
/// The correlator forgets deleted objects each time it has seen this many events.
const EVENTS_PER_SWEEP: u64 = 256;

/// The result of an Event write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventWriteResult {
    Written,
    /// The Event to increment no longer exists.
    NotFound,
    Rejected,
}

/// Sends one write to the API on behalf of the given reporting controller.
pub type EventWriteFn =
    Arc<dyn Fn(Arc<str>, EventWrite) -> BoxFuture<EventWriteResult> + Send + Sync>;

struct QueuedEvent {
    reporter: Arc<str>,
    event: ObjectEvent,
    regarding: InvolvedObject,
    is_unique: bool,
}

/// Records Kubernetes Events. Clones share the queue.
#[derive(Clone)]
pub struct EventWriter {
    cache: SharedCache,
    queue: mpsc::Sender<QueuedEvent>,
    n_dropped: Arc<AtomicU64>,
}

impl EventWriter {
    /// Spawns the writer task, which exits when the last clone is dropped.
    pub fn start(env: &Env, cache: SharedCache, write: EventWriteFn) -> Self {
        let (queue, mut receiver) = mpsc::channel(QUEUE_LEN_MAX);
        let (clock, objects) = (env.clone(), cache.clone());
        env.start_pump(PUMP, async move || {
            write_events(&clock, &objects, &mut receiver, &write).await
        });
        Self { cache, queue, n_dropped: Arc::default() }
    }

    /// Queues the event, unless its severity is `Trace` or its object does not exist.
    pub fn record(&self, reporter: &Arc<str>, event: &ObjectEvent) {
        self.enqueue(reporter, event, false);
    }

    /// Like `record`, for an event that happens only once in the life of its object. It is not deduplicated.
    pub fn record_unique(&self, reporter: &Arc<str>, event: &ObjectEvent) {
        self.enqueue(reporter, event, true);
    }

    fn enqueue(&self, reporter: &Arc<str>, event: &ObjectEvent, is_unique: bool) {
        if event.severity == EventSeverity::Trace {
            return;
        }
        let Some(meta) = self.cache.snapshot().meta(&event.object).cloned() else { return };
        let regarding = InvolvedObject {
            api_version: meta.api_version.clone(),
            kind: meta.kind.clone(),
            uid: meta.uid.clone(),
            resource_version: meta.revision.to_string(),
        };
        let queued =
            QueuedEvent { reporter: reporter.clone(), event: event.clone(), regarding, is_unique };
        if self.queue.try_send(queued).is_err() {
            self.n_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The number of events dropped because the queue was full.
    pub fn n_dropped(&self) -> u64 {
        self.n_dropped.load(Ordering::Relaxed)
    }
}

async fn write_events(
    env: &Env,
    cache: &SharedCache,
    receiver: &mut mpsc::Receiver<QueuedEvent>,
    write: &EventWriteFn,
) {
    // `write` records its errors, because only it knows their causes.
    let write = async |reporter: Arc<str>, event_write: EventWrite| {
        let result = write(reporter, event_write).await;
        if matches!(result, EventWriteResult::Written) {
            report::success();
        }
        result
    };
    let (mut correlator, mut n_seen) = (EventCorrelator::default(), 0_u64);
    report::waits_for("an event");
    while let Some(QueuedEvent { reporter, event, regarding, is_unique }) = receiver.recv().await {
        report::show("queued", receiver.len());
        if is_unique {
            let event_write = correlator.record_unique(&reporter, &event, &regarding, env.wall());
            write(reporter, event_write).await;
            continue;
        }
        n_seen += 1;
        if n_seen.is_multiple_of(EVENTS_PER_SWEEP) {
            let objects = cache.snapshot();
            correlator.forget_deleted_objects(|key| objects.meta(key).is_some());
        }
        let Some(event_write) = correlator.record(&reporter, &event, &regarding, env.wall()) else {
            continue;
        };
        let key = match &event_write {
            EventWrite::Create { key, .. } | EventWrite::Increment { key, .. } => key.clone(),
        };
        match write(reporter.clone(), event_write).await {
            EventWriteResult::Written => {}
            EventWriteResult::Rejected => correlator.forget_event(&key),
            EventWriteResult::NotFound => {
                correlator.forget_event(&key);
                if let Some(retry) = correlator.record(&reporter, &event, &regarding, env.wall()) {
                    write(reporter, retry).await;
                }
            }
        }
    }
}
