//! The message that evicts a pod.

use kactor_facts::EvictionCause;
use kactor_interfaces::EvictionSignal;
use kactor_pod::termination::TerminationReason;
use kactor_runtime::prelude::*;

use super::PodActor;
use crate::eviction::storage_eviction::GRACE_SECONDS;

/// Terminates the pod without deleting its object.
#[derive(Debug, Clone)]
pub struct Evict {
    pub signal: EvictionSignal,
    pub cause: EvictionCause,
    pub reason: TerminationReason,
    /// The grace period for its containers.
    pub grace_seconds: u64,
}

impl Evict {
    /// An eviction with the minimum grace period, for a pod that exceeds its local storage limit.
    pub fn immediate(cause: EvictionCause, reason: TerminationReason) -> Self {
        Self {
            signal: EvictionSignal::PodStorageLimit,
            cause,
            reason,
            grace_seconds: GRACE_SECONDS,
        }
    }
}

impl ActorMessage for Evict {
    type Reply = ();
    const NAME: &'static str = "Evict";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

impl Handler<Tell<Evict>> for PodActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Evict>, ctx: &mut Context<Self>) {
        self.evict(tell.body, ctx);
    }
}
