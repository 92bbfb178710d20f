//! Reads and atomically replaces small files. After a crash, a file has either its old or its new contents.

use std::io;
use std::path::Path;

use kactor_runtime::env::{Disk, OpenMode, durable};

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
    durable::replace_on(disk, path, contents).await
}
