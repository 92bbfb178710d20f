//! Keeps the data of deleted local volumes for a while, so that a deletion can be undone.
//!
//! ```text
//! PARENT/.trash/DIR              the data: beside the volumes, so that moving it is one rename and keeps its quota
//! ROOT/volume-trash/NAME.json    its record: written before the data arrives, and removed after it has left
//! ROOT/volume-trash/NAME.gone    the record once removal has begun, so that a partial volume is never restored
//! ```
//!
//! Every step can be repeated after a crash. A record without data is not an entry.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_disk_budget::FileSystem;
use kactor_protocol::Timestamp;
use kactor_runtime::env::durable::{self, FileAccess};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::host::{is_mount_point, unmount_below};
use crate::local_dir::{self, LocalVolume};

const DATA_DIR: &str = ".trash";
const RECORDS_DIR: &str = "volume-trash";
const KEPT: &str = "json";
const CONDEMNED: &str = "gone";
const RECORD_VERSION: u32 = 1;
/// Bounds the records in memory and the Node's annotation.
const ENTRIES_MAX: usize = 1000;
/// Leaves room for the suffixes of a record's file name.
const NAME_BYTES_MAX: usize = 240;
/// How long an expired record waits for a disk that is not mounted.
const MISSING_DISK_PERIOD: Duration = Duration::from_secs(30 * 86_400);

/// A deleted volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrashRecord {
    version: u32,
    /// The name of the deleted PV.
    pub volume: String,
    /// As in `LocalVolume`.
    path: Option<PathBuf>,
    /// The UID of the deleted PV.
    pub uid: String,
    pub namespace: String,
    pub claim: String,
    pub deleted_at_ms: u64,
    /// The PV's capacity, if the caller of `from_pv` has set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<u64>,
    #[serde(skip)]
    is_condemned: bool,
}

impl TrashRecord {
    /// The record of this PV, if it were deleted `now`.
    pub fn from_pv(volume: &kactor_json::Value, now: Timestamp) -> Self {
        let text = |it: &kactor_json::Value| it.as_str().unwrap_or_default().to_owned();
        let LocalVolume { name, path } = LocalVolume::from_pv(volume);
        Self {
            version: RECORD_VERSION,
            volume: name,
            path,
            uid: text(&volume["metadata"]["uid"]),
            namespace: text(&volume["spec"]["claimRef"]["namespace"]),
            claim: text(&volume["spec"]["claimRef"]["name"]),
            deleted_at_ms: now.0,
            capacity_bytes: None,
            is_condemned: false,
        }
    }

    fn local_volume(&self) -> LocalVolume {
        LocalVolume { name: self.volume.clone(), path: self.path.clone() }
    }
}

/// Decides whether a file system needs the space that its trash uses.
pub type IsShort<'a> = &'a dyn Fn(FileSystem) -> bool;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalCause {
    /// An earlier removal did not finish.
    Unfinished,
    Expired,
    TooManyEntries,
    DiskShort,
}

/// What one sweep did.
#[derive(Debug, Default)]
pub struct Sweep {
    pub removals: Vec<(TrashRecord, RemovalCause, io::Result<()>)>,
    /// Whether anything is left that a later sweep must look at.
    pub has_entries: bool,
}

/// One node's trash. All methods block.
#[derive(Debug)]
pub struct Trash {
    root: PathBuf,
    /// Oldest first; `None` until first used. The lock also serializes the changes on disk.
    records: Mutex<Option<Vec<TrashRecord>>>,
}

type Records<'a> = MutexGuard<'a, Option<Vec<TrashRecord>>>;

fn exists(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

impl Trash {
    /// `root` is the kubelet directory. Does not touch the disk.
    pub fn new(root: PathBuf) -> Self {
        Self { root, records: Mutex::new(None) }
    }

    /// Where the volume was before its deletion.
    pub fn volume_dir(&self, record: &TrashRecord) -> PathBuf {
        record.local_volume().dir(&self.root)
    }

    /// Where its data is now. The directory keeps its name, from which its quota project is derived.
    pub fn data_dir(&self, record: &TrashRecord) -> PathBuf {
        let name = self.volume_dir(record).file_name().unwrap_or_default().to_owned();
        self.trash_dir(record).join(name)
    }

    fn trash_dir(&self, record: &TrashRecord) -> PathBuf {
        self.volume_dir(record).with_file_name(DATA_DIR)
    }

    fn record_path(&self, record: &TrashRecord) -> PathBuf {
        let state = if record.is_condemned { CONDEMNED } else { KEPT };
        self.root.join(RECORDS_DIR).join(format!("{}.{state}", record.volume))
    }

    fn lock(&self) -> io::Result<Records<'_>> {
        let mut records = self.records.lock();
        if records.is_none() {
            *records = Some(self.load()?);
        }
        Ok(records)
    }

    /// A record that is damaged or of a later version is skipped, which leaves its data alone.
    fn load(&self) -> io::Result<Vec<TrashRecord>> {
        let files = match fs::read_dir(self.root.join(RECORDS_DIR)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let mut records = Vec::new();
        for file in files {
            let path = file?.path();
            let Ok(mut record) = serde_json::from_slice::<TrashRecord>(&fs::read(&path)?) else {
                continue;
            };
            record.is_condemned = path.extension().is_some_and(|it| it == CONDEMNED);
            if record.version == RECORD_VERSION && self.record_path(&record) == path {
                records.push(record);
            }
        }
        records.sort_by_key(|it| it.deleted_at_ms);
        Ok(records)
    }

    fn is_restorable(&self, record: &TrashRecord) -> bool {
        !record.is_condemned && exists(&self.data_dir(record)).unwrap_or(false)
    }

    /// Returns the volumes that can be restored, oldest first.
    pub fn entries(&self) -> io::Result<Vec<TrashRecord>> {
        let records = self.lock()?;
        Ok(records.iter().flatten().filter(|it| self.is_restorable(it)).cloned().collect())
    }

    /// Moves a volume into the trash. Succeeds if it is there already, or has no directory.
    pub fn put(&self, record: &TrashRecord, is_short: IsShort<'_>) -> io::Result<()> {
        let volume = record.local_volume();
        let dir = volume.checked_dir(&self.root)?;
        let mut records = self.lock()?;
        if !exists(&dir)? {
            // An earlier attempt may have failed between the rename and its sync.
            let trash_dir = self.trash_dir(record);
            return match exists(&self.data_dir(record))? {
                true => trash_dir.ancestors().take(2).try_for_each(durable::sync_dir),
                false => Ok(()),
            };
        }
        // A disk that an administrator mounted here keeps its data, and the empty mount point is not the volume.
        let is_disk = !dir.is_symlink() && is_mount_point(&dir)?;
        if is_disk || record.volume.len() > NAME_BYTES_MAX {
            return local_dir::remove(&self.root, &volume);
        }
        if let Some(earlier) = find(&records, &record.volume) {
            self.remove(&mut records, earlier)?;
        }
        match self.move_in(&mut records, record, &dir) {
            // Deleting a volume must free a full disk, from which the next sweep would remove it anyway.
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull
                    && dir.parent().and_then(|it| self.space(it)).is_some_and(is_short) =>
            {
                local_dir::remove(&self.root, &volume)
            }
            result => result,
        }
    }

    fn move_in(
        &self,
        records: &mut Records<'_>,
        record: &TrashRecord,
        dir: &Path,
    ) -> io::Result<()> {
        create_private_dir(&self.root.join(RECORDS_DIR))?;
        create_private_dir(&self.trash_dir(record))?;
        let contents = serde_json::to_vec(record)?;
        durable::replace(&self.record_path(record), &contents, FileAccess::Owner)?;
        records.get_or_insert_default().push(record.clone());
        if !dir.is_symlink() {
            unmount_below(dir)?;
        }
        durable::rename_synced(dir, &self.data_dir(record))
    }

    /// Moves the data back for the PV that `wanted` describes, if it belonged to the same claim. Never replaces a
    /// directory. Returns whether it did.
    ///
    /// Unless `is_current`, the PV may be an outdated copy of the one that was deleted, so its UID must be another.
    pub fn restore(&self, wanted: &TrashRecord, is_current: bool) -> io::Result<bool> {
        let mut records = self.lock()?;
        let Some(record) = find(&records, &wanted.volume) else { return Ok(false) };
        let dir = wanted.local_volume().checked_dir(&self.root)?;
        if (&record.namespace, &record.claim) != (&wanted.namespace, &wanted.claim)
            || (record.uid == wanted.uid && !is_current)
            || !self.is_restorable(&record)
            || exists(&dir)?
        {
            return Ok(false);
        }
        // The data keeps its old quota, so a smaller claim would hold space that no ResourceQuota counts.
        if let (Some(old), Some(new)) = (record.capacity_bytes, wanted.capacity_bytes)
            && new < old
        {
            return Err(io::Error::other(format!(
                "the PVC is smaller than the deleted volume, whose data stays in the trash; delete the PVC, and \
                 create it again with a request of at least {}Mi",
                old.div_ceil(1 << 20)
            )));
        }
        durable::rename_synced(&self.data_dir(&record), &dir)?;
        self.forget(&mut records, &record).map(|()| true)
    }

    /// Removes an entry now. Returns whether there was one.
    pub fn purge(&self, volume: &str) -> io::Result<bool> {
        let mut records = self.lock()?;
        let Some(record) = find(&records, volume) else { return Ok(false) };
        self.remove(&mut records, record).map(|()| true)
    }

    /// Removes what has expired and then, oldest first, what a file system needs the space of.
    pub fn sweep(
        &self,
        now: Timestamp,
        retention: Duration,
        is_short: IsShort<'_>,
    ) -> io::Result<Sweep> {
        let mut sweep = Sweep::default();
        let mut remaining = self.lock()?.clone().unwrap_or_default();
        let age = |it: &TrashRecord| now.since(Timestamp(it.deleted_at_ms));
        remaining.retain(|it| {
            self.trash_dir(it).exists() || age(it) >= retention.saturating_add(MISSING_DISK_PERIOD)
        });
        remaining.retain(|it| {
            let cause = match (it.is_condemned, age(it) >= retention) {
                (true, _) => RemovalCause::Unfinished,
                (false, true) => RemovalCause::Expired,
                (false, false) => return true,
            };
            self.remove_in_sweep(it, cause, &mut sweep);
            false
        });
        while remaining.len() > ENTRIES_MAX {
            let record = remaining.remove(oldest_of_largest_namespace(&remaining));
            self.remove_in_sweep(&record, RemovalCause::TooManyEntries, &mut sweep);
        }
        let mut roomy_dirs = Vec::new();
        for record in &remaining {
            let dir = self.trash_dir(record);
            let is_disk_short = || self.space(&dir).is_some_and(is_short);
            if !roomy_dirs.contains(&dir) && is_disk_short() {
                // Some file systems count freed blocks only once they have been committed.
                let _ = durable::sync_file_system(&dir);
                if is_disk_short() {
                    self.remove_in_sweep(record, RemovalCause::DiskShort, &mut sweep);
                    continue;
                }
            }
            if !roomy_dirs.contains(&dir) {
                roomy_dirs.push(dir);
            }
            sweep.has_entries = true;
        }
        Ok(sweep)
    }

    /// The lock is released between removals, so the entry may have been restored or replaced since the sweep began.
    fn remove_in_sweep(&self, record: &TrashRecord, cause: RemovalCause, sweep: &mut Sweep) {
        let mut records = self.records.lock();
        if records.iter().flatten().any(|it| it == record) {
            let result = self.remove(&mut records, record.clone());
            sweep.has_entries |= result.is_err();
            sweep.removals.push((record.clone(), cause, result));
        }
    }

    fn remove(&self, records: &mut Records<'_>, mut record: TrashRecord) -> io::Result<()> {
        if !record.is_condemned {
            let kept = self.record_path(&record);
            record.is_condemned = true;
            if durable::rename_synced(&kept, &self.record_path(&record)).is_err() {
                // A full disk may refuse the rename. Without a record, the data cannot be restored either.
                remove_record(&kept)?;
            }
            for it in records.iter_mut().flatten().filter(|it| it.volume == record.volume) {
                it.is_condemned = true;
            }
        }
        let data = LocalVolume { name: record.volume.clone(), path: Some(self.data_dir(&record)) };
        local_dir::remove(&self.root, &data)?;
        self.forget(records, &record)
    }

    fn forget(&self, records: &mut Records<'_>, record: &TrashRecord) -> io::Result<()> {
        remove_record(&self.record_path(record))?;
        records.get_or_insert_default().retain(|it| it.volume != record.volume);
        Ok(())
    }

    fn space(&self, dir: &Path) -> Option<FileSystem> {
        crate::disk_space::measure(&self.root, dir).ok()
    }
}

fn find(records: &Records<'_>, volume: &str) -> Option<TrashRecord> {
    records.iter().flatten().find(|it| it.volume == volume).cloned()
}

/// Returns an index. A namespace that deletes many volumes thus pushes out only its own.
fn oldest_of_largest_namespace(records: &[TrashRecord]) -> usize {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for record in records {
        *counts.entry(&record.namespace).or_default() += 1;
    }
    let largest = counts.values().max();
    records.iter().position(|it| counts.get(it.namespace.as_str()) == largest).unwrap_or(0)
}

fn remove_record(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => path.parent().map_or(Ok(()), durable::sync_dir),
    }
}

/// Other users may be able to write to the parent of imported volumes, so an existing directory is not trusted.
pub(crate) fn create_private_dir(dir: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let metadata = fs::symlink_metadata(dir)?;
    if !metadata.is_dir() || metadata.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::Error::other(format!("{} is not a directory of root", dir.display())));
    }
    if metadata.mode() & 0o077 != 0 {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
    }
    dir.parent().map_or(Ok(()), durable::sync_dir)
}

#[cfg(test)]
mod tests;
