//! `kactor up --runtime cri` with containerd: pods run, serve, support exec, survive kactor and are removed by a purge.
//!
//! Needs root, Debian's busybox-static and containerd. The test starts its own containerd.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::process::Command;

use kactor_tests::harness::kubectl::{Kubectl, kubectl_binaries};
use kactor_tests::harness::skip::skip;
use kactor_tests::harness::{NodeRuntime, TestCluster, busybox};
use nix::sys::signal::Signal;

use containerd::{Containerd, PAUSE_IMAGE};

#[path = "../../node/cri/tests/suite/containerd.rs"]
pub(crate) mod containerd;

const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, "mkdir /w; hostname > /w/index.html; echo up; exec httpd -f -p 80 -h /w"]
    readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}
    livenessProbe: {exec: {command: [test, -e, /w/index.html]}, periodSeconds: 1, timeoutSeconds: 60}
"#;

/// Lists the IDs of all containers in containerd's Kubernetes namespace, including sandboxes.
fn containers(containerd: &Containerd) -> String {
    let listed = Command::new("ctr")
        .arg("--address")
        .arg(containerd.socket())
        .args(["--namespace", "k8s.io", "containers", "list", "--quiet"])
        .output()
        .unwrap();
    String::from_utf8(listed.stdout).unwrap()
}

#[test]
fn containerd_pods_serve_survive_kill_and_are_purged() {
    let Some(containerd) = Containerd::start_or_skip() else { return };
    let Some(binary) = kubectl_binaries().pop() else { return skip("there is no kubectl") };
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Cri);
    let endpoint = format!("unix://{}", containerd.socket().display());
    cluster.spawn_with(&["--cri-endpoint", &endpoint]);
    cluster.wait_ready();
    for (image, command) in
        [(PAUSE_IMAGE, &["sleep", "2147483647"][..]), (busybox::IMAGE, &["sh"][..])]
    {
        let tarball = busybox::tarball_with_command(cluster.dir(), image, command);
        let imported = cluster.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    let kubectl = Kubectl::new(binary, &cluster, &cluster.kubeconfig(), "default");
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.set_up(WEB);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod/web", "--timeout=110s"]);

    kubectl.wait_for(&["logs", "web"], |it| it.trim() == "up");
    let in_pod = ["exec", "-i", "web", "--", "sh", "-c", "cat; hostname; exit 7"];
    let result = kubectl.run_with_stdin(&in_pod, "through\n");
    assert_eq!((result.code, result.stdout.as_str()), (7, "through\nweb\n"));
    let version = kubectl.field("node/host-a", ".status.nodeInfo.containerRuntimeVersion");
    assert!(version.starts_with("containerd://1."), "{version}");

    let id = ".status.containerStatuses[0].containerID";
    let before = kubectl.field("pod/web", id);
    cluster.kill();
    assert_eq!(
        containers(&containerd).lines().count(),
        2,
        "the pause container and the pod's container keep running"
    );
    cluster.restart(); // No `--cri-endpoint` this time: it is persisted.
    assert_eq!(kubectl.field("pod/web", id), before);

    cluster.stop_with(Signal::SIGTERM);
    let purged = cluster.kactor(&["down", "--purge"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    assert_eq!(containers(&containerd), "");
}
