//! Tells a data directory whose disk is not mounted from a first start.
//!
//! A record in the user's home directory names the mount point that the data directory was on. An empty directory is
//! refused only while nothing is mounted there, so deleting the directory or replacing the disk needs no further step.

use std::path::{Component, Path, PathBuf};

use anyhow::bail;
use kactor_data_dir::copies::remove_durably;
use kactor_data_dir::{DataDir, data_dir_id, stored_file};
use kactor_mounts::host::is_mount_point;
use kactor_replica::data_dir::read_identity;
use kactor_runtime::env::{Env, durable};
use kactor_text::format::error_chain;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde::{Deserialize, Serialize};

/// In the home directory.
const RECORDS_DIR: &str = ".local/state/kactor/data-disks";
/// The kernel's limit.
const LINKS_MAX: u32 = 40;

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

fn records_dir() -> Option<PathBuf> {
    Some(std::env::home_dir().filter(|it| it.is_absolute())?.join(RECORDS_DIR))
}

/// Like `canonicalize`, but the path and the targets of its links may be missing, as they are without their disk.
fn resolve(path: &Path) -> PathBuf {
    fn follow(mut resolved: PathBuf, path: &Path, links_left: &mut u32) -> PathBuf {
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => _ = resolved.pop(),
                _ => resolved.push(component),
            }
            if let Some(target) = resolved.read_link().ok().filter(|_| *links_left > 0) {
                *links_left -= 1;
                resolved.pop();
                resolved = follow(resolved, &target, links_left);
            }
        }
        resolved
    }
    follow(PathBuf::new(), path, &mut { LINKS_MAX })
}

/// The records with their files.
fn all_records() -> Vec<(PathBuf, DataDiskRecord)> {
    let entries = records_dir().and_then(|it| std::fs::read_dir(it).ok()).into_iter().flatten();
    let files = entries.flatten().map(|it| it.path());
    files.filter_map(|file| DataDiskRecord::read(&file).map(|it| (file, it))).collect()
}

/// A file's name depends on how the directory was spelled, so its content decides.
fn records_of(dir: &DataDir) -> impl Iterator<Item = (PathBuf, DataDiskRecord)> {
    let root = resolve(dir.root());
    all_records().into_iter().filter(move |it| resolve(&it.1.data_dir) == root)
}

fn find_unmounted(dir: &DataDir) -> Option<(PathBuf, DataDiskRecord)> {
    records_of(dir).find(|it| it.1.is_unmounted())
}

/// The mount point of the directory's disk, if nothing is mounted there.
pub fn missing_mount(dir: &DataDir) -> Option<PathBuf> {
    find_unmounted(dir).map(|it| it.1.mount_point)
}

/// Fails if the directory holds no host, and the disk on which it held one is not mounted. Changes nothing.
pub fn check_mounted(dir: &DataDir) -> anyhow::Result<()> {
    let Some((file, record)) = find_unmounted(dir) else { return Ok(()) };
    // A store without an identity holds no cluster. A damaged one is reported later.
    let has_store = !matches!(read_identity(Env::host().disk.as_ref(), &dir.store()), Ok(None));
    if has_store || dir.hosts_file().exists() {
        return Ok(()); // The data was moved or restored here.
    }
    bail!(
        "{} holds no cluster, and the disk that it was on is not mounted at {}; nothing was changed. Mount that \
         disk or its replacement. To go on without it, remove {}",
        dir.root().display(),
        record.mount_point.display(),
        file.display()
    )
}

/// Records the disk of an existing directory. A host must also start without a writable home directory.
pub fn remember(dir: &DataDir) {
    if let Some(mount_point) = missing_mount(dir) {
        let mount_point = mount_point.display();
        tracing::warn!(%mount_point, "the data directory's earlier disk is not mounted; using the data in its place");
    }
    if let Some(Err(error)) = records_dir().map(|it| update_record(dir, &it)) {
        tracing::warn!(error = %error_chain(&error), "failed to record the disk of the data directory");
    }
}

fn update_record(dir: &DataDir, records: &Path) -> anyhow::Result<()> {
    // A record on the same disk would vanish with it, and memory is expected to be empty after a boot.
    let mount_point = mount_point_of(dir.root()).filter(|it| {
        !records.starts_with(it) && statfs(it).is_ok_and(|it| it.filesystem_type() != TMPFS_MAGIC)
    });
    let Some(mount_point) = mount_point else { return forget(dir) };
    let record = DataDiskRecord { data_dir: dir.root().to_owned(), mount_point };
    let own_file = records.join(format!("{}.json", data_dir_id(dir)));
    if DataDiskRecord::read(&own_file).as_ref() == Some(&record) {
        return Ok(());
    }
    durable::create_dir_all(records)?;
    stored_file::write(&own_file, &record)?;
    let root = resolve(dir.root());
    for (file, other) in all_records().into_iter().filter(|it| it.0 != own_file) {
        // Directories that were deleted without a purge must not leave their records forever.
        let is_deleted = !other.is_unmounted() && !other.data_dir.exists();
        if is_deleted || resolve(&other.data_dir) == root {
            remove_durably(&file)?;
        }
    }
    Ok(())
}

fn mount_point_of(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    path.ancestors().find(|it| is_mount_point(it).unwrap_or(false)).map(Path::to_owned)
}

/// For a directory that is purged.
pub fn forget(dir: &DataDir) -> anyhow::Result<()> {
    records_of(dir).try_for_each(|it| remove_durably(&it.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_missing_directory_are_equal() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().canonicalize().unwrap();
        std::fs::create_dir(base.join("mnt")).unwrap();
        for (link, target) in [("near", "mnt"), ("dangling", "near/data"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, base.join(link)).unwrap();
        }
        std::os::unix::fs::symlink(base.join("mnt"), base.join("absolute")).unwrap();
        for path in ["mnt/data/", "mnt/../mnt/./data", "near/data", "dangling", "absolute/data"] {
            assert_eq!(resolve(&base.join(path)), base.join("mnt/data"), "{path}");
        }
        assert_eq!(resolve(&base.join("loop")), base.join("loop"));
    }

    #[test]
    fn reads_first_format() {
        let expected =
            DataDiskRecord { data_dir: "/mnt/data/kactor".into(), mount_point: "/mnt/data".into() };
        let golden = include_str!("formats/data-disk.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
    }
}
