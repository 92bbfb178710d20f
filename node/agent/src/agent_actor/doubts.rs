//! Pods that may not belong on this node. None is refused by what the feed said of the node: the scheduler may have seen a later
//! state, so the API is asked.

use std::collections::BTreeMap;

use kactor_drivers::error::{DriverError, chain};
use kactor_drivers::spec::SandboxId;
use kactor_protocol::node::{ApiTarget, ObjectChange};
use kactor_runtime::prelude::*;
use serde_json::Value;

use super::{AGAIN, AgentActor, key_of, status_of};
use crate::admission::has_ended;
use crate::perform::{Host, read};
use crate::placement::{Place, is_scheduled};

#[derive(Default)]
pub(super) struct Doubts {
    /// As the feed last had the node.
    pub place: Option<Place>,
    /// Those that wait for the API's answer, each with its last change, by uid.
    pub pods: BTreeMap<String, ObjectChange>,
    /// The pod that was just found to belong here.
    cleared: Option<String>,
}

impl AgentActor {
    /// Whether a pod that has not begun has to wait. It comes to `pod_changed` again if it belongs here.
    pub(super) fn doubts(&mut self, change: &ObjectChange, ctx: &mut Context<Self>) -> bool {
        let (uid, pod) = (change.uid.as_str(), object(change));
        let fits = match &self.doubts.place {
            _ if self.doubts.cleared.as_deref() == Some(uid) => true,
            _ if self.doubts.pods.contains_key(uid) => false,
            Some(place) => place.admit(&pod).is_ok(),
            None => is_scheduled(&pod),
        };
        if !fits && self.doubts.pods.insert(uid.to_owned(), change.clone()).is_none() {
            self.ask_about(uid.to_owned(), ctx);
        }
        !fits
    }

    fn ask_about(&mut self, uid: String, ctx: &mut Context<Self>) {
        let node = self.node_target(None, Some(&self.host.config.node_name));
        let asked = place_for(self.host.clone(), node, uid.clone());
        ctx.spawn(asked.into_actor(self).map(move |answer, actor, ctx| {
            let Some(mut change) = actor.doubts.pods.remove(&uid) else { return };
            // It may have ended or gone meanwhile, or have an actor for its deletion.
            change.object = actor.objects.get(&uid).cloned();
            let Some(status) = change.object.as_deref().map(status_of) else { return };
            if has_ended(&status) || actor.pods.contains_key(&uid) {
                return;
            }
            match answer.map(|it| it.map_or(Ok(()), |place| place.admit(&object(&change)))) {
                Ok(Ok(())) => {
                    actor.doubts.cleared = Some(uid);
                    actor.pod_changed(change, ctx);
                    actor.doubts.cleared = None;
                    actor.share_processors(ctx);
                }
                Ok(Err(doom)) => actor.refuse(&change, &status, &doom, ctx),
                Err(why) => {
                    let note = format!("waits until it is known whether it fits its node: {why}");
                    actor.system.note(key_of(&change), note);
                    actor.doubts.pods.insert(uid.clone(), change);
                    ctx.run_later(AGAIN, move |actor, ctx| actor.ask_about(uid, ctx));
                }
            }
        }));
    }
}

fn object(change: &ObjectChange) -> Value {
    let json = change.object.as_deref().unwrap_or_default();
    serde_json::from_slice(json).unwrap_or_default()
}

/// The node as it is now; `None` for a pod that an earlier life of this agent began, and could not tell the API of.
async fn place_for(host: Host, node: ApiTarget, uid: String) -> Result<Option<Place>, String> {
    match host.driver.sandbox(&SandboxId(uid)).await {
        Ok(_) => return Ok(None),
        Err(DriverError::NoSandbox(_)) => {}
        Err(error) => return Err(chain(&error)),
    }
    let node = read(&host, node).await?.ok_or("the node is not registered")?;
    Ok(Some(Place::of(&node)))
}
