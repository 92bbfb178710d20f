//! Table tests of Job creation, history limits and status.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use expect_test::{Expect, expect};
use kactor_cache::fixture::{self, key_of};
use kactor_protocol::Timestamp;

use super::{CronJobController, HostTimeZone};
use crate::controller::{Controller, ReconcileContext};
use crate::plan::{Observations, PlanOperation, PlannedRequestOutcome, RequestVerb};
use crate::testing::{self, FakeCluster};

#[track_caller]
fn check(cluster: &str, now: u64, expect: Expect) {
    expect.assert_eq(&testing::plan(&CronJobController::default(), cluster, now).to_string());
}

/// A fixture line for a Job that the controller created for the minute in its name.
fn scheduled_job(name: &str, attributes: &str) -> String {
    let annotation = r#"{"batch.kubernetes.io/cronjob-scheduled-timestamp":"x"}"#;
    format!("job/{name} owner=cronjob/c .metadata.annotations={annotation} {attributes}\n")
}

#[test]
fn creates_job_at_scheduled_time() {
    let cron =
        r#"cronjob/c schedule="*/10 * * * *" zone=Europe/Berlin last-schedule=600 <- subject"#;
    check(
        cron,
        1199,
        expect![[r#"
        requeue at 1200s
    "#]],
    );
    check(
        cron,
        1230,
        expect![[r#"
        create job/c-20
        requeue at 1800s
    "#]],
    );
    let plan = testing::plan(&CronJobController::default(), cron, 1230);
    let PlanOperation::Create { body } = &plan.requests[0].operation else { panic!("{plan}") };
    assert_eq!(
        body["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"],
        "1970-01-01T01:20:00+01:00"
    );
    assert_eq!(body["metadata"]["ownerReferences"][0]["uid"], "uid-cronjob-c");
    assert_eq!(body["spec"]["template"]["spec"]["containers"][0]["image"], "v1");
    assert_eq!(plan.requests[0].success_event.as_ref().unwrap().message, "Created job c-20");
}

#[test]
fn status_tracks_jobs() {
    let mut fake = FakeCluster::new("cronjob/c");
    fake.now = 90;
    fake.settle(&CronJobController::default());
    assert_eq!(fake.field("jobs", "/metadata/name")[0].0, "c-1");
    let status = fake.fixture.body(&key_of("cronjob/c")).unwrap()["status"].clone();
    assert_eq!(status["lastScheduleTime"], "1970-01-01T00:01:00Z");
    assert_eq!(status["active"][0]["name"], "c-1");
    fake.fixture.apply_line(&scheduled_job("c-1", "uid=uid-of-c-1 condition=Complete@100"));
    fake.settle(&CronJobController::default());
    let status = fake.fixture.body(&key_of("cronjob/c")).unwrap()["status"].clone();
    assert!(status["active"].is_null(), "{status}");
    assert_eq!(status["lastSuccessfulTime"], "1970-01-01T00:01:40Z");
    assert!(fake.log.last().unwrap().contains("Saw completed job: c-1, condition: Complete"));
}

#[test]
fn interval_schedule_has_second_precision() {
    let mut fake = FakeCluster::new(r#"cronjob/c schedule="@every 90s""#);
    for (now, n_jobs, last) in [(95, 1, 90), (179, 1, 90), (181, 2, 180)] {
        fake.now = now;
        fake.settle(&CronJobController::default());
        assert_eq!(fake.field("jobs", "/metadata/name").len(), n_jobs, "at {now}");
        let status = &fake.fixture.body(&key_of("cronjob/c")).unwrap()["status"];
        assert_eq!(status["lastScheduleTime"], Timestamp::from_seconds(last).to_string());
    }
}

#[test]
fn does_not_recreate_deleted_job() {
    let fixture = fixture::parse("cronjob/c <- subject");
    let outcome = PlannedRequestOutcome {
        key: key_of("job/c-1"),
        verb: RequestVerb::Create,
        result: Ok(None),
    };
    let observations = Observations { outcomes: vec![outcome], ..Observations::default() };
    let now = Timestamp::from_seconds(90);
    let ctx = ReconcileContext {
        cache: fixture.cache(),
        key: fixture.subject(),
        observations: &observations,
        now,
    };
    expect![[r#"
        status cronjob/c {"active":null,"lastScheduleTime":"1970-01-01T00:01:00Z","lastSuccessfulTime":null}
        requeue at 120s
    "#]]
    .assert_eq(&CronJobController::default().reconcile(&ctx, &mut ()).to_string());
}

#[test]
fn applies_concurrency_policy() {
    let running = scheduled_job("c-1", "");
    let status = r#"last-schedule=60 .status.active=[{"name":"c-1","uid":"uid-job-c-1"}]"#;
    let cluster =
        |policy: &str| format!("cronjob/c policy={policy} {status} <- subject\n{running}");
    check(
        &cluster("Allow"),
        120,
        expect![[r#"
        create job/c-2
        requeue at 180s
    "#]],
    );
    check(
        &cluster("Forbid"),
        120,
        expect![[r#"
        event cronjob/c JobAlreadyActive: Not starting job because prior execution is running and concurrency policy is Forbid
        requeue at 180s
    "#]],
    );
    check(
        &cluster("Replace"),
        120,
        expect![[r#"
        delete job/c-1 Background
        status cronjob/c {"active":null,"lastScheduleTime":"1970-01-01T00:01:00Z","lastSuccessfulTime":null}
        requeue at 180s
    "#]],
    );
}

#[test]
fn missed_times_create_one_job_within_deadline() {
    check(
        "cronjob/c last-schedule=60 <- subject",
        60_030,
        expect![[r#"
        create job/c-1000
        warning cronjob/c TooManyMissedTimes: too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew
        requeue at 60060s
    "#]],
    );
    check(
        "cronjob/c last-schedule=60 deadline=30 <- subject",
        60_030,
        expect![[r#"
        create job/c-1000
        requeue at 60060s
    "#]],
    );
    check(
        "cronjob/c last-schedule=60 deadline=20 <- subject",
        60_030,
        expect![[r#"
        requeue at 60060s
    "#]],
    );
}

#[test]
fn suspended_or_invalid_cron_job_creates_no_jobs() {
    check("cronjob/c suspended <- subject", 1000, expect![""]);
    check(
        "cronjob/c zone=Mars/Olympus <- subject",
        1000,
        expect![[r#"
        warning cronjob/c UnknownTimeZone: invalid timeZone: "Mars/Olympus": unknown time zone Mars/Olympus
    "#]],
    );
    let plan =
        testing::plan(&CronJobController::default(), "cronjob/c schedule=never <- subject", 1000);
    assert!(plan.to_string().contains("UnparseableSchedule: unparseable schedule: \"never\" :"));
}

#[test]
fn prunes_old_jobs() {
    let jobs: String = (1..=5)
        .map(|it| {
            scheduled_job(&format!("c-{it}"), &format!("started={it} condition=Complete@{it}"))
        })
        .chain((6..=7).map(|it| {
            scheduled_job(&format!("c-{it}"), &format!("started={it} condition=Failed@{it}"))
        }))
        .collect();
    let cluster = format!(
        "cronjob/c suspended last-schedule=420 .status.lastSuccessfulTime=1970-01-01T00:00:05Z <- subject\n{jobs}"
    );
    check(
        &cluster,
        500,
        expect![[r#"
        delete job/c-1 Background
        delete job/c-2 Background
        delete job/c-6 Background
    "#]],
    );
    let stale_status = cluster.replace("last-schedule=420", "last-schedule=360");
    let planned = testing::plan(&CronJobController::default(), &stale_status, 500).to_string();
    assert!(planned.starts_with("status cronjob/c ") && !planned.contains("delete"), "{planned}");
}

#[test]
fn reports_schedule_that_matches_no_date() {
    for (schedule, is_invalid) in
        [("0 6 30 2 *", true), ("0 0 31 4 *", true), ("0 0 29 2 *", false)]
    {
        let mut fake = FakeCluster::new("cronjob/c");
        let key = key_of("cronjob/c");
        fake.set_field(&key, "/spec/schedule", schedule.into());
        let (observations, now) = (Observations::default(), Timestamp::from_seconds(1000));
        let ctx = ReconcileContext {
            cache: fake.fixture.cache(),
            key: &key,
            observations: &observations,
            now,
        };
        let plan = CronJobController::default().reconcile(&ctx, &mut ());
        assert_eq!(
            plan.to_string().contains("warning cronjob/c InvalidSchedule"),
            is_invalid,
            "{plan}"
        );
    }
}

#[test]
fn cron_job_without_time_zone_uses_the_zone_of_the_cluster() {
    let tokyo = HostTimeZone::detect(Some("Asia/Tokyo"), |_| unreachable!()).unwrap();
    let controller = CronJobController { host_time_zone: tokyo };
    for (annotations, zone, expected) in [
        ("{}", "", "requeue at 43200s"),
        (r#"{"kactor.dev/cron-time-zone":"Local"}"#, "", "requeue at 10800s"),
        (r#"{"kactor.dev/cron-time-zone":"Local"}"#, "zone=UTC", "requeue at 43200s"),
        (r#"{"kactor.dev/cron-time-zone":"Etc/GMT-1"}"#, "", "requeue at 39600s"),
        (r#"{"kactor.dev/cron-time-zone":"Mars"}"#, "", "invalid kactor.dev/cron-time-zone"),
    ] {
        let cluster = format!(
            "ns/kube-system .metadata.annotations={annotations}
             cronjob/c schedule=\"0 12 * * *\" {zone} <- subject"
        );
        let plan = testing::plan(&controller, &cluster, 1000).to_string();
        assert!(plan.contains(expected), "{annotations} {zone}: {plan}");
    }
}

#[test]
fn scheduled_time_annotation_is_in_utc_without_time_zone() {
    let cluster = r#"ns/kube-system .metadata.annotations={"kactor.dev/cron-time-zone":"Asia/Tokyo"}
        cronjob/c schedule="*/10 * * * *" last-schedule=600 <- subject"#;
    let plan = testing::plan(&CronJobController::default(), cluster, 1230);
    let PlanOperation::Create { body } = &plan.requests[0].operation else { panic!("{plan}") };
    assert_eq!(
        body["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"],
        "1970-01-01T00:20:00Z"
    );
}
