//! A disk that acknowledges every sync but flushes its write cache only occasionally. Cached writes are lost on power
//! loss.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kactor_runtime::env::{BoxFuture, Disk, DiskFile, OpenMode};
use kactor_simulations::SimHooks;
use parking_lot::{Mutex, MutexGuard};

pub struct SkipSyncs;

impl SimHooks for SkipSyncs {
    fn disk(&self, _: &str, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(WriteCachingDisk(disk))
    }
}

struct WriteCachingDisk(Arc<dyn Disk>);

/// Only every nth sync flushes the cache.
const SYNCS_PER_FLUSH: u32 = 12;

struct WriteCachingFile {
    file: Arc<dyn DiskFile>,
    cache: Mutex<WriteCache>,
}

#[derive(Default)]
struct WriteCache {
    writes: Vec<(u64, Vec<u8>)>,
    n_syncs: u32,
}

impl WriteCachingFile {
    fn cache(&self) -> MutexGuard<'_, WriteCache> {
        self.cache.lock()
    }

    fn write_back(&self) -> io::Result<()> {
        let mut cache = self.cache();
        cache.n_syncs = 0;
        cache
            .writes
            .drain(..)
            .try_for_each(|(offset, bytes)| self.file.write_all_at(offset, &bytes))
    }
}

impl Disk for WriteCachingDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if path.extension().is_none_or(|it| it != "journal") {
            return self.0.open(path, mode);
        }
        Ok(Arc::new(WriteCachingFile { file: self.0.open(path, mode)?, cache: Mutex::default() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> BoxFuture<io::Result<()>> {
        self.0.sync_dir(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.0.free_bytes(path)
    }
}

impl DiskFile for WriteCachingFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        self.write_back()?;
        self.file.read_at(offset, out)
    }

    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.cache().writes.push((offset, data.to_vec()));
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.write_back()?;
        self.file.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.write_back()?;
        self.file.allocate(len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.write_back()?;
        self.file.truncate(len)
    }

    fn sync_data(&self) -> BoxFuture<io::Result<()>> {
        self.cache().n_syncs += 1;
        if self.cache().n_syncs < SYNCS_PER_FLUSH {
            return Box::pin(std::future::ready(Ok(())));
        }
        match self.write_back() {
            Ok(()) => self.file.sync_data(),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}
