//! Upgrades a three-host cluster of a released version, with real pods and under load. `tests/upgrade` runs this.

use std::io::Write;
use std::path::{Path, PathBuf};

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::{Kubectl, TestHosts, binary, busybox, kubectl, skip};

use crate::cluster::scenarios::CLIENTS;
use crate::cluster::upgrade_command::{install, installed_binary, upgrade, write_checksums};
use crate::cluster::workload::Workload;

const N_HOSTS: usize = 3;
/// Each container serves a UUID generated at startup, which reveals a restart even if the pod status does not.
const WORKLOAD: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: busybox:latest
        imagePullPolicy: Never
        command: [sh, -c, 'cat /proc/sys/kernel/random/uuid >/tmp/index.html; exec httpd -f -h /tmp']
        livenessProbe: {tcpSocket: {port: 80}, failureThreshold: 10}
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
";

/// One line per pod: its address, its container's ID and restart count, and what it serves to a pod on another host.
fn observe_pods(kubectl: &Kubectl) -> Vec<String> {
    let fields = "jsonpath={range .items[*]}{.metadata.name} {.status.podIP} {.metadata.uid} \
                  {..containerID} restarts={..restartCount} ready={..ready}{'\\n'}{end}";
    let pods = kubectl
        .wait_for(&["get", "pods", "-o", fields], |it| it.matches("ready=true").count() == N_HOSTS);
    let pods: Vec<Vec<&str>> = pods.lines().map(|it| it.split(' ').collect()).collect();
    let describe = |(index, pod): (usize, &Vec<&str>)| {
        let (client, url) = (pods[(index + 1) % pods.len()][0], format!("http://{}", pod[1]));
        let fetch = ["exec", client, "--", "wget", "-qO-", &url];
        format!("{} {}", pod.join(" "), kubectl.wait_for(&fetch, |it| it.len() > 30).trim())
    };
    pods.iter().enumerate().map(describe).collect()
}

/// Returns a copy of the binary under test, with `name` appended so that it has its own checksum.
fn copy_of_this_build(host: &TestHost, name: &str) -> PathBuf {
    let path = host.dir().join(name).join("kactor");
    install(binary::kactor(), &path);
    std::fs::File::options().append(true).open(&path).unwrap().write_all(name.as_bytes()).unwrap();
    write_checksums(&path);
    path
}

#[test]
#[ignore = "needs the binary of a released version; run tests/upgrade"]
fn loses_no_write_and_restarts_no_container() {
    let old = PathBuf::from(std::env::var_os("KACTOR_OLD_BIN").expect("tests/upgrade sets it"));
    let (Some(kubectl), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(N_HOSTS as u8) else { return };
    for index in 0..N_HOSTS {
        let host = hosts.host(index);
        install(&old, &installed_binary(host));
        host.set_program(&installed_binary(host));
        host.set_runtime("embedded");
        if index == 0 {
            host.start()
        } else {
            hosts.join(index, "any")
        }
        let host = &hosts.all()[index];
        let result =
            host.kactor(&["image", "import", busybox::tarball(host.dir()).to_str().unwrap()]);
        assert!(result.is_ok(), "{}", result.combined());
    }
    hosts.wait_voters(N_HOSTS);
    let kubectl = Kubectl::for_host(kubectl, &hosts.all()[0], "default");
    kubectl.apply(WORKLOAD);
    let before = observe_pods(&kubectl);
    println!("before:\n{}", before.join("\n"));
    let [current, next] = ["current", "next"].map(|it| copy_of_this_build(&hosts.all()[0], it));
    let load = Workload::start(&hosts, CLIENTS);

    // One host is upgraded manually, and so are all if the released version lacks `kactor upgrade`.
    let has_upgrade_command = hosts.all()[0].kactor(&["upgrade", "--help"]).is_ok();
    let manual_hosts: &[usize] = if has_upgrade_command { &[1] } else { &[1, 2, 0] };
    for &index in manual_hosts {
        load.wait_for_writes(100);
        let host = hosts.host(index);
        install(&current, &installed_binary(host));
        assert!(host.stop().success());
        host.start();
        hosts.wait_voters(N_HOSTS);
        assert_eq!(observe_pods(&kubectl), before, "after the restart of host-{}", index + 1);
        if index == 1 {
            let result = upgrade(&hosts.all()[index], &next, &["--dry-run"]);
            let is_unsupported =
                !has_upgrade_command && result.stderr.contains("upgrade it manually");
            assert!(result.is_ok() || is_unsupported, "{result:?}");
        }
    }
    let upgrade_from_host_1 = |binary: &Path, n_hosts: usize| {
        let result = upgrade(&hosts.all()[0], binary, &["--min-ready", "3"]);
        let summary = format!("upgraded {n_hosts} host(s)");
        assert!(result.stdout.contains(&summary), "{}", result.combined());
        print!("{}", result.stdout);
        load.wait_for_writes(100);
        assert_eq!(observe_pods(&kubectl), before, "after the upgrade to {binary:?}");
    };
    if has_upgrade_command {
        // host-1 still has the released version, so this runs that version's command and trial run.
        upgrade_from_host_1(&current, N_HOSTS - 1);
    }
    // This build must be able to upgrade to a later one.
    upgrade_from_host_1(&next, N_HOSTS);

    println!("no write was lost: {}", load.finish());
    assert_eq!(observe_pods(&kubectl), before);
    println!("no container restarted");
}
