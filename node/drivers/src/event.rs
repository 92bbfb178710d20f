//! Container lifecycle events. An event is a hint to re-read the state, never the state itself.
//!
//! Each subscriber has a bounded queue that grows on demand. A lagging subscriber receives `Resync` and relists. Events
//! may be duplicated.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use crate::spec::{ContainerId, SandboxId};

/// Maximum number of events buffered for a slow subscriber. The last of them is `Resync`.
pub const EVENTS_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DriverEvent {
    ContainerStarted(ContainerId),
    ContainerExited(ContainerId),
    SandboxLost(SandboxId),
    /// Events were lost; call `list` to get the current state.
    Resync,
}

/// The publishing side, held by the driver.
#[derive(Debug, Clone, Default)]
pub struct DriverEventPublisher {
    subscribers: Arc<Mutex<Vec<mpsc::Sender<DriverEvent>>>>,
}

/// A subscription to the events published after its creation.
pub struct DriverEventReceiver {
    receiver: mpsc::Receiver<DriverEvent>,
}

impl DriverEventPublisher {
    pub fn publish(&self, event: DriverEvent) {
        for subscriber in self.subscribers().iter() {
            // A full queue always ends with `Resync`, which covers the events that are dropped after it.
            let event = if subscriber.capacity() > 1 { event.clone() } else { DriverEvent::Resync };
            let _ = subscriber.try_send(event);
        }
    }

    pub fn subscribe(&self) -> DriverEventReceiver {
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        self.subscribers().push(sender);
        DriverEventReceiver { receiver }
    }

    /// Locks the list of subscribers and removes those that are gone.
    fn subscribers(&self) -> MutexGuard<'_, Vec<mpsc::Sender<DriverEvent>>> {
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|it| !it.is_closed());
        subscribers
    }
}

impl DriverEventReceiver {
    /// Waits for the next event; `None` once the driver is gone. Cancel safe.
    pub async fn next(&mut self) -> Option<DriverEvent> {
        self.receiver.recv().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_subscriber_receives_resync_in_place_of_lost_events() {
        let event = |n: usize| DriverEvent::SandboxLost(SandboxId(n.to_string()));
        let publisher = DriverEventPublisher::default();
        let (mut slow, mut fast) = (publisher.subscribe().receiver, publisher.subscribe().receiver);
        for n in 0..2 * EVENTS_MAX {
            publisher.publish(event(n));
            assert_eq!(fast.try_recv(), Ok(event(n)));
        }
        let received: Vec<_> = std::iter::from_fn(|| slow.try_recv().ok()).collect();
        let expected = (0..EVENTS_MAX - 1).map(event).chain([DriverEvent::Resync]);
        assert_eq!(received, expected.collect::<Vec<_>>());
        drop(fast);
        publisher.publish(event(0));
        assert_eq!(slow.try_recv(), Ok(event(0)));
        assert_eq!(publisher.subscribers().len(), 1);
        drop(publisher);
        assert!(slow.is_closed());
    }
}
