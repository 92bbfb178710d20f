//! Container lifecycle events. An event is a hint to re-read the state, never the state itself.
//!
//! The channel is bounded: a lagging subscriber receives `Resync` and relists. Events may be duplicated.

use tokio::sync::broadcast;

use crate::spec::{ContainerId, SandboxId};

/// Maximum number of events buffered for a slow subscriber before it receives `Resync`.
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
#[derive(Debug, Clone)]
pub struct DriverEventPublisher {
    sender: broadcast::Sender<DriverEvent>,
}

/// A subscription to the events published after its creation.
pub struct DriverEventReceiver {
    receiver: broadcast::Receiver<DriverEvent>,
}

impl Default for DriverEventPublisher {
    fn default() -> Self {
        Self { sender: broadcast::Sender::new(EVENTS_MAX) }
    }
}

impl DriverEventPublisher {
    pub fn publish(&self, event: DriverEvent) {
        let _ = self.sender.send(event); // Fails only if there are no subscribers.
    }

    pub fn subscribe(&self) -> DriverEventReceiver {
        DriverEventReceiver { receiver: self.sender.subscribe() }
    }
}

impl DriverEventReceiver {
    /// Waits for the next event; `None` once the driver is gone. Cancel safe.
    pub async fn next(&mut self) -> Option<DriverEvent> {
        match self.receiver.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(_)) => Some(DriverEvent::Resync),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
