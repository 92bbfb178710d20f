//! A subPath cannot escape its volume.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, wait_state_reason};

/// An init container creates symlinks in the volume; the other containers mount them as subPaths.
fn manifest(outside: &str) -> String {
    let container_with_sub_path = |name: &str, path: &str| {
        format!(
            "  - {{name: {name}, image: 'busybox:latest', imagePullPolicy: IfNotPresent, \
             command: [sh, -c, 'cat /data/file; exec sleep 1d'], volumeMounts: \
             [{{name: scratch, mountPath: /data, subPath: {path}}}]}}\n"
        )
    };
    let up = "../".repeat(20);
    let links = format!(
        "cd /scratch; mkdir kept; echo kept > kept/file; busybox ln -s {outside} absolute; \
         busybox ln -s {up}{outside} relative; busybox ln -s / middle; busybox ln -s kept inside"
    );
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: subpath-escape}}\nspec:\n  restartPolicy: Never\n  \
         terminationGracePeriodSeconds: 1\n  volumes: [{{name: scratch, emptyDir: {{}}}}]\n  initContainers:\n  \
         - {{name: link, image: 'busybox:latest', imagePullPolicy: IfNotPresent, command: [sh, -c, '{links}'], \
         volumeMounts: [{{name: scratch, mountPath: /scratch}}]}}\n  containers:\n{}{}{}{}",
        container_with_sub_path("absolute", "absolute"),
        container_with_sub_path("relative", "relative"),
        container_with_sub_path("middle", &format!("middle{outside}")),
        container_with_sub_path("inside", "inside"),
    )
}

#[test]
fn rejects_escaping_symlinks_without_leaking_host_paths() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let outside = cluster.dir().join("outside");
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(outside.join("file"), "of the host").unwrap();
    kubectl.set_up(&manifest(outside.to_str().unwrap()));
    kubectl.wait_for(&["logs", "subpath-escape", "-c", "inside"], |it| it == "kept\n");
    for name in ["absolute", "relative", "middle"] {
        let waiting = format!(".status.containerStatuses[?(@.name==\"{name}\")].state.waiting");
        assert_eq!(
            wait_state_reason(&kubectl, "subpath-escape", &waiting, "CreateContainerConfigError"),
            format!(
                "failed to prepare subPath for volumeMount \"scratch\" of container \"{name}\""
            )
        );
    }
    assert_eq!(kubectl.field("pod/subpath-escape", ".status.phase"), "Pending");
    kubectl.ok(&["delete", "pod", "subpath-escape"]);
    assert!(outside.join("file").exists(), "deleting the pod removed nothing on the host");
}
