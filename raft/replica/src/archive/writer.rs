//! Moves the entries that the journal has released into the archive, and has openraft purge what the archive gives up.
//!
//! The journal does not wait for this. Released entries stay in memory until they are written or abandoned.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use kactor_runtime::report;
use openraft::async_runtime::WatchReceiver;

use super::batch::{self, BATCH_BYTES};
use super::{Archive, ArchiveConfig};
use crate::log_store::entry_size_bound;
use crate::raft_log::RaftLog;

/// For the entries of one checkpoint. It bounds the memory of those that are released meanwhile.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);
/// Batches age, and the disk fills up, without any write.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) async fn archive_released_entries(log: Arc<RaftLog>) {
    report::waits_for("the journal to release entries");
    let archive = &*log.log_store.archive;
    // An earlier process may have left files.
    let mut writer = Writer { log: &log, archive, paused_until: Duration::ZERO, has_files: true };
    let mut requested_purge = archive.abandoned_index();
    loop {
        writer.remove_unused_files().await;
        writer.catch_up().await;
        if let Some(index) = archive.abandoned_index().filter(|it| Some(*it) > requested_purge) {
            if log.raft.trigger().purge_log(index).await.is_err() {
                return;
            }
            requested_purge = Some(index);
        }
        writer.remove_unused_files().await;
        report::success();
        report::show("storedBytes", archive.stored_bytes());
        match writer.has_files {
            false => archive.changed.notified().await,
            true => {
                select(pin!(archive.changed.notified()), log.env.sleep(RECHECK_INTERVAL)).await;
            }
        }
    }
}

struct Writer<'a> {
    log: &'a RaftLog,
    archive: &'a Archive,
    paused_until: Duration,
    has_files: bool,
}

impl Writer<'_> {
    async fn remove_unused_files(&mut self) {
        let is_empty = self.archive.index().first_key().is_none();
        if is_empty && std::mem::take(&mut self.has_files) {
            self.archive.clear().await;
        }
    }

    /// Archives or abandons every released entry.
    async fn catch_up(&mut self) {
        let (log, archive) = (self.log, self.archive);
        let Some(released) = log.log_store.released_index() else { return };
        let (abandoned, next) = (archive.abandoned_index(), archive.index().next_index());
        // openraft does not purge what a follower is reading. That follower has had one checkpoint's time.
        if let Some(index) = abandoned.filter(|_| next <= released) {
            log.log_store.evict(index);
        }
        let is_usable = log.env.monotonic() >= self.paused_until && self.has_followers();
        let Some(config) = archive.config.as_ref().filter(|_| is_usable && self.has_space()) else {
            return archive.abandon(released);
        };
        // A new member then starts from a snapshot, instead of replaying the cluster's whole history.
        archive.abandon(0);
        if let Err(error) = archive.within(WRITE_TIMEOUT, self.write(config, released)).await {
            let what = "failed to keep old log entries in sled; a follower that needs them gets a snapshot";
            report::warn(what, error);
            self.paused_until = log.env.monotonic() + PAUSE_AFTER_FAILURE;
            archive.abandon(released);
        }
    }

    async fn write(&mut self, config: &ArchiveConfig, released: u64) -> io::Result<()> {
        let (log, archive) = (self.log, self.archive);
        loop {
            self.trim(config).await?;
            let next = archive.index().next_index();
            let entries = log.log_store.cached_entries(next, released + 1, BATCH_BYTES);
            if entries.is_empty() {
                return Ok(());
            }
            let entry_bytes = entries.iter().map(entry_size_bound).sum::<usize>() as u64;
            let (info, stored) = batch::encode(entries, entry_bytes, log.env.monotonic())?;
            if (info.is_cheap() || self.is_needed(info.last)) && self.has_space() {
                self.has_files = true;
                config.db.put(info.first, stored).await?;
                archive.index().push(info);
                log.log_store.evict(info.last);
            } else {
                archive.abandon(info.last);
                tokio::task::yield_now().await;
            }
        }
    }

    async fn trim(&self, config: &ArchiveConfig) -> io::Result<()> {
        let now = self.log.env.monotonic();
        self.archive.index().trim(config.entry_bytes_max, now);
        let first_key = self.archive.index().first_key();
        match first_key {
            Some(key) => config.db.remove_before(key).await,
            None => Ok(()),
        }
    }

    fn has_followers(&self) -> bool {
        self.log.raft.metrics().borrow_watched().membership_config.nodes().count() > 1
    }

    /// The archive gives way long before writes are refused.
    fn has_space(&self) -> bool {
        self.log.disk_space.free_bytes() / 2 >= self.log.disk_space.reserve_bytes
    }

    /// Only the leader knows what the followers have.
    fn is_needed(&self, index: u64) -> bool {
        let metrics = self.log.raft.metrics();
        let current = metrics.borrow_watched();
        let matched = current.replication.iter().flat_map(|it| it.values());
        let matched = Vec::from_iter(matched.map(|it| it.as_ref().map(|it| it.index)));
        self.archive.index().is_needed(index, &matched)
    }
}
