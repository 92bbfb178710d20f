//! Tests for Event conversion and validation.

use super::*;
use crate::registry::registry;

fn event() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": "web.1", "namespace": "default"},
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "web", "fieldPath": "spec.containers{a}"},
        "reason": "Started", "message": "Started it\n", "type": "Normal",
        "source": {"component": "agent", "host": "n1"},
        "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:05:00Z", "count": 3,
        "eventTime": null, "reportingComponent": "", "reportingInstance": "",
    })
}

/// events.k8s.io/v1 omits these fields if they are empty.
fn event_without_empty_reporter() -> Value {
    let mut event = event();
    json::remove(&mut event, "reportingComponent");
    json::remove(&mut event, "reportingInstance");
    event
}

#[test]
fn conversion_round_trips() {
    let core = event();
    let events_v1 = to_events_v1(&core);
    expect_test::expect![[r#"{"apiVersion":"events.k8s.io/v1","deprecatedCount":3,"deprecatedFirstTimestamp":"2026-01-01T00:00:00Z","deprecatedLastTimestamp":"2026-01-01T00:05:00Z","deprecatedSource":{"component":"agent","host":"n1"},"eventTime":null,"kind":"Event","metadata":{"name":"web.1","namespace":"default"},"note":"Started it\n","reason":"Started","regarding":{"fieldPath":"spec.containers{a}","kind":"Pod","name":"web","namespace":"default"},"type":"Normal"}"#]].assert_eq(&events_v1.to_string());
    assert_eq!(to_core_v1(&events_v1), event_without_empty_reporter());
}

#[test]
fn both_versions_share_one_storage() {
    let core =
        registry().by_resource("", "v1", "events").and_then(|it| it.storage_info()).expect("core");
    let events_v1 = registry()
        .by_resource("events.k8s.io", "v1", "events")
        .and_then(|it| it.storage_info())
        .expect("new");
    assert_eq!((core.group, core.resource), (events_v1.group, events_v1.resource));
    assert_eq!(
        (events_v1.to_storage)((events_v1.from_storage)(event())),
        event_without_empty_reporter()
    );
}

fn format_errors(errors: &[FieldError]) -> String {
    errors.iter().map(|it| format!("{it}\n")).collect()
}

#[test]
fn event_namespace_must_match_involved_object() {
    let mut core = event();
    assert_eq!(format_errors(&validate(&core, &CORE_FIELD_NAMES)), "");
    core["involvedObject"]["namespace"] = json!("other");
    assert_eq!(
        format_errors(&validate(&core, &CORE_FIELD_NAMES)),
        "involvedObject.namespace: Invalid value: \"other\": does not match event.namespace\n"
    );
    core["involvedObject"] = json!({"kind": "Node", "name": "n1"});
    assert_eq!(
        format_errors(&validate(&core, &CORE_FIELD_NAMES)),
        "",
        "events about cluster-scoped objects go to the default namespace"
    );
}

#[test]
fn new_events_are_validated_strictly_and_legacy_events_stay_updatable() {
    let kind =
        registry().by_resource("events.k8s.io", "v1", "events").expect("the kind is registered");
    let mut new = json!({
        "metadata": {"namespace": "default"}, "regarding": {"namespace": "other"},
        "eventTime": "2026-01-01T00:00:00.000000Z", "note": "x".repeat(1025), "type": "Bogus",
        "series": {"count": 1}, "deprecatedCount": 3,
    });
    expect_test::expect![[r#"
        reportingController: Required value
        reportingController: Invalid value: "": name part must be non-empty
        reportingController: Invalid value: "": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
        reportingInstance: Required value
        action: Required value
        reason: Required value
        message: Invalid value: "": can have at most 1024 characters
        series.count: Invalid value: "": should be at least 2
        series.lastObservedTime: Required value
        type: Invalid value: "": has invalid value: Bogus
        count: Invalid value: "": needs to be unset
    "#]]
    .assert_eq(&format_errors(&kind.validate(&new, None)));
    new["eventTime"] = Value::Null;
    assert!(format_errors(&kind.validate(&new, None)).contains("eventTime: Required value\n"));

    let old = to_events_v1(&event());
    let mut changed = old.clone();
    changed["series"] = json!({"count": 2, "lastObservedTime": "2026-01-01T00:00:00.000000Z"});
    assert_eq!(format_errors(&kind.validate(&changed, Some(&old))), "");
}

#[test]
fn message_is_immutable_only_in_events_v1() {
    let (old, mut new) = (event(), event());
    new["message"] = json!("Something else");
    assert_eq!(format_errors(&(STRATEGY.validate_update)(&new, &old)), "");
    assert_eq!(
        format_errors(&validate_events_v1_update(&to_events_v1(&new), &to_events_v1(&old))),
        "message: Invalid value: \"Something else\": field is immutable\n"
    );
}
