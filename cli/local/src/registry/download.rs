//! A blob on its way into the cache, which any number of clients read while it grows.
//!
//! A node gives up on a registry that sends nothing for five minutes, so it cannot wait for a large layer to be complete.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::Stream;
use tokio::sync::Notify;

pub const CHUNK_BYTES: usize = 256 << 10;

pub struct Download {
    /// It stays readable when it gets its final name, or is removed.
    file: File,
    outcome: OnceLock<io::Result<()>>,
    progress: Notify,
}

impl Download {
    pub fn new(file: File) -> Self {
        Self { file, outcome: OnceLock::new(), progress: Notify::new() }
    }

    /// Wraps the writer of the file, so that the readers learn of each write.
    pub fn writer<W: Write>(&self, inner: W) -> DownloadWriter<'_, W> {
        DownloadWriter { inner, download: self }
    }

    pub fn finish(&self, outcome: io::Result<()>) {
        let _ = self.outcome.set(outcome); // The first outcome counts.
        self.progress.notify_waiters();
    }

    /// Waits for bytes at `offset`. Returns `None` at the end of a download that has succeeded.
    pub async fn read(&self, offset: u64) -> io::Result<Option<Bytes>> {
        loop {
            // In this order, so that neither a wake-up nor the last bytes are missed.
            let (progress, outcome) = (self.progress.notified(), self.outcome.get());
            if let Some(Err(error)) = outcome {
                return Err(io::Error::new(error.kind(), error.to_string()));
            }
            let n_available = self.file.metadata()?.len().saturating_sub(offset);
            if n_available > 0 {
                let mut chunk = vec![0; n_available.min(CHUNK_BYTES as u64) as usize];
                self.file.read_exact_at(&mut chunk, offset)?;
                return Ok(Some(chunk.into()));
            }
            if outcome.is_some() {
                return Ok(None);
            }
            progress.await;
        }
    }

    pub fn chunks(self: Arc<Self>) -> impl Stream<Item = io::Result<Bytes>> + Send {
        futures::stream::try_unfold((self, 0), |(download, offset)| async move {
            let chunk = download.read(offset).await?;
            let next_offset = offset + chunk.as_ref().map_or(0, Bytes::len) as u64;
            Ok(chunk.map(|it| (it, (download, next_offset))))
        })
    }
}

pub struct DownloadWriter<'a, W> {
    inner: W,
    download: &'a Download,
}

impl<W: Write> Write for DownloadWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|_| self.download.progress.notify_waiters())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
