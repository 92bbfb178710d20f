//! What the threads of one operation share: its progress, its warnings, and whether it may still write.

use std::sync::Arc;

use kactor_volume_model::backup::{Phase, Progress};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use rustic_core::{ProgressBars, ProgressType, RusticProgress};

use crate::clock;
use crate::error::{Error, ErrorKind};

/// Maximum number of changed files, and of warnings, in a report.
const EXAMPLES_MAX: usize = 20;
const EXAMPLE_CHARS_MAX: usize = 500;

#[derive(Debug, Default)]
struct State {
    progress: Progress,
    warnings: Vec<String>,
    failure: Option<Error>,
    is_failure_lasting: bool,
    /// In seconds since the epoch; `None` without a lock.
    lock_expiry: Option<i64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    state: Arc<Mutex<State>>,
    /// Each of rustic's writes holds this for reading.
    writes: Arc<RwLock<()>>,
}

impl Status {
    /// Records an error that rustic would log and then ignore. The first one is the operation's result.
    pub fn fail(&self, error: Error) {
        self.state.lock().failure.get_or_insert(error);
    }

    pub fn check(&self) -> Result<(), Error> {
        self.state.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// A recorded failure is the cause of whatever error follows it.
    pub fn cause_of(&self, error: Error) -> Error {
        self.check().err().unwrap_or(error)
    }

    pub fn set_lock_expiry(&self, seconds: i64) {
        self.state.lock().lock_expiry = Some(seconds);
    }

    /// Fails once others may treat the lock as stale, such as after the machine was suspended.
    pub fn check_lock(&self) -> Result<(), Error> {
        if self.state.lock().lock_expiry.is_some_and(|it| it < clock::now().as_second()) {
            let message = "the lock on the repository has expired or was removed";
            return Err(Error::new(ErrorKind::Locked, message));
        }
        Ok(())
    }

    /// Fails if the operation may no longer write. The guard must be held until the write has ended.
    pub fn begin_write(&self) -> Result<RwLockReadGuard<'_, ()>, Error> {
        let guard = self.writes.read();
        self.check()?;
        self.check_lock()?;
        Ok(guard)
    }

    /// Rejects further writes, and waits for those in flight.
    pub fn end_writes(&self) {
        self.set_lock_expiry(0);
        drop(self.writes.write());
    }

    /// Records an error that the next attempt will probably meet again, unless it only follows from an earlier one.
    pub fn fail_lastingly(&self, error: Error) {
        let mut state = self.state.lock();
        state.is_failure_lasting |= state.failure.is_none();
        state.failure.get_or_insert(error);
    }

    pub fn is_failure_lasting(&self) -> bool {
        self.state.lock().is_failure_lasting
    }

    pub fn start(&self, phase: Phase, total_bytes: u64) {
        self.state.lock().progress = Progress { phase, done_bytes: 0, total_bytes };
    }

    pub fn advance(&self, bytes: u64) {
        let progress = &mut self.state.lock().progress;
        progress.done_bytes = progress.done_bytes.saturating_add(bytes);
    }

    pub fn progress(&self) -> Progress {
        let mut progress = self.state.lock().progress;
        if progress.total_bytes > 0 {
            // The total can be an estimate.
            progress.total_bytes = progress.total_bytes.max(progress.done_bytes);
        }
        progress
    }

    pub fn warn(&self, text: &str) {
        add_example(&mut self.state.lock().warnings, text);
    }

    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().warnings)
    }
}

pub(crate) fn add_example(examples: &mut Vec<String>, text: &str) {
    if examples.len() < EXAMPLES_MAX {
        let text: String = text.chars().take(EXAMPLE_CHARS_MAX).collect();
        if !examples.contains(&text) {
            examples.push(text);
        }
    }
}

impl ProgressBars for Status {
    fn progress(&self, progress_type: ProgressType, _prefix: &str) -> rustic_core::Progress {
        match progress_type {
            ProgressType::Bytes => rustic_core::Progress::new(self.clone()),
            ProgressType::Spinner | ProgressType::Counter => rustic_core::Progress::hidden(),
        }
    }
}

impl RusticProgress for Status {
    fn is_hidden(&self) -> bool {
        false
    }

    fn set_length(&self, len: u64) {
        self.state.lock().progress.total_bytes = len;
    }

    fn set_title(&self, _title: &str) {}

    fn inc(&self, inc: u64) {
        self.advance(inc);
    }

    fn finish(&self) {}
}
