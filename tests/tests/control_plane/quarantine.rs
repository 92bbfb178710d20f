//! An object that crashes kactor on every start is quarantined (no longer processed), and all else keeps working.

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::{NodeRuntime, TestCluster, wait_until};
use serde_json::{Value, json};

/// The messages of `kactor status` about quarantined objects.
fn quarantined(cluster: &TestCluster) -> Vec<String> {
    let result = cluster.kactor(&["status", "-o", "json"]);
    let status: Value = serde_json::from_str(&result.stdout).unwrap();
    let problems = status["problems"].as_array().unwrap().iter();
    let quarantined = problems.filter(|it| it["kind"] == "Quarantined");
    quarantined.map(|it| it["message"].as_str().unwrap().to_owned()).collect()
}

#[track_caller]
fn wait_for_quarantined(cluster: &TestCluster, count: usize) -> Vec<String> {
    wait_until(&format!("{count} objects are quarantined"), || {
        let messages = quarantined(cluster);
        if messages.len() == count { Ok(messages) } else { Err(format!("{messages:?}")) }
    })
}

fn wait_for_event(kubectl: &Kubectl, name: &str) {
    let selector = format!("--field-selector=reason=Quarantined,involvedObject.name={name}");
    kubectl.wait_for(&["get", "events", &selector], |it| it.contains("crashed repeatedly"));
}

#[test]
fn quarantines_object_after_five_crashes_until_deleted() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster
        .set_env("KACTOR_TEST_PANIC", "deployment-controller /apps/deployments/test/poison abort");
    cluster.restart();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.run(&["create", "deployment", "poison", "--image=x"]); // The crash may come before the response.
    assert!(!cluster.wait_exit().success());
    for _ in 0..4 {
        cluster.spawn();
        assert!(!cluster.wait_exit().success());
    }

    cluster.restart();
    wait_for_event(&kubectl, "poison");
    let messages = wait_for_quarantined(&cluster, 1);
    assert!(messages[0].starts_with("deployments/poison in namespace test is quarantined"));
    kubectl.ok(&["create", "deployment", "healthy", "--image=x"]);
    kubectl.ok(&["rollout", "status", "deployment/healthy", "--timeout=120s"]);

    // Restart without the injected fault, which would also hit the reconcile of the deleted object.
    cluster.kill();
    cluster.set_env("KACTOR_TEST_PANIC", "nobody /nothing 0");
    cluster.restart();
    wait_for_quarantined(&cluster, 1);
    kubectl.ok(&["delete", "deployment", "poison"]);
    wait_for_quarantined(&cluster, 0);
}

#[test]
fn scheduler_and_node_skip_quarantined_pods_until_history_is_removed() {
    let mut cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    // Neither pod can start before the restart: there is no such node yet.
    let specs = [
        ("unbound", json!({"nodeSelector": {"kubernetes.io/hostname": "host-a-2"}})),
        ("bound", json!({"nodeName": "host-a-2"})),
    ];
    kubectl.apply("apiVersion: v1\nkind: Node\nmetadata: {name: host-a-2}\n");
    let entries = specs.map(|(name, spec)| {
        let overrides = format!("--overrides={}", json!({"spec": spec}));
        kubectl.ok(&["run", name, "--image=x", &overrides]);
        let uid = kubectl.field(&format!("pod/{name}"), ".metadata.uid");
        json!({"key": format!("//pods/test/{name}"), "uid": uid, "generation": 1, "crashes": 4, "lastCrash": 0})
    });
    cluster.kill();
    let history = cluster.data_dir().join("crashes/history.json");
    std::fs::write(&history, json!({"objects": entries}).to_string()).unwrap();

    cluster.spawn_with(&["--hollow-nodes", "2"]);
    cluster.wait_ready();
    for name in ["unbound", "bound"] {
        wait_for_event(&kubectl, name);
        assert_eq!(kubectl.field(&format!("pod/{name}"), ".status.phase"), "Pending");
    }
    let messages = wait_for_quarantined(&cluster, 2);
    assert!(messages.iter().all(|it| it.contains(history.to_str().unwrap())), "{messages:?}");

    cluster.kill();
    std::fs::remove_file(&history).unwrap();
    cluster.spawn_with(&["--hollow-nodes", "2"]);
    cluster.wait_ready();
    wait_until("both pods run", || {
        let phases = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[*].status.phase}"]);
        if phases == "Running Running" { Ok(()) } else { Err(phases) }
    });
}
