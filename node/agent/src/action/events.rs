//! Emits a pod's Events while an action (one step of a pod sync) is still running, because a container stop may take
//! ten minutes and an image pull an hour.

use futures::channel::mpsc;
use kactor_pod::event::PodEvent;
use kactor_pod::failure::FailureCause;
use kactor_pod::state_machine::ActionTarget;

/// Maximum number of an action's Events that the pod actor has not yet recorded.
const QUEUE_LEN_MAX: usize = 16;

/// The channel through which an action emits Events.
pub struct ActionEventSender {
    /// The container that the action concerns, if any.
    container: Option<String>,
    sender: mpsc::Sender<PodEvent>,
    failure_cause: Option<FailureCause>,
}

impl ActionEventSender {
    pub fn channel(target: &ActionTarget) -> (Self, mpsc::Receiver<PodEvent>) {
        let container = match target {
            ActionTarget::Container(name) => Some(name.clone()),
            _ => None,
        };
        let (sender, receiver) = mpsc::channel(QUEUE_LEN_MAX);
        (Self { container, sender, failure_cause: None }, receiver)
    }

    /// Emits an Event, or drops it if the queue is full.
    pub fn push(&mut self, event: PodEvent) {
        let _ = self.sender.try_send(PodEvent { container: self.container.clone(), ..event });
    }

    /// Emits the warning for the error that ends the action, and notes what caused that error.
    pub(crate) fn push_failure(&mut self, event: PodEvent, cause: FailureCause) {
        self.set_failure_cause(cause);
        self.push(event);
    }

    pub(crate) fn set_failure_cause(&mut self, cause: FailureCause) {
        self.failure_cause = Some(cause);
    }

    pub(crate) fn failure_cause(&self) -> Option<FailureCause> {
        self.failure_cause
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use futures::executor::block_on;
    use kactor_pod::event::normal;

    use super::*;

    #[test]
    fn delivers_events_before_action_finishes() {
        let (mut events, mut receiver) =
            ActionEventSender::channel(&ActionTarget::Container("web".to_owned()));
        events.push(normal("Pulling", "Pulling image \"web\"".to_owned()));
        let received = block_on(receiver.next()).unwrap();
        assert_eq!((received.reason, received.container.as_deref()), ("Pulling", Some("web")));
        drop(events);
        assert_eq!(block_on(receiver.next()), None);
    }
}
