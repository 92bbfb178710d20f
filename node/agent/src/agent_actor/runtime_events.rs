//! Syncs the pods that an event of the container runtime affects.

use kactor_drivers::event::DriverEvent;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::pod_actor::{PodActor, SyncPod};

/// A container runtime event as an actor message.
pub(super) struct RuntimeEvent(pub DriverEvent);

impl ActorMessage for RuntimeEvent {
    type Reply = ();
    const NAME: &'static str = "RuntimeEvent";
}

impl Handler<Tell<RuntimeEvent>> for AgentActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<RuntimeEvent>, ctx: &mut Context<Self>) {
        if matches!(tell.body.0, DriverEvent::ContainerStarted(_)) {
            self.update_qos_cgroups(ctx);
        }
        let sandbox = match tell.body.0 {
            DriverEvent::ContainerStarted(id) | DriverEvent::ContainerExited(id) => {
                Some(id.sandbox)
            }
            DriverEvent::SandboxLost(id) => Some(id),
            DriverEvent::Resync => None,
        };
        let pods_to_sync: Vec<ActorRef<PodActor>> = match sandbox {
            Some(id) => self.pods.get(&id.0).map(|it| it.actor.clone()).into_iter().collect(),
            None => self.pods.values().map(|it| it.actor.clone()).collect(),
        };
        for actor in pods_to_sync {
            actor.tell_from(self, ctx, SyncPod);
        }
    }
}
