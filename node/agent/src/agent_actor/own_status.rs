//! The node's own status on its way to the API.
//!
//! One write is under way at a time. Of two that meet in the API the earlier may be done again after a conflict, and so
//! have the last word.

use kactor_protocol::node::{ApiVerb, Feed};
use kactor_runtime::prelude::*;
use serde_json::{Value, json};

use super::{AGAIN, AgentActor};
use crate::node_object;

/// Addresses are merged by their type, so two of one type, as dual stack has them, must replace the list.
fn patch_of(status: &Value, before: &Value) -> Value {
    let has_two = |status: &Value| {
        let addresses = status["addresses"].as_array().into_iter().flatten();
        addresses.filter(|it| it["type"] == "InternalIP").count() > 1
    };
    let mut patch = json!({ "status": status });
    if let Some(addresses) = patch["status"]["addresses"].as_array_mut()
        && (has_two(status) || has_two(before))
    {
        addresses.push(json!({ "$patch": "replace" }));
    }
    patch
}

impl AgentActor {
    /// Says how the node is, unless the API has that. What changes during a write is said after it.
    pub(super) fn publish(&mut self, ctx: &mut Context<Self>) {
        // After a restart the node's network is known with its object: to call the node unready for the moment
        // before would take its pods out of their services.
        let knows_itself = self.feeds.get(&Feed::Nodes).is_some_and(|it| it.position().is_some());
        if !self.registered || !knows_itself || self.is_publishing {
            return;
        }
        let now = self.host.env.wall();
        let status = node_object::status(&self.machine, &self.health, &self.node_status, now);
        if status == self.node_status && !self.is_overwritten {
            return;
        }
        (self.is_publishing, self.is_overwritten) = (true, false);
        let name = self.host.config.node_name.clone();
        let target = self.node_target(Some("status"), Some(&name));
        let patch = patch_of(&status, &self.node_status);
        let patched = self.call(ApiVerb::StrategicPatch, target, &patch);
        ctx.spawn(patched.into_actor(self).map(move |reply, actor, ctx| {
            actor.is_publishing = false;
            match reply {
                Ok(reply) if reply.code < 300 => {
                    actor.node_status = status;
                    actor.publish(ctx);
                }
                Ok(reply) if reply.code == 404 => actor.register(ctx),
                _ => {
                    // It may have been written: what was said before it is no longer known to stand.
                    actor.is_overwritten = true;
                    ctx.run_later(AGAIN, |actor, ctx| actor.publish(ctx));
                }
            }
        }));
    }
}
