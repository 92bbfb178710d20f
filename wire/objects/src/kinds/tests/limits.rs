//! Tests for LimitRange, ResourceQuota and PriorityClass validation.

use kactor_json::json;

use super::{create_errors, kind, update_errors};
use crate::kinds::priority_class::SYSTEM_CLASSES;

#[test]
fn validates_limit_ranges() {
    let limits = json!([
        {"type": "Container", "min": {"cpu": "2"}, "max": {"cpu": "1"}},
        {"type": "Container", "maxLimitRequestRatio": {"bogus": "500m"}},
        {"type": "Pod", "default": {"cpu": "1"}},
        {"type": "PersistentVolumeClaim"},
        {"type": "Bogus"},
    ]);
    expect_test::expect![[r#"
        spec.limits[0].min[cpu]: Invalid value: "2": min value 2 is greater than max value 1
        spec.limits[0].defaultRequest[cpu]: Invalid value: "1": min value 2 is greater than default request value 1
        spec.limits[0].default[cpu]: Invalid value: "2": min value 2 is greater than default value 1
        spec.limits[1].type: Duplicate value: "Container"
        spec.limits[1].maxLimitRequestRatio[bogus]: Invalid value: "bogus": must be a standard resource type or fully qualified
        spec.limits[1].maxLimitRequestRatio[bogus]: Invalid value: "bogus": must be a standard resource for containers
        spec.limits[1].maxLimitRequestRatio[bogus]: Invalid value: "500m": ratio 500m is less than 1
        spec.limits[2].default: Forbidden: may not be specified when `type` is 'Pod'
        spec.limits[3].limits: Required value: either minimum or maximum storage value is required, but neither was provided
        spec.limits[4].type: Invalid value: "Bogus": must be a standard limit type or fully qualified
    "#]].assert_eq(&create_errors("limitranges", json!({"spec": {"limits": limits}})));
}

#[test]
fn container_defaults_derive_from_min_and_max() {
    let limit = json!({"type": "Container", "max": {"cpu": "1000m"}, "min": {"memory": "1Gi"}});
    let mut range = json!({"spec": {"limits": [limit]}});
    (kind("limitranges").strategy.apply_defaults)(&mut range);
    let limit = &range["spec"]["limits"][0];
    assert_eq!(limit["default"], json!({"cpu": "1"}));
    assert_eq!(limit["defaultRequest"], json!({"cpu": "1", "memory": "1Gi"}));
}

#[test]
fn validates_resource_quotas() {
    let term = json!({"scopeName": "PriorityClass", "operator": "In"});
    let mut out = String::new();
    for spec in [
        json!({"hard": {"pods": "5", "requests.example.com/gpu": "1", "count/pods": "3"}}),
        json!({"hard": {"cpu": "-1", "bogus": "1", "pods": "1.5"}, "scopes": ["BestEffort", "NotBestEffort"]}),
        json!({"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [term]}}),
    ] {
        out += &create_errors("resourcequotas", json!({"spec": spec}));
    }
    let scoped = |scope: &str| json!({"spec": {"hard": {"pods": "1"}, "scopes": [scope]}});
    out += &update_errors("resourcequotas", &scoped("BestEffort"), &scoped("Terminating"));
    expect_test::expect![[r#"
        spec.hard[bogus]: Invalid value: "bogus": must be a standard resource type or fully qualified
        spec.hard[bogus]: Invalid value: "bogus": must be a standard resource for quota
        spec.hard[cpu]: Invalid value: "-1": must be greater than or equal to 0
        spec.hard[pods]: Invalid value: "1500m": must be an integer
        spec.scopes: Invalid value: ["BestEffort","NotBestEffort"]: conflicting scopes
        spec.scopes: Invalid value: ["BestEffort","NotBestEffort"]: unsupported scope applied to resource
        spec.scopeSelector.matchExpressions.values: Required value: must be at least one value when `operator` is 'In' or 'NotIn' for scope selector
        spec.scopes: Invalid value: ["Terminating"]: field is immutable
    "#]].assert_eq(&out);
}

#[test]
fn validates_priority_classes() {
    let class = |name: &str, value: i64| json!({"metadata": {"name": name}, "value": value});
    for (name, value, _) in SYSTEM_CLASSES {
        assert_eq!(create_errors("priorityclasses", class(name, *value)), "");
    }
    let mut out = create_errors("priorityclasses", class("a", 1_000_000_001));
    out += &create_errors("priorityclasses", class("system-node-critical", 1));
    out += &create_errors("priorityclasses", class("system-custom", 1));
    out += &update_errors("priorityclasses", &class("a", 1), &class("a", 2));
    expect_test::expect![[r#"
        value: Forbidden: maximum allowed value of a user defined priority is 1000000000
        metadata.name: Forbidden: priority class names with 'system-' prefix are reserved for system use only. error: value of system-node-critical PriorityClass must be 2000001000
        metadata.name: Forbidden: priority class names with 'system-' prefix are reserved for system use only. error: system-custom is not a known system priority class
        value: Forbidden: may not be changed in an update.
    "#]].assert_eq(&out);
}
