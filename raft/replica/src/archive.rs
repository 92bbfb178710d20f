//! The log archive: entries that have left the journal (WAL), kept in sled for followers that lag behind.
//!
//! ```text
//! openraft's log:  purged | archive, in sled | journal, and memory | last entry
//! ```
//!
//! Only committed entries that a checkpoint covers get here, so nothing acknowledged depends on the archive. The list
//! of its batches and their checksums is in memory. Whatever sled loses or damages is *abandoned*: openraft purges it,
//! and a follower that needs it gets a snapshot.

use std::fmt::Debug;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use kactor_runtime::env::Env;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::raft_types::Entry;

mod batch;
mod index;
mod model;
mod sled_db;
mod writer;

use index::ArchiveIndex;
pub use model::{ArchiveFault, ModelArchiveDb};
pub use sled_db::SledArchiveDb;
pub(crate) use writer::archive_released_entries;

/// Beyond this, replaying the entries takes longer than a snapshot of most clusters.
const ENTRY_BYTES_MAX: u64 = 256 << 20;
/// How long a follower, or a shutdown, waits for the database.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Stores batches by the index of their first entry. Any call may fail, hang, or return other bytes than were stored.
#[async_trait]
pub trait ArchiveDb: Debug + Send + Sync {
    async fn put(&self, key: u64, batch: Vec<u8>) -> io::Result<()>;
    async fn get(&self, key: u64) -> io::Result<Vec<u8>>;
    async fn remove_before(&self, key: u64) -> io::Result<()>;
    /// Frees all space and memory, also after a call has hung. The next `put` starts a new database.
    async fn clear(&self);
}

#[derive(Debug, Clone)]
pub struct ArchiveConfig {
    pub db: Arc<dyn ArchiveDb>,
    /// The limit before compression. After it, the limit is a quarter of this.
    pub entry_bytes_max: u64,
}

impl ArchiveConfig {
    pub fn new(db: impl ArchiveDb + 'static) -> Self {
        Self { db: Arc::new(db), entry_bytes_max: ENTRY_BYTES_MAX }
    }
}

pub(crate) struct Archive {
    env: Env,
    /// Without it, entries are abandoned when they leave the journal.
    config: Option<ArchiveConfig>,
    index: Mutex<ArchiveIndex>,
    /// Wakes the writer.
    changed: Notify,
}

impl Archive {
    /// Starts empty, after the entries that the journal has already purged.
    pub fn new(env: &Env, config: Option<ArchiveConfig>, purged_index: Option<u64>) -> Self {
        let index = Mutex::new(ArchiveIndex::after(purged_index));
        Self { env: env.clone(), config, index, changed: Notify::new() }
    }

    fn index(&self) -> MutexGuard<'_, ArchiveIndex> {
        self.index.lock()
    }

    pub fn wake_writer(&self) {
        self.changed.notify_one();
    }

    /// Gives up all entries up to `index`.
    pub fn abandon(&self, index: u64) {
        if self.index().abandon(index) {
            self.wake_writer();
        }
    }

    /// The last entry that openraft has purged, or is about to.
    pub fn abandoned_index(&self) -> Option<u64> {
        self.index().abandoned()
    }

    /// The size of the batches, after compression.
    pub fn stored_bytes(&self) -> u64 {
        self.index().stored_bytes()
    }

    /// Returns the entries from `start` to the end of their batch, or none if they are lost.
    pub async fn read(&self, start: u64) -> Vec<Entry> {
        let found = self.index().find(start);
        let Some((config, info)) = self.config.as_ref().zip(found) else { return Vec::new() };
        let stored = self.within(CALL_TIMEOUT, config.db.get(info.first)).await;
        match stored.and_then(|it| batch::decode(&info, &it)) {
            Ok(mut entries) => entries.split_off((start - info.first) as usize),
            // The batch has expired in the meantime.
            Err(_) if self.index().find(start).is_none() => Vec::new(),
            Err(error) => {
                tracing::warn!(%error, index = start, "failed to read old log entries from sled; a follower that needs them gets a snapshot");
                let last = self.index().next_index() - 1;
                self.abandon(last);
                Vec::new()
            }
        }
    }

    /// Removes the database. No later process reads it.
    pub async fn clear(&self) {
        let Some(config) = &self.config else { return };
        // The next start removes what is left after a timeout.
        select(config.db.clear(), self.env.sleep(CALL_TIMEOUT)).await;
    }

    async fn within<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        match select(pin!(work), self.env.sleep(timeout)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the database does not respond"))
            }
        }
    }
}
