//! Verifies the batches of a journal segment while the journal is in use.

use std::io;
use std::path::PathBuf;

use kactor_runtime::env::{Disk, DiskFile, OpenMode};

use super::batch::{HEADER_BYTES, decode_first_batch, payload_len};

/// The durable batches of one segment. They do not change until the segment is purged.
#[derive(Debug, Clone)]
pub(crate) struct SegmentExtent {
    pub path: PathBuf,
    pub seq: u64,
    pub len: u64,
    /// The size that the file was allocated with.
    pub file_len: u64,
}

impl SegmentExtent {
    /// Verifies about `bytes_max` bytes, starting with the batch at `start`. Returns the offset of the next batch.
    pub fn verify(&self, disk: &dyn Disk, start: u64, bytes_max: u64) -> io::Result<u64> {
        let corrupt = |offset: u64| {
            io::Error::new(io::ErrorKind::InvalidData, format!("it is corrupt at byte {offset}"))
        };
        let file = disk.open(&self.path, OpenMode::Read)?;
        if file.len()? < self.file_len {
            return Err(corrupt(file.len()?));
        }
        let mut offset = start;
        while offset < self.len && offset - start < bytes_max {
            let header = read_bytes(&*file, offset, HEADER_BYTES)?;
            let len = payload_len(&header, self.seq, offset).filter(|it| (*it as u64) < self.len);
            let bytes =
                read_bytes(&*file, offset, HEADER_BYTES + len.ok_or_else(|| corrupt(offset))?)?;
            let batch =
                decode_first_batch(&bytes, self.seq, offset).ok_or_else(|| corrupt(offset))?;
            offset += batch.n_bytes as u64;
        }
        Ok(offset)
    }
}

/// Returns fewer than `len` bytes only at the end of the file.
pub(super) fn read_bytes(file: &dyn DiskFile, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let mut n_read = 0;
    while n_read < len {
        match file.read_at(offset + n_read as u64, &mut bytes[n_read..])? {
            0 => break,
            n => n_read += n,
        }
    }
    bytes.truncate(n_read);
    Ok(bytes)
}
