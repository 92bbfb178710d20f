//! Merges the container runtime's status into the observed state, which is the input of the pod state machine.
//!
//! This is the only way in which container states reach `ObservedPod`, so a freshly started agent and a long-running
//! one see the same state. Restart counts are the runtime's attempt numbers. The number of consecutive failures is
//! stored in the container's annotations, so backoff survives a restart of kactor.

use kactor_drivers::interned::Interned;
use kactor_drivers::spec::ContainerId;
use kactor_drivers::status::{
    ContainerState, ContainerStatus, ExitReason, SandboxState, SandboxStatus,
};
use kactor_protocol::time::Timestamp;

use crate::container_spec::{FAILURES_ANNOTATION, ResizeMethod, resize_method};
use crate::spec::{Container, Pod, RestartPolicy, TerminationMessagePolicy};
use crate::state_machine::restart_all::{self, RESTART_GENERATION_ANNOTATION};
use crate::state_machine::{
    ActionTarget, AttemptState, BACKOFF_RESET_AFTER, ContainerTermination, KillRequest,
    LifecycleStage, ObservedContainer, ObservedPod, ObservedSandbox, is_regular_init,
    lifecycle_stage, should_restart,
};

/// Maximum size of `state.terminated.message` (kubelet MaxContainerTerminationMessageLength).
pub const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;

/// Updates `observed` from the driver's sandbox status, which is `None` if the pod has no sandbox.
pub fn merge(pod: &Pod, observed: &mut ObservedPod, sandbox: Option<&SandboxStatus>) {
    let previous_stage = lifecycle_stage(pod, observed);
    merge_attempts(pod, observed, sandbox, previous_stage);
    restart_all::update_restart_generation(pod, observed, previous_stage);
}

/// Updates the state of each container from its attempts. A sandbox that is being removed loses its containers one by
/// one, in any order, so a container that has terminated must stay terminated.
fn merge_attempts(
    pod: &Pod,
    observed: &mut ObservedPod,
    sandbox: Option<&SandboxStatus>,
    stage: LifecycleStage,
) {
    let Some(sandbox) = sandbox else {
        observed.sandbox_limits = Default::default();
        if matches!(observed.sandbox, ObservedSandbox::Ready { .. } | ObservedSandbox::Dead { .. })
        {
            observed.sandbox = ObservedSandbox::Absent;
        }
        for state in observed.containers.values_mut() {
            mark_missing_as_terminated(state);
        }
        return;
    };
    merge_sandbox(observed, sandbox);
    observed
        .sandbox_limits
        .applied
        .get_or_insert_with(|| Interned::new(sandbox.spec.resources.clone()));
    if !crate::state_machine::resize::is_sandbox_outdated(pod, observed) {
        observed.sandbox_limits.error = None;
    }
    let has_run = |it: &ContainerStatus| it.state != ContainerState::Created;
    let is_initialized = sandbox
        .containers
        .iter()
        .filter(|it| has_run(it))
        .any(|attempt| pod.spec.containers.iter().any(|it| it.name == attempt.id().name));
    for container in pod.spec.all_containers() {
        // A container that was created but not started does not count as an attempt.
        let attempts: Vec<&ContainerStatus> = sandbox
            .containers
            .iter()
            .filter(|it| it.id().name == container.name && has_run(it))
            .collect();
        let state = observed.containers.get_or_insert_default(&container.name);
        let Some((newest, older)) = attempts.split_last() else {
            mark_missing_as_terminated(state);
            if is_regular_init(pod, container) && !is_initialized && stage == LifecycleStage::Active
            {
                reset_init_container(state);
            }
            continue;
        };
        let previous_termination = match &state.attempt {
            AttemptState::Terminated(terminated) => Some(terminated.clone()),
            _ => None,
        };
        if previous_termination.is_some()
            && container_termination(newest).is_some()
            && newest.id().attempt < state.restarts
        {
            continue;
        }
        merge_container(state, newest);
        state.recursive_read_only_mounts =
            crate::recursive_read_only::enabled_paths(container, &newest.spec.mounts);
        detect_spec_changes(pod, container, state, newest);
        state.needs_replacement |= has_hidden_failure(pod, container, state);
        // While a sandbox is removed, its attempts disappear in any order.
        let has_record = state.last_termination.is_some();
        let before = older.last().filter(|it| !has_record || it.id().attempt + 1 == state.restarts);
        state.last_termination = previous_attempt_termination(
            state,
            before.and_then(|it| container_termination(it)),
            previous_termination,
        )
        .map(Box::new);
        if container.startup_probe.is_none() {
            state.startup_passed = true;
        }
        if container.readiness_probe.is_none() {
            state.ready = true;
        }
    }
}

/// A container that a probe has stopped may handle SIGTERM and exit with 0. It has still failed, so under `OnFailure` it
/// restarts, as in the kubelet. A Job would otherwise count a worker that hung as complete.
fn has_hidden_failure(pod: &Pod, container: &Container, state: &ObservedContainer) -> bool {
    let policy = container.restart_policy.unwrap_or(pod.spec.restart_policy);
    state.has_failed_probe
        && policy == RestartPolicy::OnFailure
        && matches!(&state.attempt, AttemptState::Terminated(it) if !should_restart(pod, container, it))
}

/// Compares the container's spec with its latest attempt. As in the kubelet's `computePodActions`, a running container
/// is replaced whatever its restart policy, but an init container that runs to completion is left to finish.
fn detect_spec_changes(
    pod: &Pod,
    container: &Container,
    state: &mut ObservedContainer,
    newest: &ContainerStatus,
) {
    let is_running = matches!(state.attempt, AttemptState::Running { .. });
    let is_replaceable = is_running
        && (container.is_sidecar()
            || pod.spec.containers.iter().any(|it| it.name == container.name));
    let has_new_image = newest.spec.image != container.image;
    let resize = resize_method(pod, container, &newest.spec.resources);
    state.was_resized |= resize.is_some();
    state.needed_resize = match resize {
        _ if !is_running => None,
        Some(ResizeMethod::ByRestart) if !is_replaceable => Some(ResizeMethod::InPlace),
        other => other,
    };
    if state.needed_resize.is_none() {
        state.resize_error = None;
    }
    state.needs_replacement |= state.needed_resize == Some(ResizeMethod::ByRestart);
    if has_new_image && is_replaceable {
        state.needs_replacement = true;
        state.kill_request.get_or_insert_with(|| {
            let reason =
                format!("Container {} definition changed, will be restarted", container.name);
            Box::new(KillRequest { reason, grace: None })
        });
    }
    // The crashes of one image say nothing about the next.
    if has_new_image || state.needs_replacement {
        state.consecutive_exits = 0;
    }
    // As in the kubelet: a container that ran out of memory restarts at once when it gets more.
    if state.was_resized {
        state.consecutive_exits = state.consecutive_exits.min(1);
    }
}

/// Returns how the previous attempt terminated: `from_runtime`, or `previous` if the attempt was removed together with
/// its sandbox.
fn previous_attempt_termination(
    state: &ObservedContainer,
    from_runtime: Option<ContainerTermination>,
    previous: Option<ContainerTermination>,
) -> Option<ContainerTermination> {
    let Some(mut terminated) = from_runtime else {
        let is_current = |it: &ContainerTermination| matches!(&state.attempt, AttemptState::Terminated(terminated) if terminated.id == it.id);
        return previous
            .filter(|it| !is_current(it))
            .or_else(|| state.last_termination.as_deref().cloned());
    };
    if terminated.message.is_empty() {
        // The termination message was read at exit; the driver's status does not have it.
        let recorded = [previous.as_ref(), state.last_termination.as_deref()].into_iter().flatten();
        let recorded = recorded.into_iter().find(|it| it.id == terminated.id);
        terminated.message = recorded.map(|it| it.message.clone()).unwrap_or_default();
    }
    Some(terminated)
}

/// Init containers run once per sandbox, because their work may have been lost with the previous one.
fn reset_init_container(state: &mut ObservedContainer) {
    if let AttemptState::Terminated(terminated) = &state.attempt {
        state.last_termination = Some(Box::new(terminated.clone()));
        state.restarts += 1;
        state.attempt = AttemptState::NotStarted;
    }
}

fn merge_sandbox(observed: &mut ObservedPod, sandbox: &SandboxStatus) {
    let id = sandbox.spec.id.0.clone();
    let is_being_created = observed.actions_in_flight.contains(&ActionTarget::Sandbox);
    match (sandbox.state, &mut observed.sandbox) {
        (SandboxState::Lost, it) => *it = ObservedSandbox::Dead { id },
        (SandboxState::Ready, ObservedSandbox::Ready { .. }) => {}
        // A sandbox that exists is not ready until its network is attached, which is reported by the action that
        // creates the sandbox.
        (SandboxState::Ready, ObservedSandbox::Failed { .. }) => {}
        (SandboxState::Ready, _) if is_being_created => {}
        (SandboxState::Ready, it) => {
            // Recovered after a restart. The pod actor fills in the addresses from the pod network.
            let addresses = sandbox.addresses.iter().map(ToString::to_string).collect();
            *it = ObservedSandbox::Ready { id, addresses };
        }
    }
}

/// If the runtime no longer reports a running attempt, marks the attempt as terminated with reason
/// `ContainerStatusUnknown`.
fn mark_missing_as_terminated(state: &mut ObservedContainer) {
    if let AttemptState::Running { id, started } = &state.attempt {
        state.attempt = AttemptState::Terminated(ContainerTermination {
            id: id.clone(),
            exit_code: 137,
            signal: None,
            reason: ExitReason::Unknown.as_str().to_owned(),
            message: "The container could not be located when the pod was terminated".to_owned(),
            started: *started,
            finished: *started,
        });
    }
}

fn merge_container(state: &mut ObservedContainer, status: &ContainerStatus) {
    let numeric_annotation =
        |name| status.spec.annotations.get(name).and_then(|it| it.parse().ok()).unwrap_or(0);
    let is_first_report = state.restart_generation.is_none();
    let failures_before = numeric_annotation(FAILURES_ANNOTATION);
    state.restart_generation = Some(numeric_annotation(RESTART_GENERATION_ANNOTATION));
    state.restarts = status.id().attempt;
    state.attempt_image.clone_from(&status.spec.image);
    if *state.image_id != status.image_id {
        state.image_id = Interned::new(status.image_id.clone());
    }
    if state.attempt.id() != Some(short_id(status).as_str()) {
        (state.needs_replacement, state.has_failed_probe, state.was_resized) =
            (false, false, false);
    }
    state.user = status.user.clone();
    match &status.state {
        ContainerState::Created => {}
        ContainerState::Running { started, .. } => {
            let attempt = AttemptState::Running { id: short_id(status), started: *started };
            if state.attempt != attempt {
                state.attempt = attempt;
                (state.kill_request, state.create_failure) = (None, None);
                state.ready = false;
                state.startup_passed = false;
            }
            state.consecutive_exits = failures_before;
        }
        ContainerState::Exited { started, finished, reason, .. } => {
            // A container that never started has a zero duration.
            let duration = finished.since(started.unwrap_or(*finished));
            let Some(mut terminated) = container_termination(status) else { return };
            // An unknown exit from before this agent started means that the host went down, which is no reason to back
            // off. The kubelet also forgets its backoffs when it restarts.
            let mut was_host_down = *reason == ExitReason::Unknown && is_first_report;
            match &state.attempt {
                AttemptState::Terminated(previous) if previous.id == terminated.id => {
                    was_host_down |= *reason == ExitReason::Unknown && state.consecutive_exits == 1;
                    if terminated.message.is_empty() {
                        terminated.message = previous.message.clone(); // Keep the message that was read once from the termination log.
                    }
                }
                _ => state.create_failure = None, // The create failure belongs to an earlier attempt.
            }
            let consecutive =
                if duration >= BACKOFF_RESET_AFTER || was_host_down { 0 } else { failures_before };
            // The kubelet replaces a container that fails a probe before it sees the exit, so the first does not count.
            let is_counted = !state.has_failed_probe || status.id().attempt > 0;
            state.consecutive_exits = consecutive + u32::from(is_counted);
            state.kill_request = None;
            state.ready = false;
            state.attempt = AttemptState::Terminated(terminated);
        }
    }
}

fn container_termination(status: &ContainerStatus) -> Option<ContainerTermination> {
    let ContainerState::Exited { started, finished, exit_code, signal, reason, message } =
        &status.state
    else {
        return None;
    };
    Some(ContainerTermination {
        id: short_id(status),
        exit_code: *exit_code,
        signal: *signal,
        reason: reason.as_str().to_owned(),
        message: message.clone(),
        started: started.unwrap_or(Timestamp::EPOCH),
        finished: *finished,
    })
}

/// Returns `containerID` without its scheme, which the `status` module adds back.
pub fn short_id(status: &ContainerStatus) -> String {
    status.runtime_id.split_once("://").map_or(status.runtime_id.as_str(), |(_, id)| id).to_owned()
}

/// Returns the driver's ID of the container's latest attempt.
pub fn latest_attempt(sandbox: &SandboxStatus, container: &str) -> Option<ContainerId> {
    sandbox
        .containers
        .iter()
        .rev()
        .map(ContainerStatus::id)
        .find(|it| it.name == container)
        .cloned()
}

/// Returns the attempts that can be removed: all but the latest and the previous one, which `logs --previous` reads.
pub fn stale_attempts(sandbox: &SandboxStatus) -> Vec<ContainerId> {
    let newest = |name: &str| latest_attempt(sandbox, name).map_or(0, |it| it.attempt);
    let is_old = |it: &&ContainerId| it.attempt + 1 < newest(&it.name);
    sandbox.containers.iter().map(ContainerStatus::id).filter(is_old).cloned().collect()
}

/// Whether the log's tail is used as the termination message: the container failed without writing one.
pub fn falls_back_to_log(policy: TerminationMessagePolicy, exit_code: i32, file: &[u8]) -> bool {
    policy == TerminationMessagePolicy::FallbackToLogsOnError && exit_code != 0 && file.is_empty()
}

/// Returns the termination message: the termination log if it is not empty, otherwise the log's tail.
pub fn termination_message(file: &[u8], log_tail: &[u8]) -> String {
    let bytes = if file.is_empty() { log_tail } else { file };
    let start = bytes.len().saturating_sub(TERMINATION_MESSAGE_BYTES_MAX);
    String::from_utf8_lossy(&bytes[start..]).into_owned()
}

#[cfg(test)]
mod tests;
