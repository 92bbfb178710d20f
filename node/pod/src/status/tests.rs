//! Table tests of the pod status: phases, waiting reasons and conditions.

use super::*;
use crate::state_machine::CreateFailure;

fn pod(spec: &str) -> Pod {
    let json = format!(
        r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"}},"spec":{{{spec}}}}}"#
    );
    crate::spec::parse(json.as_bytes()).unwrap()
}

const ONE_CONTAINER: &str = r#""containers":[{"name":"a","image":"i"}]"#;

fn with_ready_sandbox() -> ObservedPod {
    ObservedPod {
        volumes: SetupState::Ready,
        sandbox: ObservedSandbox::Ready {
            id: "s".to_owned(),
            addresses: vec!["10.0.0.9".to_owned()],
        },
        started: Some(Timestamp(1000)),
        ..ObservedPod::default()
    }
}

fn termination_with_code(code: i32) -> ContainerTermination {
    ContainerTermination {
        id: "c1".to_owned(),
        exit_code: code,
        signal: None,
        reason: if code == 0 { "Completed" } else { "Error" }.to_owned(),
        message: String::new(),
        started: Timestamp(2000),
        finished: Timestamp(3000),
    }
}

fn with_container(attempt: AttemptState, failures: u32) -> ObservedPod {
    let mut observed = with_ready_sandbox();
    let it = ObservedContainer {
        image: SetupState::Ready,
        attempt,
        consecutive_exits: failures,
        ready: true,
        startup_passed: true,
        ..Default::default()
    };
    observed.containers.insert("a".to_owned(), it);
    observed
}

fn running() -> AttemptState {
    AttemptState::Running { id: "c1".to_owned(), started: Timestamp(2000) }
}

fn compute_status(pod: &Pod, observed: &ObservedPod, previous: &Value) -> Value {
    let host = StatusHostInfo {
        addresses: vec!["192.0.2.1".to_owned()],
        runtime_name: "embedded".to_owned(),
    };
    generate_pod_status(pod, observed, previous, &host, Timestamp(60_000))
}

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    status["conditions"].as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap()
}

#[test]
fn running_pod_is_ready_with_addresses() {
    let status = compute_status(&pod(ONE_CONTAINER), &with_container(running(), 0), &json!({}));
    assert_eq!(status["phase"], "Running");
    assert_eq!(status["podIP"], "10.0.0.9");
    assert_eq!(status["hostIP"], "192.0.2.1");
    assert_eq!(status["startTime"], "1970-01-01T00:00:01Z");
    assert_eq!(condition(&status, "Ready")["status"], "True");
    assert_eq!(status["containerStatuses"][0]["containerID"], "embedded://c1");
    assert_eq!(status["containerStatuses"][0]["started"], true);
    assert_eq!(status["qosClass"], "BestEffort");
}

#[test]
fn reports_one_address_per_family() {
    for (assigned, expected) in [
        (vec!["10.0.0.9", "10.0.0.8"], json!([{"ip": "10.0.0.9"}])),
        (vec!["fd00::9", "10.0.0.9", "fd00::8"], json!([{"ip": "fd00::9"}, {"ip": "10.0.0.9"}])),
    ] {
        let mut observed = with_container(running(), 0);
        let addresses = assigned.into_iter().map(str::to_owned).collect();
        observed.sandbox = ObservedSandbox::Ready { id: "s".to_owned(), addresses };
        assert_eq!(compute_status(&pod(ONE_CONTAINER), &observed, &json!({}))["podIPs"], expected);
    }
}

#[test]
fn reports_waiting_reason() {
    let reason = |observed: &ObservedPod| {
        let status = compute_status(&pod(ONE_CONTAINER), observed, &json!({}));
        assert_eq!(status["phase"], "Pending");
        status["containerStatuses"][0]["state"]["waiting"]["reason"].as_str().unwrap().to_owned()
    };
    assert_eq!(reason(&with_ready_sandbox()), "ContainerCreating");
    let failed = |attempts| SetupState::Failed {
        message: "injected failure".to_owned(),
        retry_at: Timestamp(1),
        attempts,
    };
    for (attempts, expected) in [(1, "ErrImagePull"), (2, "ImagePullBackOff")] {
        let mut observed = with_container(AttemptState::NotStarted, 0);
        observed.containers.get_mut("a").unwrap().image = failed(attempts);
        assert_eq!(reason(&observed), expected);
    }
    assert_eq!(reason(&create_failed(AttemptState::NotStarted)), "CreateContainerConfigError");
}

/// A container whose next attempt cannot be created.
fn create_failed(attempt: AttemptState) -> ObservedPod {
    let mut observed = with_container(attempt, 1);
    observed.containers.get_mut("a").unwrap().create_failure = Some(Box::new(CreateFailure {
        reason: "CreateContainerConfigError",
        message: "configmap \"phase\" not found".to_owned(),
        retry_at: Timestamp(1),
    }));
    observed
}

#[test]
fn running_pod_never_returns_to_pending() {
    let pod = pod(ONE_CONTAINER);
    let running_status = compute_status(&pod, &with_container(running(), 0), &json!({}));
    let pull_failed = |attempts| {
        let mut observed = with_container(AttemptState::Terminated(termination_with_code(1)), 1);
        observed.containers.get_mut("a").unwrap().image = SetupState::Failed {
            message: "injected failure".to_owned(),
            retry_at: Timestamp(1),
            attempts,
        };
        observed
    };
    let mount_failed = ObservedPod {
        volumes: SetupState::Failed { message: String::new(), retry_at: Timestamp(1), attempts: 1 },
        ..ObservedPod::default()
    };
    for (blocked, reason) in [
        (
            create_failed(AttemptState::Terminated(termination_with_code(1))),
            "CreateContainerConfigError",
        ),
        (pull_failed(1), "ErrImagePull"),
        (pull_failed(2), "ImagePullBackOff"),
        (with_container(AttemptState::Terminated(termination_with_code(1)), 3), "CrashLoopBackOff"),
        (mount_failed, "ContainerCreating"), // After a node restart.
    ] {
        let status = compute_status(&pod, &blocked, &running_status);
        let it = &status["containerStatuses"][0];
        assert_eq!(it["state"]["waiting"]["reason"], reason);
        assert_eq!(status["phase"], "Running", "{reason}");
        assert_eq!(
            it["lastState"]["terminated"]["exitCode"].is_null(),
            reason == "ContainerCreating"
        );
        assert_eq!(
            compute_status(&pod, &blocked, &status),
            status,
            "{reason}: the status must be stable"
        );
    }
    let terminal = json!({ "phase": "Failed", "reason": "Evicted" });
    let status = compute_status(&pod, &with_container(running(), 0), &terminal);
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("Evicted")));
}

#[test]
fn pod_is_terminal_only_when_nothing_runs() {
    let spec =
        r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"}]"#;
    let never_restarts = pod(&format!(r#"{spec},"restartPolicy":"Never""#));
    let mut observed = with_container(AttemptState::Terminated(termination_with_code(0)), 1);
    observed
        .containers
        .insert("s".to_owned(), ObservedContainer { attempt: running(), ..Default::default() });
    assert_eq!(
        phase(&never_restarts, &observed, "Running"),
        "Running",
        "the sidecar is still running"
    );
    observed.containers.get_mut("s").unwrap().attempt =
        AttemptState::Terminated(termination_with_code(137));
    assert_eq!(phase(&never_restarts, &observed, "Running"), "Succeeded");
    let mut deleted = pod(spec);
    assert_eq!(phase(&deleted, &observed, "Running"), "Running", "the container will restart");
    deleted.metadata.deletion_timestamp = Some("1970-01-01T00:17:00Z".to_owned());
    assert_eq!(phase(&deleted, &observed, "Running"), "Succeeded");
    observed.containers.get_mut("a").unwrap().attempt =
        AttemptState::Terminated(termination_with_code(143));
    assert_eq!(phase(&deleted, &observed, "Running"), "Failed");
    assert_eq!(phase(&deleted, &with_ready_sandbox(), "Pending"), "Pending");
    assert_eq!(
        phase(&deleted, &ObservedPod::default(), "Pending"),
        "Failed",
        "the pod will never run"
    );
}

#[test]
fn pod_is_terminal_only_after_claims_are_unprepared() {
    let claims = r#""resourceClaims":[{"name":"g","resourceClaimName":"c"}]"#;
    let pod = pod(&format!(r#"{ONE_CONTAINER},"restartPolicy":"Never",{claims}"#));
    let mut observed = with_container(AttemptState::Terminated(termination_with_code(0)), 1);
    assert_eq!(phase(&pod, &observed, "Running"), "Running");
    observed.volumes = SetupState::Absent;
    assert_eq!(phase(&pod, &observed, "Running"), "Succeeded");
    observed.actions_in_flight.insert(ActionTarget::Volumes);
    assert_eq!(
        phase(&pod, &observed, "Running"),
        "Running",
        "the claims may be in the middle of being prepared"
    );
}

#[test]
fn ephemeral_container_affects_neither_phase_nor_readiness() {
    let pod =
        pod(&format!(r#"{ONE_CONTAINER},"ephemeralContainers":[{{"name":"dbg","image":"i"}}]"#));
    let mut observed = with_container(running(), 0);
    for (attempt, state) in [
        (AttemptState::NotStarted, "waiting"),
        (running(), "running"),
        (AttemptState::Terminated(termination_with_code(3)), "terminated"),
    ] {
        let it = ObservedContainer { attempt, ready: true, ..Default::default() };
        observed.containers.insert("dbg".to_owned(), it);
        let status = compute_status(&pod, &observed, &json!({}));
        let it = &status["ephemeralContainerStatuses"][0];
        assert!(it["state"][state].is_object(), "{it}");
        assert_eq!((&it["ready"], &it["restartCount"]), (&json!(false), &json!(0)));
        assert_eq!(
            (&status["phase"], &condition(&status, "Ready")["status"]),
            (&json!("Running"), &json!("True"))
        );
        assert_eq!(status["containerStatuses"].as_array().unwrap().len(), 1);
    }
}

#[test]
fn termination_messages_share_pod_limit() {
    let names = ["a", "b", "c", "d"].map(|it| format!(r#"{{"name":"{it}"}}"#)).join(",");
    let pod = pod(&format!(r#""containers":[{names}],"restartPolicy":"Never""#));
    let mut termination = termination_with_code(1);
    termination.message = format!("first{}", "ä".repeat(2045));
    let status =
        compute_status(&pod, &with_container(AttemptState::Terminated(termination), 1), &json!({}));
    let message =
        status["containerStatuses"][0]["state"]["terminated"]["message"].as_str().unwrap();
    assert_eq!(message.len(), 3071, "a quarter of 12 KiB, truncated at a character boundary");
    assert!(message.starts_with("first"));
}

#[test]
fn node_owns_reason_and_message() {
    let pod = pod(ONE_CONTAINER);
    let eviction = crate::termination::TerminationReason {
        reason: "Evicted".to_owned(),
        message: "full".to_owned(),
    };
    let evicted = ObservedPod {
        termination: Some(eviction),
        ..with_container(AttemptState::Terminated(termination_with_code(1)), 0)
    };
    for (observed, phase, reason, message) in [
        (with_container(running(), 0), "Running", None, None),
        (with_ready_sandbox(), "Pending", None, None),
        (evicted, "Failed", Some("Evicted"), Some("full")),
    ] {
        let mut published = compute_status(&pod, &observed, &json!({}));
        assert_eq!(published["phase"], phase);
        adopt_reason_and_message(
            &mut published,
            &json!({ "reason": "External", "message": "set by another component" }),
        );
        assert_eq!(
            published["reason"], "External",
            "the external reason must be adopted so that the next status overwrites it"
        );
        let next_status = compute_status(&pod, &observed, &published);
        let field = |key: &str| next_status.get(key).and_then(Value::as_str);
        assert_eq!((field("reason"), field("message")), (reason, message), "{phase}");
    }
}

#[test]
fn reports_observed_generation() {
    let mut pod = pod(ONE_CONTAINER);
    let status = compute_status(&pod, &with_container(running(), 0), &json!({}));
    assert!(status.get("observedGeneration").is_none(), "the generation is not tracked");
    pod.metadata.generation = 4;
    let scheduled = json!({ "type": "PodScheduled", "status": "True", "observedGeneration": 1 });
    let status =
        compute_status(&pod, &with_container(running(), 0), &json!({ "conditions": [scheduled] }));
    assert_eq!(status["observedGeneration"], 4);
    assert_eq!(condition(&status, "Ready")["observedGeneration"], 4);
    assert_eq!(condition(&status, "PodScheduled")["observedGeneration"], 4);
}

#[test]
fn reports_crash_loop_back_off() {
    let status = compute_status(
        &pod(ONE_CONTAINER),
        &with_container(AttemptState::Terminated(termination_with_code(1)), 3),
        &json!({}),
    );
    let it = &status["containerStatuses"][0];
    assert_eq!(it["state"]["waiting"]["reason"], "CrashLoopBackOff");
    let message = it["state"]["waiting"]["message"].as_str().unwrap();
    assert_eq!(message, "back-off 20s restarting failed container=a pod=web_default(u)");
    assert_eq!(it["lastState"]["terminated"]["exitCode"], 1);
    assert_eq!(status["phase"], "Running");
    assert_eq!(condition(&status, "Ready")["reason"], "ContainersNotReady");
}

#[test]
fn phase_follows_restart_policy_and_exit_code() {
    for (policy, code, phase) in [
        ("Never", 0, "Succeeded"),
        ("Never", 2, "Failed"),
        ("OnFailure", 0, "Succeeded"),
        ("Always", 0, "Running"),
    ] {
        let pod = pod(&format!(r#"{ONE_CONTAINER},"restartPolicy":"{policy}""#));
        let status = compute_status(
            &pod,
            &with_container(AttemptState::Terminated(termination_with_code(code)), 1),
            &json!({}),
        );
        assert_eq!(status["phase"], phase, "{policy} {code}");
        if phase == "Succeeded" {
            assert_eq!(condition(&status, "Ready")["reason"], "PodCompleted");
            assert_eq!(condition(&status, "Initialized")["status"], "True");
        }
    }
}

#[test]
fn init_containers_keep_phase_pending() {
    let pod = pod(r#""initContainers":[{"name":"i"}],"containers":[{"name":"a"}]"#);
    let status = compute_status(&pod, &with_ready_sandbox(), &json!({}));
    assert_eq!(status["phase"], "Pending");
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
    assert_eq!(
        condition(&status, "Initialized")["message"],
        "containers with incomplete status: [i]"
    );
}

#[test]
fn running_init_container_is_ready_only_as_a_sidecar() {
    for (policy, is_ready) in [("", false), (r#","restartPolicy":"Always""#, true)] {
        let pod = pod(&format!(
            r#""initContainers":[{{"name":"a"{policy}}}],"containers":[{{"name":"b"}}]"#
        ));
        let status = compute_status(&pod, &with_container(running(), 0), &Value::Null);
        assert_eq!(status["initContainerStatuses"][0]["ready"], is_ready, "{policy}");
    }
}

#[test]
fn sidecar_restart_does_not_reset_initialized() {
    let pod = pod(
        r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"}]"#,
    );
    let mut observed = with_container(AttemptState::NotStarted, 0);
    for (main, expected) in [(AttemptState::NotStarted, "False"), (running(), "True")] {
        let crashed = ObservedContainer {
            attempt: AttemptState::Terminated(termination_with_code(1)),
            ..Default::default()
        };
        observed.containers.insert("s".to_owned(), crashed);
        observed.containers.get_mut("a").unwrap().attempt = main;
        let status = compute_status(&pod, &observed, &json!({}));
        assert_eq!(condition(&status, "Initialized")["status"], expected);
    }
}

#[test]
fn container_is_running_only_after_post_start_hook() {
    let pod = pod(r#""containers":[{"name":"a","lifecycle":{"postStart":{"exec":{}}}}]"#);
    let mut observed = with_container(running(), 0);
    observed.actions_in_flight.insert(ActionTarget::Container("a".to_owned()));
    let status = compute_status(&pod, &observed, &json!({}));
    let waiting = &status["containerStatuses"][0]["state"]["waiting"];
    assert_eq!(
        (&status["phase"], &waiting["reason"]),
        (&json!("Pending"), &json!("ContainerCreating"))
    );
    assert_eq!(condition(&status, "Ready")["status"], "False");
    observed.actions_in_flight.clear();
    let status = compute_status(&pod, &observed, &status);
    assert_eq!(
        (&status["phase"], &condition(&status, "Ready")["status"]),
        (&json!("Running"), &json!("True"))
    );
}

#[test]
fn preserves_transition_times_and_foreign_conditions() {
    let pod = pod(ONE_CONTAINER);
    let previous = json!({ "conditions": [
        { "type": "PodScheduled", "status": "True", "lastTransitionTime": "t0" },
        { "type": "Ready", "status": "True", "lastTransitionTime": "t1" },
    ]});
    let status = compute_status(&pod, &with_container(running(), 0), &previous);
    assert_eq!(condition(&status, "Ready")["lastTransitionTime"], "t1");
    assert_eq!(condition(&status, "PodScheduled")["lastTransitionTime"], "t0");
    let recomputed = compute_status(&pod, &with_container(running(), 0), &status);
    assert_eq!(recomputed, status, "an unchanged pod has an unchanged status");
}

#[test]
fn readiness_gates_block_ready() {
    let pod =
        pod(&format!(r#"{ONE_CONTAINER},"readinessGates":[{{"conditionType":"example.com/lb"}}]"#));
    let status = compute_status(&pod, &with_container(running(), 0), &json!({}));
    let ready = condition(&status, "Ready");
    assert_eq!(ready["reason"], "ReadinessGatesNotReady");
    let message =
        "corresponding condition of pod readiness gate \"example.com/lb\" does not exist.";
    assert_eq!(ready["message"], message);
    assert_eq!(condition(&status, "ContainersReady")["status"], "True");
    let gate_satisfied = json!({ "conditions": [{ "type": "example.com/lb", "status": "True" }] });
    assert_eq!(
        condition(&compute_status(&pod, &with_container(running(), 0), &gate_satisfied), "Ready")["status"],
        "True"
    );
}

#[test]
fn reports_read_only_mounts() {
    let mounts = r#"[{"name":"v","mountPath":"/v"},{"name":"w","mountPath":"/w","readOnly":true}]"#;
    let pod = pod(&format!(r#""containers":[{{"name":"a","image":"i","volumeMounts":{mounts}}}]"#));
    let expected = json!([
        { "name": "v", "mountPath": "/v" },
        { "name": "w", "mountPath": "/w", "readOnly": true, "recursiveReadOnly": "Disabled" },
    ]);
    for attempt in [AttemptState::NotStarted, running()] {
        let status = compute_status(&pod, &with_container(attempt, 0), &json!({}));
        assert_eq!(status["containerStatuses"][0]["volumeMounts"], expected);
    }
}

#[test]
fn computes_qos_class() {
    for (resources, expected) in [
        ("", "BestEffort"),
        (r#","resources":{"requests":{"cpu":"1"}}"#, "Burstable"),
        (
            r#","resources":{"limits":{"cpu":"1","memory":"1Gi"},"requests":{"cpu":"1","memory":"1Gi"}}"#,
            "Guaranteed",
        ),
        (
            r#","resources":{"limits":{"cpu":"1","memory":"1Gi"},"requests":{"cpu":"500m"}}"#,
            "Burstable",
        ),
    ] {
        assert_eq!(
            qos_class(&pod(&format!(r#""containers":[{{"name":"a"{resources}}}]"#))).as_str(),
            expected
        );
    }
}

#[test]
fn reports_new_resources_only_after_resize() {
    let pod_with_cpu = |cpu: &str| {
        let requests = format!(r#""resources":{{"requests":{{"cpu":"{cpu}"}}}}"#);
        pod(&format!(r#""containers":[{{"name":"a","image":"i",{requests}}}]"#))
    };
    let reported_cpu = |status: &Value| {
        let it = &status["containerStatuses"][0];
        [&it["resources"]["requests"]["cpu"], &it["allocatedResources"]["cpu"]].map(Value::clone)
    };
    let mut observed = with_container(running(), 0);
    let first = compute_status(&pod_with_cpu("1"), &observed, &json!({}));
    assert_eq!(reported_cpu(&first), ["1", "1"]);
    let it = observed.containers.get_mut("a").unwrap();
    (it.needed_resize, it.resize_error) =
        (Some(crate::container_spec::ResizeMethod::InPlace), Some("injected failure".to_owned()));
    let in_progress = compute_status(&pod_with_cpu("2"), &observed, &first);
    assert_eq!(reported_cpu(&in_progress), ["1", "2"]);
    assert_eq!(condition(&in_progress, "PodResizeInProgress")["reason"], "Error");
    let last = compute_status(&pod_with_cpu("2"), &with_container(running(), 0), &in_progress);
    assert_eq!(reported_cpu(&last), ["2", "2"]);
    let mut conditions = last["conditions"].as_array().unwrap().iter();
    assert!(conditions.all(|it| it["type"] != "PodResizeInProgress"));
}

#[test]
fn sets_disruption_target_only_for_node_pressure_eviction() {
    for (message, expected) in [
        ("The node was low on resource: memory. ", true),
        ("Usage of EmptyDir volume \"v\" exceeds the limit \"5Mi\".", false),
    ] {
        let (reason, message) = ("Evicted".to_owned(), message.to_owned());
        let termination = Some(crate::termination::TerminationReason { reason, message });
        let observed = ObservedPod { termination, ..with_ready_sandbox() };
        let it = generate_pod_status(
            &pod(ONE_CONTAINER),
            &observed,
            &Value::Null,
            &StatusHostInfo::default(),
            Timestamp(9000),
        );
        let mut conditions = it["conditions"].as_array().unwrap().iter();
        let target = conditions.find(|it| it["type"] == "DisruptionTarget");
        assert_eq!(target.is_some_and(|it| it["reason"] == "TerminationByKubelet"), expected);
    }
}

#[test]
fn reports_container_user_if_known() {
    let pod =
        crate::spec::parse(br#"{"metadata":{},"spec":{"containers":[{"name":"a"}]}}"#).unwrap();
    let container_user = kactor_drivers::ContainerUser { uid: 0, gid: 2, groups: vec![2, 3] };
    let user_json = json!({"linux": {"uid": 0, "gid": 2, "supplementalGroups": [2, 3]}});
    for (user, expected) in [(Some(container_user), Some(&user_json)), (None, None)] {
        let mut observed = ObservedPod::default();
        observed
            .containers
            .insert("a".to_owned(), ObservedContainer { user, ..ObservedContainer::default() });
        let status = generate_pod_status(
            &pod,
            &observed,
            &Value::Null,
            &StatusHostInfo::default(),
            Timestamp(0),
        );
        assert_eq!(status["containerStatuses"][0].get("user"), expected);
    }
}
