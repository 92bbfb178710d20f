//! Pod-level settings: user namespaces, pod resources and seccomp.

use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::kubectl::newest_kubectl;

use super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

#[test]
fn user_namespace_maps_root_to_unprivileged_host_user() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let script = "touch /v/mine; stat -c '%u %g' /v/mine; stat -c %u /bin /etc/hosts; cat /proc/self/uid_map; \
                  exec sleep 100000";
    let mounts = "volumeMounts: [{name: v, mountPath: /v}]";
    let user_namespace = "hostUsers: false, volumes: [{name: v, emptyDir: {}}]";
    kubectl.set_up(&pod_manifest("userns", script, mounts, user_namespace));
    wait_pod_ready(&kubectl, "userns");
    let log = kubectl.wait_for(&["logs", "userns"], |it| it.lines().count() >= 4);
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines[..3], ["0 0", "0", "0"], "{log}");
    let map: Vec<u64> = lines[3].split_whitespace().filter_map(|it| it.parse().ok()).collect();
    let [0, host_uid_base, 65536] = map[..] else { panic!("{log}") };
    assert!(host_uid_base >= 65536, "{log}");
    assert_eq!(kubectl.ok(&["exec", "userns", "--", "id", "-u"]), "0\n");
    // An executed command has the container's user namespace, IDs and capabilities.
    let credentials = |pid: &str| {
        let script =
            format!("cat /proc/{pid}/uid_map; grep -E '^(Uid|Gid|Groups|Cap)' /proc/{pid}/status");
        kubectl.ok(&["exec", "userns", "--", "sh", "-c", &script])
    };
    assert_eq!(credentials("self"), credentials("1"));
    // Deleting the pod removes all of its ID-mapped mounts.
    kubectl.ok(&["delete", "pod", "userns", "--now"]);
}

#[test]
fn containers_share_pod_level_resources() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let pod_resources = "resources: {limits: {memory: 64Mi, cpu: 250m}}";
    kubectl.set_up(&pod_manifest("pod-level", "exec sleep 100000", "", pod_resources));
    wait_pod_ready(&kubectl, "pod-level");
    assert_eq!(kubectl.field("pod/pod-level", ".status.qosClass"), "Guaranteed");
    assert_eq!(kubectl.field("pod/pod-level", ".status.resources.limits.memory"), "64Mi");
    let limit = "cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes 2>/dev/null || cat memory.max";
    assert_eq!(kubectl.ok(&["exec", "pod-level", "--", "sh", "-c", limit]), "67108864\n");

    // A resize beyond the node's capacity is rejected, and the pod keeps its resources.
    let small = "resources: {requests: {cpu: 10m}}";
    kubectl.set_up(&pod_manifest("small", "exec sleep 100000", small, ""));
    wait_pod_ready(&kubectl, "small");
    // Use a raw request, because older kubectl versions lack `--subresource resize`.
    let mut it = kubectl.json(&["get", "pod", "small"]);
    it["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "5000".into();
    it["metadata"]["resourceVersion"] = "".into();
    let namespace = it["metadata"]["namespace"].as_str().unwrap();
    let path = format!("/api/v1/namespaces/{namespace}/pods/small/resize");
    let output = kubectl.fails_with_stdin(&["replace", "--raw", &path, "-f", "-"], &it.to_string());
    assert!(output.contains("enough allocatable resources: cpu, requested: 5000000"), "{output}");
    let allocated = ".status.containerStatuses[0].allocatedResources.cpu";
    assert_eq!(kubectl.field("pod/small", allocated), "10m");
}

#[test]
fn restart_all_containers_reruns_init_containers_and_file_env() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let main = "restartPolicy: Never, \
                restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [88]}}], \
                env: [{name: ROUND, valueFrom: {fileKeyRef: {volumeName: v, path: env, key: ROUND}}}]";
    let count_runs =
        serde_json::Value::from("echo >>/v/runs; echo \"ROUND='`wc -l </v/runs`'\" >/v/env");
    let spec = format!(
        "restartPolicy: Never, volumes: [{{name: v, emptyDir: {{}}}}], initContainers: [{{name: count, \
         image: 'busybox:latest', imagePullPolicy: Never, command: [sh, -c, {count_runs}], \
         volumeMounts: [{{name: v, mountPath: /v}}]}}]"
    );
    kubectl.set_up(&pod_manifest(
        "restart-all",
        "echo $ROUND; [ $ROUND = 2 ] || exit 88",
        main,
        &spec,
    ));
    wait_pod_field(&kubectl, "restart-all", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "restart-all", "-c", "main"]), "2\n");
    assert_eq!(kubectl.ok(&["logs", "restart-all", "-c", "main", "--previous"]), "1\n");
    assert_eq!(
        kubectl.field("pod/restart-all", ".status.initContainerStatuses[0].restartCount"),
        "1"
    );
}

#[test]
fn default_seccomp_profile_blocks_unlisted_syscalls() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let profile = "securityContext: {seccompProfile: {type: RuntimeDefault}}";
    let script = "sed -n 's/^Seccomp:[^0-9]*//p' /proc/self/status; unshare -m true 2>/dev/null || echo refused; \
                  ls / >/dev/null && (sleep 0 | cat) && echo works";
    kubectl.set_up(&pod_manifest("default-profile", script, profile, "restartPolicy: Never"));
    wait_pod_field(&kubectl, "default-profile", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "default-profile"]), "2\nrefused\nworks\n");
    let missing =
        "securityContext: {seccompProfile: {type: Localhost, localhostProfile: no/such.json}}";
    kubectl.set_up(&pod_manifest("missing-profile", "true", missing, ""));
    let message = ".status.containerStatuses[0].state.waiting.message";
    wait_pod_field(&kubectl, "missing-profile", message, |it| it.contains("localhostProfile"));
}

#[test]
fn recursive_read_only_covers_submounts() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let feature = "jsonpath={.status.runtimeHandlers[0].features.recursiveReadOnlyMounts}";
    kubectl.wait_for(&["get", "node", cluster.node(), "-o", feature], |it| it == "true");
    let host_dir = cluster.dir().join("top");
    let _submount = Tmpfs::mount(&host_dir.join("below"));
    let script = "for it in all top; do touch /$it/below/x 2>/dev/null && echo writable || echo read-only; done; \
                  exec sleep 100000";
    let mounts = "volumeMounts: [{name: v, mountPath: /all, readOnly: true, recursiveReadOnly: Enabled}, \
                  {name: v, mountPath: /top, readOnly: true}]";
    let volumes = format!("volumes: [{{name: v, hostPath: {{path: '{}'}}}}]", host_dir.display());
    kubectl.set_up(&pod_manifest("reader", script, mounts, &volumes));
    wait_pod_ready(&kubectl, "reader");
    let output = kubectl.wait_for(&["logs", "reader"], |it| it.lines().count() == 2);
    assert_eq!(output, "read-only\nwritable\n");
    for (path, mode) in [("/all", "Enabled"), ("/top", "Disabled")] {
        let mount =
            format!(".status.containerStatuses[0].volumeMounts[?(@.mountPath==\"{path}\")]");
        assert_eq!(kubectl.field("pod/reader", &format!("{mount}.recursiveReadOnly")), mode);
    }
}

/// A tmpfs that is unmounted on drop.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(path: &Path) -> Self {
        std::fs::create_dir_all(path).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(path).status();
        assert!(mounted.unwrap().success());
        Self(path.to_owned())
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
