//! Tells a data directory whose disk is not mounted from a first start.
//!
//! A record in the user's home directory names the mount point that the data directory was on. An empty directory is
//! refused only while nothing is mounted there, so deleting the directory or replacing the disk needs no further step.

use std::path::{Path, PathBuf};

use anyhow::bail;
use kactor_data_dir::copies::remove_durably;
use kactor_data_dir::{DataDir, data_dir_id, stored_file};
use kactor_replica::data_dir::read_identity;
use kactor_runtime::env::{Env, durable};
use kactor_text::format::error_chain;
use kactor_volumes::host::is_mount_point;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde::{Deserialize, Serialize};

/// In the home directory.
const RECORDS_DIR: &str = ".local/state/kactor/data-disks";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DataDiskRecord {
    data_dir: PathBuf,
    mount_point: PathBuf,
}

impl DataDiskRecord {
    /// A record that cannot be read is no evidence.
    fn read(path: &Path) -> Option<Self> {
        stored_file::read(path, "remove it").ok().flatten()
    }

    fn is_unmounted(&self) -> bool {
        is_mount_point(&self.mount_point).is_ok_and(|it| !it)
    }
}

fn record_path(dir: &DataDir) -> Option<PathBuf> {
    let home = std::env::home_dir().filter(|it| it.is_absolute())?;
    Some(home.join(RECORDS_DIR).join(format!("{}.json", data_dir_id(dir))))
}

/// Fails if the directory holds no host, and the disk on which it held one is not mounted. Changes nothing.
pub fn check_mounted(dir: &DataDir) -> anyhow::Result<()> {
    let Some(path) = record_path(dir) else { return Ok(()) };
    let record =
        DataDiskRecord::read(&path).filter(|it| it.data_dir == dir.root() && it.is_unmounted());
    let Some(record) = record else { return Ok(()) };
    let (root, mount_point) = (dir.root().display(), record.mount_point.display());
    // A store without an identity holds no cluster. A damaged one is reported later.
    let has_store = !matches!(read_identity(Env::host().disk.as_ref(), &dir.store()), Ok(None));
    if has_store || dir.hosts_file().exists() {
        // The data was moved or restored here.
        tracing::warn!(%mount_point, "the data directory's earlier disk is not mounted; using the data in its place");
        return Ok(());
    }
    bail!(
        "{root} holds no cluster, and the disk that it was on is not mounted at {mount_point}; nothing was \
         changed. Mount that disk or its replacement. To go on without it, remove {}",
        path.display()
    )
}

/// Records the disk of an existing directory. A host must also start without a writable home directory.
pub fn remember(dir: &DataDir) {
    if let Some(Err(error)) = record_path(dir).map(|it| update_record(dir, &it)) {
        tracing::warn!(error = %error_chain(&error), "failed to record the disk of the data directory");
    }
}

fn update_record(dir: &DataDir, path: &Path) -> anyhow::Result<()> {
    // A record on the same disk would vanish with it, and memory is expected to be empty after a boot.
    let mount_point = mount_point_of(dir.root()).filter(|it| {
        !path.starts_with(it) && statfs(it).is_ok_and(|it| it.filesystem_type() != TMPFS_MAGIC)
    });
    let record = mount_point
        .map(|mount_point| DataDiskRecord { data_dir: dir.root().to_owned(), mount_point });
    if record == DataDiskRecord::read(path) {
        return Ok(());
    }
    let (Some(record), Some(parent)) = (record, path.parent()) else { return forget(dir) };
    durable::create_dir_all(parent)?;
    // Directories that were deleted without a purge must not leave their records forever.
    for other in std::fs::read_dir(parent)?.flatten().map(|it| it.path()) {
        if DataDiskRecord::read(&other)
            .is_some_and(|it| !it.is_unmounted() && !it.data_dir.exists())
        {
            remove_durably(&other)?;
        }
    }
    stored_file::write(path, &record)
}

fn mount_point_of(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    path.ancestors().find(|it| is_mount_point(it).unwrap_or(false)).map(Path::to_owned)
}

/// For a directory that is purged.
pub fn forget(dir: &DataDir) -> anyhow::Result<()> {
    record_path(dir).filter(|it| it.exists()).map_or(Ok(()), |it| remove_durably(&it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format() {
        let expected =
            DataDiskRecord { data_dir: "/mnt/data/kactor".into(), mount_point: "/mnt/data".into() };
        let golden = include_str!("formats/data-disk.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
    }
}
