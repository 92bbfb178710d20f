//! A cached check of the free space in the data directory.
//!
//! Writes are rejected while less than a reserve of `reserve_bytes` is free, so that work in progress can finish: a
//! state machine checkpoint, or the next WAL segment. The condition is not latched, so writes resume automatically once
//! there is space.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kactor_runtime::env::Env;

/// Minimum interval between queries of the file system. Long enough to be cheap, and short enough that a fast disk uses
/// only a small part of the reserve in between.
const REFRESH_INTERVAL_MS: u64 = 10;
/// Poll interval while waiting for space.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct DiskSpace {
    env: Env,
    pub dir: PathBuf,
    pub reserve_bytes: u64,
    cache: Arc<CachedSpace>,
}

struct CachedSpace {
    free_bytes: AtomicU64,
    /// The time of the last check, or 0 before the first one.
    checked_ms: AtomicU64,
    /// The time before which low space is not reported to the leader again.
    next_report_ms: AtomicU64,
}

impl DiskSpace {
    pub fn new(env: Env, dir: PathBuf, reserve_bytes: u64) -> Self {
        let cache = CachedSpace {
            free_bytes: AtomicU64::new(u64::MAX),
            checked_ms: AtomicU64::new(0),
            next_report_ms: AtomicU64::new(0),
        };
        Self { env, dir, reserve_bytes, cache: Arc::new(cache) }
    }

    pub fn free_bytes(&self) -> u64 {
        let now_ms = u64::try_from(self.env.monotonic().as_millis()).unwrap_or(u64::MAX);
        let checked_ms = self.cache.checked_ms.load(Ordering::Relaxed);
        if checked_ms == 0 || now_ms >= checked_ms.saturating_add(REFRESH_INTERVAL_MS) {
            self.cache.checked_ms.store(now_ms.max(1), Ordering::Relaxed);
            let free = self.env.disk.free_bytes(&self.dir).unwrap_or(u64::MAX);
            self.cache.free_bytes.store(free, Ordering::Relaxed);
        }
        self.cache.free_bytes.load(Ordering::Relaxed)
    }

    pub fn is_low(&self) -> bool {
        self.free_bytes() < self.reserve_bytes
    }

    /// The part of the reserve that a follower keeps for deletions (`disk_reserve.rs`).
    pub fn floor_bytes(&self) -> u64 {
        self.reserve_bytes / 4
    }

    /// Returns true at most once per `interval`.
    pub fn take_report_turn(&self, interval: Duration) -> bool {
        let to_ms = |it: Duration| u64::try_from(it.as_millis()).unwrap_or(u64::MAX);
        let now = self.env.monotonic();
        let is_due = to_ms(now) >= self.cache.next_report_ms.load(Ordering::Relaxed);
        if is_due {
            self.cache.next_report_ms.store(to_ms(now + interval), Ordering::Relaxed);
        }
        is_due
    }

    /// After a write failed for lack of space, waits at least one poll interval and until the reserve is free again.
    pub async fn wait_for_reserve(&self) {
        self.env.sleep(POLL_INTERVAL).await;
        self.wait_for_free(self.reserve_bytes).await;
    }

    /// Waits until `bytes` are free.
    pub async fn wait_for_free(&self, bytes: u64) {
        while self.free_bytes() < bytes {
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}
