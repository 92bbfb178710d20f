//! Ephemeral storage limits are enforced.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

#[test]
fn pod_exceeding_storage_limit_is_evicted_but_not_deleted() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let write = |path: &str| format!("dd if=/dev/zero of={path} bs=1M count=20; exec sleep 1d");
    let mount = "volumeMounts: [{name: scratch, mountPath: /scratch}]";
    let volume =
        |size: &str| format!("volumes: [{{name: scratch, emptyDir: {{sizeLimit: {size}}}}}]");
    let limit = |size: &str| format!("resources: {{limits: {{ephemeral-storage: {size}}}}}");
    let ignore_term = format!("trap '' TERM; {}", write("/scratch/big"));
    // The eviction must not wait for the pod's one-hour grace period.
    let long_grace = pod_manifest("volume", &ignore_term, mount, &volume("5Mi"))
        .replace("terminationGracePeriodSeconds: 1,", "terminationGracePeriodSeconds: 3600,");
    kubectl.set_up(&long_grace);
    for (name, path) in
        [("root", "/big"), ("hosts", "/etc/hosts"), ("message", "/dev/termination-log")]
    {
        kubectl.set_up(&pod_manifest(name, &write(path), &limit("5Mi"), ""));
    }
    kubectl.set_up(&pod_manifest("debugged", "exec sleep 1d", &limit("5Mi"), ""));
    wait_pod_ready(&kubectl, "debugged");
    let image = kubectl.field("pod/debugged", ".spec.containers[0].image");
    kubectl.ok(&[
        "debug",
        "debugged",
        "--image",
        &image,
        "--image-pull-policy=Never",
        "--",
        "sh",
        "-c",
        &write("/big"),
    ]);
    kubectl.set_up(&pod_manifest(
        "within-limit",
        &write("/scratch/big"),
        &format!("{mount}, {}", limit("60Mi")),
        &volume("30Mi"),
    ));
    let total = "Pod ephemeral local storage usage exceeds the total limit of containers 5Mi.";
    for (name, message) in [
        ("volume", r#"Usage of EmptyDir volume "scratch" exceeds the limit "5Mi"."#),
        ("root", total),
        ("hosts", total),
        ("message", total),
        ("debugged", total),
    ] {
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Failed");
        let status = kubectl.json(&["get", "pod", name])["status"].clone();
        assert_eq!((&status["reason"], &status["message"]), (&"Evicted".into(), &message.into()));
        wait_pod_field(
            &kubectl,
            name,
            ".status.containerStatuses[0].state.terminated.exitCode",
            |it| !it.is_empty(),
        );
        let field = format!("involvedObject.name={name}");
        let events = ["get", "events", "--field-selector", &field];
        kubectl.wait_for(&events, |it| it.contains("Evicted") && it.contains(message));
    }
    wait_pod_ready(&kubectl, "within-limit");
}
