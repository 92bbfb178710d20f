//! kactor's read-only CLI commands, run with only a kubeconfig, as on a laptop.

use std::fs;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster, process};
use serde_json::{Value, json};

use super::{as_utf16, assert_fails_with, setting, stdout_of};

#[test]
fn read_commands_work_with_kubeconfig_and_namespace() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.ok(&["create", "deployment", "web", "--image=web:1"]);
    kubectl
        .wait_for(&["get", "deployment", "web", "-o", "jsonpath={.status.readyReplicas}"], |it| {
            it == "1"
        });
    let token = kubectl.ok(&["create", "token", "default"]);
    let mut config: Value =
        serde_saphyr::from_str(&fs::read_to_string(cluster.kubeconfig()).unwrap()).unwrap();
    let name = config["current-context"].clone();
    let mut misnamed = config["clusters"][0].clone();
    misnamed["name"] = json!("misnamed");
    misnamed["cluster"]["tls-server-name"] = json!("other.example.com");
    config["clusters"].as_array_mut().unwrap().push(misnamed);
    config["users"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "app", "user": { "token": token.trim() } }));
    config["contexts"].as_array_mut().unwrap().extend([
        json!({ "name": "in-test", "context": { "cluster": name, "user": name, "namespace": "test" } }),
        json!({ "name": "app", "context": { "cluster": name, "user": "app" } }),
        json!({ "name": "misnamed", "context": { "cluster": "misnamed", "user": name } }),
    ]);
    let file = cluster.dir().join("laptop.kubeconfig");
    fs::write(&file, as_utf16(&format!("{config:#}"))).unwrap();
    let run = |line: &str, input: &str| {
        let mut command = cluster.command(&line.split(' ').collect::<Vec<_>>());
        process::run(command.arg("--kubeconfig").arg(&file).current_dir(cluster.dir()), input)
    };
    let snapshot_dir = cluster.data_dir().join("scheduled-snapshots");
    fs::create_dir_all(&snapshot_dir).unwrap();
    fs::write(snapshot_dir.join("on-host.snapshot"), "").unwrap();
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: i}]}}";
    for (line, input, expected) in [
        ("status --wait", "", "host-a (hollow)"),
        ("why -o json deployment/web -n test", "", "web-"),
        ("why -o json deployment/web --context in-test", "", "web-"),
        ("whatif -f - -n test", pod, "test/p"),
        ("whatif rollout deployment/web --image web:2 -n test", "", "test/web-"),
        ("repl -n test", "why -o json deployment/web", "web-"),
        ("repl", "why -o json deployment/web -n test", "web-"),
        ("snapshot save laptop.snapshot", "", "saved laptop.snapshot from the kactor at 127.0.0.1"),
        ("snapshot list", "", "on-host.snapshot"),
        ("support-bundle bundle.tar.gz", "", "wrote bundle.tar.gz"),
        ("actors", "", "scheduler"),
        ("token list", "", "there are no tokens"),
        ("image list", "", "NAMES"),
    ] {
        let output = stdout_of(run(line, input));
        assert!(output.contains(expected), "{line}: {output}");
    }
    assert!(
        !run("why -o json deployment/web", "").stdout.contains("web-"),
        "the default namespace has no such object"
    );
    assert_eq!(setting(&stdout_of(run("config -o json", "")), "runtime"), "hollow (flag)");
    let mut by_context = cluster.command(&["status", "--context", "in-test"]);
    stdout_of(process::run(by_context.env("KUBECONFIG", &file), ""));
    for (line, message) in [
        ("snapshot save denied.snapshot --context app", "system:serviceaccount:test:default"),
        ("snapshot list --context app", "system:serviceaccount:test:default"),
        ("snapshot list --snapshot-dir /", "cannot be used with"),
        ("status --context misnamed", "certificate"),
        ("status --context missing", "has no context \"missing\""),
        ("why pod/web -n a/b", "invalid value"),
    ] {
        assert_fails_with(&run(line, ""), message);
    }
    assert!(!cluster.dir().join("denied.snapshot").exists());
}
