//! Tests of container startup under the embedded runtime that the comparison with containerd does not cover: effects on
//! the host, rejections and error messages.

use std::os::unix::fs::FileTypeExt;
use std::process::Command;

use kactor_tests::harness::{NodeRuntime, busybox, process};
use serde_json::{Value, json};

use super::images::Layer;
use super::node::{RuntimeNode, pod, with_private_mounts};

/// Makes the host look as if it had SELinux. The script hides part of /sys, after which no user namespace can mount
/// sysfs, so this check runs last.
const FAKE_SELINUX: &str = "
    mount --make-rprivate /
    mkdir /dev/cgroup; mount --move /sys/fs/cgroup /dev/cgroup
    mount -t tmpfs fs /sys/fs; mkdir /sys/fs/cgroup /sys/fs/selinux; : >/sys/fs/selinux/enforce
    mount --move /dev/cgroup /sys/fs/cgroup; rmdir /dev/cgroup
";

#[test]
fn containers_start_or_report_errors_without_affecting_the_host() {
    with_private_mounts("", || {
        let Some(node) = RuntimeNode::start(NodeRuntime::Embedded) else { return };
        check_image_cannot_change_user(&node);
        check_only_bidirectional_mounts_propagate(&node);
        check_host_dev_is_unchanged(&node);
        check_127_layers_use_overlay(&node);
        check_error_messages(&node);
        check_user_namespace_streams_and_volumes(&node);
        check_sys_is_writable_beside_an_unprivileged_sidecar(&node);
        check_profile_that_denies_the_runtimes_own_calls(&node);
        check_unconfined_selinux_options(&node);
    });
}

fn state(status: &Value) -> &Value {
    &status["containerStatuses"][0]["state"]
}

fn check_image_cannot_change_user(node: &RuntimeNode) {
    let passwd = "1001:x:2002:2002::/:/bin/sh\n1002:x:4294967295:0::/:/bin/sh\n";
    let layer = Layer::empty().file("etc/passwd", passwd).finish();
    node.import_layers("max-uid:1", json!({ "User": "4294967295" }), vec![layer]);
    let non_root = |name: &str, user: &str| {
        pod(
            name,
            "id -u",
            &format!("{{image: 'max-uid:1', securityContext: {{runAsNonRoot: true, {user}}}}}"),
        )
    };
    node.create(&[
        non_root("max-uid", "runAsGroup: 1"),
        non_root("other", "runAsUser: 1001"),
        non_root("root", "runAsUser: 1002"),
    ]);
    let pods = node.wait_until_settled();
    assert_eq!(state(&pods["max-uid"])["waiting"]["reason"], "CreateContainerConfigError");
    assert_eq!([node.logs("other"), node.logs("root")], ["1001\n", "1002\n"]);
}

fn check_only_bidirectional_mounts_propagate(node: &RuntimeNode) {
    let host = node.cluster.dir().join("host").display().to_string();
    let fields = format!(
        "securityContext: {{privileged: true}}
volumeMounts:
- {{name: both, mountPath: /both, mountPropagation: Bidirectional}}
- {{name: in, mountPath: /in, mountPropagation: HostToContainer}}
- {{name: none, mountPath: /none}}
- {{name: inner, mountPath: /none/inner}}
- {{name: dev, mountPath: /dev}}
pod:
  volumes:
  - {{name: both, hostPath: {{path: {host}/both, type: DirectoryOrCreate}}}}
  - {{name: in, hostPath: {{path: {host}/in, type: DirectoryOrCreate}}}}
  - {{name: none, hostPath: {{path: {host}/none, type: DirectoryOrCreate}}}}
  - {{name: inner, emptyDir: {{}}}}
  - {{name: dev, hostPath: {{path: /dev}}}}"
    );
    let script =
        "for it in both in none; do mkdir /$it/m && mount -t tmpfs t /$it/m || exit 1; done";
    node.create(&[pod("propagation", script, &fields)]);
    let status = &node.wait_until_settled()["propagation"];
    assert_eq!(status["phase"], "Succeeded", "{status}");
    let table = std::fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
    let points = table.lines().map(|it| it.split(' ').nth(4).unwrap());
    let points: Vec<&str> =
        points.filter(|it| it.starts_with(&host) || *it == "/dev/termination-log").collect();
    assert_eq!(points, [format!("{host}/both/m")]);
    nix::mount::umount(points[0]).unwrap();
}

fn check_host_dev_is_unchanged(node: &RuntimeNode) {
    let fields =
        "{longRunning: true, stdin: true, tty: true, volumeMounts: [{name: dev, mountPath: /dev}],
        pod: {volumes: [{name: dev, hostPath: {path: /dev}}]}}";
    node.create(&[pod("host-dev", "ls /dev >/dev/tty; exec sleep 100000", fields)]);
    node.wait_until_settled();
    node.kubectl.wait_for(&["logs", "host-dev"], |it| it.contains("loop250"));
    let exec = ["exec", "-it", "host-dev", "--", "sh", "-c", "tty >/dev/tty"];
    node.kubectl.on_terminal(&exec).wait_for("/dev/pts/");
    assert!(std::fs::symlink_metadata("/dev/ptmx").unwrap().file_type().is_char_device());
}

fn check_127_layers_use_overlay(node: &RuntimeNode) {
    let layers = (1..127)
        .map(|it| Layer::empty().file(&format!("f/{it}"), "").file("top", it.to_string()).finish());
    node.import_layers("deep:1", json!({}), layers.collect());
    let script = "awk '$2 == \"/\" { print $3 }' /proc/mounts; ls /f | wc -l; cat /top";
    node.create(&[pod("deep", script, "{image: 'deep:1'}")]);
    node.wait_until_settled();
    assert_eq!(node.logs("deep"), "overlay\n126\n126");
}

fn check_error_messages(node: &RuntimeNode) {
    let layer = Layer::empty()
        .file("crlf.sh", "#!/bin/sh\r\n")
        .file("foreign", b"\x7fELF\x02\x01\x01")
        .finish();
    node.import_layers("broken:1", json!({}), vec![layer]);
    let command = |name: &str, program: &str| {
        pod(name, "", &format!("{{image: 'broken:1', command: [{program}]}}"))
    };
    let mount = |name: &str, path: &str| {
        let volumes = "pod: {volumes: [{name: v, emptyDir: {}}]}";
        pod(name, "true", &format!("{{volumeMounts: [{{name: v, mountPath: {path}}}], {volumes}}}"))
    };
    node.create(&[
        command("crlf", "/crlf.sh"),
        command("foreign", "/foreign"),
        command("missing", "nothing"),
        command("missing-path", "/nothing"),
        mount("on-a-file", "/etc/passwd"),
        mount("in-proc", "/proc/sys"),
        pod(
            "tool",
            "exec sleep 100000",
            "{image: 'broken:1', longRunning: true, securityContext: {runAsUser: 101}}",
        ),
    ]);
    let pods = node.wait_until_settled();
    assert_eq!(node.logs("crlf"), "exec /crlf.sh: no such file or directory\n");
    assert_eq!(node.logs("foreign"), "exec /foreign: exec format error\n");
    let not_found = "exec: \"nothing\": executable file not found in $PATH";
    for (name, message) in [
        ("missing", not_found),
        ("missing-path", "exec: \"/nothing\": stat /nothing: no such file or directory"),
        (
            "on-a-file",
            "failed to mount a volume at \"/etc/passwd\": not a directory: cannot mount a directory on a file",
        ),
        (
            "in-proc",
            "failed to mount a volume at \"/proc/sys\": a volume cannot be mounted on / or inside /proc",
        ),
    ] {
        let terminated = &state(&pods[name])["terminated"];
        assert_eq!([&terminated["reason"], &terminated["message"]], ["StartError", message]);
    }
    let missing = node.kubectl.fails(&["exec", "tool", "--", "nothing"]);
    assert!(missing.contains(not_found) && missing.len() < 250, "{missing}");
    let foreign = node.kubectl.fails(&["exec", "tool", "--", "/foreign"]);
    assert!(foreign.starts_with("exec /foreign: exec format error\n"), "{foreign}");
    node.kubectl.ok(&["exec", "tool", "--", "/proc/self/root/bin/sh", "-c", "true"]);
    // The PTY of an exec is owned by the container's user too.
    let script = "echo score $(cat /proc/self/oom_score_adj) >/dev/stdout";
    node.kubectl
        .on_terminal(&["exec", "-it", "tool", "--", "sh", "-c", script])
        .wait_for("score 1000");
}

fn check_sys_is_writable_beside_an_unprivileged_sidecar(node: &RuntimeNode) {
    let sidecar = json!({ "name": "side", "image": busybox::IMAGE, "restartPolicy": "Always", "command": ["sleep", "1d"] });
    let fields =
        format!("{{securityContext: {{privileged: true}}, pod: {{initContainers: [{sidecar}]}}}}");
    node.create(&[pod("sys", "echo marker >/sys/class/net/lo/ifalias", &fields)]);
    assert_eq!(node.wait_until_settled()["sys"]["phase"], "Succeeded");
}

fn check_profile_that_denies_the_runtimes_own_calls(node: &RuntimeNode) {
    let dir = node.cluster.dir().join("drivers/seccomp");
    let rule =
        json!({ "names": ["setsid", "capset", "seccomp"], "action": "SCMP_ACT_KILL_PROCESS" });
    let profile = json!({ "defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule] });
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("strict.json"), profile.to_string()).unwrap();
    let fields = "{longRunning: true, securityContext: {seccompProfile: {type: Localhost, localhostProfile: strict.json}}}";
    node.create(&[pod("strict", "exec sleep 100000", fields)]);
    node.wait_until_settled();
    let script = "setsid true; echo $?; grep CapPrm /proc/$$/status";
    let output = node.kubectl.ok(&["exec", "strict", "--", "sh", "-c", script]);
    assert_eq!(output, format!("{}\nCapPrm:\t00000000a80425fb\n", 128 + libc::SIGSYS));
}

fn check_unconfined_selinux_options(node: &RuntimeNode) {
    let faked = process::run(Command::new("sh").args(["-ec", FAKE_SELINUX]), "");
    assert!(faked.is_ok(), "{}", faked.combined());
    let pod_with = |name: &str, options: &str| {
        pod(name, "true", &format!("{{securityContext: {{seLinuxOptions: {options}}}}}"))
    };
    node.create(&[
        pod_with("empty", "{}"),
        pod_with("spc", "{type: spc_t, level: s0}"),
        pod_with("level", "{level: 's0:c1'}"),
    ]);
    let pods = node.wait_until_settled();
    assert_eq!([&pods["empty"]["phase"], &pods["spc"]["phase"]], ["Succeeded"; 2]);
    assert!(state(&pods["level"]).to_string().contains("seLinuxOptions"), "{}", pods["level"]);
}

/// containerd 1 has no user namespaces, so this case cannot be compared between the two runtimes.
fn check_user_namespace_streams_and_volumes(node: &RuntimeNode) {
    let layer = Layer::empty()
        .dir("data", 0o700, 101)
        .file("data/seed", "seed\n")
        .link("link", "/absent")
        .finish();
    node.import_layers(
        "volume:1",
        json!({ "User": "101", "Volumes": { "/data": {} } }),
        vec![layer],
    );
    let fields = "{image: 'volume:1', securityContext: {readOnlyRootFilesystem: true},
        volumeMounts: [{name: v, mountPath: /link}], pod: {hostUsers: false, volumes: [{name: v, emptyDir: {}}]}}";
    node.create(&[pod("userns", "touch /data/x /absent/x && cat /data/seed >/dev/stdout", fields)]);
    let status = &node.wait_until_settled()["userns"];
    assert_eq!(node.logs("userns"), "seed\n", "{status}");
}
