//! The bytes of an outgoing snapshot. They are spooled to a file, so that any part can be resent without holding the
//! state in memory.
//!
//! A task on a blocking executor owns the file and removes it. If the disk has no space for the file, the bytes are
//! generated on demand and only the most recent chunk can be resent.

use std::io;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use kactor_runtime::env::{Disk, DiskFile, Env, Executor, OpenMode};
use tokio::sync::{mpsc, oneshot};

use crate::transport::SnapshotChunks;

/// A chunk of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotChunk {
    pub bytes: Bytes,
    pub is_last: bool,
}

struct ChunkRequest {
    offset: u64,
    n_bytes: usize,
    done: oneshot::Sender<io::Result<SnapshotChunk>>,
}

/// Serves a snapshot's chunks. Frees its file and memory when dropped.
pub(crate) struct SnapshotSource {
    requests: mpsc::Sender<ChunkRequest>,
    /// The total size, known only if the snapshot is spooled to a file.
    pub n_bytes: Option<u64>,
}

impl SnapshotSource {
    /// Spools the snapshot to `path`, or generates it on demand if `path` is `None`.
    pub async fn new(env: &Env, chunks: SnapshotChunks, path: Option<PathBuf>) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel(1);
        let (ready, result) = oneshot::channel();
        let disk = env.disk.clone();
        env.spawn(Executor::Blocking, async move {
            let backing = match path {
                None => Ok(SnapshotBacking::Lazy(LazySnapshot::new(chunks))),
                Some(path) => {
                    write_spool_file(&disk, &path, chunks, &ready).await.map(SnapshotBacking::File)
                }
            };
            match backing {
                Ok(backing) => {
                    if ready.send(Ok(backing.n_bytes())).is_ok() {
                        serve(backing, queue).await;
                    }
                }
                Err(error) => {
                    let _ = ready.send(Err(error));
                }
            }
        });
        let n_bytes = result.await.map_err(|_| shutting_down())??;
        Ok(Self { requests, n_bytes })
    }

    /// Reads up to `n_bytes` at `offset`.
    pub async fn read_chunk(&self, offset: u64, n_bytes: usize) -> io::Result<SnapshotChunk> {
        let (done, response) = oneshot::channel();
        self.requests
            .send(ChunkRequest { offset, n_bytes, done })
            .await
            .map_err(|_| shutting_down())?;
        response.await.map_err(|_| shutting_down())?
    }
}

fn shutting_down() -> io::Error {
    io::Error::other("the snapshot is unavailable because this host is shutting down")
}

enum SnapshotBacking {
    File(SpoolFile),
    Lazy(LazySnapshot),
}

async fn serve(mut backing: SnapshotBacking, mut queue: mpsc::Receiver<ChunkRequest>) {
    while let Some(ChunkRequest { offset, n_bytes, done }) = queue.recv().await {
        let _ = done.send(match &mut backing {
            SnapshotBacking::File(it) => it.read_chunk(offset, n_bytes),
            SnapshotBacking::Lazy(it) => it.read_chunk(offset, n_bytes),
        });
    }
}

impl SnapshotBacking {
    fn n_bytes(&self) -> Option<u64> {
        match self {
            SnapshotBacking::File(it) => Some(it.n_bytes),
            SnapshotBacking::Lazy(_) => None,
        }
    }
}

struct SpoolFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    n_bytes: u64,
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        // Leftovers are removed at the next start.
        let _ = self.disk.remove_file(&self.path);
    }
}

/// Writes the snapshot to a file, unless the caller cancels. The file is not synced, because a restarted process sends
/// a new snapshot.
async fn write_spool_file(
    disk: &Arc<dyn Disk>,
    path: &Path,
    chunks: SnapshotChunks,
    ready: &oneshot::Sender<io::Result<Option<u64>>>,
) -> io::Result<SpoolFile> {
    if let Some(dir) = path.parent() {
        disk.create_dir_all(dir)?;
    }
    let file = disk.open(path, OpenMode::CreateNew)?;
    let mut spool = SpoolFile { disk: disk.clone(), path: path.to_owned(), file, n_bytes: 0 };
    for chunk in chunks {
        if ready.is_closed() {
            return Err(shutting_down());
        }
        spool.file.write_all_at(spool.n_bytes, &chunk)?;
        spool.n_bytes += chunk.len() as u64;
        // Yield, because checkpoints run on the same executor.
        tokio::task::yield_now().await;
    }
    Ok(spool)
}

impl SpoolFile {
    fn read_chunk(&self, offset: u64, n_bytes: usize) -> io::Result<SnapshotChunk> {
        let remaining = self.n_bytes.checked_sub(offset).ok_or_else(offset_unavailable)?;
        let n_bytes = usize::try_from(remaining).unwrap_or(usize::MAX).min(n_bytes);
        let mut bytes = vec![0; n_bytes];
        let mut n_read = 0;
        while n_read < n_bytes {
            match self.file.read_at(offset + n_read as u64, &mut bytes[n_read..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => n_read += n,
            }
        }
        Ok(SnapshotChunk { bytes: bytes.into(), is_last: n_bytes as u64 == remaining })
    }
}

fn offset_unavailable() -> io::Error {
    io::Error::other("the receiver requested a part of the snapshot that is no longer available")
}

/// Snapshot bytes that are generated on demand.
struct LazySnapshot {
    chunks: Peekable<SnapshotChunks>,
    /// The offset of the start of `buffer`.
    offset: u64,
    buffer: BytesMut,
}

impl LazySnapshot {
    fn new(chunks: SnapshotChunks) -> Self {
        Self { chunks: chunks.peekable(), offset: 0, buffer: BytesMut::new() }
    }

    fn read_chunk(&mut self, offset: u64, n_bytes: usize) -> io::Result<SnapshotChunk> {
        let n_skipped = offset.checked_sub(self.offset).ok_or_else(offset_unavailable)?;
        let n_skipped = usize::try_from(n_skipped).map_err(|_| offset_unavailable())?;
        if n_skipped > self.buffer.len() {
            return Err(offset_unavailable());
        }
        self.buffer.advance(n_skipped);
        self.offset = offset;
        while self.buffer.len() < n_bytes {
            let Some(chunk) = self.chunks.next() else { break };
            self.buffer.extend_from_slice(&chunk);
        }
        let bytes = Bytes::copy_from_slice(&self.buffer[..self.buffer.len().min(n_bytes)]);
        let is_last = bytes.len() == self.buffer.len() && self.chunks.peek().is_none();
        Ok(SnapshotChunk { bytes, is_last })
    }
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::HostRuntime;

    use super::*;

    fn chunks() -> SnapshotChunks {
        Box::new((0..10_u8).map(|nth| Bytes::from(vec![nth; 100])))
    }

    fn all_bytes() -> Vec<u8> {
        chunks().flatten().collect()
    }

    #[test]
    fn file_can_resend_any_chunk_and_lazy_only_the_last() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("transfers/to-3-7");
        let runtime = Arc::new(HostRuntime::with_http_executors(1));
        let env = Env::host();
        for spool_path in [Some(path.clone()), None] {
            let (env, is_file) = (env.clone(), spool_path.is_some());
            let work = async move {
                let source = SnapshotSource::new(&env, chunks(), spool_path).await.unwrap();
                assert_eq!(source.n_bytes, is_file.then_some(1000));
                let (mut received, mut offset) = (Vec::new(), 0);
                loop {
                    let first = source.read_chunk(offset, 130).await.unwrap();
                    let resent = source.read_chunk(offset, 70).await.unwrap();
                    assert!(first.bytes.starts_with(&resent.bytes), "at {offset}");
                    received.extend_from_slice(&resent.bytes);
                    offset += resent.bytes.len() as u64;
                    if resent.is_last {
                        break;
                    }
                }
                assert_eq!(received, all_bytes());
                assert_eq!(source.read_chunk(0, 10).await.is_ok(), is_file);
                assert!(source.read_chunk(1001, 10).await.is_err());
            };
            runtime.block_on(work).unwrap();
        }
    }
}
