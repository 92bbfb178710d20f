//! The directory of `--snapshot-dir` or `--volume-backup-dir`, whose disk may not be mounted.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail};
use kactor_data_dir::{DataDir, stored_file};
use kactor_protocol::fnv;
use kactor_runtime::env::durable;
use kactor_text::format::error_chain;
use kactor_volume_model::disk_marker::{DirHistory, DiskMarker, DiskState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::last_success::LastSnapshot;

/// In the data directory.
pub const SNAPSHOTS_RECORD: &str = "snapshot-dir.json";
pub const VOLUMES_RECORD: &str = "volume-backup-dir.json";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MarkerRecord {
    dir: PathBuf,
    marker: DiskMarker,
}

/// All methods but `path` and `was_missing` block.
pub struct BackupDir {
    record: MarkerRecord,
    record_file: PathBuf,
    contents: &'static str,
    history: Mutex<DirHistory>,
    was_missing: AtomicBool,
}

impl BackupDir {
    pub fn of_snapshots(dir: &Path, host: &str, data_dir: &DataDir) -> Self {
        let mut this = Self::new(dir, host, data_dir.root().join(SNAPSHOTS_RECORD), "snapshots");
        // An empty directory proves nothing, because users move snapshots away.
        let last = LastSnapshot::read(data_dir).ok().flatten();
        let is_gone = last.is_some_and(|it| it.file.parent() == Some(dir)) && !dir.exists();
        if is_gone && *this.history.get_mut() == DirHistory::Unknown {
            *this.history.get_mut() = DirHistory::Used;
        }
        this
    }

    pub fn of_volumes(dir: &Path, host: &str, data_dir: &DataDir) -> Self {
        Self::new(dir, host, data_dir.root().join(VOLUMES_RECORD), "backups of volumes")
    }

    fn new(dir: &Path, host: &str, record_file: PathBuf, contents: &'static str) -> Self {
        // Not random, so that a host that fails to remember its marker leaves only one.
        let marker =
            DiskMarker(fnv::hash_32(format!("{host}{}", record_file.display()).as_bytes()));
        let (marker, history) = match stored_file::read::<MarkerRecord>(&record_file, "remove it") {
            Ok(Some(record)) if record.dir == dir => (record.marker, DirHistory::Marked),
            Ok(_) => (marker, DirHistory::Unknown),
            Err(_) => (marker, DirHistory::Used),
        };
        let record = MarkerRecord { dir: dir.to_owned(), marker };
        Self {
            record,
            record_file,
            contents,
            history: Mutex::new(history),
            was_missing: AtomicBool::new(false),
        }
    }

    pub fn path(&self) -> &Path {
        &self.record.dir
    }

    /// Whether the last check found the disk missing.
    pub fn was_missing(&self) -> bool {
        self.was_missing.load(Ordering::Relaxed)
    }

    /// Fails if the disk is missing. Adopts a directory that has data.
    pub fn check(&self) -> anyhow::Result<()> {
        self.inspect().map(drop)
    }

    /// Like `check`, and creates a new directory. Call it before each write.
    pub fn prepare(&self) -> anyhow::Result<()> {
        if self.inspect()? == DiskState::New {
            create_private(self.path())?;
            self.mark(DiskState::New);
        }
        Ok(())
    }

    fn inspect(&self) -> anyhow::Result<DiskState> {
        let (dir, marker, history) = (self.path(), self.record.marker, *self.history.lock());
        let entries =
            entry_names(dir).with_context(|| format!("failed to list {}", dir.display()))?;
        let state = marker.judge(history, &entries);
        self.was_missing.store(state == DiskState::Missing, Ordering::Relaxed);
        match state {
            DiskState::Missing => bail!(marker.describe_missing(dir, self.contents)),
            DiskState::Mounted | DiskState::Unmarked => self.mark(state),
            DiskState::New => {}
        }
        Ok(state)
    }

    /// A failure is only logged: a full disk must not stop retention, nor a read-only one a restore.
    fn mark(&self, state: DiskState) {
        let mut history = self.history.lock();
        if *history == DirHistory::Marked {
            return;
        }
        let written = match state {
            DiskState::Mounted => Ok(()),
            _ => stored_file::write_private(&self.path().join(self.record.marker.file_name()), b""),
        };
        match written.and_then(|()| stored_file::write(&self.record_file, &self.record)) {
            Ok(()) => *history = DirHistory::Marked,
            Err(error) => {
                tracing::warn!(error = %error_chain(&error), "failed to mark a directory of backups");
            }
        }
    }
}

fn entry_names(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        entries => entries?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Durably creates a directory for its owner alone, unless it exists.
pub(crate) fn create_private(dir: &Path) -> anyhow::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    durable::create_dir_all(parent)
        .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(dir))
        .and_then(|()| durable::sync_dir(parent))
        .with_context(|| format!("failed to create {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format() {
        let expected = MarkerRecord { dir: "/backup".into(), marker: DiskMarker(31) };
        let golden = include_str!("formats/backup-dir.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
    }

    #[test]
    fn adopted_directory_is_not_made_again_until_it_is_accepted() {
        let temps = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let dir = temps[2].path().join("backups");
        let start = |nth: usize| {
            BackupDir::of_volumes(&dir, "n1", &DataDir::find(Some(temps[nth].path())).unwrap())
        };
        start(0).check().unwrap();
        assert!(!dir.exists(), "reading creates nothing");
        fs::create_dir_all(dir.join("volumes")).unwrap();
        start(0).check().unwrap();

        fs::remove_dir_all(&dir).unwrap();
        let error = start(0).prepare().unwrap_err().to_string();
        assert!(!dir.exists(), "{error}");
        start(1).prepare().unwrap();
        assert!(start(0).check().is_err(), "another cluster's marker proves nothing");
        fs::write(error.rsplit_once("empty file ").unwrap().1, "").unwrap();
        start(0).prepare().unwrap();
    }
}
