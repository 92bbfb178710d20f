//! Reads and atomically replaces small files. After a crash, a file has either its old or its new contents.

use std::io;
use std::path::Path;

use kactor_runtime::env::{Disk, OpenMode};

/// Reads a whole file. Fails if it is larger than `bytes_max`.
pub fn read(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > bytes_max {
        return Err(io::Error::other(format!(
            "the file is {len} bytes, over the limit of {bytes_max}"
        )));
    }
    let mut contents = vec![0; usize::try_from(len).unwrap_or(0)];
    let len = file.read_at(0, &mut contents)?;
    contents.truncate(len);
    Ok(contents)
}

/// Replaces the file durably, creating its directory if needed. May block.
pub async fn write(disk: &dyn Disk, path: &Path, contents: &[u8]) -> io::Result<()> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let temp_path = path.with_extension("new");
    disk.create_dir_all(dir)?;
    let file = disk.open(&temp_path, OpenMode::ReadWriteCreate)?;
    file.truncate(0)?;
    file.write_all_at(0, contents)?;
    file.sync_data().await?;
    disk.rename(&temp_path, path)?;
    disk.sync_dir(dir).await
}
