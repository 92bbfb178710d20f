//! Records what a host's work waits for and what was decided, for `kactor top`, `queue`, `requests` and `decisions`.
//!
//! The hot paths store counters and typed facts in bounded buffers. Text is produced only for a query, and nothing here
//! runs on a timer.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::work::{QueueItem, QueueStatus, WindowStats};
use parking_lot::Mutex;

use crate::clock::Clock;

mod decisions;
mod field_writes;
mod meter;
mod report;
mod request_log;
mod requests;

pub use decisions::DecisionFacts;
pub use field_writes::{ChangedField, FieldWrite};
pub use meter::WindowMeter;
pub use requests::{
    RequestFacts, StageGuard, TrackedRequest, enter_stage, for_queue_item, inherit_request,
    record_failure, slow_wait,
};

/// Maximum length of a name or an error message in a record.
const TEXT_BYTES_MAX: usize = 400;

/// The records of one host. Clones share them.
#[derive(Clone)]
pub struct WorkRecords(Arc<WorkLogs>);

impl WorkRecords {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(WorkLogs { clock, requests: Mutex::default(), decisions: Mutex::default() }))
    }
}

struct WorkLogs {
    clock: Arc<dyn Clock>,
    requests: Mutex<request_log::RequestLog>,
    decisions: Mutex<decisions::DecisionLog>,
}

/// What an actor reports in `Inspect::work`.
#[derive(Default)]
pub struct ActorWork {
    pub status: QueueStatus,
    /// In any order. The runtime adds what a running item waits for.
    pub items: Vec<QueueItem>,
    pub finished: Option<WindowStats>,
    pub disk_syncs: Option<WindowStats>,
    pub round_trips: Vec<(HostId, Duration)>,
}

/// Shortens a text that a user controls to the length that a record may hold.
pub fn clip(text: &str) -> &str {
    let mut ends = (0..=text.len().min(TEXT_BYTES_MAX)).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}
