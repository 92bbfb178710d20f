//! A model of sled for simulations: batches in memory, and all that can go wrong with them.

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::ArchiveDb;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveFault {
    Error,
    Hang,
    /// The call succeeds, but the batch is gone.
    Lost,
    /// The second half of the batch is zeros.
    Torn,
    /// An intact earlier batch takes its place, as when a segment is reused.
    Misplaced,
}

impl ArchiveFault {
    pub const ALL: [Self; 5] = [Self::Error, Self::Hang, Self::Lost, Self::Torn, Self::Misplaced];
}

pub struct ModelArchiveDb {
    batches: Mutex<BTreeMap<u64, Vec<u8>>>,
    next_fault: Box<dyn Fn() -> Option<ArchiveFault> + Send + Sync>,
}

impl std::fmt::Debug for ModelArchiveDb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.batches.lock().keys()).finish()
    }
}

impl ModelArchiveDb {
    /// `next_fault` is called for each read and each write.
    pub fn new(next_fault: impl Fn() -> Option<ArchiveFault> + Send + Sync + 'static) -> Self {
        Self { batches: Mutex::default(), next_fault: Box::new(next_fault) }
    }

    async fn inject_fault(&self, key: u64) -> io::Result<()> {
        let Some(fault) = (self.next_fault)() else { return Ok(()) };
        if fault == ArchiveFault::Hang {
            std::future::pending::<()>().await;
        }
        let mut batches = self.batches.lock();
        let mut batch = batches.remove(&key).unwrap_or_default();
        match fault {
            ArchiveFault::Error | ArchiveFault::Hang => return Err(io::Error::other("I/O error")),
            ArchiveFault::Lost => return Ok(()),
            ArchiveFault::Torn => {
                let middle = batch.len() / 2;
                batch[middle..].fill(0);
            }
            ArchiveFault::Misplaced => batch = batches.values().next().cloned().unwrap_or_default(),
        }
        batches.insert(key, batch);
        Ok(())
    }
}

#[async_trait]
impl ArchiveDb for ModelArchiveDb {
    async fn put(&self, key: u64, batch: Vec<u8>) -> io::Result<()> {
        self.batches.lock().insert(key, batch);
        self.inject_fault(key).await
    }

    async fn get(&self, key: u64) -> io::Result<Vec<u8>> {
        self.inject_fault(key).await?;
        Ok(self.batches.lock().get(&key).cloned().unwrap_or_default())
    }

    async fn remove_before(&self, key: u64) -> io::Result<()> {
        self.batches.lock().retain(|it, _| *it >= key);
        Ok(())
    }

    async fn clear(&self) {
        self.batches.lock().clear();
    }
}
