//! Tests for Job and CronJob validation, updates and status.

use kactor_json::{Value, json};

use super::{create_errors, format_errors, kind, update_errors};
use crate::writes::{self, CreateContext};

/// A Job with these fields in its spec.
fn job(fields: Value) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "a:1"}]});
    let mut spec = fields;
    if spec["template"].is_null() {
        spec["template"] = json!({"spec": pod});
    }
    json!({"metadata": {"name": "a"}, "spec": spec})
}

fn created_job(fields: Value) -> Value {
    let (kind, mut job) = (kind("jobs"), job(fields));
    let now = kactor_protocol::Timestamp::EPOCH;
    let context = CreateContext { namespace: "default", uid: "u".into(), now, suffix: "abcde" };
    writes::prepare_create(kind, &mut job, &context).expect("prepared");
    assert_eq!(format_errors(&writes::check_create(kind, &job)), "");
    job
}

#[test]
fn validates_jobs() {
    let without_restart_policy = json!({"spec": {"containers": [{"name": "a", "image": "a:1"}]}});
    let codes = json!({"operator": "In", "values": [5, 0, 5], "containerName": "x"});
    let mut out = String::new();
    for fields in [
        json!({"template": without_restart_policy}),
        json!({"completionMode": "Indexed", "parallelism": 2}),
        json!({"backoffLimitPerIndex": 1, "managedBy": "x"}),
        json!({"podFailurePolicy": {"rules": [{"action": "FailIndex", "onExitCodes": codes}, {"action": "Bogus"}]}}),
        json!({"completionMode": "Indexed", "completions": 3, "successPolicy": {"rules": [
            {"succeededIndexes": "0-1,1"}, {"succeededCount": 4}, {},
        ]}}),
    ] {
        out += &create_errors("jobs", job(fields));
    }
    expect_test::expect![[r#"
        spec.template.spec.restartPolicy: Required value: valid values: "OnFailure", "Never"
        spec.completions: Required value: when completion mode is Indexed
        spec.managedBy: Invalid value: "x": must be a domain-prefixed path (such as "acme.io/foo")
        spec.backoffLimitPerIndex: Invalid value: 1: requires indexed completion mode
        spec.podFailurePolicy.rules[0].action: Invalid value: "FailIndex": requires the backoffLimitPerIndex to be set
        spec.podFailurePolicy.rules[0].onExitCodes.containerName: Invalid value: "x": must be one of the container or initContainer names in the pod template
        spec.podFailurePolicy.rules[0].onExitCodes.values[1]: Invalid value: 0: must not be 0 for the In operator
        spec.podFailurePolicy.rules[0].onExitCodes.values[2]: Duplicate value: 5
        spec.podFailurePolicy.rules[0].onExitCodes.values: Invalid value: [5,0,5]: must be ordered
        spec.podFailurePolicy.rules[1].action: Unsupported value: "Bogus": supported values: "Count", "FailIndex", "FailJob", "Ignore"
        spec.podFailurePolicy.rules[1]: Invalid value: specifying one of OnExitCodes and OnPodConditions is required
        spec.successPolicy.rules[0].succeededIndexes: Invalid value: "0-1,1": error parsing succeededIndexes: non-increasing order, previous: 1, current: 1
        spec.successPolicy.rules[1].succeededCount: Invalid value: 4: must be less than or equal to 3 (the number of specified completions)
        spec.successPolicy.rules[2]: Required value: at least one of succeededCount or succeededIndexes must be specified
    "#]].assert_eq(&out);
}

#[test]
fn generates_job_selector_and_labels() {
    let job = created_job(json!({}));
    let labels = json!({
        "batch.kubernetes.io/controller-uid": "u", "batch.kubernetes.io/job-name": "a",
        "controller-uid": "u", "job-name": "a",
    });
    assert_eq!(job["spec"]["template"]["metadata"]["labels"], labels);
    assert_eq!(job["metadata"]["labels"], labels);
    let selector = json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}});
    assert_eq!(job["spec"]["selector"], selector);
}

#[test]
fn suspended_job_allows_more_updates() {
    let update = |old: &Value, path: &str, value: Value| {
        let (kind, mut new) = (kind("jobs"), old.clone());
        crate::json::set(&mut new, path, value);
        writes::prepare_update(kind, &mut new, old).expect("prepared");
        format_errors(&writes::check_update(kind, &new, old))
    };
    let (running, suspended) = (created_job(json!({})), created_job(json!({"suspend": true})));
    assert_eq!(update(&running, "spec.parallelism", json!(0)), "");
    assert_eq!(
        update(&running, "spec.completions", json!(2)),
        "spec.completions: Invalid value: 2: field is immutable\n"
    );
    let errors_without_selector = update(&running, "spec.selector", Value::Null);
    let (required, rest) = errors_without_selector.split_once('\n').expect("several errors");
    assert_eq!(required, "spec.selector: Required value");
    assert!(rest.contains("`selector` does not match template `labels`\n"), "{rest}");
    assert!(rest.contains("spec.selector: Invalid value: null: field is immutable\n"), "{rest}");
    let (path, node_selector) = ("spec.template.spec.nodeSelector", json!({"disk": "fast"}));
    let errors = update(&running, path, node_selector.clone());
    assert!(errors.starts_with("spec.template: Invalid value: {"), "{errors}");
    assert_eq!(update(&suspended, path, node_selector), "");
    let errors = update(&suspended, "spec.template.spec.hostname", json!("a"));
    assert!(errors.ends_with("field is immutable\n"), "{errors}");
    let indexed = created_job(json!({"completionMode": "Indexed", "completions": 2}));
    assert_eq!(
        update(&indexed, "spec.completions", json!(3)),
        "spec.completions: Invalid value: 3: can only be modified in tandem with spec.parallelism\n"
    );
}

#[test]
fn terminal_conditions_need_prerequisites_and_are_final() {
    let set_status = |old: &Value, status: Value| {
        let (kind, mut new) = (kind("jobs"), old.clone());
        new["status"] = status;
        writes::prepare_subresource(kind, "status", &mut new, old).expect("prepared");
        (format_errors(&writes::check_subresource(kind, "status", &new, old)), new)
    };
    let finished = |conditions: &[&str]| {
        let conditions: Vec<Value> =
            conditions.iter().map(|it| json!({"type": it, "status": "True"})).collect();
        let (start, end) = ("2027-01-15T08:00:00Z", "2027-01-15T08:01:00Z");
        json!({"startTime": start, "completionTime": end, "succeeded": 1, "conditions": conditions})
    };
    let job = created_job(json!({}));
    let mut out = set_status(&job, finished(&["Complete"])).0;
    let (errors, complete) = set_status(&job, finished(&["SuccessCriteriaMet", "Complete"]));
    assert_eq!(errors, "");
    out += &set_status(&complete, json!({})).0;
    expect_test::expect![[r#"
        status.conditions: Invalid value: cannot set Complete=True condition without the SuccessCriteriaMet=true condition
        status.conditions: Invalid value: cannot disable the terminal Complete=True condition
        status.conditions: Invalid value: cannot disable the SuccessCriteriaMet=True condition
        status.startTime: Invalid value: "": field is immutable for unsuspended job once set
        status.succeeded: Invalid value: 0: cannot decrease the succeeded counter
    "#]].assert_eq(&out);
}

#[test]
fn validates_cron_jobs() {
    let cron_job = |name: &str, schedule: &str, job: Value| json!({"metadata": {"name": name}, "spec": {"schedule": schedule, "jobTemplate": job}});
    assert_eq!(create_errors("cronjobs", cron_job("a", "@hourly", job(json!({})))), "");
    let with_selector = job(json!({"manualSelector": true, "selector": {}}));
    let mut invalid = cron_job("a", "* * *", with_selector);
    invalid["spec"]["timeZone"] = json!("../etc");
    invalid["spec"]["concurrencyPolicy"] = json!("Bogus");
    let mut out = create_errors("cronjobs", invalid);
    let schedule_with_zone = "TZ=UTC 0 * * * *";
    out +=
        &create_errors("cronjobs", cron_job(&"a".repeat(53), schedule_with_zone, job(json!({}))));
    expect_test::expect![[r#"
        spec.schedule: Invalid value: "* * *": expected exactly 5 fields, found 3: [* * *]
        spec.timeZone: Invalid value: "../etc": unknown time zone ../etc
        spec.concurrencyPolicy: Unsupported value: "Bogus": supported values: "Allow", "Forbid", "Replace"
        spec.jobTemplate.spec.selector: Invalid value: {}: `selector` will be auto-generated
        spec.jobTemplate.spec.manualSelector: Unsupported value: true: supported values: "false", "nil"
        spec.schedule: Invalid value: "TZ=UTC 0 * * * *": cannot use TZ or CRON_TZ in schedule, use timeZone field instead
        metadata.name: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": must be no more than 52 characters
    "#]].assert_eq(&out);
}

#[test]
fn rejects_unknown_time_zone_unless_already_stored() {
    let in_zone = |zone: &str| json!({"spec": {"schedule": "@hourly", "timeZone": zone, "jobTemplate": job(json!({}))}});
    let (known, unknown) = (in_zone("Europe/Berlin"), in_zone("Europe/Berlim"));
    let expected =
        "spec.timeZone: Invalid value: \"Europe/Berlim\": unknown time zone Europe/Berlim\n";
    assert_eq!(create_errors("cronjobs", known.clone()), "");
    assert_eq!(create_errors("cronjobs", unknown.clone()), expected);
    assert_eq!(update_errors("cronjobs", &known, &unknown), expected);
    assert_eq!(update_errors("cronjobs", &unknown, &unknown), "");
}

proptest::proptest! {
    #[test]
    fn next_time_always_advances(fields in proptest::collection::vec("([*]|[0-9]{1,2}|[a-z]{3})([-/,][0-9]{1,2}){0,2}", 5)) {
        crate::fuzz::schedule(&fields.join(" "));
    }

    #[test]
    fn parsing_never_panics(text in "(@every )?([0-9.]{1,20}(h|m|s|ms|µs|ns)){0,3}|\\PC{0,30}") {
        crate::fuzz::schedule(&text);
    }
}
