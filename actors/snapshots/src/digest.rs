//! The SHA-256 of a snapshot's stored bytes, which is compared when the snapshot is read back.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use kactor_cluster::host::KeyHash;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use ring::digest::{Context, SHA256};

const READ_BYTES: usize = 256 << 10;

pub(super) struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> KeyHash {
        KeyHash(self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// Hashes what is written to a file.
pub(super) struct HashingFile {
    pub file: File,
    pub hasher: Hasher,
}

impl Write for HashingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n_written = self.file.write(bytes)?;
        self.hasher.update(&bytes[..n_written]);
        Ok(n_written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Hashes a synced file as the disk returns it, not as the page cache remembers it.
pub(super) async fn hash_from_disk(path: &Path) -> io::Result<KeyHash> {
    let (mut file, mut hasher) = (File::open(path)?, Hasher::default());
    // Some file systems do not support the advice.
    let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    while let Some(chunk) = read_chunk(&mut file)? {
        hasher.update(&chunk);
        tokio::task::yield_now().await; // The node agent mounts volumes on this thread too.
    }
    Ok(hasher.finish())
}

pub(super) fn read_chunk(file: &mut File) -> io::Result<Option<Vec<u8>>> {
    let mut chunk = Vec::with_capacity(READ_BYTES);
    let n_read = file.take(READ_BYTES as u64).read_to_end(&mut chunk)?;
    Ok((n_read > 0).then_some(chunk))
}
