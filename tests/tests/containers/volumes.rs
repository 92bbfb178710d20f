//! A pod's volumes and environment, and how they follow their source objects.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::wait_until;

use super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

const OBJECTS: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {colour: blue}
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {password: swordfish}
---
"#;

const CONFIGURED: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: configured, labels: {tier: back}}
spec:
  terminationGracePeriodSeconds: 1
  restartPolicy: Never
  initContainers:
  - {name: first, image: busybox:latest, imagePullPolicy: Never, command: [sh, -c, "echo ready > /shared/flag"], volumeMounts: [{name: shared, mountPath: /shared}]}
  containers:
  - name: main
    image: busybox:latest
    imagePullPolicy: Never
    command: [sh, -c, "cat /shared/flag /settings/colour /keys/password /pod/labels /all/both/password /all/name; echo; echo $COLOUR-$POD-$LIMIT; test -s /all/token && stat -c %a /keys/..data/password; exit 3"]
    resources: {limits: {memory: 64Mi}}
    env:
    - {name: COLOUR, valueFrom: {configMapKeyRef: {name: settings, key: colour}}}
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: LIMIT, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
    volumeMounts:
    - {name: shared, mountPath: /shared}
    - {name: settings, mountPath: /settings}
    - {name: keys, mountPath: /keys, readOnly: true}
    - {name: pod, mountPath: /pod}
    - {name: all, mountPath: /all}
  volumes:
  - {name: shared, emptyDir: {}}
  - {name: settings, configMap: {name: settings}}
  - {name: keys, secret: {secretName: keys, defaultMode: 0400}}
  - {name: pod, downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}
  - name: all
    projected:
      sources:
      - {secret: {name: keys, items: [{key: password, path: both/password}]}}
      - {downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
      - {serviceAccountToken: {path: token, audience: me}}
"#;

#[test]
fn pod_sees_volumes_and_environment_and_reports_exit_code() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(&format!("{OBJECTS}{CONFIGURED}"));
    wait_pod_field(&kubectl, "configured", ".status.phase", |it| it == "Failed");
    let code =
        kubectl.field("pod/configured", ".status.containerStatuses[0].state.terminated.exitCode");
    assert_eq!(code, "3");
    let log = kubectl.ok(&["logs", "configured"]);
    let expected =
        "ready\nblueswordfishtier=\"back\"swordfishconfigured\nblue-configured-64\n400\n";
    assert_eq!(log, expected);
}

#[test]
fn config_map_files_update_and_host_path_is_shared() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(OBJECTS);
    let host = cluster.dir().join("shared");
    std::fs::create_dir(&host).unwrap();
    std::fs::write(host.join("from-host"), "hello").unwrap();
    let mounts = "volumeMounts: [{name: settings, mountPath: /settings}, {name: host, mountPath: /host}, \
                  {name: memory, mountPath: /memory}]";
    let volumes = format!(
        "volumes: [{{name: settings, configMap: {{name: settings}}}}, {{name: host, hostPath: {{path: '{}'}}}}, \
         {{name: memory, emptyDir: {{medium: Memory, sizeLimit: 1Mi}}}}]",
        host.display()
    );
    kubectl.set_up(&pod_manifest("mounted", "exec sleep 100000", mounts, &volumes));
    wait_pod_ready(&kubectl, "mounted");
    let exec = |script: &str| kubectl.run(&["exec", "mounted", "--", "sh", "-c", script]);
    assert_eq!(exec("cat /host/from-host; echo back > /host/from-pod").stdout, "hello");
    assert_eq!(std::fs::read_to_string(host.join("from-pod")).unwrap(), "back\n");
    assert_ne!(
        exec("dd if=/dev/zero of=/memory/big bs=64k count=64").code,
        0,
        "sizeLimit is enforced"
    );
    assert!(exec("grep ' /memory ' /proc/mounts").stdout.contains("tmpfs"));
    kubectl.ok(&["patch", "configmap", "settings", "-p", r#"{"data":{"colour":"green"}}"#]);
    kubectl.wait_for(&["exec", "mounted", "--", "cat", "/settings/colour"], |it| it == "green");
    kubectl.ok(&["delete", "pod", "mounted"]);
    assert!(host.join("from-pod").exists(), "a hostPath directory is never emptied");
}

#[test]
fn local_pv_reports_size_enforcement_and_expands_online() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let merge = |object, patch| kubectl.ok(&["patch", object, "--type=merge", "-p", patch]);
    kubectl.wait_for(&["get", "storageclass/local"], |_| true);
    merge("storageclass/local", r#"{"allowVolumeExpansion":true}"#);
    kubectl.set_up(
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\nspec: \
         {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Mi}}}\n",
    );
    let spec = "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}], \
                securityContext: {runAsUser: 7, runAsGroup: 8, supplementalGroups: [9]}";
    kubectl.set_up(&pod_manifest(
        "db",
        "exec sleep 100000",
        "volumeMounts: [{name: v, mountPath: /data}]",
        spec,
    ));
    wait_pod_ready(&kubectl, "db");
    let user = kubectl.field("pod/db", ".status.containerStatuses[0].user.linux");
    assert_eq!(user, r#"{"gid":8,"supplementalGroups":[8,9],"uid":7}"#);

    let write = ["exec", "db", "--", "dd", "if=/dev/zero", "of=/data/file", "bs=1M", "count=6"];
    let is_enforced = !kubectl.run(&write).is_ok();
    kubectl.wait_for(&["get", "events"], |it| it.contains("SizeNotEnforced") != is_enforced);
    wait_until("`kactor why` reports whether the size is enforced", || {
        let why = cluster.kactor(&["why", &format!("pvc/{}/data", kubectl.namespace)]).combined();
        let has_warning = why.contains("does not enforce the size of directory");
        if has_warning == is_enforced { Err(why) } else { Ok(()) }
    });

    merge("pvc/data", r#"{"spec":{"resources":{"requests":{"storage":"8Mi"}}}}"#);
    let size = ["get", "pvc/data", "-o", "jsonpath={.status.capacity.storage}"];
    kubectl.wait_for(&size, |it| it == "8Mi");
    kubectl.ok(&write);

    let mismatched = format!("nodeName: {}, nodeSelector: {{disk: none}}", cluster.node());
    kubectl.set_up(&pod_manifest("selector-mismatch", "exec sleep 100000", "", &mismatched));
    wait_pod_field(&kubectl, "selector-mismatch", ".status.reason", |it| it == "NodeAffinity");
    kubectl.ok(&["delete", "pod", "db", "selector-mismatch"]);
}
