//! Problems of a worker: an overdue certificate, a quarantined pod, and a Node that remains after its host has left.
//!
//! A host quarantines an object, which means that it ignores it, if processing it repeatedly crashes the host.

use std::fs;

use kactor_tests::harness::hosts::FakeClock;
use kactor_tests::harness::kubectl::newest_kubectl;

use super::*;
use crate::control_hosts::wait_node_schedulable;

#[test]
fn overdue_certificate_is_renewed_by_following_the_advice() {
    const LIFETIME_SECONDS: i64 = 3600;
    let mut a = TestCluster::new_stopped(NodeRuntime::None);
    let mut worker = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-w");
    let [control_clock, worker_clock] = [&mut a, &mut worker].map(|host| {
        let clock = FakeClock::new(host.dir().join("clock"));
        clock.set_offset(-LIFETIME_SECONDS * 7 / 9);
        clock.env_vars().iter().for_each(|(name, value)| host.set_env(name, value));
        host.set_env("KACTOR_TEST_CERTIFICATE_SECONDS", &LIFETIME_SECONDS.to_string());
        clock
    });
    a.restart();
    join_with(&mut worker, &create_token(&a, "worker"));

    // Time passes only for the control host, so the worker does not know that its renewal is due.
    a.kill();
    control_clock.set_offset(0);
    a.restart();
    let problem = wait_problem(&a, "the certificate of host host-w expires in");
    wait_until("the worker has reconnected", || {
        let output = a.kactor(&["inspect", "host-certificate", "--host", "host-w"]);
        if output.is_ok() { Ok(()) } else { Err(output.combined()) }
    });
    let inspected = follow_advice(&mut a, suggested_command(&problem, "kactor inspect")).stdout;
    assert!(inspected.contains(r#""last_error": null"#), "{inspected}");
    assert!(problem.contains("if there is none, correct that host's clock"), "{problem}");
    worker.kill(); // A running host would notice only at its next check, after a minute.
    worker_clock.set_offset(0);
    worker.restart();
    wait_healthy([&a, &worker], 1);
}

const KEEP_NODES: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keep-nodes}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [nodes]}]
  validations: [{expression: "false", message: nodes must stay}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keep-nodes}
spec: {policyName: keep-nodes, validationActions: [Deny]}
"#;

#[test]
fn quarantined_pod_and_leftover_node_are_resolved_by_following_the_advice() {
    let a = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&a) else { return };
    let mut worker = join(&a, "host-w", "worker", NodeRuntime::Hollow);
    wait_node_schedulable(&a, worker.node());

    // Only the worker knows about its own crashes.
    worker.kill();
    create(&a, PODS, &pod_on("host-w", "web"));
    let pod = send(&a, &RestRequest::get(&format!("{PODS}/web"))).unwrap();
    let entry = json!({
        "key": "//pods/default/web", "uid": pod["metadata"]["uid"], "generation": 1, "crashes": 4, "lastCrash": 0,
    });
    let history = worker.data_dir().join("crashes/history.json");
    fs::write(&history, json!({ "objects": [entry] }).to_string()).unwrap();
    worker.restart();
    let problem = wait_problem(&worker, "pods/web in namespace default is quarantined");
    assert!(problem.contains(&format!("remove {} on that host", history.display())), "{problem}");
    worker.kill();
    fs::remove_file(&history).unwrap();
    worker.restart();
    wait_running(&a, "web");
    wait_healthy([&a, &worker], 1);
    kubectl.ok(&["delete", "pod", "web", "--namespace=default", "--force"]);

    // `leave` removes the host, but a policy rejects the deletion of its Node.
    kubectl.set_up(KEEP_NODES);
    kubectl.wait_for_failure(&["delete", "node", "host-w", "--dry-run=server"], "nodes must stay");
    let error = a.kactor(&["leave", "--host", "host-w", "--yes", "--timeout", "20"]).stderr;
    assert!(error.contains("nodes must stay"), "{error}");
    kubectl.ok(&["delete", "validatingadmissionpolicybinding", "keep-nodes"]);
    let args: Vec<&str> = suggested_command(&error, "kubectl").split(' ').skip(1).collect();
    kubectl.wait_for(&args, |it| it.contains("deleted"));
    assert_eq!(kubectl.ok(&["get", "nodes", "-o", "name"]), "");
    wait_healthy([&a], 1);

    // The data directory is still a worker's, but the new role decides which flags are valid.
    worker.kill();
    let [as_worker, as_control] = ["worker", "control"].map(|role| create_token(&a, role));
    let flags = |token| [join_arguments(token), vec!["--tls-san=api.example.com"]].concat();
    let error = failed_up(&worker, &flags(&as_worker));
    assert!(error.contains("--tls-san needs the control plane"), "{error}");
    worker.spawn_with(&flags(&as_control));
    worker.wait_ready();
    assert!(worker.stdout().contains("as a control host"), "{}", worker.output());
    wait_healthy([&a, &worker], 1);
}
