//! Tests of the Job controller, from the first pod to completion.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use expect_test::{Expect, expect};
use kactor_cache::fixture::{self, key_of};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::JobController;
use super::snapshot::COMPLETION_INDEX;
use crate::controller::{Controller, ReconcileContext};
use crate::plan::{Observations, PlanOperation};
use crate::testing::{self, FakeCluster};

#[track_caller]
fn check(cluster: &str, now: u64, expect: Expect) {
    expect.assert_eq(&plan(cluster, now));
}

fn plan(cluster: &str, now: u64) -> String {
    testing::plan(&JobController, cluster, now).to_string()
}

fn status(fake: &FakeCluster) -> Value {
    fake.fixture.body(&key_of("job/sum")).unwrap()["status"].clone()
}

/// Types and reasons of the Job's conditions that are true.
fn conditions(fake: &FakeCluster) -> Vec<String> {
    let conditions = status(fake)["conditions"].as_array().cloned().unwrap_or_default();
    let true_conditions = conditions.iter().filter(|it| it["status"] == "True");
    true_conditions.map(|it| format!("{}: {}", it["type"], it["reason"]).replace('"', "")).collect()
}

fn active(fake: &FakeCluster) -> Vec<Key> {
    let pods = fake.fixture.cache().pods().iter().filter(|it| it.is_active());
    pods.map(|it| it.meta.key.clone()).collect()
}

/// Simulates the node terminating the pod's container.
fn terminate(fake: &mut FakeCluster, pod: &Key, code: i64) {
    let mut body = fake.fixture.body(pod).unwrap().clone();
    let finished_at = Timestamp::from_seconds(fake.now).to_string();
    body["status"] = json!({
        "phase": if code == 0 { "Succeeded" } else { "Failed" },
        "containerStatuses": [{"name": "main", "restartCount": 0,
            "state": {"terminated": {"exitCode": code, "finishedAt": finished_at}}}],
    });
    fake.fixture.put(pod, body);
}

/// Terminates the active pods with the exit code for their index, then reconciles after any backoff.
fn run_round(fake: &mut FakeCluster, code: impl Fn(&str) -> Option<i64>) {
    for key in active(fake) {
        let pod = fake.fixture.cache().pods().get(&key).unwrap().clone();
        if let Some(code) = code(pod.meta.annotation(COMPLETION_INDEX).unwrap_or_default()) {
            terminate(fake, &key, code);
        }
    }
    fake.now += 700; // Longer than any backoff.
    fake.settle(&JobController);
}

fn set_suspended(fake: &mut FakeCluster, is_suspended: bool) {
    let key = key_of("job/sum");
    let mut body = fake.fixture.body(&key).unwrap().clone();
    body["spec"]["suspend"] = is_suspended.into();
    fake.fixture.put(&key, body);
    fake.settle(&JobController);
}

#[test]
fn runs_until_completions_are_reached() {
    let mut fake = FakeCluster::new("job/sum completions=3 parallelism=2");
    fake.settle(&JobController);
    assert_eq!((active(&fake).len(), &status(&fake)["active"]), (2, &json!(2)));
    assert_eq!(status(&fake)["startTime"], "1970-01-01T00:01:40Z");
    run_round(&mut fake, |_| Some(0));
    assert_eq!((active(&fake).len(), &status(&fake)["succeeded"]), (1, &json!(2)));
    run_round(&mut fake, |_| Some(0));
    assert_eq!(
        conditions(&fake),
        ["SuccessCriteriaMet: CompletionsReached", "Complete: CompletionsReached"]
    );
    let status = status(&fake);
    assert_eq!((&status["succeeded"], &status["active"]), (&json!(3), &Value::Null));
    assert_eq!(status["completionTime"], "1970-01-01T00:25:00Z");
    assert_eq!(status["uncountedTerminatedPods"], json!({}));
    assert!(fake.field("pods", "/metadata/finalizers").iter().all(|it| it.1 == json!([])));
}

#[test]
fn pod_is_not_active_until_it_exists() {
    let mut fake = FakeCluster::new("job/sum");
    let mut plan = testing::plan(&JobController, "job/sum <- subject", fake.now);
    plan.requests.retain(|it| !matches!(it.operation, PlanOperation::Create { .. }));
    fake.apply(&plan);
    assert!(status(&fake)["startTime"].is_string());
    assert_eq!(status(&fake)["active"], Value::Null);
}

#[test]
fn replaces_failed_pods_with_backoff_until_limit() {
    let failed = "job/sum started=0 .status.failed=1 <- subject\npod/a owner=job/sum exit=1@100";
    check(
        failed,
        105,
        expect![[r#"
        requeue at 110s
    "#]],
    );
    assert!(plan(failed, 110).starts_with("create pod/sum-"), "{}", plan(failed, 110));
    let mut fake = FakeCluster::new("job/sum backoff-limit=1");
    fake.settle(&JobController);
    run_round(&mut fake, |_| Some(1));
    assert_eq!((active(&fake).len(), conditions(&fake).len()), (1, 0));
    run_round(&mut fake, |_| Some(1));
    assert_eq!(
        conditions(&fake),
        ["FailureTarget: BackoffLimitExceeded", "Failed: BackoffLimitExceeded"]
    );
    assert_eq!(status(&fake)["failed"], 2);
}

#[test]
fn indexed_pods_get_their_index() {
    let cluster = "job/sum indexed completions=9 backoff-limit-per-index=1 .status.completedIndexes=0,2 <- subject";
    let plan = testing::plan(&JobController, cluster, 100);
    let PlanOperation::Create { body } = &plan.requests[0].operation else { panic!("{plan}") };
    assert_eq!(body["metadata"]["generateName"], "sum-1-");
    assert_eq!(body["metadata"]["labels"][COMPLETION_INDEX], "1");
    assert_eq!(
        body["metadata"]["annotations"],
        json!({COMPLETION_INDEX: "1", "batch.kubernetes.io/job-index-failure-count": "0"})
    );
    assert_eq!(body["metadata"]["finalizers"], json!(["batch.kubernetes.io/job-tracking"]));
    assert_eq!(body["spec"]["hostname"], "sum-1");
    let variable = &body["spec"]["containers"][0]["env"][0];
    assert_eq!(variable["name"], "JOB_COMPLETION_INDEX");
    assert_eq!(
        variable["valueFrom"]["fieldRef"]["fieldPath"],
        format!("metadata.labels['{COMPLETION_INDEX}']")
    );
}

#[test]
fn enforces_backoff_limit_per_index() {
    let mut fake = FakeCluster::new(
        "job/sum indexed completions=3 parallelism=3 backoff-limit-per-index=1 backoff-limit=99",
    );
    fake.settle(&JobController);
    let code = |index: &str| Some(if index == "1" { 3 } else { 0 });
    run_round(&mut fake, code);
    let pod = active(&fake).pop().expect("index 1 is retried");
    let pod = fake.fixture.cache().pods().get(&pod).unwrap().clone();
    assert_eq!(pod.meta.annotation("batch.kubernetes.io/job-index-failure-count"), Some("1"));
    assert!(conditions(&fake).is_empty());
    run_round(&mut fake, code);
    assert_eq!(conditions(&fake), ["FailureTarget: FailedIndexes", "Failed: FailedIndexes"]);
    let status = status(&fake);
    assert_eq!(
        (&status["completedIndexes"], &status["failedIndexes"]),
        (&json!("0,2"), &json!("1"))
    );
    assert_eq!((&status["succeeded"], &status["failed"]), (&json!(2), &json!(2)));
}

#[test]
fn applies_pod_failure_policy() {
    let job = |rule: &str, attributes: &str| {
        format!(
            "job/sum backoff-limit=0 started=0 {attributes} .spec.podFailurePolicy={{\"rules\":[{rule}]}} <- subject\n"
        )
    };
    let ignore =
        r#"{"action":"Ignore","onPodConditions":[{"type":"DisruptionTarget","status":"True"}]}"#;
    let pod = "pod/a owner=job/sum tracked exit=42@100";
    let disrupted = r#".status.conditions=[{"type":"DisruptionTarget","status":"True"}]"#;
    check(
        &format!("{}{pod} {disrupted}", job(ignore, "")),
        105,
        expect![[r#"
        patch pod/a {"metadata":{"finalizers":[]}}
        requeue at 110s
    "#]],
    );
    let fails = r#"{"action":"FailJob","onExitCodes":{"operator":"In","values":[42]}}"#;
    let plan_of =
        |rules: &str, attributes: &str, pod: &str| plan(&(job(rules, attributes) + pod), 105);
    let failed = plan_of(&format!("{ignore},{fails}"), "", pod);
    let message = "Container main for pod default/a failed with exit code 42 matching FailJob rule at index 1";
    assert!(failed.contains(message) && failed.contains("\"PodFailurePolicy\""), "{failed}");
    let index = r#"{"action":"FailIndex","onExitCodes":{"operator":"NotIn","values":[1]}}"#;
    let failed = plan_of(index, "indexed backoff-limit-per-index=5", &format!("{pod} index=0"));
    assert!(failed.contains(r#""failedIndexes":"0""#), "{failed}");
    let counted = plan_of(&ignore.replace("True", "False"), "", pod);
    assert!(
        counted.contains("BackoffLimitExceeded"),
        "no rule matches, so the failure counts: {counted}"
    );
}

#[test]
fn applies_success_policy() {
    let mut fake = FakeCluster::new(
        r#"job/sum indexed completions=4 parallelism=4 .spec.successPolicy={"rules":[{"succeededCount":3},{"succeededIndexes":"1-2","succeededCount":1}]}"#,
    );
    fake.settle(&JobController);
    run_round(&mut fake, |index| (index == "0").then_some(0));
    assert!(conditions(&fake).is_empty());
    run_round(&mut fake, |index| (index == "2").then_some(0));
    assert_eq!(conditions(&fake), ["SuccessCriteriaMet: SuccessPolicy", "Complete: SuccessPolicy"]);
    let status = status(&fake);
    assert_eq!((&status["completedIndexes"], &status["failed"]), (&json!("0,2"), &Value::Null));
    assert_eq!(fake.field("pods", "/metadata/name").len(), 2, "the other pods were deleted");
}

#[test]
fn suspend_deletes_pods_and_resume_resets_start_time() {
    let mut fake = FakeCluster::new("job/sum completions=2 parallelism=2 backoff-limit=0");
    fake.settle(&JobController);
    set_suspended(&mut fake, true);
    assert_eq!(
        (active(&fake).len(), conditions(&fake)),
        (0, vec!["Suspended: JobSuspended".to_owned()])
    );
    assert!(
        status(&fake)["startTime"].is_null(),
        "otherwise the API would reject a new start time"
    );
    fake.now = 1000;
    set_suspended(&mut fake, false);
    assert_eq!((active(&fake).len(), conditions(&fake).len()), (2, 0));
    let status = status(&fake);
    assert_eq!(
        (&status["startTime"], &status["failed"]),
        (&json!("1970-01-01T00:16:40Z"), &Value::Null)
    );
    assert_eq!(status["conditions"][0]["reason"], "JobResumed");
}

#[test]
fn fails_at_active_deadline() {
    let cluster =
        "job/sum deadline=60 started=100 .status.active=1 <- subject\npod/a owner=job/sum tracked";
    check(
        cluster,
        159,
        expect![[r#"
        requeue at 160s
    "#]],
    );
    let late = plan(cluster, 160);
    assert!(late.starts_with("delete pod/a\n") && late.contains("DeadlineExceeded"), "{late}");
}

#[test]
fn scaling_down_does_not_count_failures() {
    let cluster = "
job/sum parallelism=1 completions=5 started=0 .status.active=2 <- subject
pod/a owner=job/sum tracked node=n phase=Running
pod/b owner=job/sum";
    check(
        &format!("{cluster} tracked"),
        100,
        expect![[r#"
        patch pod/b {"metadata":{"finalizers":[]}}
        status job/sum {"active":1,"completedIndexes":null,"completionTime":null,"conditions":null,"failed":null,"failedIndexes":null,"ready":0,"startTime":"1970-01-01T00:00:00Z","succeeded":null,"terminating":0,"uncountedTerminatedPods":{"failed":null,"succeeded":null}}
    "#]],
    );
    assert!(
        plan(cluster, 100).starts_with("delete pod/b\n"),
        "the pod is deleted once its finalizer is gone"
    );
}

#[test]
fn replaces_untracked_pod() {
    for job in ["", "indexed"] {
        let cluster = format!(
            "job/sum {job} started=0 .status.active=1 <- subject\npod/a owner=job/sum index=0 node=n phase=Running"
        );
        assert!(plan(&cluster, 100).starts_with("delete pod/a\n"), "{}", plan(&cluster, 100));
    }
}

#[test]
fn pod_listed_as_failed_is_not_also_a_success() {
    check(
        r#"
job/sum started=0 .status.uncountedTerminatedPods={"failed":["uid-pod-a"]} <- subject
pod/a owner=job/sum tracked deleting=90 exit=0@100"#,
        105,
        expect![[r#"
        patch pod/a {"metadata":{"finalizers":[]}}
        requeue at 110s
    "#]],
    );
}

#[test]
fn honors_pod_replacement_policy() {
    let cluster =
        "started=0 .status.terminating=1 <- subject\npod/a owner=job/sum tracked deleting=90";
    let waiting = plan(&format!("job/sum .spec.podReplacementPolicy=Failed {cluster}"), 100);
    assert_eq!(waiting, "");
    let immediate = plan(&format!("job/sum {cluster}"), 200);
    assert!(immediate.starts_with("create pod/sum-"), "{immediate}");
    assert!(
        immediate.contains(r#""uncountedTerminatedPods":{"failed":["uid-pod-a"]"#),
        "{immediate}"
    );
}

#[test]
fn removes_finalizer_from_orphaned_pods() {
    check(
        "pod/a owner=job/gone tracked finalizer=x <- subject",
        0,
        expect![[r#"
        patch pod/a {"metadata":{"finalizers":["x"]}}
    "#]],
    );
    let mut fixture = fixture::parse("job/sum condition=Complete@5 <- subject");
    let orphan = fixture.apply_line("pod/a owner=job/gone tracked");
    assert_eq!(
        crate::testing::affected_keys(&JobController, &orphan, fixture.cache()),
        [key_of("pod/a")]
    );
    fixture.apply_line("pod/b owner=job/sum tracked");
    let (observations, now) = (Observations::default(), Timestamp::from_seconds(9));
    let ctx = ReconcileContext {
        cache: fixture.cache(),
        key: fixture.subject(),
        observations: &observations,
        now,
    };
    expect![[r#"
        patch pod/b {"metadata":{"finalizers":[]}}
    "#]]
    .assert_eq(&JobController.reconcile(&ctx, &mut ()).to_string());
    let deletion = fixture.delete(&key_of("job/sum"));
    let keys = crate::testing::affected_keys(&JobController, &deletion, fixture.cache());
    assert_eq!(keys, [key_of("pod/b"), key_of("job/sum")]);
}

#[test]
fn adoption_and_release_update_finalizer() {
    check(
        "
job/sum parallelism=1 started=0 .status.active=1 <- subject
pod/a app=sum
pod/b owner=job/sum tracked labels=app:other",
        100,
        expect![[r#"
            patch pod/a {"metadata":{"finalizers":["batch.kubernetes.io/job-tracking"],"ownerReferences":[{"apiVersion":"batch/v1","blockOwnerDeletion":true,"controller":true,"kind":"Job","name":"sum","uid":"uid-job-sum"}]}}
            patch pod/b {"metadata":{"finalizers":[],"ownerReferences":[]}}
            note pod/b Released: its labels no longer match sum
        "#]],
    );
    check("job/sum .spec.managedBy=example.com/x <- subject\npod/a app=sum", 100, expect![""]);
}

proptest! {
    #[test]
    fn counts_each_pod_once_despite_lost_writes(
        is_indexed in any::<bool>(),
        steps in prop::collection::vec((any::<u16>(), 0..4_u8), 1..40),
    ) {
        let mode = if is_indexed { "indexed" } else { "" };
        let mut fake = FakeCluster::new(&format!("job/sum {mode} completions=6 parallelism=3 backoff-limit=999"));
        let (mut n_succeeded, mut n_failed) = (0, 0);
        for (lost_writes_mask, event) in steps {
            fake.now += 700; // Longer than any backoff.
            let (key, observations) = (key_of("job/sum"), Observations::default());
            let now = Timestamp::from_seconds(fake.now);
            let ctx = ReconcileContext { cache: fake.fixture.cache(), key: &key, observations: &observations, now };
            let mut plan = JobController.reconcile(&ctx, &mut ());
            let mut position = 0;
            plan.requests.retain(|_| {
                position += 1;
                (lost_writes_mask >> (position % 16)) & 1 == 0
            });
            fake.apply(&plan);
            let Some(pod) = active(&fake).pop() else { continue };
            match event {
                0 => {
                    terminate(&mut fake, &pod, 0);
                    n_succeeded += 1;
                }
                1 => {
                    terminate(&mut fake, &pod, 1);
                    n_failed += 1;
                }
                2 => {
                    let uid = fake.fixture.cache().pods().get(&pod).unwrap().meta.uid.clone();
                    fake.delete(&pod, &uid);
                    n_failed += 1;
                }
                _ => {}
            }
        }
        fake.now += 700; // Longer than any backoff.
        fake.settle(&JobController);
        while !active(&fake).is_empty() {
            n_succeeded += active(&fake).len();
            run_round(&mut fake, |_| Some(0));
        }
        let status = status(&fake);
        prop_assert_eq!(status["succeeded"].as_u64(), Some(n_succeeded as u64));
        prop_assert_eq!(status["failed"].as_u64().unwrap_or(0), n_failed);
        prop_assert_eq!(conditions(&fake).len(), 2);
    }
}
