//! Fills a local volume out of sight, and puts it in place in one step, so that no pod ever sees a partial volume.
//!
//! ```text
//! create   PARENT/.staging/DIR.ATTEMPT.partial/DIR   written by the caller
//! seal     PARENT/.staging/DIR.ATTEMPT.sealed/DIR    complete and durable
//! publish  PARENT/DIR
//! ```
//!
//! The copy keeps the name `DIR`, from which its quota project is derived. Nothing here removes a published directory.

use std::path::{Path, PathBuf};

use anyhow::bail;

use super::labels::Label;
use super::{Store, Volume, dir_name};

pub(super) const STAGING_DIR: &str = ".staging";
const PARTIAL: &str = "partial";
const SEALED: &str = "sealed";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StagingState {
    Absent,
    Partial,
    Sealed,
    Published,
}

/// One attempt to fill a volume.
pub(crate) struct Staging<'a> {
    store: &'a Store,
    volume: &'a Volume,
    attempt: u64,
}

impl Store {
    pub fn staging<'a>(&'a self, volume: &'a Volume, attempt: u64) -> Staging<'a> {
        Staging { store: self, volume, attempt }
    }

    /// Returns the volume and the number of each attempt that has left something.
    pub fn attempts(&self, parent: &Path) -> anyhow::Result<Vec<(Volume, u64)>> {
        let parse = |name: String| -> Option<(Volume, u64)> {
            let (dir, attempt) = name.rsplit_once('.')?.0.rsplit_once('.')?;
            Some((Volume::at(parent.join(dir)), attempt.parse().ok()?))
        };
        Ok(self.disk.list(&parent.join(STAGING_DIR))?.into_iter().filter_map(parse).collect())
    }
}

impl Staging<'_> {
    fn attempt_dir(&self, state: &str) -> PathBuf {
        let name = format!("{}.{}.{state}", dir_name(&self.volume.dir), self.attempt);
        self.volume.parent().join(STAGING_DIR).join(name)
    }

    fn copy_dir(&self, state: &str) -> PathBuf {
        self.attempt_dir(state).join(dir_name(&self.volume.dir))
    }

    pub fn partial_dir(&self) -> PathBuf {
        self.copy_dir(PARTIAL)
    }

    pub fn state(&self) -> anyhow::Result<StagingState> {
        let has_dir = |dir: PathBuf| self.store.has_dir(&dir);
        Ok(if has_dir(self.copy_dir(SEALED))? {
            StagingState::Sealed
        } else if has_dir(self.attempt_dir(SEALED))? && has_dir(self.volume.dir.clone())? {
            StagingState::Published // The emptied directory stays until `discard`, as the proof.
        } else if has_dir(self.attempt_dir(PARTIAL))? {
            StagingState::Partial
        } else {
            StagingState::Absent
        })
    }

    /// Creates `partial_dir`, unless this attempt has one.
    pub fn create(&self, quota_bytes: u64) -> anyhow::Result<()> {
        let (disk, parent) = (&self.store.disk, self.volume.parent());
        self.store.prepare_disk(parent)?;
        disk.create_private_dir(&parent.join(STAGING_DIR))?;
        if self.state()? != StagingState::Partial {
            self.discard()?;
        }
        disk.create_private_dir(&self.attempt_dir(PARTIAL))?;
        Ok(disk.create_volume_dir(&self.partial_dir(), quota_bytes)?)
    }

    /// Syncs the filled directory and marks it as complete.
    pub fn seal(&self) -> anyhow::Result<()> {
        self.store.disk.sync(self.volume.parent())?;
        if self.state()? != StagingState::Sealed {
            self.store.disk.rename_synced(&self.attempt_dir(PARTIAL), &self.attempt_dir(SEALED))?;
        }
        Ok(())
    }

    /// Makes a complete and durable directory on the same disk the sealed copy.
    pub fn adopt(&self, dir: &Path) -> anyhow::Result<()> {
        let disk = &self.store.disk;
        disk.create_private_dir(&self.volume.parent().join(STAGING_DIR))?;
        disk.create_private_dir(&self.attempt_dir(SEALED))?;
        Ok(disk.rename_synced(dir, &self.copy_dir(SEALED))?)
    }

    /// Makes the sealed copy the volume. Fails if the volume has another directory.
    pub fn publish(&self, label: Option<&Label>) -> anyhow::Result<()> {
        match self.state()? {
            StagingState::Sealed => self.store.move_in(&self.copy_dir(SEALED), self.volume, label),
            StagingState::Published => Ok(self.store.disk.sync(self.volume.parent())?),
            _ => bail!("there is no complete copy of {}", self.volume.dir.display()),
        }
    }

    /// Call it after a failure, and once it is recorded that the copy was published.
    pub fn discard(&self) -> anyhow::Result<()> {
        let disk = &self.store.disk;
        let staging_dir = self.volume.parent().join(STAGING_DIR);
        if disk.exists(&staging_dir)? {
            disk.create_private_dir(&staging_dir)?; // It refuses a link that another user has put there.
        }
        if disk.exists(&self.attempt_dir(SEALED))? {
            // A half-removed copy must not look complete.
            disk.rename_synced(&self.attempt_dir(SEALED), &self.attempt_dir(PARTIAL))?;
        }
        disk.remove_tree(&self.partial_dir())?; // This also ends its quota.
        Ok(disk.remove_tree(&self.attempt_dir(PARTIAL))?)
    }

    /// Later attempts are spared, so that a delayed request cannot remove their copy.
    pub fn discard_with_earlier(&self) -> anyhow::Result<()> {
        for (volume, attempt) in self.store.attempts(self.volume.parent())? {
            if volume.dir == self.volume.dir && attempt <= self.attempt {
                self.store.staging(&volume, attempt).discard()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tests::real_store;

    fn sealed<'a>(store: &'a Store, volume: &'a Volume, attempt: u64) -> Staging<'a> {
        let staging = store.staging(volume, attempt);
        staging.create(0).unwrap();
        fs::write(staging.partial_dir().join("file"), attempt.to_string()).unwrap();
        assert!(staging.publish(None).is_err());
        staging.seal().unwrap();
        staging
    }

    #[test]
    fn publishes_only_a_sealed_copy_and_every_step_can_be_repeated() {
        let temp = tempfile::tempdir().unwrap();
        let (store, volume) = (real_store(temp.path()), Volume::at(temp.path().join("v/pvc-1")));
        let (first, second) = (sealed(&store, &volume, 1), sealed(&store, &volume, 2));
        first.seal().unwrap();
        for _ in 0..2 {
            first.publish(None).unwrap();
        }
        for _ in 0..2 {
            first.discard_with_earlier().unwrap();
        }
        assert!(second.publish(None).unwrap_err().to_string().ends_with("exists already"));
        assert_eq!(fs::read_to_string(volume.dir.join("file")).unwrap(), "1");
        store.disk.remove_tree(&volume.dir).unwrap();
        second.publish(None).unwrap();
        assert_eq!(fs::read_to_string(volume.dir.join("file")).unwrap(), "2");
    }

    #[test]
    fn refuses_a_link_in_place_of_the_staging_directory() {
        let temp = tempfile::tempdir().unwrap();
        let (store, volume) = (real_store(temp.path()), Volume::at(temp.path().join("pvc-1")));
        std::os::unix::fs::symlink(temp.path(), temp.path().join(STAGING_DIR)).unwrap();
        let staging = store.staging(&volume, 1);
        assert!(staging.create(0).is_err() && !staging.partial_dir().exists());
    }

    #[test]
    fn a_discarded_copy_is_not_mistaken_for_a_published_one() {
        let temp = tempfile::tempdir().unwrap();
        let (store, volume) = (real_store(temp.path()), Volume::at(temp.path().join("v/pvc-1")));
        let staging = sealed(&store, &volume, 1);
        fs::create_dir(&volume.dir).unwrap();
        staging.discard().unwrap();
        assert!(staging.publish(None).is_err());
        assert!(store.attempts(volume.parent()).unwrap().is_empty());
    }
}
