//! The agent's part when its machine shuts down: the node is not ready, takes no pod, and names those that it has.

use kactor_protocol::node::Feed;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::perform::Host;
use crate::pod_actor::PodActor;
use crate::pressure::is_critical;
use crate::shutdown::NOT_READY;

/// The machine shuts down. Saying it again changes nothing.
#[derive(Debug, Clone, Copy)]
pub struct GoDown;

impl Letter for GoDown {
    type Reply = GoingDown;
    const NAME: &'static str = "GoDown";
}

pub struct GoingDown {
    /// The API has the node as not ready.
    pub is_told: bool,
    pub pods: Vec<Leaving>,
    /// While the API has not named all pods of the node: where others may run.
    pub unsure_of: Option<Host>,
}

pub struct Leaving {
    pub uid: String,
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub is_critical: bool,
    pub actor: ActorRef<PodActor>,
}

impl Handler<Ask<GoDown>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<GoDown>, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.upkeep.is_going_down, true) {
            self.system.note(format!("//nodes//{}", self.host.config.node_name), NOT_READY);
            self.tell_of_node(
                ("Normal", "NodeShutdown"),
                "Shutdown manager detected shutdown event",
                ctx,
            );
            self.look_at_network(ctx); // Which says whether the node is ready.
        }
        let mut conditions = self.node_status["conditions"].as_array().into_iter().flatten();
        let is_told = conditions.any(|it| it["message"] == NOT_READY);
        let knows_all = self.feeds.get(&Feed::Pods).is_some_and(|it| it.is_complete());
        let unsure_of = (!knows_all).then(|| self.host.clone());
        let pods = self.pods.iter().map(|(uid, it)| Leaving {
            uid: uid.clone(),
            name: format!("{}/{}", it.key.0, it.key.1),
            is_critical: is_critical(&it.pod),
            actor: it.actor.clone(),
        });
        ask.reply.reply(GoingDown { is_told, pods: pods.collect(), unsure_of });
    }
}
