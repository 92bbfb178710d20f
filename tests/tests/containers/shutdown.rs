//! Graceful node shutdown terminates pods in priority order; stopping only kactor leaves them running.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;

use kactor_tests::harness::TestCluster;
use kactor_tests::harness::kubectl::newest_kubectl;
use nix::sys::signal::Signal;

use super::{container_cluster_with, pod_manifest, start_idle_pod, wait_pod_field, wait_pod_ready};

const PRIORITY_CLASS: &str =
    "apiVersion: scheduling.k8s.io/v1\nkind: PriorityClass\nmetadata: {name: high}\nvalue: 1500\n";

/// Gives kactor a fake `systemctl` that prints the file `state`, a fake `sync` that creates the file `synced`, and a
/// notify socket owned by the test.
pub(crate) fn fake_systemd(cluster: &mut TestCluster) {
    let dir = cluster.dir().join("systemd");
    fs::create_dir(&dir).unwrap();
    for (name, script) in [("systemctl", "cat state; exit 1"), ("sync", "touch synced")] {
        let path = dir.join(name);
        fs::write(&path, format!("#!/bin/sh\ncd '{}'\n{script}\n", dir.display())).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    }
    fs::write(dir.join("state"), "degraded\n").unwrap();
    cluster.set_env("PATH", &format!("{}:{}", dir.display(), std::env::var("PATH").unwrap()));
    cluster.set_env("NOTIFY_SOCKET", dir.join("notify").to_str().unwrap());
}

fn take_messages(socket: &UnixDatagram) -> Vec<String> {
    let (mut messages, mut buffer) = (Vec::new(), [0; 4096]);
    while let Ok(len) = socket.recv(&mut buffer) {
        messages.push(String::from_utf8_lossy(&buffer[..len]).into_owned());
    }
    messages
}

/// The command lines of the processes that inherited the variable from kactor. A child that has not yet called exec
/// still has kactor's command line, and does not count.
fn other_processes_with(variable: &str, kactor_pid: u32) -> Vec<String> {
    let read = |pid: &str, file: &str| {
        let content = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        String::from_utf8_lossy(&content).into_owned()
    };
    let own_command = read(&kactor_pid.to_string(), "cmdline");
    let mut commands = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let pid = entry.file_name().to_string_lossy().into_owned();
        let command = read(&pid, "cmdline");
        let is_other = !command.is_empty() && command != own_command;
        if is_other && read(&pid, "environ").split('\0').any(|it| it == variable) {
            commands.push(command);
        }
    }
    commands
}

#[test]
fn pods_terminate_in_order_on_shutdown_but_not_on_kactor_stop() {
    let flags = ["--shutdown-grace-period", "120s", "--shutdown-grace-period-critical-pods", "60s"];
    check_shutdown_order(&flags, "system-node-critical");
}

#[test]
fn pods_terminate_in_order_of_configured_priorities() {
    check_shutdown_order(&["--shutdown-grace-period-by-pod-priority", "1000=60s,10=60s"], "high");
}

/// Checks that a pod of `last_class` terminates after one without a PriorityClass.
fn check_shutdown_order(flags: &[&str], last_class: &str) {
    let Some(mut cluster) = container_cluster_with(flags, fake_systemd) else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let (systemd, out) = (cluster.dir().join("systemd"), cluster.dir().join("out"));
    let notify_socket = UnixDatagram::bind(systemd.join("notify")).unwrap();
    notify_socket.set_nonblocking(true).unwrap();
    fs::create_dir(&out).unwrap();
    kubectl.set_up(PRIORITY_CLASS);
    let last_class = format!(", priorityClassName: {last_class}");
    for (name, class) in [("web", ""), ("dns", last_class.as_str())] {
        let script = format!(
            "trap 'echo {name} signal >>/out/order; exit 0' TERM; echo up; while :; do sleep 0.1; done"
        );
        let container = format!(
            "volumeMounts: [{{name: out, mountPath: /out}}], \
             lifecycle: {{preStop: {{exec: {{command: [sh, -c, 'echo {name} hook >>/out/order']}}}}}}"
        );
        let spec =
            format!("volumes: [{{name: out, hostPath: {{path: '{}'}}}}]{class}", out.display());
        let manifest = pod_manifest(name, &script, &container, &spec);
        kubectl.set_up(&manifest.replace("GracePeriodSeconds: 1,", "GracePeriodSeconds: 600,"));
        wait_pod_ready(&kubectl, name);
        kubectl.wait_for(&["logs", name], |it| it == "up\n");
    }

    assert!(cluster.stop_with(Signal::SIGTERM).success(), "{}", cluster.output());
    assert!(!out.join("order").exists(), "stopping kactor does not terminate pods");
    cluster.spawn_with(flags);
    cluster.wait_ready();
    start_idle_pod(&kubectl, "later"); // Once this pod runs, the node has synced all of its pods.

    take_messages(&notify_socket); // The socket's queue is short, and has the reports of readiness.
    let variable = format!("NOTIFY_SOCKET={}", systemd.join("notify").display());
    assert_eq!(other_processes_with(&variable, cluster.pid()), Vec::<String>::new());

    fs::write(systemd.join("state"), "stopping\n").unwrap();
    assert!(cluster.stop_with(Signal::SIGTERM).success(), "{}", cluster.output());
    let order = fs::read_to_string(out.join("order")).unwrap();
    assert_eq!(order, "web hook\nweb signal\ndns hook\ndns signal\n");
    let messages = take_messages(&notify_socket);
    assert!(messages.iter().any(|it| it.starts_with("EXTEND_TIMEOUT_USEC=")), "{messages:?}");

    fs::write(systemd.join("state"), "running\n").unwrap();
    cluster.restart();
    for name in ["web", "dns"] {
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Failed");
        let field = |path: &str| kubectl.field(&format!("pod/{name}"), path);
        assert_eq!(field(".status.reason"), "Terminated");
        let reason_path = ".status.conditions[?(@.type==\"DisruptionTarget\")].reason";
        assert_eq!(field(reason_path), "TerminationByKubelet");
    }
}
