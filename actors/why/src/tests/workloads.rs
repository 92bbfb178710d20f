//! Failures of workloads, admission, RBAC, custom resources and deletions, and what the history adds to them.

use super::FakeApi;
use crate::HealthVerdict::{self, Healthy, Problem, Unknown, Waiting};
use crate::{Confidence, Finding, Risk};

/// The cases, in the format that the file's header describes.
const CASES: &str = include_str!("workloads.txt");

#[test]
fn names_cause_and_fix() {
    check_cases(CASES);
    check_cases(include_str!("constraints.txt"));
}

/// A check can name the finding's `[code]`. Each case must get the same code with empty logs, unless it has a comment
/// that starts with "Needs the log".
pub(super) fn check_cases(cases: &str) {
    let mut paragraphs = cases.split("\n\n").skip(1);
    let abbreviations: Vec<(&str, &str)> =
        paragraphs.next().unwrap().lines().map(|it| it.split_once(" = ").unwrap()).collect();
    let mut failures = Vec::new();
    for case in paragraphs {
        let case = abbreviations.iter().rev().fold(case.to_owned(), |case, (name, text)| {
            case.replace(name, &text.replace("\\n", "\n"))
        });
        let (checks, objects): (Vec<&str>, Vec<&str>) =
            case.lines().partition(|it| it.starts_with('/'));
        assert!(!checks.is_empty(), "{case}");
        let yaml =
            format!("- {{kind: Clock, time: '2026-01-01T00:20:00Z'}}\n{}", objects.join("\n"));
        let (api, mut silent) = (FakeApi::new(&yaml), FakeApi::new(&yaml));
        silent.objects.retain(|it| it["kind"] != "Output" || case.contains("# Needs the log"));
        for check in checks {
            let parts: Vec<&str> = check.split(" | ").collect();
            let explanation = api.why(parts[0]);
            let (code, without_log) = (explanation.finding.code, silent.why(parts[0]).finding);
            let text = format!("{}\n[{}]", explanation.lines().join("\n"), code.name);
            if (without_log.code, without_log.verdict) != (code, explanation.finding.verdict) {
                failures.push(format!("expected {check}\ngot without the log: {without_log:?}"));
            }
            check_contract(&explanation.finding);
            explanation.notes.iter().for_each(check_contract);
            let verdicts: [HealthVerdict; 4] = [Healthy, Unknown, Waiting, Problem];
            let verdict = verdicts.into_iter().find(|it| format!("{it:?}") == parts[1]).unwrap();
            let is_met =
                |it: &&str| it.strip_prefix('!').map_or(text.contains(it), |it| !text.contains(it));
            if explanation.finding.verdict != verdict
                || !explanation.finding.summary().contains(parts[2])
                || !parts[3..].iter().all(is_met)
            {
                failures.push(format!(
                    "expected {check}\ngot {:?}: {text}",
                    explanation.finding.verdict
                ));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// What programs rely on, whatever the case.
fn check_contract(finding: &Finding) {
    let is_safe = finding.commands.iter().all(|it| it.risk == Risk::ReadOnly);
    assert!(is_safe || finding.confidence == Confidence::Proved, "{finding:?}");
    let ours = [&finding.cause].into_iter().chain(&finding.fix).chain(&finding.evidence);
    let is_quoted = |text: &String| finding.output.iter().any(|it| text.contains(&it.text));
    assert_eq!(ours.filter(|it| is_quoted(it)).count(), 0, "{finding:?}");
}

#[test]
fn compares_the_failing_pod_with_one_that_worked() {
    check_cases(include_str!("comparison.txt"));
}

#[test]
fn a_job_that_has_ended_gets_only_the_result_that_was_recorded() {
    let failed = "status: {phase: Failed, conditions: [{type: Failed, status: 'True'}]}";
    let at = |minute: u8| format!("'2026-01-01T00:0{minute}:00Z'");
    let removed = |is_system: bool, reason: &str, minute: u8| {
        let change = "- {kind: Change, name: a, resource: jobs, user: u, revision: 7";
        format!(
            "{change}, operation: delete, bySystem: {is_system}, time: {}}}
{change}, operation: create, time: '2026-01-01T00:02:00.500000Z'}}
- {{kind: Event, name: e, involvedObject: {{name: a}}, reason: {reason}, lastTimestamp: {}}}",
            at(5),
            at(minute)
        )
    };
    let (job, pod) = ("/batch/jobs/default/a", "//pods/default/a");
    let member = "metadata: {ownerReferences: [{kind: StatefulSet, name: s}]}";
    for (key, objects, code, is_final) in [
        (job, format!("- {{kind: Job, name: a, {failed}}}"), "job-failed", true),
        (job, "- {kind: Job, name: a}".to_owned(), "job-running", false),
        (job, String::new(), "not-found", false),
        (job, removed(true, "Completed", 2), "healthy", false),
        (job, removed(true, "BackoffLimitExceeded", 5), "job-failed", true),
        (job, removed(true, "SuccessfulCreate", 2), "job-result-unknown", true),
        (job, removed(true, "Completed", 1), "job-result-unknown", true),
        (job, removed(false, "Completed", 5), "not-found", false),
        (pod, format!("- {{kind: Pod, name: a, {failed}}}"), "pod-failed", true),
        (pod, format!("- {{kind: Pod, name: a, {member}, {failed}}}"), "pod-failed", false),
    ] {
        let answer = FakeApi::new(&objects).why(key);
        assert_eq!((answer.finding.code.name, answer.is_final), (code, is_final), "{objects}");
    }
}

#[test]
fn unreadable_pods_and_denials_are_not_healthy() {
    let mut api = FakeApi::new(
        "- {kind: ServiceAccount, name: a}
- {kind: Deployment, name: a, spec: {replicas: 1, selector: {}}, status: {readyReplicas: 1, updatedReplicas: 1}}",
    );
    for (forbidden, key) in
        [("pods", "/apps/deployments/default/a"), ("denials", "//serviceaccounts/default/a")]
    {
        api.forbidden = forbidden;
        assert_eq!(api.why(key).finding.verdict, Unknown, "{key}");
    }
}
