//! One generation of the state machine database: a version file, a checkpoint file, and the same contents in sled.
//!
//! A checkpoint appends and syncs its versions, updates sled, and then appends to and syncs the checkpoint file, which
//! commits it. A crash at any earlier point leaves only bytes that no committed checkpoint refers to.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{BodyCopy, ClusterState, DamageFlag, RangeChecksum, StateLoader, VersionRecord};

use super::checkpoint_file::{CHECKPOINT_FILE, CheckpointFile, CheckpointIndex, IndexRow};
use super::cold_bodies::{ColdBodySelector, ColdRows, is_cold};
use super::generation_dirs::generation_path;
use super::scrub::ScrubCursor;
use super::sled_import::ImportedCheckpoint;
use super::sled_rows::SledRows;
use super::version_file::{VersionFile, VersionLocation};
use super::{
    CheckpointMeta, CheckpointRecord, DirtyRows, LoadedCheckpoint, STATE_DB_FORMAT, StateDbError,
    io_error, verify_checksum,
};

/// A rewrite holds this many versions in memory at a time, and syncs two files after each batch.
const REWRITE_BATCH_LEN: usize = 2048;
/// This many rows fill about two of sled's write buffers. sled allocates more for as long as the disk lags behind.
const REWRITE_BUFFERED_ROWS_MAX: usize = REWRITE_BATCH_LEN / 4;

pub(super) struct Generation {
    pub number: u64,
    pub path: PathBuf,
    pub versions: VersionFile,
    /// `None` until an existing generation is loaded.
    checkpoints: Option<CheckpointFile>,
    /// `None` if an earlier process created the generation, or if it is about to be replaced.
    pub sled: Option<SledRows>,
    /// The revision of the last checkpoint.
    revision: Revision,
    /// The bodies from `write_state` and from `write_changes` that `take_cold_bodies` has not returned yet.
    cold_rows: ColdRows,
    cold_bodies: Vec<BodyCopy>,
    scrub_cursor: ScrubCursor,
    #[cfg(test)]
    pub steps_left: Option<u32>,
}

impl Generation {
    /// Creates an empty generation. The caller must sync `dir`.
    pub fn create(dir: &Path, number: u64, damage: DamageFlag) -> Result<Self, StateDbError> {
        let path = generation_path(dir, number);
        std::fs::create_dir(&path).map_err(io_error("creating", &path))?;
        let mut generation = Self::open(dir, number, damage)?;
        generation.reset_checkpoints(None)?;
        generation.sled = Some(SledRows::create(&path)?);
        Ok(generation)
    }

    /// Opens an existing generation without touching sled's files.
    pub fn open(dir: &Path, number: u64, damage: DamageFlag) -> Result<Self, StateDbError> {
        let path = generation_path(dir, number);
        Ok(Self {
            number,
            versions: VersionFile::open(&path, damage).map_err(io_error("opening", &path))?,
            path,
            checkpoints: None,
            sled: None,
            revision: Revision::ZERO,
            cold_rows: ColdRows::default(),
            cold_bodies: Vec::new(),
            scrub_cursor: ScrubCursor::default(),
            #[cfg(test)]
            steps_left: None,
        })
    }

    pub fn has_checkpoint_file(&self) -> bool {
        self.path.join(CHECKPOINT_FILE).exists()
    }

    /// Replaces the checkpoint file by one with at most this checkpoint.
    pub fn reset_checkpoints(
        &mut self,
        checkpoint: Option<(&[IndexRow], &CheckpointRecord)>,
    ) -> Result<(), StateDbError> {
        let file = CheckpointFile::create(&self.path, checkpoint);
        self.checkpoints = Some(file.map_err(io_error("writing", &self.path))?);
        Ok(())
    }

    /// Writes a checkpoint that was only in sled to this generation's own files.
    pub fn adopt(&mut self, imported: ImportedCheckpoint) -> Result<(), StateDbError> {
        let ImportedCheckpoint { meta, state, locations } = imported;
        let locations = match locations {
            Some(locations) => locations,
            None => self.append_versions(state.version_records(), None)?,
        };
        let to_row = |(it, location): (VersionRecord, _)| (it.key, it.revision, Some(location));
        let rows: Vec<IndexRow> = state.version_records().zip(locations).map(to_row).collect();
        self.reset_checkpoints(Some((&rows, &checkpoint_record(&meta, state.checksum()))))
    }

    /// Reads and verifies the last checkpoint.
    pub fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        let read_error = io_error("reading", &self.path);
        let (file, index) = CheckpointFile::open(&self.path).map_err(&read_error)?;
        self.checkpoints = Some(file);
        let Some(CheckpointIndex { record, locations }) = index else { return Ok(None) };
        let CheckpointRecord { meta, n_objects, hash_sum } = record;
        if meta.format > STATE_DB_FORMAT {
            return Err(StateDbError::UnsupportedFormat { found: meta.format });
        }
        let mut loader = StateLoader::new(meta.state.clone())?;
        // With several voters, the others have an intact copy. A learner may lack acknowledged writes.
        let voters: BTreeSet<_> = meta.membership.voters.iter().flatten().collect();
        let has_single_voter = voters.len() == 1;
        let mut rows = locations.into_iter().peekable();
        while let Some(((key, revision), location)) = rows.next() {
            let next_key = rows.peek().map(|((key, _), _)| key);
            let (record, damaged_body_crc) = match self.versions.read(location) {
                Ok(record) => (record, None),
                // Readers verify cold bodies, so the rest of the state is usable until this version is compacted.
                Err(error) if has_single_voter && error.kind() == ErrorKind::InvalidData => {
                    let found = self.versions.read_damaged(location).filter(|(it, _)| {
                        it.key == key && it.revision == revision && is_cold(it, next_key)
                    });
                    let Some((record, body_crc)) = found else { return Err(read_error(error)) };
                    (record, Some(body_crc))
                }
                Err(error) => return Err(read_error(error)),
            };
            let is_cold = is_cold(&record, next_key);
            loader.push(record)?;
            if let Some(body_crc) = damaged_body_crc {
                tracing::error!(%key, %revision, "an object version is damaged and cannot be read");
                loader.mark_body_damaged(&key, body_crc, self.versions.damage_flag().clone());
            }
            if is_cold && let Some(copy) = self.versions.body_copy(key, revision, location) {
                loader.use_body_copy(copy);
            }
        }
        let state = loader.finish()?;
        verify_checksum(&self.path, &state, RangeChecksum { n_objects, hash_sum })?;
        self.revision = meta.state.revision;
        Ok(Some(LoadedCheckpoint { meta, state }))
    }

    /// Writes the changes since the last checkpoint.
    pub fn write_changes(
        &mut self,
        rows: &DirtyRows,
        record: &CheckpointRecord,
    ) -> Result<(), StateDbError> {
        let last_revision = self.revision;
        let added = rows.iter().filter_map(move |((key, revision), row)| match row {
            // This version was created and compacted since the last checkpoint. If it was a tombstone, it must hide the
            // older rows in sled until they are removed.
            None if *revision > last_revision => {
                Some(VersionRecord::new(key.clone(), *revision, None))
            }
            _ => row.clone(),
        });
        let removed: Vec<_> = rows.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect();
        let locations = self.append_versions(added.clone(), None)?;
        let (mut cold, mut rows) = (ColdBodySelector::default(), Vec::new());
        for (version, location) in added.zip(locations) {
            if let Some(sled) = &mut self.sled
                && cold.lacks_predecessor(&version)
                && let Some((revision, at)) = sled.predecessor(&version.key, version.revision)?
            {
                cold.push_predecessor(version.key.clone(), revision, at);
            }
            cold.push(&version, location);
            rows.push(self.add_row(version, location, record)?);
        }
        self.commit(rows, &removed, record)?;
        self.cold_bodies.extend(cold.finish(&self.versions));
        Ok(())
    }

    /// Writes a whole state as the first checkpoint. Some of its bodies may be mapped from `source`. After an error,
    /// the generation must be removed.
    pub fn write_state(
        &mut self,
        state: &ClusterState,
        meta: &CheckpointMeta,
        source: &VersionFile,
    ) -> Result<(), StateDbError> {
        let record = checkpoint_record(meta, state.checksum());
        self.cold_rows = ColdRows::starting_at(self.checkpoint_file().end());
        let mut versions = state.version_records().peekable();
        loop {
            let batch: Vec<_> = versions.by_ref().take(REWRITE_BATCH_LEN).collect();
            let locations = self.append_versions(batch.iter().cloned(), Some((source, state)))?;
            let (mut batch, mut rows) = (batch.into_iter(), Vec::with_capacity(locations.len()));
            for location in locations {
                let version = batch.next().expect("each version has a location");
                self.cold_rows.push(&version, batch.as_slice().first().or(versions.peek()));
                rows.push(self.add_row(version, location, &record)?);
                if rows.len().is_multiple_of(REWRITE_BUFFERED_ROWS_MAX)
                    && let Some(sled) = &mut self.sled
                {
                    sled.release_buffers()?;
                }
            }
            if versions.peek().is_none() {
                return self.commit(rows, &[], &record);
            }
            self.checkpoint_file().append_rows(&rows).map_err(io_error("writing", &self.path))?;
        }
    }

    /// See `StateDb::take_cold_bodies`.
    pub fn take_cold_bodies(&mut self) -> Vec<BodyCopy> {
        match self.cold_rows.take_batch(&self.path, &self.versions) {
            Ok(copies) if !copies.is_empty() => return copies,
            Ok(_) => {}
            // The bodies stay usable where they are. The scrub reports any damage.
            Err(error) => {
                tracing::warn!(%error, "failed to read the checkpoint file; old data stays allocated until the next rewrite");
            }
        }
        self.cold_rows = ColdRows::default();
        std::mem::take(&mut self.cold_bodies)
    }

    fn checkpoint_file(&mut self) -> &mut CheckpointFile {
        self.checkpoints.as_mut().expect("a generation is loaded before a write")
    }

    /// Adds a durable version to sled, and returns its row for the checkpoint file.
    fn add_row(
        &mut self,
        version: VersionRecord,
        location: VersionLocation,
        record: &CheckpointRecord,
    ) -> Result<IndexRow, StateDbError> {
        let state = &record.meta.state;
        assert!(version.revision <= state.revision, "a checkpoint has no later versions");
        self.fail_point()?;
        if let Some(sled) = &mut self.sled {
            sled.insert(&version, location, state)?;
        }
        Ok((version.key, version.revision, Some(location)))
    }

    /// `rows` are the added ones that are not in the checkpoint file yet.
    fn commit(
        &mut self,
        mut rows: Vec<IndexRow>,
        removed: &[&(Key, Revision)],
        record: &CheckpointRecord,
    ) -> Result<(), StateDbError> {
        let revision = record.meta.state.revision;
        assert!(revision >= self.revision, "a checkpoint's revision never decreases");
        self.commit_in_sled(removed, record)?;
        rows.extend(removed.iter().map(|(key, revision)| (key.clone(), *revision, None)));
        self.fail_point()?;
        self.checkpoint_file().append(&rows, record).map_err(io_error("writing", &self.path))?;
        self.revision = revision;
        Ok(())
    }

    fn append_versions(
        &mut self,
        mut records: impl Iterator<Item = VersionRecord>,
        source: Option<(&VersionFile, &ClusterState)>,
    ) -> Result<Vec<VersionLocation>, StateDbError> {
        self.versions.append(&mut records, source).map_err(io_error("writing", &self.path))
    }

    fn commit_in_sled(
        &mut self,
        removed: &[&(Key, Revision)],
        record: &CheckpointRecord,
    ) -> Result<(), StateDbError> {
        self.fail_point()?;
        let Some(sled) = &mut self.sled else { return Ok(()) };
        sled.commit(record)?;
        removed.iter().try_for_each(|(key, revision)| sled.remove(key, *revision))?;
        if removed.is_empty() { Ok(()) } else { sled.sync() }
    }

    /// See `StateDb::scrub`.
    pub fn scrub(&mut self, bytes_max: u64) -> Result<bool, StateDbError> {
        let Some(checkpoints) = &self.checkpoints else { return Ok(true) };
        let result = self.scrub_cursor.step(&self.path, checkpoints.end(), bytes_max);
        if !matches!(result, Ok(false)) {
            self.scrub_cursor = ScrubCursor::default();
        }
        result.map_err(io_error("verifying", &self.path))
    }

    /// Lets tests stop a checkpoint after a given number of steps.
    fn fail_point(&mut self) -> Result<(), StateDbError> {
        #[cfg(test)]
        if let Some(steps_left) = &mut self.steps_left {
            *steps_left = steps_left.checked_sub(1).ok_or(StateDbError::ShuttingDown)?;
        }
        Ok(())
    }
}

pub(super) fn checkpoint_record(
    meta: &CheckpointMeta,
    checksum: RangeChecksum,
) -> CheckpointRecord {
    let RangeChecksum { n_objects, hash_sum } = checksum;
    CheckpointRecord { meta: meta.clone(), n_objects, hash_sum }
}
