//! Tests of when probes run and what their outcomes change.

use super::*;

fn container(probes: &str) -> Container {
    serde_json::from_str(&format!(r#"{{"name":"a"{probes}}}"#)).unwrap()
}

fn failed() -> ProbeOutcome {
    ProbeOutcome::Failure("HTTP probe failed with statuscode: 500".to_owned())
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn container_without_probes_is_ready() {
    let probes = ContainerProbes::new(&container(""), SECOND, Duration::ZERO);
    assert!(probes.is_ready());
    assert_eq!(probes.next_due(), None);
}

#[test]
fn readiness_changes_only_at_thresholds() {
    let it =
        container(r#","readinessProbe":{"exec":{},"successThreshold":2,"failureThreshold":3}"#);
    let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
    let mut record =
        |outcome: &ProbeOutcome| probes.record(&it, ProbeKind::Readiness, outcome, SECOND);
    assert_eq!(record(&ProbeOutcome::Success), ProbeChange::None);
    assert_eq!(record(&ProbeOutcome::Success), ProbeChange::BecameReady);
    assert_eq!(record(&failed()), ProbeChange::None);
    assert_eq!(record(&ProbeOutcome::Success), ProbeChange::None);
    assert_eq!(record(&failed()), ProbeChange::None);
    assert_eq!(record(&failed()), ProbeChange::None);
    assert_eq!(record(&failed()), ProbeChange::BecameUnready);
}

#[test]
fn startup_probe_suspends_other_probes() {
    let it = container(
        r#","startupProbe":{"exec":{},"failureThreshold":2},"livenessProbe":{"exec":{},"failureThreshold":1}"#,
    );
    let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
    assert_eq!(probes.take_due(&it, SECOND), [ProbeKind::Startup]);
    assert_eq!(probes.take_due(&it, SECOND), []);
    assert!(!probes.is_ready());
    assert_eq!(probes.record(&it, ProbeKind::Liveness, &failed(), SECOND), ProbeChange::None);
    assert_eq!(
        probes.record(&it, ProbeKind::Startup, &ProbeOutcome::Success, SECOND),
        ProbeChange::Started
    );
    assert!(probes.is_ready());
    assert_eq!(probes.take_due(&it, SECOND * 11), [ProbeKind::Liveness]);
    assert_eq!(
        probes.record(&it, ProbeKind::Liveness, &failed(), SECOND),
        ProbeChange::MustRestart
    );
}

#[test]
fn failing_startup_probe_restarts_container() {
    let it = container(r#","startupProbe":{"exec":{},"failureThreshold":2}"#);
    let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
    assert_eq!(probes.record(&it, ProbeKind::Startup, &failed(), SECOND), ProbeChange::None);
    assert_eq!(probes.record(&it, ProbeKind::Startup, &failed(), SECOND), ProbeChange::MustRestart);
    assert_eq!(probes.next_due(), None, "a container that is being stopped is not probed");
}

#[test]
fn honors_initial_delay_and_period() {
    let it = container(r#","livenessProbe":{"exec":{},"initialDelaySeconds":5,"periodSeconds":2}"#);
    let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
    assert_eq!(probes.next_due(), Some(SECOND * 6));
    assert_eq!(probes.take_due(&it, SECOND * 5), []);
    assert_eq!(probes.take_due(&it, SECOND * 6), [ProbeKind::Liveness]);
    assert_eq!(probes.next_due(), Some(SECOND * 8));
}

#[test]
fn slow_probe_delays_its_next_run() {
    let it = container(r#","livenessProbe":{"exec":{},"periodSeconds":2,"timeoutSeconds":9}"#);
    let mut probes = ContainerProbes::new(&it, SECOND, SECOND * 2);
    assert_eq!(probes.take_due(&it, SECOND), [ProbeKind::Liveness]);
    assert_eq!(probes.take_due(&it, SECOND * 3), []);
    assert_eq!(probes.next_due(), Some(SECOND * 5), "the timer must not spin");
    probes.record(&it, ProbeKind::Liveness, &ProbeOutcome::Success, SECOND);
    assert_eq!(probes.take_due(&it, SECOND * 4), [ProbeKind::Liveness]);
}

#[test]
fn resumes_from_pod_status_after_agent_restart() {
    let it = container(
        r#","startupProbe":{"exec":{}},"readinessProbe":{"exec":{},"initialDelaySeconds":30,"failureThreshold":2}"#,
    );
    let mut probes = ContainerProbes::new(&it, SECOND, SECOND * 20);
    probes.resume(true, true);
    assert!(probes.is_ready(), "restarting kactor must not make the pod unready");
    assert_eq!(probes.next_due(), Some(SECOND * 11), "the delay counts from the container's start");
    assert_eq!(probes.record(&it, ProbeKind::Readiness, &failed(), SECOND), ProbeChange::None);
    let change = probes.record(&it, ProbeKind::Readiness, &failed(), SECOND);
    assert_eq!(change, ProbeChange::BecameUnready);
}

/// Probes a program that answers from `serves_at` on, for 100 s. Returns the changes and the failures that count, with
/// their times in milliseconds, and the number of runs.
fn run(probes: &str, serves_at: u64) -> (String, usize) {
    let it = container(&format!(",{probes}"));
    let mut probes = ContainerProbes::new(&it, Duration::ZERO, Duration::ZERO);
    let (mut log, mut n_runs, mut now) = (Vec::new(), 0, Duration::ZERO);
    while let Some(due) = probes.next_due().filter(|it| *it < SECOND * 100) {
        now = now.max(due);
        for kind in probes.take_due(&it, now) {
            let serves = now >= Duration::from_millis(serves_at);
            let outcome = if serves { ProbeOutcome::Success } else { failed() };
            if !serves && probes.counts(kind, &outcome) {
                log.push(format!("{} failed", now.as_millis()));
            }
            let change = probes.record(&it, kind, &outcome, now);
            if change != ProbeChange::None {
                log.push(format!("{} {change:?}", now.as_millis()));
            }
            n_runs += 1;
        }
    }
    (log.join(", "), n_runs)
}

#[test]
fn extra_runs_bring_only_a_success_forward() {
    const NEVER: u64 = 1_000_000;
    let all = r#""startupProbe":{},"livenessProbe":{"failureThreshold":1},"readinessProbe":{}"#;
    for (probes, serves_at, expected) in [
        (r#""readinessProbe":{}"#, 0, "0 BecameReady"),
        (r#""readinessProbe":{}"#, 300, "381 BecameReady"),
        (r#""readinessProbe":{}"#, 2500, "2000 failed, 2745 BecameReady"),
        (r#""readinessProbe":{"initialDelaySeconds":5}"#, 0, "5000 BecameReady"),
        (r#""readinessProbe":{"initialDelaySeconds":5}"#, 5300, "5381 BecameReady"),
        (r#""readinessProbe":{"successThreshold":2}"#, 300, "10381 BecameReady"),
        (all, 300, "381 Started, 381 BecameReady"),
        (r#""livenessProbe":{"failureThreshold":1}"#, 300, ""),
        (r#""livenessProbe":{"failureThreshold":1}"#, NEVER, "10000 failed, 10000 MustRestart"),
        (
            r#""startupProbe":{"failureThreshold":2}"#,
            NEVER,
            "10000 failed, 20000 failed, 20000 MustRestart",
        ),
    ] {
        assert_eq!(run(probes, serves_at).0, expected, "{probes}, serves at {serves_at}");
    }
}

#[test]
fn extra_runs_end() {
    assert_eq!(run(r#""readinessProbe":{}"#, 0).1, 10);
    let n_runs = run(r#""readinessProbe":{}"#, 1_000_000).1;
    assert!((11..35).contains(&n_runs), "{n_runs}");
}

#[test]
fn only_a_failing_readiness_probe_is_rechecked() {
    let it = container(
        r#","readinessProbe":{"initialDelaySeconds":50,"periodSeconds":50,"failureThreshold":1}"#,
    );
    let mut probes = ContainerProbes::new(&it, Duration::ZERO, Duration::ZERO);
    assert!(!probes.recheck_readiness(SECOND), "the initial delay has not passed");
    for (at, outcome, change) in [
        (50, ProbeOutcome::Success, ProbeChange::BecameReady),
        (100, failed(), ProbeChange::BecameUnready),
        (101, ProbeOutcome::Success, ProbeChange::BecameReady),
    ] {
        assert_eq!(probes.take_due(&it, SECOND * at), [ProbeKind::Readiness]);
        assert_eq!(probes.record(&it, ProbeKind::Readiness, &outcome, SECOND * at), change);
        assert_eq!(probes.recheck_readiness(SECOND * at), !outcome.is_success());
    }
}
