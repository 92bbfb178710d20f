//! Ephemeral containers that are added to a running pod (`kubectl debug`).

use kactor_tests::harness::kubectl::newest_kubectl;
use serde_json::{Value, json};

use crate::containers::{container_cluster, wait_pod_field, wait_pod_ready};

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: ephemeral}
spec:
  volumes: [{name: v, emptyDir: {}}]
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sleep, "4712"]
    volumeMounts: [{name: v, mountPath: /v}]
"#;

const IMAGE_FLAGS: [&str; 2] = ["--image=busybox:latest", "--image-pull-policy=IfNotPresent"];

#[test]
fn debug_container_runs_once_next_to_the_others() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(POD);
    wait_pod_ready(&kubectl, "ephemeral");
    let pod_state = || {
        let pod = kubectl.json(&["get", "pod", "ephemeral"]);
        let ready = |it: &&Value| it["type"] == "Ready";
        let conditions = pod["status"]["conditions"].as_array().unwrap().clone();
        let ready_since = conditions.iter().find(ready).unwrap()["lastTransitionTime"].clone();
        let container_state = pod["status"]["containerStatuses"][0]["state"].clone();
        json!([pod["status"]["phase"], ready_since, container_state])
    };
    let before = pod_state();
    let debug = |name: &str, extra_args: &[&str], command: &[&str]| {
        let args =
            [&["debug", "ephemeral", "-c", name], &IMAGE_FLAGS[..], extra_args, &["--"], command];
        kubectl.ok(&args.concat());
    };

    debug("dbg", &["--target=c"], &["sh", "-c", "ps; exit 3"]);
    let state = ".status.ephemeralContainerStatuses[0].state.terminated.exitCode";
    wait_pod_field(&kubectl, "ephemeral", state, |it| it == "3");
    let processes = kubectl.ok(&["logs", "ephemeral", "-c", "dbg"]);
    assert!(processes.contains("sleep 4712"), "--target shares its processes: {processes}");

    // Without a target it only sees its own processes; exec and attach work.
    debug("no-target", &[], &["sh", "-c", "ps; exec sleep 4713"]);
    let state = ".status.ephemeralContainerStatuses[1].state";
    wait_pod_field(&kubectl, "ephemeral", state, |it| it.contains("running"));
    let processes =
        kubectl.wait_for(&["logs", "ephemeral", "-c", "no-target"], |it| it.contains("ps"));
    assert!(!processes.contains("sleep 4712"), "{processes}");
    assert_eq!(kubectl.ok(&["exec", "ephemeral", "-c", "no-target", "--", "echo", "in"]), "in\n");

    let args =
        ["debug", "-it", "ephemeral", "-c", "tty", IMAGE_FLAGS[0], IMAGE_FLAGS[1], "--", "sh"];
    let mut shell = kubectl.on_terminal(&args);
    // The shell may print its prompt before kubectl attaches, so do not wait for it.
    shell.type_in("test -t 0 && echo on-a-terminal-$((1 + 1))\n");
    shell.wait_for("on-a-terminal-2");
    shell.type_in("exit\n");
    shell.wait();

    // Mount one of the pod's volumes, using the subresource directly.
    kubectl.ok(&["exec", "ephemeral", "--", "sh", "-c", "echo shared > /v/file"]);
    let mut pod = kubectl.json(&["get", "pod", "ephemeral"]);
    // The node may still report the shell's exit, which would make a conditional update conflict.
    pod["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    pod["spec"]["ephemeralContainers"].as_array_mut().unwrap().push(json!({
        "name": "reader", "image": "busybox:latest", "imagePullPolicy": "IfNotPresent",
        "command": ["cat", "/v/file"], "volumeMounts": [{ "name": "v", "mountPath": "/v" }],
    }));
    let path =
        format!("/api/v1/namespaces/{}/pods/ephemeral/ephemeralcontainers", kubectl.namespace);
    kubectl.ok_with_stdin(&["replace", "--raw", &path, "-f", "-"], &pod.to_string());
    kubectl.wait_for(&["logs", "ephemeral", "-c", "reader"], |it| it == "shared\n");

    let pod = kubectl.json(&["get", "pod", "ephemeral"]);
    for it in pod["status"]["ephemeralContainerStatuses"].as_array().unwrap() {
        assert_eq!(it["restartCount"], 0, "{it}");
    }
    assert_eq!(
        pod_state(),
        before,
        "neither phase nor readiness changed, and nothing was restarted"
    );
    kubectl.ok(&["delete", "pod", "ephemeral", "--grace-period=1"]);
}
