//! Fills a local volume out of sight, and puts it in place in one step, so that no pod ever sees a partial volume.
//!
//! ```text
//! create   PARENT/.staging/NAME.ATTEMPT.partial/NAME   written by the caller
//! seal     PARENT/.staging/NAME.ATTEMPT.sealed/NAME    complete and durable
//! publish  PARENT/NAME
//! ```
//!
//! Only a sealed copy is published, and nothing here removes a published directory. Every step can be repeated after a
//! crash. Before replacing a volume, set `HOLD_ANNOTATION` on its PV and wait until its pods are gone.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use kactor_runtime::env::{durable, tree};

use crate::local_dir::LocalVolume;
use crate::quota;
use crate::trash::create_private_dir;

/// Beside the volumes, so that it is on their file system.
pub const STAGING_DIR: &str = ".staging";
const PARTIAL: &str = "partial";
const SEALED: &str = "sealed";

/// One attempt to fill a volume.
#[derive(Debug, Clone)]
pub struct Staging {
    volume_dir: PathBuf,
    staging_dir: PathBuf,
    /// The last component of `volume_dir`. The copy has it too, because quota projects are derived from it.
    name: String,
    attempt: u64,
}

impl Staging {
    /// `root` is the kubelet directory. A later attempt must have a higher number, so that a delayed request of an
    /// earlier one cannot remove its copy. Does not touch the disk.
    pub fn new(root: &Path, volume: &LocalVolume, attempt: u64) -> io::Result<Self> {
        let volume_dir = volume.checked_dir(root)?;
        let name = volume_dir.file_name().and_then(|it| it.to_str()).map(str::to_owned);
        let (Some(name), Some(parent)) = (name, volume_dir.parent()) else {
            return Err(io::Error::other(format!("invalid volume name {:?}", volume.name)));
        };
        Ok(Self { staging_dir: parent.join(STAGING_DIR), volume_dir, name, attempt })
    }

    /// Where the volume is once it is published.
    pub fn volume_dir(&self) -> &Path {
        &self.volume_dir
    }

    /// The directory that `create` returns.
    pub fn partial_dir(&self) -> PathBuf {
        self.attempt_dir(PARTIAL).join(&self.name)
    }

    fn attempt_dir(&self, state: &str) -> PathBuf {
        self.staging_dir.join(format!("{}.{}.{state}", self.name, self.attempt))
    }

    /// Discards this and earlier attempts, and returns an empty directory to fill. It has a quota of `quota_bytes` if
    /// the file system enforces quotas and that is not 0.
    pub fn create(&self, quota_bytes: u64) -> io::Result<PathBuf> {
        self.discard()?;
        let partial = self.attempt_dir(PARTIAL);
        // The parent of the volumes may be new too, and only its mode keeps the host's other users out.
        self.staging_dir.ancestors().nth(2).map_or(Ok(()), durable::create_dir_all)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.staging_dir)?;
        create_private_dir(&self.staging_dir)?;
        fs::DirBuilder::new().mode(0o700).create(&partial)?;
        let dir = partial.join(&self.name);
        fs::create_dir(&dir)?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
        if quota_bytes > 0 {
            // If quotas are unavailable, the first pod that mounts the volume reports why.
            let _ = quota::apply(&dir, quota_bytes)?;
        }
        Ok(dir)
    }

    /// Syncs the filled directory and marks it as complete.
    pub fn seal(&self) -> io::Result<()> {
        if self.is_sealed() {
            return durable::sync_dir(&self.staging_dir);
        }
        durable::publish_tree(&self.attempt_dir(PARTIAL), &self.attempt_dir(SEALED))
    }

    /// Whether a complete copy waits to be published.
    pub fn is_sealed(&self) -> bool {
        self.attempt_dir(SEALED).join(&self.name).is_dir()
    }

    /// Makes the sealed copy the volume. Fails if the volume has a directory already.
    pub fn publish(&self) -> io::Result<()> {
        self.replace(&mut |dir| {
            let message = format!("{} exists already", dir.display());
            Err(io::Error::new(io::ErrorKind::AlreadyExists, message))
        })
    }

    /// Makes the sealed copy the volume. If the volume has a directory, `retire` must move that away, into the trash.
    /// After a crash in between, the volume has no directory, so its pods wait until this is called again.
    pub fn replace(&self, retire: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
        let sealed = self.attempt_dir(SEALED);
        if self.is_sealed() {
            if self.volume_dir.symlink_metadata().is_ok() {
                retire(&self.volume_dir)?;
            }
            return durable::rename_synced(&sealed.join(&self.name), &self.volume_dir);
        }
        // The emptied directory stays until `discard`, as the proof that this attempt was published.
        if !sealed.is_dir() || !self.volume_dir.is_dir() {
            let message = format!("there is no complete copy of {}", self.volume_dir.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        self.volume_dir.parent().map_or(Ok(()), durable::sync_dir)
    }

    /// Removes what this and earlier attempts have left, but never the volume. Call it after a failure, and once it is
    /// recorded that the copy was published.
    pub fn discard(&self) -> io::Result<()> {
        let entries = match fs::read_dir(&self.staging_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other?,
        };
        for entry in entries {
            let path = entry?.path();
            if self.attempt_of(&path).is_none_or(|it| it > self.attempt) {
                continue;
            }
            // A half-removed copy must not look complete.
            let partial = path.with_extension(PARTIAL);
            if path != partial {
                durable::rename_synced(&path, &partial)?;
            }
            quota::release(&partial.join(&self.name))?;
            match tree::remove(&partial) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        durable::sync_dir(&self.staging_dir)
    }

    fn attempt_of(&self, path: &Path) -> Option<u64> {
        let (name, attempt) = path.file_stem()?.to_str()?.rsplit_once('.')?;
        attempt.parse().ok().filter(|_| name == self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(root: &Path, attempt: u64) -> Staging {
        let staging = Staging::new(root, &LocalVolume::named("pvc-1"), attempt).unwrap();
        fs::write(staging.create(0).unwrap().join("file"), attempt.to_string()).unwrap();
        staging
    }

    #[test]
    fn publishes_only_a_sealed_copy_and_every_step_can_be_repeated() {
        let root = tempfile::tempdir().unwrap();
        let (first, file) = (filled(root.path(), 1), root.path().join("volumes/pvc-1/file"));
        assert!(first.publish().is_err() && !file.exists());
        for step in [Staging::seal, Staging::publish, Staging::discard] {
            step(&first).unwrap();
            step(&first).unwrap();
        }
        let second = filled(root.path(), 2);
        second.seal().unwrap();
        first.discard().unwrap();
        assert_eq!(second.publish().unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&file).unwrap(), "1");

        let old = root.path().join("old");
        let mut crash = |dir: &Path| {
            durable::rename_synced(dir, &old)?;
            Err(io::Error::other("power cut"))
        };
        assert!(second.replace(&mut crash).is_err() && !file.exists());
        second.replace(&mut crash).unwrap();
        second.replace(&mut crash).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "2");
        assert_eq!(fs::read_to_string(old.join("file")).unwrap(), "1");
    }

    #[test]
    fn refuses_a_link_in_place_of_the_staging_directory() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("volumes")).unwrap();
        std::os::unix::fs::symlink(root.path(), root.path().join("volumes/.staging")).unwrap();
        let staging = Staging::new(root.path(), &LocalVolume::named("pvc-1"), 1).unwrap();
        assert!(staging.create(0).is_err() && !staging.partial_dir().exists());
    }

    #[test]
    fn a_discarded_copy_is_not_mistaken_for_a_published_one() {
        let root = tempfile::tempdir().unwrap();
        let staging = filled(root.path(), 1);
        staging.seal().unwrap();
        fs::create_dir(staging.volume_dir()).unwrap();
        staging.discard().unwrap();
        assert_eq!(staging.publish().unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(fs::read_dir(root.path().join("volumes/.staging")).unwrap().count(), 0);
    }
}
