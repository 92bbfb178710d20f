//! Compares every process of a pod with containerd's, as the host sees them in /proc.
//!
//! Each pod has a pause process, two containers, and an exec that keeps running. A difference fails unless
//! `DIFFERENCES` or `corpus::normalize` gives its reason.

use std::collections::BTreeSet;

use kactor_tests::harness::{NodeRuntime, postgresql, wait_until};
use serde_json::{Value, json};

use super::corpus::{Reports, compare, normalize};
use super::images::Layer;
use super::node::{RuntimeNode, pod, with_private_mounts};
use facts::PodProcesses;

mod facts;

/// In the notation of `node::pod`.
const SHAPES: [(&str, &str); 10] = [
    ("default", "{}"),
    ("seccomp", "{securityContext: {seccompProfile: {type: RuntimeDefault}}}"),
    (
        "restricted",
        "{pod: {securityContext: {runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}}, securityContext:
          {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}}",
    ),
    ("privileged", "{securityContext: {privileged: true}}"),
    ("shared", "{pod: {shareProcessNamespace: true}, securityContext: {capabilities: {add: [SYS_PTRACE]}}}"),
    ("shared-host-network", "{pod: {shareProcessNamespace: true, hostNetwork: true}}"),
    ("host-pid", "{pod: {hostPID: true}}"),
    ("host-ipc", "{pod: {hostIPC: true}}"),
    ("terminal", "{stdin: true, tty: true, securityContext: {runAsUser: 1000}}"),
    ("volume", "{volumeMounts: [{name: v, mountPath: /v, readOnly: true}], pod: {volumes: [{name: v, emptyDir: {}}]}}"),
];

/// A fact in which the embedded runtime differs: the process, the start of the fact, and what kactor must have instead.
const DIFFERENCES: [(&str, &str, &[&str]); 13] = [
    // containerd's pause process is a container of an image. kactor's needs no files and no privileges.
    ("pause", "mount ", &["mount / ro,nosuid,relatime tmpfs"]),
    ("pause", "root ", &["root empty"]),
    ("pause", "descriptor ", &[]),
    ("pause", "Cap", &["CapAmb: 0", "CapBnd: 0", "CapEff: 0", "CapInh: 0", "CapPrm: 0"]),
    ("pause", "Uid", &["Uid: 65535 65535 65535 65535"]),
    ("pause", "Gid", &["Gid: 65535 65535 65535 65535"]),
    ("pause", "Groups", &["Groups: 65535"]),
    ("pause", "Seccomp:", &["Seccomp: 2"]),
    // Its filter lets it open no device and start no process, so it needs a cgroup only where the pod has limits.
    ("pause", "cgroup ", &["cgroup POD/pause", "cgroup outside"]),
    // containerd makes cgroup namespaces only with cgroup v2, and none for its pause process.
    ("pause", "namespace cgroup", &["namespace cgroup of pause"]),
    ("other", "namespace cgroup", &["namespace cgroup of other"]),
    // runc leaves an exec the host's /dev/null, whose mode the process could change.
    ("exec", "descriptor 0", &["descriptor 0 own device 103"]),
    // With hostPID, containerd's is in the host's namespace.
    ("pause", "namespace pid", &["namespace pid of pause"]),
];

#[test]
fn every_process_is_confined_as_under_containerd() {
    with_private_mounts("", || {
        let Some(actual) = observe(NodeRuntime::Embedded) else { return };
        let Some(mut expected) = observe(NodeRuntime::Cri) else { return };
        expected.iter_mut().for_each(|(name, facts)| apply_differences(name, facts));
        let differences = compare(&expected, &actual);
        assert!(differences.is_empty(), "- expected from containerd, + embedded\n{differences}");
    });
}

/// Turns containerd's facts about the process `POD/ROLE` into those that kactor must show.
fn apply_differences(name: &str, facts: &mut Vec<String>) {
    let (pod, role) = name.split_once('/').unwrap();
    let mut replace = |start: &str, instead: &[&str]| {
        facts.retain(|it| !it.starts_with(start));
        facts.extend(instead.iter().map(|it| (*it).to_owned()));
    };
    for (_, start, instead) in DIFFERENCES.iter().filter(|it| it.0 == role) {
        replace(start, instead);
    }
    if matches!(role, "main" | "exec") && pod != "privileged" {
        replace("namespace cgroup", &["namespace cgroup of main"]); // As for `other` above.
    }
    // With cgroup v1, the shim joins only the hierarchies that have the pod's limits. v2 has no others.
    if std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        replace("cgroup outside", &[]);
    }
}

/// /proc does not show a session keyring, so each process puts the ID of its own into its environment.
fn command(role: &str) -> Value {
    let keyring = format!("perl -e 'print syscall({}, 0, -3, 0)'", libc::SYS_keyctl);
    json!(["sh", "-c", format!("exec env ROLE={role} KEYRING=$({keyring}) sleep 100000")])
}

fn observe(runtime: NodeRuntime) -> Option<Reports> {
    let node = RuntimeNode::start(runtime)?;
    let mut files = BTreeSet::from(["/usr/bin/perl".to_owned()]);
    files.extend(postgresql::libraries(&files));
    let perl =
        files.iter().fold(Layer::empty(), |layer, it| layer.file(it, std::fs::read(it).unwrap()));
    node.import_layers("perl:1", json!({}), vec![perl.finish()]);
    node.create(&SHAPES.map(|(name, fields)| {
        let mut pod = pod(name, "", fields);
        let containers = pod["spec"]["containers"].as_array_mut().unwrap();
        (containers[0]["image"], containers[0]["command"]) = (json!("perl:1"), command("main"));
        containers[0]["readinessProbe"] =
            json!({ "exec": { "command": command("exec") }, "timeoutSeconds": 10000, "periodSeconds": 1 });
        containers.push(json!({ "name": "other", "image": "perl:1", "command": command("other") }));
        pod
    }));
    let mut reports = Reports::new();
    for (name, _) in SHAPES {
        let running = |it: &str| it.matches("\"running\"").count() == 2;
        let pod = node.kubectl.wait_for(&["get", "pod", name, "-o", "json"], running);
        let pod: Value = pod.parse().unwrap();
        let processes =
            wait_until("the pod has exactly its four processes", || PodProcesses::find(&pod));
        for (role, facts) in processes.describe() {
            reports.insert(
                format!("{name}/{role}"),
                facts.iter().filter_map(|it| normalize(it)).collect(),
            );
        }
    }
    Some(reports)
}
