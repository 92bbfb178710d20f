//! Tests of per-object quota usage.

use kactor_json::json;

use super::*;

#[track_caller]
fn check(key: ResourceKey<'_>, object: Value, expected: &str) {
    let used = object_usage(key, &object, Some(Timestamp::from_seconds(1000)));
    let entries: Vec<String> = used.iter().map(|(name, it)| format!("{name}={it}")).collect();
    assert_eq!(entries.join(" "), expected, "{object}");
    for name in used.keys() {
        assert_eq!(counted_resource(name), key, "{name}");
    }
}

#[test]
fn pods_use_requests_until_terminated() {
    let resources = json!({
        "requests": {"cpu": "1", "memory": "1Gi", "example.com/gpu": "2", "hugepages-2Mi": "4Mi"},
        "limits": {"cpu": "2", "example.com/gpu": "2"},
    });
    let pod =
        json!({"spec": {"containers": [{"resources": resources}], "overhead": {"cpu": "250m"}}});
    let full_usage = "count/pods=1 cpu=1250m hugepages-2Mi=4Mi limits.cpu=2250m memory=1Gi pods=1 requests.cpu=1250m \
               requests.example.com/gpu=2 requests.hugepages-2Mi=4Mi requests.memory=1Gi";
    check(("", "pods"), pod.clone(), full_usage);
    let pod_with = |metadata: Value, phase: &str| {
        let mut pod = pod.clone();
        pod["metadata"] = metadata;
        pod["status"]["phase"] = json!(phase);
        pod
    };
    let terminating = |deletion_seconds: u64| json!({"deletionTimestamp": Timestamp::from_seconds(deletion_seconds).rfc3339(), "deletionGracePeriodSeconds": 30});
    check(("", "pods"), pod_with(json!({}), "Failed"), "count/pods=1");
    check(("", "pods"), pod_with(terminating(970), "Running"), full_usage);
    check(("", "pods"), pod_with(terminating(969), "Running"), "count/pods=1");
}

#[test]
fn resized_pod_uses_the_larger_of_spec_and_status() {
    let resources = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
    for (desired, actual, reason, cpu) in
        [("1", "2", "", 2), ("3", "2", "Deferred", 3), ("3", "2", "Infeasible", 2)]
    {
        let pod = json!({
            "spec": {"containers": [{"name": "c", "resources": resources(desired)}]},
            "status": {
                "containerStatuses": [{"name": "c", "resources": resources(actual)}],
                "conditions": [{"type": "PodResizePending", "reason": reason}],
            },
        });
        let expected = format!("count/pods=1 cpu={cpu} limits.cpu={cpu} pods=1 requests.cpu={cpu}");
        check(("", "pods"), pod, &expected);
    }
}

#[test]
fn service_node_port_usage_depends_on_type() {
    for (spec, load_balancers, ports) in [
        (json!({"type": "ClusterIP"}), 0, 0),
        (json!({"type": "NodePort"}), 0, 2),
        (json!({"type": "LoadBalancer"}), 1, 2),
        (json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false}), 1, 1),
    ] {
        let mut service = json!({"spec": spec});
        service["spec"]["ports"] = json!([{"port": 80, "nodePort": 30000}, {"port": 81}]);
        let expected = format!(
            "count/services=1 services=1 services.loadbalancers={load_balancers} services.nodeports={ports}"
        );
        check(("", "services"), service, &expected);
    }
}

#[test]
fn counts_storage_devices_and_objects() {
    let claim = json!({
        "spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}},
        "status": {"allocatedResources": {"storage": "2Gi"}},
    });
    check(
        ("", "persistentvolumeclaims"),
        claim,
        "count/persistentvolumeclaims=1 \
         gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
         gold.storageclass.storage.k8s.io/requests.storage=2Gi persistentvolumeclaims=1 requests.storage=2Gi",
    );
    let device =
        |count| json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": count});
    let claim = json!({"spec": {"devices": {"requests": [
        {"name": "a", "firstAvailable": [device(1), device(3)]},
        {"name": "b", "exactly": device(2)},
    ]}}});
    check(
        ("resource.k8s.io", "resourceclaims"),
        claim,
        "count/resourceclaims.resource.k8s.io=1 gpu.deviceclass.resource.k8s.io/devices=5",
    );
    check(("", "secrets"), Value::Null, "count/secrets=1 secrets=1");
    check(("apps", "deployments"), Value::Null, "count/deployments.apps=1");
}
