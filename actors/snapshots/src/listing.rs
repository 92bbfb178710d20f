//! Lists the snapshots in a directory or in a bucket.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::Context;
use kactor_data_dir::DataDir;
use kactor_protocol::Timestamp;
use kactor_text::format::error_chain;
use serde::{Deserialize, Serialize};

use crate::last_success::LastSnapshot;
use crate::names::{ENCRYPTED_SUFFIX, PLAIN_SUFFIX, cluster_of};

/// A file in a directory, or an object in a bucket's folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    pub name: String,
    pub bytes: u64,
    pub modified: Timestamp,
}

impl FileEntry {
    /// Whether the name has the extension of a snapshot.
    pub fn is_snapshot(&self) -> bool {
        self.name.ends_with(PLAIN_SUFFIX) || self.name.ends_with(ENCRYPTED_SUFFIX)
    }
}

/// The snapshots in one directory. This is also the response of `/kactor/v1/snapshots`.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotListing {
    /// The directory, with a trailing slash.
    pub location: String,
    pub files: Vec<FileEntry>,
}

impl SnapshotListing {
    pub fn of_dir(dir: &Path) -> anyhow::Result<Self> {
        let mut files = list_dir(dir)?;
        files.retain(FileEntry::is_snapshot);
        Ok(Self { location: dir.join("").display().to_string(), files })
    }

    /// Lists the directory of the host's last scheduled snapshot, or else the default directory.
    pub fn of_host(data_dir: &DataDir) -> anyhow::Result<Self> {
        // A host with damaged files is the one that needs its snapshots.
        let last = LastSnapshot::read(data_dir).unwrap_or_else(|error| {
            tracing::warn!(
                error = %error_chain(&error),
                "failed to read the record of the last snapshot; listing the default directory"
            );
            None
        });
        let last_dir = last.as_ref().and_then(|it| it.file.parent());
        Self::of_dir(last_dir.unwrap_or(&data_dir.scheduled_snapshots()))
    }
}

/// The name of the newest snapshot of each cluster ID, newest first. Those that users have named count as one cluster.
pub fn newest_of_each_cluster(mut files: Vec<FileEntry>) -> Vec<String> {
    files.retain(FileEntry::is_snapshot);
    files.sort_by_cached_key(|it| (it.modified, it.name.clone()));
    let mut seen = BTreeSet::new();
    let names = files.into_iter().rev().map(|it| it.name);
    names.filter(|it| seen.insert(cluster_of(it).map(str::to_owned))).collect()
}

/// Lists the regular files in a directory. A missing directory is empty.
pub fn list_dir(dir: &Path) -> anyhow::Result<Vec<FileEntry>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("failed to list {}", dir.display()))?,
    };
    // An old snapshot may be pruned between `read_dir` and `metadata`, so errors are ignored.
    let describe = |entry: std::fs::DirEntry| {
        let metadata = entry.metadata().ok().filter(|it| it.is_file())?;
        let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Some(FileEntry {
            name: entry.file_name().into_string().ok()?,
            bytes: metadata.len(),
            modified: Timestamp::from_seconds(modified.as_secs()),
        })
    };
    Ok(entries.flatten().filter_map(describe).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_newest_snapshot_of_each_cluster() {
        let name = |it: &str| format!("kactor-{it}-20260101T120000Z.snapshot");
        for (oldest_first, expected) in [
            ("b-0a1b2c3d a-1-0a1b2c3d", "a-1-0a1b2c3d"),
            ("a-0a1b2c3d a-99999999 b-0a1b2c3d", "b-0a1b2c3d a-99999999"),
        ] {
            let files = oldest_first.split(' ').zip(0..).map(|(it, time)| FileEntry {
                name: name(it),
                bytes: 0,
                modified: Timestamp(time),
            });
            assert_eq!(
                newest_of_each_cluster(files.collect()),
                Vec::from_iter(expected.split(' ').map(name))
            );
        }
    }

    #[test]
    fn lists_default_directory_if_the_record_is_damaged() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        std::fs::create_dir(dir.scheduled_snapshots()).unwrap();
        std::fs::write(dir.scheduled_snapshots().join("a.snapshot"), "").unwrap();
        std::fs::write(dir.last_snapshot_file(), "").unwrap();
        assert_eq!(SnapshotListing::of_host(&dir).unwrap().files.len(), 1);
    }
}
