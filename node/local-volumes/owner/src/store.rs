//! What a host keeps on its disks for local volumes. All methods block, and each can be repeated after a crash.
//!
//! ```text
//! PARENT/DIR                   a volume          PARENT/.trash, ROOT/volume-trash    the trash
//! PARENT/.copies/DIR.json      its label         PARENT/.staging                     unfinished copies
//! PARENT/.kactor-disk-ID       the disk's marker ROOT/volume-owner                   the host's notes
//! PARENT/.standby              standby copies
//! ```

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_protocol::fnv;
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::disk_marker::DiskMarker;
use kactor_volume_model::identity::{CopyIdentity, Point, Version};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use self::notes::SavedNotes;
use self::unfinished::UnfinishedWork;
use crate::ports::VolumeDisk;

mod disks;
pub(crate) mod labels;
pub(crate) mod notes;
pub(crate) mod staging;
pub(crate) mod standbys;
pub(crate) mod trash;
pub(crate) mod unfinished;

/// A directory of this host, and what its PV says.
#[derive(Debug, Clone, Default)]
pub(crate) struct Volume {
    pub name: String,
    pub dir: PathBuf,
    pub uid: String,
    pub claim: Option<ClaimName>,
    pub capacity_bytes: Option<u64>,
    pub identity: Option<CopyIdentity>,
    /// The latest backup that the directory's label must know of.
    pub last_backup: Option<Version>,
    /// When the PV was read.
    pub read_at: Point,
    /// Whether its copies have diverged, or are still to be compared.
    pub is_undecided: bool,
    /// The UID of this host's cluster, once that is known.
    pub cluster: Option<String>,
}

impl Volume {
    /// A directory without a PV. k3s appends `_NAMESPACE_CLAIM` to the PV's name.
    pub fn at(dir: PathBuf) -> Self {
        let name = dir_name(&dir).split('_').next().unwrap_or_default().to_owned();
        Self { name, dir, ..Self::default() }
    }

    pub fn parent(&self) -> &Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    /// The identity that pods may write to.
    pub fn current(&self) -> CopyIdentity {
        self.identity
            .clone()
            .unwrap_or_else(|| CopyIdentity::first(self.cluster.clone(), &self.name))
    }
}

fn dir_name(dir: &Path) -> &str {
    dir.file_name().and_then(|it| it.to_str()).unwrap_or_default()
}

pub(crate) fn is_disk_full(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::StorageFull)
}

/// For a write that must not keep a full disk from being freed, or its pods from starting.
pub(crate) fn unless_full(result: anyhow::Result<()>) -> anyhow::Result<()> {
    result.or_else(|error| if is_disk_full(&error) { Ok(()) } else { Err(error) })
}

/// The locks keep blocking threads from writing the same file. They are taken in the order of the fields.
pub(crate) struct Store {
    pub disk: Arc<dyn VolumeDisk>,
    root: PathBuf,
    marker: DiskMarker,
    trash_lock: Mutex<()>,
    label_lock: Mutex<()>,
    marker_lock: Mutex<()>,
    /// The parents in which PVs say that they have data.
    named_parents: Mutex<BTreeSet<PathBuf>>,
    /// `None` until first used.
    notes: Mutex<Option<SavedNotes>>,
    unfinished: Mutex<Option<UnfinishedWork>>,
}

impl Store {
    /// Does not touch the disk.
    pub fn new(disk: Arc<dyn VolumeDisk>, root: PathBuf, host: &str) -> Self {
        Self {
            disk,
            root,
            marker: DiskMarker(fnv::hash_32(format!("local volumes of {host}").as_bytes())),
            trash_lock: Mutex::default(),
            label_lock: Mutex::default(),
            marker_lock: Mutex::default(),
            named_parents: Mutex::default(),
            notes: Mutex::default(),
            unfinished: Mutex::default(),
        }
    }

    pub fn has_dir(&self, dir: &Path) -> anyhow::Result<bool> {
        Ok(self.disk.inode(dir)?.is_some())
    }

    /// A damaged file counts as missing.
    fn read_json<T: DeserializeOwned>(&self, file: &Path) -> anyhow::Result<Option<T>> {
        let Some(bytes) = self.disk.read(file)? else { return Ok(None) };
        let parsed = serde_json::from_slice(&bytes).inspect_err(|error| {
            tracing::warn!(file = %file.display(), %error, "ignoring a damaged record of local volumes");
        });
        Ok(parsed.ok())
    }
}
