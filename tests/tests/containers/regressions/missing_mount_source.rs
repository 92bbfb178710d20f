//! Missing mount sources are created before the mount.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field};

#[test]
fn creates_missing_mount_sources_with_correct_modes() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let host = cluster.dir().join("hosts");
    let mounts = "env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}], \
                  volumeMounts: [{name: scratch, mountPath: /data, subPath: pg/data}, \
                  {name: named, mountPath: /named, subPathExpr: of/$(POD)}, \
                  {name: host, mountPath: /host}, {name: any, mountPath: /any}, {name: file, mountPath: /file}]";
    let volumes = |extra_fields: &str| {
        let path = host.display();
        format!(
            "restartPolicy: Never{extra_fields}, volumes: [{{name: scratch, emptyDir: {{}}}}, {{name: named, emptyDir: {{}}}}, \
             {{name: host, hostPath: {{path: '{path}/made/deep', type: DirectoryOrCreate}}}}, \
             {{name: any, hostPath: {{path: '{path}/any/deep'}}}}, \
             {{name: file, hostPath: {{path: '{path}/any/file', type: FileOrCreate}}}}]"
        )
    };
    let script = "stat -c '%n %a %u' /data /named /host /any /file; \
                  echo x > /data/file && echo x > /host/file && echo x > /file && echo written";
    kubectl.set_up(&pod_manifest("mount-source", script, mounts, &volumes("")));
    wait_pod_field(&kubectl, "mount-source", ".status.phase", |it| it == "Succeeded");
    assert_eq!(
        kubectl.ok(&["logs", "mount-source"]),
        "/data 777 0\n/named 777 0\n/host 755 0\n/any 755 0\n/file 644 0\nwritten\n"
    );
    assert_eq!(std::fs::read_to_string(host.join("made/deep/file")).unwrap(), "x\n");

    // New files in the subPath get the fsGroup too.
    let group = ", securityContext: {fsGroup: 2000, runAsUser: 1000}";
    let script = "stat -c '%n %a %g' /data; touch /data/mine && stat -c %g /data/mine";
    kubectl.set_up(&pod_manifest("mount-group", script, mounts, &volumes(group)));
    wait_pod_field(&kubectl, "mount-group", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "mount-group"]), "/data 2777 2000\n2000\n");
}
