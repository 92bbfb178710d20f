//! A dual-stack cluster as seen through the API: node CIDRs, Services of each IP family policy, their endpoints and
//! load balancers.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{Kubectl, NodeRuntime, TestCluster, process, wait_until};
use nix::sys::signal::Signal;

const POD_CIDRS: &str = "10.244.0.0/16,fd00:10:244::/56";
const SERVICE_CIDRS: &str = "10.96.0.0/16,fd00:10:96::/112";
const POOL: &str = "192.0.2.65,2001:db8::65";

const OBJECTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers: [{name: main, image: "web:1"}]
---
apiVersion: v1
kind: Service
metadata: {name: plain}
spec:
  selector: {app: web}
  ports: [{port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: both}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  ipFamilies: [IPv6, IPv4]
  selector: {app: web}
  ports: [{port: 80}]
"#;

/// Waits until the Service's EndpointSlices have these addresses, in any order.
#[track_caller]
fn wait_endpoints(kubectl: &Kubectl, service: &str, expected: &[&str]) {
    let label = format!("kubernetes.io/service-name={service}");
    let addresses = "jsonpath={.items[*].endpoints[*].addresses[*]}";
    kubectl.wait_for(&["get", "endpointslices", "-l", &label, "-o", addresses], |it| {
        let actual: Vec<&str> = it.split_whitespace().collect();
        actual.len() == expected.len() && expected.iter().all(|it| actual.contains(it))
    });
}

fn set_policy(kubectl: &Kubectl, policy: &str) {
    let patch = format!(r#"{{"spec":{{"ipFamilyPolicy":"{policy}"}}}}"#);
    kubectl.ok(&["patch", "service", "plain", "-p", &patch]);
}

#[test]
fn allocates_both_families_also_after_restart_without_flags() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster.spawn_with(&[
        "--pod-cidr",
        POD_CIDRS,
        "--service-cidr",
        SERVICE_CIDRS,
        "--load-balancer-pool",
        POOL,
    ]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.apply(OBJECTS);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]);
    let ranges = kubectl.field(&format!("node/{}", cluster.node()), ".spec.podCIDRs[*]");
    assert_eq!(ranges, "10.244.0.0/24 fd00:10:244::/64");
    assert_eq!(
        kubectl.field("servicecidr/kubernetes", ".spec.cidrs[*]"),
        SERVICE_CIDRS.replace(',', " ")
    );
    let pod_ips = kubectl.field("pod/web", ".status.podIPs[*].ip");
    let (pod4, pod6) = pod_ips.split_once(' ').expect("the pod has two addresses");
    assert!(pod4.starts_with("10.244.0.") && pod6.starts_with("fd00:10:244:"), "{pod_ips}");

    let addresses = kubectl.field("service/both", ".spec.clusterIPs[*]");
    assert!(addresses.starts_with("fd00:10:96::") && addresses.contains(" 10.96."), "{addresses}");
    wait_endpoints(&kubectl, "both", &[pod4, pod6]);
    wait_endpoints(&kubectl, "plain", &[pod4]);
    let first_family = "jsonpath={.subsets[*].addresses[*].ip}";
    kubectl.wait_for(&["get", "endpoints", "both", "-o", first_family], |it| it == pod6);
    let external_ips = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    kubectl.wait_for(&["get", "service", "both", "-o", external_ips], |it| {
        it == "2001:db8::65 192.0.2.65"
    });

    cluster.stop_with(Signal::SIGTERM);
    let different_cidrs = ["--pod-cidr", POD_CIDRS, "--service-cidr", "10.96.0.0/16,fd00:1::/112"];
    let result = process::run(cluster.up_command().args(different_cidrs), "");
    assert!(!result.is_ok() && result.stderr.contains(SERVICE_CIDRS), "{}", result.combined());
    cluster.restart();
    let status = cluster.kactor(&["status", "-o", "json"]);
    assert!(
        status.stdout.contains(POD_CIDRS) && status.stdout.contains(SERVICE_CIDRS),
        "{}",
        status.combined()
    );

    set_policy(&kubectl, "PreferDualStack");
    let second = format!("ipaddress/{}", kubectl.field("service/plain", ".spec.clusterIPs[1]"));
    assert!(second.starts_with("ipaddress/fd00:10:96::"), "{second}");
    assert_eq!(kubectl.field(&second, ".spec.parentRef.name"), "plain");
    set_policy(&kubectl, "SingleStack");
    assert!(kubectl.fails(&["get", &second]).contains("NotFound"));
    assert_eq!(kubectl.field("service/plain", ".spec.ipFamilies[*]"), "IPv4");

    // After a restore into an empty data directory, the CIDR flags are needed only if the restore did not save them.
    let file = cluster.dir().join("a.snapshot").display().to_string();
    assert!(cluster.kactor(&["snapshot", "save", &file]).is_ok());
    cluster.stop_with(Signal::SIGTERM);
    std::fs::remove_dir_all(cluster.data_dir()).expect("failed to remove the data directory");
    assert!(cluster.kactor(&["snapshot", "restore", &file, "--yes"]).is_ok());
    let (settings, aside) = (cluster.data_dir().join("settings.json"), cluster.dir().join("aside"));
    std::fs::rename(&settings, &aside).expect("the restore saved the CIDRs");
    std::fs::remove_dir_all(cluster.data_dir().join("copies")).expect("the settings have a copy");
    let result = process::run(&mut cluster.up_command(), "");
    assert!(!result.is_ok() && result.stderr.contains(SERVICE_CIDRS), "{}", result.combined());
    std::fs::rename(&aside, &settings).expect("failed to move the settings back");
    cluster.restart();
    let status = cluster.kactor(&["status", "-o", "json"]);
    assert!(status.stdout.contains(POD_CIDRS), "{}", status.combined());
}

#[test]
fn ipv4_cluster_keeps_its_cidrs_and_cannot_become_dual_stack() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.spawn_with(&["--pod-cidr=10.42.0.0/16", "--service-cidr=10.43.0.0/16"]);
    cluster.wait_ready();
    let hosts_file = cluster.data_dir().join("hosts.json");
    wait_until("the cluster's CIDRs are persisted", || {
        if hosts_file.exists() { Ok(()) } else { Err(String::new()) }
    });
    cluster.stop_with(Signal::SIGTERM);
    let dual_stack_flags = ["--pod-cidr", POD_CIDRS, "--service-cidr", SERVICE_CIDRS];
    let result = process::run(cluster.up_command().args(dual_stack_flags), "");
    assert!(!result.is_ok() && result.stderr.contains("IPv4-only"), "{}", result.combined());
    cluster.restart();
    let config = cluster.kactor(&["config"]).stdout;
    assert!(config.contains("10.42.0.0/16") && config.contains("10.43.0.0/16"), "{config}");
}
