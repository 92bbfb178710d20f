//! Tests for cross-field validation of pods and related kinds. kube-apiserver rejects the same objects.

use kactor_json::{Value, json};

use super::{create_errors, update_errors, write_status};
use crate::json;

/// A pod with these fields in its container and its spec.
pub(super) fn pod(container: Value, mut spec: Value) -> Value {
    let mut merged = json!({"name": "c", "image": "c:1"});
    json::ensure_object(&mut merged).extend(container.as_object().cloned().unwrap_or_default());
    spec["containers"] = json!([merged]);
    json!({"spec": spec})
}

/// Reduces each error to its path and type.
pub(super) fn error_paths(errors: &str) -> Vec<String> {
    errors.lines().map(|it| it.splitn(3, ": ").take(2).collect::<Vec<_>>().join(": ")).collect()
}

#[track_caller]
fn assert_pod_errors(container: Value, spec: Value, expected: &[&str]) {
    assert_eq!(error_paths(&create_errors("pods", pod(container, spec))), expected);
}

fn required_node_affinity(terms: Value) -> Value {
    json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}})
}

#[test]
fn container_claims_must_exist_and_be_unique() {
    let with_claims = |claims: Value| json!({"resources": {"claims": claims}});
    let pod_claims = || json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "a"}]});
    let by_requests = json!([{"name": "gpu", "request": "a"}, {"name": "gpu", "request": "b"}]);
    assert_pod_errors(with_claims(by_requests), pod_claims(), &[]);
    assert_pod_errors(
        with_claims(json!([{"name": "missing"}])),
        pod_claims(),
        &["spec.containers[0].resources.claims[0]: Not found"],
    );
    let twice = json!([{"name": "gpu", "request": "a"}, {"name": "gpu"}]);
    assert_pod_errors(
        with_claims(twice),
        pod_claims(),
        &["spec.containers[0].resources.claims[1]: Duplicate value"],
    );
    let invalid = json!([{"name": "a"}, {"name": "a", "resourceClaimName": "a", "resourceClaimTemplateName": "a"}]);
    assert_pod_errors(
        json!({}),
        json!({"resourceClaims": invalid}),
        &[
            "spec.resourceClaims[0]: Invalid value",
            "spec.resourceClaims[1].name: Duplicate value",
            "spec.resourceClaims[1]: Invalid value",
        ],
    );
}

#[test]
fn pod_level_resources_must_cover_containers() {
    let container = || json!({"resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}});
    let with_resources = |resources: Value| json!({"resources": resources});
    assert_pod_errors(container(), with_resources(json!({"limits": {"cpu": "2"}})), &[]);
    assert_pod_errors(
        container(),
        with_resources(json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "1"}})),
        &[
            "spec.resources.requests[cpu]: Invalid value",
            "spec.resources.containers[0][cpu].limits: Invalid value",
        ],
    );
    let disk = with_resources(json!({"requests": {"ephemeral-storage": "1Gi"}}));
    assert_pod_errors(
        json!({}),
        disk,
        &["spec.resources.requests[ephemeral-storage]: Unsupported value"],
    );
    assert_pod_errors(
        with_resources(json!({"limits": {"cpu": "1", "hugepages-2Mi": "3Mi"}})),
        json!({}),
        &[
            "spec.containers[0].resources.limits[hugepages-2Mi]: Invalid value",
            "spec.containers[0].resources.requests[hugepages-2Mi]: Invalid value",
        ],
    );
}

#[test]
fn validates_sleep_hooks_and_restart_rules() {
    let with_sleep_hook =
        |seconds: i64| json!({"lifecycle": {"preStop": {"sleep": {"seconds": seconds}}}});
    assert_pod_errors(with_sleep_hook(30), json!({}), &[]);
    assert_pod_errors(
        with_sleep_hook(31),
        json!({}),
        &["spec.containers[0].lifecycle.preStop.sleep: Invalid value"],
    );
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
    assert_pod_errors(
        json!({"restartPolicy": "Never", "restartPolicyRules": [rule]}),
        json!({}),
        &[],
    );
    assert_pod_errors(
        json!({"restartPolicyRules": [{"action": "Again"}]}),
        json!({}),
        &[
            "spec.containers[0].restartPolicy: Required value",
            "spec.containers[0].restartPolicyRules[0].action: Unsupported value",
            "spec.containers[0].restartPolicyRules[0].exitCodes: Required value",
        ],
    );
}

#[test]
fn validates_volume_sources_and_duplicate_paths() {
    let file = json!({"name": "a", "items": [{"key": "k", "path": "p"}]});
    let volumes = json!([
        {"name": "a", "projected": {"sources": [{"secret": file}, {"configMap": file}]}},
        {"name": "b", "projected": {"sources": [{"secret": {"name": "a"}, "configMap": {"name": "a"}}]}},
        {"name": "c", "nfs": {"server": "s", "path": "relative"}},
        {"name": "d", "iscsi": {"iqn": "iqn.2001-04.com.example:a", "lun": 1, "chapAuthSession": true}},
    ]);
    assert_pod_errors(
        json!({}),
        json!({"volumes": volumes}),
        &[
            "spec.volumes[0].projected: Invalid value",
            "spec.volumes[1].projected.sources[0]: Forbidden",
            "spec.volumes[2].nfs.path: Invalid value",
            "spec.volumes[3].iscsi.targetPortal: Required value",
            "spec.volumes[3].iscsi.secretRef: Required value",
        ],
    );
}

#[test]
fn validates_node_selector_terms() {
    let requirement =
        |key: &str, value: &str| json!([{"key": key, "operator": "In", "values": [value]}]);
    let n_errors = |term: Value| {
        let spec = json!({"affinity": required_node_affinity(json!([term]))});
        create_errors("pods", pod(json!({}), spec)).lines().count()
    };
    assert_eq!(n_errors(json!({"matchFields": requirement("metadata.name", "n1")})), 0);
    assert_eq!(n_errors(json!({"matchFields": requirement("spec.providerID", "n1")})), 1);
    assert_eq!(n_errors(json!({"matchExpressions": requirement("zone", "a, b")})), 1);
}

#[test]
fn gated_pod_can_only_narrow_node_affinity() {
    let key_exists = |key: &str| json!({"key": key, "operator": "Exists"});
    let gated = |terms: Value| {
        let gates = json!([{"name": "example.com/g"}]);
        pod(json!({}), json!({"schedulingGates": gates, "affinity": required_node_affinity(terms)}))
    };
    let old = gated(json!([{"matchExpressions": [key_exists("a")]}]));
    let narrowed = gated(json!([{"matchExpressions": [key_exists("a"), key_exists("b")]}]));
    assert_eq!(update_errors("pods", &old, &narrowed), "");
    assert!(update_errors("pods", &narrowed, &old).contains("only additions are allowed"));
    let widened = gated(
        json!([{"matchExpressions": [key_exists("a")]}, {"matchExpressions": [key_exists("b")]}]),
    );
    assert!(update_errors("pods", &old, &widened).contains("no additions/deletions"));
}

#[test]
fn container_restart_policy_overrides_pod_policy() {
    let state = |state: Value| json!({"containerStatuses": [{"name": "c", "state": state}]});
    let restart_errors = |container: Value| {
        let mut terminated = pod(container, json!({"restartPolicy": "Never"}));
        terminated["metadata"] = json!({"name": "a", "namespace": "default", "uid": "u"});
        terminated["status"] = state(json!({"terminated": {"exitCode": 1}}));
        write_status("pods", "status", &terminated, state(json!({"running": {}}))).1
    };
    assert_eq!(restart_errors(json!({"restartPolicy": "OnFailure"})), "");
    assert!(restart_errors(json!({})).contains("may not be transitioned to non-terminated state"));
}

#[test]
fn stored_error_does_not_block_other_changes() {
    let endpoints = |hostname: &str, port: i64| {
        let addresses = json!([{"ip": "192.0.2.1", "hostname": hostname}]);
        json!({"subsets": [{"addresses": addresses, "ports": [{"port": port}]}]})
    };
    let expected = ["subsets[0].addresses[0].hostname: Invalid value"];
    let stored = endpoints("Invalid Hostname", 80);
    assert_eq!(error_paths(&create_errors("endpoints", stored.clone())), expected);
    assert_eq!(update_errors("endpoints", &stored, &endpoints("Invalid Hostname", 81)), "");
    assert_eq!(
        error_paths(&update_errors("endpoints", &stored, &endpoints("Also Invalid", 80))),
        expected
    );
}

#[test]
fn pod_cidr_and_pod_cidrs_stay_in_sync() {
    let (ipv4_cidr, ipv6_cidr) = ("10.244.1.0/24", "fd00::/64");
    for (spec, cidrs) in [
        (json!({"podCIDR": ipv4_cidr}), json!([ipv4_cidr])),
        (json!({"podCIDRs": [ipv4_cidr, ipv6_cidr]}), json!([ipv4_cidr, ipv6_cidr])),
        (
            json!({"podCIDR": ipv4_cidr, "podCIDRs": [ipv4_cidr, ipv6_cidr]}),
            json!([ipv4_cidr, ipv6_cidr]),
        ),
        (json!({"podCIDR": ipv4_cidr, "podCIDRs": [ipv6_cidr]}), json!([ipv4_cidr])),
    ] {
        let mut node = json!({"spec": spec});
        super::kind("nodes").apply_defaults(&mut node);
        assert_eq!(node["spec"], json!({"podCIDR": ipv4_cidr, "podCIDRs": cidrs}));
    }
    let errors = create_errors("nodes", json!({"spec": {"podCIDR": "10.244.1.0"}}));
    assert_eq!(error_paths(&errors), ["spec.podCIDRs[0]: Invalid value"]);
}
