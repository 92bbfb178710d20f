//! The state machine database in sled. Client writes are acknowledged without waiting for it. It is fully synced at
//! each checkpoint.
//!
//! On Linux, sled's `flush` uses `sync_file_range` rather than fdatasync, so we fdatasync sled's files afterwards. A
//! checkpoint has three steps: write and sync the new object versions; write and sync the checkpoint record in its own
//! tree; remove compacted versions, which a crash may undo. Each step is safe on its own (`row_filter.rs`). The
//! removals are synced too, because an unnoticed write failure would leave a hole in sled's log ahead of the next
//! checkpoint (`sync_marker.rs`).
//!
//! Two features of sled 0.34 are avoided because they have process-wide effects. `apply_batch` and transactions are the
//! only users of its global write lock, on which two databases were observed to deadlock. Reopening a database is
//! avoided because its file stays locked for a while after it is dropped. So `replace` writes a new sled database (a
//! generation) at its final path, and the `current` file points to the generation once it is complete. `replace` is
//! also the recovery from an error, after which sled accepts no more writes. A failed database may even be impossible
//! to close (`Generation::check_write`).
//!
//! The feature level of a generation's first checkpoint selects its format. So a database changes to format 3 at its
//! first rewrite after the cluster has raised the level, and older kactor versions can read it until then.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_state::{BodyCopy, ClusterState, LEVEL_VERSION_FILE, RangeChecksum, VersionRecord};

use super::cold_bodies::ColdBodySelector;
use super::garbage;
use super::row_filter::{ClassifiedRows, RowClassifier};
use super::version_file::VersionFile;
use super::{
    CheckpointMeta, CheckpointRecord, DirtyRows, LoadedCheckpoint, STATE_DB_FORMAT, StateDb,
    StateDbError, repair, row_key, row_revision, sync_marker,
};

/// The format whose rows contain the versions.
const FORMAT_INLINE: u32 = 2;
/// The format whose rows refer to the version file.
const FORMAT_VERSION_FILE: u32 = 3;
const CACHE_BYTES: u64 = 1 << 20;
const SEGMENT_BYTES: usize = 256 << 10;
/// The tree name and key of the checkpoint record.
const CHECKPOINT_KEY: &[u8] = b"checkpoint";
/// The key of the metadata row in format 1, stored among the versions.
const META_ROW: &[u8] = b"meta";
const CURRENT_FILE: &str = "current";
/// The number of failed databases that cannot be closed. Each leaks up to its state's size in memory until the process
/// exits.
static N_LEAKED: AtomicU32 = AtomicU32::new(0);
const LEAKED_MAX: u32 = 4;

pub struct SledStateDb {
    dir: PathBuf,
    generation: Generation,
    /// A generation written in advance for a later `replace`.
    prepared: Option<(CheckpointMeta, Generation)>,
    /// The highest generation number used. Numbers are not reused, because a failed database may still write to its
    /// directory.
    highest_generation: u64,
    /// The revision of the last checkpoint. Newer rows are not committed.
    checkpoint_revision: Revision,
    /// Keys from an interrupted checkpoint, to remove before the next rows are written.
    uncommitted: BTreeSet<Bytes>,
    /// Keys of compacted versions, to remove after the next checkpoint.
    compacted: Vec<Bytes>,
}

/// One sled database.
struct Generation {
    number: u64,
    path: PathBuf,
    rows: sled::Db,
    checkpoint_tree: sled::Tree,
    has_checkpoint: bool,
    /// `None` before format 3.
    versions: Option<VersionFile>,
    /// The bodies that `take_cold_bodies` has not returned yet.
    cold_bodies: Vec<BodyCopy>,
    /// Blobs that are already synced. sled never rewrites a blob.
    synced_blobs: BTreeSet<OsString>,
    /// Whether closing the database would block forever, after a failed write.
    is_unclosable: bool,
    #[cfg(test)]
    fail_point: test_hooks::FailPoint,
}

impl SledStateDb {
    /// Opens the generation that the `current` file refers to. Removes all other generations first, to free their
    /// space.
    pub fn open(dir: &Path) -> Result<Self, StateDbError> {
        fs::create_dir_all(dir).map_err(io_error("creating", dir))?;
        let existing = list_generations(dir)?;
        let current = read_current(dir)?;
        let number = match current {
            Some(number) if !existing.contains(&number) => {
                return Err(StateDbError::MissingGeneration {
                    path: dir.join(CURRENT_FILE),
                    generation: number,
                });
            }
            Some(number) => number,
            // A new directory, or one whose first start was interrupted.
            None => existing.last().copied().unwrap_or(1),
        };
        if current.is_some() {
            for other in existing.into_iter().filter(|it| *it != number) {
                remove_generation(dir, other)?;
            }
        }
        let generation = Generation::open(dir, number)?;
        sync_dir(dir)?;
        if current.is_none() {
            write_current(dir, number)?;
        }
        Ok(Self {
            dir: dir.to_owned(),
            generation,
            prepared: None,
            highest_generation: number,
            checkpoint_revision: Revision::ZERO,
            uncommitted: BTreeSet::new(),
            compacted: Vec::new(),
        })
    }

    fn checkpoint_record(
        &self,
    ) -> Result<Option<(CheckpointMeta, Option<RangeChecksum>)>, StateDbError> {
        let Generation { rows, checkpoint_tree: checkpoint, .. } = &self.generation;
        if let Some(row) =
            checkpoint.get(CHECKPOINT_KEY).map_err(self.generation.io_error("reading"))?
        {
            let CheckpointRecord { meta, n_objects, hash_sum } = self.generation.decode(&row)?;
            return Ok(Some((meta, Some(RangeChecksum { n_objects, hash_sum }))));
        }
        match rows.get(META_ROW).map_err(self.generation.io_error("reading"))? {
            Some(row) => Ok(Some((self.generation.decode(&row)?, None))),
            None => Ok(None),
        }
    }

    fn read(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        let path = self.generation.path.clone();
        let Some((meta, checksum)) = self.checkpoint_record()? else {
            // The first checkpoint may have been interrupted. In that case the journal still has every entry.
            for row in self.generation.rows.iter().keys() {
                let key = row.map_err(self.generation.io_error("reading"))?;
                self.uncommitted.insert(Bytes::copy_from_slice(&key));
            }
            return Ok(None);
        };
        if meta.format > STATE_DB_FORMAT {
            return Err(StateDbError::UnsupportedFormat { found: meta.format });
        }
        self.generation.has_checkpoint = true;
        if meta.format >= FORMAT_VERSION_FILE {
            self.generation.open_version_file()?;
        }
        let mut cold = ColdBodySelector::default();
        let mut classifier = RowClassifier::new(&meta.state);
        for row in self.generation.rows.scan_prefix(b"/") {
            let (_, value) = row.map_err(self.generation.io_error("reading"))?;
            let Some(versions) = &self.generation.versions else {
                classifier.push(self.generation.decode(&value)?);
                continue;
            };
            let location = self.generation.decode(&value)?;
            let record = versions.read(location).map_err(io_error("reading", &path))?;
            if record.revision <= meta.state.revision {
                cold.push(&record, location);
            }
            classifier.push(record);
        }
        let ClassifiedRows { retained, uncommitted, compacted } = classifier.finish();
        let mut state = ClusterState::from_records(meta.state.clone(), retained)?;
        if let Some(expected) = checksum.filter(|it| *it != state.checksum()) {
            let (found, expected) = (state.n_objects(), expected.n_objects);
            return Err(StateDbError::ChecksumMismatch { path, found, expected });
        }
        if let Some(versions) = &self.generation.versions {
            cold.finish(versions).for_each(|it| state.use_body_copy(it));
        }
        self.checkpoint_revision = meta.state.revision;
        self.uncommitted =
            uncommitted.into_iter().map(|(key, revision)| row_key(&key, revision)).collect();
        self.compacted =
            compacted.into_iter().map(|(key, revision)| row_key(&key, revision)).collect();
        if checksum.is_none() {
            self.compacted.push(Bytes::from_static(META_ROW));
        }
        Ok(Some(LoadedCheckpoint { meta, state }))
    }
}

impl StateDb for SledStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        let loaded = self.read()?;
        // sled may complete half-finished operations even during reads.
        self.generation.sync_and_mark()?;
        garbage::collect();
        Ok(loaded)
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        let generation = &mut self.generation;
        sync_marker::clear(&generation.path)?;
        for key in std::mem::take(&mut self.uncommitted) {
            generation.remove(&key)?;
        }
        let records = rows.iter().filter_map(|((key, revision), row)| match row {
            // This version was created and compacted since the last checkpoint. If it was a tombstone, it must hide the
            // older versions on disk until they are removed.
            None if *revision > self.checkpoint_revision => {
                Some(VersionRecord::new(key.clone(), *revision, None))
            }
            _ => row.clone(),
        });
        generation.write_versions(records, meta, None)?;
        let removed = rows.iter().filter(|(_, row)| row.is_none());
        self.compacted.extend(removed.map(|((key, revision), _)| row_key(key, *revision)));
        generation.sync()?;
        generation.commit_checkpoint(meta, checksum)?;
        self.checkpoint_revision = meta.state.revision;
        for key in std::mem::take(&mut self.compacted) {
            generation.remove(&key)?;
        }
        generation.sync_and_mark()?;
        garbage::collect();
        Ok(())
    }

    fn prepare(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        let next = self.write_generation(state, meta)?;
        self.prepared = Some((meta.clone(), next));
        Ok(())
    }

    fn discard_prepared(&mut self) {
        if let Some((_, unused)) = self.prepared.take() {
            self.remove(unused);
        }
    }

    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        let next = match self.prepared.take_if(|it| it.0 == *meta) {
            Some((_, next)) => next,
            None => self.write_generation(state, meta)?,
        };
        if let Err(error) = write_current(&self.dir, next.number) {
            self.prepared = Some((meta.clone(), next));
            return Err(error);
        }
        let old = std::mem::replace(&mut self.generation, next);
        (self.uncommitted, self.compacted) = (BTreeSet::new(), Vec::new());
        self.checkpoint_revision = meta.state.revision;
        self.remove(old);
        garbage::collect();
        Ok(())
    }

    fn take_cold_bodies(&mut self) -> Vec<BodyCopy> {
        std::mem::take(&mut self.generation.cold_bodies)
    }

    fn bytes_on_disk(&self) -> u64 {
        dir_size(&self.dir)
    }
}

impl SledStateDb {
    /// Durably writes the state as a new generation, without switching `current` to it.
    fn write_generation(
        &mut self,
        state: &ClusterState,
        meta: &CheckpointMeta,
    ) -> Result<Generation, StateDbError> {
        if N_LEAKED.load(Ordering::Relaxed) >= LEAKED_MAX {
            return Err(StateDbError::TooManyLeakedDatabases { path: self.dir.clone() });
        }
        self.prepared = None;
        if read_current(&self.dir)? != Some(self.generation.number) {
            write_current(&self.dir, self.generation.number)?; // `current` pointed to a generation that was never activated.
        }
        let others =
            list_generations(&self.dir)?.into_iter().filter(|it| *it != self.generation.number);
        for other in others {
            remove_generation(&self.dir, other)?;
        }
        self.highest_generation += 1;
        let result = self.fill_generation(self.highest_generation, state, meta);
        if result.is_err() {
            // Free the space of the partial generation.
            let _ = remove_generation(&self.dir, self.highest_generation);
        }
        result
    }

    fn fill_generation(
        &self,
        number: u64,
        state: &ClusterState,
        meta: &CheckpointMeta,
    ) -> Result<Generation, StateDbError> {
        let mut next = Generation::open(&self.dir, number)?;
        #[cfg(test)]
        self.generation.fail_point.arm_next(&mut next.fail_point);
        let source = self.generation.versions.as_ref().map(|it| (it, state));
        next.write_versions(state.version_records(), meta, source)?;
        next.sync()?;
        next.commit_checkpoint(meta, state.checksum())?;
        sync_marker::set(&next.path);
        sync_dir(&next.path)?;
        sync_dir(&self.dir)?;
        Ok(next)
    }

    /// Removes a generation. Any leftovers are removed at the next open or rewrite.
    fn remove(&self, old: Generation) {
        let number = old.number;
        drop(old);
        if let Err(error) = remove_generation(&self.dir, number) {
            tracing::warn!(error = %kactor_protocol::ErrorChain(&error), "failed to remove an unused generation of the state machine database; will retry later");
        }
    }
}

impl Generation {
    fn open(dir: &Path, number: u64) -> Result<Self, StateDbError> {
        let path = generation_path(dir, number);
        repair::repair_files(&path)?;
        let config = sled::Config::new()
            .path(&path)
            .mode(sled::Mode::LowSpace)
            .cache_capacity(CACHE_BYTES)
            .segment_size(SEGMENT_BYTES)
            .flush_every_ms(None);
        let rows = config.open().map_err(sled_error("opening", &path))?;
        if !rows.was_recovered() {
            repair::remove_blobs(&path)?;
        }
        let checkpoint = rows.open_tree(CHECKPOINT_KEY).map_err(sled_error("opening", &path))?;
        // sled syncs neither its settings file nor its directory.
        let settings = path.join("conf");
        File::open(&settings)
            .and_then(|it| it.sync_all())
            .map_err(io_error("syncing", &settings))?;
        sync_dir(&path)?;
        Ok(Self {
            number,
            path,
            rows,
            checkpoint_tree: checkpoint,
            has_checkpoint: false,
            versions: None,
            cold_bodies: Vec::new(),
            synced_blobs: BTreeSet::new(),
            is_unclosable: false,
            #[cfg(test)]
            fail_point: test_hooks::FailPoint::default(),
        })
    }

    fn io_error(&self, operation: &'static str) -> impl Fn(sled::Error) -> StateDbError {
        sled_error(operation, &self.path)
    }

    fn open_version_file(&mut self) -> Result<(), StateDbError> {
        self.versions =
            Some(VersionFile::open(&self.path).map_err(io_error("opening", &self.path))?);
        Ok(())
    }

    /// Writes records that are ordered by key and then by revision. For `source`, see `VersionFile::append`.
    fn write_versions(
        &mut self,
        mut records: impl Iterator<Item = VersionRecord> + Clone,
        meta: &CheckpointMeta,
        source: Option<(&VersionFile, &ClusterState)>,
    ) -> Result<(), StateDbError> {
        if !self.has_checkpoint && meta.state.feature_level >= LEVEL_VERSION_FILE {
            self.open_version_file()?;
        }
        let Some(versions) = &mut self.versions else {
            return records.try_for_each(|it| self.insert(&row_key(&it.key, it.revision), &it));
        };
        let locations = versions
            .append(&mut records.clone(), source)
            .map_err(io_error("writing", &self.path))?;
        let mut cold = ColdBodySelector::default();
        for (record, location) in records.zip(locations) {
            let key = row_key(&record.key, record.revision);
            if self.has_checkpoint && cold.lacks_predecessor(&record) {
                // `get_lt` and `last` iterate backwards, for which sled links a constant of 1 MiB.
                let mut older = self.rows.range(row_key(&record.key, Revision(0))..key.clone());
                let previous = older.try_fold(None, |_, row| row.map(Some));
                // A read can split or merge pages, so it can fail like a write.
                if let Some((previous_key, value)) = self.check_write(previous)?
                    && let Some(revision) = row_revision(&previous_key, &record.key)
                {
                    cold.push_predecessor(record.key.clone(), revision, self.decode(&value)?);
                }
            }
            self.insert(&key, &location)?;
            cold.push(&record, location);
        }
        if let Some(versions) = &self.versions {
            self.cold_bodies.extend(cold.finish(versions));
        }
        Ok(())
    }

    fn insert(&mut self, key: &[u8], row: &impl serde::Serialize) -> Result<(), StateDbError> {
        #[cfg(test)]
        self.fail_point.step()?;
        let inserted = self.rows.insert(key, &*self.encode(row)?);
        self.check_write(inserted).map(drop)
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), StateDbError> {
        #[cfg(test)]
        self.fail_point.step()?;
        let removed = self.rows.remove(key);
        self.check_write(removed).map(drop)
    }

    /// Checks the result of a write. If writing a large page to its blob file fails, sled 0.34.7 never releases the
    /// page's log reservation (`reserve_inner`), and every later flush blocks forever, including the one on close. sled
    /// does track errors of the log itself, which make flushes fail instead.
    fn check_write<T>(&mut self, result: sled::Result<T>) -> Result<T, StateDbError> {
        self.is_unclosable |= result.is_err() && self.rows.context.global_error().is_ok();
        result.map_err(|error| self.io_error("writing")(error))
    }

    /// Durably writes the checkpoint record, which commits the rows written before it.
    fn commit_checkpoint(
        &mut self,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        #[cfg(test)]
        self.fail_point.step()?;
        let RangeChecksum { n_objects, hash_sum } = checksum;
        let format = if self.versions.is_some() { FORMAT_VERSION_FILE } else { FORMAT_INLINE };
        let meta = CheckpointMeta { format, ..meta.clone() };
        let row = self.encode(&CheckpointRecord { meta, n_objects, hash_sum })?;
        let inserted = self.checkpoint_tree.insert(CHECKPOINT_KEY, &*row);
        self.check_write(inserted)?;
        self.has_checkpoint = true;
        self.sync()
    }

    /// Flushes sled to the OS, then fdatasyncs. Large pages are stored in blob files, which sled does not sync either.
    /// They are synced first, because the log references them.
    fn sync(&mut self) -> Result<(), StateDbError> {
        #[cfg(test)]
        self.fail_point.step()?;
        self.rows.flush().map_err(self.io_error("flushing"))?;
        sync_blobs(&self.path.join("blobs"), &mut self.synced_blobs)?;
        let file = self.path.join("db");
        File::open(&file).and_then(|it| it.sync_data()).map_err(io_error("syncing", &file))
    }

    /// Syncs the last pending changes and writes the sync marker.
    fn sync_and_mark(&mut self) -> Result<(), StateDbError> {
        self.sync()?;
        sync_marker::set(&self.path);
        Ok(())
    }

    fn encode<T: serde::Serialize>(&self, row: &T) -> Result<Bytes, StateDbError> {
        codec::encode(row).map_err(|source| StateDbError::Codec { path: self.path.clone(), source })
    }

    fn decode<T: serde::de::DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, StateDbError> {
        codec::decode(bytes)
            .map_err(|source| StateDbError::Codec { path: self.path.clone(), source })
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        if self.is_unclosable {
            N_LEAKED.fetch_add(1, Ordering::Relaxed);
            std::mem::forget(self.rows.clone());
        }
    }
}

fn sync_blobs(dir: &Path, synced_blobs: &mut BTreeSet<OsString>) -> Result<(), StateDbError> {
    let mut present = BTreeSet::new();
    for entry in fs::read_dir(dir).map_err(io_error("listing", dir))? {
        let name = entry.map_err(io_error("listing", dir))?.file_name();
        let path = dir.join(&name);
        if !synced_blobs.contains(&name) {
            match File::open(&path).and_then(|it| it.sync_all()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // Already removed as garbage.
                synced => synced.map_err(io_error("syncing", &path))?,
            }
        }
        present.insert(name);
    }
    if present != *synced_blobs {
        sync_dir(dir)?;
        *synced_blobs = present;
    }
    Ok(())
}

fn generation_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("generation-{number}"))
}

/// Lists the generations on disk, oldest first.
fn list_generations(dir: &Path) -> Result<Vec<u64>, StateDbError> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error("listing", dir))? {
        let name = entry.map_err(io_error("listing", dir))?.file_name();
        let number =
            name.to_str().and_then(|it| it.strip_prefix("generation-")?.parse::<u64>().ok());
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Removes a generation. Truncates its log first, to free the space even if sled still has the file open.
fn remove_generation(dir: &Path, number: u64) -> Result<(), StateDbError> {
    let path = generation_path(dir, number);
    let _ = File::options().write(true).open(path.join("db")).and_then(|it| it.set_len(0));
    fs::remove_dir_all(&path).map_err(io_error("removing", &path))
}

fn read_current(dir: &Path) -> Result<Option<u64>, StateDbError> {
    let path = dir.join(CURRENT_FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("reading", &path)(error)),
        Ok(text) => {
            let invalid = |it| io::Error::new(io::ErrorKind::InvalidData, it);
            let number = text.trim().parse::<u64>().map_err(invalid);
            number.map(Some).map_err(io_error("reading", &path))
        }
    }
}

/// Atomically and durably replaces the `current` file.
fn write_current(dir: &Path, number: u64) -> Result<(), StateDbError> {
    let (path, temp_path) = (dir.join(CURRENT_FILE), dir.join("current.new"));
    let written = File::create(&temp_path).and_then(|mut file| {
        writeln!(file, "{number}")?;
        file.sync_all()
    });
    written.map_err(io_error("writing", &temp_path))?;
    fs::rename(&temp_path, &path).map_err(io_error("renaming", &temp_path))?;
    sync_dir(dir)
}

pub(super) fn sync_dir(path: &Path) -> Result<(), StateDbError> {
    File::open(path).and_then(|it| it.sync_all()).map_err(io_error("syncing", path))
}

/// Returns the total size of the files under `path`, ignoring any that disappear meanwhile.
fn dir_size(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    let bytes = entries.flatten().map(|it| match it.metadata() {
        Ok(meta) if meta.is_dir() => dir_size(&it.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

pub(super) fn io_error(operation: &'static str, path: &Path) -> impl Fn(io::Error) -> StateDbError {
    let path = path.to_owned();
    move |source| StateDbError::Io { operation, path: path.clone(), source }
}

/// Converts a sled error, preserving the I/O error kind to distinguish a full disk from a broken one.
fn sled_error(operation: &'static str, path: &Path) -> impl Fn(sled::Error) -> StateDbError {
    let wrap = io_error(operation, path);
    move |error| match error {
        sled::Error::Io(source) => wrap(source),
        sled::Error::Corruption { .. } => {
            wrap(io::Error::new(io::ErrorKind::InvalidData, "the database file is corrupt"))
        }
        // sled uses these errors when the files violate its invariants.
        sled::Error::ReportableBug(_) | sled::Error::CollectionNotFound(_) => {
            wrap(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        other => wrap(io::Error::other(other)),
    }
}

/// Test hooks for simulating power loss and data loss.
#[cfg(test)]
mod test_hooks {
    use kactor_protocol::store::Key;

    use super::*;

    /// Makes all operations fail after a given number of steps.
    #[derive(Default)]
    pub struct FailPoint {
        steps_left: Option<u32>,
        next_generation_steps: Option<u32>,
    }

    impl FailPoint {
        pub fn step(&mut self) -> Result<(), StateDbError> {
            match &mut self.steps_left {
                Some(0) => Err(StateDbError::ShuttingDown),
                Some(remaining) => {
                    *remaining -= 1;
                    Ok(())
                }
                None => Ok(()),
            }
        }

        pub fn arm_next(&self, next: &mut FailPoint) {
            next.steps_left = self.next_generation_steps;
        }
    }

    impl SledStateDb {
        pub fn fail_at(&mut self, n_steps: u32) {
            self.generation.fail_point.steps_left = Some(n_steps);
        }

        pub fn fail_next_generation_at(&mut self, n_steps: u32) {
            self.generation.fail_point.next_generation_steps = Some(n_steps);
        }

        pub fn flush(&self) {
            self.generation.rows.flush().unwrap();
        }

        pub fn is_mapped(&self, body: &[u8]) -> bool {
            self.generation.versions.as_ref().is_some_and(|it| it.offset_of(body).is_some())
        }

        pub fn delete_row(&self, key: &Key, revision: Revision) {
            self.generation.rows.remove(row_key(key, revision)).unwrap().unwrap();
        }
    }
}
