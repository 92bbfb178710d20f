//! Tests from the reports of a driver to the observed state of a pod.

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
    assert_eq!(it.attempt, AttemptState::Running { id: "c3".to_owned(), started: Timestamp(9000) });
    assert_eq!((it.restarts, it.consecutive_exits, it.ready), (3, 2, true));
    assert_eq!(it.last_termination.as_ref().unwrap().exit_code, 1);
    assert!(matches!(observed.sandbox, ObservedSandbox::Ready { .. }));
}

#[test]
fn finished_pod_stays_finished_while_containers_are_removed() {
    let (failed, completed) =
        (|| attempt_status(0, 0, exited(1, SHORT_RUN)), attempt_status(1, 1, exited(0, SHORT_RUN)));
    let on_failure_spec = r#""restartPolicy":"OnFailure","containers":[{"name":"a"}]"#;
    let init_container_spec =
        r#""restartPolicy":"Never","initContainers":[{"name":"a"}],"containers":[{"name":"b"}]"#;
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
    assert_eq!((terminated.exit_code, terminated.reason.as_str()), (137, "ContainerStatusUnknown"));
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
    merge(&pod, &mut observed, Some(&sandbox(vec![attempt_status(4, 0, running(9000)), init()])));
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
