//! A pod's volumes and logs on the host: where they are, and who may read them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::process;
use kactor_tests::harness::wait::wait_until;
use nix::sys::signal::Signal;

use super::{SLEEP, host_resources, kubelet_dir, uid};
use crate::containers::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

const NOBODY: u32 = 65534;
const OBJECTS: &str = "apiVersion: v1\nkind: Secret\nmetadata: {name: secret}\nstringData: {password: only-for-pods}\n---\n\
                       apiVersion: v1\nkind: ConfigMap\nmetadata: {name: config}\ndata: {main.conf: '1'}\n---\n";

fn make_world_readable(dir: &Path) {
    fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn other_host_users_cannot_read_pod_data() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    make_world_readable(cluster.dir());
    let script = "cat /secret/password | tee /dev/shm/copy /work/copy; echo; exec sleep 100000";
    let container = "env: [{name: P, valueFrom: {secretKeyRef: {name: secret, key: password}}}], \
                     volumeMounts: [{name: secret, mountPath: /secret}, {name: work, mountPath: /work}]";
    let spec = "securityContext: {runAsUser: 1000}, \
                volumes: [{name: secret, secret: {secretName: secret}}, {name: work, emptyDir: {}}]";
    kubectl.set_up(&format!("{OBJECTS}{}", pod_manifest("app", script, container, spec)));
    kubectl.wait_for(&["logs", "app"], |it| it == "only-for-pods\n");
    let run_dir = host_resources(&cluster, "directory")
        .into_iter()
        .find(|it| it.starts_with("/run"))
        .unwrap();
    let dirs = [cluster.data_dir(), kubelet_dir(&cluster), PathBuf::from(&run_dir)];
    let grep_secret_as = |user: u32| {
        let mut grep = Command::new("grep");
        grep.args(["-rls", "--exclude-dir=rootfs", "--exclude-dir=ns", "only-for-pods"]);
        process::run(grep.args(&dirs).uid(user).gid(user), "").stdout
    };
    let as_root = grep_secret_as(0);
    assert!(as_root.contains("0.log") && as_root.contains("shm/copy"), "{as_root}");
    assert_eq!(grep_secret_as(NOBODY), "");

    // Restore the world-readable directory permissions that earlier versions used.
    cluster.stop_with(Signal::SIGTERM);
    make_world_readable(&cluster.data_dir());
    make_world_readable(&kubelet_dir(&cluster).join("pods"));
    for pod in fs::read_dir(Path::new(&run_dir).join("pods")).unwrap() {
        make_world_readable(&pod.unwrap().path());
    }
    assert_ne!(grep_secret_as(NOBODY), "");
    cluster.restart();
    // The node starts after the API is ready. A successful exec proves that it has adopted the pod.
    kubectl.wait_for(&["exec", "app", "--", "cat", "/work/copy"], |it| it == "only-for-pods");
    assert_eq!(grep_secret_as(NOBODY), "");
}

#[test]
fn volumes_nest_in_read_only_ones_and_show_in_the_kubelet_directory() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let container = "volumeMounts: [{name: config, mountPath: /app}, {name: cache, mountPath: /app/var/cache}, \
                     {name: secret, mountPath: /app/password, subPath: password}, \
                     {name: labels, mountPath: /app/labels}, {name: cache, mountPath: /app/labels/cache}]";
    let spec = "volumes: [{name: config, configMap: {name: config}}, {name: cache, emptyDir: {}}, \
                {name: secret, secret: {secretName: secret}}, \
                {name: labels, downwardAPI: {items: [{path: all, fieldRef: {fieldPath: metadata.labels}}]}}]";
    let script = format!(
        "echo -n cached >/app/var/cache/x; cat /app/main.conf /app/password; echo; {SLEEP}"
    );
    kubectl.set_up(&format!("{OBJECTS}{}", pod_manifest("app", &script, container, spec)));
    wait_pod_ready(&kubectl, "app");
    kubectl.wait_for(&["logs", "app"], |it| it == "1only-for-pods\n");

    // A label change makes the node refresh all volumes immediately.
    kubectl.ok(&["patch", "configmap", "config", "-p", r#"{"data":{"main.conf":"2"}}"#]);
    kubectl.ok(&["label", "pod", "app", "changed=yes"]);
    let read = |path: &str, expected: &str| {
        kubectl.wait_for(&["exec", "app", "--", "cat", path], |it| it.contains(expected))
    };
    read("/app/labels/all", "changed");
    read("/app/main.conf", "2");
    read("/app/labels/cache/x", "cached");
    read("/app/password", "only-for-pods");

    let dir = kubelet_dir(&cluster).join("pods").join(uid(&kubectl, "app"));
    for (path, expected) in [
        ("kubernetes.io~empty-dir/cache/x", "cached"),
        ("kubernetes.io~configmap/config/main.conf", "2"),
        ("kubernetes.io~secret/secret/password", "only-for-pods"),
    ] {
        assert_eq!(fs::read_to_string(dir.join("volumes").join(path)).unwrap(), expected);
    }
    // node-exporter ignores a pod's mounts only in the kubelet directory.
    let table = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
    let mount_points = || table.lines().filter_map(|it| it.split(' ').nth(4)).map(Path::new);
    assert!(mount_points().any(|it| it.starts_with(&dir)));
    let data = cluster.data_dir().join("kubelet/pods");
    assert_eq!(mount_points().find(|it| it.starts_with(&data)), None);
    let cached = data.join(uid(&kubectl, "app")).join("volumes/kubernetes.io~empty-dir/cache/x");
    assert!(cached.exists());
    kubectl.ok(&["delete", "pod", "app"]);
    wait_until("the pod's directory is removed", || match dir.exists() {
        true => Err(format!("{} exists", dir.display())),
        false => Ok(()),
    });
}

#[test]
fn collector_that_mounts_only_the_log_directory_reads_all_logs() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(&pod_manifest("app", &format!("echo hello; {SLEEP}"), "", ""));
    wait_pod_ready(&kubectl, "app");
    // The logs of pods that were started earlier must appear too.
    let var_log = cluster.dir().join("var-log");
    cluster.stop_with(Signal::SIGTERM);
    cluster.spawn_with(&["--host-log-dir", var_log.to_str().unwrap()]);
    cluster.wait_ready();

    let id = kubectl.field("pod/app", ".status.containerStatuses[0].containerID");
    let id = id.strip_prefix("embedded://").unwrap();
    // Fluent Bit's default parser requires a container ID of 64 hex digits.
    assert!(id.len() == 64 && id.bytes().all(|it| it.is_ascii_hexdigit()), "{id}");
    let link = format!("containers/app_test_main-{id}.log");
    wait_until("the link leads to the pod's output", || {
        match fs::read_to_string(var_log.join(&link)) {
            Ok(log) if log.contains("hello") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    let script =
        format!("cd /var/log; cat pods/test_app_{}/main/0.log {link}", uid(&kubectl, "app"));
    let mount = "volumeMounts: [{name: logs, mountPath: /var/log, readOnly: true}]";
    let spec = format!(
        "restartPolicy: Never, volumes: [{{name: logs, hostPath: {{path: {}}}}}]",
        var_log.display()
    );
    kubectl.set_up(&pod_manifest("collector", &script, mount, &spec));
    wait_pod_field(&kubectl, "collector", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "collector"]).matches("stdout F hello").count(), 2);

    // The kubelet API serves the same directory.
    let node_logs = format!("/api/v1/nodes/{}/proxy/logs", cluster.node());
    let get = |path: &str| kubectl.ok(&["get", "--raw", &format!("{node_logs}/{path}")]);
    assert!(get("").contains(">containers/</a>"));
    assert!(get(&link).contains("stdout F hello"));

    kubectl.ok(&["delete", "pod", "app"]);
    wait_until("the link is removed", || match var_log.join(&link).is_symlink() {
        true => Err("the symlink still exists".to_owned()),
        false => Ok(()),
    });
    kubectl.set_up(&pod_manifest("running", SLEEP, "", ""));
    wait_pod_ready(&kubectl, "running");
    let purged = cluster.kactor(&["down", "--purge"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    assert_eq!(fs::read_dir(&var_log).unwrap().count(), 0);
    assert!(!kubelet_dir(&cluster).exists());
}

#[test]
fn logs_and_volumes_of_a_stopped_kubelet_are_covered_and_come_back() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(&pod_manifest(
        "app",
        SLEEP,
        "volumeMounts: [{name: v, mountPath: /v}]",
        "volumes: [{name: v, emptyDir: {}}]",
    ));
    wait_pod_ready(&kubectl, "app");
    let (var_log, uid) = (cluster.dir().join("var-log"), uid(&kubectl, "app"));
    let (old, foreign) =
        (var_log.join("pods/kube-system_coredns-1_1111"), var_log.join("pods/notes"));
    [&old, &foreign].iter().for_each(|it| fs::create_dir_all(it).unwrap());
    cluster.stop_with(Signal::SIGTERM);
    cluster.spawn_with(&["--host-log-dir", var_log.to_str().unwrap()]);
    wait_until("status reports the directory", || match cluster.kactor(&["status"]).combined() {
        status if status.contains("contains files of another program") => Ok(()),
        status => Err(status),
    });
    fs::remove_dir(foreign).unwrap();
    wait_until("the new logs are there", || {
        fs::metadata(var_log.join(format!("pods/test_app_{uid}"))).map_err(|it| it.to_string())
    });

    assert!(cluster.kactor(&["down", "--purge", "--keep-data"]).is_ok());
    assert!(old.exists());
    // The old kubelet runs the same pod again. A mount point of a subPath is an empty file or directory.
    let sub_path = kubelet_dir(&cluster).join(format!("pods/{uid}/volume-subpaths/v/main/0"));
    fs::create_dir_all(&sub_path).unwrap();
    assert!(cluster.kactor(&["down", "--purge"]).is_ok());
    assert!(sub_path.exists() && old.exists());
}
