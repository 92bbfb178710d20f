//! A disk wrapper that loses power at a chosen operation: that one and all later ones fail until power is restored.
//!
//! It wraps a simulated disk. When the host crashes, that disk decides which unsynced data survives.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kactor_runtime::env::{BoxFuture, Disk, DiskFile, Env, OpenMode};
use tokio::sync::Notify;

const UNLIMITED: u64 = u64::MAX;

/// A power switch. Clones share the same state.
#[derive(Clone)]
pub struct PowerSwitch(Arc<SwitchState>);

struct SwitchState {
    operations_left: AtomicU64,
    n_operations: AtomicU64,
    failed: Notify,
}

impl PowerSwitch {
    pub fn new() -> Self {
        let (left, n_operations) = (AtomicU64::new(UNLIMITED), AtomicU64::new(0));
        Self(Arc::new(SwitchState { operations_left: left, n_operations, failed: Notify::new() }))
    }

    /// Returns `env` with its disk behind this switch.
    pub fn wrap_env(&self, env: &Env) -> Env {
        Env { disk: Arc::new(SwitchedDisk(env.disk.clone(), self.clone())), ..env.clone() }
    }

    /// Cuts the power after `n` more operations.
    pub fn cut_after(&self, n: u64) {
        self.0.operations_left.store(n, Ordering::Relaxed);
    }

    pub fn restore(&self) {
        self.0.operations_left.store(UNLIMITED, Ordering::Relaxed);
    }

    pub fn is_off(&self) -> bool {
        self.0.operations_left.load(Ordering::Relaxed) == 0
    }

    /// The number of mutating operations so far.
    pub fn n_operations(&self) -> u64 {
        self.0.n_operations.load(Ordering::Relaxed)
    }

    /// Resolves at the first operation without power.
    pub async fn wait_off(&self) {
        self.0.failed.notified().await;
    }

    fn count_operation(&self) -> io::Result<()> {
        match self.0.operations_left.load(Ordering::Relaxed) {
            0 => {
                self.0.failed.notify_one();
                return Err(io::Error::other("simulated power loss"));
            }
            UNLIMITED => {}
            left => self.0.operations_left.store(left - 1, Ordering::Relaxed),
        }
        self.0.n_operations.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

struct SwitchedDisk(Arc<dyn Disk>, PowerSwitch);

struct SwitchedFile(Arc<dyn DiskFile>, PowerSwitch);

impl Disk for SwitchedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if !self.0.exists(path) {
            self.1.count_operation()?;
        }
        Ok(Arc::new(SwitchedFile(self.0.open(path, mode)?, self.1.clone())))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> BoxFuture<io::Result<()>> {
        match self.1.count_operation() {
            Ok(()) => self.0.sync_dir(path),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.0.free_bytes(path)
    }
}

impl DiskFile for SwitchedFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, out)
    }

    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.write_all_at(offset, data)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.allocate(len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.1.count_operation()?;
        self.0.truncate(len)
    }

    fn sync_data(&self) -> BoxFuture<io::Result<()>> {
        match self.1.count_operation() {
            Ok(()) => self.0.sync_data(),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}
