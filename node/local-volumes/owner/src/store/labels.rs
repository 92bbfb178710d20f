//! The label beside each directory, which says what copy it is.
//!
//! A label is written before its directory arrives and removed after it has left. Without a directory it means nothing.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::error_chain;
use kactor_volume_model::identity::{CopyIdentity, Extent, Point};
use kactor_volume_model::mount::MountRefusal;
use serde::{Deserialize, Serialize};

use super::{Store, Volume, dir_name};

pub(super) const LABELS_DIR: &str = ".copies";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Label {
    pub identity: CopyIdentity,
    pub claim: Option<ClaimName>,
    pub capacity_bytes: Option<u64>,
    /// Its PV was deleted with the policy `Retain`.
    pub is_retained: bool,
    /// Of the latest copy that was made of the directory.
    pub last_point: Point,
    /// Of the latest backup that has begun. It is written first, so a backup with a later point shows a rollback.
    /// `None` until the label is settled: a directory that has just arrived, or has no label, is accepted as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<Point>,
    /// Where its latest backup went.
    pub repository: Option<String>,
    pub own_disk: Option<OwnDisk>,
}

/// A disk is mounted at the directory, so the label stays when the data goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OwnDisk {
    /// Of the directory of labels. It differs in a copy of the parent and, unlike a device number, outlasts a reboot.
    labels_inode: u64,
}

impl Label {
    pub fn new(volume: &Volume, identity: CopyIdentity) -> Self {
        Self {
            identity,
            claim: volume.claim.clone(),
            capacity_bytes: volume.capacity_bytes,
            is_retained: false,
            last_point: Point(0),
            last_backup: None,
            repository: None,
            own_disk: None,
        }
    }

    /// How much of this directory's generation the volume's last backup has.
    fn known_backup(&self, volume: &Volume) -> Option<Extent> {
        let generation = self.identity.generation.id;
        volume.last_backup.filter(|it| it.generation == generation).map(|it| it.extent)
    }

    /// Whether the generation has a backup that the directory does not know of. Its next backup then begins a branch.
    /// A settled label lacks a part of its generation only if it came back from the trash as [`Self::proven_extent`].
    pub fn is_rolled_back(&self, volume: &Volume) -> bool {
        let is_behind = self.last_backup.is_some_and(|own| {
            self.identity.extent != Extent::All
                || Some(Extent::UpTo(own)) < self.known_backup(volume)
        });
        // The user has chosen it if the PV names a generation that begins with it.
        let next = writable_identity(Some(&self.identity), volume);
        is_behind && next.is_none_or(|it| it.generation.id == self.identity.generation.id)
    }

    /// A directory that was rolled back must not pass for all of its generation once its PV is gone.
    pub fn proven_extent(&self, volume: &Volume) -> Extent {
        let own = self.last_backup.filter(|_| self.is_rolled_back(volume));
        own.map_or(self.identity.extent, Extent::UpTo)
    }
}

/// A directory without a label counts as what its PV names.
pub(crate) fn writable_identity(
    label: Option<&CopyIdentity>,
    volume: &Volume,
) -> Option<CopyIdentity> {
    let Some(label) = label else { return Some(volume.current()) };
    label.writable_as(volume.identity.as_ref())
}

fn label_file(dir: &Path) -> PathBuf {
    dir.with_file_name(LABELS_DIR).join(format!("{}.json", dir_name(dir)))
}

/// Leaves room for the suffixes in the names of labels and trash records.
pub(super) fn is_name_too_long(dir: &Path) -> bool {
    dir_name(dir).len() > 230
}

impl Store {
    pub fn label(&self, dir: &Path) -> anyhow::Result<Option<Label>> {
        if is_name_too_long(dir) || !self.disk.exists(dir)? {
            return Ok(None);
        }
        self.read_json(&label_file(dir))
    }

    pub fn identity(&self, dir: &Path) -> anyhow::Result<Option<CopyIdentity>> {
        Ok(self.label(dir)?.map(|it| it.identity))
    }

    fn is_own_disk_mounted(&self, dir: &Path) -> anyhow::Result<bool> {
        Ok(self.disk.is_mount_point(&self.disk.resolve(dir)?)?)
    }

    /// What the label of a directory that exists must say now.
    pub fn own_disk(&self, dir: &Path) -> anyhow::Result<Option<OwnDisk>> {
        if !self.is_own_disk_mounted(dir)? {
            return Ok(None);
        }
        let labels = dir.with_file_name(LABELS_DIR);
        let _ = self.disk.create_private_dir(&labels); // Writing the label reports a failure.
        Ok(self.disk.inode(&labels)?.map(|labels_inode| OwnDisk { labels_inode }))
    }

    /// Returns advice if the directory is only the mount point of the disk that its label describes.
    pub fn check_own_disk(&self, dir: &Path) -> anyhow::Result<Option<String>> {
        let Some(disk) = self.label(dir)?.and_then(|it| it.own_disk) else { return Ok(None) };
        if self.has_dir(dir)? {
            // A copy of the parent has the disk's files. In the original, any files are those that the disk has hidden.
            let is_copy =
                self.disk.inode(&dir.with_file_name(LABELS_DIR))? != Some(disk.labels_inode);
            if self.is_own_disk_mounted(dir)? || (is_copy && !self.disk.list(dir)?.is_empty()) {
                return Ok(None);
            }
        }
        Ok(Some(format!(
            "the disk at {} is missing; mount it or, to accept what is there now as the volume, remove {}",
            dir.display(),
            label_file(dir).display()
        )))
    }

    pub fn require_own_disk(&self, dir: &Path) -> anyhow::Result<()> {
        match self.check_own_disk(dir)? {
            Some(advice) => Err(MountRefusal::DiskMissing { advice }.into()),
            None => Ok(()),
        }
    }

    pub fn set_label(&self, volume: &Volume, label: Option<&Label>) -> anyhow::Result<()> {
        if is_name_too_long(&volume.dir) {
            return Ok(());
        }
        let file = label_file(&volume.dir);
        let Some(label) = label else { return Ok(self.disk.remove_file(&file)?) };
        self.prepare_disk(volume.parent())?;
        Ok(self.disk.write(&file, &serde_json::to_vec(label)?)?)
    }

    /// Makes `from` the volume's directory. Never replaces one.
    pub fn move_in(
        &self,
        from: &Path,
        volume: &Volume,
        label: Option<&Label>,
    ) -> anyhow::Result<()> {
        ensure!(!self.disk.exists(&volume.dir)?, "{} exists already", volume.dir.display());
        self.set_label(volume, label)?;
        Ok(self.disk.rename_synced(from, &volume.dir)?)
    }

    /// Creates the directory of a volume that no pod has used, unless it exists.
    pub fn create(&self, volume: &Volume) -> anyhow::Result<()> {
        self.require_disk(volume.parent())?;
        if !self.disk.exists(&volume.dir)? {
            self.set_label(volume, None)?;
        }
        self.disk.create_volume_dir(&volume.dir, 0)?;
        self.require_disk(volume.parent()) // This marks a new disk.
    }

    /// Fails unless the directory is the PV's current copy. Brings its label up to date, and applies `change` to it.
    /// The result has a `last_backup` only if that is on the disk.
    pub fn settle(
        &self,
        volume: &Volume,
        change: impl FnOnce(&mut Label),
    ) -> anyhow::Result<Label> {
        let (_lock, dir) = (self.label_lock.lock(), volume.dir.display().to_string());
        if !self.has_dir(&volume.dir)? {
            if !self.disk.exists(&volume.dir)? {
                self.set_label(volume, None)?; // What an administrator puts there is the volume.
            }
            bail!(MountRefusal::DirectoryMissing { dir });
        }
        // In this order, a disk that goes meanwhile is not forgotten.
        let own_disk = self.own_disk(&volume.dir)?;
        self.require_own_disk(&volume.dir)?;
        let old = self.label(&volume.dir)?;
        let identity = writable_identity(old.as_ref().map(|it| &it.identity), volume);
        let mut identity = identity.ok_or(MountRefusal::WrongCopy { dir })?;
        identity.cluster = volume.cluster.clone().or(identity.cluster);
        let mut label = Label { own_disk, ..Label::new(volume, identity) };
        if let Some(old) = old.clone() {
            (label.last_point, label.repository) = (old.last_point, old.repository);
            label.claim = label.claim.or(old.claim);
            label.last_backup = old.last_backup;
        }
        // The record may lack earlier backups: a control host of 0.2 does not keep their points.
        let accepted = match label.known_backup(volume) {
            Some(Extent::UpTo(point)) => point.max(volume.read_at),
            Some(Extent::All) | None => volume.read_at,
        };
        label.last_point = label.last_point.max(*label.last_backup.get_or_insert(accepted));
        change(&mut label);
        if old.as_ref() != Some(&label)
            && let Err(error) = self.set_label(volume, Some(&label))
        {
            // Under the label of its source, a copy that a pod has written to would pass for outdated.
            if old.is_some_and(|it| !it.identity.is_same_state(&label.identity)) {
                return Err(error.context("failed to label the volume's directory"));
            }
            tracing::warn!(volume = volume.name, error = %error_chain(&error), "failed to update a volume's label");
            label.last_backup = None;
        }
        Ok(label)
    }
}

#[cfg(test)]
mod tests {
    use kactor_volume_model::identity::GenerationId;

    use super::*;

    #[test]
    fn pods_write_only_to_the_copy_that_the_pv_names() {
        let first = CopyIdentity::first(None, "pvc-1");
        let (older, copy) = (first.copied_at(Point(1)), first.copied_at(Point(2)));
        let moved = copy.succeed(GenerationId(1), &[&first]);
        let taken_over = older.succeed(GenerationId(2), &[]);
        let (foreign, later_copy) = (CopyIdentity::first(None, "pvc-2"), moved.copied_at(Point(3)));
        for (case, label, named, expected) in [
            ("a volume of 0.2", None, None, Some(&first)),
            ("made by hand", None, Some(&moved), Some(&moved)),
            ("a normal start", Some(&moved), Some(&moved), Some(&moved)),
            ("after a move", Some(&copy), Some(&moved), Some(&moved)),
            ("back from the trash", Some(&moved), None, Some(&moved)),
            ("0.2 ended the move", Some(&later_copy), Some(&moved), Some(&moved)),
            ("0.2 ended the order", Some(&moved), Some(&first), Some(&moved)),
            ("the source of a move", Some(&first), Some(&moved), None),
            ("another copy of it", Some(&older), Some(&moved), None),
            ("a lost host is back", Some(&first), Some(&taken_over), None),
            ("diverged", Some(&moved), Some(&taken_over), None),
            ("a part of a later generation", Some(&later_copy), Some(&first), None),
            ("another lineage", Some(&foreign), Some(&first), None),
        ] {
            let volume = Volume { identity: named.cloned(), ..Volume::at("/v/pvc-1".into()) };
            assert_eq!(writable_identity(label, &volume).as_ref(), expected, "{case}");
        }
    }

    #[test]
    fn only_a_later_backup_of_the_same_generation_shows_a_rollback() {
        let first = CopyIdentity::first(None, "pvc-1");
        let restored = first.copied_at(Point(1)).succeed(GenerationId(1), &[&first]);
        for (case, identity, own, known, expected) in [
            ("the last backup", &first, Some(5), Some(5), false),
            ("the PV is out of date", &first, Some(5), Some(4), false),
            ("no backup", &first, Some(0), None, false),
            ("before the last backup", &first, Some(4), Some(5), true),
            ("before the first backup", &first, Some(0), Some(5), true),
            ("put there by hand", &first, None, Some(5), false),
            ("restored since", &restored, Some(0), Some(5), false),
        ] {
            let last_backup = known.map(|it| first.copied_at(Point(it)).version());
            let volume = Volume { last_backup, ..Volume::at("/v/pvc-1".into()) };
            let label =
                Label { last_backup: own.map(Point), ..Label::new(&volume, identity.clone()) };
            assert_eq!(label.is_rolled_back(&volume), expected, "{case}");
        }
    }

    #[test]
    fn reads_and_writes_first_format() {
        crate::tests::check_format::<Label>(include_str!("../formats/label.1.json"));
        crate::tests::check_format::<Label>(include_str!("../formats/label-with-backup.json"));
    }
}
