//! A volume is only set up once per pod.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field};

#[test]
fn modes_and_owners_survive_container_and_kactor_restarts() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    // Like the PostgreSQL image: the first start restricts its directory's mode, and later starts rely on that.
    let script = "stat -c '%a %u' /data /memory; \
                  if [ -e /data/ended ]; then exec sleep 1d; fi; \
                  if [ -e /data/made ]; then until [ -e /data/again ]; do sleep 0.5; done; \
                  touch /data/ended; exit 1; fi; \
                  touch /data/made; chown 999 /data /memory; busybox chmod 700 /data /memory; exit 1";
    let mounts =
        "volumeMounts: [{name: data, mountPath: /data}, {name: memory, mountPath: /memory}]";
    let volumes =
        "volumes: [{name: data, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}]";
    kubectl.set_up(&pod_manifest("volume-mode", script, mounts, volumes));
    let restarts = ".status.containerStatuses[0].restartCount";
    wait_pod_field(&kubectl, "volume-mode", restarts, |it| it == "1");
    kubectl.wait_for(&["logs", "volume-mode"], |it| it == "700 999\n700 999\n");
    assert_eq!(kubectl.ok(&["logs", "--previous", "volume-mode"]), "777 0\n1777 0\n");

    cluster.kill();
    cluster.restart();
    // Creating this file makes the container exit, which can make the exec fail. Retrying is harmless, because the
    // restarted container ignores the file.
    kubectl.wait_for(&["exec", "volume-mode", "--", "touch", "/data/again"], |_| true);
    wait_pod_field(&kubectl, "volume-mode", restarts, |it| it == "2");
    kubectl.wait_for(&["logs", "volume-mode"], |it| it == "700 999\n700 999\n");
}
