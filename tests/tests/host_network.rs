//! Pods on ordinary hosts: firewalls, MTUs, DNS servers and changing addresses.
//!
//! Each test has its own network namespaces and its own mount namespace, so the machine's firewall and `/etc` stay
//! untouched.

mod addresses;
mod cni;
mod copied_host;
mod dns;
mod firewalls;
mod full_disk;
mod host_settings;
mod kernels;
mod leftovers;
mod local_volume_dir;
mod released_volumes;
mod replaced_parts;
mod volume_move;

use std::path::Path;
use std::process::Command;

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{Kubectl, TestHosts, busybox, kubectl, skip, wait_until};
use nix::sched::{CloneFlags, unshare};

use crate::containers::{pod_manifest, wait_pod_ready};

const RESOLVE_API: &str = "nslookup -type=a -timeout=2 kubernetes.default.svc.cluster.local";
const CONNECT_TO_API: &str = "nc -w 2 10.96.0.1 443 -e true";

/// Creates one host with the embedded runtime without starting it. Moves the calling thread into its own mount
/// namespace.
fn single_host(required: &[&str]) -> Option<TestHosts> {
    let missing = required.iter().find(|it| !Path::new(it).exists());
    if missing.is_some() || !busybox::is_available() || kubectl::kubectl_binaries().is_empty() {
        skip(&format!("needs kubectl, busybox-static and {required:?}"));
        return None;
    }
    let mut hosts = TestHosts::new(1)?;
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    shell(&hosts, "mount --make-rslave /");
    hosts.host(0).set_runtime("embedded");
    Some(hosts)
}

/// Starts kactor and the pod `client`.
fn start(hosts: &mut TestHosts) -> Kubectl {
    let server = hosts.all()[0].server();
    start_at(hosts, &server)
}

/// Like `start`, for a host whose API is at `server`.
fn start_at(hosts: &mut TestHosts, server: &str) -> Kubectl {
    hosts.host(0).start();
    start_client(hosts, server)
}

/// Starts the pod `client` on a running host.
fn start_client(hosts: &TestHosts, server: &str) -> Kubectl {
    let host = &hosts.all()[0];
    let tarball = busybox::tarball(host.dir());
    let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.combined());
    let kubectl = Kubectl::for_host(kubectl::kubectl_binaries().pop().unwrap(), host, "default")
        .with_server(server);
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.set_up(&pod_manifest("client", "exec sleep 100000", "", ""));
    wait_pod_ready(&kubectl, "client");
    kubectl
}

/// Runs a script on the host, in the host's directory.
fn try_shell(hosts: &TestHosts, script: &str) -> ProcessOutput {
    let host = &hosts.all()[0];
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(host.dir());
    host.in_netns(|| process::run(&mut command, ""))
}

#[track_caller]
fn shell(hosts: &TestHosts, script: &str) -> String {
    let result = try_shell(hosts, script);
    assert!(result.is_ok(), "{script}: {}", result.combined());
    result.stdout
}

/// Waits until `kactor status` reports a problem with this text, or until it no longer does.
#[track_caller]
fn wait_for_problem(hosts: &TestHosts, text: &str, is_reported: bool) {
    wait_until(&format!("whether the status has {text:?} is {is_reported}"), || {
        let problems = hosts.problems(0)?;
        if problems.contains(text) == is_reported { Ok(()) } else { Err(problems) }
    });
}

fn in_client(kubectl: &Kubectl, script: &str) -> ProcessOutput {
    kubectl.run(&["exec", "client", "--", "sh", "-ec", script])
}

#[track_caller]
fn wait_for_success(kubectl: &Kubectl, what: &str, script: &str) {
    wait_until(what, || match in_client(kubectl, script) {
        result if result.is_ok() => Ok(()),
        result => Err(result.combined()),
    });
}

#[track_caller]
fn wait_for_failure(kubectl: &Kubectl, what: &str, script: &str) {
    let script = format!("if {script}; then exit 1; fi");
    wait_for_success(kubectl, what, &script);
}
