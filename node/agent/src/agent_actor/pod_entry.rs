//! What the agent holds for each pod that has an actor.

use std::sync::{Arc, Mutex, PoisonError};

use kactor_pod::spec::Pod;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::pod_actor::{PodActor, UpdatePod};

pub(super) struct PodEntry {
    /// The pod's namespace and name.
    pub key: (String, String),
    pub actor: ActorRef<PodActor>,
    pub pod: Arc<Pod>,
    /// Whether the API server has a terminal phase for the pod.
    pub is_terminal: bool,
    pub latest: LatestUpdate,
}

/// The last update that was sent to a pod actor. An actor that is restarted after a failure starts from this update.
#[derive(Clone)]
pub(super) struct LatestUpdate(Arc<Mutex<UpdatePod>>);

impl LatestUpdate {
    pub fn new(update: UpdatePod) -> Self {
        Self(Arc::new(Mutex::new(update)))
    }

    pub fn get(&self) -> UpdatePod {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, update: UpdatePod) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = update;
    }
}

impl AgentActor {
    /// Stores the update and sends it to the pod's actor, if it has one.
    pub(super) fn update_pod(&mut self, update: UpdatePod, ctx: &mut Context<Self>) {
        let Some(entry) = self.pods.get_mut(&update.pod.metadata.uid) else { return };
        (entry.pod, entry.is_terminal) = (update.pod.clone(), update.status.is_terminal());
        entry.latest.set(update.clone());
        entry.actor.clone().tell_from(self, ctx, update);
    }
}
