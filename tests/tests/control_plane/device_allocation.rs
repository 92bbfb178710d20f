//! Tests of how the scheduler allocates DRA devices. The tests publish the ResourceSlices and device statuses
//! themselves, and stop at the binding, because the hollow nodes have no driver.

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::{NodeRuntime, TestCluster};
use serde_json::{Value, json};

const API_VERSION: &str = "resource.k8s.io/v1";

fn create(kubectl: &Kubectl, items: &[Value]) {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    kubectl.ok_with_stdin(&["create", "-f", "-"], &list.to_string());
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn driver(class: &str) -> String {
    format!("{class}.example.com")
}

/// A class with a driver of its own, so that the checks do not share devices.
fn class(name: &str) -> Value {
    let expression = format!("device.driver == '{}'", driver(name));
    object("DeviceClass", name, json!({"selectors": [{"cel": {"expression": expression}}]}))
}

/// The slices of the class's only pool. Each of `contents` has the devices or the counters of one slice.
fn pool(class: &str, contents: &[Value]) -> Vec<Value> {
    let slice = |(index, content): (usize, &Value)| {
        let mut spec = content.clone();
        spec["driver"] = driver(class).into();
        spec["allNodes"] = true.into();
        spec["pool"] = json!({"name": "p", "generation": 1, "resourceSliceCount": contents.len()});
        object("ResourceSlice", &format!("{class}-{index}"), spec)
    };
    contents.iter().enumerate().map(slice).collect()
}

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [{"name": "main", "image": "x"}]},
    })
}

/// A claim with one request, and a pod of the same name that uses it.
fn claim_and_pod(name: &str, exactly: &Value) -> Vec<Value> {
    let spec = json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}});
    let mut pod = pod(name);
    pod["spec"]["resourceClaims"] = json!([{"name": "c", "resourceClaimName": name}]);
    vec![object("ResourceClaim", name, spec), pod]
}

fn wait_for_field(kubectl: &Kubectl, object: &str, path: &str, text: &str) -> String {
    let args = ["get", object, "-o", &format!("jsonpath={{{path}}}")];
    kubectl.wait_for(&args, |it| !it.is_empty() && it.contains(text))
}

fn wait_until_bound(kubectl: &Kubectl, pod: &str) -> String {
    wait_for_field(kubectl, &format!("pod/{pod}"), ".spec.nodeName", "")
}

fn wait_until_out_of_devices(kubectl: &Kubectl, pod: &str) {
    let path = ".status.conditions[*].message";
    wait_for_field(kubectl, &format!("pod/{pod}"), path, "cannot allocate all claims");
}

fn allocation(kubectl: &Kubectl, claim: &str) -> Value {
    kubectl.json(&["get", "resourceclaim", claim])["status"]["allocation"].clone()
}

fn delete_pod(kubectl: &Kubectl, name: &str) {
    kubectl.ok(&["delete", "pod", name, "--grace-period=0", "--force"]);
}

fn with_cluster(test: fn(&Kubectl)) {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    if let Some(kubectl) = newest_kubectl(&cluster) {
        test(&kubectl);
    }
}

#[test]
fn pods_share_a_gpu_until_its_memory_is_used_up() {
    with_cluster(|kubectl| {
        let policy = json!({"default": "4Gi", "validRange": {"min": "4Gi", "step": "4Gi"}});
        let gpu = json!({"name": "gpu", "allowMultipleAllocations": true,
            "capacity": {"memory": {"value": "16Gi", "requestPolicy": policy}}});
        let request =
            json!({"deviceClassName": "shared", "capacity": {"requests": {"memory": "5Gi"}}});
        let objects = [
            vec![class("shared")],
            pool("shared", &[json!({"devices": [gpu]})]),
            claim_and_pod("a", &request),
            claim_and_pod("b", &request),
        ];
        create(kubectl, &objects.concat());
        let [a, b] = ["a", "b"].map(|name| {
            wait_until_bound(kubectl, name);
            allocation(kubectl, name)["devices"]["results"][0].clone()
        });
        assert_eq!(a["consumedCapacity"], json!({"memory": "8Gi"}));
        assert_ne!(a["shareID"], b["shareID"]);

        create(kubectl, &claim_and_pod("c", &request));
        wait_until_out_of_devices(kubectl, "c");
        delete_pod(kubectl, "a");
        wait_until_bound(kubectl, "c");
    });
}

#[test]
fn partition_keeps_the_whole_gpu_from_being_allocated() {
    with_cluster(|kubectl| {
        let counters = |amount: &str| json!({"memory": {"value": amount}});
        let device = |name: &str, amount: &str| {
            json!({"name": name, "capacity": counters(amount),
                "consumesCounters": [{"counterSet": "gpu", "counters": counters(amount)}]})
        };
        let slices = [
            json!({"sharedCounters": [{"name": "gpu", "counters": counters("16Gi")}]}),
            json!({"devices": [device("half", "8Gi"), device("whole", "16Gi")]}),
        ];
        let request = |amount: &str| json!({"deviceClassName": "mig", "capacity": {"requests": {"memory": amount}}});
        let objects =
            [vec![class("mig")], pool("mig", &slices), claim_and_pod("small", &request("8Gi"))];
        create(kubectl, &objects.concat());
        wait_until_bound(kubectl, "small");
        create(kubectl, &claim_and_pod("large", &request("16Gi")));
        wait_until_out_of_devices(kubectl, "large");
        delete_pod(kubectl, "small");
        wait_until_bound(kubectl, "large");
        assert_eq!(allocation(kubectl, "large")["devices"]["results"][0]["device"], "whole");
    });
}

#[test]
fn pod_waits_for_binding_conditions_and_leaves_a_failed_device() {
    with_cluster(|kubectl| {
        let device = |name: &str| {
            json!({"name": name, "bindsToNode": true,
                "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]})
        };
        let report = |device: &str, kind: &str| {
            let condition = json!({"type": kind, "status": "True", "reason": "Test", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let patch = json!({"status": {"devices": [
                {"driver": driver("fabric"), "pool": "p", "device": device, "conditions": [condition]},
            ]}});
            let patch = format!("--patch={patch}");
            kubectl.ok(&[
                "patch",
                "resourceclaim/a",
                "--subresource=status",
                "--type=merge",
                &patch,
            ]);
        };
        let wait_for_device = |name: &str| {
            let path = ".status.allocation.devices.results[*].device";
            wait_for_field(kubectl, "resourceclaim/a", path, name);
        };
        let objects = [
            vec![class("fabric")],
            pool("fabric", &[json!({"devices": [device("first"), device("second")]})]),
            claim_and_pod("a", &json!({"deviceClassName": "fabric"})),
        ];
        create(kubectl, &objects.concat());
        wait_for_device("first");
        wait_for_field(kubectl, "events", ".items[*].reason", "BindingConditionsPending");

        let rule = json!({
            "deviceSelector": {"driver": driver("fabric"), "device": "first"},
            "taint": {"key": "example.com/broken", "effect": "NoSchedule"},
        });
        create(kubectl, &[object("DeviceTaintRule", "broken", rule)]);
        report("first", "Broken");
        wait_for_device("second");
        assert_eq!(kubectl.field("pod/a", ".spec.nodeName"), "");

        report("second", "Attached");
        let node = wait_until_bound(kubectl, "a");
        let allocation = allocation(kubectl, "a");
        assert!(allocation["allocationTimestamp"].is_string(), "{allocation}");
        let term = &allocation["nodeSelector"]["nodeSelectorTerms"][0];
        assert_eq!(term["matchFields"][0]["values"], json!([node]));
    });
}

#[test]
fn device_class_provides_an_extended_resource() {
    with_cluster(|kubectl| {
        let pod_with = |name: &str, resource: &str| {
            let mut pod = pod(name);
            pod["spec"]["containers"][0]["resources"]["limits"][resource] = "1".into();
            pod
        };
        create(kubectl, &[pod_with("a", "example.com/gpu")]);
        let path = ".status.conditions[*].message";
        wait_for_field(kubectl, "pod/a", path, "Insufficient example.com/gpu");

        let mut gpus = class("gpu");
        gpus["spec"]["extendedResourceName"] = "example.com/gpu".into();
        create(
            kubectl,
            &[pool("gpu", &[json!({"devices": [{"name": "only"}]})]), vec![gpus]].concat(),
        );
        wait_until_bound(kubectl, "a");
        let status =
            kubectl.json(&["get", "pod", "a"])["status"]["extendedResourceClaimStatus"].clone();
        let mapping = json!({"containerName": "main", "resourceName": "example.com/gpu",
            "requestName": "container-0-request-0"});
        assert_eq!(status["requestMappings"], json!([mapping]));
        let claim = status["resourceClaimName"].as_str().unwrap();
        assert_eq!(allocation(kubectl, claim)["devices"]["results"][0]["device"], "only");

        create(kubectl, &[pod_with("b", "deviceclass.resource.kubernetes.io/gpu")]);
        wait_until_out_of_devices(kubectl, "b");
        delete_pod(kubectl, "a");
        wait_until_bound(kubectl, "b");
    });
}
