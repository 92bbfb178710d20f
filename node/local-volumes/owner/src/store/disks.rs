//! The parent directories of volumes, and whether their disks are mounted and can be read.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use kactor_disk_budget::FileSystem;
use kactor_mounts::local_dir::volumes_dir;
use kactor_volume_model::disk_marker::{DirHistory, DiskState};
use kactor_volume_model::mount::MountRefusal;

use super::labels::LABELS_DIR;
use super::staging::STAGING_DIR;
use super::trash::{DOOMED_DIR, TRASH_DIR};
use super::{Store, Volume, unless_full};

/// EIO, ENXIO and ENODEV, and EUCLEAN, with which a file system reports its own corruption.
const DISK_FAULTS: [i32; 4] = [5, 6, 19, 117];

fn is_disk_fault(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|it| DISK_FAULTS.contains(&it))
}

impl Store {
    /// Opens the marker, which a file system that has shut down refuses even if the file is cached. It writes nothing,
    /// so that an idle disk stays idle.
    pub fn find_fault(&self, parent: &Path) -> Option<MountRefusal> {
        let error = self.disk.read(&parent.join(self.marker.file_name())).err()?;
        is_disk_fault(&error).then(|| MountRefusal::DiskFailed {
            dir: parent.display().to_string(),
            cause: error.to_string(),
        })
    }

    /// Notes that a PV has had data in this directory. Does not block.
    pub fn expect_data(&self, dir: &Path) {
        self.named_parents.lock().extend(dir.parent().map(Path::to_owned));
    }

    /// Returns advice if the disk is missing or has failed.
    pub fn check_disk(&self, parent: &Path) -> anyhow::Result<Option<String>> {
        match self.find_fault(parent) {
            Some(fault) => Ok(Some(fault.to_string())),
            None => self.check_marker(parent),
        }
    }

    /// Returns advice if the disk is missing. A directory with data gets its marker here.
    fn check_marker(&self, parent: &Path) -> anyhow::Result<Option<String>> {
        let _lock = self.marker_lock.lock();
        let is_marked = self.with_notes(|it| it.notes.disks.contains(parent))?;
        let marker = parent.join(self.marker.file_name());
        if is_marked && self.disk.exists(&marker)? {
            return Ok(None);
        }
        // The notes are on the same disk, so this directory cannot be unmounted without them.
        if !is_marked && parent == volumes_dir(&self.root) && self.measure(parent)?.holds_pods {
            return Ok(None);
        }
        let is_named = self.named_parents.lock().contains(parent);
        let history = match is_marked {
            true => DirHistory::Marked,
            false if is_named && self.with_notes(|it| it.notes.is_upgraded)? => DirHistory::Used,
            false => DirHistory::Unknown,
        };
        let remember = || self.change_notes(|it| _ = it.disks.insert(parent.to_owned()));
        match self.marker.judge(history, &self.disk.list(parent)?) {
            DiskState::Missing => return Ok(Some(self.marker.describe_missing(parent, "volumes"))),
            DiskState::New => {}
            DiskState::Mounted => remember()?,
            // A disk that is full or read-only is marked later.
            DiskState::Unmarked => self.disk.write(&marker, &[]).map_or(Ok(()), |()| remember())?,
        }
        Ok(None)
    }

    pub fn require_disk(&self, parent: &Path) -> anyhow::Result<()> {
        if let Some(fault) = self.find_fault(parent) {
            return Err(fault.into());
        }
        match self.check_marker(parent)? {
            Some(advice) => Err(MountRefusal::DiskMissing { advice }.into()),
            None => Ok(()),
        }
    }

    /// Comes before a label or a copy is created in `parent`.
    pub fn prepare_disk(&self, parent: &Path) -> anyhow::Result<()> {
        self.require_disk(parent)?;
        unless_full(self.keep_spare_blocks())?;
        self.disk.create_private_dir(&parent.join(LABELS_DIR))?;
        self.disk.create_private_dir(&parent.join(LABELS_DIR).join(DOOMED_DIR))?;
        self.require_disk(parent)
    }

    /// Measures the file system that `dir` is on, or would be created on.
    pub fn measure(&self, dir: &Path) -> anyhow::Result<FileSystem> {
        let mut dir = dir;
        while let (false, Some(parent)) = (self.has_dir(dir)?, dir.parent()) {
            dir = parent;
        }
        Ok(self.disk.measure(dir)?)
    }

    /// Adds the default parent and those that have held volumes.
    pub fn parents(&self, mut in_use: BTreeSet<PathBuf>) -> anyhow::Result<BTreeSet<PathBuf>> {
        in_use.insert(volumes_dir(&self.root));
        for parent in self.with_notes(|it| it.notes.disks.clone())? {
            if !in_use.contains(&parent) && self.is_empty(&parent)? {
                // Its disk may now be taken away.
                self.change_notes(|it| _ = it.disks.remove(&parent))?;
            } else {
                in_use.insert(parent);
            }
        }
        Ok(in_use)
    }

    fn is_empty(&self, parent: &Path) -> anyhow::Result<bool> {
        Ok(self.find_fault(parent).is_none()
            && self.directories(parent)?.is_empty()
            && self.disk.list(&parent.join(TRASH_DIR))?.is_empty()
            && self.disk.list(&parent.join(STAGING_DIR))?.is_empty()
            && self.disk.list(&parent.join(super::standbys::STANDBY_DIR))?.is_empty()
            && self.check_disk(parent)?.is_none())
    }

    /// Outside the data directory, only what a provisioner has named counts as a volume.
    pub fn directories(&self, parent: &Path) -> anyhow::Result<Vec<Volume>> {
        let (is_own, mut volumes) = (parent == volumes_dir(&self.root), Vec::new());
        for name in self.disk.list(parent)? {
            let is_volume = name.starts_with("pvc-")
                || (is_own && !name.starts_with('.') && name != "lost+found");
            if is_volume && self.has_dir(&parent.join(&name))? {
                volumes.push(Volume::at(parent.join(name)));
            }
        }
        Ok(volumes)
    }
}
