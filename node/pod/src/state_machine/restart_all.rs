//! Restart rules with the action `RestartAllContainers`, which restart a pod within its sandbox.
//!
//! Each container attempt belongs to a restart generation, whose number is stored in its annotations. An exit that
//! matches such a rule starts the next generation and makes all earlier attempts outdated: the running ones are killed,
//! and none of them affects the pod's phase. The kubelet (KEP-5532) instead removes the containers and tracks progress
//! in a pod condition. Here the runtime's state alone shows how far a restart has progressed, even to an agent that
//! starts in the middle of it, and `logs --previous` still has the previous attempt.

use std::time::Duration;

use kactor_protocol::time::Timestamp;

use super::{
    ActionTarget, AttemptState, ContainerTermination, LifecycleStage, ObservedContainer,
    ObservedPod, PodActions, is_pulling, is_regular_init, lifecycle_stage, should_restart,
};
use crate::spec::{Container, Pod, RestartAction};

/// Container annotation with the attempt's restart generation, which the key calls a round. Omitted in the first
/// generation.
pub const RESTART_GENERATION_ANNOTATION: &str = "kactor.io/round";
/// The type of the pod condition that is true while all containers are restarting.
pub const RESTARTING_CONDITION: &str = "AllContainersRestarting";
/// Delay between an outdated attempt and the next one. The kubelet has no backoff here either, but takes about this
/// long to notice the exit.
pub(super) const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Returns the containers that take part in a restart, which excludes ephemeral ones.
fn restartable_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.init_containers.iter().chain(&pod.spec.containers)
}

/// Returns the containers that have been started at least once.
fn started_containers<'a>(
    pod: &'a Pod,
    observed: &'a ObservedPod,
) -> impl Iterator<Item = (&'a Container, &'a ObservedContainer)> {
    let observed_containers =
        restartable_containers(pod).filter_map(|it| Some((it, observed.containers.get(&it.name)?)));
    observed_containers.filter(|(_, it)| it.attempt != AttemptState::NotStarted)
}

/// Whether the pod has a `RestartAllContainers` rule.
pub fn has_restart_all_rule(pod: &Pod) -> bool {
    let mut rules = restartable_containers(pod).flat_map(|it| &it.restart_policy_rules);
    rules.any(|it| it.action == RestartAction::RestartAllContainers)
}

/// Whether the pod is restarting: true from the exit that triggered the restart until the first container of the new
/// generation starts.
pub fn is_restarting(pod: &Pod, observed: &ObservedPod) -> bool {
    started_containers(pod, observed).next().is_some()
        && started_containers(pod, observed).all(|(_, it)| it.is_outdated)
}

/// Updates the restart generation and marks outdated attempts after an observation. `previous_stage` is the pod's stage
/// before that observation.
pub fn update_restart_generation(
    pod: &Pod,
    observed: &mut ObservedPod,
    previous_stage: LifecycleStage,
) {
    if !has_restart_all_rule(pod) {
        return;
    }
    let newest =
        started_containers(pod, observed).filter_map(|(_, it)| it.restart_generation).max();
    observed.restart_generation = observed.restart_generation.max(newest.unwrap_or(0));
    mark_outdated(pod, observed, |it| it.is_outdated);
    // Exits caused by the pod's own termination trigger no restart.
    if previous_stage == LifecycleStage::Active && is_restart_triggered(pod, observed) {
        observed.restart_generation = observed.restart_generation.saturating_add(1);
        mark_outdated(pod, observed, |_| true);
    }
}

/// Marks the attempts of earlier restart generations as outdated. `fallback` decides for an attempt whose generation is
/// unknown because it was recovered from the pod's status.
fn mark_outdated(pod: &Pod, observed: &mut ObservedPod, fallback: fn(&ObservedContainer) -> bool) {
    for container in restartable_containers(pod) {
        let Some(it) = observed.containers.get_mut(&container.name) else { continue };
        let is_earlier = it
            .restart_generation
            .map_or(fallback(it), |generation| generation < observed.restart_generation);
        it.is_outdated = it.attempt != AttemptState::NotStarted && is_earlier;
        if it.is_outdated {
            it.consecutive_exits = 0;
        }
    }
}

/// Whether an attempt of the current restart generation exited with a code that matches a `RestartAllContainers` rule
/// while the pod was active.
fn is_restart_triggered(pod: &Pod, observed: &ObservedPod) -> bool {
    let exits = || {
        started_containers(pod, observed).filter_map(|(container, it)| match &it.attempt {
            AttemptState::Terminated(terminated) if !it.is_outdated && !it.needs_replacement => {
                Some((container, terminated))
            }
            _ => None,
        })
    };
    // A sidecar may have been stopped because the other containers finished, or its exit may have caused them to be
    // killed. After an agent restart, only the timestamps distinguish these cases.
    let determines_phase = |(container, terminated): &(&Container, &ContainerTermination)| {
        let is_main = pod.spec.containers.iter().any(|it| it.name == container.name);
        (is_main || is_regular_init(pod, container)) && !should_restart(pod, container, terminated)
    };
    let finished_at = match lifecycle_stage(pod, observed) {
        LifecycleStage::Active => None,
        LifecycleStage::Finished { .. } => {
            exits().filter(determines_phase).map(|(_, terminated)| terminated.finished).max()
        }
        LifecycleStage::Terminating => return false,
    };
    exits().any(|(container, terminated)| {
        container.restart_action_for_exit_code(terminated.exit_code)
            == Some(RestartAction::RestartAllContainers)
            && finished_at.is_none_or(|it| terminated.finished <= it)
    })
}

/// Kills outdated attempts without a hook or stop signal. Returns true if no container of the previous restart
/// generation is still running or starting.
pub(super) fn kill_outdated(
    pod: &Pod,
    observed: &ObservedPod,
    now: Timestamp,
    plan: &mut PodActions,
) -> bool {
    const REASON: &str = "a restart rule triggered a restart of all containers";
    let mut is_all_stopped = true;
    for (container, it) in started_containers(pod, observed) {
        if it.is_outdated && matches!(it.attempt, AttemptState::Running { .. }) {
            plan.stop(container.name.clone(), (Duration::ZERO, REASON), observed, now);
            is_all_stopped = false;
        }
    }
    let may_be_starting = |it: &Container| {
        observed.actions_in_flight.contains(&ActionTarget::Container(it.name.clone()))
            && !is_pulling(observed, &it.name)
    };
    is_all_stopped
        && !(is_restarting(pod, observed) && restartable_containers(pod).any(may_be_starting))
}

#[cfg(test)]
mod tests;
