//! The agent's part of graceful node shutdown: it marks the node NotReady, stops admitting pods, and lists the existing
//! ones.

use std::sync::Arc;

use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::dependencies::AgentDependencies;
use crate::pod_actor::PodActor;
use crate::shutdown::periods::{SHUTDOWN_NOT_READY_MESSAGE, ShutdownEffect};
use crate::status_json::StatusJson;

/// Signals that the host is shutting down. Idempotent.
#[derive(Debug, Clone, Copy)]
pub struct BeginShutdown(pub ShutdownEffect);

impl ActorMessage for BeginShutdown {
    type Reply = ShutdownProgress;
    const NAME: &'static str = "BeginShutdown";
}

pub struct ShutdownProgress {
    /// Whether the API server has accepted the NotReady status.
    pub is_reported: bool,
    pub pods: Vec<ShutdownPod>,
    pub has_addresses_to_hand_over: bool,
    /// Set until the pod watch has synced. `pods` may then be incomplete, and the caller uses these dependencies to
    /// find other running pods through the container runtime.
    pub deps_if_unsynced: Option<Arc<AgentDependencies>>,
}

pub struct ShutdownPod {
    pub uid: String,
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub priority: i32,
    pub actor: ActorRef<PodActor>,
}

impl AgentActor {
    /// Whether a pod without an actor has ended already, or is new and must wait for the next boot.
    pub(super) fn is_not_to_run(&self, status: &StatusJson) -> bool {
        let is_stopping = self.housekeeping.shutdown == Some(ShutdownEffect::StopUntilBoot);
        status.is_terminal() || (is_stopping && !status.has_start_time())
    }
}

impl Handler<Ask<BeginShutdown>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<BeginShutdown>, ctx: &mut Context<Self>) {
        if self.housekeeping.shutdown.replace(ask.body.0).is_none() {
            self.system.record_trace_event(
                format!("//nodes//{}", self.deps.config.node_name),
                SHUTDOWN_NOT_READY_MESSAGE,
            );
            self.record_node_event(
                ("Normal", "NodeShutdown"),
                "Shutdown manager detected shutdown event",
                ctx,
            );
            self.check_network(ctx); // This also updates the Ready condition.
        }
        let mut conditions = self.reported_status["conditions"].as_array().into_iter().flatten();
        let is_reported = conditions.any(|it| it["message"] == SHUTDOWN_NOT_READY_MESSAGE);
        let pods_synced = self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete());
        let deps_if_unsynced = (!pods_synced).then(|| self.deps.clone());
        let pods = self.pods.iter().map(|(uid, it)| ShutdownPod {
            uid: uid.clone(),
            name: it.full_name(),
            priority: it.pod.spec.priority.unwrap_or(0),
            actor: it.actor.clone(),
        });
        ask.reply.reply(ShutdownProgress {
            is_reported,
            pods: pods.collect(),
            has_addresses_to_hand_over: self.network.has_addresses_to_hand_over(),
            deps_if_unsynced,
        });
    }
}
