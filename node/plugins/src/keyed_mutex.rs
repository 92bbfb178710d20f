//! A mutex per key. The CSI and DRA specifications allow only one call at a time per volume or claim.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A set of mutexes, created on demand by key.
#[derive(Debug, Default)]
pub struct KeyedMutex(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl KeyedMutex {
    /// Locks the key until the guard is dropped.
    pub async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut mutexes = self.0.lock();
            mutexes.retain(|_, it| Arc::strong_count(it) > 1);
            mutexes.entry(key.to_owned()).or_default().clone()
        };
        mutex.lock_owned().await
    }
}
