//! Reads and atomically writes PKI files, which only their owner can read.
//!
//! The mode is set on the empty file, before the key is written. With a simulated disk, `chmod` fails with `NotFound`,
//! which is ignored.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kactor_runtime::env::{Disk, Env, OpenMode, durable};

use super::PkiError;

/// Maximum file size; a certificate chain is only a few kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) fn read(disk: &dyn Disk, path: &Path) -> Result<String, PkiError> {
    let disk_error = |source| PkiError::Disk { action: "read", path: path.to_path_buf(), source };
    let unreadable =
        |reason: &str| PkiError::Unreadable { path: path.to_path_buf(), reason: reason.to_owned() };
    let file = disk.open(path, OpenMode::Read).map_err(disk_error)?;
    let len = file.len().map_err(disk_error)?;
    if len > FILE_BYTES_MAX {
        return Err(unreadable("the file is larger than 1 MiB"));
    }
    let mut bytes = vec![0; usize::try_from(len).expect("at most 1 MiB")];
    let mut offset = 0;
    while offset < bytes.len() {
        let n = file.read_at(offset as u64, &mut bytes[offset..]).map_err(disk_error)?;
        if n == 0 {
            return Err(unreadable("unexpected end of file"));
        }
        offset += n;
    }
    String::from_utf8(bytes).map_err(|_| unreadable("the file is not valid UTF-8"))
}

/// Durably writes the files, in the given order, and creates their directory if needed.
pub(super) async fn write_all(
    env: &Env,
    dir: &Path,
    contents: &[(&str, &str)],
) -> Result<(), PkiError> {
    let disk = &*env.disk;
    let created = durable::create_dir_all_on(disk, dir).await;
    created.map_err(|source| PkiError::Disk {
        action: "create",
        path: dir.to_path_buf(),
        source,
    })?;
    restrict(dir, 0o700)?;
    for (name, text) in contents {
        let (path, temporary) = (dir.join(name), dir.join(format!("{name}.new")));
        let disk_error = |source| PkiError::Disk { action: "write", path: path.clone(), source };
        let file = disk.open(&temporary, OpenMode::ReadWriteCreate).map_err(disk_error)?;
        restrict(&temporary, 0o600)?;
        file.truncate(0).map_err(disk_error)?;
        file.write_all_at(0, text.as_bytes()).map_err(disk_error)?;
        file.sync_data().await.map_err(disk_error)?;
        durable::rename_synced_on(disk, &temporary, &path).await.map_err(disk_error)?;
    }
    Ok(())
}

fn restrict(path: &Path, mode: u32) -> Result<(), PkiError> {
    match std::fs::set_permissions(path, Permissions::from_mode(mode)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(source) => {
            Err(PkiError::Disk { action: "restrict the mode of", path: path.to_path_buf(), source })
        }
    }
}
