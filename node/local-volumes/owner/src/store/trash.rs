//! Keeps the data of deleted, replaced and moved volumes for a while.
//!
//! ```text
//! PARENT/.trash/DIR        ROOT/volume-trash/NAME.json       a volume's main entry, which is all that 0.2 sees
//! PARENT/.trash/.TIME/DIR  ROOT/volume-trash/NAME.TIME.json  its other entries
//! ```
//!
//! The data is beside the volumes, so moving it is one rename and keeps its quota. A record is written before the data
//! arrives and removed after it has left; without data it is not an entry. Once removal has begun, its name ends in
//! `.gone`, so that a partial volume is never restored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use kactor_disk_budget::FileSystem;
use kactor_mounts::local_dir::{LocalVolume, volumes_dir};
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::{Timestamp, fnv};
use kactor_volume_model::identity::{CopyIdentity, Extent, GenerationId, Point};
use kactor_volume_model::mount::MountRefusal;
use kactor_volume_model::report::TrashCause;
use serde::{Deserialize, Serialize};

use super::labels::{LABELS_DIR, Label, is_name_too_long, writable_identity};
use super::{Store, Volume, dir_name};

pub(super) const TRASH_DIR: &str = ".trash";
/// Among the labels. It exists before the disk is full, and holds directories while they are removed.
pub(super) const DOOMED_DIR: &str = "removing";
const RECORDS_DIR: &str = "volume-trash";
const RECORD_VERSION: u32 = 1;
/// No claim can have such a name, so 0.2 never brings back the source of a move.
const MOVED_SUFFIX: &str = " (moved)";
/// Bounds the Node's annotation.
const ENTRIES_MAX: usize = 1000;
/// How long an expired record waits for a disk that is not mounted.
const MISSING_DISK_PERIOD: Duration = Duration::from_secs(30 * 86_400);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrashRecord {
    version: u32,
    /// The name of the PV.
    pub volume: String,
    /// As in `LocalVolume`.
    path: Option<PathBuf>,
    /// The UID of the PV.
    uid: String,
    pub namespace: String,
    pub claim: String,
    /// Differs between the entries of a volume.
    pub deleted_at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<u64>,
    /// 0.2 writes none of the following.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<TrashCause>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<CopyIdentity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_point: Option<Point>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_backup: Option<Point>,
    /// As in `Volume`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_undecided: bool,
    #[serde(skip)]
    is_main: bool,
    #[serde(skip)]
    is_condemned: bool,
}

impl TrashRecord {
    pub fn cause(&self) -> TrashCause {
        match self.cause {
            Some(cause) => cause,
            None if self.claim.ends_with(MOVED_SUFFIX) => TrashCause::Moved,
            // 0.2 records the capacity except in a restore.
            None if self.capacity_bytes.is_none() => TrashCause::Replaced,
            None => TrashCause::Deleted,
        }
    }

    pub fn identity(&self) -> CopyIdentity {
        let first = CopyIdentity::first(None, &self.volume);
        match &self.identity {
            Some(identity) => identity.clone(),
            None if self.cause() == TrashCause::Deleted => first,
            None => first.copied_at(Point(self.deleted_at_ms)),
        }
    }

    pub fn age(&self, now: Timestamp) -> Duration {
        now.since(Timestamp(self.deleted_at_ms))
    }

    pub fn claim_name(&self) -> Option<ClaimName> {
        let name = self.claim.trim_end_matches(MOVED_SUFFIX).to_owned();
        (!name.is_empty()).then(|| ClaimName { namespace: self.namespace.clone(), name })
    }

    fn file_name(&self) -> String {
        let state = if self.is_condemned { "gone" } else { "json" };
        match self.is_main {
            true => format!("{}.{state}", self.volume),
            false => format!("{}.{}.{state}", self.volume, self.deleted_at_ms),
        }
    }
}

/// Returns the parent of volumes that a directory or a trash entry is below.
pub(crate) fn parent_of(copy: &Path) -> &Path {
    let trash = copy.ancestors().take(3).find(|it| it.ends_with(TRASH_DIR));
    trash.unwrap_or(copy).parent().unwrap_or(copy)
}

/// The data keeps its old quota, so a smaller claim would hold space that no ResourceQuota counts.
#[derive(Debug, thiserror::Error)]
#[error(
    "the PVC is smaller than the deleted volume, whose data stays in the trash; delete the PVC, and create it again \
     with a request of at least {0}Mi"
)]
pub(crate) struct ClaimTooSmall(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovalCause {
    Expired,
    TooManyEntries,
    DiskShort,
}

pub(crate) struct SweepRules<'a> {
    pub now: Timestamp,
    pub retention: Duration,
    /// Such an entry does not expire, and is the last to give way.
    pub is_needed: &'a dyn Fn(&TrashRecord) -> bool,
    pub is_short: &'a dyn Fn(FileSystem) -> bool,
    /// Called before each removal.
    pub announce: &'a dyn Fn(&TrashRecord, RemovalCause),
}

impl Store {
    /// Where the volume was.
    pub fn former_dir(&self, record: &TrashRecord) -> PathBuf {
        LocalVolume { name: record.volume.clone(), path: record.path.clone() }.dir(&self.root)
    }

    fn trash_dir(&self, record: &TrashRecord) -> PathBuf {
        self.former_dir(record).with_file_name(TRASH_DIR)
    }

    fn slot_dir(&self, record: &TrashRecord) -> PathBuf {
        let trash = self.trash_dir(record);
        if record.is_main { trash } else { trash.join(format!(".{}", record.deleted_at_ms)) }
    }

    /// Where its data is now. The directory keeps its name, from which its quota project is derived.
    pub fn data_dir(&self, record: &TrashRecord) -> PathBuf {
        self.slot_dir(record).join(dir_name(&self.former_dir(record)))
    }

    fn record_file(&self, record: &TrashRecord) -> PathBuf {
        self.root.join(RECORDS_DIR).join(record.file_name())
    }

    /// Oldest first. A record that is damaged or of a later version is skipped, which leaves its data alone.
    fn records(&self, volume: Option<&str>) -> anyhow::Result<Vec<TrashRecord>> {
        let (dir, mut records) = (self.root.join(RECORDS_DIR), Vec::new());
        for name in self.disk.list(&dir)? {
            if !name.starts_with(volume.unwrap_or_default()) {
                continue;
            }
            let bytes = self.disk.read(&dir.join(&name))?.unwrap_or_default();
            let Ok(mut record) = serde_json::from_slice::<TrashRecord>(&bytes) else { continue };
            record.is_condemned = name.ends_with(".gone");
            record.is_main = record.file_name() != name;
            if record.version == RECORD_VERSION
                && record.file_name() == name
                && volume.is_none_or(|it| it == record.volume)
            {
                records.push(record);
            }
        }
        records.sort_by_key(|it| it.deleted_at_ms);
        Ok(records)
    }

    fn is_entry(&self, record: &TrashRecord) -> anyhow::Result<bool> {
        Ok(!record.is_condemned && self.disk.exists(&self.data_dir(record))?)
    }

    fn entries(&self, volume: Option<&str>) -> anyhow::Result<Vec<TrashRecord>> {
        let mut entries = Vec::new();
        for record in self.records(volume)? {
            let has_failed = self.find_fault(parent_of(&self.trash_dir(&record))).is_some();
            if !has_failed && self.is_entry(&record)? {
                entries.push(record);
            }
        }
        Ok(entries)
    }

    /// Passes the entries to `read`, oldest first. Nothing enters or leaves the trash meanwhile.
    pub fn with_trash<T>(
        &self,
        read: impl FnOnce(Vec<TrashRecord>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let _lock = self.trash_lock.lock();
        read(self.entries(None)?)
    }

    /// A disk that an administrator has mounted as a volume cannot be renamed.
    pub fn fits_in_trash(&self, dir: &Path) -> anyhow::Result<bool> {
        Ok(!is_name_too_long(dir) && !self.disk.is_mount_point(dir)?)
    }

    /// Succeeds if the volume has no directory. The entry has the directory's label, limited to `extent`.
    pub fn put_in_trash(
        &self,
        volume: &Volume,
        cause: TrashCause,
        extent: Extent,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        let _lock = self.trash_lock.lock();
        let earlier = self.records(Some(&volume.name))?;
        if !self.disk.exists(&volume.dir)? {
            // An earlier attempt may have ended between the rename and its sync.
            if !earlier.is_empty() && self.has_dir(volume.parent())? {
                self.disk.sync(volume.parent())?;
            }
            return self.set_label(volume, None);
        }
        ensure!(
            self.fits_in_trash(&volume.dir)?,
            "{} cannot go to the trash",
            volume.dir.display()
        );
        let label =
            self.label(&volume.dir)?.unwrap_or_else(|| Label::new(volume, volume.current()));
        // An undo finds what a restore has replaced by its identity, so that stays as it is.
        let own_extent = match cause {
            TrashCause::Deleted => label.proven_extent(volume),
            TrashCause::Replaced | TrashCause::Moved => label.identity.extent,
        };
        let claim = volume.claim.clone().or(label.claim);
        let (namespace, claim) = claim.map(|it| (it.namespace, it.name)).unwrap_or_default();
        let extent = own_extent.min(extent);
        let mut record = TrashRecord {
            is_undecided: volume.is_undecided,
            version: RECORD_VERSION,
            volume: volume.name.clone(),
            path: Some(volume.dir.clone())
                .filter(|it| *it != volumes_dir(&self.root).join(&volume.name)),
            uid: volume.uid.clone(),
            namespace,
            claim: if cause == TrashCause::Moved { claim + MOVED_SUFFIX } else { claim },
            deleted_at_ms: earlier.last().map_or(0, |it| it.deleted_at_ms + 1).max(now.0),
            capacity_bytes: volume.capacity_bytes.or(label.capacity_bytes),
            cause: Some(cause),
            identity: Some(CopyIdentity { extent, ..label.identity }),
            last_point: Some(label.last_point),
            last_backup: label.last_backup,
            is_main: true,
            is_condemned: false,
        };
        let mut is_free = true;
        for main in earlier.iter().filter(|it| it.is_main) {
            is_free &= self.vacate(main, cause)?;
        }
        record.is_main = is_free && !self.disk.exists(&self.data_dir(&record))?;
        self.enter(&record, &volume.dir)?;
        self.set_label(volume, None)
    }

    /// Returns whether the main slot is free. Only a deletion displaces an entry, because orders name entries by path.
    fn vacate(&self, main: &TrashRecord, cause: TrashCause) -> anyhow::Result<bool> {
        if !self.has_dir(&self.trash_dir(main))? {
            return Ok(false); // Its disk is not mounted.
        }
        if self.is_entry(main)? {
            if cause != TrashCause::Deleted {
                return Ok(false);
            }
            self.enter(&TrashRecord { is_main: false, ..main.clone() }, &self.data_dir(main))?;
        }
        self.remove_entry(main).map(|()| true)
    }

    fn enter(&self, record: &TrashRecord, from: &Path) -> anyhow::Result<()> {
        for dir in [self.root.join(RECORDS_DIR), self.trash_dir(record), self.slot_dir(record)] {
            self.disk.create_private_dir(&dir)?;
        }
        self.disk.write(&self.record_file(record), &serde_json::to_vec(record)?)?;
        Ok(self.disk.rename_synced(from, &self.data_dir(record))?)
    }

    /// Gives a volume without a directory the data that its claim had when it was deleted. Returns whether it did.
    pub fn recover_deleted(&self, volume: &Volume) -> anyhow::Result<bool> {
        let _lock = self.trash_lock.lock();
        let entries = self.entries(Some(&volume.name))?;
        let found = entries
            .last()
            .filter(|it| it.cause() == TrashCause::Deleted && it.claim_name() == volume.claim);
        let Some(record) = found else { return Ok(false) };
        let identity = writable_identity(record.identity.as_ref(), volume);
        let (Some(mut identity), false) = (identity, self.disk.exists(&volume.dir)?) else {
            return Ok(false);
        };
        if let (Some(old), Some(new)) = (record.capacity_bytes, volume.capacity_bytes) {
            ensure!(new >= old, ClaimTooSmall(old.div_ceil(1 << 20)));
        }
        if record.last_backup.is_some() && record.identity().extent != Extent::All {
            // It was rolled back, and its next backup must still notice that.
            return self.leave(record, volume, record.identity()).map(|()| true);
        }
        if volume.identity.is_none() && volume.uid != record.uid {
            ensure!(!record.is_undecided, MountRefusal::Undecided);
            // A PVC that was made from a backup meanwhile has outdated the old generation, with all later writes.
            let seed = format!("{} {}", volume.uid, identity.generation.id.0);
            let id = GenerationId::from_random(fnv::hash_64(seed.as_bytes()));
            identity = identity.succeed(id, &[]).knowing_backup(&identity, record.last_backup);
        }
        self.leave(record, volume, identity).map(|()| true)
    }

    /// Makes the entry at `path` the volume's directory. Returns whether there was one.
    pub fn take_from_trash(
        &self,
        path: &Path,
        volume: &Volume,
        identity: CopyIdentity,
    ) -> anyhow::Result<bool> {
        self.with_trash(|entries| match entries.iter().find(|it| self.data_dir(it) == path) {
            Some(record) => self.leave(record, volume, identity).map(|()| true),
            None => Ok(false),
        })
    }

    fn leave(
        &self,
        record: &TrashRecord,
        volume: &Volume,
        identity: CopyIdentity,
    ) -> anyhow::Result<()> {
        let last_point = record.last_point.unwrap_or_default();
        // Under another identity, the user has chosen this data in spite of any backup.
        let last_backup = record.last_backup.filter(|_| identity.is_same_state(&record.identity()));
        let label = Label { last_point, last_backup, ..Label::new(volume, identity) };
        self.move_in(&self.data_dir(record), volume, Some(&label))?;
        self.forget(record)
    }

    /// Removes the selected entries now. Returns whether there were any.
    pub fn purge(&self, is_selected: &dyn Fn(&TrashRecord) -> bool) -> anyhow::Result<bool> {
        self.with_trash(|mut entries| {
            entries.retain(is_selected);
            entries.iter().try_for_each(|it| self.remove_entry(it))?;
            Ok(!entries.is_empty())
        })
    }

    /// Removes what has expired, and then what a file system needs the space of. Returns whether there were records.
    pub fn sweep(&self, rules: &SweepRules<'_>) -> anyhow::Result<bool> {
        let _lock = self.trash_lock.lock();
        let (records, mut remaining) = (self.records(None)?, Vec::new());
        // An entry that cannot be removed must not keep the others on a full disk.
        let mut result = Ok(!records.is_empty());
        let mut remove = |record: &TrashRecord, cause: Option<RemovalCause>| {
            if let Some(cause) = cause {
                (rules.announce)(record, cause);
            }
            if let Err(error) = self.remove_entry(record).and_then(|()| self.flush_notes()) {
                result = Err(error);
            }
        };
        for record in records {
            let age = record.age(rules.now);
            let trash = self.trash_dir(&record);
            if self.check_disk(parent_of(&trash))?.is_some() || !self.has_dir(&trash)? {
                if age >= rules.retention.saturating_add(MISSING_DISK_PERIOD) {
                    self.disk.remove_file(&self.record_file(&record))?;
                }
            } else if !self.is_entry(&record)? {
                remove(&record, None);
            } else if age >= rules.retention && !(rules.is_needed)(&record) {
                remove(&record, Some(RemovalCause::Expired));
            } else {
                remaining.push(record);
            }
        }
        remaining.sort_by_cached_key(|it| ((rules.is_needed)(it), it.cause() != TrashCause::Moved));
        while remaining.len() > ENTRIES_MAX {
            let record = remaining.remove(first_of_largest_namespace(&remaining));
            remove(&record, Some(RemovalCause::TooManyEntries));
        }
        for record in &remaining {
            let dir = self.trash_dir(record);
            let is_short = || self.disk.measure(&dir).is_ok_and(rules.is_short);
            if is_short() {
                // Some file systems count freed blocks only once they have been committed.
                let _ = self.disk.sync(&dir);
                if is_short() {
                    remove(record, Some(RemovalCause::DiskShort));
                }
            }
        }
        result
    }

    fn remove_entry(&self, record: &TrashRecord) -> anyhow::Result<()> {
        let condemned = TrashRecord { is_condemned: true, ..record.clone() };
        let file = self.record_file(record);
        if !record.is_condemned
            && self.disk.rename_synced(&file, &self.record_file(&condemned)).is_err()
        {
            // A full disk may refuse the rename. Without a record, the data cannot be restored either.
            self.disk.remove_file(&file)?;
        }
        self.disk.remove_tree(&self.data_dir(record))?;
        self.forget(&condemned)
    }

    fn forget(&self, record: &TrashRecord) -> anyhow::Result<()> {
        if !record.is_main && self.disk.list(&self.slot_dir(record))?.is_empty() {
            self.disk.remove_tree(&self.slot_dir(record))?;
        }
        Ok(self.disk.remove_file(&self.record_file(record))?)
    }

    /// Removes a directory without the trash. It needs no free block, and a crash leaves no part of it in its place.
    pub fn destroy(&self, volume: &Volume) -> anyhow::Result<()> {
        let _lock = self.trash_lock.lock();
        let dir = volume.parent().join(LABELS_DIR).join(DOOMED_DIR);
        let doomed = dir.join(dir_name(&volume.dir));
        let is_moved = self.disk.exists(&volume.dir)?
            && self.fits_in_trash(&volume.dir)?
            && self.prepare_disk(volume.parent()).is_ok()
            && self.disk.rename_synced(&volume.dir, &doomed).is_ok();
        self.disk.remove_tree(if is_moved { &doomed } else { &volume.dir })?;
        self.set_label(volume, None)?;
        self.flush_notes()
    }

    /// Finishes what `destroy` had begun before a crash.
    pub fn finish_destroying(&self, parent: &Path) -> anyhow::Result<()> {
        let (_lock, dir) = (self.trash_lock.lock(), parent.join(LABELS_DIR).join(DOOMED_DIR));
        for name in self.disk.list(&dir)? {
            self.prepare_disk(parent)?; // It refuses a link that another user has put there.
            self.disk.remove_tree(&dir.join(name))?;
        }
        Ok(())
    }
}

/// Returns an index. A namespace that deletes many volumes thus pushes out only its own.
fn first_of_largest_namespace(records: &[TrashRecord]) -> usize {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for record in records {
        *counts.entry(&record.namespace).or_default() += 1;
    }
    let largest = counts.values().max();
    records.iter().position(|it| counts.get(it.namespace.as_str()) == largest).unwrap_or(0)
}

#[cfg(test)]
mod tests;
