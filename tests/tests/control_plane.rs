//! Black-box tests of the control plane: a panic in a reconcile only retries that key, cluster DNS has its Service, and
//! in test builds messages between the node and the control actors are serialized.

mod device_allocation;
mod every_kind;
mod quarantine;

use kactor_tests::harness::kubectl::{self, Kubectl, with_each_kubectl};
use kactor_tests::harness::{NodeRuntime, TestCluster, binary, skip, wait_until};
use serde_json::Value;

/// Returns the actor's own state from `kactor inspect ACTOR`.
fn inspect(cluster: &TestCluster, actor: &str) -> Value {
    // The reply has no state if the actor takes more than a second to report it.
    wait_until("the actor reports its state", || {
        let result = cluster.kactor(&["inspect", actor, "-o", "json"]);
        assert!(result.is_ok(), "{}", result.combined());
        let reply: Value = serde_json::from_str(&result.stdout).unwrap();
        let state = find(&reply, "state").and_then(Value::as_str);
        state.and_then(|it| serde_json::from_str(it).ok()).ok_or_else(|| format!("{reply:#}"))
    })
}

fn find<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    match value {
        Value::Object(fields) => {
            fields.get(name).or_else(|| fields.values().find_map(|it| find(it, name)))
        }
        Value::Array(items) => items.iter().find_map(|it| find(it, name)),
        _ => None,
    }
}

#[test]
fn panic_in_reconcile_only_retries_that_key() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let key = "/apps/deployments/default/panics";
    cluster.set_env("KACTOR_TEST_PANIC", &format!("deployment-controller {key} 3"));
    cluster.spawn();
    cluster.wait_ready();
    let Some(binary) = kubectl::kubectl_binaries().into_iter().next_back() else {
        return skip("there is no kubectl in the directory KUBECTLS, in KUBECTL or in PATH");
    };
    let kubectl = Kubectl::new(binary, &cluster, &cluster.kubeconfig(), "default");
    for name in ["panics", "healthy"] {
        kubectl.ok(&["create", "deployment", name, "--image=x", "--replicas=2"]);
    }
    for name in ["healthy", "panics"] {
        kubectl.ok(&["rollout", "status", &format!("deployment/{name}"), "--timeout=60s"]);
    }
    let state = inspect(&cluster, "controller/deployment");
    assert_eq!(state["panics"], 3, "exactly the injected panics happened: {state:#}");
    assert!(state["lastPanic"].as_str().unwrap().starts_with(key), "{state:#}");
    let why = cluster.kactor(&["why", "deployment/panics", "-v"]);
    assert!(why.stdout.contains("reconcile panic injected by a test"), "{}", why.combined());
}

#[test]
fn kube_dns_service_exists_and_is_recreated() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        let kubectl = kubectl.with_namespace("kube-system");
        let service_uid = |other_than: &str| {
            let path = "jsonpath={.spec.clusterIP} {.metadata.uid}";
            let output = kubectl.run(&["get", "service", "kube-dns", "-o", path]);
            match output.stdout.split_once(' ') {
                Some(("10.96.0.10", uid)) if uid != other_than => Ok(uid.to_owned()),
                _ => Err(output.combined()),
            }
        };
        let uid = wait_until("kube-dns has its ClusterIP", || service_uid(""));
        assert_eq!(kubectl.field("service/kube-dns", ".spec.ports[*].name"), "dns dns-tcp");
        kubectl.ok(&["delete", "service", "kube-dns"]);
        wait_until("kube-dns is recreated", || service_uid(&uid));
        let services = kubectl.ok(&["get", "service", "-A"]);
        assert!(services.contains("kubernetes") && services.contains("kube-dns"), "{services}");
        let info = kubectl.ok(&["cluster-info"]);
        assert!(info.contains("services/kube-dns:dns/proxy"), "{info}");
    });
}

#[test]
fn test_builds_encode_local_messages() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let status = cluster.kactor(&["status", "-o", "json"]);
    let status: Value = serde_json::from_str(&status.stdout).unwrap();
    // The JSON field `letters` says whether messages between local actors are serialized (`encoded`) or passed by value
    // (`moved`).
    let is_debug_build = cfg!(debug_assertions) && binary::kactor() == binary::kactor_with_hooks();
    let expected = if is_debug_build { "encoded" } else { "moved" };
    let local_delivery_mode = find(&status, "letters");
    assert_eq!(local_delivery_mode.unwrap(), expected, "{status:#}");
}

#[test]
fn programs_script_the_pods_of_every_hollow_node() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let file = tempfile::NamedTempFile::new().unwrap();
    let programs = "programs: [{image: job, start: 10ms, ends: {after: 10ms, code: 7}}]";
    std::fs::write(&file, programs).unwrap();
    cluster.spawn_with(&[
        "--hollow-nodes",
        "2",
        "--hollow-programs",
        file.path().to_str().unwrap(),
    ]);
    cluster.wait_ready();
    let Some(kubectl) = kubectl::newest_kubectl(&cluster) else {
        return skip("there is no kubectl in the directory KUBECTLS, in KUBECTL or in PATH");
    };
    kubectl.wait_for(&["get", "serviceaccounts", "-o", "name"], |it| it.contains("default"));
    let node = kactor_tests::harness::cluster::NODE;
    for node in [node.to_owned(), format!("{node}-2")] {
        let spec = serde_json::json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": node}}});
        let overrides = format!("--overrides={spec}");
        kubectl.ok(&["run", &node, "--image=job:1", "--restart=Never", &overrides]);
    }
    let codes = "jsonpath={.items[*].status.containerStatuses[0].state.terminated.exitCode}";
    kubectl.wait_for(&["get", "pods", "-o", codes], |it| it == "7 7");
}

#[test]
fn one_host_simulates_many_nodes() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster.spawn_with(&["--hollow-nodes", "3"]);
    cluster.wait_ready();
    let Some(kubectl) = kubectl::newest_kubectl(&cluster) else {
        return skip("there is no kubectl in the directory KUBECTLS, in KUBECTL or in PATH");
    };
    let names = "jsonpath={range .items[*]}{.metadata.name}={.metadata.labels.kubernetes\\.io/hostname} {end}";
    let node = kactor_tests::harness::cluster::NODE;
    let expected = format!("{node}={node} {node}-2={node}-2 {node}-3={node}-3 ");
    kubectl.wait_for(&["get", "nodes", "-o", names], |it| it == expected);
    kubectl.ok(&["wait", "--for=condition=Ready", "nodes", "--all", "--timeout=100s"]);
    // A Ready node gets no pods until the controller has removed the taint that it was registered with.
    let taints = ["get", "nodes", "-o", "jsonpath={.items[*].spec.taints}"];
    kubectl.wait_for(&taints, |it| !it.contains("not-ready"));
    kubectl.ok(&["create", "deployment", "web", "--image=x", "--replicas=6"]);
    kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=60s"]);
    let nodes = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[*].spec.nodeName}"]);
    let nodes: std::collections::BTreeSet<&str> = nodes.split(' ').collect();
    assert_eq!(nodes.len(), 3, "pods spread over all nodes: {nodes:?}");
    let pods = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[*].metadata.name}"]);
    for pod in pods.split(' ') {
        assert!(!kubectl.ok(&["logs", pod]).is_empty(), "{pod} has a log line");
    }
}
