//! Images and pods that must not reach the host through the embedded runtime. Each check uses a harmless marker in a
//! directory that the test has made. `node/embedded/ADVISORIES.md` refers to them.

use std::fs;
use std::path::Path;

use kactor_tests::harness::{NodeRuntime, busybox};
use rustix::fs::{Mode, inotify};
use serde_json::json;

use super::images::Layer;
use super::node::{RuntimeNode, pod, with_private_mounts};

const SLEEP: &str = "exec sleep 100000";

#[test]
fn images_and_pods_do_not_reach_the_host() {
    with_private_mounts("", || {
        rustix::process::umask(Mode::from(0o027)); // A thread with its own mount namespace has its own umask.
        let Some(node) = RuntimeNode::start(NodeRuntime::Embedded) else { return };
        let checks: [fn(&RuntimeNode, &Path); 8] = [
            check_links_of_the_image_stay_inside,
            check_no_library_is_loaded,
            check_visible_processes_are_confined,
            check_unsafe_starts_are_refused,
            check_exec_distrusts_dev,
            check_umask_does_not_matter,
            check_user_namespace_exec,
            check_mounts_are_in_the_kubelet_dir,
        ];
        // All checks run, so that one failure does not hide the others.
        let failed = checks.iter().enumerate().filter(|(index, check)| {
            let dir = node.cluster.dir().join(format!("marker-{index}"));
            fs::create_dir(&dir).unwrap();
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(&node, &dir))).is_err()
        });
        assert_eq!(failed.count(), 0);
    });
}

fn shell(node: &RuntimeNode, pod: &str, script: &str) -> String {
    node.kubectl.ok(&["exec", pod, "-c", "main", "--", "sh", "-c", script])
}

fn check_links_of_the_image_stay_inside(node: &RuntimeNode, marker: &Path) {
    fs::write(marker.join("ptmx"), "mine").unwrap();
    let target = marker.to_str().unwrap();
    for name in ["dev", "etc", "var", "proc", "sys"] {
        let layer = Layer::empty().dir(&target[1..], 0o755, 0).link(name, target);
        node.import_layers(&format!("{name}:1"), json!({}), vec![layer.finish()]);
        let fields = format!("{{image: '{name}:1', tty: true, stdin: true, workingDir: /var/new}}");
        node.create(&[pod(name, "test -c /dev/null", &fields)]);
    }
    let pods = node.wait_until_settled();
    assert_eq!(fs::read_dir(marker).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(marker.join("ptmx")).unwrap(), "mine");
    for name in ["dev", "etc", "var"] {
        assert_eq!(pods[name]["phase"], "Succeeded", "{}", pods[name]);
    }
    for name in ["proc", "sys"] {
        assert!(pods[name].to_string().contains("ordinary directory"), "{}", pods[name]);
    }
}

fn check_no_library_is_loaded(node: &RuntimeNode, marker: &Path) {
    let library = marker.join("libnss_marker.so.2");
    fs::write(&library, "not a library").unwrap();
    let opens =
        inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&opens, &library, inotify::WatchFlags::OPEN).unwrap();
    let layer = Layer::empty()
        .file("etc/nsswitch.conf", "passwd: marker files\ngroup: marker files\n")
        .file("etc/passwd", "root:x:0:0::/home/root:/bin/sh\n");
    node.import_layers("nss:1", json!({}), vec![layer.finish()]);
    let fields = format!(
        "{{image: 'nss:1', longRunning: true, command: [sleep, 1d], env: [{{name: HOME, value: ''}}],
          volumeMounts: [{{name: v, mountPath: /lib}}], pod: {{volumes: [{{name: v, hostPath: {{path: {marker:?}}}}}]}}}}"
    );
    node.create(&[pod("nss", "", &fields)]);
    node.wait_until_settled();
    assert!(node.kubectl.ok(&["exec", "nss", "--", "env"]).contains("HOME=/home/root\n"));
    let was_opened = || rustix::io::read(&opens, &mut [0; 256]).is_ok();
    assert!(!was_opened());
    shell(node, "nss", "cat /lib/libnss_marker.so.2");
    assert!(was_opened(), "the watch must notice a real access");
}

/// A debugger looks at every process while a container, execs and an ephemeral container start beside it.
fn check_visible_processes_are_confined(node: &RuntimeNode, marker: &Path) {
    let watch = format!(
        "until [ -e /done ]; do for it in /proc/[0-9]*; do [ -e $it/root{} ] && : >/seen; done; done; {SLEEP}",
        marker.display()
    );
    let other = json!({ "name": "other", "image": busybox::IMAGE, "command": ["sleep", "1d"] });
    for (name, is_shared) in [("shared", true), ("target", false)] {
        let fields = format!(
            "{{longRunning: true, securityContext: {{capabilities: {{add: [SYS_PTRACE]}}}},
              pod: {{shareProcessNamespace: {is_shared}, containers: [{other}]}}}}"
        );
        node.create(&[pod(name, &watch, &fields)]);
        node.wait_until_settled();
        let debug = ["debug", name, "--target=main", "-c", "debug", "--image", busybox::IMAGE];
        node.kubectl.ok(&[&debug[..], &["--", "sh", "-c", "ps; echo end"]].concat());
        let output =
            node.kubectl.wait_for(&["logs", name, "-c", "debug"], |it| it.ends_with("end\n"));
        assert!(output.contains("until"), "{output}");
        assert!(!shell(node, name, ": >/done; ls /").contains("seen"), "{name}");
    }
    let pause =
        "ls -A /proc/1/root /proc/1/fd | xargs; cat /proc/1/environ; grep -c eth0 /proc/1/net/dev";
    assert_eq!(shell(node, "shared", pause), "/proc/1/fd: /proc/1/root:\n1\n");
}

fn check_unsafe_starts_are_refused(node: &RuntimeNode, marker: &Path) {
    let volume = |path: &str| {
        format!(
            "{{volumeMounts: [{{name: v, mountPath: {path}}}], pod: {{volumes: [{{name: v, emptyDir: {{}}}}]}}}}"
        )
    };
    let null = "{volumeMounts: [{name: v, mountPath: /dev/null, subPath: ca.crt}],
        pod: {volumes: [{name: v, configMap: {name: kube-root-ca.crt}}]}}";
    let through_proc = format!("{{workingDir: /proc/self/root{}/new}}", marker.display());
    let cases = [
        ("on-proc", volume("/proc"), "only a procfs"),
        ("null-replaced", null.to_owned(), "/dev/null: it is not the device 1:3"),
        ("cwd-in-descriptor", "{workingDir: /proc/self/fd/1}".to_owned(), "working directory"),
        ("cwd-through-proc", through_proc, "working directory"),
    ];
    node.create(&cases.each_ref().map(|(name, fields, _)| pod(name, "true", fields)));
    let pods = node.wait_until_settled();
    for (name, _, message) in cases {
        assert!(pods[name].to_string().contains(message), "{name}: {}", pods[name]);
    }
    assert_eq!(fs::read_dir(marker).unwrap().count(), 0);
}

fn check_exec_distrusts_dev(node: &RuntimeNode, _: &Path) {
    node.create(&[pod("own-dev", SLEEP, "{longRunning: true}")]);
    node.wait_until_settled();
    shell(node, "own-dev", "[ /dev/stdin -ef /dev/null ]");
    shell(
        node,
        "own-dev",
        "echo mine >/marker; ln -sf /marker /dev/null; ln -sf /marker /dev/ptmx",
    );
    node.kubectl
        .on_terminal(&["exec", "-it", "own-dev", "--", "sh", "-c", "tty"])
        .wait_for("/dev/pts/");
    assert_eq!(shell(node, "own-dev", "cat - /marker"), "mine\n");
}

fn check_umask_does_not_matter(node: &RuntimeNode, _: &Path) {
    for (name, host_users) in [("umask", true), ("umask-userns", false)] {
        let fields = format!(
            "{{workingDir: /srv/app, securityContext: {{runAsUser: 1000, runAsGroup: 1000}}, pod: {{hostUsers: {host_users}}}}}"
        );
        node.create(&[pod(
            name,
            "ls /sys/fs/cgroup /dev/shm >/dev/null; stat -c '%a %u' /srv /srv/app",
            &fields,
        )]);
        let status = &node.wait_until_settled()[name];
        assert_eq!(status["phase"], "Succeeded", "{status}");
        assert_eq!(node.logs(name), "755 0\n755 0\n");
    }
}

/// containerd 1 has no user namespaces, so `confinement` cannot compare this shape.
fn check_user_namespace_exec(node: &RuntimeNode, _: &Path) {
    let fields = "{longRunning: true, tty: true, stdin: true, resources: {limits: {memory: 64Mi}},
        securityContext: {seccompProfile: {type: RuntimeDefault}}, pod: {hostUsers: false}}";
    node.create(&[pod("userns", SLEEP, fields)]);
    node.wait_until_settled();
    let describe = |process: &str| {
        let script = "cat uid_map cgroup; grep -E '^(Cap|Seccomp)' status; for it in ns/*; do readlink $it; done";
        shell(node, "userns", &format!("cd /proc/{process}; {script}"))
    };
    assert_eq!(describe("$$"), describe("1"));
    assert!(describe("1").contains(" 65536\n"));
    let limit = "cd /sys/fs/cgroup; cat memory.max 2>/dev/null || cat memory/memory.limit_in_bytes";
    assert_eq!(shell(node, "userns", limit), "67108864\n");
}

/// node-exporter's default filter skips these types, and everything below the kubelet directory.
fn check_mounts_are_in_the_kubelet_dir(node: &RuntimeNode, _: &Path) {
    let table = fs::read_to_string("/proc/thread-self/mounts").unwrap();
    for name in ["shared", "userns"] {
        let uid = node.kubectl.field(&format!("pod/{name}"), ".metadata.uid");
        assert!(table.contains(&uid));
        for line in table.lines().filter(|it| it.contains(&uid)) {
            let fields: Vec<&str> = line.split(' ').collect();
            let is_skipped = ["overlay", "nsfs", "proc"].contains(&fields[2])
                || Path::new(fields[1]).starts_with(node.cluster.dir().join("drivers"));
            assert!(is_skipped, "{line}");
        }
    }
}
