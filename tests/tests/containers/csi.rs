//! Pods with volumes from a CSI driver, which runs in the test and mounts nothing.

use std::fs;

use kactor_runtime::env::{Executor, HostRuntime};
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{TestCluster, leftovers, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::driver::FakeCsiDriver;
use super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

#[path = "../../../node/csi/tests/volumes/driver.rs"]
#[allow(dead_code, reason = "only the tests of the CSI crate use all of this module")]
mod driver;

const SLEEP: &str = "exec sleep 100000";
const MOUNT: &str = "volumeMounts: [{name: v, mountPath: /v}]";
const VOLUME: &str = "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]";

fn start_driver(runtime: &HostRuntime, cluster: &TestCluster) -> FakeCsiDriver {
    let (env, dir) = (runtime.env().clone(), cluster.dir().join("drivers"));
    let (sender, started) = std::sync::mpsc::sync_channel(1);
    // A socket is served only by the executor on which it was bound.
    runtime.env().spawn(Executor::Node, async move {
        drop(sender.send(FakeCsiDriver::start(&env, &dir)));
    });
    started.recv().unwrap()
}

/// Returns the manifests of the driver, a PersistentVolume and its claim `data`.
fn storage(mode: &str) -> String {
    let name = driver::NAME;
    format!(
        "apiVersion: storage.k8s.io/v1\nkind: CSIDriver\nmetadata: {{name: {name}}}\n\
         spec: {{attachRequired: false}}\n---\n\
         apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: data}}\nspec: {{capacity: {{storage: 1Gi}}, \
         accessModes: [{mode}], csi: {{driver: {name}, volumeHandle: data}}}}\n---\n\
         apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: data}}\nspec: {{storageClassName: '', \
         volumeName: data, accessModes: [{mode}], resources: {{requests: {{storage: 1Gi}}}}}}\n---\n"
    )
}

/// Kills kactor and the processes of its pods. The boot ID stays the same.
fn lose_pods(cluster: &mut TestCluster) {
    cluster.kill();
    wait_until("the processes are gone", || {
        let resources = leftovers::list(&cluster.data_dir());
        let pids = resources.iter().filter_map(|it| it.strip_prefix("process ")?.split_once(':'));
        let pids: Vec<Pid> = pids.map(|it| Pid::from_raw(it.0.parse().unwrap())).collect();
        for pid in &pids {
            let _ = kill(*pid, Signal::SIGKILL); // It may have exited since it was listed.
        }
        if pids.is_empty() { Ok(()) } else { Err(format!("{pids:?}")) }
    });
}

#[test]
fn volumes_converge_when_the_driver_starts_after_the_node() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = HostRuntime::start();
    let driver = start_driver(&runtime, &cluster);
    kubectl.set_up(&storage("ReadWriteOnce"));
    let never = format!("restartPolicy: Never, {VOLUME}");
    let pods = [("deleted", VOLUME), ("ended", &never), ("restarted", VOLUME)];
    kubectl.set_up(&pods.map(|(name, spec)| pod_manifest(name, SLEEP, MOUNT, spec)).concat());
    let [deleted, ended, restarted] = pods.map(|(name, _)| {
        wait_pod_ready(&kubectl, name);
        kubectl.field(&format!("pod/{name}"), ".metadata.uid")
    });

    let hidden = cluster.dir().join("hidden.sock");
    fs::rename(&driver.registration_socket, &hidden).unwrap();
    kubectl.wait_for(&["get", "csinodes", "-o", "json"], |it| !it.contains(driver::NAME));
    kubectl.ok(&["delete", "pod", "deleted", "--force"]);
    lose_pods(&mut cluster);
    let n_before = cluster.stderr().len();
    cluster.restart();
    wait_until("the first cleanup fails", || {
        let log = cluster.stderr().split_off(n_before);
        let has_failed = log.lines().any(|it| it.contains(&deleted) && it.contains("not found"));
        if has_failed { Ok(()) } else { Err(log) }
    });
    wait_pod_field(&kubectl, "ended", ".status.phase", |it| it == "Failed");
    driver.calls();
    fs::rename(&hidden, &driver.registration_socket).unwrap();
    let expected = [("unpublish", deleted), ("unpublish", ended), ("publish", restarted)];
    wait_until("the driver is called for each pod", || {
        let calls = driver.state().calls.clone();
        let is_done = expected.iter().all(|(call, uid)| calls.contains(&format!("{call} {uid}")));
        if is_done { Ok(()) } else { Err(format!("{calls:?}, expected {expected:?}")) }
    });
    kubectl.ok(&["delete", "pod", "restarted"]);
    let in_use = ["get", "node", cluster.node(), "-o", "jsonpath={.status.volumesInUse}"];
    kubectl.wait_for(&in_use, str::is_empty);
    assert!(driver.state().is_empty());
}

#[test]
fn unused_volume_is_mounted_only_for_a_later_ephemeral_container() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = HostRuntime::start();
    let driver = start_driver(&runtime, &cluster);
    let host_path = cluster.dir().join("not-made");
    let volumes = format!(
        "volumes: [{{name: v, persistentVolumeClaim: {{claimName: data}}}}, {{name: c, configMap: {{name: absent}}}}, \
         {{name: h, hostPath: {{path: {}, type: DirectoryOrCreate}}}}, {{name: i, csi: {{driver: absent.example}}}}]",
        host_path.display()
    );
    kubectl.set_up(&(storage("ReadWriteOnce") + &pod_manifest("app", SLEEP, "", &volumes)));
    wait_pod_ready(&kubectl, "app");
    assert!(driver.calls().is_empty() && !host_path.exists());

    let mut pod = kubectl.json(&["get", "pod", "app"]);
    pod["spec"]["ephemeralContainers"] = serde_json::json!([{
        "name": "e", "image": "busybox:latest", "imagePullPolicy": "Never", "command": ["ls", "-d", "/v"],
        "volumeMounts": [{ "name": "v", "mountPath": "/v" }],
    }]);
    pod["metadata"]["resourceVersion"].take();
    let path = "/api/v1/namespaces/test/pods/app/ephemeralcontainers";
    kubectl.ok_with_stdin(&["replace", "--raw", path, "-f", "-"], &pod.to_string());
    kubectl.wait_for(&["logs", "app", "-c", "e"], |it| it == "/v\n");
    assert!(driver.calls().iter().any(|it| it.starts_with("publish")));
}

#[test]
fn second_pod_waits_for_a_single_pod_volume() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = HostRuntime::start();
    let driver = start_driver(&runtime, &cluster);
    let spec = format!("nodeName: {}, {VOLUME}", cluster.node());
    kubectl.set_up(&(storage("ReadWriteOncePod") + &pod_manifest("holder", SLEEP, MOUNT, &spec)));
    wait_pod_ready(&kubectl, "holder");
    // It sorts first, so after a restart it asks first.
    kubectl.set_up(&pod_manifest("another", SLEEP, MOUNT, &spec));
    let events = ["get", "events", "--field-selector", "reason=FailedMount", "--no-headers"];
    let wait_for_refusals = |n: usize| {
        let message = "ReadWriteOncePod access mode and is already in use by another pod";
        let is_refusal = |it: &&str| it.contains("pod/another") && it.contains(message);
        kubectl.wait_for(&events, |it| it.lines().filter(is_refusal).count() >= n);
    };
    wait_for_refusals(1);
    cluster.kill();
    cluster.restart();
    wait_for_refusals(2);
    assert_eq!(driver.calls().iter().filter(|it| it.starts_with("publish")).count(), 1);
    kubectl.ok(&["delete", "pod", "holder"]);
    wait_pod_ready(&kubectl, "another");
}
