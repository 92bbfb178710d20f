//! A watch channel like tokio's, except that waiters are woken in FIFO order.
//!
//! tokio distributes waiters randomly over several lists, so two simulation runs with the same seed would differ. Its
//! RNG can be seeded only with a compiler flag that `cargo install` does not set.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::Notify;

/// All senders have been dropped, so the value will not change again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("watch channel closed")]
pub struct ChannelClosed;

#[derive(Debug)]
struct VersionedValue<T> {
    value: T,
    /// Number of changes so far.
    version: u64,
    is_closed: bool,
}

struct Shared<T> {
    cell: RwLock<VersionedValue<T>>,
    n_senders: AtomicUsize,
    n_receivers: AtomicUsize,
    changed: Notify,
    receivers_dropped: Notify,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, VersionedValue<T>> {
        self.cell.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, VersionedValue<T>> {
        self.cell.write()
    }
}

/// A read lock on the value. Never hold it across an await.
#[derive(Debug)]
pub struct Ref<'a, T>(RwLockReadGuard<'a, VersionedValue<T>>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

/// The sending half. Clones share the same value.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving half. It may see only the last of several changes.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen_version: u64,
}

/// Creates a watch channel with an initial value.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Shared {
            cell: RwLock::new(VersionedValue { value, version: 0, is_closed: false }),
            n_senders: AtomicUsize::new(1),
            n_receivers: AtomicUsize::new(0),
            changed: Notify::new(),
            receivers_dropped: Notify::new(),
        }))
    }

    /// Creates a receiver that treats the current value as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        self.0.n_receivers.fetch_add(1, Ordering::AcqRel);
        Receiver { seen_version: self.0.read().version, shared: self.0.clone() }
    }

    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.0.read())
    }

    /// Sets the value if there is at least one receiver.
    ///
    /// # Errors
    /// Returns the value if there are no receivers.
    pub fn send(&self, value: T) -> Result<(), T> {
        if self.is_closed() {
            return Err(value);
        }
        self.send_replace(value);
        Ok(())
    }

    /// Sets the value even if there are no receivers, and returns the previous one.
    pub fn send_replace(&self, value: T) -> T {
        let mut old = Some(value);
        self.send_modify(|it| {
            if let Some(value) = old.take() {
                old = Some(std::mem::replace(it, value));
            }
        });
        old.expect("the closure stored the old value")
    }

    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|it| {
            modify(it);
            true
        });
    }

    /// Wakes the receivers only if `modify` returns true. Returns the result of `modify`.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        {
            let mut cell = self.0.write();
            if !modify(&mut cell.value) {
                return false;
            }
            cell.version += 1;
        }
        self.0.changed.notify_waiters();
        true
    }

    /// Whether there are no receivers.
    pub fn is_closed(&self) -> bool {
        self.receiver_count() == 0
    }

    pub fn receiver_count(&self) -> usize {
        self.0.n_receivers.load(Ordering::Acquire)
    }

    /// Completes when all receivers have been dropped.
    pub async fn closed(&self) {
        loop {
            // Register before checking, so that no notification is missed.
            let dropped = self.0.receivers_dropped.notified();
            if self.is_closed() {
                return;
            }
            dropped.await;
        }
    }
}

impl<T> Receiver<T> {
    /// Returns the current value without marking it as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.shared.read())
    }

    /// Returns the current value and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let cell = self.shared.read();
        self.seen_version = cell.version;
        Ref(cell)
    }

    /// Whether there is an unseen value.
    ///
    /// # Errors
    /// If all senders have been dropped.
    pub fn has_changed(&self) -> Result<bool, ChannelClosed> {
        let cell = self.shared.read();
        if cell.is_closed { Err(ChannelClosed) } else { Ok(cell.version != self.seen_version) }
    }

    pub fn mark_unchanged(&mut self) {
        self.seen_version = self.shared.read().version;
    }

    /// Waits for an unseen value and marks it as seen.
    ///
    /// # Errors
    /// If there is none and all senders have been dropped.
    pub async fn changed(&mut self) -> Result<(), ChannelClosed> {
        loop {
            let changed = self.shared.changed.notified();
            {
                let cell = self.shared.read();
                if cell.version != self.seen_version {
                    self.seen_version = cell.version;
                    return Ok(());
                }
                if cell.is_closed {
                    return Err(ChannelClosed);
                }
            }
            changed.await;
        }
    }

    /// Like `changed`, but never completes once all senders have been dropped.
    pub async fn next_change(&mut self) {
        if self.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Waits until the value satisfies `predicate`, checking the current value first.
    ///
    /// # Errors
    /// If it does not and all senders have been dropped.
    pub async fn wait_for(
        &mut self,
        mut predicate: impl FnMut(&T) -> bool,
    ) -> Result<Ref<'_, T>, ChannelClosed> {
        loop {
            let changed = self.shared.changed.notified();
            {
                let cell = self.shared.read();
                self.seen_version = cell.version;
                if predicate(&cell.value) {
                    return Ok(Ref(cell));
                }
                if cell.is_closed {
                    return Err(ChannelClosed);
                }
            }
            changed.await;
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.n_senders.fetch_add(1, Ordering::AcqRel);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.n_senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.write().is_closed = true;
            self.0.changed.notify_waiters();
        }
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.0.read().value).finish()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.n_receivers.fetch_add(1, Ordering::AcqRel);
        Self { shared: self.shared.clone(), seen_version: self.seen_version }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        if self.shared.n_receivers.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.shared.receivers_dropped.notify_waiters();
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receiver").field(&self.shared.read().value).finish()
    }
}

#[cfg(test)]
mod tests {

    use futures::FutureExt;
    use futures::future::join_all;
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn receiver_sees_only_latest_change_once() {
        let (sender, mut receiver) = channel(1);
        assert_eq!(receiver.has_changed(), Ok(false));
        assert!(receiver.changed().now_or_never().is_none());
        assert_eq!(sender.send(2), Ok(()));
        assert_eq!(sender.send_replace(3), 2);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(*receiver.borrow(), 3);
        assert!(receiver.changed().now_or_never().is_none());
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(receiver.has_changed(), Ok(false));
        let late = sender.subscribe();
        assert_eq!((late.has_changed(), *late.borrow()), (Ok(false), 3));
    }

    #[test]
    fn value_sent_before_close_is_still_received() {
        let (sender, mut receiver) = channel(1);
        let other = sender.clone();
        drop(sender);
        assert_eq!(other.send(2), Ok(()));
        drop(other);
        assert_eq!(receiver.has_changed(), Err(ChannelClosed));
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(receiver.changed().now_or_never(), Some(Err(ChannelClosed)));
        assert_eq!(
            receiver.wait_for(|it| *it == 2).now_or_never().map(|it| it.map(|it| *it)),
            Some(Ok(2))
        );
        assert!(matches!(
            receiver.wait_for(|it| *it == 9).now_or_never(),
            Some(Err(ChannelClosed))
        ));
    }

    #[test]
    fn sender_detects_that_all_receivers_are_dropped() {
        let (sender, receiver) = channel(1);
        let second = receiver.clone();
        assert!(sender.closed().now_or_never().is_none());
        drop((receiver, second));
        assert_eq!(sender.closed().now_or_never(), Some(()));
        assert_eq!(sender.send(2), Err(2));
        assert_eq!(*sender.borrow(), 1);
    }

    #[tokio::test]
    async fn waiters_are_woken_in_fifo_order() {
        let (sender, receiver) = channel(0);
        let order = Mutex::new(Vec::new());
        let waiters = (0..32).map(|index| {
            let (mut receiver, order) = (receiver.clone(), &order);
            async move {
                receiver.changed().await.expect("the sender is alive");
                order.lock().push(index);
            }
        });
        let send = async { sender.send_replace(1) };
        let _ = futures::join!(join_all(waiters), send);
        assert_eq!(order.into_inner(), (0..32).collect::<Vec<_>>());
    }
}
