//! The archive's batches in sled, on a thread of their own, so that a panic or a hang in sled reaches nothing else.
//!
//! sled 0.34 does not sync what it flushes, and can panic or hang on damaged files. So each database gets a new
//! directory, and only the process that created it opens it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::ArchiveDb;
use crate::sled_garbage;

const SEGMENT_BYTES: usize = 512 << 10;
const CACHE_BYTES: u64 = 256 << 10;
/// A page has up to 17 rows, and stays far below a quarter of a segment. sled puts a larger page into a file of its
/// own, and hangs for good if it cannot write that.
const ROW_BYTES: usize = 2 << 10;
/// The batches take at most a quarter of this. The rest is for sled's garbage.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// The writer, and one read for each follower.
const QUEUE_LEN: usize = 16;
/// A thread that hangs keeps its memory until the process exits.
const THREADS_MAX: usize = 4;

type Job = Box<dyn FnOnce(&sled::Result<sled::Db>) + Send>;

#[derive(Debug)]
pub struct SledArchiveDb {
    dir: PathBuf,
    state: Mutex<Databases>,
    database_threads: Threads,
    /// Counted apart, so that the files of databases that hang can still be removed.
    removal_threads: Threads,
}

/// Each running thread holds a clone.
#[derive(Debug, Default)]
struct Threads(Arc<()>);

#[derive(Debug, Default)]
struct Databases {
    /// The queue of the open one.
    jobs: Option<SyncSender<Job>>,
    n_created: u64,
}

impl SledArchiveDb {
    /// Uses no thread, memory or file before the first `put`. `clear` removes `dir`.
    pub fn new(dir: PathBuf) -> Self {
        let (database_threads, removal_threads) = Default::default();
        Self { dir, state: Mutex::default(), database_threads, removal_threads }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&sled::Db) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let job: Job = Box::new(move |db| {
            let _ = done.send(db.as_ref().map_err(|it| it.clone().into()).and_then(work)); // The caller may have given up.
        });
        let jobs = self.state.lock().jobs.clone();
        let stopped = || io::Error::other("the database has stopped");
        jobs.ok_or_else(stopped)?.try_send(job).map_err(|_| stopped())?;
        result.await.map_err(|_| stopped())?
    }

    fn ensure_open(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.jobs.is_none() {
            state.n_created += 1;
            let path = self.dir.join(state.n_created.to_string());
            let (jobs, queue) = sync_channel(QUEUE_LEN);
            self.database_threads.start(move || serve(&path, &queue))?;
            state.jobs = Some(jobs);
        }
        Ok(())
    }
}

impl Threads {
    fn start(&self, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let token = self.0.clone();
        if Arc::strong_count(&token) > THREADS_MAX + 1 {
            return Err(io::Error::other(
                "sled has hung too often; restart kactor to use it again",
            ));
        }
        let run = move || {
            work();
            drop(token);
        };
        std::thread::Builder::new().name("raft-archive".into()).spawn(run).map(drop)
    }
}

fn serve(path: &Path, queue: &Receiver<Job>) {
    let config = sled::Config::new()
        .path(path)
        .create_new(true)
        .mode(sled::Mode::LowSpace)
        .cache_capacity(CACHE_BYTES)
        .segment_size(SEGMENT_BYTES)
        .flush_every_ms(None);
    let db = config.open();
    for job in queue {
        job(&db);
        sled_garbage::collect();
    }
    drop(db);
    sled_garbage::collect();
}

/// Truncates each database first, which frees its space even if a hung thread has it open.
fn remove_databases(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let file = File::options().write(true).open(entry?.path().join("db"));
        let _ = file.and_then(|it| it.set_len(0)); // It may not have been created yet.
    }
    fs::remove_dir_all(dir)
}

#[async_trait]
impl ArchiveDb for SledArchiveDb {
    async fn put(&self, key: u64, batch: Vec<u8>) -> io::Result<()> {
        self.ensure_open()?;
        let put = move |db: &sled::Db| {
            for (nth, row) in (0_u64..).zip(batch.chunks(ROW_BYTES)) {
                db.insert([key, nth].map(u64::to_be_bytes).as_flattened(), row)?;
            }
            // Otherwise sled allocates buffers for as long as the disk lags behind.
            db.flush()?;
            match db.size_on_disk()? <= FILE_BYTES_MAX {
                true => Ok(()),
                false => Err(io::Error::other("its files have outgrown their limit")),
            }
        };
        self.run(put).await
    }

    async fn get(&self, key: u64) -> io::Result<Vec<u8>> {
        let get = move |db: &sled::Db| {
            let mut batch = Vec::new();
            for row in db.scan_prefix(key.to_be_bytes()) {
                batch.extend_from_slice(&row?.1);
            }
            Ok(batch)
        };
        self.run(get).await
    }

    async fn remove_before(&self, key: u64) -> io::Result<()> {
        let remove = move |db: &sled::Db| {
            for row in db.range(..key.to_be_bytes()) {
                db.remove(row?.0)?;
            }
            Ok(())
        };
        self.run(remove).await
    }

    async fn clear(&self) {
        self.state.lock().jobs = None;
        let ((done, removed), dir) = (oneshot::channel::<()>(), self.dir.clone());
        let remove = move || {
            if let Err(error) = remove_databases(&dir)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(%error, path = %dir.display(), "failed to remove old log entries");
            }
            drop(done);
        };
        if self.removal_threads.start(remove).is_ok() {
            let _ = removed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn batch(key: u64) -> Vec<u8> {
        let mut bytes = vec![0; 50_000 + key as usize];
        StdRng::seed_from_u64(key).fill(&mut bytes[..]);
        bytes
    }

    #[test]
    fn files_stay_within_four_times_a_moving_window_of_batches() {
        const WINDOW: u64 = 40;
        let temp = tempfile::tempdir().unwrap();
        let db = SledArchiveDb::new(temp.path().join("log"));
        for key in 0..10 * WINDOW {
            block_on(db.put(key, batch(key))).unwrap();
            block_on(db.remove_before(key.saturating_sub(WINDOW))).unwrap();
        }
        let oldest = 9 * WINDOW - 1;
        assert_eq!(block_on(db.get(oldest)).unwrap(), batch(oldest));
        assert!(block_on(db.get(oldest - 1)).unwrap().is_empty());
        let n_bytes = block_on(db.run(|it| Ok(it.size_on_disk()?))).unwrap();
        assert!(n_bytes <= 4 * WINDOW * 50_000, "{n_bytes} bytes");
        assert_eq!(fs::read_dir(temp.path().join("log/1/blobs")).unwrap().count(), 0);
    }

    #[test]
    fn panic_or_hang_ends_only_that_database() {
        let temp = tempfile::tempdir().unwrap();
        let db = SledArchiveDb::new(temp.path().join("log"));
        block_on(db.put(1, batch(1))).unwrap();
        block_on(db.run::<()>(|_| panic!("a damaged page"))).unwrap_err();
        block_on(db.get(1)).unwrap_err();
        block_on(db.clear());

        block_on(db.put(2, batch(2))).unwrap();
        let (_release, blocked) = sync_channel::<()>(0);
        let hang = db.run(move |_| blocked.recv().map_err(io::Error::other));
        assert!(futures::FutureExt::now_or_never(hang).is_none());
        block_on(db.clear());
        assert!(!temp.path().join("log").exists());

        block_on(db.put(3, batch(3))).unwrap();
        assert_eq!(block_on(db.get(3)).unwrap(), batch(3));
        assert!(block_on(db.get(2)).unwrap().is_empty());
    }
}
