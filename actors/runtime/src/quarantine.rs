//! Crash loop protection: if kactor crashes several times while handling the same object, it skips that object from
//! then on.
//!
//! The API server, the store, the controllers and the node share one process. If one object aborts that process (a
//! stack overflow, the OOM killer), the process aborts again after each start, and nobody can reach the API to delete
//! the object.
//!
//! After an unclean exit, each piece of work on an object writes the object's identity into a slot of the file
//! `in-progress` and clears the slot when it returns. The slots are not synced: the page cache outlives the process.
//! The next start counts a crash for each object still in a slot. A host that was stopped cleanly writes nothing, so
//! normal operation costs no system calls.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use kactor_protocol::Timestamp;
use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile, OpenMode};

mod history;

use history::CrashHistory;
pub use history::{ObjectId, ObjectVersion};

const IN_PROGRESS_FILE: &str = "in-progress";
/// Lists the objects that were in progress during earlier crashes. Removing it lifts every quarantine.
pub const HISTORY_FILE: &str = "history.json";
/// Number of slots in the file; more than the number of threads that work on objects. Work that finds no free slot is
/// not recorded.
const SLOTS: usize = 32;
/// Size of a slot; enough for the longest key with a UID and a generation.
const SLOT_BYTES: usize = 1024;
/// The slot for the last object whose handling panicked. It is needed because repeated panics terminate the process
/// only after unwinding has cleared the regular slot.
const PANIC_SLOT: usize = 0;
const HISTORY_BYTES_MAX: u64 = 1 << 20;

/// The reason of the Event that reports a quarantined object.
pub const EVENT_REASON: &str = "Quarantined";

/// The quarantined objects of this host, and the record of which objects are being handled. The default value records
/// and quarantines nothing.
#[derive(Clone, Default)]
pub struct Quarantine(Option<Arc<QuarantineState>>);

struct QuarantineState {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    objects: Vec<ObjectVersion>,
    /// Present after an unclean exit.
    slots: Option<Arc<Slots>>,
}

struct Slots {
    file: Arc<dyn DiskFile>,
    free: Mutex<Vec<usize>>,
}

impl Quarantine {
    /// Reads the files that the previous run left in `dir` and marks this run as started. Call [`Self::close`] on a
    /// clean stop.
    ///
    /// The caller must sync the files, or a slot that reached the disk counts again after every power cut.
    ///
    /// Never fails, because a host must start on a full disk: errors are logged and leave this run unprotected.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, now: Timestamp) -> Self {
        let read = |name: &str| read_file(&*disk, &dir.join(name));
        let saved = read(HISTORY_FILE).unwrap_or_default();
        let mut history = CrashHistory::parse(&saved);
        let previous_in_progress = read(IN_PROGRESS_FILE).ok();
        let in_progress = previous_in_progress
            .iter()
            .flat_map(|it| it.chunks(SLOT_BYTES))
            .filter_map(decode_slot);
        let previous = history.clone();
        history.record_exit(in_progress.collect(), now);
        // The slots are cleared before the history is saved, so that a crash in between is not counted twice.
        let file = mark_started(&*disk, dir).inspect_err(|error| {
            tracing::warn!(%error, dir = %dir.display(), "failed to set up crash loop detection");
        });
        if history != previous
            && let Err(error) = save(&*disk, dir, &history)
        {
            tracing::warn!(%error, dir = %dir.display(), "failed to save the crash history");
        }
        let slots = file.ok().filter(|_| previous_in_progress.is_some()).map(|file| {
            Arc::new(Slots { file, free: Mutex::new((PANIC_SLOT + 1..SLOTS).collect()) })
        });
        let objects = history.quarantined();
        Self(Some(Arc::new(QuarantineState { disk, dir: dir.to_owned(), objects, slots })))
    }

    /// Records a clean shutdown.
    pub fn close(&self) {
        if let Some(state) = &self.0 {
            // If removal fails, the next run treats this exit as unclean and tracks its objects, which does no harm.
            let _ = state.disk.remove_file(&state.dir.join(IN_PROGRESS_FILE));
        }
    }

    /// The quarantined versions, including those that have since been changed or deleted.
    pub fn objects(&self) -> &[ObjectVersion] {
        self.0.as_ref().map_or(&[], |state| &state.objects)
    }

    /// Whether the object must not be handled. Changing its spec or deleting it creates a new generation.
    pub fn contains(&self, object: ObjectId<'_>) -> bool {
        self.objects().iter().any(|it| it.matches(object))
    }

    /// The message that Events and `kactor status` show for a quarantined object.
    pub fn explanation(&self) -> String {
        let file = self.0.as_ref().map(|state| state.dir.join(HISTORY_FILE)).unwrap_or_default();
        format!(
            "kactor crashed repeatedly while handling this object and now ignores it. Change or delete the object; \
             to retry it unchanged, remove {} on that host and restart kactor",
            file.display()
        )
    }

    /// Runs `work`. A crash during `work`, or in work that it hands to other threads, is attributed to the object.
    pub fn run<T>(&self, object: ObjectId<'_>, work: impl FnOnce() -> T) -> T {
        let _entered = self.marker(object).map(InProgressMarker::enter);
        work()
    }

    /// Like [`Self::run`], for each poll of a future.
    pub fn track<F: Future>(&self, object: ObjectId<'_>, future: F) -> TrackedFuture<F> {
        TrackedFuture { marker: self.marker(object), future: Box::pin(future) }
    }

    fn marker(&self, object: ObjectId<'_>) -> Option<InProgressMarker> {
        let slots = self.0.as_ref()?.slots.clone()?;
        let record = format!("{}\n{}\n{}\0", object.generation, object.uid, object.key);
        (record.len() <= SLOT_BYTES).then(|| InProgressMarker { slots, record: record.into() })
    }
}

fn decode_slot(slot: &[u8]) -> Option<ObjectVersion> {
    let record = slot.split(|byte| *byte == 0).next()?;
    let mut fields = std::str::from_utf8(record).ok()?.splitn(3, '\n');
    let generation = fields.next()?.parse().ok()?;
    let (uid, key) = (fields.next()?.to_owned(), fields.next()?.to_owned());
    Some(ObjectVersion { key, uid, generation })
}

fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.len()?.min(HISTORY_BYTES_MAX)).unwrap_or(0)];
    let length = file.read_at(0, &mut bytes)?;
    bytes.truncate(length);
    Ok(bytes)
}

/// Saves the history in place and without fsync: if a crash or a power failure damages it, it reads as empty, and the
/// next crashes rebuild it.
fn save(disk: &dyn Disk, dir: &Path, history: &CrashHistory) -> io::Result<()> {
    let (file, text) =
        (disk.open(&dir.join(HISTORY_FILE), OpenMode::ReadWriteCreate)?, history.to_json());
    file.write_all_at(0, &text)?;
    file.truncate(text.len() as u64)
}

/// Writes every slot, so that recording still works when the disk fills up later.
fn mark_started(disk: &dyn Disk, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
    disk.create_dir_all(dir)?;
    let file = disk.open(&dir.join(IN_PROGRESS_FILE), OpenMode::ReadWriteCreate)?;
    file.write_all_at(0, &vec![0; SLOTS * SLOT_BYTES])?;
    Ok(file)
}

impl Slots {
    fn write(&self, slot: usize, bytes: &[u8]) {
        // A failed write loses only this one record, and must not stop the work.
        let _ = self.file.write_all_at((slot * SLOT_BYTES) as u64, bytes);
    }
}

/// What to write into a slot while an object is handled.
#[derive(Clone)]
struct InProgressMarker {
    slots: Arc<Slots>,
    record: Arc<str>,
}

thread_local! {
    static CURRENT: RefCell<Option<InProgressMarker>> = const { RefCell::new(None) };
}

impl InProgressMarker {
    fn enter(self) -> MarkerGuard {
        let slot = self.slots.free.lock().pop();
        if let Some(slot) = slot {
            self.slots.write(slot, self.record.as_bytes());
        }
        let outer = CURRENT.replace(Some(self.clone()));
        MarkerGuard { marker: self, slot, outer }
    }
}

struct MarkerGuard {
    marker: InProgressMarker,
    slot: Option<usize>,
    outer: Option<InProgressMarker>,
}

impl Drop for MarkerGuard {
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
        let InProgressMarker { slots, record } = &self.marker;
        if std::thread::panicking() {
            slots.write(PANIC_SLOT, record.as_bytes());
        }
        if let Some(slot) = self.slot {
            slots.write(slot, &[0]);
            slots.free.lock().push(slot);
        }
    }
}

/// A future whose polls are recorded as work on one object.
pub struct TrackedFuture<F> {
    marker: Option<InProgressMarker>,
    future: Pin<Box<F>>,
}

/// Attributes `future` to the object that this thread is handling, if there is one.
pub(crate) fn inherit<F: Future>(future: F) -> TrackedFuture<F> {
    TrackedFuture { marker: CURRENT.with_borrow(Clone::clone), future: Box::pin(future) }
}

impl<F: Future> Future for TrackedFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let _entered = self.marker.clone().map(InProgressMarker::enter);
        self.future.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests;
