//! The messages that take a pod out of its Services and then terminate it for node shutdown, and their replies.

use std::time::Duration;

use kactor_pod::state_machine::{
    ActionTarget, LifecycleStage, ObservedSandbox, SetupState, are_containers_stopped,
    lifecycle_stage,
};
use kactor_pod::termination::shutdown_termination;
use kactor_runtime::prelude::*;

use super::{PodActor, SyncState};
use crate::shutdown::periods::ShutdownEffect;

/// Makes the pod report that it is not ready, while its containers keep running. Idempotent.
#[derive(Debug, Clone, Copy)]
pub struct WithdrawFromServices;

impl ActorMessage for WithdrawFromServices {
    type Reply = WithdrawalProgress;
    const NAME: &'static str = "WithdrawFromServices";
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithdrawalProgress {
    /// No container is ready, so the pod gets no traffic.
    NotServing,
    Unreported,
    /// The API server shows the pod as not ready.
    Reported,
}

impl Handler<Ask<WithdrawFromServices>> for PodActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<WithdrawFromServices>, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.observed.is_withdrawn, true) {
            self.sync(ctx);
        }
        ask.reply.reply(self.withdrawal_progress());
    }
}

/// Terminates the pod within `time_limit`, or its own grace period if that is shorter. Only the first such message has an
/// effect.
#[derive(Debug, Clone, Copy)]
pub struct TerminateWithin {
    pub time_limit: Duration,
    pub effect: ShutdownEffect,
}

impl ActorMessage for TerminateWithin {
    type Reply = TerminationProgress;
    const NAME: &'static str = "TerminateWithin";
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TerminationProgress {
    Terminating,
    /// The pod no longer depends on critical pods. Unless it waits for the boot, its network and volumes are gone.
    CleanedUp,
    /// The pod is cleaned up, and the API server has its last status.
    Reported,
}

impl Handler<Ask<TerminateWithin>> for PodActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<TerminateWithin>, ctx: &mut Context<Self>) {
        let Some(pod) = self.pod() else { return ask.reply.reply(TerminationProgress::Reported) };
        let TerminateWithin { mut time_limit, effect } = ask.body;
        if self.observed.shutdown_deadline.is_none() {
            // A pod that has finished, is being deleted or was evicted keeps its reason.
            if lifecycle_stage(&pod, &self.observed) == LifecycleStage::Active {
                self.trace_pod(&pod, "terminating because the node is shutting down");
                match effect {
                    ShutdownEffect::Fail => {
                        self.observed.termination = Some(shutdown_termination())
                    }
                    ShutdownEffect::StopUntilBoot => {
                        time_limit = time_limit.min(pod.spec.grace_period());
                    }
                }
            }
            self.observed.shutdown_deadline = Some(self.deps.env.wall().plus(time_limit));
            self.sync(ctx);
        }
        ask.reply.reply(match effect {
            ShutdownEffect::Fail => self.termination_progress(),
            ShutdownEffect::StopUntilBoot => self.stop_progress(),
        });
    }
}

impl PodActor {
    fn withdrawal_progress(&self) -> WithdrawalProgress {
        if !self.observed.containers.values().any(|it| it.ready) {
            return WithdrawalProgress::NotServing;
        }
        let status = self.published_status.to_value();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let is_shown_ready = conditions.any(|it| it["type"] == "Ready" && it["status"] == "True");
        match is_shown_ready || self.is_status_write_in_flight {
            true => WithdrawalProgress::Unreported,
            false => WithdrawalProgress::Reported,
        }
    }

    fn termination_progress(&self) -> TerminationProgress {
        let observed = &self.observed;
        let is_cleaned_up = self.sync_state == SyncState::Idle
            && observed.actions_in_flight.iter().all(|it| *it == ActionTarget::Object) // Deleting the Pod object only waits for the API server.
            && observed.sandbox == ObservedSandbox::Absent
            && observed.volumes == SetupState::Absent;
        match is_cleaned_up {
            false => TerminationProgress::Terminating,
            true if self.published_status.is_terminal() && !self.is_status_write_in_flight => {
                TerminationProgress::Reported
            }
            true => TerminationProgress::CleanedUp,
        }
    }

    fn stop_progress(&self) -> TerminationProgress {
        if self.sync_state != SyncState::Idle || !are_containers_stopped(&self.observed) {
            return TerminationProgress::Terminating;
        }
        let status = self.published_status.to_value();
        let lists = ["initContainerStatuses", "containerStatuses"].map(|it| status[it].as_array());
        let is_shown_running =
            lists.into_iter().flatten().flatten().any(|it| it["state"]["running"].is_object());
        match is_shown_running || self.is_status_write_in_flight {
            true => TerminationProgress::CleanedUp,
            false => TerminationProgress::Reported,
        }
    }
}
