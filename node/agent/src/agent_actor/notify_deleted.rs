//! Lets the agent schedule the handling of a deleted pod from inside one of its own handlers.

use std::time::Duration;

use kactor_protocol::node::NodeWatchChange;
use kactor_runtime::prelude::*;

use super::AgentActor;

pub(super) trait NotifyDeleted {
    fn notify_deleted(&mut self, change: NodeWatchChange);
}

impl NotifyDeleted for Context<AgentActor> {
    fn notify_deleted(&mut self, change: NodeWatchChange) {
        self.run_later(Duration::ZERO, move |actor, ctx| actor.pod_deleted(&change, ctx));
    }
}
