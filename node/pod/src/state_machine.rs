//! The pod state machine: computes the next actions for one pod as a pure function of its spec, its observed state and
//! the time.
//!
//! It is level-triggered: the same state yields the same actions however it came about, so startup, an agent restart
//! and normal operation share one code path. The order is volumes → sandbox → init containers one at a time (sidecars
//! keep running) → containers, and the reverse for termination. Upstream: the kubelet's `computePodActions`, and
//! KEP-753 for sidecars. The `observed` module defines the input, `actions` the output, and this file makes the
//! decisions.
//!
//! Invariants: at most one action per target is in flight (`actions_in_flight`), except that a terminating pod may stop
//! a container that another action is working on; a stop in progress can be shortened but never extended; no container
//! is started in a terminating pod; an ephemeral container is started only once; and the Pod object is deleted only
//! after its sandbox is gone.

use std::time::Duration;

use kactor_protocol::time::Timestamp;

use crate::container_spec::ResizeMethod;
use crate::spec::{Container, Pod, RestartPolicy};

mod actions;
mod invariants;
mod observed;
pub mod resize;
pub mod restart_all;

pub use self::actions::{ActionTarget, ActionUpdate, PodActions, PodSyncAction};
pub use self::observed::{
    ActionBackoff, AttemptState, ContainerTermination, CreateFailure, KillRequest,
    ObservedContainer, ObservedPod, ObservedSandbox, SetupState,
};

/// Initial restart backoff of a crashing container. It doubles up to `BACKOFF_MAX` (kubelet MaxContainerBackOff).
pub const BACKOFF_INITIAL: Duration = Duration::from_secs(10);
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The backoff is reset after a container has run for this long.
pub const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);

/// The pod's lifecycle stage, from which `status.phase` is derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifecycleStage {
    /// Starting or running.
    Active,
    /// All containers have terminated and will not restart.
    Finished { succeeded: bool },
    /// The pod is being deleted or has a `TerminationReason`.
    Terminating,
}

/// Computes the pod's lifecycle stage from its spec and observed state.
pub fn lifecycle_stage(pod: &Pod, observed: &ObservedPod) -> LifecycleStage {
    if pod.metadata.deletion_timestamp.is_some() || observed.termination.is_some() {
        return LifecycleStage::Terminating;
    }
    let final_result = |container: &Container| match observed
        .containers
        .get(&container.name)
        .map(|it| &it.attempt)
    {
        _ if is_outdated(observed, &container.name) => None,
        _ if needs_replacement(observed, &container.name) => None,
        Some(AttemptState::Terminated(terminated))
            if !should_restart(pod, container, terminated) =>
        {
            Some(terminated.exit_code == 0)
        }
        _ => None,
    };
    let failed_init = pod
        .spec
        .init_containers
        .iter()
        .filter(|it| !it.is_sidecar())
        .any(|it| final_result(it) == Some(false));
    if failed_init {
        return LifecycleStage::Finished { succeeded: false };
    }
    let results: Option<Vec<bool>> = pod.spec.containers.iter().map(final_result).collect();
    match results {
        Some(results) if !results.is_empty() => {
            LifecycleStage::Finished { succeeded: results.iter().all(|it| *it) }
        }
        _ => LifecycleStage::Active,
    }
}

/// Whether a `RestartAllContainers` rule was triggered after the container's latest attempt started.
fn is_outdated(observed: &ObservedPod, name: &str) -> bool {
    observed.containers.get(name).is_some_and(|it| it.is_outdated)
}

/// Whether the container's latest attempt is stopped only to apply a change of its spec.
pub(crate) fn needs_replacement(observed: &ObservedPod, name: &str) -> bool {
    observed.containers.get(name).is_some_and(|it| it.needs_replacement)
}

fn policy_restarts(policy: RestartPolicy, exit_code: i32) -> bool {
    match policy {
        RestartPolicy::Always => true,
        RestartPolicy::OnFailure => exit_code != 0,
        RestartPolicy::Never => false,
    }
}

/// Whether a container restarts after this termination, as long as its pod is active.
pub fn should_restart(pod: &Pod, container: &Container, terminated: &ContainerTermination) -> bool {
    let spec = &pod.spec;
    if spec.ephemeral_containers.iter().any(|it| it.name == container.name) {
        return false;
    }
    if container.restart_action_for_exit_code(terminated.exit_code).is_some() {
        return true;
    }
    let policy = container.restart_policy.unwrap_or(match spec.restart_policy {
        // In a pod with restartPolicy Always, an init container restarts only if it failed.
        RestartPolicy::Always if is_regular_init(pod, container) => RestartPolicy::OnFailure,
        other => other,
    });
    policy_restarts(policy, terminated.exit_code)
}

/// Computes the actions to take now.
pub fn compute_pod_actions(pod: &Pod, observed: &ObservedPod, now: Timestamp) -> PodActions {
    let mut plan = PodActions::default();
    let stage = lifecycle_stage(pod, observed);
    match stage {
        LifecycleStage::Active => sync_active_pod(pod, observed, now, &mut plan),
        LifecycleStage::Finished { .. } => tear_down(pod, observed, now, &mut plan),
        LifecycleStage::Terminating => {
            tear_down(pod, observed, now, &mut plan);
            let is_cleaned_up = plan.actions.is_empty() && observed.actions_in_flight.is_empty();
            if is_cleaned_up && pod.metadata.deletion_timestamp.is_some() {
                plan.actions.push(PodSyncAction::DeletePod);
            }
        }
    }
    for action in std::mem::take(&mut plan.actions) {
        let target = action.target();
        let is_allowed = match &action {
            // A stop may interrupt another action here, because a start may still be waiting for its postStart hook,
            // which has no timeout.
            PodSyncAction::Stop { .. } if stage != LifecycleStage::Active => true,
            PodSyncAction::Stop { container, .. } if is_outdated(observed, container) => true,
            _ => !observed.actions_in_flight.contains(&target),
        };
        match observed.backoffs.get(&target) {
            _ if !is_allowed => {}
            Some(delay) if !has_elapsed(delay.until, now) => plan.schedule_resync(delay.until, now),
            _ => {
                invariants::check(pod, observed, &action);
                plan.actions.push(action);
            }
        }
    }
    if let (Some(limit), Some(started)) = (pod.spec.active_deadline_seconds, observed.started) {
        plan.schedule_resync(Timestamp(started.0.saturating_add(limit.saturating_mul(1000))), now);
    }
    plan
}

impl PodActions {
    /// Schedules a resync at `deadline` if that is in the future.
    fn schedule_resync(&mut self, deadline: Timestamp, now: Timestamp) {
        if deadline > now {
            self.resync_at = Some(self.resync_at.map_or(deadline, |it| it.min(deadline)));
        }
    }

    /// Stops a container. If it is already being stopped, the earlier of the two kill deadlines applies.
    fn stop(
        &mut self,
        container: String,
        (grace, reason): (Duration, &str),
        observed: &ObservedPod,
        now: Timestamp,
    ) {
        let reason = reason.to_owned();
        match observed.stopping.get(&container) {
            None => self.actions.push(PodSyncAction::Stop { container, grace, reason }),
            Some(kill_at) if now.plus(grace) < *kill_at => {
                self.updates.push(ActionUpdate::ShortenGrace { container, grace, reason });
            }
            Some(_) => {}
        }
    }
}

/// Whether the pod has exceeded `activeDeadlineSeconds`.
pub fn is_past_deadline(pod: &Pod, observed: &ObservedPod, now: Timestamp) -> bool {
    match (pod.spec.active_deadline_seconds, observed.started) {
        (Some(limit), Some(started)) => {
            now.0 >= started.0.saturating_add(limit.saturating_mul(1000))
        }
        _ => false,
    }
}

fn sync_active_pod(pod: &Pod, observed: &ObservedPod, now: Timestamp, plan: &mut PodActions) {
    match &observed.volumes {
        SetupState::Ready => {}
        SetupState::Absent => return plan.actions.push(PodSyncAction::MountVolumes),
        SetupState::Failed { retry_at, .. } => {
            return retry_when_due(PodSyncAction::MountVolumes, *retry_at, now, plan);
        }
    }
    match &observed.sandbox {
        ObservedSandbox::Ready { .. } => {}
        ObservedSandbox::Absent => return plan.actions.push(PodSyncAction::CreateSandbox),
        ObservedSandbox::Failed { retry_at, .. } => {
            return retry_when_due(PodSyncAction::CreateSandbox, *retry_at, now, plan);
        }
        ObservedSandbox::Dead { .. } => return restart_sandbox(pod, observed, now, plan),
    }
    if resize::is_sandbox_resize_due(pod, observed) {
        plan.actions.push(PodSyncAction::ResizeSandbox);
        // A container that restarts with higher limits needs the pod's to have risen first.
        if observed.sandbox_limits.error.is_none() {
            return;
        }
    }
    // Ephemeral containers come first, because a user may have added them to debug why the other containers do not
    // start.
    for container in &pod.spec.ephemeral_containers {
        sync_container(pod, container, observed, now, plan);
    }
    if restart_all::kill_outdated(pod, observed, now, plan)
        && sync_init_containers(pod, observed, now, plan)
    {
        sync_regular_containers(pod, observed, now, plan);
    }
}

fn is_running(container: &Container, observed: &ObservedPod) -> bool {
    let state = observed.containers.get(&container.name);
    state.is_some_and(|it| matches!(it.attempt, AttemptState::Running { .. }))
}

/// Starts the regular containers concurrently, except that a postStart hook blocks the containers listed after it.
/// Service meshes rely on this to wait until the network is ready.
fn sync_regular_containers(
    pod: &Pod,
    observed: &ObservedPod,
    now: Timestamp,
    plan: &mut PodActions,
) {
    let mut is_blocked = false;
    for container in &pod.spec.containers {
        if is_blocked && !is_running(container, observed) {
            continue;
        }
        sync_container(pod, container, observed, now, plan);
        let is_starting = plan.actions.iter().any(|it| match it {
            PodSyncAction::EnsureImage { container: name }
            | PodSyncAction::Start { container: name, .. } => *name == container.name,
            _ => false,
        });
        is_blocked |= (is_starting && has_post_start_hook(container))
            || is_awaiting_post_start(container, observed);
    }
}

fn has_post_start_hook(container: &Container) -> bool {
    container.lifecycle.as_ref().is_some_and(|it| it.post_start.is_some())
}

/// Whether the container is starting and its postStart hook has not finished. Until then it does not count as running.
pub fn is_awaiting_post_start(container: &Container, observed: &ObservedPod) -> bool {
    has_post_start_hook(container)
        && observed.actions_in_flight.contains(&ActionTarget::Container(container.name.clone()))
        && !observed.stopping.contains_key(&container.name)
}

/// Whether a backoff that ends at `deadline` has elapsed. No backoff exceeds `BACKOFF_MAX`, so a longer one means that
/// the clock was set back, and it is treated as elapsed.
fn has_elapsed(deadline: Timestamp, now: Timestamp) -> bool {
    deadline <= now || deadline.since(now) > BACKOFF_MAX
}

fn retry_when_due(
    action: PodSyncAction,
    deadline: Timestamp,
    now: Timestamp,
    plan: &mut PodActions,
) {
    if has_elapsed(deadline, now) {
        plan.actions.push(action);
    } else {
        plan.schedule_resync(deadline, now);
    }
}

/// Stops the containers of a dead sandbox, then removes it. The normal path then recreates it.
fn restart_sandbox(pod: &Pod, observed: &ObservedPod, now: Timestamp, plan: &mut PodActions) {
    let running = running_containers(observed);
    if running.is_empty() {
        plan.actions.push(PodSyncAction::RemoveSandbox);
    }
    for container in running {
        plan.stop(container, (pod.spec.grace_period(), "the pod's sandbox died"), observed, now);
    }
}

/// Runs init containers in order; a sidecar unblocks the next one once it has started. Returns whether all are done.
/// Once a regular container is running, only the sidecars are managed, independently of each other.
fn sync_init_containers(
    pod: &Pod,
    observed: &ObservedPod,
    now: Timestamp,
    plan: &mut PodActions,
) -> bool {
    if pod.spec.containers.iter().any(|it| is_running(it, observed)) {
        for sidecar in pod.spec.init_containers.iter().filter(|it| it.is_sidecar()) {
            sync_container(pod, sidecar, observed, now, plan);
        }
        return true;
    }
    for container in &pod.spec.init_containers {
        let state = observed.containers.get(&container.name);
        let is_done = match state.filter(|it| !it.is_outdated).map(|it| &it.attempt) {
            Some(AttemptState::Terminated(terminated)) => {
                !container.is_sidecar() && terminated.exit_code == 0
            }
            Some(AttemptState::Running { .. }) => {
                container.is_sidecar()
                    && state.is_some_and(|it| it.startup_passed)
                    && !is_awaiting_post_start(container, observed)
            }
            _ => false,
        };
        if !is_done || container.is_sidecar() {
            sync_container(pod, container, observed, now, plan);
        }
        if !is_done {
            return false;
        }
    }
    true
}

fn sync_container(
    pod: &Pod,
    container: &Container,
    observed: &ObservedPod,
    now: Timestamp,
    plan: &mut PodActions,
) {
    let name = &container.name;
    let default_state = ObservedContainer::default();
    let state = observed.containers.get(name).unwrap_or(&default_state);
    let start_at = match &state.attempt {
        AttemptState::Running { .. } => {
            if let Some(kill) = &state.kill_request {
                let grace = kill.grace.unwrap_or_else(|| pod.spec.grace_period());
                plan.stop(name.clone(), (grace, &kill.reason), observed, now);
                return;
            }
            match state.needed_resize {
                Some(ResizeMethod::InPlace) => {
                    plan.actions.push(PodSyncAction::Resize { container: name.clone() });
                }
                Some(ResizeMethod::ByRestart) => {
                    let reason = format!("Container {name} resize requires restart");
                    plan.stop(name.clone(), (pod.spec.grace_period(), &reason), observed, now);
                }
                None => {}
            }
            return;
        }
        AttemptState::NotStarted => None,
        AttemptState::Terminated(terminated) if state.is_outdated => {
            Some(terminated.finished.plus(restart_all::RESTART_DELAY))
        }
        AttemptState::Terminated(_) if state.needs_replacement => None,
        AttemptState::Terminated(terminated) if should_restart(pod, container, terminated) => {
            Some(terminated.finished.plus(restart_backoff(state.consecutive_exits)))
        }
        AttemptState::Terminated(_) => return,
    };
    let deadlines = [start_at, state.create_failure.as_ref().map(|it| it.retry_at)];
    match deadlines.into_iter().flatten().filter(|it| !has_elapsed(*it, now)).max() {
        Some(deadline) => plan.schedule_resync(deadline, now),
        None => pull_or_start(container, state, now, plan),
    }
}

/// Whether this is a regular init container (not a sidecar), which must complete before the next one starts.
pub fn is_regular_init(pod: &Pod, container: &Container) -> bool {
    !container.is_sidecar() && pod.spec.init_containers.iter().any(|it| it.name == container.name)
}

fn pull_or_start(
    container: &Container,
    state: &ObservedContainer,
    now: Timestamp,
    plan: &mut PodActions,
) {
    let name = container.name.clone();
    match &state.image {
        SetupState::Ready => {
            let attempt = match state.attempt {
                AttemptState::Terminated(_) => state.restarts + 1,
                _ => state.restarts,
            };
            plan.actions.push(PodSyncAction::Start { container: name, attempt });
        }
        SetupState::Absent => plan.actions.push(PodSyncAction::EnsureImage { container: name }),
        SetupState::Failed { retry_at, .. } => {
            retry_when_due(PodSyncAction::EnsureImage { container: name }, *retry_at, now, plan)
        }
    }
}

/// Returns the restart backoff after `failures` consecutive exits. The first restart is immediate.
pub fn restart_backoff(failures: u32) -> Duration {
    match failures {
        0 | 1 => Duration::ZERO,
        n => BACKOFF_INITIAL.saturating_mul(1 << (n - 2).min(10)).min(BACKOFF_MAX),
    }
}

/// Stops the containers, then removes the sandbox, then unmounts the volumes. Sidecars stop last, in reverse order.
fn tear_down(pod: &Pod, observed: &ObservedPod, now: Timestamp, plan: &mut PodActions) {
    let until_shutdown =
        observed.shutdown_deadline.map(|it| it.since(now).max(Duration::from_secs(1)));
    let grace = remaining_grace(pod, observed, now).min(until_shutdown.unwrap_or(Duration::MAX));
    let reason = match &observed.termination {
        Some(termination) => termination.message.clone(),
        None if pod.metadata.deletion_timestamp.is_some() => "the pod was deleted".to_owned(),
        None => "the pod is complete".to_owned(),
    };
    let is_sidecar = |name: &String| {
        pod.spec.init_containers.iter().any(|it| it.is_sidecar() && it.name == *name)
    };
    let (sidecars, others): (Vec<String>, Vec<String>) =
        running_containers(observed).into_iter().partition(is_sidecar);
    let to_stop: Vec<String> = if others.is_empty() {
        let reverse_order = pod.spec.init_containers.iter().rev().map(|it| it.name.clone());
        reverse_order.filter(|it| sidecars.contains(it)).take(1).collect()
    } else {
        others
    };
    if !to_stop.is_empty() {
        for container in to_stop {
            plan.stop(container, (grace, &reason), observed, now);
        }
    } else if observed.actions_in_flight.iter().any(|it| matches!(it, ActionTarget::Container(_))) {
        // Wait for an in-flight start to finish, but cancel pulls, which can take arbitrarily long.
        let pulls = observed.actions_in_flight.iter().filter_map(|it| match it {
            ActionTarget::Container(name) if is_pulling(observed, name) => Some(name.clone()),
            _ => None,
        });
        plan.updates.extend(pulls.map(|container| ActionUpdate::CancelPull { container }));
    } else if observed.sandbox != ObservedSandbox::Absent {
        plan.actions.push(PodSyncAction::RemoveSandbox);
    } else if observed.volumes != SetupState::Absent {
        plan.actions.push(PodSyncAction::UnmountVolumes);
    }
}

/// Whether the container's in-flight action is an image pull, which is the only action possible before the image is
/// present.
fn is_pulling(observed: &ObservedPod, name: &str) -> bool {
    observed.containers.get(name).is_none_or(|it| {
        it.image != SetupState::Ready && !matches!(it.attempt, AttemptState::Running { .. })
    })
}

fn running_containers(observed: &ObservedPod) -> Vec<String> {
    let has_running_attempt =
        |it: &ObservedContainer| matches!(it.attempt, AttemptState::Running { .. });
    observed
        .containers
        .iter()
        .filter(|(_, it)| has_running_attempt(it))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Returns the remaining grace period. As under a kubelet, a pod gets all of it even if the node learns of the deletion
/// after the deletion timestamp, which is usual after an outage.
fn remaining_grace(pod: &Pod, observed: &ObservedPod, now: Timestamp) -> Duration {
    let meta = &pod.metadata;
    let grace_period =
        meta.deletion_grace_period_seconds.map_or(pod.spec.grace_period(), Duration::from_secs);
    match meta.deletion_timestamp.as_deref().and_then(|it| it.parse::<Timestamp>().ok()) {
        Some(deletion_time) => {
            let ends_at = observed
                .deletion_seen_at
                .map_or(deletion_time, |it| it.plus(grace_period).max(deletion_time));
            grace_period.min(ends_at.since(now).max(Duration::from_secs(1)))
        }
        None => grace_period,
    }
}

#[cfg(test)]
mod tests;
