//! Pods whose RuntimeClass names an installed OCI runtime: Debian's runc, crun and runsc.

use std::fs;
use std::path::Path;
use std::process::Command;

use kactor_tests::harness::{NodeRuntime, busybox, process, skip, wait_until};
use serde_json::{Value, json};

use super::images::Layer;
use super::node::{RuntimeNode, pod, with_private_mounts};

const FLAGS: [&str; 3] = [
    "--runtime-handler=other-runc=/usr/sbin/runc",
    "--runtime-handler=absent=/no/runtime",
    "--runtime-handler=gvisor-script=/dev/shm/runsc-script",
];
/// crun refuses a cgroup v1 host whose v2 tree has controllers, so the test's mount namespace has no such tree.
const SETUP: &str = r#"
    ! umount /sys/fs/cgroup/unified || mount -t tmpfs none /sys/fs/cgroup/unified
    printf '#!/bin/sh\nexec runsc --network=host "$@"\n' >/dev/shm/runsc-script; chmod +x /dev/shm/runsc-script
"#;

/// Serves a page, and exits with 3 when /stop appears.
const SERVER: &str = "trap 'echo stopped >/v/signal; exit' TERM; echo page >/tmp/index.html; httpd -p 8080 -h /tmp
    echo out; echo err >&2; echo shared >/dev/shm/file; until [ -e /stop ]; do sleep 0.2; done; exit 3";
const FETCH: &str =
    r"printf 'GET / HTTP/1.0\r\n\r\n' | nc 127.0.0.1 8080 | tail -n 1; cat /dev/shm/file";

fn with_node(programs: &[&str], test: impl FnOnce(&mut RuntimeNode) + Send) {
    if let Some(missing) = programs.iter().find(|it| !Path::new(it).exists()) {
        return skip(&format!("needs {missing}"));
    }
    with_private_mounts(SETUP, || {
        if let Some(mut node) = RuntimeNode::start_with(NodeRuntime::Embedded, &FLAGS) {
            test(&mut node);
        }
    });
}

#[test]
fn pods_run_under_runc_and_crun() {
    with_node(&["/usr/sbin/runc", "/usr/bin/crun"], |node| {
        let handlers = ["other-runc", "crun"];
        check_pod_lifecycle(node, &handlers, |node, name| {
            shell(node, name, "main", "kill -0 1 && readlink /proc/1/cwd"); // AppArmor must allow this.
            let confinement = "grep -E '^(CapEff|Seccomp):' /proc/1/status | xargs; unshare -U true || echo denied";
            assert_eq!(
                shell(node, name, "main", confinement),
                "CapEff: 00000000a80425fb Seccomp: 2\ndenied\n"
            );
        });
        for name in handlers {
            let fields = format!("{{pod: {{runtimeClassName: {name}, hostUsers: false}}}}");
            node.create(&[pod(name, "grep ' 65536$' /proc/self/uid_map", &fields)]);
            let status = &node.wait_until_settled()[name];
            assert_eq!(status["phase"], "Succeeded", "{status}");
        }
        for (name, remedy) in [
            ("absent", "/no/runtime is not an executable"),
            ("unknown", "--runtime-handler unknown=PATH"),
        ] {
            node.create(&[
                class(name),
                pod(name, "true", &format!("{{pod: {{runtimeClassName: {name}}}}}")),
            ]);
            node.kubectl.wait_for(&["get", "events"], |it| it.contains(remedy));
            assert_eq!(node.kubectl.field(&format!("pod/{name}"), ".status.phase"), "Pending");
        }
    });
}

#[test]
fn pods_run_under_gvisor() {
    with_node(&["/usr/bin/runsc"], |node| {
        // Debian's runsc takes a network namespace with this sysctl for the host's, and then refuses to use its own
        // network stack. Recent kernels have it everywhere. The script uses the kernel's stack in the pod's namespace.
        let has_sysctl = ["--net", "test", "-e", "/proc/sys/net/core/rmem_default"];
        let is_refused = process::run(Command::new("unshare").args(has_sysctl), "").is_ok();
        let handler = if is_refused { "gvisor-script" } else { "gvisor" };
        check_pod_lifecycle(node, &[handler], |node, name| {
            assert!(shell(node, name, "main", "dmesg").contains("gVisor"));
        });
    });
}

fn class(name: &str) -> Value {
    json!({ "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": { "name": name }, "handler": name })
}

fn shell(node: &RuntimeNode, pod: &str, container: &str, script: &str) -> String {
    node.kubectl.ok(&["exec", pod, "-c", container, "--", "sh", "-c", script])
}

/// Runs a pod for each handler, and names it after the handler.
fn check_pod_lifecycle(
    node: &mut RuntimeNode,
    handlers: &[&str],
    check: impl Fn(&RuntimeNode, &str),
) {
    handlers.iter().for_each(|it| create_pods(node, it));
    for name in handlers {
        wait_ready(node, name, 0);
        check(node, name);
        check_streams(node, name);
        check_start_error_names_the_runtime(node, name);
    }
    node.cluster.kill();
    node.cluster.spawn_with(&FLAGS);
    node.cluster.wait_ready();
    for name in handlers {
        node.kubectl.wait_for(&["exec", name, "-c", "main", "--", "true"], |_| true);
        wait_ready(node, name, 0);
        check_stats(node, name);
        node.kubectl.run(&["exec", name, "-c", "main", "--", "touch", "/stop"]); // It may die with the container.
        let status = wait_ready(node, name, 1);
        assert_eq!(status["lastState"]["terminated"]["exitCode"], 3);
        // Under `runsc --network=host`, about one in a hundred of these requests gets no response, also without kactor.
        let fetch = ["exec", name, "-c", "other", "--", "sh", "-c", FETCH];
        node.kubectl.wait_for(&fetch, |it| it == "page\nshared\n");
        check_deletion(node, name);
    }
    handlers.iter().for_each(|it| check_limits_and_guards(node, it));
}

fn create_pods(node: &RuntimeNode, name: &str) {
    let script = "trap exit TERM; [ -t 1 ] && echo terminal; while :; do sleep 0.2; done";
    let other = json!({ "name": "other", "image": busybox::IMAGE, "tty": true, "stdin": true, "command": ["sh", "-c", script] });
    let fields = format!(
        "startupProbe: {{exec: {{command: [ls, /dev/shm/file]}}, periodSeconds: 1, timeoutSeconds: 60, failureThreshold: 99}}
readinessProbe: {{httpGet: {{port: 8080}}, periodSeconds: 1}}
securityContext: {{seccompProfile: {{type: RuntimeDefault}}, allowPrivilegeEscalation: false}}
resources: {{limits: {{memory: 128Mi}}}}
volumeMounts: [{{name: v, mountPath: /v}}]
pod:
  runtimeClassName: {name}
  restartPolicy: Always
  terminationGracePeriodSeconds: 600
  containers: [{other}]
  volumes: [{{name: v, hostPath: {{path: {:?}, type: DirectoryOrCreate}}}}]",
        node.cluster.dir().join(name)
    );
    let broken = format!("{{command: [/nothing], pod: {{runtimeClassName: {name}}}}}");
    node.create(&[
        class(name),
        pod(name, SERVER, &fields),
        pod(&format!("{name}-broken"), "", &broken),
    ]);
}

fn wait_ready(node: &RuntimeNode, name: &str, n_restarts: u32) -> Value {
    let main = |it: &str| it.parse::<Value>().unwrap()["status"]["containerStatuses"][0].clone();
    let is_ready = |it: &str| main(it)["ready"] == true && main(it)["restartCount"] == n_restarts;
    main(&node.kubectl.wait_for(&["get", "pod", name, "-o", "json"], is_ready))
}

fn check_streams(node: &RuntimeNode, name: &str) {
    let kubectl = &node.kubectl;
    kubectl
        .wait_for(&["logs", name, "-c", "main"], |it| it.contains("out\n") && it.contains("err\n"));
    kubectl.wait_for(&["logs", name, "-c", "other"], |it| it.contains("terminal"));
    let exec = ["exec", "-i", name, "-c", "main", "--", "sh", "-c", "cat; hostname; exit 7"];
    let output = kubectl.run_with_stdin(&exec, "in\n");
    assert_eq!(output.stdout, format!("in\n{name}\n"));
    assert!(output.stderr.contains("exit code 7"), "{}", output.stderr);
    let exec = ["exec", "-it", name, "-c", "main", "--", "sh", "-c", "[ -t 1 ] && echo has $TERM"];
    kubectl.on_terminal(&exec).wait_for("has xterm");
}

fn check_start_error_names_the_runtime(node: &RuntimeNode, name: &str) {
    let message = "jsonpath={.status.containerStatuses[0].state.terminated.message}";
    let message = node
        .kubectl
        .wait_for(&["get", "pod", &format!("{name}-broken"), "-o", message], |it| !it.is_empty());
    assert!(message.starts_with("the runtime /") && message.contains("/nothing"), "{message}");
}

fn check_stats(node: &RuntimeNode, name: &str) {
    let path = format!("/api/v1/nodes/{}/proxy/metrics/resource", node.cluster.node());
    for metric in ["container_cpu_usage_seconds_total", "container_memory_working_set_bytes"] {
        let series =
            format!("{metric}{{container=\"main\",namespace=\"default\",pod=\"{name}\"}} ");
        node.kubectl.wait_for(&["get", "--raw", &path], |page| {
            let sample = page.lines().find_map(|it| it.strip_prefix(&series)?.split(' ').next());
            sample.is_some_and(|it| it.parse::<f64>().unwrap() > 0.0)
        });
    }
}

fn check_deletion(node: &RuntimeNode, name: &str) {
    let uid = node.kubectl.field(&format!("pod/{name}"), ".metadata.uid");
    node.kubectl.ok(&["delete", "pod", name]);
    assert_eq!(
        fs::read_to_string(node.cluster.dir().join(name).join("signal")).unwrap(),
        "stopped\n"
    );
    wait_until("nothing of the pod is left", || {
        let mut left = kactor_driver_suite::find_leftovers(&uid);
        left.retain(|it| !it.starts_with("/sys/fs/cgroup/unified/")); // crun writes to the tmpfs of `SETUP`.
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

fn check_limits_and_guards(node: &RuntimeNode, name: &str) {
    let marker = node.cluster.dir().join(format!("{name}-marker")).display().to_string();
    fs::create_dir(&marker).unwrap();
    let layer = Layer::empty().dir(&marker[1..], 0o755, 0).link("dev", &marker);
    node.import_layers("linked:1", json!({}), vec![layer.finish()]);
    for (case, fields, expected) in [
        ("limit", "resources: {limits: {memory: 100Mi}}", "OOMKilled"),
        ("link", "image: 'linked:1'", "its /dev is a link"),
        ("proc", "volumeMounts: [{name: v, mountPath: /proc}]", "would replace / or /proc"),
    ] {
        let case = format!("{name}-{case}");
        let fields = format!(
            "{{{fields}, pod: {{runtimeClassName: {name}, volumes: [{{name: v, emptyDir: {{}}}}]}}}}"
        );
        node.create(&[pod(&case, "exec dd if=/dev/zero of=/dev/null bs=300M count=1", &fields)]);
        let status = node.wait_until_settled()[&case].to_string();
        assert!(status.contains(expected), "{status}");
    }
    assert_eq!(fs::read_dir(marker).unwrap().count(), 0);
}
