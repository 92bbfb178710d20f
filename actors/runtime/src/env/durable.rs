//! Gives files their final names in a way that survives a power cut. No other module renames.
//!
//! A rename can reach the disk before the data of the renamed file. So each file is of one of two classes: it is synced
//! before it gets its name, or it is disposable, and its reader makes it again if it is empty or damaged.
//!
//! All functions block. Those that take a [`Disk`] also work in simulations.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode};

/// Who may read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAccess {
    Owner,
    Everyone,
}

impl FileAccess {
    fn mode(self) -> u32 {
        match self {
            Self::Owner => 0o600,
            Self::Everyone => 0o644,
        }
    }
}

/// Replaces a file. A power cut leaves the old or the new contents; after the call, only the new.
///
/// A path must have one writer at a time, because all writers use the same temporary file.
pub fn replace(path: &Path, contents: &[u8], access: FileAccess) -> io::Result<()> {
    let temporary = temporary_path(path);
    let result = write_new(&temporary, contents, access)
        .and_then(|file| file.sync_all())
        .and_then(|()| rename_synced(&temporary, path));
    if result.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    result
}

/// Replaces a disposable file. Other processes see the old or the new contents, but a power cut can leave it empty.
pub fn replace_disposable(path: &Path, contents: &[u8], access: FileAccess) -> io::Result<()> {
    let temporary = temporary_path(path);
    write_new(&temporary, contents, access)?;
    rename_disposable(&temporary, path)
}

/// Syncs a finished file and then renames it durably.
pub fn publish_file(from: &Path, to: &Path) -> io::Result<()> {
    File::open(from)?.sync_all()?;
    rename_synced(from, to)
}

/// Syncs a finished directory tree and then renames it durably. One syncfs is much faster than an fsync per file.
pub fn publish_tree(from: &Path, to: &Path) -> io::Result<()> {
    sync_file_system(from)?;
    rename_synced(from, to)
}

/// Durably renames a file or tree whose contents are durable already.
pub fn rename_synced(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent(to))?;
    if parent(from) != parent(to) {
        sync_dir(parent(from))?;
    }
    Ok(())
}

/// Renames without a sync. Only for logs, files in memory, and whatever is made again after a reboot.
pub fn rename_disposable(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Creates a directory and its missing ancestors, and makes their names durable.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    let missing = missing_ancestors(path, Path::exists);
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(|created| sync_dir(parent(created)))
}

/// Makes creations, renames and removals in a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes everything on the file system of `path` durable.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(path)?)?)
}

/// [`replace`] on a [`Disk`]. Creates the directory if needed.
pub async fn replace_on(disk: &dyn Disk, path: &Path, contents: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path);
    create_dir_all_on(disk, parent(path)).await?;
    let file = disk.open(&temporary, OpenMode::ReadWriteCreate)?;
    file.truncate(0)?;
    file.write_all_at(0, contents)?;
    file.sync_data().await?;
    rename_synced_on(disk, &temporary, path).await
}

/// [`rename_synced`] on a [`Disk`].
pub async fn rename_synced_on(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.rename(from, to)?;
    disk.sync_dir(parent(to)).await?;
    if parent(from) != parent(to) {
        disk.sync_dir(parent(from)).await?;
    }
    Ok(())
}

/// [`create_dir_all`] on a [`Disk`].
pub async fn create_dir_all_on(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let missing = missing_ancestors(path, |it| disk.exists(it));
    disk.create_dir_all(path)?;
    for created in missing {
        disk.sync_dir(parent(created)).await?;
    }
    Ok(())
}

fn missing_ancestors(path: &Path, exists: impl Fn(&Path) -> bool) -> Vec<&Path> {
    path.ancestors().take_while(|it| it.file_name().is_some() && !exists(it)).collect()
}

fn write_new(path: &Path, contents: &[u8], access: FileAccess) -> io::Result<File> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(access.mode())
        .open(path)?;
    // A file that an interrupted call left behind would otherwise keep its mode.
    file.set_permissions(fs::Permissions::from_mode(access.mode()))?;
    file.write_all(contents)?;
    Ok(file)
}

/// Appends to the name, so that `ca.crt` and `ca.key` get different temporary files.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_sets_the_mode_despite_a_leftover_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.key");
        replace(&temporary_path(&path), b"a longer leftover", FileAccess::Everyone).unwrap();
        replace(&path, b"key", FileAccess::Owner).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!temporary_path(&path).exists());
    }

    #[test]
    fn only_missing_ancestors_need_a_sync() {
        for (path, expected) in [
            ("/a/b/c", vec!["/a/b/c", "/a/b"]),
            ("/a", vec![]),
            ("/x", vec!["/x"]),
            ("x/y", vec!["x/y", "x"]),
        ] {
            let missing = missing_ancestors(Path::new(path), |it| it == Path::new("/a"));
            assert_eq!(missing, expected.into_iter().map(Path::new).collect::<Vec<_>>(), "{path}");
        }
    }
}
