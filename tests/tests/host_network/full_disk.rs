//! A claim that has filled the disk of the only control host can be deleted or moved.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;

use nix::fcntl::{FallocateFlags, fallocate};

use super::volume_move::path_of;
use super::*;

/// While the file `fill` exists, the pod takes every block that becomes free, but only on the mounted disk.
const OBJECTS: &str = r#"apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: host-1}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: counts}
spec: {hard: {pods: "9", persistentvolumeclaims: "9"}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: logs}
spec: {minAvailable: 1, selector: {matchLabels: {app: logs}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: logs}
spec:
  selector: {matchLabels: {app: logs}}
  template:
    metadata: {labels: {app: logs}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: main
        image: busybox:latest
        imagePullPolicy: Never
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        command:
        - sh
        - -c
        - while sleep 0.1; do [ $NODE = host-1 -a -e /data/fill ] && cat /dev/zero >>/data/fill; done 2>/dev/null
        volumeMounts: [{name: data, mountPath: /data}]
"#;
/// Keeps the pod writing until it is deleted.
const NO_EVICTION: &[&str] = &["--eviction-hard", "none"];
const CREATE: &[&str] = &["create", "configmap", "probe"];

/// Starts a control host on a disk of its own, and workers.
fn start_hosts(n_hosts: usize, flags: &[&str]) -> Option<(TestHosts, Kubectl)> {
    let Some(binary) = kubectl::kubectl_binaries().pop().filter(|_| busybox::is_available()) else {
        skip("needs kubectl and busybox-static");
        return None;
    };
    let mut hosts = TestHosts::new(n_hosts.try_into().unwrap())?;
    hosts.host(0).attach_disk(1024);
    hosts.host(0).set_runtime("embedded");
    hosts.host(0).spawn_with(flags);
    hosts.host(0).wait_ready();
    for index in 1..n_hosts {
        hosts.host(index).set_runtime("embedded");
        hosts.join(index, "worker");
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "shop");
    kubectl.wait_for(&["get", "nodes", "-o", "name"], |it| it.lines().count() == n_hosts);
    for host in hosts.all() {
        let tarball = busybox::tarball(host.dir());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    kubectl.ok(&["create", "namespace", "shop"]);
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.set_up(OBJECTS);
    wait_pod_ready(&kubectl, "logs-0");
    Some((hosts, kubectl))
}

fn free_bytes(path: &Path) -> u64 {
    let disk = nix::sys::statvfs::statvfs(path).unwrap();
    disk.blocks_available() * disk.fragment_size()
}

/// Creates a file on the control host's disk that leaves this much free.
fn leave_free(hosts: &TestHosts, path: &Path, mib: u64) {
    assert!(path.starts_with(hosts.all()[0].dir().join("disk")), "{}", path.display());
    let file = File::create_new(path).unwrap();
    let len = free_bytes(path) - (mib << 20);
    fallocate(&file, FallocateFlags::empty(), 0, len.try_into().unwrap()).unwrap();
}

/// Fills the disk through the claim, and returns its directory.
fn fill_claim(hosts: &TestHosts, kubectl: &Kubectl) -> PathBuf {
    let dir = path_of(kubectl, "data");
    std::fs::write(dir.join("rows"), "kept").unwrap();
    leave_free(hosts, &dir.join("bulk"), 8);
    let mut rest = File::options().create(true).append(true).open(dir.join("fill")).unwrap();
    // The pod may be evicted before it has written the rest.
    let error = std::io::copy(&mut std::io::repeat(0), &mut rest).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    wait_until("the status leads to the claim", || {
        let status = hosts.all()[0].kactor(&["status", "-o", "json"]).combined();
        let is_reported = status.contains("almost full") && status.contains("kactor volume list");
        if is_reported { Ok(()) } else { Err(status) }
    });
    dir
}

fn wait_until_freed(kubectl: &Kubectl, dir: &Path) {
    kubectl.wait_for(&["get", "pv", "-o", "name"], |it| it.trim().is_empty());
    assert!(!dir.exists());
    kubectl.with_namespace("default").wait_for(CREATE, |it| it.contains("created"));
}

#[test]
fn claim_is_deleted_while_its_pod_keeps_filling_the_disk() {
    let Some((hosts, kubectl)) = start_hosts(1, NO_EVICTION) else { return };
    let dir = fill_claim(&hosts, &kubectl);
    kubectl.ok(&["delete", "pvc", "data", "--wait=false"]);
    kubectl.ok(&["delete", "statefulset", "logs", "--cascade=foreground"]);
    wait_until_freed(&kubectl, &dir);
}

#[test]
fn namespace_is_deleted_after_the_node_has_evicted_its_pod() {
    let Some((hosts, kubectl)) = start_hosts(1, &[]) else { return };
    let dir = fill_claim(&hosts, &kubectl);
    let leases = kubectl.with_namespace("kube-node-lease");
    let renewal = ["get", "lease/host-1", "-o", "jsonpath={.spec.renewTime}"];
    let before = leases.wait_for(&renewal, |it| !it.is_empty());
    leases.wait_for(&renewal, |it| it != before);
    // The StatefulSet deletes the failed pod, and cannot create the next.
    kubectl.wait_for(&["get", "pods", "-o", "name"], |it| it.trim().is_empty());
    kubectl.ok(&["delete", "namespace", "shop"]);
    wait_until_freed(&kubectl, &dir);
}

#[test]
fn claim_is_moved_off_the_full_disk_and_not_back_into_its_reserve() {
    let Some((hosts, kubectl)) = start_hosts(2, NO_EVICTION) else { return };
    let control = &hosts.all()[0];
    let scratch = control.dir().join("disk/lost+found");
    leave_free(&hosts, &scratch.join("first"), 320);
    let dir = fill_claim(&hosts, &kubectl);
    let move_to = |host: &'static str| ["volume", "move", "shop/data", "--to", host, "--yes"];

    // The PodDisruptionBudget holds this move up until it is canceled.
    let mut command = control.command(&move_to("host-2"));
    command.arg("--data-dir").arg(control.data_dir()).stderr(Stdio::null());
    let mut blocked = command.spawn().unwrap();
    let volume = format!("pv/{}", kubectl.field("pvc/data", ".spec.volumeName"));
    let is_held = |it: &str| it.contains("being moved to another host");
    kubectl.wait_for(&["get", &volume, "-o", "yaml"], is_held);
    let canceled = control.kactor(&["volume", "move", "shop/data", "--cancel"]);
    assert!(!blocked.wait().unwrap().success());
    assert!(canceled.is_ok(), "{}", canceled.combined());
    assert!(!is_held(&kubectl.ok(&["get", &volume, "-o", "yaml"])));

    kubectl.ok(&["delete", "poddisruptionbudget", "logs"]);
    let moved = control.kactor(&move_to("host-2"));
    assert!(moved.is_ok(), "{}", moved.combined());
    kubectl.wait_for(&["exec", "logs-0", "--", "cat", "/data/rows"], |it| it == "kept");
    assert_eq!(kubectl.field("pod/logs-0", ".spec.nodeName"), "host-2");
    assert!(!dir.exists());

    // What is left of the claim would fit, but only into the space that is kept free.
    std::fs::remove_file(path_of(&kubectl, "data").join("bulk")).unwrap();
    wait_until("the old data is gone", || match free_bytes(&scratch) >> 20 {
        280.. => Ok(()),
        mib => Err(format!("{mib} MiB are free")),
    });
    leave_free(&hosts, &scratch.join("second"), 180);
    let uid = kubectl.field("pod/logs-0", ".metadata.uid");
    let refused = control.kactor(&move_to("host-1"));
    assert!(refused.stderr.contains("must stay free"), "{}", refused.combined());
    assert_eq!(kubectl.field("pod/logs-0", ".metadata.uid"), uid);
    kubectl.ok(CREATE);
}
