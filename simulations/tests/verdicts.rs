//! A run passes only what it has tested, and a survey of plain manifests finds their mistakes.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::time::Duration;

use kactor_simulations::Consensus;
use kactor_simulations::scenario::finding::{FindingStatus, Gate};
use kactor_simulations::scenario::{RunConfig, Scenario, Survey, run, survey};

const BLACKOUT: &str = include_str!("verdicts/blackout-passes.yaml");
const MISTAKES: &str = include_str!("verdicts/default-misses.yaml");
const ZONES: &str = include_str!("verdicts/no-zones.yaml");

fn failures_of(scenario: Scenario) -> String {
    let report = run(&RunConfig { consensus: Consensus::Model, ..RunConfig::new(scenario, 1) });
    report.failures.iter().map(|it| format!("{it}\n")).collect()
}

fn failures(text: &str) -> String {
    failures_of(Scenario::parse("a.yaml", text, &|_| Err("no file".into())).unwrap())
}

/// Two pods of `deployment/web` on two workers, and these lines.
fn web_with(lines: &str) -> String {
    format!("{}{lines}", BLACKOUT.split_once("faults:").unwrap().0)
}

fn from_manifests(text: &str, hosts: &str, has_faults: bool) -> Scenario {
    let files = [("a.yaml".to_owned(), text.to_owned())];
    Scenario::from_manifests("a.yaml", &files, Some(hosts), has_faults).unwrap()
}

fn survey_of(text: &str, max_outage: Option<Duration>) -> Survey {
    let gate = Gate { max_outage, ..Gate::default() };
    survey(&from_manifests(text, "1+2", true), 1, &gate, &|_| {}).unwrap()
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in:\n{text}");
}

#[test]
fn blackout_is_an_outage() {
    assert_contains(&failures(BLACKOUT), "deployment/web had 0 ready pods, fewer than 1, for 30m");
}

#[test]
fn pods_that_cannot_answer_do_not_count() {
    for (faults, expected) in [
        ("at 1m crash w1 for 2m, at 150s crash w2 for 2m", "fewer than 1, for 3"),
        ("at 10s isolate w1 for 9s, at 12s isolate w2 for 9s", "fewer than 1, for 7s"),
        ("at 10s fail probes of w1 for 5s, at 10s fail probes of w2 for 4s", "for 4s"),
        ("at 10s kill w1 for 9s, at 10s kill w2 for 9s, at 10s crash c1 for 9s", ""),
    ] {
        let lines = format!("faults: [{faults}]\nexpect: [never fewer than 1 ready of deploy/web]");
        let failures = failures(&web_with(&lines));
        assert_contains(&failures, expected);
        assert_eq!(failures.is_empty(), expected.is_empty(), "{faults}: {failures}");
    }
}

#[test]
fn run_lasts_until_its_programs_have_ended() {
    let failures = failures(include_str!("verdicts/ends-before-program.yaml"));
    assert_contains(&failures, "deployment/web had 0 ready pods");
}

#[test]
fn program_that_selects_nothing_is_named() {
    let failures = failures(include_str!("verdicts/unused-program.yaml"));
    assert_contains(&failures, "programs: entry 1 (image: web) selects no container");
    assert_contains(&failures, "shop/web:1");
}

#[test]
fn each_line_without_effect_is_named() {
    let lines = "
programs: [{container: web, absent: true}, {image: shop/web, ends: {after: 24h}}]
faults: [at 5s kill container 1 of c1, at 5s kill container 1 of w1, at 6s delete deployment/web]
expect: [deployment/wbe is gone within 1m, deployment/web is gone within 1m]";
    let failures = failures(&web_with(lines));
    assert_eq!(failures.lines().count(), 4, "{failures}");
    assert_contains(&failures, "entry 1 (container: web) has keys for pulls");
    assert_contains(&failures, "entry 2 (image: shop/web) never got to its `ends`");
    assert_contains(&failures, "\"kill container 1 of c1\" found no running container");
    assert_contains(&failures, "wbe is gone within 1m\" names an object that never existed");
}

#[test]
fn default_workers_have_zones_and_room() {
    let large =
        ZONES.replace("readinessProbe", "resources: {requests: {memory: 12Gi}}, readinessProbe");
    assert_eq!(failures_of(from_manifests(&large, "1+3", false)), "");
}

#[test]
fn the_demo_runs_although_its_image_is_never_pulled() {
    let demo = include_str!("../../cli/examples/hello.yaml");
    assert_eq!(failures_of(from_manifests(demo, "1+1", false)), "");
}

#[test]
fn survey_finds_the_planted_mistakes() {
    let survey = survey_of(MISTAKES, None);
    assert!(survey.findings.iter().all(|it| it.status == FindingStatus::Reported));
    let findings: String = survey.findings.iter().map(|it| format!("{it}\n")).collect();
    assert_contains(&findings, "deployment/cart is down for 5m");
    assert_contains(&findings, "in each rollout of deployment/web");
    assert_contains(&findings, "poddisruptionbudget/web blocks the drain of w1, w2");
    assert_contains(&findings, "service/web has no pod: its selector app=wbe matches no pod");
    assert_contains(&findings, "[budget-blocks-drain, "); // From `why`.
    assert!(!findings.contains("rollout of deployment/cart"), "{findings}");
}

#[test]
fn sound_manifests_pass_the_strictest_gate() {
    let text = format!(
        "{ZONES}---
{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{name: web}}
spec: {{maxUnavailable: 1, selector: {{matchLabels: {{app: web}}}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: web}}
spec: {{defaultBackend: {{service: {{name: web, port: {{number: 80}}}}}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{name: web}}
spec: {{minReplicas: 3, maxReplicas: 5, scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: web}}}}"
    );
    let text = text
        .replace("DoNotSchedule", "ScheduleAnyway")
        .replace("readinessProbe", "resources: {requests: {cpu: 100m}}, readinessProbe");
    let survey = survey_of(&text, Some(Duration::ZERO));
    assert_eq!(survey.findings, []);
    assert_eq!(survey.measured, ["service/web"]);
    assert!(survey.cases.len() == 6 && survey.cases.iter().all(|it| it.finished), "{survey:?}");
    let mut outages = survey.cases.iter().flat_map(|it| &it.outages);
    assert!(outages.any(|it| it.degraded_seconds > 0), "a lost host's pods get requests at first");
}

#[test]
fn an_autoscaled_workload_is_measured_at_its_minimum() {
    let text = format!(
        "{ZONES}---
{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{name: web}}
spec: {{minReplicas: 1, maxReplicas: 5, scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: web}}}}"
    );
    let text = text.replace("DoNotSchedule", "ScheduleAnyway");
    let findings = survey_of(&text, Some(Duration::from_secs(30))).findings;
    let outage = findings.iter().find(|it| it.code == "outage");
    assert_eq!(outage.map(|it| it.status), Some(FindingStatus::Failed), "{findings:?}");
}

#[test]
fn rollout_without_room_fails_the_gate_unless_it_is_accepted() {
    let text = ZONES
        .replace("replicas: 3", "replicas: 2")
        .replace("readinessProbe", "ports: [{containerPort: 80, hostPort: 80}], readinessProbe");
    let accepted = text
        .replace("{name: web}", "{name: web, annotations: {kactor.dev/accept: rollout-blocked}}");
    for (text, status) in [(text, FindingStatus::Failed), (accepted, FindingStatus::Accepted)] {
        let findings = survey_of(&text, Some(Duration::ZERO)).findings;
        assert_eq!((findings[0].code.as_str(), findings[0].status), ("rollout-blocked", status));
        assert_contains(&findings[0].cause, "a new pod stays Pending");
    }
}

#[test]
fn a_run_that_tests_nothing_is_no_pass() {
    for (lines, expected) in [
        ("chaos: containers\nlasts: 1s", "chaos: containers injected no fault"),
        ("expect: [never fewer than 0 ready of deploy/wbe]", "names an object that never existed"),
        (
            "faults: [at 0s crash w1 for 2m, at 0s crash w2 for 2m]\nexpect: [never fewer than 1 ready of deploy/web]",
            "was not reached before the last fault ended",
        ),
    ] {
        assert_contains(&failures(&web_with(lines)), expected);
    }
}

#[test]
fn the_gate_fails_for_each_service_that_no_lasting_pod_answers() {
    let survey = survey_of(include_str!("verdicts/not-served.yaml"), Some(Duration::from_secs(30)));
    let failed = survey.findings.iter().filter(|it| it.status == FindingStatus::Failed);
    let failed: String = failed.map(|it| format!("{}\n", it.cause)).collect();
    assert_contains(&failed, "service/single is down for 5m");
    assert_contains(&failed, "service/port has no pod: no pod has a port named \"htpp\"");
    assert_contains(&failed, "service/typo has no pod: its selector app=wbe matches no pod");
    assert_contains(&failed, "service/probe has no pod: deployment/probe has no ready pod");
    assert_eq!(failed.lines().count(), 4, "{failed}");
}
