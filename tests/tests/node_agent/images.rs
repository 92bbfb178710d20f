//! A container whose image changes, and programs in an image volume.

use kactor_tests::harness::busybox;
use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::{container_cluster, pod_manifest, wait_pod_field};

/// The image decides what `sidecar` does. Tekton ends a task's sidecars by changing their images.
const TASK: &str = "
apiVersion: v1
kind: Pod
metadata: {name: task}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
  - {name: sidecar, image: 'sleeper:1'}
  - {name: step, image: 'busybox:latest', imagePullPolicy: Never, command: ['true']}
";

#[test]
fn new_image_replaces_a_container_that_never_restarts() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    for (name, command) in [("sleeper:1", &["sleep", "100000"][..]), ("nop:1", &["true"])] {
        let tarball = busybox::tarball_with_command(cluster.dir(), name, command);
        let imported = cluster.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    kubectl.set_up(TASK);
    wait_pod_field(&kubectl, "task", ".status.containerStatuses[0].state", |it| {
        it.contains("running")
    });
    kubectl.ok(&["set", "image", "pod/task", "sidecar=nop:1"]);
    wait_pod_field(&kubectl, "task", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.field("pod/task", ".status.containerStatuses[0].image"), "nop:1");
    kubectl.wait_for(&["get", "events"], |it| it.contains("definition changed, will be restarted"));
}

#[test]
fn image_volume_is_read_only_and_executable() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(&pod_manifest(
        "tools",
        "touch /tools/new 2>/dev/null || /tools/bin/busybox echo ran",
        "volumeMounts: [{name: tools, mountPath: /tools}]",
        "restartPolicy: Never, volumes: [{name: tools, image: {reference: 'busybox:latest', pullPolicy: Never}}]",
    ));
    wait_pod_field(&kubectl, "tools", ".status.phase", |it| it == "Succeeded" || it == "Failed");
    assert_eq!(kubectl.ok(&["logs", "tools"]), "ran\n");
}
