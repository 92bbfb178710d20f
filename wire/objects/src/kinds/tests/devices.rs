//! Faults of devices: what there is, and who wants which.

use serde_json::json;

use super::{cells, change, faults, kind, report};

#[test]
fn classes_and_slices() {
    let mut out = faults(
        "deviceclasses",
        json!({"spec": {
            "selectors": [{}], "extendedResourceName": "gpu",
            "config": [{"opaque": {"driver": "d", "parameters": "x"}}],
        }}),
    );
    out += &faults(
        "resourceslices",
        json!({"spec": {
            "driver": "d", "allNodes": true, "nodeName": "n", "pool": {"name": "p"},
            "devices": [{"name": "a", "attributes": {"m": {"int": 1, "bool": true}}}, {"name": "a"}],
        }}),
    );
    expect_test::expect![[r#"
        spec.selectors[0].cel: Required value
        spec.config[0].opaque.parameters: Invalid value: "x": parameters must be a valid JSON object
        spec.extendedResourceName: Invalid value: "gpu": must be a valid extended resource name
        spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero
        spec: Invalid value: "{`nodeName`, `allNodes`}": exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required, but multiple fields are set
        spec.devices[1].name: Duplicate value: "a"
        spec.devices[0].attributes[m]: Invalid value: {"bool":true,"int":1}: exactly one value must be specified
    "#]]
    .assert_eq(&out);
}

#[test]
fn taints_of_a_new_slice_are_as_old_as_it() {
    let taint = |added: &str| json!({"key": "k", "effect": "NoSchedule", "timeAdded": added});
    let (born, earlier) = ("2027-01-15T08:00:00Z", "2026-01-15T08:00:00Z");
    let mut slice = json!({"metadata": {"creationTimestamp": born}, "spec": {"devices": [
        {"name": "a", "taints": [{"key": "k", "effect": "NoSchedule"}, taint(earlier)]}]}});
    (kind("resourceslices").strategy.prepare_create)(&mut slice);
    assert_eq!(slice["spec"]["devices"][0]["taints"], json!([taint(born), taint(earlier)]));
}

#[test]
fn claims() {
    let mut out = faults(
        "resourceclaims",
        json!({"spec": {"devices": {
            "requests": [{"name": "r"}, {"name": "r", "exactly": {"allocationMode": "All", "count": 2}}],
            "constraints": [{"requests": ["x"]}],
        }}}),
    );
    let mut claim = json!({
        "metadata": {"name": "a", "namespace": "default", "uid": "u"},
        "spec": {"devices": {"requests": [
            {"name": "r", "exactly": {"deviceClassName": "c", "tolerations": [{"key": "k"}]}}]}},
    });
    (kind("resourceclaims").strategy.default)(&mut claim);
    assert_eq!(
        claim["spec"]["devices"]["requests"][0]["exactly"],
        json!({"deviceClassName": "c", "allocationMode": "ExactCount", "count": 1,
            "tolerations": [{"key": "k", "operator": "Equal"}]})
    );
    let user = |uid: &str| json!({"resource": "pods", "name": "p", "uid": uid});
    out += &report("resourceclaims", "status", &claim, json!({"reservedFor": [user("1")]})).1;
    let allocation = json!({"devices": {}});
    let used = json!({"allocation": allocation, "reservedFor": [user("1")]});
    let (mut used, wrong) = report("resourceclaims", "status", &claim, used);
    assert_eq!(wrong, "");
    assert_eq!(cells("resourceclaims", &claim), "a|pending|");
    assert_eq!(cells("resourceclaims", &used), "a|allocated,reserved|");
    used["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
    let more = json!({"allocation": allocation, "reservedFor": [user("1"), user("2")]});
    out += &report("resourceclaims", "status", &used, more).1;
    expect_test::expect![[r#"
        spec.devices.requests[1].name: Duplicate value: "r"
        spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required
        spec.devices.requests[1].exactly.deviceClassName: Required value
        spec.devices.requests[1].exactly.count: Invalid value: 2: must not be specified when allocationMode is 'All'
        spec.devices.constraints[0].requests[0]: Invalid value: "x": must be the name of a request in the claim
        spec.devices.constraints[0].matchAttribute: Required value
        status.reservedFor: Forbidden: may not be specified when `allocated` is not set
        status.reservedFor: Forbidden: new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set
    "#]]
    .assert_eq(&out);
}

#[test]
fn a_selector_is_refused_where_it_is_written_and_holds_up_nothing_once_stored() {
    let selectors = |text: &str| json!([{"cel": {"expression": text}}]);
    let wish = json!({"name": "w", "deviceClassName": "c", "selectors": selectors("1")});
    let claim =
        json!({"spec": {"devices": {"requests": [{"name": "r", "firstAvailable": [wish]}]}}});
    let class = json!({"spec": {"selectors": selectors("1")}});
    let why = r#"selectors[0].cel.expression: Invalid value: "1": must evaluate to bool or the unknown type, not int"#;
    for (resource, object, path) in [
        ("deviceclasses", &class, "spec"),
        ("resourceclaims", &claim, "spec.devices.requests[0].firstAvailable[0]"),
        (
            "resourceclaimtemplates",
            &json!({"spec": claim}),
            "spec.spec.devices.requests[0].firstAvailable[0]",
        ),
    ] {
        assert_eq!(faults(resource, object.clone()), format!("{path}.{why}\n"));
        assert!(!change(resource, object, object).contains("selectors"), "{resource}");
    }
    let other = json!({"spec": {"selectors": selectors("2")}});
    assert!(change("deviceclasses", &class, &other).contains("must evaluate to bool"));
}

#[test]
fn a_claim_has_a_hundred_regular_expressions_at_most() {
    let refused = "spec.devices.requests: Forbidden: selectors search by 104 regular expressions, at most 100 may\n";
    for (n_each, expected) in [(25, ""), (26, refused)] {
        let selectors = vec![json!({"cel": {"expression": "device.driver.matches('a')"}}); n_each];
        let request = |name| json!({"name": name, "exactly": {"deviceClassName": "c", "selectors": selectors}});
        let claim = json!({"spec": {"devices": {"requests": (["a", "b", "c", "d"].map(request))}}});
        assert_eq!(faults("resourceclaims", claim), expected);
    }
}
