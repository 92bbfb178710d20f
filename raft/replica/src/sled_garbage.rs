//! Frees the memory that sled has marked for deferred freeing.
//!
//! sled frees write buffers and replaced pages through epoch-based reclamation, which advances only while sled is in
//! use. kactor uses sled in bursts, so the garbage of one burst would otherwise stay in memory until the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Each round frees up to 512 objects. The limit also ends the loop if another thread keeps the epoch from advancing.
const ROUNDS_MAX: usize = 4096;

/// Frees this thread's garbage, and the garbage that other threads have moved to the global queue.
pub(crate) fn collect() {
    // Garbage is freed in order, so all of it is gone once this marker has run.
    let is_done = Arc::new(AtomicBool::new(false));
    let marker = is_done.clone();
    sled::pin().defer(move || marker.store(true, Ordering::Relaxed));
    for _ in 0..ROUNDS_MAX {
        sled::pin().flush();
        if is_done.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frees_retired_objects_without_further_use_of_sled() {
        let object = Arc::new(());
        let retired = object.clone();
        sled::pin().defer(move || drop(retired));
        assert_eq!(Arc::strong_count(&object), 2);
        // A database of another test may briefly keep the reclamation epoch from advancing.
        let is_freed = (0..6000).any(|_| {
            collect();
            std::thread::sleep(std::time::Duration::from_millis(10));
            Arc::strong_count(&object) == 1
        });
        assert!(is_freed);
    }
}
