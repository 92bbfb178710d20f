//! Table tests of the pod state machine.

use super::*;
use crate::termination::TerminationReason;

fn pod(spec: &str, metadata: &str) -> Pod {
    let json = format!(
        r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"{metadata}}},"spec":{{{spec}}}}}"#
    );
    crate::spec::parse(json.as_bytes()).unwrap()
}

fn now() -> Timestamp {
    Timestamp(1_000_000)
}

fn with_ready_sandbox() -> ObservedPod {
    ObservedPod {
        volumes: SetupState::Ready,
        sandbox: ObservedSandbox::Ready { id: "s".to_owned(), addresses: vec![] },
        ..ObservedPod::default()
    }
}

fn terminated(code: i32, finished: u64) -> AttemptState {
    AttemptState::Terminated(ContainerTermination {
        id: "c".to_owned(),
        exit_code: code,
        signal: None,
        reason: String::new(),
        message: String::new(),
        started: Timestamp(1),
        finished: Timestamp(finished),
    })
}

fn running() -> AttemptState {
    AttemptState::Running { id: "c".to_owned(), started: Timestamp(1) }
}

fn observed(attempts: &[(&str, AttemptState)]) -> ObservedPod {
    let mut observed = with_ready_sandbox();
    for (name, attempt) in attempts {
        let it = ObservedContainer {
            image: SetupState::Ready,
            attempt: attempt.clone(),
            ..Default::default()
        };
        observed.containers.insert((*name).to_owned(), it);
    }
    observed
}

pub(super) fn describe(plan: &PodActions) -> String {
    let mut parts: Vec<String> = plan
        .actions
        .iter()
        .map(|it| match it {
            PodSyncAction::EnsureImage { container } => format!("image {container}"),
            PodSyncAction::Start { container, attempt } => format!("start {container}#{attempt}"),
            PodSyncAction::Stop { container, grace, .. } => {
                format!("stop {container} {}s", grace.as_secs())
            }
            other => format!("{other:?}"),
        })
        .collect();
    parts.extend(plan.updates.iter().map(|it| match it {
        ActionUpdate::ShortenGrace { container, grace, .. } => {
            format!("shorten grace {container} {}s", grace.as_secs())
        }
        ActionUpdate::CancelPull { container } => format!("cancel pull {container}"),
    }));
    if let Some(at) = plan.resync_at {
        parts.push(format!("resync +{}ms", at.0 as i64 - now().0 as i64));
    }
    parts.join(", ")
}

#[track_caller]
fn check(pod: &Pod, observed: &ObservedPod, expected: &str) {
    assert_eq!(describe(&compute_pod_actions(pod, observed, now())), expected);
}

const ONE_CONTAINER: &str = r#""containers":[{"name":"a"}]"#;
const DELETED: &str =
    r#","deletionTimestamp":"1970-01-01T00:17:00Z","deletionGracePeriodSeconds":30"#;

#[test]
fn starts_new_pod_in_order() {
    let pod = pod(ONE_CONTAINER, "");
    let mut observed = ObservedPod::default();
    check(&pod, &observed, "MountVolumes");
    observed.actions_in_flight.insert(ActionTarget::Volumes);
    check(&pod, &observed, "");
    observed.actions_in_flight.clear();
    observed.volumes = SetupState::Ready;
    check(&pod, &observed, "CreateSandbox");
    check(&pod, &with_ready_sandbox(), "image a");
    let mut observed = with_ready_sandbox();
    let it = ObservedContainer { image: SetupState::Ready, ..Default::default() };
    observed.containers.insert("a".to_owned(), it);
    check(&pod, &observed, "start a#0");
}

#[test]
fn retries_failures_after_backoff() {
    let pod = pod(ONE_CONTAINER, "");
    let failed = |at: u64| SetupState::Failed {
        message: String::new(),
        retry_at: Timestamp(at),
        attempts: 1,
    };
    let mut observed = ObservedPod { volumes: failed(now().0 + 500), ..ObservedPod::default() };
    check(&pod, &observed, "resync +500ms");
    observed.volumes = failed(now().0);
    check(&pod, &observed, "MountVolumes");
    let mut observed = with_ready_sandbox();
    let it = ObservedContainer { image: failed(now().0 + 7), ..Default::default() };
    observed.containers.insert("a".to_owned(), it);
    check(&pod, &observed, "resync +7ms");
}

#[test]
fn runs_init_containers_sequentially_first() {
    let pod =
        pod(r#""initContainers":[{"name":"i"},{"name":"j"}],"containers":[{"name":"a"}]"#, "");
    check(&pod, &observed(&[]), "image i");
    check(&pod, &observed(&[("i", running())]), "");
    check(&pod, &observed(&[("i", terminated(0, 5))]), "image j");
    check(&pod, &observed(&[("i", terminated(1, 5))]), "start i#1");
    check(&pod, &observed(&[("i", terminated(0, 5)), ("j", terminated(0, 6))]), "image a");
}

#[test]
fn failed_init_container_fails_pod_with_restart_never() {
    let spec =
        r#""initContainers":[{"name":"i"}],"containers":[{"name":"a"}],"restartPolicy":"Never""#;
    check(&pod(spec, ""), &observed(&[("i", terminated(1, 5))]), "RemoveSandbox");
    assert_eq!(
        lifecycle_stage(&pod(spec, ""), &observed(&[("i", terminated(1, 5))])),
        LifecycleStage::Finished { succeeded: false }
    );
}

#[test]
fn sidecar_starts_first_and_stops_last() {
    let spec = r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"}],"restartPolicy":"Never""#;
    let pod = pod(spec, "");
    let mut state = observed(&[("s", running())]);
    check(&pod, &state, "");
    state.containers.get_mut("s").unwrap().startup_passed = true;
    check(&pod, &state, "image a");
    check(&pod, &observed(&[("s", terminated(1, 5)), ("a", running())]), "start s#1");
    check(&pod, &observed(&[("s", running()), ("a", terminated(0, 5))]), "stop s 30s");
    check(&pod, &observed(&[("s", terminated(137, 5)), ("a", terminated(0, 5))]), "RemoveSandbox");
}

/// A container whose next attempt could not be created.
fn create_failed(attempt: AttemptState, retry_at: Timestamp) -> ObservedPod {
    let mut observed = observed(&[("a", attempt)]);
    observed.containers.get_mut("a").unwrap().create_failure =
        Some(Box::new(CreateFailure { retry_at, reason: "", message: String::new() }));
    observed
}

#[test]
fn backs_off_after_create_failure() {
    let pod = pod(ONE_CONTAINER, "");
    let after_ms = |ms: u64| Timestamp(now().0 + ms);
    check(&pod, &create_failed(AttemptState::NotStarted, after_ms(10_000)), "resync +10000ms");
    check(&pod, &create_failed(terminated(1, 5), after_ms(10_000)), "resync +10000ms");
    check(&pod, &create_failed(terminated(1, 5), now()), "start a#1");
    // The longer of the two backoffs applies.
    let mut crashed = create_failed(terminated(1, now().0), after_ms(3_000));
    crashed.containers.get_mut("a").unwrap().consecutive_exits = 2;
    check(&pod, &crashed, "resync +10000ms");
}

#[test]
fn backoff_delays_only_the_failed_target() {
    let pod = pod(r#""containers":[{"name":"a"},{"name":"b"}]"#, DELETED);
    let mut observed = observed(&[("a", running()), ("b", running())]);
    let until = Timestamp(now().0 + 2_000);
    let delay = ActionBackoff { attempts: 1, until };
    observed.backoffs.insert(ActionTarget::Container("a".to_owned()), delay);
    check(&pod, &observed, "stop b 20s, resync +2000ms");
    let mut cleaned_up = ObservedPod::default();
    cleaned_up.backoffs.insert(ActionTarget::Object, delay);
    check(&pod, &cleaned_up, "resync +2000ms");
    cleaned_up.backoffs.insert(ActionTarget::Object, ActionBackoff { attempts: 1, until: now() });
    check(&pod, &cleaned_up, "DeletePod");
}

#[test]
fn ignores_backoff_after_clock_is_set_back() {
    let in_an_hour = now().0 + 3_600_000;
    check(&pod(ONE_CONTAINER, ""), &observed(&[("a", terminated(1, in_an_hour))]), "start a#1");
    let retry_at = Timestamp(in_an_hour);
    check(&pod(ONE_CONTAINER, ""), &create_failed(AttemptState::NotStarted, retry_at), "start a#0");
    let soon = terminated(1, now().0 + 60_000);
    check(&pod(ONE_CONTAINER, ""), &observed(&[("a", soon)]), "resync +60000ms");
}

#[test]
fn restart_policy_decides_restart() {
    for (policy, code, expected) in [
        ("Always", 0, "start a#1"),
        ("OnFailure", 1, "start a#1"),
        ("OnFailure", 0, "RemoveSandbox"),
        ("Never", 1, "RemoveSandbox"),
    ] {
        let pod = pod(&format!(r#"{ONE_CONTAINER},"restartPolicy":"{policy}""#), "");
        check(&pod, &observed(&[("a", terminated(code, 5))]), expected);
    }
}

#[test]
fn crash_loop_backoff_grows() {
    let pod = pod(ONE_CONTAINER, "");
    for (failures, expected) in [
        (1, "start a#4"),
        (2, "resync +10000ms"),
        (3, "resync +20000ms"),
        (7, "resync +300000ms"),
        (4_000_000, "resync +300000ms"),
    ] {
        let mut observed = observed(&[("a", terminated(1, now().0))]);
        let it = observed.containers.get_mut("a").unwrap();
        (it.consecutive_exits, it.restarts) = (failures, 3);
        check(&pod, &observed, expected);
    }
}

#[test]
fn failed_probe_stops_only_its_container() {
    let pod =
        pod(r#""containers":[{"name":"a"},{"name":"b"}],"terminationGracePeriodSeconds":5"#, "");
    let mut observed = observed(&[("a", running()), ("b", running())]);
    let mut kill = Box::new(KillRequest { reason: "liveness".to_owned(), grace: None });
    observed.containers.get_mut("a").unwrap().kill_request = Some(kill.clone());
    check(&pod, &observed, "stop a 5s");
    kill.grace = Some(Duration::from_secs(2));
    observed.containers.get_mut("a").unwrap().kill_request = Some(kill);
    check(&pod, &observed, "stop a 2s");
}

#[test]
fn shortens_but_never_extends_stop_in_progress() {
    let long_grace_spec = r#""containers":[{"name":"a"}],"terminationGracePeriodSeconds":600"#;
    let deleted = |seconds: u64, ends_at: u64| {
        let ends_at = Timestamp::from_seconds(ends_at);
        format!(r#","deletionTimestamp":"{ends_at}","deletionGracePeriodSeconds":{seconds}"#)
    };
    let stopping = |seconds: u64| {
        let mut observed = observed(&[("a", running())]);
        observed.actions_in_flight.insert(ActionTarget::Container("a".to_owned()));
        observed.stopping.insert("a".to_owned(), now().plus(Duration::from_secs(seconds)));
        observed
    };
    // A failed probe will get the container killed in two seconds; the pod's grace period would be ten minutes.
    check(&pod(long_grace_spec, &deleted(600, 1_600)), &stopping(2), "");
    // A deletion with a one-second grace period shortens any stop.
    check(&pod(long_grace_spec, &deleted(1, 1_001)), &stopping(600), "shorten grace a 1s");
    check(&pod(long_grace_spec, &deleted(1, 900)), &stopping(500), "shorten grace a 1s");
    check(&pod(long_grace_spec, &deleted(0, 1_000)), &stopping(500), "shorten grace a 0s");
    // The grace period is not shortened twice.
    check(&pod(long_grace_spec, &deleted(1, 1_001)), &stopping(1), "");
    // A probe failure is ignored while the pod is terminating.
    let mut unhealthy = observed(&[("a", running())]);
    let grace = Some(Duration::from_secs(2));
    unhealthy.containers.get_mut("a").unwrap().kill_request =
        Some(Box::new(KillRequest { reason: String::new(), grace }));
    check(&pod(long_grace_spec, &deleted(600, 1_600)), &unhealthy, "stop a 600s");
}

#[test]
fn termination_does_not_wait_for_hooks_or_pulls() {
    let pod = pod(ONE_CONTAINER, DELETED);
    let with_action_in_flight = |mut observed: ObservedPod| {
        observed.actions_in_flight.insert(ActionTarget::Container("a".to_owned()));
        observed
    };
    check(&pod, &with_action_in_flight(observed(&[("a", running())])), "stop a 20s"); // The container's postStart hook is still running.
    check(&pod, &with_action_in_flight(observed(&[("a", AttemptState::NotStarted)])), ""); // The container is being started.
    check(&pod, &with_action_in_flight(with_ready_sandbox()), "cancel pull a");
    let mut restarting = observed(&[("a", terminated(1, 5))]);
    restarting.containers.get_mut("a").unwrap().image = SetupState::Absent;
    check(&pod, &with_action_in_flight(restarting), "cancel pull a");
}

#[test]
fn container_restart_policy_overrides_pod() {
    let on_failure = pod(
        r#""restartPolicy":"Never","containers":[{"name":"a","restartPolicy":"OnFailure"}]"#,
        "",
    );
    check(&on_failure, &observed(&[("a", terminated(1, 0))]), "start a#1");
    let never_restarts = pod(r#""containers":[{"name":"a","restartPolicy":"Never"}]"#, "");
    let failed = LifecycleStage::Finished { succeeded: false };
    assert_eq!(lifecycle_stage(&never_restarts, &observed(&[("a", terminated(1, 0))])), failed);
    let with_init_container = pod(
        r#""initContainers":[{"name":"i","restartPolicy":"Never"}],"containers":[{"name":"a"}]"#,
        "",
    );
    assert_eq!(
        lifecycle_stage(&with_init_container, &observed(&[("i", terminated(1, 0))])),
        failed
    );
}

#[test]
fn restart_rules_override_restart_policy() {
    for (operator, code, expected) in
        [("In", 42, "start a#1"), ("In", 1, "RemoveSandbox"), ("NotIn", 1, "start a#1")]
    {
        let rule = format!(
            r#"{{"action":"Restart","exitCodes":{{"operator":"{operator}","values":[42]}}}}"#
        );
        let spec = format!(
            r#""containers":[{{"name":"a","restartPolicy":"Never","restartPolicyRules":[{rule}]}}]"#
        );
        check(&pod(&spec, ""), &observed(&[("a", terminated(code, 5))]), expected);
    }
}

#[test]
fn post_start_hook_blocks_later_containers() {
    let spec = r#""containers":[{"name":"a"},{"name":"b","lifecycle":{"postStart":{"exec":{}}}},{"name":"c"}]"#;
    let pod = pod(spec, "");
    check(&pod, &with_ready_sandbox(), "image a, image b");
    let mut observed = observed(&[("a", running()), ("b", running())]);
    observed.actions_in_flight.insert(ActionTarget::Container("b".to_owned()));
    check(&pod, &observed, "");
    observed.actions_in_flight.clear();
    check(&pod, &observed, "image c");
    // A container in restart backoff does not block the others.
    let it = observed.containers.get_mut("b").unwrap();
    (it.attempt, it.consecutive_exits) = (terminated(1, now().0), 2);
    check(&pod, &observed, "image c, resync +10000ms");
}

#[test]
fn ephemeral_container_starts_once_independently() {
    let spec = r#""initContainers":[{"name":"i"}],"containers":[{"name":"a"}],"ephemeralContainers":[{"name":"dbg"}]"#;
    let with_ephemeral = pod(spec, "");
    check(&with_ephemeral, &observed(&[("i", running())]), "image dbg");
    check(
        &with_ephemeral,
        &observed(&[("i", running()), ("dbg", AttemptState::NotStarted)]),
        "start dbg#0",
    );
    for attempt in [running(), terminated(0, 5), terminated(1, 5)] {
        check(&with_ephemeral, &observed(&[("i", running()), ("dbg", attempt)]), "");
    }
    // An ephemeral container does not keep the pod alive, and is stopped with the pod.
    let never_restarts = pod(&format!(r#"{spec},"restartPolicy":"Never""#), "");
    let observed =
        observed(&[("i", terminated(0, 5)), ("a", terminated(0, 6)), ("dbg", running())]);
    check(&never_restarts, &observed, "stop dbg 30s");
}

#[test]
fn restarting_sidecar_does_not_block_others() {
    let spec = r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"},{"name":"b"}]"#;
    let mut observed =
        observed(&[("s", terminated(1, now().0)), ("a", running()), ("b", terminated(1, 5))]);
    observed.containers.get_mut("s").unwrap().consecutive_exits = 3;
    check(&pod(spec, ""), &observed, "start b#1, resync +20000ms");
    let two_sidecars = spec
        .replace(r#"],"containers""#, r#",{"name":"t","restartPolicy":"Always"}],"containers""#);
    check(&pod(&two_sidecars, ""), &observed, "image t, start b#1, resync +20000ms");
}

#[test]
fn recreates_dead_sandbox_after_stopping_containers() {
    let pod = pod(ONE_CONTAINER, "");
    let mut observed = observed(&[("a", running())]);
    observed.sandbox = ObservedSandbox::Dead { id: "s".to_owned() };
    check(&pod, &observed, "stop a 30s");
    observed.containers.get_mut("a").unwrap().attempt = terminated(137, 5);
    check(&pod, &observed, "RemoveSandbox");
    observed.sandbox = ObservedSandbox::Absent;
    check(&pod, &observed, "CreateSandbox");
}

#[test]
fn deleted_pod_uses_remaining_grace_then_deletes_object() {
    let pod = pod(ONE_CONTAINER, DELETED);
    let mut observed = observed(&[("a", running())]);
    check(&pod, &observed, "stop a 20s"); // The grace period ends at 1,020 s, and now is 1,000 s.
    observed.actions_in_flight.insert(ActionTarget::Container("a".to_owned()));
    observed.stopping.insert("a".to_owned(), now().plus(Duration::from_secs(20)));
    check(&pod, &observed, "");
    observed.actions_in_flight.clear();
    observed.stopping.clear();
    observed.containers.get_mut("a").unwrap().attempt = terminated(0, 5);
    check(&pod, &observed, "RemoveSandbox");
    observed.sandbox = ObservedSandbox::Absent;
    check(&pod, &observed, "UnmountVolumes");
    observed.volumes = SetupState::Absent;
    check(&pod, &observed, "DeletePod");
}

#[test]
fn grace_period_starts_when_the_node_learns_of_the_deletion() {
    let pod = pod(ONE_CONTAINER, &DELETED.replace("00:17:00", "00:01:00"));
    for (seconds_ago, expected) in [(0, "stop a 30s"), (25, "stop a 5s"), (40, "stop a 1s")] {
        let mut observed = observed(&[("a", running())]);
        observed.deletion_seen_at = Some(now().minus(Duration::from_secs(seconds_ago)));
        check(&pod, &observed, expected);
    }
}

#[test]
fn pod_deleted_during_startup_starts_no_container() {
    let pod = pod(ONE_CONTAINER, DELETED);
    let mut observed = observed(&[("a", AttemptState::NotStarted)]);
    observed.actions_in_flight.insert(ActionTarget::Container("a".to_owned()));
    check(&pod, &observed, "");
    observed.actions_in_flight.clear();
    check(&pod, &observed, "RemoveSandbox");
    check(&pod, &ObservedPod::default(), "DeletePod");
}

#[test]
fn terminated_pod_keeps_its_object() {
    let pod = pod(ONE_CONTAINER, "");
    let reason = TerminationReason { reason: "Evicted".to_owned(), message: "memory".to_owned() };
    let mut observed = ObservedPod { termination: Some(reason), ..ObservedPod::default() };
    check(&pod, &observed, "");
    observed.sandbox = ObservedSandbox::Ready { id: "s".to_owned(), addresses: vec![] };
    check(&pod, &observed, "RemoveSandbox");
}

#[test]
fn resyncs_at_active_deadline() {
    let pod = pod(&format!(r#"{ONE_CONTAINER},"activeDeadlineSeconds":60"#), "");
    let mut observed = observed(&[("a", running())]);
    observed.started = Some(Timestamp(now().0 - 59_000));
    check(&pod, &observed, "resync +1000ms");
    assert!(!is_past_deadline(&pod, &observed, now()));
    assert!(is_past_deadline(&pod, &observed, Timestamp(now().0 + 1000)));
}

#[test]
fn resizes_in_place_or_by_restart() {
    let pod = pod(ONE_CONTAINER, "");
    for (resize, expected) in [
        (ResizeMethod::InPlace, "Resize { container: \"a\" }"),
        (ResizeMethod::ByRestart, "stop a 30s"),
    ] {
        let mut observed = observed(&[("a", running())]);
        observed.containers.get_mut("a").unwrap().needed_resize = Some(resize);
        check(&pod, &observed, expected);
    }
}
