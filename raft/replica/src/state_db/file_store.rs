//! The state machine database on a real disk: a sequence of generations (`generation.rs`), of which one is current.
//!
//! `replace` writes a new generation at its final path, and the `current` file points to the generation once it is
//! complete. That reclaims garbage, and recovers from an error.

use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use kactor_protocol::{ErrorChain, Timestamp};
use kactor_runtime::env::durable;
use kactor_state::{BodyCopy, ClusterState, DamageFlag, RangeChecksum};

use super::generation::{Generation, checkpoint_record};
use super::generation_dirs::{
    CURRENT_FILE, dir_size, generation_path, list_generations, read_current, remove_generation,
    sync_dir, write_current,
};
use super::sled_import::{self, ImportedCheckpoint};
use super::{CheckpointMeta, DirtyRows, LoadedCheckpoint, StateDb, StateDbError, io_error};

pub struct FileStateDb {
    dir: PathBuf,
    generation: Generation,
    /// A generation written in advance for a later `replace`.
    prepared: Option<(CheckpointMeta, Generation)>,
    /// The highest generation number used. Numbers are not reused, because an import that hangs may still write to its
    /// directory.
    highest_generation: u64,
    /// Why `load` could not read sled's files.
    import_error: Option<StateDbError>,
    #[cfg(test)]
    next_generation_steps: Option<u32>,
}

impl FileStateDb {
    /// Opens the generation that the `current` file refers to. Removes all other generations first, to free their
    /// space.
    pub fn open(dir: &Path) -> Result<Self, StateDbError> {
        durable::create_dir_all(dir).map_err(io_error("creating", dir))?;
        let existing = list_generations(dir)?;
        let path = dir.join(CURRENT_FILE);
        let (number, is_recorded) = match (read_current(dir), existing.as_slice()) {
            (Ok(Some(number)), _) if existing.contains(&number) => (number, true),
            (Err(error), _) if !error.is_corruption() => return Err(error),
            (Ok(None), []) => (1, false),
            // If this is the wrong generation, the journal does not continue from it (`open.rs`).
            (_, [only]) => {
                tracing::warn!(path = %path.display(), "the file is missing or damaged; using the only generation");
                (*only, false)
            }
            (Err(error), _) => return Err(error),
            (Ok(Some(generation)), _) => {
                return Err(StateDbError::MissingGeneration { path, generation });
            }
            // A guess could select a partial generation, and the next start would remove the complete one.
            (Ok(None), _) => {
                let reason = "the file is missing, and there are several generations";
                let error = io::Error::new(io::ErrorKind::InvalidData, reason);
                return Err(io_error("reading", &path)(error));
            }
        };
        if is_recorded {
            // The last process may have been killed between replacing `current` and syncing it.
            sync_dir(dir)?;
            for other in existing.iter().filter(|it| **it != number) {
                remove_generation(dir, *other)?;
            }
        }
        let generation = match existing.is_empty() {
            true => Generation::create(dir, number, DamageFlag::default())?,
            false => Generation::open(dir, number, DamageFlag::default())?,
        };
        if !is_recorded {
            sync_dir(dir)?;
            write_current(dir, number)?;
        }
        Ok(Self {
            dir: dir.to_owned(),
            generation,
            prepared: None,
            highest_generation: number,
            import_error: None,
            #[cfg(test)]
            next_generation_steps: None,
        })
    }

    /// Reads the checkpoint in sled's files, through a copy that is named like a generation so that every version of
    /// kactor removes it after a crash.
    fn import(&mut self) -> Result<Option<ImportedCheckpoint>, StateDbError> {
        self.highest_generation += 1;
        let scratch_dir = generation_path(&self.dir, self.highest_generation);
        let Generation { path, versions, .. } = &self.generation;
        let imported = sled_import::import(path, &scratch_dir, versions);
        // Any leftovers are removed at the next open or rewrite.
        let _ = remove_generation(&self.dir, self.highest_generation);
        crate::sled_garbage::collect();
        imported
    }
}

impl StateDb for FileStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        if !self.generation.has_checkpoint_file() {
            match self.import() {
                Ok(Some(imported)) => self.generation.adopt(imported)?,
                Ok(None) => self.generation.reset_checkpoints(None)?,
                // The journal may still have every entry. Otherwise `load_fallback` returns this error.
                Err(error) if error.is_corruption() => {
                    tracing::warn!(error = %ErrorChain(&error), "failed to read sled's files; trying to rebuild the state from the journal");
                    self.import_error = Some(error);
                    self.generation.reset_checkpoints(None)?;
                }
                Err(error) => return Err(error),
            }
        }
        self.generation.load()
    }

    fn load_fallback(&mut self, index_min: u64) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        if let Some(error) = self.import_error.take() {
            return Err(error);
        }
        let is_recent =
            |it: &ImportedCheckpoint| it.meta.last_applied.is_some_and(|it| it.index >= index_min);
        let Some(imported) = self.import()?.filter(is_recent) else { return Ok(None) };
        tracing::warn!(
            path = %self.generation.path.display(),
            "the checkpoint file is damaged, or an older kactor ran in between; rebuilding it from sled's files"
        );
        self.generation.adopt(imported)?;
        self.generation.load()
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        self.generation.write_changes(rows, &checkpoint_record(meta, checksum))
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
        self.remove(old);
        Ok(())
    }

    fn take_cold_bodies(&mut self) -> Vec<BodyCopy> {
        self.generation.take_cold_bodies()
    }

    fn rewritten_at(&self) -> Option<Timestamp> {
        let modified = self.dir.join(CURRENT_FILE).metadata().ok()?.modified().ok()?;
        Some(Timestamp(modified.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()?))
    }

    fn scrub(&mut self, bytes_max: u64) -> Result<bool, StateDbError> {
        self.generation.scrub(bytes_max)
    }

    fn damage_flag(&self) -> DamageFlag {
        self.generation.versions.damage_flag().clone()
    }

    fn bytes_on_disk(&self) -> u64 {
        dir_size(&self.dir)
    }
}

impl FileStateDb {
    /// Durably writes the state as a new generation, without switching `current` to it.
    fn write_generation(
        &mut self,
        state: &ClusterState,
        meta: &CheckpointMeta,
    ) -> Result<Generation, StateDbError> {
        self.prepared = None;
        // The state in memory may be the only copy. A store that was removed as a whole is not created again.
        if self.dir.parent().is_some_and(Path::exists) {
            durable::create_dir_all(&self.dir).map_err(io_error("creating", &self.dir))?;
        }
        // `current` may be damaged, or point to a generation that was never activated.
        if read_current(&self.dir).ok().flatten() != Some(self.generation.number) {
            write_current(&self.dir, self.generation.number)?;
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
        let mut next = Generation::create(&self.dir, number, self.damage_flag())?;
        #[cfg(test)]
        next.steps_left.clone_from(&self.next_generation_steps);
        next.write_state(state, meta, &self.generation.versions)?;
        sync_dir(&self.dir)?;
        Ok(next)
    }

    /// Removes a generation. Any leftovers are removed at the next open or rewrite.
    fn remove(&self, old: Generation) {
        let number = old.number;
        drop(old);
        if let Err(error) = remove_generation(&self.dir, number) {
            tracing::warn!(error = %ErrorChain(&error), "failed to remove an unused generation of the state machine database; will retry later");
        }
    }
}

/// Test hooks for simulating power loss.
#[cfg(test)]
impl FileStateDb {
    pub(super) fn fail_at(&mut self, n_steps: u32) {
        self.generation.steps_left = Some(n_steps);
    }

    pub(super) fn fail_next_generation_at(&mut self, n_steps: u32) {
        self.next_generation_steps = Some(n_steps);
    }

    pub(super) fn is_mapped(&self, body: &[u8]) -> bool {
        self.generation.versions.offset_of(body).is_some()
    }
}
