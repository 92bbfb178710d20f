//! What a pod says of itself as a whole: its users, its resources, its system calls.

use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::kubectl::newest;

use super::{cluster, pod, reaches, ready};

#[test]
fn root_of_a_pod_with_users_of_its_own_is_nobody_on_the_host() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let script = "touch /v/mine; stat -c '%u %g' /v/mine; stat -c %u /bin /etc/hosts; cat /proc/self/uid_map; \
                  exec sleep 100000";
    let mounts = "volumeMounts: [{name: v, mountPath: /v}]";
    let apart = "hostUsers: false, volumes: [{name: v, emptyDir: {}}]";
    kubectl.give(&pod("apart", script, mounts, apart));
    ready(&kubectl, "apart");
    let log = kubectl.until(&["logs", "apart"], |it| it.lines().count() >= 4);
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines[..3], ["0 0", "0", "0"], "{log}");
    let map: Vec<u64> = lines[3].split_whitespace().filter_map(|it| it.parse().ok()).collect();
    let [0, first, 65536] = map[..] else { panic!("{log}") };
    assert!(first >= 65536, "{log}");
    assert_eq!(kubectl.ok(&["exec", "apart", "--", "id", "-u"]), "0\n");
    // All that was mounted for them goes with the pod.
    kubectl.ok(&["delete", "pod", "apart", "--now"]);
}

#[test]
fn containers_share_what_their_pod_may_use() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let together = "resources: {limits: {memory: 64Mi, cpu: 250m}}";
    kubectl.give(&pod("whole", "exec sleep 100000", "", together));
    ready(&kubectl, "whole");
    assert_eq!(kubectl.field("pod/whole", ".status.qosClass"), "Guaranteed");
    assert_eq!(kubectl.field("pod/whole", ".status.resources.limits.memory"), "64Mi");
    let limit = "cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes 2>/dev/null || cat memory.max";
    assert_eq!(kubectl.ok(&["exec", "whole", "--", "sh", "-c", limit]), "67108864\n");

    // More than the node has is never to be had; the pod goes on with what it has.
    let small = "resources: {requests: {cpu: 10m}}";
    kubectl.give(&pod("modest", "exec sleep 100000", small, ""));
    ready(&kubectl, "modest");
    // As a request of its own: older kubectl know no `--subresource resize`.
    let mut it = kubectl.json(&["get", "pod", "modest"]);
    it["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "5000".into();
    it["metadata"]["resourceVersion"] = "".into();
    let namespace = it["metadata"]["namespace"].as_str().unwrap();
    let path = format!("/api/v1/namespaces/{namespace}/pods/modest/resize");
    let said = kubectl.refused_with(&["replace", "--raw", &path, "-f", "-"], &it.to_string());
    assert!(said.contains("enough allocatable resources: cpu, requested: 5000000"), "{said}");
    let has = ".status.containerStatuses[0].allocatedResources.cpu";
    assert_eq!(kubectl.field("pod/modest", has), "10m");
}

#[test]
fn a_restart_of_all_containers_runs_init_containers_again_whose_files_give_variables() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let main = "restartPolicy: Never, \
                restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [88]}}], \
                env: [{name: ROUND, valueFrom: {fileKeyRef: {volumeName: v, path: env, key: ROUND}}}]";
    let count =
        serde_json::Value::from("echo >>/v/runs; echo \"ROUND='`wc -l </v/runs`'\" >/v/env");
    let spec = format!(
        "restartPolicy: Never, volumes: [{{name: v, emptyDir: {{}}}}], initContainers: [{{name: count, \
         image: 'busybox:latest', imagePullPolicy: Never, command: [sh, -c, {count}], \
         volumeMounts: [{{name: v, mountPath: /v}}]}}]"
    );
    kubectl.give(&pod("anew", "echo $ROUND; [ $ROUND = 2 ] || exit 88", main, &spec));
    reaches(&kubectl, "anew", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "anew", "-c", "main"]), "2\n");
    assert_eq!(kubectl.ok(&["logs", "anew", "-c", "main", "--previous"]), "1\n");
    assert_eq!(kubectl.field("pod/anew", ".status.initContainerStatuses[0].restartCount"), "1");
}

#[test]
fn the_default_seccomp_profile_allows_what_it_names_alone() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let profile = "securityContext: {seccompProfile: {type: RuntimeDefault}}";
    let script = "sed -n 's/^Seccomp:[^0-9]*//p' /proc/self/status; unshare -m true 2>/dev/null || echo refused; \
                  ls / >/dev/null && (sleep 0 | cat) && echo works";
    kubectl.give(&pod("bounded", script, profile, "restartPolicy: Never"));
    reaches(&kubectl, "bounded", ".status.phase", |it| it == "Succeeded");
    assert_eq!(kubectl.ok(&["logs", "bounded"]), "2\nrefused\nworks\n");
    let missing =
        "securityContext: {seccompProfile: {type: Localhost, localhostProfile: no/such.json}}";
    kubectl.give(&pod("lost", "true", missing, ""));
    let message = ".status.containerStatuses[0].state.waiting.message";
    reaches(&kubectl, "lost", message, |it| it.contains("localhostProfile"));
}

#[test]
fn what_is_mounted_below_a_read_only_volume_is_read_only_for_who_asks() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let can = "jsonpath={.status.runtimeHandlers[0].features.recursiveReadOnlyMounts}";
    kubectl.until(&["get", "node", cluster.node(), "-o", can], |it| it == "true");
    let top = cluster.folder().join("top");
    let _below = Memory::mount(&top.join("below"));
    let script = "for it in all top; do touch /$it/below/x 2>/dev/null && echo writable || echo read-only; done; \
                  exec sleep 100000";
    let mounts = "volumeMounts: [{name: v, mountPath: /all, readOnly: true, recursiveReadOnly: Enabled}, \
                  {name: v, mountPath: /top, readOnly: true}]";
    let volumes = format!("volumes: [{{name: v, hostPath: {{path: '{}'}}}}]", top.display());
    kubectl.give(&pod("reader", script, mounts, &volumes));
    ready(&kubectl, "reader");
    let said = kubectl.until(&["logs", "reader"], |it| it.lines().count() == 2);
    assert_eq!(said, "read-only\nwritable\n");
    for (path, mode) in [("/all", "Enabled"), ("/top", "Disabled")] {
        let mount =
            format!(".status.containerStatuses[0].volumeMounts[?(@.mountPath==\"{path}\")]");
        assert_eq!(kubectl.field("pod/reader", &format!("{mount}.recursiveReadOnly")), mode);
    }
}

/// A file system in memory, mounted while it lives.
struct Memory(PathBuf);

impl Memory {
    fn mount(at: &Path) -> Self {
        std::fs::create_dir_all(at).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(at).status();
        assert!(mounted.unwrap().success());
        Self(at.to_owned())
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
