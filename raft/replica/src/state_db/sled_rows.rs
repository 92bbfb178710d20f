//! A generation's rows in sled: one per object version, and one for the checkpoint.
//!
//! sled reuses segments before their new copies are durable, so a power cut can destroy its files. Therefore only the
//! process that created a sled database ever opens it, and nothing acknowledged depends on it. That process finds a
//! key's previous version in it. Versions of kactor without a checkpoint file load their state from it, so it is kept
//! as they expect: write and sync the new rows; write and sync the checkpoint row; remove the compacted rows. Each step
//! is safe on its own (`row_filter.rs`). The feature level of the first checkpoint selects the format of the rows.
//!
//! `apply_batch` and transactions are avoided. They are the only users of sled's process-wide write lock, on which two
//! databases were observed to deadlock.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{LEVEL_VERSION_FILE, MetaRecord, VersionRecord};

use super::generation_dirs::sync_dir;
use super::version_file::VersionLocation;
use super::{CheckpointRecord, StateDbError, io_error, row_key, row_revision};

/// The format whose rows contain the versions.
const FORMAT_INLINE: u32 = 2;
/// The format whose rows refer to the version file.
pub(super) const FORMAT_VERSION_FILE: u32 = 3;
/// sled counts the encoded size of a page, and needs several times as much. A checkpoint writes its rows in key order,
/// so it hardly returns to a page.
const CACHE_BYTES: u64 = 256 << 10;
const SEGMENT_BYTES: usize = 256 << 10;
/// The tree name and key of the checkpoint record.
pub(super) const CHECKPOINT_KEY: &[u8] = b"checkpoint";
/// The number of failed databases that cannot be closed. Each leaks up to its state's size in memory until the process
/// exits.
static N_LEAKED: AtomicU32 = AtomicU32::new(0);
const LEAKED_MAX: u32 = 4;

pub(super) struct SledRows {
    path: PathBuf,
    rows: sled::Db,
    checkpoint_tree: sled::Tree,
    /// `None` until the first checkpoint.
    format: Option<u32>,
    /// Blobs that are already synced. sled never rewrites a blob.
    synced_blobs: BTreeSet<OsString>,
    /// Whether closing the database would block forever, after a failed write.
    is_unclosable: bool,
}

pub(super) fn open_sled(path: &Path) -> Result<(sled::Db, sled::Tree), StateDbError> {
    let config = sled::Config::new()
        .path(path)
        .mode(sled::Mode::LowSpace)
        .cache_capacity(CACHE_BYTES)
        .segment_size(SEGMENT_BYTES)
        .flush_every_ms(None);
    let rows = config.open().map_err(sled_error("opening", path))?;
    let checkpoint_tree = rows.open_tree(CHECKPOINT_KEY).map_err(sled_error("opening", path))?;
    Ok((rows, checkpoint_tree))
}

/// Returns the format of a database whose first checkpoint has this state.
pub(super) fn format_for(state: &MetaRecord) -> u32 {
    if state.feature_level >= LEVEL_VERSION_FILE { FORMAT_VERSION_FILE } else { FORMAT_INLINE }
}

impl SledRows {
    /// `path` must not contain a sled database yet.
    pub fn create(path: &Path) -> Result<Self, StateDbError> {
        if N_LEAKED.load(Ordering::Relaxed) >= LEAKED_MAX {
            return Err(StateDbError::TooManyLeakedDatabases { path: path.to_owned() });
        }
        assert!(!path.join("db").exists(), "an existing sled database is never opened in place");
        let (rows, checkpoint_tree) = open_sled(path)?;
        // sled syncs neither its settings file nor its directory.
        let settings = path.join("conf");
        File::open(&settings)
            .and_then(|it| it.sync_all())
            .map_err(io_error("syncing", &settings))?;
        sync_dir(path)?;
        let (path, synced_blobs) = (path.to_owned(), BTreeSet::new());
        Ok(Self { path, rows, checkpoint_tree, format: None, synced_blobs, is_unclosable: false })
    }

    /// `state` belongs to the checkpoint that is being written.
    pub fn insert(
        &mut self,
        record: &VersionRecord,
        location: VersionLocation,
        state: &MetaRecord,
    ) -> Result<(), StateDbError> {
        let row = match self.format.unwrap_or_else(|| format_for(state)) {
            FORMAT_INLINE => codec::encode(record),
            _ => codec::encode(&location),
        };
        let row = row.map_err(codec_error(&self.path))?;
        let inserted = self.rows.insert(&*row_key(&record.key, record.revision), &*row);
        self.check_write(inserted).map(drop)
    }

    pub fn remove(&mut self, key: &Key, revision: Revision) -> Result<(), StateDbError> {
        let removed = self.rows.remove(&*row_key(key, revision));
        self.check_write(removed).map(drop)
    }

    /// Returns the version that precedes `revision`, if the rows hold locations.
    pub fn predecessor(
        &mut self,
        key: &Key,
        revision: Revision,
    ) -> Result<Option<(Revision, VersionLocation)>, StateDbError> {
        if self.format != Some(FORMAT_VERSION_FILE) {
            return Ok(None);
        }
        // `get_lt` and `last` iterate backwards, for which sled links a constant of 1 MiB.
        let mut older = self.rows.range(row_key(key, Revision(0))..row_key(key, revision));
        let previous = older.try_fold(None, |_, row| row.map(Some));
        // A read can split or merge pages, so it can fail like a write.
        let Some((row_key, row)) = self.check_write(previous)? else { return Ok(None) };
        let location = codec::decode(&row).map_err(codec_error(&self.path))?;
        Ok(row_revision(&row_key, key).map(|it| (it, location)))
    }

    /// Syncs the rows, and then writes and syncs the checkpoint row that commits them.
    pub fn commit(&mut self, record: &CheckpointRecord) -> Result<(), StateDbError> {
        self.sync()?;
        let mut record = record.clone();
        record.meta.format = *self.format.get_or_insert_with(|| format_for(&record.meta.state));
        let row = codec::encode(&record).map_err(codec_error(&self.path))?;
        let inserted = self.checkpoint_tree.insert(CHECKPOINT_KEY, &*row);
        self.check_write(inserted)?;
        self.sync()
    }

    /// Waits until sled has written its buffers, and frees them. This makes nothing durable.
    pub fn release_buffers(&mut self) -> Result<(), StateDbError> {
        self.rows.flush().map_err(sled_error("flushing", &self.path))?;
        crate::sled_garbage::collect();
        Ok(())
    }

    /// Flushes sled to the OS, then fdatasyncs, because sled only calls `sync_file_range`. Large pages are stored in
    /// blob files, which sled does not sync either. They are synced first, because the log references them.
    pub fn sync(&mut self) -> Result<(), StateDbError> {
        self.rows.flush().map_err(sled_error("flushing", &self.path))?;
        sync_blobs(&self.path.join("blobs"), &mut self.synced_blobs)?;
        let file = self.path.join("db");
        File::open(&file).and_then(|it| it.sync_data()).map_err(io_error("syncing", &file))
    }

    /// Checks the result of a write. If writing a large page to its blob file fails, sled 0.34.7 never releases the
    /// page's log reservation (`reserve_inner`), and every later flush blocks forever, including the one on close. sled
    /// does track errors of the log itself, which make flushes fail instead.
    fn check_write<T>(&mut self, result: sled::Result<T>) -> Result<T, StateDbError> {
        self.is_unclosable |= result.is_err() && self.rows.context.global_error().is_ok();
        result.map_err(sled_error("writing", &self.path))
    }
}

impl Drop for SledRows {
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

pub(super) fn codec_error(path: &Path) -> impl Fn(codec::CodecError) -> StateDbError {
    move |source| StateDbError::Codec { path: path.to_owned(), source }
}

/// Converts a sled error, preserving the I/O error kind to distinguish a full disk from a broken one.
pub(super) fn sled_error(
    operation: &'static str,
    path: &Path,
) -> impl Fn(sled::Error) -> StateDbError {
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
