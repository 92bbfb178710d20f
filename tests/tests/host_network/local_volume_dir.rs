//! Local volumes outside the data directory.

use super::*;

pub(super) const CLAIM: &str = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\n\
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}\n---\n";

/// Creates a pod that appends its name to a file in the volume.
pub(super) fn create_appender(kubectl: &Kubectl, name: &str) {
    let mount = "volumeMounts: [{name: data, mountPath: /data}]";
    let spec =
        "restartPolicy: Never, volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]";
    kubectl.set_up(&pod_manifest(name, &format!("echo {name} >>/data/file"), mount, spec));
}

pub(super) fn append_name(kubectl: &Kubectl, name: &str) {
    create_appender(kubectl, name);
    kubectl
        .wait_for(&["get", "pod", name, "-o", "jsonpath={.status.phase}"], |it| it == "Succeeded");
}

#[test]
fn volume_stays_in_its_directory_when_the_flag_changes() {
    let Some(mut hosts) = single_host(&[]) else { return };
    let dir = hosts.all()[0].dir().join("larger-disk");
    hosts.host(0).spawn_with(&["--local-volume-dir", dir.to_str().unwrap()]);
    hosts.host(0).wait_ready();
    let kubectl = start_client(&hosts, &hosts.all()[0].server());
    kubectl.set_up(CLAIM);
    append_name(&kubectl, "first");
    let volume = dir.join(kubectl.field("pvc/data", ".spec.volumeName"));

    hosts.host(0).stop();
    hosts.host(0).start();
    append_name(&kubectl, "second");
    assert_eq!(std::fs::read_to_string(volume.join("file")).unwrap(), "first\nsecond\n");

    kubectl.ok(&["delete", "--wait=false", "pod/first", "pod/second", "pvc/data"]);
    kubectl.wait_for(&["get", "pv", "-o", "name"], |it| it.trim().is_empty());
    assert!(!volume.exists() && dir.exists());
    let trashed = dir.join(".trash").join(volume.file_name().unwrap());
    assert_eq!(std::fs::read_to_string(trashed.join("file")).unwrap(), "first\nsecond\n");
}
