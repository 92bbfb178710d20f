//! Tests that `kactor leave`, which drains a host and removes it from the cluster, does not hang on a dead host or on
//! pods that cannot be evicted.

use super::*;

fn pods_on(host: &TestCluster, node: &str) -> Vec<Value> {
    let path = format!("{PODS}?fieldSelector=spec.nodeName%3D{node}");
    let list = wait_until("the pods are listed", || send(host, &RestRequest::get(&path)));
    list["items"].as_array().unwrap().clone()
}

fn workload(name: &str, spec: &Value) -> Value {
    let labels = json!({ "app": name });
    let template = json!({ "metadata": { "labels": labels }, "spec": spec });
    json!({ "metadata": { "name": name }, "spec": { "selector": { "matchLabels": labels }, "template": template } })
}

/// Creates a PodDisruptionBudget that blocks every eviction of pods with this label.
fn create_blocking_pdb(host: &TestCluster, app: &str) {
    let spec = json!({ "minAvailable": 9, "selector": { "matchLabels": { "app": app } } });
    let pdb = json!({ "metadata": { "name": app }, "spec": spec });
    create(host, "/apis/policy/v1/namespaces/default/poddisruptionbudgets", &pdb);
}

#[test]
fn removing_dead_host_deletes_its_pods_and_frees_its_name() {
    let [mut a, mut b, c] = start_three_hosts(NodeRuntime::Hollow);
    for name in ["plain", "protected"] {
        create(&a, PODS, &pod_on("host-a", name));
        wait_running(&a, name);
    }
    create_blocking_pdb(&a, "protected");
    a.kill();

    let mut replacement = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-a");
    let token = run_cluster_command(&b, &["token", "create"]);
    // During an election, the join fails for another reason.
    let rejection = wait_until("the name is reported as taken", || {
        let error = failed_up(&replacement, &join_arguments(&token));
        if error.contains("`kactor leave") { Ok(error) } else { Err(error) }
    });
    follow_advice(
        &mut b,
        &format!("{} --timeout 60", suggested_command(&rejection, "kactor leave")),
    );
    assert!(!exists(&b, "/api/v1/nodes/host-a"));
    assert_eq!(pods_on(&b, "host-a"), Vec::<Value>::new());

    join_with(&mut replacement, &token);
    wait_healthy([&replacement, &b, &c], 3);
}

#[test]
fn leave_honors_pdbs_and_keeps_daemon_set_pods_until_done() {
    let mut a = TestCluster::start(NodeRuntime::None);
    let mut worker = join(&a, "host-w", "worker", NodeRuntime::Hollow);
    let apps = "/apis/apps/v1/namespaces/default";
    let bound = pod_on("host-w", "any")["spec"].clone();
    let unbound = json!({ "containers": bound["containers"] });
    create(&a, &format!("{apps}/daemonsets"), &workload("daemon", &unbound));
    // Evicted pods of this ReplicaSet are recreated on the same node.
    create(&a, &format!("{apps}/replicasets"), &workload("pinned", &bound));
    create(&a, PODS, &pod_on("host-w", "protected"));
    create_blocking_pdb(&a, "protected");
    let daemon = |a: &TestCluster| {
        let pods = pods_on(a, "host-w");
        pods.into_iter().find(|it| it["metadata"]["labels"]["app"] == "daemon").unwrap()["metadata"]
            .clone()
    };
    wait_until("three pods run", || match pods_on(&a, "host-w") {
        pods if pods.iter().filter(|it| it["status"]["phase"] == "Running").count() == 3 => Ok(()),
        pods => Err(format!("{pods:?}")),
    });
    let before = daemon(&a);

    // The command tries every eviction once before it checks the timeout. A short timeout also makes the command exit
    // before a stalled worker could count as unreachable.
    let blocked = a.kactor(&["leave", "--host", "host-w", "--yes", "--timeout", "2"]);
    assert!(
        !blocked.is_ok() && blocked.stderr.contains("default/protected"),
        "{}",
        blocked.combined()
    );
    let after = daemon(&a);
    assert!(after["uid"] == before["uid"] && after["deletionTimestamp"].is_null(), "{after}");

    send(
        &a,
        &RestRequest::delete("/apis/policy/v1/namespaces/default/poddisruptionbudgets/protected"),
    )
    .unwrap();
    let left = follow_advice(&mut a, "kactor leave --host host-w --timeout 60");
    assert!(!exists(&a, "/api/v1/nodes/host-w"));
    follow_advice(&mut worker, suggested_command(&left.stdout, "kactor down"));
    join_with(&mut worker, &create_token(&a, "worker"));
    wait_healthy([&a, &worker], 1);
}
