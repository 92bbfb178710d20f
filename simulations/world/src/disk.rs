//! The file system of a simulated host, which loses unsynced data in a crash.
//!
//! Writes go to a cache. A crash keeps a random subset of unsynced sectors, possibly torn, and may lose directory
//! entries whose directory was not synced. On request the disk flips bits, fails a sync (and then, like Linux, marks
//! the data clean), fills up, takes virtual time to sync, stalls, or crashes its host before a given operation. It
//! counts syncs per path, so that a test can count them between a proposal and its acknowledgment.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::{BoxFuture, Disk, DiskFile, OpenMode};
use kactor_runtime::watch;
use parking_lot::{Mutex, MutexGuard};

use crate::duration_range::DurationRange;
use crate::rng::SimRng;

mod crash_point;
mod directory;
mod sectors;

pub use crash_point::CrashKind;
use crash_point::{CrashCheck, CrashPoint};
use directory::{DirEntries, FileId, Inode};
use sectors::{PendingSync, Sectors};
pub use sectors::{SECTOR_BYTES, TornWrites};

/// The default capacity.
const DEFAULT_CAPACITY_BYTES: u64 = 1 << 40;

/// A simulated disk. Clones share the same state.
#[derive(Clone)]
pub struct FaultyDisk {
    state: Arc<Mutex<DiskState>>,
    on_change: Arc<dyn Fn(&str) + Send + Sync>,
    is_stalled: watch::Sender<bool>,
}

struct DiskState {
    rng: SimRng,
    entries: DirEntries,
    files: BTreeMap<FileId, Sectors>,
    next_file: u64,
    /// The number of crashes. Handles opened before the last one are invalid.
    generation: u64,
    syncs: BTreeMap<PathBuf, u64>,
    faults: DiskFaults,
}

struct DiskFaults {
    capacity_bytes: u64,
    sync_time: DurationRange,
    /// The number of upcoming syncs that fail.
    failing_syncs: u32,
    /// The number of upcoming writes that get a flipped bit.
    flipped_writes: u32,
    torn_writes: TornWrites,
    crash_point: CrashPoint,
}

impl FaultyDisk {
    /// `on_change` is called for every change, to record it in the trace.
    pub fn new(rng: SimRng, on_change: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let faults = DiskFaults {
            capacity_bytes: DEFAULT_CAPACITY_BYTES,
            sync_time: DurationRange::ZERO,
            failing_syncs: 0,
            flipped_writes: 0,
            torn_writes: TornWrites::InsideSectors,
            crash_point: CrashPoint::None,
        };
        let state = DiskState {
            rng,
            entries: DirEntries::default(),
            files: BTreeMap::new(),
            next_file: 0,
            generation: 0,
            syncs: BTreeMap::new(),
            faults,
        };
        let (state, on_change) = (Arc::new(Mutex::new(state)), Arc::new(on_change));
        Self { state, on_change, is_stalled: watch::Sender::new(false) }
    }

    /// Simulates power loss: randomly keeps or loses unsynced data. Existing handles then return errors.
    pub fn crash(&self) {
        let mut state = self.lock();
        state.generation += 1;
        let DiskState { rng, entries, files, faults, .. } = &mut *state;
        entries.crash(rng);
        let surviving: Vec<FileId> = entries.files().collect();
        files.retain(|id, _| surviving.contains(id));
        files.values_mut().for_each(|it| it.crash(rng, faults.torn_writes));
    }

    pub fn set_torn_writes(&self, torn: TornWrites) {
        self.lock().faults.torn_writes = torn;
    }

    /// Sets the capacity. Writes beyond it fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().faults.capacity_bytes = bytes;
    }

    /// Sets the virtual time that each sync takes.
    pub fn set_sync_time(&self, time: Duration) {
        self.set_sync_time_range(DurationRange::exactly(time));
    }

    /// Makes each sync take a random time within `range`.
    pub fn set_sync_time_range(&self, range: DurationRange) {
        self.lock().faults.sync_time = range;
    }

    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// No sync completes while the disk is stalled.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.send_replace(is_stalled);
    }

    pub fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    /// Waits for the time that a sync takes.
    async fn wait_for_sync(&self, time: Duration) {
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
        if self.is_stalled() {
            let _ = self.is_stalled.subscribe().wait_for(|it| !it).await; // This holds the sender.
        }
    }

    /// Silently flips one bit in each of the next `n` non-empty writes.
    pub fn corrupt_next_writes(&self, n: u32) {
        self.lock().faults.flipped_writes = n;
    }

    /// Leaves only `bytes` of free space. `None` restores the default capacity.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        let mut state = self.lock();
        let used = state.used_bytes();
        state.faults.capacity_bytes = bytes.map_or(DEFAULT_CAPACITY_BYTES, |it| used + it);
    }

    /// Makes the next `n` file syncs fail.
    pub fn fail_syncs(&self, n: u32) {
        self.lock().faults.failing_syncs = n;
    }

    /// Sets a crash point: the `nth` mutating file operation from now and all later ones fail, and the host must then
    /// be stopped (`take_crash`).
    pub fn crash_at_write(&self, nth: u64, kind: CrashKind) {
        self.lock().faults.crash_point = CrashPoint::Before { nth, kind };
    }

    /// Cancels the crash point unless it was already reached.
    pub fn cancel_crash_point(&self) {
        let mut state = self.lock();
        if matches!(state.faults.crash_point, CrashPoint::Before { .. }) {
            state.faults.crash_point = CrashPoint::None;
        }
    }

    /// Returns the kind of crash if the crash point was reached, and clears the crash point so that the disk works
    /// again.
    pub fn take_crash(&self) -> Option<CrashKind> {
        let mut state = self.lock();
        let CrashPoint::Reached(kind) = state.faults.crash_point else { return None };
        state.faults.crash_point = CrashPoint::None;
        Some(kind)
    }

    /// Counts one file operation toward the crash point. Also used by simulated storage that keeps its data elsewhere,
    /// such as the state machine database.
    ///
    /// # Errors
    /// Fails if the crash point has been reached.
    pub fn count_change(&self, operation: &str, path: &Path) -> io::Result<()> {
        self.check_crash_point(&mut self.lock(), operation, path)
    }

    fn check_crash_point(
        &self,
        state: &mut DiskState,
        operation: &str,
        path: &Path,
    ) -> io::Result<()> {
        let outcome = state.faults.crash_point.advance();
        if outcome == CrashCheck::CrashNow {
            (self.on_change)(&format!("crashes its host before it {operation} {}", path.display()));
        }
        match outcome {
            CrashCheck::Proceed => Ok(()),
            CrashCheck::CrashNow | CrashCheck::AlreadyCrashed => Err(stale_handle(path)),
        }
    }

    /// Flips one stored bit of a file. Returns whether the file has that byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u32) -> bool {
        let mut state = self.lock();
        let Some(Inode::File(id)) = state.entries.get(path) else { return false };
        let sectors =
            state.files.get_mut(&id).expect("a directory entry refers to an existing file");
        let offset = to_index(offset);
        let is_inside = offset < sectors.len();
        sectors.flip(offset, bit);
        is_inside
    }

    /// The number of completed syncs of one file or directory.
    pub fn syncs_of(&self, path: &Path) -> u64 {
        self.lock().syncs.get(path).copied().unwrap_or(0)
    }

    /// The total number of completed syncs.
    pub fn syncs(&self) -> u64 {
        self.lock().syncs.values().sum()
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }

    fn open_at(&self, path: &Path, mode: OpenMode) -> io::Result<SimFile> {
        let mut state = self.lock();
        let id = match (state.entries.get(path), mode) {
            (Some(Inode::File(_)), OpenMode::CreateNew) => return Err(already_exists(path)),
            (Some(Inode::File(id)), _) => id,
            (Some(Inode::Dir), _) => return Err(io_error(io::ErrorKind::IsADirectory, path)),
            (None, OpenMode::Read | OpenMode::ReadWrite) => return Err(not_found(path)),
            (None, OpenMode::ReadWriteCreate | OpenMode::CreateNew) => {
                state.check_parent_dir(path)?;
                self.check_crash_point(&mut state, "creates", path)?;
                state.next_file += 1;
                let id = FileId(state.next_file);
                state.files.insert(id, Sectors::default());
                state.entries.add(path, Inode::File(id));
                (self.on_change)(&format!("creates {}", path.display()));
                id
            }
        };
        let generation = state.generation;
        Ok(SimFile { disk: self.clone(), path: path.into(), id, generation, mode })
    }
}

impl DiskState {
    fn check_parent_dir(&self, path: &Path) -> io::Result<()> {
        match path.parent().map(|it| (it, self.entries.get(it))) {
            Some((_, Some(Inode::Dir))) => Ok(()),
            Some((_, Some(Inode::File(_)))) => Err(io_error(io::ErrorKind::NotADirectory, path)),
            _ => Err(not_found(path)),
        }
    }

    fn used_bytes(&self) -> u64 {
        // An unlinked file counts as free space, although open handles can still read it.
        self.entries.files().map(|it| self.files[&it].len() as u64).sum()
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(self.open_at(path, mode)?))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let mut dirs: Vec<&Path> = path.ancestors().collect();
        dirs.reverse();
        for dir in dirs {
            match state.entries.get(dir) {
                Some(Inode::Dir) => {}
                Some(Inode::File(_)) => return Err(io_error(io::ErrorKind::NotADirectory, dir)),
                None => {
                    self.check_crash_point(&mut state, "creates", dir)?;
                    state.entries.add(dir, Inode::Dir);
                }
            }
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let state = self.lock();
        match state.entries.get(path) {
            Some(Inode::Dir) => Ok(state.entries.list(path)),
            Some(Inode::File(_)) => Err(io_error(io::ErrorKind::NotADirectory, path)),
            None => Err(not_found(path)),
        }
    }

    fn exists(&self, path: &Path) -> bool {
        self.lock().entries.get(path).is_some()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.entries.get(from).ok_or_else(|| not_found(from))?;
        state.check_parent_dir(to)?;
        if from != to {
            self.check_crash_point(&mut state, "renames", from)?;
            state.entries.rename(from, to);
            (self.on_change)(&format!("renames {} to {}", from.display(), to.display()));
        }
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        match state.entries.get(path) {
            Some(Inode::File(_)) => {
                self.check_crash_point(&mut state, "removes", path)?;
                state.entries.remove(path);
            }
            Some(Inode::Dir) => return Err(io_error(io::ErrorKind::IsADirectory, path)),
            None => return Err(not_found(path)),
        }
        (self.on_change)(&format!("removes {}", path.display()));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        match state.entries.get(path) {
            Some(Inode::Dir) => {
                self.check_crash_point(&mut state, "removes", path)?;
                state.entries.remove(path);
            }
            Some(Inode::File(_)) => return Err(io_error(io::ErrorKind::NotADirectory, path)),
            None => return Err(not_found(path)),
        }
        (self.on_change)(&format!("removes {}", path.display()));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> BoxFuture<io::Result<()>> {
        let (disk, path) = (self.clone(), path.to_owned());
        Box::pin(async move {
            let (time, generation) = {
                let state = disk.lock();
                (state.faults.sync_time.sample(&state.rng), state.generation)
            };
            disk.wait_for_sync(time).await;
            let mut state = disk.lock();
            if state.generation != generation {
                return Err(stale_handle(&path));
            }
            if state.entries.get(&path) != Some(Inode::Dir) {
                return Err(not_found(&path));
            }
            disk.check_crash_point(&mut state, "syncs directory", &path)?;
            state.entries.sync(&path);
            *state.syncs.entry(path.clone()).or_default() += 1;
            (disk.on_change)(&format!("synced directory {}", path.display()));
            Ok(())
        })
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let state = self.lock();
        Ok(state.faults.capacity_bytes.saturating_sub(state.used_bytes()))
    }
}

struct SimFile {
    disk: FaultyDisk,
    path: PathBuf,
    id: FileId,
    generation: u64,
    mode: OpenMode,
}

impl SimFile {
    /// Locks the disk state. Fails if the host has crashed since this handle was opened.
    fn lock_if_valid(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.disk.lock();
        if state.generation == self.generation { Ok(state) } else { Err(stale_handle(&self.path)) }
    }

    fn change(&self, len: u64, change: impl FnOnce(&mut Sectors)) -> io::Result<()> {
        if self.mode == OpenMode::Read {
            return Err(io_error(io::ErrorKind::PermissionDenied, &self.path));
        }
        let mut state = self.lock_if_valid()?;
        let used = state.used_bytes();
        let capacity = state.faults.capacity_bytes;
        let file = &state.files[&self.id];
        let growth = len.saturating_sub(file.len() as u64);
        if used + growth > capacity && growth > 0 {
            return Err(io_error(io::ErrorKind::StorageFull, &self.path));
        }
        self.disk.check_crash_point(&mut state, "writes", &self.path)?;
        let file = state.files.get_mut(&self.id).expect("file data is removed only by a crash");
        change(file);
        Ok(())
    }

    /// Returns `data` with a flipped bit if this write should be corrupted.
    fn flipped(&self, data: &[u8]) -> Option<Vec<u8>> {
        let mut state = self.disk.lock();
        if state.faults.flipped_writes == 0 || data.is_empty() {
            return None;
        }
        state.faults.flipped_writes -= 1;
        let bit = state.rng.below(data.len() as u64 * 8);
        let mut data = data.to_vec();
        data[to_index(bit / 8)] ^= 1 << (bit % 8);
        (self.disk.on_change)(&format!("flips a bit of a write to {}", self.path.display()));
        Some(data)
    }

    /// Starts a sync and returns the data that it will make durable, or an injected failure.
    fn begin_sync(&self) -> io::Result<(PendingSync, Duration)> {
        let mut state = self.lock_if_valid()?;
        let DiskState { files, faults, rng, .. } = &mut *state;
        let file = files.get_mut(&self.id).expect("file data is removed only by a crash");
        if faults.failing_syncs > 0 {
            faults.failing_syncs -= 1;
            file.fail_sync(rng);
            (self.disk.on_change)(&format!("failed to sync {}", self.path.display()));
            return Err(io::Error::other(format!("{}: sync failed", self.path.display())));
        }
        Ok((file.snapshot(), faults.sync_time.sample(rng)))
    }

    fn end_sync(&self, snapshot: PendingSync) -> io::Result<()> {
        let mut state = self.lock_if_valid()?;
        self.disk.check_crash_point(&mut state, "syncs", &self.path)?;
        state
            .files
            .get_mut(&self.id)
            .expect("file data is removed only by a crash")
            .complete_sync(snapshot);
        *state.syncs.entry(self.path.clone()).or_default() += 1;
        (self.disk.on_change)(&format!("synced {}", self.path.display()));
        Ok(())
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let state = self.lock_if_valid()?;
        Ok(state.files[&self.id].read(to_index(offset), out))
    }

    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let flipped = self.flipped(data);
        let data = flipped.as_deref().unwrap_or(data);
        self.change(offset + data.len() as u64, |it| it.write(to_index(offset), data))?;
        (self.disk.on_change)(&format!(
            "wrote {} at {offset}: {}",
            self.path.display(),
            data.len()
        ));
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.lock_if_valid()?.files[&self.id].len() as u64)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.change(len, |it| {
            if to_index(len) > it.len() {
                it.set_len(to_index(len));
            }
        })
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.change(len, |it| it.set_len(to_index(len)))
    }

    fn sync_data(&self) -> BoxFuture<io::Result<()>> {
        let (disk, path) = (self.disk.clone(), self.path.clone());
        let (id, generation, mode) = (self.id, self.generation, self.mode);
        let file = SimFile { disk, path, id, generation, mode };
        Box::pin(async move {
            let (snapshot, time) = file.begin_sync()?;
            file.disk.wait_for_sync(time).await;
            file.end_sync(snapshot)
        })
    }
}

fn to_index(offset: u64) -> usize {
    usize::try_from(offset).expect("a simulated file fits in memory")
}

fn io_error(kind: io::ErrorKind, path: &Path) -> io::Error {
    io::Error::new(kind, format!("{}: {kind}", path.display()))
}

fn not_found(path: &Path) -> io::Error {
    io_error(io::ErrorKind::NotFound, path)
}

fn already_exists(path: &Path) -> io::Error {
    io_error(io::ErrorKind::AlreadyExists, path)
}

fn stale_handle(path: &Path) -> io::Error {
    io::Error::other(format!("{}: the host crashed since this file was opened", path.display()))
}

#[cfg(test)]
mod tests;
