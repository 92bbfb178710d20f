//! Polls the container runtime for the images and features that the node status reports.

use kactor_protocol::ErrorChain;
use kactor_runtime::prelude::*;

use super::AgentActor;

impl AgentActor {
    pub(super) fn poll_runtime(&mut self, ctx: &mut Context<Self>) {
        let driver = self.deps.driver.clone();
        let poll = async move {
            (driver.images().await, driver.features().await, driver.installed_handlers().await)
        };
        ctx.spawn(poll.into_actor(self).map(|(images, features, handlers), actor, ctx| {
            let previous = actor.node_state.clone();
            actor.node_state.installed_handlers = handlers;
            match images {
                Ok(images) => actor.node_state.images = images,
                Err(error) => {
                    tracing::debug!(
                        error = %ErrorChain(&error),
                        "failed to list images; will retry"
                    )
                }
            }
            match features {
                Ok(features) => actor.node_state.features = features,
                Err(error) => {
                    tracing::debug!(
                        error = %ErrorChain(&error),
                        "failed to get runtime features; will retry"
                    )
                }
            }
            if actor.node_state != previous {
                actor.report_node_status(ctx);
            }
        }));
    }
}
