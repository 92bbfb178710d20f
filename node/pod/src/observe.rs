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
mod tests {
    use std::time::Duration;

    use kactor_drivers::spec::{ContainerSpec, SandboxId, SandboxSpec};

    use super::*;
    use crate::state_machine::CreateFailure;

    fn pod() -> Pod {
        crate::spec::parse(
            br#"{"metadata":{"name":"web","uid":"u"},"spec":{"containers":[{"name":"a","image":"i"}]}}"#,
        )
        .unwrap()
    }

    fn attempt_status(attempt: u32, failures: u32, state: ContainerState) -> ContainerStatus {
        let id = ContainerId { sandbox: SandboxId("u".to_owned()), name: "a".to_owned(), attempt };
        let mut spec = ContainerSpec::new(id, "i", "/l");
        spec.resources.cpu_shares = Some(2); // The value for a container without requests.
        spec.annotations.insert(FAILURES_ANNOTATION.to_owned(), failures.to_string());
        ContainerStatus {
            spec,
            runtime_id: format!("embedded://c{attempt}"),
            image_id: "sha256:1".to_owned(),
            created: Timestamp(1),
            state,
            warnings: vec![],
            user: None,
        }
    }

    fn running(started_ms: u64) -> ContainerState {
        ContainerState::Running { started: Timestamp(started_ms), pid: 1 }
    }

    fn exited(code: i32, duration: Duration) -> ContainerState {
        ContainerState::Exited {
            started: Some(Timestamp(1000)),
            finished: Timestamp(1000).plus(duration),
            exit_code: code,
            signal: None,
            reason: ExitReason::Error,
            message: String::new(),
        }
    }

    fn sandbox(containers: Vec<ContainerStatus>) -> SandboxStatus {
        SandboxStatus {
            spec: SandboxSpec::new("u", "default", "web"),
            state: SandboxState::Ready,
            created: Timestamp(500),
            netns: None,
            addresses: vec![],
            containers,
        }
    }

    const SHORT_RUN: Duration = Duration::from_secs(1);

    #[test]
    fn restarted_agent_recovers_start_time_and_restart_count() {
        let mut observed = ObservedPod::default();
        merge(
            &pod(),
            &mut observed,
            Some(&sandbox(vec![
                attempt_status(2, 1, exited(1, SHORT_RUN)),
                attempt_status(3, 2, running(9000)),
            ])),
        );
        let it = &observed.containers["a"];
        assert_eq!(
            it.attempt,
            AttemptState::Running { id: "c3".to_owned(), started: Timestamp(9000) }
        );
        assert_eq!((it.restarts, it.consecutive_exits, it.ready), (3, 2, true));
        assert_eq!(it.last_termination.as_ref().unwrap().exit_code, 1);
        assert!(matches!(observed.sandbox, ObservedSandbox::Ready { .. }));
    }

    #[test]
    fn finished_pod_stays_finished_while_containers_are_removed() {
        let (failed, completed) = (
            || attempt_status(0, 0, exited(1, SHORT_RUN)),
            attempt_status(1, 1, exited(0, SHORT_RUN)),
        );
        let on_failure_spec = r#""restartPolicy":"OnFailure","containers":[{"name":"a"}]"#;
        let init_container_spec = r#""restartPolicy":"Never","initContainers":[{"name":"a"}],"containers":[{"name":"b"}]"#;
        for (spec, attempts, remaining, succeeded) in [
            (on_failure_spec, vec![failed(), completed], vec![failed()], true),
            (init_container_spec, vec![failed()], vec![], false),
        ] {
            let text = format!(r#"{{"metadata":{{"name":"web","uid":"u"}},"spec":{{{spec}}}}}"#);
            let (pod, mut observed) =
                (crate::spec::parse(text.as_bytes()).unwrap(), ObservedPod::default());
            for attempts in [attempts, remaining] {
                merge(&pod, &mut observed, Some(&sandbox(attempts)));
                assert_eq!(
                    lifecycle_stage(&pod, &observed),
                    LifecycleStage::Finished { succeeded },
                    "{spec}"
                );
            }
        }
    }

    #[test]
    fn counts_consecutive_failures_and_resets_after_long_run() {
        for (duration, failures_before, expected) in
            [(SHORT_RUN, 0, 1), (SHORT_RUN, 4, 5), (BACKOFF_RESET_AFTER, 4, 1)]
        {
            let mut observed = ObservedPod::default();
            merge(
                &pod(),
                &mut observed,
                Some(&sandbox(vec![attempt_status(0, failures_before, exited(1, duration))])),
            );
            assert_eq!(observed.containers["a"].consecutive_exits, expected);
        }
        let ContainerState::Exited { finished, exit_code, signal, message, .. } =
            exited(128, SHORT_RUN)
        else {
            unreachable!()
        };
        let reason = ExitReason::StartFailed;
        let never_ran =
            ContainerState::Exited { started: None, finished, exit_code, signal, reason, message };
        let mut observed = ObservedPod::default();
        merge(&pod(), &mut observed, Some(&sandbox(vec![attempt_status(7, 4, never_ran)])));
        assert_eq!(
            observed.containers["a"].consecutive_exits, 5,
            "start failures also increase the backoff"
        );
    }

    fn pod_with(spec: &str) -> Pod {
        let text = format!(r#"{{"metadata":{{"name":"web","uid":"u"}},"spec":{{{spec}}}}}"#);
        crate::spec::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn a_failed_probe_is_a_failure_even_with_exit_code_0() {
        let succeeded = LifecycleStage::Finished { succeeded: true };
        for (policy, has_failed_probe, expected) in [
            ("OnFailure", true, LifecycleStage::Active),
            ("OnFailure", false, succeeded),
            ("Never", true, succeeded),
        ] {
            let spec =
                format!(r#""restartPolicy":"{policy}","containers":[{{"name":"a","image":"i"}}]"#);
            let (pod, mut observed) = (pod_with(&spec), ObservedPod::default());
            merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(0, 0, running(9000))])));
            observed.containers.get_mut("a").unwrap().has_failed_probe = has_failed_probe;
            merge(
                &pod,
                &mut observed,
                Some(&sandbox(vec![attempt_status(0, 0, exited(0, SHORT_RUN))])),
            );
            assert_eq!(lifecycle_stage(&pod, &observed), expected, "{policy} {has_failed_probe}");
        }
    }

    #[test]
    fn new_image_or_resize_replaces_container_whatever_the_restart_policy() {
        let resized = r#""image":"i","resources":{"limits":{"memory":"1Mi"}},
            "resizePolicy":[{"resourceName":"memory","restartPolicy":"RestartContainer"}]"#;
        for (policy, list, fields, expected) in [
            ("Always", "containers", r#""image":"i""#, false),
            ("Always", "containers", r#""image":"j""#, true),
            ("OnFailure", "containers", r#""image":"j""#, true),
            ("Never", "containers", r#""image":"j""#, true),
            ("Always", "containers", r#""image":"j","restartPolicy":"Never""#, true),
            ("Never", "initContainers", r#""image":"j","restartPolicy":"Always""#, true),
            ("Always", "initContainers", r#""image":"j""#, false),
            ("Always", "containers", resized, true),
            ("OnFailure", "containers", resized, true),
        ] {
            let others = if list == "containers" { "" } else { r#""containers":[{"name":"b"}],"# };
            let spec =
                format!(r#"{others}"restartPolicy":"{policy}","{list}":[{{"name":"a",{fields}}}]"#);
            let (pod, mut observed) = (pod_with(&spec), ObservedPod::default());
            merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(0, 0, running(9000))])));
            let it = &observed.containers["a"];
            let is_stopped =
                it.kill_request.is_some() || it.needed_resize == Some(ResizeMethod::ByRestart);
            assert_eq!((is_stopped, it.needs_replacement), (expected, expected), "{spec}");
            let stopped = sandbox(vec![attempt_status(0, 0, exited(0, SHORT_RUN))]);
            merge(&pod, &mut observed, Some(&stopped));
            assert_eq!(lifecycle_stage(&pod, &observed), LifecycleStage::Active, "{spec}");
        }
    }

    #[test]
    fn new_image_ends_the_crash_backoff_but_does_not_revive_a_finished_container() {
        let crashed = sandbox(vec![attempt_status(5, 5, exited(1, SHORT_RUN))]);
        for (policy, expected) in [
            ("Always", LifecycleStage::Active),
            ("Never", LifecycleStage::Finished { succeeded: false }),
        ] {
            let pod = pod_with(&format!(
                r#""restartPolicy":"{policy}","containers":[{{"name":"a","image":"j"}}]"#
            ));
            let mut observed = ObservedPod::default();
            merge(&pod, &mut observed, Some(&crashed));
            assert_eq!(observed.containers["a"].consecutive_exits, 0);
            assert_eq!(lifecycle_stage(&pod, &observed), expected);
        }
    }

    #[test]
    fn reboot_resets_the_backoff_but_a_dying_shim_does_not() {
        let mut unknown = exited(255, Duration::ZERO);
        if let ContainerState::Exited { reason, .. } = &mut unknown {
            *reason = ExitReason::Unknown;
        }
        let lost = sandbox(vec![attempt_status(4, 4, unknown)]);
        let was_running = sandbox(vec![attempt_status(4, 4, running(1000))]);
        for (first_report, expected) in [(&lost, 1), (&was_running, 5)] {
            let mut observed = ObservedPod::default();
            for status in [first_report, &lost, &lost] {
                merge(&pod(), &mut observed, Some(status));
            }
            assert_eq!(observed.containers["a"].consecutive_exits, expected);
        }
    }

    #[test]
    fn only_the_first_stop_by_a_probe_is_left_out_of_the_backoff() {
        for (attempt, expected) in [(0, 0), (1, 1)] {
            let mut observed = ObservedPod::default();
            for state in [running(1000), exited(137, SHORT_RUN)] {
                let status = sandbox(vec![attempt_status(attempt, 0, state)]);
                merge(&pod(), &mut observed, Some(&status));
                observed.containers.get_mut("a").unwrap().has_failed_probe = true;
            }
            assert_eq!(observed.containers["a"].consecutive_exits, expected);
        }
    }

    #[test]
    fn new_resources_reset_the_backoff_once() {
        let resized = r#"{"metadata":{"uid":"u"},"spec":{"containers":[
            {"name":"a","image":"x","resources":{"limits":{"memory":"1Gi"}}}]}}"#;
        let mut resized = crate::spec::parse(resized.as_bytes()).unwrap();
        resized.spec.containers[0].image.clone_from(&pod().spec.containers[0].image);
        let mut observed = ObservedPod::default();
        for (pod, attempt, expected) in [(pod(), 4, 5), (resized, 4, 1), (pod(), 5, 5)] {
            let crashed = attempt_status(attempt, 4, exited(137, SHORT_RUN));
            merge(&pod, &mut observed, Some(&sandbox(vec![crashed])));
            assert_eq!(observed.containers["a"].consecutive_exits, expected);
        }
    }

    #[test]
    fn vanished_container_counts_as_terminated() {
        let mut observed = ObservedPod::default();
        merge(&pod(), &mut observed, Some(&sandbox(vec![attempt_status(0, 0, running(9000))])));
        merge(&pod(), &mut observed, Some(&sandbox(vec![])));
        let AttemptState::Terminated(terminated) = &observed.containers["a"].attempt else {
            panic!("still running")
        };
        assert_eq!(
            (terminated.exit_code, terminated.reason.as_str()),
            (137, "ContainerStatusUnknown")
        );
        merge(&pod(), &mut observed, None);
        assert_eq!(observed.sandbox, ObservedSandbox::Absent);
    }

    #[test]
    fn create_failure_persists_until_next_attempt() {
        let failure = || {
            let reason = "CreateContainerConfigError";
            Some(Box::new(CreateFailure { reason, message: String::new(), retry_at: Timestamp(9) }))
        };
        let mut observed = ObservedPod::default();
        let with_exited_container = sandbox(vec![attempt_status(0, 0, exited(1, SHORT_RUN))]);
        merge(&pod(), &mut observed, Some(&with_exited_container));
        observed.containers.get_mut("a").unwrap().create_failure = failure();
        merge(&pod(), &mut observed, Some(&with_exited_container));
        assert_eq!(
            observed.containers["a"].create_failure,
            failure(),
            "observing the same state changes nothing"
        );
        // Created but not started, so it is not an attempt yet.
        let mut created = with_exited_container.clone();
        created.containers.push(attempt_status(1, 1, ContainerState::Created));
        merge(&pod(), &mut observed, Some(&created));
        let it = &observed.containers["a"];
        assert_eq!((it.restarts, &it.create_failure), (0, &failure()));
        assert!(matches!(it.attempt, AttemptState::Terminated(_)));
        created.containers[1] = attempt_status(1, 1, exited(1, SHORT_RUN));
        merge(&pod(), &mut observed, Some(&created));
        assert_eq!(
            (observed.containers["a"].restarts, &observed.containers["a"].create_failure),
            (1, &None)
        );
    }

    #[test]
    fn sandbox_without_network_is_not_ready() {
        let failed =
            ObservedSandbox::Failed { message: String::new(), retry_at: Timestamp(9), attempts: 1 };
        let mut observed = ObservedPod { sandbox: failed.clone(), ..ObservedPod::default() };
        merge(&pod(), &mut observed, Some(&sandbox(vec![])));
        assert_eq!(observed.sandbox, failed);
        let mut observed = ObservedPod::default();
        observed.actions_in_flight.insert(ActionTarget::Sandbox);
        merge(&pod(), &mut observed, Some(&sandbox(vec![])));
        assert_eq!(
            observed.sandbox,
            ObservedSandbox::Absent,
            "the sandbox's network is still being set up"
        );
    }

    #[test]
    fn new_sandbox_keeps_last_state_and_reruns_init_containers() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"initContainers":[{"name":"i"}],"containers":[{"name":"a"}]}}"#,
        )
        .unwrap();
        let named = |name: &str, mut it: ContainerStatus| {
            it.spec.id.name = name.to_owned();
            it
        };
        let init = || named("i", attempt_status(0, 0, exited(0, SHORT_RUN)));
        let mut observed = ObservedPod::default();
        let before = sandbox(vec![attempt_status(3, 0, exited(255, SHORT_RUN)), init()]);
        merge(&pod, &mut observed, Some(&before));
        merge(&pod, &mut observed, None);
        merge(&pod, &mut observed, Some(&sandbox(vec![])));
        let init_state = &observed.containers["i"];
        assert_eq!((&init_state.attempt, init_state.restarts), (&AttemptState::NotStarted, 1));
        assert_eq!(
            observed.containers["a"].restarts, 3,
            "the container's next start is its fourth restart"
        );
        merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(4, 0, running(9000))])));
        assert_eq!(observed.containers["a"].last_termination.as_ref().unwrap().exit_code, 255);
        // Init containers of a running pod are not rerun just because exited containers were pruned.
        merge(
            &pod,
            &mut observed,
            Some(&sandbox(vec![attempt_status(4, 0, running(9000)), init()])),
        );
        merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(4, 0, running(9000))])));
        assert!(matches!(observed.containers["i"].attempt, AttemptState::Terminated(_)));
    }

    #[test]
    fn last_state_stays_while_attempts_are_removed() {
        let pod = br#"{"metadata":{"uid":"u"},"spec":{"containers":[{"name":"a"}]}}"#;
        let (pod, mut observed) = (crate::spec::parse(pod).unwrap(), ObservedPod::default());
        for attempts in [&[0, 1, 2][..], &[0, 2], &[2]] {
            let status = |it: &u32| attempt_status(*it, 0, exited(10 + *it as i32, SHORT_RUN));
            merge(&pod, &mut observed, Some(&sandbox(attempts.iter().map(status).collect())));
            let last = observed.containers["a"].last_termination.as_ref().unwrap();
            assert_eq!(last.exit_code, 11, "{attempts:?}");
        }
    }

    #[test]
    fn readiness_survives_observation_but_not_restart() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[{"name":"a","readinessProbe":{"exec":{}}}]}}"#,
        )
        .unwrap();
        let mut observed = ObservedPod::default();
        merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(0, 0, running(9000))])));
        assert!(!observed.containers["a"].ready);
        observed.containers.get_mut("a").unwrap().ready = true;
        merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(0, 0, running(9000))])));
        assert!(observed.containers["a"].ready);
        merge(
            &pod,
            &mut observed,
            Some(&sandbox(vec![
                attempt_status(0, 0, exited(1, SHORT_RUN)),
                attempt_status(1, 1, running(9500)),
            ])),
        );
        assert!(!observed.containers["a"].ready);
    }

    #[test]
    fn keeps_only_previous_attempt_for_logs() {
        let status = sandbox(vec![
            attempt_status(0, 0, exited(1, SHORT_RUN)),
            attempt_status(1, 0, exited(1, SHORT_RUN)),
            attempt_status(2, 0, running(1)),
        ]);
        let attempts: Vec<u32> = stale_attempts(&status).iter().map(|it| it.attempt).collect();
        assert_eq!(attempts, [0]);
        assert_eq!(latest_attempt(&status, "a").unwrap().attempt, 2);
    }

    #[test]
    fn termination_message_uses_file_or_log_on_failure() {
        use TerminationMessagePolicy::{FallbackToLogsOnError, File};
        assert!(falls_back_to_log(FallbackToLogsOnError, 1, b""));
        assert!(!falls_back_to_log(FallbackToLogsOnError, 0, b""));
        assert!(!falls_back_to_log(FallbackToLogsOnError, 1, b"bye"));
        assert!(!falls_back_to_log(File, 1, b""));
        assert_eq!(termination_message(b"bye", b"log"), "bye");
        assert_eq!(termination_message(b"", b"log"), "log");
        assert_eq!(termination_message(&[b'x'; 9000], b"").len(), TERMINATION_MESSAGE_BYTES_MAX);
    }
}
