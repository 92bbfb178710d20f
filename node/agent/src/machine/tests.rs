//! Tables over `next`: each names the behaviour that it guards.

use super::*;

fn pod(spec: &str, metadata: &str) -> Pod {
    let json = format!(
        r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"{metadata}}},"spec":{{{spec}}}}}"#
    );
    crate::spec::parse(json.as_bytes()).unwrap()
}

fn now() -> Timestamp {
    Timestamp(1_000_000)
}

fn ready() -> Observed {
    Observed {
        volumes: Progress::Ready,
        sandbox: Sandbox::Ready { id: "s".to_owned(), addresses: vec![] },
        ..Observed::default()
    }
}

fn ended(code: i32, finished: u64) -> Run {
    Run::Ended(Ended {
        id: "c".to_owned(),
        exit_code: code,
        signal: None,
        reason: String::new(),
        message: String::new(),
        started: Timestamp(1),
        finished: Timestamp(finished),
    })
}

fn running() -> Run {
    Run::Running { id: "c".to_owned(), started: Timestamp(1) }
}

fn seen(runs: &[(&str, Run)]) -> Observed {
    let mut seen = ready();
    for (name, run) in runs {
        let it = ContainerSeen { image: Progress::Ready, run: run.clone(), ..Default::default() };
        seen.containers.insert((*name).to_owned(), it);
    }
    seen
}

pub(super) fn text(next: &Next) -> String {
    let mut parts: Vec<String> = next
        .actions
        .iter()
        .map(|it| match it {
            Action::EnsureImage { container } => format!("image {container}"),
            Action::Start { container, attempt } => format!("start {container}#{attempt}"),
            Action::Stop { container, grace, .. } => {
                format!("stop {container} {}s", grace.as_secs())
            }
            other => format!("{other:?}"),
        })
        .collect();
    parts.extend(next.corrections.iter().map(|it| match it {
        Correction::Hurry { container, grace, .. } => {
            format!("hurry {container} {}s", grace.as_secs())
        }
        Correction::GiveUpImage { container } => format!("no image {container}"),
    }));
    if let Some(at) = next.look_again {
        parts.push(format!("again +{}ms", at.0 as i64 - now().0 as i64));
    }
    parts.join(", ")
}

#[track_caller]
fn check(pod: &Pod, seen: &Observed, expected: &str) {
    assert_eq!(text(&next(pod, seen, now())), expected);
}

const ONE: &str = r#""containers":[{"name":"a"}]"#;
const DELETED: &str =
    r#","deletionTimestamp":"1970-01-01T00:17:00Z","deletionGracePeriodSeconds":30"#;

#[test]
fn a_new_pod_is_brought_up_in_order() {
    let pod = pod(ONE, "");
    let mut seen = Observed::default();
    check(&pod, &seen, "MountVolumes");
    seen.busy.insert(Subject::Volumes);
    check(&pod, &seen, "");
    seen.busy.clear();
    seen.volumes = Progress::Ready;
    check(&pod, &seen, "CreateSandbox");
    check(&pod, &ready(), "image a");
    let mut seen = ready();
    let it = ContainerSeen { image: Progress::Ready, ..Default::default() };
    seen.containers.insert("a".to_owned(), it);
    check(&pod, &seen, "start a#0");
}

#[test]
fn failures_are_tried_again_when_their_time_has_come() {
    let pod = pod(ONE, "");
    let failed =
        |at: u64| Progress::Failed { message: String::new(), retry_at: Timestamp(at), attempts: 1 };
    let mut seen = Observed { volumes: failed(now().0 + 500), ..Observed::default() };
    check(&pod, &seen, "again +500ms");
    seen.volumes = failed(now().0);
    check(&pod, &seen, "MountVolumes");
    let mut seen = ready();
    let it = ContainerSeen { image: failed(now().0 + 7), ..Default::default() };
    seen.containers.insert("a".to_owned(), it);
    check(&pod, &seen, "again +7ms");
}

#[test]
fn init_containers_run_one_by_one_before_the_others() {
    let pod =
        pod(r#""initContainers":[{"name":"i"},{"name":"j"}],"containers":[{"name":"a"}]"#, "");
    check(&pod, &seen(&[]), "image i");
    check(&pod, &seen(&[("i", running())]), "");
    check(&pod, &seen(&[("i", ended(0, 5))]), "image j");
    check(&pod, &seen(&[("i", ended(1, 5))]), "start i#1");
    check(&pod, &seen(&[("i", ended(0, 5)), ("j", ended(0, 6))]), "image a");
}

#[test]
fn a_failed_init_container_ends_a_pod_that_never_restarts() {
    let spec =
        r#""initContainers":[{"name":"i"}],"containers":[{"name":"a"}],"restartPolicy":"Never""#;
    check(&pod(spec, ""), &seen(&[("i", ended(1, 5))]), "RemoveSandbox");
    assert_eq!(
        course(&pod(spec, ""), &seen(&[("i", ended(1, 5))])),
        Course::Done { succeeded: false }
    );
}

#[test]
fn a_sidecar_starts_before_and_ends_after_the_others() {
    let spec = r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"}],"restartPolicy":"Never""#;
    let pod = pod(spec, "");
    let mut up = seen(&[("s", running())]);
    check(&pod, &up, "");
    up.containers.get_mut("s").unwrap().startup_passed = true;
    check(&pod, &up, "image a");
    check(&pod, &seen(&[("s", ended(1, 5)), ("a", running())]), "start s#1");
    check(&pod, &seen(&[("s", running()), ("a", ended(0, 5))]), "stop s 30s");
    check(&pod, &seen(&[("s", ended(137, 5)), ("a", ended(0, 5))]), "RemoveSandbox");
}

/// A container whose next run could not be made.
fn refused(run: Run, retry_at: Timestamp) -> Observed {
    let mut seen = seen(&[("a", run)]);
    seen.containers.get_mut("a").unwrap().refused =
        Some(Refused { retry_at, reason: "", message: String::new() });
    seen
}

#[test]
fn a_container_that_could_not_be_made_waits_whether_or_not_it_ran_before() {
    let pod = pod(ONE, "");
    let at = |ms: u64| Timestamp(now().0 + ms);
    check(&pod, &refused(Run::NotStarted, at(10_000)), "again +10000ms");
    check(&pod, &refused(ended(1, 5), at(10_000)), "again +10000ms");
    check(&pod, &refused(ended(1, 5), now()), "start a#1");
    // The longer of both waits counts.
    let mut crashed = refused(ended(1, now().0), at(3_000));
    crashed.containers.get_mut("a").unwrap().failures = 2;
    check(&pod, &crashed, "again +10000ms");
}

#[test]
fn what_failed_pauses_and_only_it() {
    let pod = pod(r#""containers":[{"name":"a"},{"name":"b"}]"#, DELETED);
    let mut seen = seen(&[("a", running()), ("b", running())]);
    let until = Timestamp(now().0 + 2_000);
    let pause = Pause { attempts: 1, until };
    seen.pauses.insert(Subject::Container("a".to_owned()), pause);
    check(&pod, &seen, "stop b 20s, again +2000ms");
    let mut last = Observed::default();
    last.pauses.insert(Subject::Object, pause);
    check(&pod, &last, "again +2000ms");
    last.pauses.insert(Subject::Object, Pause { attempts: 1, until: now() });
    check(&pod, &last, "GiveUpObject");
}

#[test]
fn a_wait_that_seems_longer_than_any_began_before_the_clock_was_set_back() {
    let in_an_hour = now().0 + 3_600_000;
    check(&pod(ONE, ""), &seen(&[("a", ended(1, in_an_hour))]), "start a#1");
    let retry_at = Timestamp(in_an_hour);
    check(&pod(ONE, ""), &refused(Run::NotStarted, retry_at), "start a#0");
    let soon = ended(1, now().0 + 60_000);
    check(&pod(ONE, ""), &seen(&[("a", soon)]), "again +60000ms");
}

#[test]
fn restart_policies_decide_who_starts_again() {
    for (policy, code, expected) in [
        ("Always", 0, "start a#1"),
        ("OnFailure", 1, "start a#1"),
        ("OnFailure", 0, "RemoveSandbox"),
        ("Never", 1, "RemoveSandbox"),
    ] {
        let pod = pod(&format!(r#"{ONE},"restartPolicy":"{policy}""#), "");
        check(&pod, &seen(&[("a", ended(code, 5))]), expected);
    }
}

#[test]
fn a_container_that_keeps_failing_waits_longer_each_time() {
    let pod = pod(ONE, "");
    for (failures, expected) in [
        (1, "start a#4"),
        (2, "again +10000ms"),
        (3, "again +20000ms"),
        (7, "again +300000ms"),
        (4_000_000, "again +300000ms"),
    ] {
        let mut seen = seen(&[("a", ended(1, now().0))]);
        let it = seen.containers.get_mut("a").unwrap();
        (it.failures, it.restarts) = (failures, 3);
        check(&pod, &seen, expected);
    }
}

#[test]
fn a_probe_that_failed_stops_its_container_only() {
    let pod =
        pod(r#""containers":[{"name":"a"},{"name":"b"}],"terminationGracePeriodSeconds":5"#, "");
    let mut seen = seen(&[("a", running()), ("b", running())]);
    let mut must = MustRestart { why: "liveness".to_owned(), grace: None };
    seen.containers.get_mut("a").unwrap().must_restart = Some(must.clone());
    check(&pod, &seen, "stop a 5s");
    must.grace = Some(Duration::from_secs(2));
    seen.containers.get_mut("a").unwrap().must_restart = Some(must);
    check(&pod, &seen, "stop a 2s");
}

#[test]
fn a_stop_under_way_is_shortened_and_never_lengthened() {
    let long = r#""containers":[{"name":"a"}],"terminationGracePeriodSeconds":600"#;
    let deleted = |seconds: u64, ends_at: u64| {
        let ends_at = Timestamp::from_seconds(ends_at);
        format!(r#","deletionTimestamp":"{ends_at}","deletionGracePeriodSeconds":{seconds}"#)
    };
    let stopping = |seconds: u64| {
        let mut seen = seen(&[("a", running())]);
        seen.busy.insert(Subject::Container("a".to_owned()));
        seen.stopping.insert("a".to_owned(), now().plus(Duration::from_secs(seconds)));
        seen
    };
    // A probe's kill has two seconds left; the pod would have ten minutes.
    check(&pod(long, &deleted(600, 1_600)), &stopping(2), "");
    // Whatever it is being stopped for, a deletion within a second ends it.
    check(&pod(long, &deleted(1, 1_001)), &stopping(600), "hurry a 1s");
    check(&pod(long, &deleted(1, 900)), &stopping(500), "hurry a 1s");
    check(&pod(long, &deleted(0, 1_000)), &stopping(500), "hurry a 0s");
    // Told once is enough.
    check(&pod(long, &deleted(1, 1_001)), &stopping(1), "");
    // A probe that fails while the pod ends has no say any more.
    let mut ill = seen(&[("a", running())]);
    let grace = Some(Duration::from_secs(2));
    ill.containers.get_mut("a").unwrap().must_restart =
        Some(MustRestart { why: String::new(), grace });
    check(&pod(long, &deleted(600, 1_600)), &ill, "stop a 600s");
}

#[test]
fn the_end_of_a_pod_waits_for_no_hook_and_no_pull() {
    let pod = pod(ONE, DELETED);
    let busy = |mut seen: Observed| {
        seen.busy.insert(Subject::Container("a".to_owned()));
        seen
    };
    check(&pod, &busy(seen(&[("a", running())])), "stop a 20s"); // Its postStart hook goes on.
    check(&pod, &busy(seen(&[("a", Run::NotStarted)])), ""); // It is being started.
    check(&pod, &busy(ready()), "no image a");
    let mut again = seen(&[("a", ended(1, 5))]);
    again.containers.get_mut("a").unwrap().image = Progress::Absent;
    check(&pod, &busy(again), "no image a");
}

#[test]
fn a_containers_own_restart_policy_goes_before_the_pods() {
    let again = pod(
        r#""restartPolicy":"Never","containers":[{"name":"a","restartPolicy":"OnFailure"}]"#,
        "",
    );
    check(&again, &seen(&[("a", ended(1, 0))]), "start a#1");
    let once = pod(r#""containers":[{"name":"a","restartPolicy":"Never"}]"#, "");
    let failed = Course::Done { succeeded: false };
    assert_eq!(course(&once, &seen(&[("a", ended(1, 0))])), failed);
    let prepared = pod(
        r#""initContainers":[{"name":"i","restartPolicy":"Never"}],"containers":[{"name":"a"}]"#,
        "",
    );
    assert_eq!(course(&prepared, &seen(&[("i", ended(1, 0))])), failed);
}

#[test]
fn exit_codes_with_a_rule_go_before_every_policy() {
    for (operator, code, expected) in
        [("In", 42, "start a#1"), ("In", 1, "RemoveSandbox"), ("NotIn", 1, "start a#1")]
    {
        let rule = format!(
            r#"{{"action":"Restart","exitCodes":{{"operator":"{operator}","values":[42]}}}}"#
        );
        let ruled = format!(
            r#""containers":[{{"name":"a","restartPolicy":"Never","restartPolicyRules":[{rule}]}}]"#
        );
        check(&pod(&ruled, ""), &seen(&[("a", ended(code, 5))]), expected);
    }
}

#[test]
fn a_hook_after_a_start_holds_back_what_is_named_after_its_container() {
    let spec = r#""containers":[{"name":"a"},{"name":"b","lifecycle":{"postStart":{"exec":{}}}},{"name":"c"}]"#;
    let pod = pod(spec, "");
    check(&pod, &ready(), "image a, image b");
    let mut seen = seen(&[("a", running()), ("b", running())]);
    seen.busy.insert(Subject::Container("b".to_owned()));
    check(&pod, &seen, "");
    seen.busy.clear();
    check(&pod, &seen, "image c");
    // One that waits for its next run holds nobody back.
    let it = seen.containers.get_mut("b").unwrap();
    (it.run, it.failures) = (ended(1, now().0), 2);
    check(&pod, &seen, "image c, again +10000ms");
}

#[test]
fn a_debug_container_is_started_once_whatever_the_others_do() {
    let spec = r#""initContainers":[{"name":"i"}],"containers":[{"name":"a"}],"ephemeralContainers":[{"name":"dbg"}]"#;
    let it = pod(spec, "");
    check(&it, &seen(&[("i", running())]), "image dbg");
    check(&it, &seen(&[("i", running()), ("dbg", Run::NotStarted)]), "start dbg#0");
    for over in [running(), ended(0, 5), ended(1, 5)] {
        check(&it, &seen(&[("i", running()), ("dbg", over)]), "");
    }
    // It keeps no pod alive, and ends with it.
    let once = pod(&format!(r#"{spec},"restartPolicy":"Never""#), "");
    let seen = seen(&[("i", ended(0, 5)), ("a", ended(0, 6)), ("dbg", running())]);
    check(&once, &seen, "stop dbg 30s");
}

#[test]
fn a_sidecar_that_is_started_again_holds_no_other_back() {
    let spec = r#""initContainers":[{"name":"s","restartPolicy":"Always"}],"containers":[{"name":"a"},{"name":"b"}]"#;
    let mut seen = seen(&[("s", ended(1, now().0)), ("a", running()), ("b", ended(1, 5))]);
    seen.containers.get_mut("s").unwrap().failures = 3;
    check(&pod(spec, ""), &seen, "start b#1, again +20000ms");
    let two = spec
        .replace(r#"],"containers""#, r#",{"name":"t","restartPolicy":"Always"}],"containers""#);
    check(&pod(&two, ""), &seen, "image t, start b#1, again +20000ms");
}

#[test]
fn a_dead_sandbox_takes_its_containers_along_and_is_made_anew() {
    let pod = pod(ONE, "");
    let mut seen = seen(&[("a", running())]);
    seen.sandbox = Sandbox::Dead { id: "s".to_owned() };
    check(&pod, &seen, "stop a 30s");
    seen.containers.get_mut("a").unwrap().run = ended(137, 5);
    check(&pod, &seen, "RemoveSandbox");
    seen.sandbox = Sandbox::Absent;
    check(&pod, &seen, "CreateSandbox");
}

#[test]
fn a_deleted_pod_ends_with_the_grace_that_is_left_and_then_is_given_up() {
    let pod = pod(ONE, DELETED);
    let mut seen = seen(&[("a", running())]);
    check(&pod, &seen, "stop a 20s"); // 1,020 s is the end of the grace, 1,000 s is now.
    seen.busy.insert(Subject::Container("a".to_owned()));
    seen.stopping.insert("a".to_owned(), now().plus(Duration::from_secs(20)));
    check(&pod, &seen, "");
    seen.busy.clear();
    seen.stopping.clear();
    seen.containers.get_mut("a").unwrap().run = ended(0, 5);
    check(&pod, &seen, "RemoveSandbox");
    seen.sandbox = Sandbox::Absent;
    check(&pod, &seen, "UnmountVolumes");
    seen.volumes = Progress::Absent;
    check(&pod, &seen, "GiveUpObject");
}

#[test]
fn a_pod_deleted_while_it_starts_never_starts_a_container() {
    let pod = pod(ONE, DELETED);
    let mut seen = seen(&[("a", Run::NotStarted)]);
    seen.busy.insert(Subject::Container("a".to_owned()));
    check(&pod, &seen, "");
    seen.busy.clear();
    check(&pod, &seen, "RemoveSandbox");
    check(&pod, &Observed::default(), "GiveUpObject");
}

#[test]
fn a_doomed_pod_ends_but_keeps_its_object() {
    let pod = pod(ONE, "");
    let doom = Doom { reason: "Evicted".to_owned(), message: "memory".to_owned() };
    let mut seen = Observed { doomed: Some(doom), ..Observed::default() };
    check(&pod, &seen, "");
    seen.sandbox = Sandbox::Ready { id: "s".to_owned(), addresses: vec![] };
    check(&pod, &seen, "RemoveSandbox");
}

#[test]
fn the_active_deadline_is_looked_at_again_when_it_ends() {
    let pod = pod(&format!(r#"{ONE},"activeDeadlineSeconds":60"#), "");
    let mut seen = seen(&[("a", running())]);
    seen.started = Some(Timestamp(now().0 - 59_000));
    check(&pod, &seen, "again +1000ms");
    assert!(!is_past_deadline(&pod, &seen, now()));
    assert!(is_past_deadline(&pod, &seen, Timestamp(now().0 + 1000)));
}

#[test]
fn other_limits_come_in_place_or_by_a_new_run() {
    let pod = pod(ONE, "");
    for (resize, expected) in
        [(Resize::InPlace, "Resize { container: \"a\" }"), (Resize::ByRestart, "stop a 30s")]
    {
        let mut seen = seen(&[("a", running())]);
        seen.containers.get_mut("a").unwrap().resize = Some(resize);
        check(&pod, &seen, expected);
    }
}
