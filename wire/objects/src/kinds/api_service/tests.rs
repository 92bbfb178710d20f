//! Tests for APIService validation, table output and priorities.

use std::cmp::Reverse;

use kactor_protocol::Timestamp;

use super::*;
use crate::registry::{VersionOrder, registry};

fn remote_api_service(overrides: Value) -> Value {
    let mut service = json!({
        "metadata": {"name": "v1.example.com", "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"group": "example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10,
                 "service": {"namespace": "a", "name": "b"}},
    });
    for (field, value) in json::entries(&overrides, "") {
        service["spec"][field] = value.clone();
    }
    json::prune_nulls(&mut service);
    (STRATEGY.apply_defaults)(&mut service);
    service
}

#[test]
fn validates_spec() {
    assert_eq!(remote_api_service(json!({}))["spec"]["service"]["port"], 443);
    for (overrides, expected) in [
        (json!({}), ""),
        (
            json!({"version": "v2"}),
            r#"metadata.name: Invalid value: "v1.example.com": must be `spec.version+"."+spec.group`: "v2.example.com""#,
        ),
        (
            json!({"groupPriorityMinimum": 20001, "versionPriority": 0}),
            "spec.groupPriorityMinimum: Invalid value: 20001: must be positive and less than 20000, \
             spec.versionPriority: Invalid value: 0: must be positive and less than 1000",
        ),
        (
            json!({"service": {"name": "b", "port": 0}}),
            "spec.service.namespace: Required value, \
             spec.service.port: Invalid value: 0: port is not valid: must be between 1 and 65535, inclusive",
        ),
        (
            json!({"caBundle": "eHl6", "insecureSkipTLSVerify": true}),
            "spec.insecureSkipTLSVerify: Invalid value: true: may not be true if caBundle is present",
        ),
        (
            json!({"service": null, "caBundle": "eHk=", "insecureSkipTLSVerify": true}),
            r#"spec.caBundle: Invalid value: "2 bytes": local APIServices may not have a caBundle, spec.insecureSkipTLSVerify: Invalid value: true: local APIServices may not have insecureSkipTLSVerify"#,
        ),
    ] {
        let errors: Vec<String> =
            validate(&remote_api_service(overrides)).iter().map(|it| it.to_string()).collect();
        assert_eq!(errors.join(", "), expected);
    }
}

#[test]
fn local_api_services_are_available_on_create() {
    let now = Timestamp::from_seconds(1_767_225_600);
    let cells = |service: &Value| (PRINTER.cells)(service, now)[1..3].to_vec();
    let mut core = local_api_service("", "v1");
    assert_eq!(validate(&core), []);
    core["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
    (STRATEGY.prepare_create)(&mut core);
    let condition = &core["status"]["conditions"][0];
    assert_eq!(
        (&condition["reason"], &condition["lastTransitionTime"]),
        (&json!("Local"), &core["metadata"]["creationTimestamp"])
    );
    assert_eq!(cells(&core), ["Local", "True"]);
    let mut other = remote_api_service(json!({}));
    (STRATEGY.prepare_create)(&mut other);
    assert_eq!(cells(&other), ["a/b", "Unknown"]);
    other["status"]["conditions"] =
        json!([{"type": "Available", "status": "False", "reason": "ServiceNotFound"}]);
    assert_eq!(cells(&other), ["a/b", "False (ServiceNotFound)"]);
}

#[test]
fn priorities_match_discovery_order() {
    let discovered = registry().group_versions();
    let discovered: Vec<_> = discovered.into_iter().filter(|it| it.0 != GROUP).collect();
    let mut sorted = discovered.clone();
    sorted.sort_by_key(|(group, version)| {
        let DiscoveryPriority { group: group_priority, version: version_priority } =
            priority(group, version);
        (
            Reverse(group_priority),
            *group,
            Reverse(version_priority),
            Reverse(VersionOrder::of(version)),
        )
    });
    assert_eq!(sorted, discovered);
    assert_eq!(local_api_service("apps", "v1")["metadata"]["labels"][AUTOMANAGED_LABEL], "onstart");
    assert_eq!(
        local_api_service("example.com", "v1")["metadata"]["labels"][AUTOMANAGED_LABEL],
        "true"
    );
}
