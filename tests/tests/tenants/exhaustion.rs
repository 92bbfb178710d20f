//! Small requests that once exhausted the control plane's memory. Each test runs under a memory limit.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{NodeRuntime, TestCluster};
use serde_json::{Value, json};

const MEMORY_BYTES_MAX: u64 = 1 << 30;

fn memory_limited_cluster() -> TestCluster {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.spawn_with_memory_limit(MEMORY_BYTES_MAX);
    cluster.wait_ready();
    cluster
}

/// A field of `/proc/PID/status`, in MiB.
fn memory_mib(cluster: &TestCluster, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid())).unwrap();
    let line = status.lines().find_map(|it| it.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

#[tokio::test]
async fn rejected_long_names_are_not_retained() {
    let cluster = memory_limited_cluster();
    // The controllers start after `/readyz` passes, and their memory must not count as growth.
    let mut admin = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    let account = RestRequest::get("/api/v1/namespaces/default/serviceaccounts/default");
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    while admin.send(&account).await.unwrap().code != 200 {
        assert!(!timeout.is_expired(), "the default ServiceAccount was not created");
        timeout.pause();
    }
    let anonymous = ClientAccess::anonymous(&cluster.kubeconfig()).unwrap();
    let mut connection = RestConnection::open(&anonymous).await.unwrap();
    let before = memory_mib(&cluster, "RssAnon:");
    for n in 0..400 {
        let path = format!("/api/v1/namespaces/default/pods/x{n}{}", "n".repeat(60_000));
        assert_eq!(connection.send(&RestRequest::delete(&path)).await.unwrap().code, 403);
    }
    let after = memory_mib(&cluster, "RssAnon:");
    assert!(after < before + 40, "memory grew from {before} to {after} MiB");
}

#[test]
fn rejects_role_with_millions_of_permissions() {
    let cluster = memory_limited_cluster();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.ok(&["create", "rolebinding", "lead", "--clusterrole=admin", "--user=lead"]);
    let list = |prefix: &str| (0..200).map(|it| format!("{prefix}{it}")).collect::<Value>();
    let rule = json!({"verbs": list("v"), "apiGroups": list("g"), "resources": list("r"), "resourceNames": list("n")});
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role",
                      "metadata": {"name": "cross-product"}, "rules": [rule]});
    let error = kubectl.fails_with_stdin(&["--as=lead", "create", "-f", "-"], &role.to_string());
    assert!(
        error.contains("not currently held") && error.contains(r#"Resources:["r0"]"#),
        "{error}"
    );
}

#[test]
fn large_template_is_not_copied_for_all_replicas_at_once() {
    let cluster = memory_limited_cluster();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.ok(&["create", "quota", "none", "--hard=pods=0"]);
    kubectl
        .wait_for(&["get", "quota", "none", "-o", "jsonpath={.status.used.pods}"], |it| it == "0");
    let env: Value = (0..3000).map(|it| json!({"name": format!("E{it}"), "value": "v"})).collect();
    let (labels, container) = (json!({"app": "a"}), json!({"name": "c", "image": "x", "env": env}));
    let mut template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let selector = json!({"matchLabels": labels});
    let set = json!({"replicas": 500, "selector": selector, "template": template});
    let mut stateful = set.clone();
    stateful["podManagementPolicy"] = json!("Parallel");
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({"parallelism": 500, "completions": 500, "template": template});
    for (version, kind, spec) in [
        ("apps/v1", "ReplicaSet", set),
        ("apps/v1", "StatefulSet", stateful),
        ("batch/v1", "Job", job),
    ] {
        let workload =
            json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a"}, "spec": spec});
        kubectl.ok_with_stdin(&["create", "-f", "-"], &workload.to_string());
        let selector = format!("--field-selector=involvedObject.kind={kind},reason=FailedCreate");
        kubectl.wait_for(&["get", "events", &selector], |it| it.contains("exceeded quota"));
        kubectl.ok(&["delete", kind, "a"]);
    }
    let peak = memory_mib(&cluster, "VmHWM:");
    assert!(peak < 600, "peak memory was {peak} MiB");
}

#[test]
fn full_store_rejects_writes_until_objects_are_deleted() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.spawn_with_memory_limit_and_args(MEMORY_BYTES_MAX, &["--store-size-limit", "2Mi"]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let create = |name: &str| {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
                         "data": {"k": "x".repeat(700_000)}});
        kubectl.run_with_stdin(&["create", "-f", "-"], &map.to_string())
    };
    assert!(create("a").is_ok() && create("b").is_ok());
    let error = create("c").combined();
    assert!(error.contains("store is full") && error.contains("--store-size-limit"), "{error}");

    // A host that is already over its limit still starts, and can be emptied.
    cluster.kill();
    cluster.spawn_with(&["--store-size-limit", "1Mi"]);
    cluster.wait_ready();
    assert!(!create("c").is_ok());
    kubectl.ok(&["delete", "namespace", &kubectl.namespace]);
    kubectl.ok(&["create", "namespace", "next"]);
}
