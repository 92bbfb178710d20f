//! Tests for the DRA kinds: DeviceClass, DeviceTaintRule, ResourceSlice and ResourceClaim.

use kactor_json::json;
use kactor_protocol::Timestamp;

use super::{cells, create_errors, kind, update_errors, write_status};
use crate::writes;

#[test]
fn validates_device_classes_and_resource_slices() {
    let mut out = create_errors(
        "deviceclasses",
        json!({"spec": {
            "selectors": [{}], "extendedResourceName": "gpu",
            "config": [{"opaque": {"driver": "d", "parameters": "x"}}],
        }}),
    );
    out += &create_errors(
        "resourceslices",
        json!({"spec": {
            "driver": "d", "allNodes": true, "nodeName": "n", "pool": {"name": "p"},
            "devices": [{"name": "a", "attributes": {"m": {"int": 1, "bool": true}}}, {"name": "a"}],
        }}),
    );
    expect_test::expect![[r#"
        spec.selectors[0].cel: Required value
        spec.config[0].opaque.parameters: Invalid value: "<value omitted>": must be a valid JSON object
        spec.extendedResourceName: Invalid value: "gpu": must be a valid extended resource name
        spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero
        spec: Invalid value: "{`nodeName`, `allNodes`}": exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required, but multiple fields are set
        spec.devices[0].attributes[m]: Invalid value: {"bool":true,"int":1}: exactly one value must be specified
        spec.devices[1]: Duplicate value: "a"
    "#]]
    .assert_eq(&out);
}

#[test]
fn new_taints_get_creation_time() {
    let taint = |added: &str| json!({"key": "k", "effect": "NoSchedule", "timeAdded": added});
    let (created, earlier) = ("2027-01-15T08:00:00Z", "2026-01-15T08:00:00Z");
    let mut slice = json!({"metadata": {"creationTimestamp": created}, "spec": {"devices": [
        {"name": "a", "taints": [{"key": "k", "effect": "NoSchedule"}, taint(earlier)]}]}});
    (kind("resourceslices").strategy.prepare_create)(&mut slice);
    assert_eq!(slice["spec"]["devices"][0]["taints"], json!([taint(created), taint(earlier)]));
}

#[test]
fn validates_resource_claims() {
    let mut out = create_errors(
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
    (kind("resourceclaims").strategy.apply_defaults)(&mut claim);
    assert_eq!(
        claim["spec"]["devices"]["requests"][0]["exactly"],
        json!({"deviceClassName": "c", "allocationMode": "ExactCount", "count": 1,
            "tolerations": [{"key": "k", "operator": "Equal"}]})
    );
    let consumer = |uid: &str| json!({"resource": "pods", "name": "p", "uid": uid});
    out +=
        &write_status("resourceclaims", "status", &claim, json!({"reservedFor": [consumer("1")]}))
            .1;
    let allocation = json!({"devices": {}});
    let reserved = json!({"allocation": allocation, "reservedFor": [consumer("1")]});
    let (mut reserved, errors) = write_status("resourceclaims", "status", &claim, reserved);
    assert_eq!(errors, "");
    assert_eq!(cells("resourceclaims", &claim), "a|pending|");
    assert_eq!(cells("resourceclaims", &reserved), "a|allocated,reserved|");
    reserved["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
    let with_second_consumer =
        json!({"allocation": allocation, "reservedFor": [consumer("1"), consumer("2")]});
    out += &write_status("resourceclaims", "status", &reserved, with_second_consumer).1;
    expect_test::expect![[r#"
        spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required
        spec.devices.requests[1].exactly.deviceClassName: Required value
        spec.devices.requests[1].exactly.count: Invalid value: 2: must not be specified when allocationMode is 'All'
        spec.devices.requests[1]: Duplicate value: "r"
        spec.devices.constraints[0].requests[0]: Invalid value: "x": must be the name of a request in the claim or the name of a request and a subrequest separated by '/'
        spec.devices.constraints[0]: Required value: exactly one of "matchAttribute" or "distinctAttribute" is required
        status.reservedFor: Forbidden: may not be specified when `allocated` is not set
        status.reservedFor: Forbidden: new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set
    "#]]
    .assert_eq(&out);
}

#[test]
fn rejects_invalid_selector_unless_already_stored() {
    let selectors = |text: &str| json!([{"cel": {"expression": text}}]);
    let subrequest = json!({"name": "w", "deviceClassName": "c", "selectors": selectors("1")});
    let claim =
        json!({"spec": {"devices": {"requests": [{"name": "r", "firstAvailable": [subrequest]}]}}});
    let class = json!({"spec": {"selectors": selectors("1")}});
    let detail = r#"selectors[0].cel.expression: Invalid value: "1": must evaluate to bool or the unknown type, not int"#;
    for (resource, object, path) in [
        ("deviceclasses", &class, "spec"),
        ("resourceclaims", &claim, "spec.devices.requests[0].firstAvailable[0]"),
        (
            "resourceclaimtemplates",
            &json!({"spec": claim}),
            "spec.spec.devices.requests[0].firstAvailable[0]",
        ),
    ] {
        assert_eq!(create_errors(resource, object.clone()), format!("{path}.{detail}\n"));
        assert!(!update_errors(resource, object, object).contains("selectors"), "{resource}");
    }
    let other = json!({"spec": {"selectors": selectors("2")}});
    assert!(update_errors("deviceclasses", &class, &other).contains("must evaluate to bool"));
}

#[test]
fn claim_allows_at_most_100_regexes() {
    let error = "spec.devices.requests: Forbidden: selectors use 104 regular expressions; at most 100 are allowed\n";
    for (selectors_per_request, expected) in [(25, ""), (26, error)] {
        let selectors = vec![
            json!({"cel": {"expression": "device.driver.matches('a')"}});
            selectors_per_request
        ];
        let request = |name| json!({"name": name, "exactly": {"deviceClassName": "c", "selectors": selectors}});
        let claim = json!({"spec": {"devices": {"requests": (["a", "b", "c", "d"].map(request))}}});
        assert_eq!(create_errors("resourceclaims", claim), expected);
    }
}

#[test]
fn validates_device_taint_rules() {
    let taint = json!({"key": "k", "effect": "NoExecute"});
    for (spec, expected) in [
        (json!({"taint": taint}), ""),
        (
            json!({"taint": taint, "deviceSelector": {"driver": "x.y", "pool": "a/b", "device": "d"}}),
            "",
        ),
        (json!({"taint": {"key": "k"}}), "spec.taint.effect"),
        (json!({"taint": {"key": "k", "effect": "PreferNoSchedule"}}), "spec.taint.effect"),
        (json!({"taint": {"key": "k", "value": "a b", "effect": "None"}}), "spec.taint.value"),
        (
            json!({"taint": taint, "deviceSelector": {"driver": "a b"}}),
            "spec.deviceSelector.driver",
        ),
        (json!({"taint": taint, "deviceSelector": {"pool": "A"}}), "spec.deviceSelector.pool"),
        (
            json!({"taint": taint, "deviceSelector": {"device": "a.b"}}),
            "spec.deviceSelector.device",
        ),
    ] {
        let errors = create_errors("devicetaintrules", json!({"spec": spec}));
        assert_eq!(errors.split(':').next(), Some(expected), "{errors}");
    }
}

#[test]
fn new_effect_restarts_the_time_of_a_taint_rule() {
    let (added, chosen, now) =
        ("2026-01-01T00:00:00Z", "2026-02-01T00:00:00Z", "2026-03-01T00:00:00Z");
    let rule = |effect: &str, time: &str| {
        json!({"metadata": {"name": "a", "uid": "u", "generation": 1},
            "spec": {"taint": {"key": "k", "effect": effect, "timeAdded": time}}})
    };
    let (kind, old) = (kind("devicetaintrules"), rule("None", added));
    for (mut new, time, generation) in [
        (rule("None", added), added, 1),
        (rule("NoExecute", added), now, 2),
        (rule("NoExecute", chosen), chosen, 2),
    ] {
        (kind.strategy.prepare_update)(&mut new, &old);
        writes::set_timestamps(kind, &mut new, &old, now.parse::<Timestamp>().unwrap());
        assert_eq!(new["spec"]["taint"]["timeAdded"], time);
        assert_eq!(new["metadata"]["generation"], json!(generation));
    }
}

#[test]
fn capacity_policies_may_have_fractions() {
    let range = |default: &str, step: &str| json!({"default": default, "validRange": {"min": "100m", "step": step}});
    for (policy, expected) in [
        (range("300m", "100m"), ""),
        (range("250m", "100m"), "value is not a multiple of a given step (100m) from (100m)"),
        (range("100m", "100u"), "value cannot be represented as a milli value"),
        (range("100m", "0"), "must be greater than zero"),
        (json!({"default": "250m", "validValues": ["250m", "500m"]}), ""),
    ] {
        let device = json!({"name": "a", "allowMultipleAllocations": true,
            "capacity": {"cores": {"value": "1", "requestPolicy": policy}}});
        let slice = json!({"spec": {"driver": "d", "nodeName": "n",
            "pool": {"name": "p", "resourceSliceCount": 1}, "devices": [device]}});
        let errors = create_errors("resourceslices", slice);
        assert_eq!(errors.trim_end().rsplit(": ").next(), Some(expected), "{errors}");
    }
}
