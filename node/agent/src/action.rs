//! A running step of a pod sync, such as an image pull or a container stop: its inputs, its Events and its kill
//! deadline.

use std::sync::Arc;

use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{ObservedPod, PodSyncAction};

mod deadline;
mod events;

pub(crate) use self::deadline::KILL_IMMEDIATELY;
pub use self::deadline::KillDeadline;
pub use self::events::ActionEventSender;

/// An action, together with the pod state from which the state machine chose it.
#[derive(Clone)]
pub struct ActionTask {
    pub pod: Arc<Pod>,
    pub observed: ObservedPod,
    pub action: PodSyncAction,
    /// For a stop, the kill deadline.
    pub kill_at: Option<KillDeadline>,
}
