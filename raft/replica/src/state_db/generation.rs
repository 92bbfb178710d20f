//! One generation of the state machine database: a version file, and a checkpoint file with its copy.
//!
//! A checkpoint appends and syncs its versions, and then appends to and syncs the checkpoint file, which commits it. A
//! crash at any earlier point leaves only bytes that no committed checkpoint refers to.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kactor_protocol::ids::Revision;
use kactor_state::{BodyCopy, ClusterState, DamageFlag, RangeChecksum, StateLoader, VersionRecord};

use super::checkpoint_file::{CheckpointFile, CheckpointIndex, IndexRow};
use super::cold_bodies::{ColdRows, HotVersions, is_cold};
use super::generation_dirs::generation_path;
use super::scrub::ScrubCursor;
use super::sled_import::ImportedCheckpoint;
use super::version_file::{VersionFile, VersionLocation};
use super::{
    CheckpointMeta, CheckpointRecord, DirtyRows, LoadedCheckpoint, STATE_DB_FORMAT, StateDbError,
    io_error, verify_checksum,
};

/// A rewrite holds this many versions in memory at a time, and syncs two files after each batch.
const REWRITE_BATCH_LEN: usize = 2048;

pub(super) struct Generation {
    pub number: u64,
    pub path: PathBuf,
    pub versions: VersionFile,
    /// `None` until an existing generation is loaded.
    checkpoints: Option<CheckpointFile>,
    hot_versions: HotVersions,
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
        Ok(generation)
    }

    pub fn open(dir: &Path, number: u64, damage: DamageFlag) -> Result<Self, StateDbError> {
        let path = generation_path(dir, number);
        Ok(Self {
            number,
            versions: VersionFile::open(&path, damage).map_err(io_error("opening", &path))?,
            path,
            checkpoints: None,
            hot_versions: HotVersions::default(),
            revision: Revision::ZERO,
            cold_rows: ColdRows::default(),
            cold_bodies: Vec::new(),
            scrub_cursor: ScrubCursor::default(),
            #[cfg(test)]
            steps_left: None,
        })
    }

    pub fn has_checkpoint_file(&self) -> bool {
        CheckpointFile::exists(&self.path)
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
        (self.checkpoints, self.hot_versions) = (Some(file), HotVersions::default());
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
            if !is_cold {
                self.hot_versions.insert(&record, location);
            }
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
        let added = rows.values().flatten();
        let locations = self.append_versions(added.clone().cloned(), None)?;
        let (mut cold, mut index_rows) = (Vec::new(), Vec::with_capacity(rows.len()));
        for (version, location) in added.zip(locations) {
            self.hot_versions.add(version, location, &mut cold);
            index_rows.push(self.added_row(version, location, record)?);
        }
        // A later version was created and compacted since the last checkpoint, so it was never written.
        let removed = rows.iter().filter(|((_, at), row)| row.is_none() && *at <= self.revision);
        for ((key, revision), _) in removed {
            self.hot_versions.remove(key, *revision);
            index_rows.push((key.clone(), *revision, None));
        }
        self.commit(&index_rows, record)?;
        let copy = |(key, revision, at)| self.versions.body_copy(key, revision, at);
        self.cold_bodies.extend(cold.into_iter().filter_map(copy));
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
                let next = batch.as_slice().first().or(versions.peek());
                let is_cold = is_cold(&version, next.map(|it| &it.key));
                self.cold_rows.push(is_cold);
                if !is_cold {
                    self.hot_versions.insert(&version, location);
                }
                rows.push(self.added_row(&version, location, &record)?);
            }
            if versions.peek().is_none() {
                return self.commit(&rows, &record);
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

    /// Returns a durable version's row for the checkpoint file.
    fn added_row(
        &mut self,
        version: &VersionRecord,
        location: VersionLocation,
        record: &CheckpointRecord,
    ) -> Result<IndexRow, StateDbError> {
        assert!(
            version.revision <= record.meta.state.revision,
            "a checkpoint has no later versions"
        );
        self.fail_point()?;
        Ok((version.key.clone(), version.revision, Some(location)))
    }

    /// `rows` are those that are not in the checkpoint file yet.
    fn commit(&mut self, rows: &[IndexRow], record: &CheckpointRecord) -> Result<(), StateDbError> {
        let revision = record.meta.state.revision;
        assert!(revision >= self.revision, "a checkpoint's revision never decreases");
        self.fail_point()?;
        self.checkpoint_file().append(rows, record).map_err(io_error("writing", &self.path))?;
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
