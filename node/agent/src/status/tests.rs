//! Tables over `status`: phases, waiting reasons, conditions.

use super::*;
use crate::machine::Refused;

fn pod(spec: &str) -> Pod {
    let json = format!(
        r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"}},"spec":{{{spec}}}}}"#
    );
    crate::spec::parse(json.as_bytes()).unwrap()
}

const ONE: &str = r#""containers":[{"name":"a","image":"i"}]"#;

fn up() -> Observed {
    Observed {
        volumes: Progress::Ready,
        sandbox: Sandbox::Ready { id: "s".to_owned(), addresses: vec!["10.0.0.9".to_owned()] },
        started: Some(Timestamp(1000)),
        ..Observed::default()
    }
}

fn end(code: i32) -> Ended {
    Ended {
        id: "c1".to_owned(),
        exit_code: code,
        signal: None,
        reason: if code == 0 { "Completed" } else { "Error" }.to_owned(),
        message: String::new(),
        started: Timestamp(2000),
        finished: Timestamp(3000),
    }
}

fn with(run: Run, failures: u32) -> Observed {
    let mut seen = up();
    let it = ContainerSeen {
        image: Progress::Ready,
        run,
        failures,
        ready: true,
        startup_passed: true,
        ..Default::default()
    };
    seen.containers.insert("a".to_owned(), it);
    seen
}

fn running() -> Run {
    Run::Running { id: "c1".to_owned(), started: Timestamp(2000) }
}

fn run(pod: &Pod, seen: &Observed, previous: &Value) -> Value {
    let host = HostFacts { addresses: vec!["192.0.2.1".to_owned()], driver: "embedded".to_owned() };
    status(pod, seen, previous, &host, Timestamp(60_000))
}

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    status["conditions"].as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap()
}

#[test]
fn a_running_pod_is_ready_and_has_its_addresses() {
    let out = run(&pod(ONE), &with(running(), 0), &json!({}));
    assert_eq!(out["phase"], "Running");
    assert_eq!(out["podIP"], "10.0.0.9");
    assert_eq!(out["hostIP"], "192.0.2.1");
    assert_eq!(out["startTime"], "1970-01-01T00:00:01Z");
    assert_eq!(condition(&out, "Ready")["status"], "True");
    assert_eq!(out["containerStatuses"][0]["containerID"], "embedded://c1");
    assert_eq!(out["containerStatuses"][0]["started"], true);
    assert_eq!(out["qosClass"], "BestEffort");
}

#[test]
fn a_pod_shows_one_address_of_each_family() {
    for (given, expected) in [
        (vec!["10.0.0.9", "10.0.0.8"], json!([{"ip": "10.0.0.9"}])),
        (vec!["fd00::9", "10.0.0.9", "fd00::8"], json!([{"ip": "fd00::9"}, {"ip": "10.0.0.9"}])),
    ] {
        let mut seen = with(running(), 0);
        let addresses = given.into_iter().map(str::to_owned).collect();
        seen.sandbox = Sandbox::Ready { id: "s".to_owned(), addresses };
        assert_eq!(run(&pod(ONE), &seen, &json!({}))["podIPs"], expected);
    }
}

#[test]
fn waiting_says_what_it_waits_for() {
    let reason = |seen: &Observed| {
        let out = run(&pod(ONE), seen, &json!({}));
        assert_eq!(out["phase"], "Pending");
        out["containerStatuses"][0]["state"]["waiting"]["reason"].as_str().unwrap().to_owned()
    };
    assert_eq!(reason(&up()), "ContainerCreating");
    let failed =
        |attempts| Progress::Failed { message: "no".to_owned(), retry_at: Timestamp(1), attempts };
    for (attempts, expected) in [(1, "ErrImagePull"), (2, "ImagePullBackOff")] {
        let mut seen = with(Run::NotStarted, 0);
        seen.containers.get_mut("a").unwrap().image = failed(attempts);
        assert_eq!(reason(&seen), expected);
    }
    assert_eq!(reason(&refused(Run::NotStarted)), "CreateContainerConfigError");
}

/// A container whose next run cannot be made.
fn refused(run: Run) -> Observed {
    let mut seen = with(run, 1);
    seen.containers.get_mut("a").unwrap().refused = Some(Refused {
        reason: "CreateContainerConfigError",
        message: "configmap \"phase\" not found".to_owned(),
        retry_at: Timestamp(1),
    });
    seen
}

#[test]
fn a_pod_that_ran_is_never_pending_again() {
    let pod = pod(ONE);
    let ran = run(&pod, &with(running(), 0), &json!({}));
    let image = |attempts| {
        let mut seen = with(Run::Ended(end(1)), 1);
        seen.containers.get_mut("a").unwrap().image =
            Progress::Failed { message: "no".to_owned(), retry_at: Timestamp(1), attempts };
        seen
    };
    let volumes = Observed {
        volumes: Progress::Failed { message: String::new(), retry_at: Timestamp(1), attempts: 1 },
        ..Observed::default()
    };
    for (hindrance, reason) in [
        (refused(Run::Ended(end(1))), "CreateContainerConfigError"),
        (image(1), "ErrImagePull"),
        (image(2), "ImagePullBackOff"),
        (with(Run::Ended(end(1)), 3), "CrashLoopBackOff"),
        (volumes, "ContainerCreating"), // After a restart of its node.
    ] {
        let out = run(&pod, &hindrance, &ran);
        let it = &out["containerStatuses"][0];
        assert_eq!(it["state"]["waiting"]["reason"], reason);
        assert_eq!(out["phase"], "Running", "{reason}");
        assert_eq!(
            it["lastState"]["terminated"]["exitCode"].is_null(),
            reason == "ContainerCreating"
        );
        assert_eq!(run(&pod, &hindrance, &out), out, "{reason}: nothing new is no news");
    }
    let over = json!({ "phase": "Failed", "reason": "Evicted" });
    let out = run(&pod, &with(running(), 0), &over);
    assert_eq!((&out["phase"], &out["reason"]), (&json!("Failed"), &json!("Evicted")));
}

#[test]
fn a_pod_has_ended_when_nothing_of_it_runs() {
    let spec =
        r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"}]"#;
    let never = pod(&format!(r#"{spec},"restartPolicy":"Never""#));
    let mut seen = with(Run::Ended(end(0)), 1);
    seen.containers.insert("s".to_owned(), ContainerSeen { run: running(), ..Default::default() });
    assert_eq!(phase(&never, &seen, "Running"), "Running", "its sidecar is at work");
    seen.containers.get_mut("s").unwrap().run = Run::Ended(end(137));
    assert_eq!(phase(&never, &seen, "Running"), "Succeeded");
    let mut deleted = pod(spec);
    assert_eq!(phase(&deleted, &seen, "Running"), "Running", "it is started again");
    deleted.metadata.deletion_timestamp = Some("1970-01-01T00:17:00Z".to_owned());
    assert_eq!(phase(&deleted, &seen, "Running"), "Succeeded");
    seen.containers.get_mut("a").unwrap().run = Run::Ended(end(143));
    assert_eq!(phase(&deleted, &seen, "Running"), "Failed");
    assert_eq!(phase(&deleted, &up(), "Pending"), "Pending");
    assert_eq!(phase(&deleted, &Observed::default(), "Pending"), "Failed", "it will never run");
}

#[test]
fn a_pod_has_ended_when_its_claims_are_taken_back() {
    let claims = r#""resourceClaims":[{"name":"g","resourceClaimName":"c"}]"#;
    let pod = pod(&format!(r#"{ONE},"restartPolicy":"Never",{claims}"#));
    let mut seen = with(Run::Ended(end(0)), 1);
    assert_eq!(phase(&pod, &seen, "Running"), "Running");
    seen.volumes = Progress::Absent;
    assert_eq!(phase(&pod, &seen, "Running"), "Succeeded");
    seen.busy.insert(Subject::Volumes);
    assert_eq!(phase(&pod, &seen, "Running"), "Running", "they may just be prepared");
}

#[test]
fn a_debug_container_changes_neither_phase_nor_readiness() {
    let pod = pod(&format!(r#"{ONE},"ephemeralContainers":[{{"name":"dbg","image":"i"}}]"#));
    let mut seen = with(running(), 0);
    for (run_of_it, state) in
        [(Run::NotStarted, "waiting"), (running(), "running"), (Run::Ended(end(3)), "terminated")]
    {
        let it = ContainerSeen { run: run_of_it, ready: true, ..Default::default() };
        seen.containers.insert("dbg".to_owned(), it);
        let out = run(&pod, &seen, &json!({}));
        let it = &out["ephemeralContainerStatuses"][0];
        assert!(it["state"][state].is_object(), "{it}");
        assert_eq!((&it["ready"], &it["restartCount"]), (&json!(false), &json!(0)));
        assert_eq!(
            (&out["phase"], &condition(&out, "Ready")["status"]),
            (&json!("Running"), &json!("True"))
        );
        assert_eq!(out["containerStatuses"].as_array().unwrap().len(), 1);
    }
}

#[test]
fn last_words_share_what_a_pod_may_say() {
    let names = ["a", "b", "c", "d"].map(|it| format!(r#"{{"name":"{it}"}}"#)).join(",");
    let pod = pod(&format!(r#""containers":[{names}],"restartPolicy":"Never""#));
    let mut said = end(1);
    said.message = format!("first{}", "ä".repeat(2045));
    let out = run(&pod, &with(Run::Ended(said), 1), &json!({}));
    let shown = out["containerStatuses"][0]["state"]["terminated"]["message"].as_str().unwrap();
    assert_eq!(shown.len(), 3071, "a quarter of 12 KiB, less half a character");
    assert!(shown.starts_with("first"));
}

#[test]
fn why_a_pod_is_as_it_is_is_its_nodes_word() {
    let pod = pod(ONE);
    let doom = crate::machine::Doom { reason: "Evicted".to_owned(), message: "full".to_owned() };
    let doomed = Observed { doomed: Some(doom), ..with(Run::Ended(end(1)), 0) };
    for (seen, phase, reason, message) in [
        (with(running(), 0), "Running", None, None),
        (up(), "Pending", None, None),
        (doomed, "Failed", Some("Evicted"), Some("full")),
    ] {
        let mut published = run(&pod, &seen, &json!({}));
        assert_eq!(published["phase"], phase);
        take_over_why(&mut published, &json!({ "reason": "Theirs", "message": "theirs" }));
        assert_eq!(published["reason"], "Theirs", "what is published next differs");
        let fresh = run(&pod, &seen, &published);
        let word = |key: &str| fresh.get(key).and_then(Value::as_str);
        assert_eq!((word("reason"), word("message")), (reason, message), "{phase}");
    }
}

#[test]
fn what_was_observed_names_the_generation_of_the_spec() {
    let mut pod = pod(ONE);
    let out = run(&pod, &with(running(), 0), &json!({}));
    assert!(out.get("observedGeneration").is_none(), "nobody counts");
    assert!(is_of(&out, &pod));
    pod.metadata.generation = 4;
    assert!(!is_of(&out, &pod));
    let scheduled = json!({ "type": "PodScheduled", "status": "True", "observedGeneration": 1 });
    let out = run(&pod, &with(running(), 0), &json!({ "conditions": [scheduled] }));
    assert_eq!(out["observedGeneration"], 4);
    assert_eq!(condition(&out, "Ready")["observedGeneration"], 4);
    assert_eq!(condition(&out, "PodScheduled")["observedGeneration"], 4);
}

#[test]
fn a_container_that_keeps_failing_is_in_crash_loop_back_off() {
    let out = run(&pod(ONE), &with(Run::Ended(end(1)), 3), &json!({}));
    let it = &out["containerStatuses"][0];
    assert_eq!(it["state"]["waiting"]["reason"], "CrashLoopBackOff");
    let message = it["state"]["waiting"]["message"].as_str().unwrap();
    assert_eq!(message, "back-off 20s restarting failed container=a pod=web_default(u)");
    assert_eq!(it["lastState"]["terminated"]["exitCode"], 1);
    assert_eq!(out["phase"], "Running");
    assert_eq!(condition(&out, "Ready")["reason"], "ContainersNotReady");
}

#[test]
fn ends_give_the_phase_that_the_policy_asks_for() {
    for (policy, code, phase) in [
        ("Never", 0, "Succeeded"),
        ("Never", 2, "Failed"),
        ("OnFailure", 0, "Succeeded"),
        ("Always", 0, "Running"),
    ] {
        let pod = pod(&format!(r#"{ONE},"restartPolicy":"{policy}""#));
        let out = run(&pod, &with(Run::Ended(end(code)), 1), &json!({}));
        assert_eq!(out["phase"], phase, "{policy} {code}");
        if phase == "Succeeded" {
            assert_eq!(condition(&out, "Ready")["reason"], "PodCompleted");
            assert_eq!(condition(&out, "Initialized")["status"], "True");
        }
    }
}

#[test]
fn init_containers_hold_the_phase_at_pending() {
    let pod = pod(r#""initContainers":[{"name":"i"}],"containers":[{"name":"a"}]"#);
    let out = run(&pod, &up(), &json!({}));
    assert_eq!(out["phase"], "Pending");
    assert_eq!(out["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
    assert_eq!(condition(&out, "Initialized")["message"], "containers with incomplete status: [i]");
}

#[test]
fn a_sidecar_that_is_started_again_takes_no_initialization_back() {
    let pod = pod(
        r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"}]"#,
    );
    let mut seen = with(Run::NotStarted, 0);
    for (main, expected) in [(Run::NotStarted, "False"), (running(), "True")] {
        let crashed = ContainerSeen { run: Run::Ended(end(1)), ..Default::default() };
        seen.containers.insert("s".to_owned(), crashed);
        seen.containers.get_mut("a").unwrap().run = main;
        let out = run(&pod, &seen, &json!({}));
        assert_eq!(condition(&out, "Initialized")["status"], expected);
    }
}

#[test]
fn a_container_runs_for_others_once_its_hook_after_the_start_has_ended() {
    let pod = pod(r#""containers":[{"name":"a","lifecycle":{"postStart":{"exec":{}}}}]"#);
    let mut seen = with(running(), 0);
    seen.busy.insert(Subject::Container("a".to_owned()));
    let out = run(&pod, &seen, &json!({}));
    let waiting = &out["containerStatuses"][0]["state"]["waiting"];
    assert_eq!(
        (&out["phase"], &waiting["reason"]),
        (&json!("Pending"), &json!("ContainerCreating"))
    );
    assert_eq!(condition(&out, "Ready")["status"], "False");
    seen.busy.clear();
    let out = run(&pod, &seen, &out);
    assert_eq!(
        (&out["phase"], &condition(&out, "Ready")["status"]),
        (&json!("Running"), &json!("True"))
    );
}

#[test]
fn transition_times_change_only_with_the_status_and_others_conditions_stay() {
    let pod = pod(ONE);
    let before = json!({ "conditions": [
        { "type": "PodScheduled", "status": "True", "lastTransitionTime": "t0" },
        { "type": "Ready", "status": "True", "lastTransitionTime": "t1" },
    ]});
    let out = run(&pod, &with(running(), 0), &before);
    assert_eq!(condition(&out, "Ready")["lastTransitionTime"], "t1");
    assert_eq!(condition(&out, "PodScheduled")["lastTransitionTime"], "t0");
    let again = run(&pod, &with(running(), 0), &out);
    assert_eq!(again, out, "an unchanged pod has an unchanged status");
}

#[test]
fn readiness_gates_hold_the_pod_back() {
    let pod = pod(&format!(r#"{ONE},"readinessGates":[{{"conditionType":"example.com/lb"}}]"#));
    let out = run(&pod, &with(running(), 0), &json!({}));
    let ready = condition(&out, "Ready");
    assert_eq!(ready["reason"], "ReadinessGatesNotReady");
    let message =
        "corresponding condition of pod readiness gate \"example.com/lb\" does not exist.";
    assert_eq!(ready["message"], message);
    assert_eq!(condition(&out, "ContainersReady")["status"], "True");
    let open = json!({ "conditions": [{ "type": "example.com/lb", "status": "True" }] });
    assert_eq!(condition(&run(&pod, &with(running(), 0), &open), "Ready")["status"], "True");
}

#[test]
fn mounts_show_whether_they_are_read_only() {
    let mounts = r#"[{"name":"v","mountPath":"/v"},{"name":"w","mountPath":"/w","readOnly":true}]"#;
    let pod = pod(&format!(r#""containers":[{{"name":"a","image":"i","volumeMounts":{mounts}}}]"#));
    let expected = json!([
        { "name": "v", "mountPath": "/v" },
        { "name": "w", "mountPath": "/w", "readOnly": true, "recursiveReadOnly": "Disabled" },
    ]);
    for run_now in [Run::NotStarted, running()] {
        let out = run(&pod, &with(run_now, 0), &json!({}));
        assert_eq!(out["containerStatuses"][0]["volumeMounts"], expected);
    }
}

#[test]
fn quality_of_service_follows_requests_and_limits() {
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
            qos_class(&pod(&format!(r#""containers":[{{"name":"a"{resources}}}]"#))),
            expected
        );
    }
}

#[test]
fn other_limits_show_once_the_container_has_them() {
    let asks = |cpu: &str| {
        let requests = format!(r#""resources":{{"requests":{{"cpu":"{cpu}"}}}}"#);
        pod(&format!(r#""containers":[{{"name":"a","image":"i",{requests}}}]"#))
    };
    let shown = |status: &Value| {
        let it = &status["containerStatuses"][0];
        [&it["resources"]["requests"]["cpu"], &it["allocatedResources"]["cpu"]].map(Value::clone)
    };
    let mut seen = with(running(), 0);
    let first = run(&asks("1"), &seen, &json!({}));
    assert_eq!(shown(&first), ["1", "1"]);
    let it = seen.containers.get_mut("a").unwrap();
    (it.resize, it.resize_error) = (Some(crate::machine::Resize::InPlace), Some("no".to_owned()));
    let under_way = run(&asks("2"), &seen, &first);
    assert_eq!(shown(&under_way), ["1", "2"]);
    assert_eq!(condition(&under_way, "PodResizeInProgress")["reason"], "Error");
    let last = run(&asks("2"), &with(running(), 0), &under_way);
    assert_eq!(shown(&last), ["2", "2"]);
    let mut conditions = last["conditions"].as_array().unwrap().iter();
    assert!(conditions.all(|it| it["type"] != "PodResizeInProgress"));
}

#[test]
fn only_a_pod_that_makes_room_for_others_is_a_target_of_disruption() {
    for (message, expected) in [
        ("The node was low on resource: memory. ", true),
        ("Usage of EmptyDir volume \"v\" exceeds the limit \"5Mi\".", false),
    ] {
        let (reason, message) = ("Evicted".to_owned(), message.to_owned());
        let doomed = Some(crate::machine::Doom { reason, message });
        let seen = Observed { doomed, ..up() };
        let it = status(&pod(ONE), &seen, &Value::Null, &HostFacts::default(), Timestamp(9000));
        let mut conditions = it["conditions"].as_array().unwrap().iter();
        let target = conditions.find(|it| it["type"] == "DisruptionTarget");
        assert_eq!(target.is_some_and(|it| it["reason"] == "TerminationByKubelet"), expected);
    }
}

#[test]
fn a_container_shows_its_user_where_the_driver_tells() {
    let pod =
        crate::spec::parse(br#"{"metadata":{},"spec":{"containers":[{"name":"a"}]}}"#).unwrap();
    let known = kactor_drivers::ContainerUser { uid: 0, gid: 2, groups: vec![2, 3] };
    let shown = json!({"linux": {"uid": 0, "gid": 2, "supplementalGroups": [2, 3]}});
    for (user, expected) in [(Some(known), Some(&shown)), (None, None)] {
        let mut seen = Observed::default();
        seen.containers.insert("a".to_owned(), ContainerSeen { user, ..ContainerSeen::default() });
        let out = status(&pod, &seen, &Value::Null, &HostFacts::default(), Timestamp(0));
        assert_eq!(out["containerStatuses"][0].get("user"), expected);
    }
}
