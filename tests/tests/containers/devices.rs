//! Pods with devices, from a device plugin and from ResourceClaims that a DRA driver prepares.

use kactor_devices::messages::ReportedDeviceHealth;
use kactor_runtime::env::HostRuntime;
use kactor_tests::harness::kubectl::newest_kubectl;

use super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

#[path = "../../../node/devices/tests/devices/plugin.rs"]
#[allow(dead_code, reason = "only the tests of the devices crate use all of this module")]
mod plugin;

/// The health of the first device of a pod.
const HEALTH: &str = ".status.containerStatuses[0].allocatedResourcesStatus[0].resources[0].health";
const ONE_GPU: &str = "resources: {limits: {example.com/gpu: 1}}";

#[test]
fn pod_holds_plugin_device_until_deleted() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = HostRuntime::start();
    let kubelet_dir = cluster.dir().join("drivers");
    let started = runtime.block_on(plugin::GpuPlugin::start(runtime.env(), &kubelet_dir, "gpu0"));
    let plugin = started.unwrap();
    let allocatable = r"jsonpath={.status.allocatable.example\.com/gpu}";
    kubectl.wait_for(&["get", "node", cluster.node(), "-o", allocatable], |it| it == "1");

    let script = "echo $GPUS; test -c /dev/gpu0 && echo exists; exec sleep 100000";
    kubectl.set_up(&pod_manifest("first", script, ONE_GPU, ""));
    wait_pod_ready(&kubectl, "first");
    kubectl.wait_for(&["logs", "first"], |it| it == "gpu0\nexists\n");
    let node_name = format!("nodeName: {}", cluster.node());
    kubectl.set_up(&pod_manifest("second", script, ONE_GPU, &node_name));
    wait_pod_field(&kubectl, "second", ".status.reason", |it| it == "UnexpectedAdmissionError");
    kubectl.set_up(&pod_manifest("third", script, ONE_GPU, ""));
    let message_path = ".status.conditions[?(@.type==\"PodScheduled\")].message";
    wait_pod_field(&kubectl, "third", message_path, |it| {
        it.contains("Insufficient example.com/gpu")
    });
    kubectl.ok(&["delete", "pod", "first"]);
    wait_pod_ready(&kubectl, "third");
    wait_pod_field(&kubectl, "third", HEALTH, |it| it == "Healthy");
    plugin.mark_unhealthy("gpu0");
    wait_pod_field(&kubectl, "third", HEALTH, |it| it == "Unhealthy");
}

const DRA_OBJECTS: &str = r#"
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: dra.example.com}
spec:
  extendedResourceName: example.com/fpga
  selectors: [{cel: {expression: "device.driver == 'dra.example.com'"}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: test-slice}
spec:
  driver: dra.example.com
  nodeName: NODE
  pool: {name: NODE, generation: 1, resourceSliceCount: 1}
  devices: [{name: d0}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: one}
spec: {spec: {devices: {requests: [{name: one, exactly: {deviceClassName: dra.example.com}}]}}}
---
"#;

#[test]
fn resource_claim_is_created_allocated_prepared_and_released() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = HostRuntime::start();
    let kubelet_dir = cluster.dir().join("drivers");
    let driver = runtime.block_on(plugin::start_driver(runtime.env(), &kubelet_dir)).unwrap();
    kubectl.set_up(&DRA_OBJECTS.replace("NODE", cluster.node()));
    let spec = "resourceClaims: [{name: x, resourceClaimTemplateName: one}]";
    let container_resources = "resources: {claims: [{name: x}]}";
    kubectl.set_up(&pod_manifest("claims", "exec sleep 100000", container_resources, spec));
    wait_pod_ready(&kubectl, "claims");
    let claims = ["get", "resourceclaims", "--no-headers"];
    assert!(kubectl.ok(&claims).contains("allocated,reserved"));
    assert_eq!(driver.lock().prepared.len(), 1);
    kubectl.ok(&["delete", "pod", "claims"]);
    assert!(
        driver.lock().prepared.is_empty(),
        "a pod is only removed after its claims are unprepared"
    );
    kubectl.wait_for(&claims, str::is_empty);
}

const TAINT_RULE: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: repair}
spec: {deviceSelector: {device: d0}, taint: {key: example.com/repair, effect: None}}
";

#[test]
fn extended_resource_from_a_driver_reports_health_and_is_evicted_by_a_rule() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = HostRuntime::start();
    let kubelet_dir = cluster.dir().join("drivers");
    let driver = runtime.block_on(plugin::start_driver(runtime.env(), &kubelet_dir)).unwrap();
    driver.lock().serves_all_requests = true;
    kubectl.set_up(&DRA_OBJECTS.replace("NODE", cluster.node()));
    let resources = "resources: {limits: {example.com/fpga: 1}}";
    kubectl.set_up(&pod_manifest("fpga", "exec sleep 100000", resources, ""));
    wait_pod_ready(&kubectl, "fpga");
    assert_eq!(driver.lock().prepared.len(), 1);

    wait_pod_field(&kubectl, "fpga", HEALTH, |it| it == "Unknown");
    driver.lock().report_health(ReportedDeviceHealth::UNHEALTHY, "too hot", 600);
    wait_pod_field(&kubectl, "fpga", &HEALTH.replace("health", "message"), |it| it == "too hot");

    kubectl.set_up(TAINT_RULE);
    let message =
        ["get", "devicetaintrule/repair", "-o", "jsonpath={.status.conditions[*].message}"];
    kubectl.wait_for(&message, |it| it.contains("1 pod would be evicted in 1 namespace"));
    kubectl.apply(&TAINT_RULE.replace("None", "NoExecute"));
    kubectl.wait_for_failure(&["get", "pod", "fpga"], "not found");
    assert!(driver.lock().prepared.is_empty());
    kubectl.wait_for(&["get", "resourceclaims", "--no-headers"], str::is_empty);
}
