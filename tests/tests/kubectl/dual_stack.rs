//! A cluster with IPv4 and IPv6 as its API shows it: nodes' ranges, services of each policy, their endpoints and load balancers.

use kactor_tests::harness::kubectl::newest;
use kactor_tests::harness::{Cluster, Kubectl, Runtime, process, wait_until};
use nix::sys::signal::Signal;

const PODS: &str = "10.244.0.0/16,fd00:10:244::/56";
const SERVICES: &str = "10.96.0.0/16,fd00:10:96::/112";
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

/// Waits until the service's slices have these addresses, in whatever order.
#[track_caller]
fn leads_to(kubectl: &Kubectl, service: &str, expected: &[&str]) {
    let label = format!("kubernetes.io/service-name={service}");
    let addresses = "jsonpath={.items[*].endpoints[*].addresses[*]}";
    kubectl.until(&["get", "endpointslices", "-l", &label, "-o", addresses], |it| {
        let found: Vec<&str> = it.split_whitespace().collect();
        found.len() == expected.len() && expected.iter().all(|it| found.contains(it))
    });
}

fn set_policy(kubectl: &Kubectl, policy: &str) {
    let patch = format!(r#"{{"spec":{{"ipFamilyPolicy":"{policy}"}}}}"#);
    kubectl.ok(&["patch", "service", "plain", "-p", &patch]);
}

#[test]
fn a_dual_stack_cluster_gives_out_both_families_also_after_a_start_without_flags() {
    let mut cluster = Cluster::prepared(Runtime::Hollow);
    cluster.spawn_with(&[
        "--pod-cidr",
        PODS,
        "--service-cidr",
        SERVICES,
        "--load-balancer-pool",
        POOL,
    ]);
    cluster.wait_ready();
    let Some(kubectl) = newest(&cluster) else { return };
    kubectl.give(OBJECTS);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]);
    let ranges = kubectl.field(&format!("node/{}", cluster.node()), ".spec.podCIDRs[*]");
    assert_eq!(ranges, "10.244.0.0/24 fd00:10:244::/64");
    assert_eq!(
        kubectl.field("servicecidr/kubernetes", ".spec.cidrs[*]"),
        SERVICES.replace(',', " ")
    );
    let of_pod = kubectl.field("pod/web", ".status.podIPs[*].ip");
    let (pod4, pod6) = of_pod.split_once(' ').expect("the pod has two addresses");
    assert!(pod4.starts_with("10.244.0.") && pod6.starts_with("fd00:10:244:"), "{of_pod}");

    let addresses = kubectl.field("service/both", ".spec.clusterIPs[*]");
    assert!(addresses.starts_with("fd00:10:96::") && addresses.contains(" 10.96."), "{addresses}");
    leads_to(&kubectl, "both", &[pod4, pod6]);
    leads_to(&kubectl, "plain", &[pod4]);
    let first_family = "jsonpath={.subsets[*].addresses[*].ip}";
    kubectl.until(&["get", "endpoints", "both", "-o", first_family], |it| it == pod6);
    let outside = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    kubectl.until(&["get", "service", "both", "-o", outside], |it| it == "2001:db8::65 192.0.2.65");

    cluster.end(Signal::SIGTERM);
    let others = ["--pod-cidr", PODS, "--service-cidr", "10.96.0.0/16,fd00:1::/112"];
    let refused = process::run(cluster.up().args(others), "");
    assert!(!refused.is_ok() && refused.stderr.contains(SERVICES), "{}", refused.both());
    cluster.restart();
    let status = cluster.kactor(&["status", "-o", "json"]);
    assert!(status.stdout.contains(PODS) && status.stdout.contains(SERVICES), "{}", status.both());

    set_policy(&kubectl, "PreferDualStack");
    let second = format!("ipaddress/{}", kubectl.field("service/plain", ".spec.clusterIPs[1]"));
    assert!(second.starts_with("ipaddress/fd00:10:96::"), "{second}");
    assert_eq!(kubectl.field(&second, ".spec.parentRef.name"), "plain");
    set_policy(&kubectl, "SingleStack");
    assert!(kubectl.refused(&["get", &second]).contains("NotFound"));
    assert_eq!(kubectl.field("service/plain", ".spec.ipFamilies[*]"), "IPv4");

    // An empty folder does not know the networks of what is restored into it.
    let file = cluster.folder().join("a.snapshot").display().to_string();
    assert!(cluster.kactor(&["snapshot", "save", &file]).is_ok());
    cluster.end(Signal::SIGTERM);
    std::fs::remove_dir_all(cluster.data_dir()).expect("it is ours");
    assert!(cluster.kactor(&["snapshot", "restore", &file, "--yes"]).is_ok());
    let refused = process::run(&mut cluster.up(), "");
    assert!(!refused.is_ok() && refused.stderr.contains(SERVICES), "{}", refused.both());
}

#[test]
fn a_cluster_that_was_made_with_ipv4_alone_is_told_that_it_stays_so() {
    let mut cluster = Cluster::start(Runtime::None);
    let kept = cluster.data_dir().join("hosts.json");
    wait_until("its networks are kept", || if kept.exists() { Ok(()) } else { Err(String::new()) });
    cluster.end(Signal::SIGTERM);
    let both = ["--pod-cidr", PODS, "--service-cidr", SERVICES];
    let refused = process::run(cluster.up().args(both), "");
    assert!(!refused.is_ok() && refused.stderr.contains("IPv4 alone"), "{}", refused.both());
}
