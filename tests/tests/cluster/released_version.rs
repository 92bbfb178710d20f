//! Upgrades a three-host cluster of a released version, with real pods and under load. `tests/upgrade` runs this.

mod serving;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_state::FEATURE_LEVEL_MAX;
use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::{
    Kubectl, TestHosts, binary, busybox, kubectl, process, skip, wait_until,
};

use crate::cluster::scenarios::CLIENTS;
use crate::cluster::upgrade_command::{install, installed_binary, upgrade, write_checksums};
use crate::cluster::workload::Workload;
use crate::volumes::site::Site;

const N_HOSTS: usize = 3;
const LEVEL_VARIABLE: &str = "KACTOR_TEST_LEVEL_MAX";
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
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: busybox:latest
        imagePullPolicy: Never
        command:
        - sh
        - -c
        - cd /tmp; cat /proc/sys/kernel/random/uuid >index.html; cat index.html; httpd -f & echo $! >pid; wait
        livenessProbe: {tcpSocket: {port: 80}, failureThreshold: 10}
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
";

/// Turns on the policy rules and the anti-spoofing rules, which name each pod's link.
const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}], ports: [{port: 80}]}]}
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

fn run_on(host: &TestHost, program: &str, args: &[&str]) -> String {
    let result = host.in_netns(|| process::run(Command::new(program).args(args), ""));
    assert!(result.is_ok(), "{}", result.combined());
    result.stdout
}

/// Returns the names of the pods' links, in the order of the hosts.
fn pod_links(hosts: &TestHosts) -> Vec<String> {
    let list = |it| run_on(it, "ip", &["-brief", "link", "show", "type", "bridge_slave"]);
    let lines: String = hosts.all().iter().map(list).collect();
    lines.lines().filter_map(|it| it.split_once('@')).map(|it| it.0.to_owned()).collect()
}

fn pod_names(kubectl: &Kubectl) -> Vec<String> {
    let names = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[*].metadata.name}"]);
    names.split_whitespace().map(str::to_owned).collect()
}

/// Checks exec, logs and stats of every pod's running container.
fn check_containers(kubectl: &Kubectl) {
    for pod in pod_names(kubectl) {
        let uuid = kubectl.ok(&["exec", &pod, "--", "cat", "/tmp/index.html"]);
        kubectl.wait_for(&["logs", &pod], |it| it.contains(uuid.trim()));
        let node = kubectl.field(&format!("pod/{pod}"), ".spec.nodeName");
        let path = format!("/api/v1/nodes/{node}/proxy/metrics/cadvisor");
        for metric in [
            "container_cpu_usage_seconds_total",
            "container_memory_working_set_bytes",
            "container_network_receive_bytes_total",
        ] {
            kubectl.wait_for(&["get", "--raw", &path], |page| {
                let mut samples =
                    page.lines().filter(|it| it.starts_with(metric) && it.contains(&pod));
                samples.any(|it| !it.contains("} 0 "))
            });
        }
    }
}

/// Checks the pods that the released version has started, on hosts that run this build.
fn check_released_pods(hosts: &TestHosts, kubectl: &Kubectl, links: &[String]) {
    let names = pod_names(kubectl);
    let version = process::run(Command::new(released_binary()).arg("--version"), "").stdout;
    let has_unsafe_shims = ["kactor 0.1.", "kactor 0.2."].iter().any(|it| version.starts_with(it));
    wait_for_problems(hosts, |it| match has_unsafe_shims {
        true => it.contains("unsafe shim") && names.iter().all(|name| it.contains(name)),
        false => !it.contains("unsafe shim"),
    });
    check_containers(kubectl);
    for (host, link) in hosts.all().iter().zip(links) {
        let rules = run_on(host, "nft", &["list", "ruleset", "bridge"]);
        assert!(rules.contains(link), "{link} has no anti-spoofing rules:\n{rules}");
    }
    for pod in pod_names(kubectl) {
        // The container's exit may kill this command too.
        kubectl.run(&["exec", &pod, "--", "sh", "-c", "kill $(cat /tmp/pid)"]);
    }
    let restarts = ["get", "pods", "-o", "jsonpath={..restartCount}"];
    kubectl.wait_for(&restarts, |it| it.split_whitespace().eq(["1"; N_HOSTS]));
    observe_pods(kubectl);
    check_containers(kubectl);
    assert_eq!(pod_links(hosts), links, "running pods keep their links");
}

/// Replaces the pods, and checks that the new ones keep running when host-2 returns to the released version.
fn check_new_pods_and_rollback(hosts: &mut TestHosts, kubectl: &Kubectl, old: &Path) {
    kubectl.ok(&["delete", "pods", "--all"]);
    let (pods, links) = (observe_pods(kubectl), pod_links(hosts));
    assert!(links.len() == N_HOSTS && links.iter().all(|it| it.starts_with("veth")), "{links:?}");
    wait_for_problems(hosts, |it| !it.contains("unsafe shim"));
    restart_with(hosts, 1, old);
    assert_eq!((observe_pods(kubectl), pod_links(hosts)), (pods, links), "after the rollback");
    kubectl.ok(&["delete", "daemonset/web", "--cascade=foreground"]);
    assert_eq!(pod_links(hosts), [""; 0]);
}

fn wait_for_problems(hosts: &TestHosts, is_expected: impl Fn(&str) -> bool) {
    wait_until("`kactor status` shows the expected problems", || {
        let problems = hosts.problems(0)?;
        if is_expected(&problems) { Ok(()) } else { Err(problems) }
    });
}

fn restart_with(hosts: &mut TestHosts, index: usize, binary: &Path) {
    let host = hosts.host(index);
    install(binary, &installed_binary(host));
    assert!(host.stop().success());
    host.start();
    hosts.wait_voters(N_HOSTS);
}

/// Returns a copy of a binary that can hold the feature level, with `name` appended so that it has its own checksum.
fn copy_of_this_build(host: &TestHost, name: &str) -> PathBuf {
    let path = host.dir().join(name).join("kactor");
    install(binary::kactor_with_hooks(), &path);
    std::fs::File::options().append(true).open(&path).unwrap().write_all(name.as_bytes()).unwrap();
    write_checksums(&path);
    path
}

fn released_binary() -> PathBuf {
    std::env::var_os("KACTOR_OLD_BIN").expect("tests/upgrade sets it").into()
}

/// Starts three control hosts with real containers, each with its own copy of the released binary.
fn start_released_cluster() -> Option<(TestHosts, Kubectl)> {
    let (Some(kubectl), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        skip("this needs kubectl and the package busybox-static");
        return None;
    };
    let mut hosts = TestHosts::new(N_HOSTS as u8)?;
    for index in 0..N_HOSTS {
        let host = hosts.host(index);
        install(&released_binary(), &installed_binary(host));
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
    Some((hosts, kubectl))
}

#[test]
#[ignore = "needs the binary of a released version; run tests/upgrade"]
fn loses_no_write_and_restarts_no_container() {
    let Some((mut hosts, kubectl)) = start_released_cluster() else { return };
    kubectl.apply(&[POLICY, WORKLOAD].join("---"));
    let (before, links) = (observe_pods(&kubectl), pod_links(&hosts));
    assert_eq!(links.len(), N_HOSTS);
    println!("before:\n{}", before.join("\n"));
    let [current, next] = ["current", "next"].map(|it| copy_of_this_build(&hosts.all()[0], it));
    // host-2 holds the feature level, as a host that is not upgraded would, so that it can roll back in the end.
    let released_level = hosts.status(0).unwrap()["featureLevel"]["cluster"].to_string();
    hosts.host(1).set_env(LEVEL_VARIABLE, &released_level);
    let load = Workload::start(&hosts, CLIENTS);

    // One host is upgraded manually, and so are all if the released version lacks `kactor upgrade`.
    let has_upgrade_command = hosts.all()[0].kactor(&["upgrade", "--help"]).is_ok();
    let manual_hosts: &[usize] = if has_upgrade_command { &[1] } else { &[1, 2, 0] };
    for &index in manual_hosts {
        load.wait_for_writes(100);
        restart_with(&mut hosts, index, &current);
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
    check_released_pods(&hosts, &kubectl, &links);
    check_new_pods_and_rollback(&mut hosts, &kubectl, &released_binary());
    hosts.host(1).set_env(LEVEL_VARIABLE, &FEATURE_LEVEL_MAX.to_string());
    restart_with(&mut hosts, 1, &next);
    wait_until("the feature level rises", || {
        let level = hosts.status(0)?["featureLevel"].take();
        if level["cluster"] == FEATURE_LEVEL_MAX { Ok(()) } else { Err(level.to_string()) }
    });
}

#[test]
#[ignore = "needs the binary of a released version; run tests/upgrade"]
fn inspection_names_the_host_that_cannot_report_its_work() {
    let old = released_binary();
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).set_program(&old);
    hosts.host(0).start();
    hosts.join(1, "control");
    let is_outdated = !hosts.all()[0].kactor(&["requests", "--help"]).is_ok();
    hosts.host(0).set_program(binary::kactor());
    for host in hosts.all() {
        let top = host.kactor(&["top", "--host", "host-1"]);
        assert!(top.is_ok() && top.stdout.contains("host-1"), "{top:?}");
        for result in [top, host.kactor(&["requests"]), host.kactor(&["queue", "scheduler"])] {
            assert_eq!(result.stderr.contains("runs an older kactor"), is_outdated, "{result:?}");
        }
        assert!(host.kactor(&["inspect", "scheduler"]).is_ok());
    }
}

/// Starts a control host and a worker of the released version, and upgrades one. Commands run on the control host.
fn check_volumes_in_mixed_cluster(upgraded: usize) {
    let old = released_binary();
    let Some(mut site) = Site::new(2, &[]) else { return };
    let flags = site.flags.join(" ");
    site.hosts.host(0).set_program(&old);
    site.hosts.host(1).set_program(&old);
    site.launch(0, &flags);
    let join = site.hosts.join_args("worker").join(" ");
    site.launch(1, &format!("{join} {flags}"));
    site.create_app("db", "host-1", "released");
    let released = site.back_up("db");
    let upgrade_host = |site: &mut Site, index: usize| {
        assert!(site.hosts.host(index).stop().success());
        site.hosts.host(index).set_program(binary::kactor());
        site.up(index, &flags);
        // The worker has its session again once it answers.
        site.kubectl().wait_for(&["get", "--raw", "/api/v1/nodes/host-2/proxy/volumes"], |_| true);
    };
    upgrade_host(&mut site, upgraded);

    // Each version sends the volume to the other, which then restores the sender's backup.
    let mut rows = "released".to_owned();
    site.assert_rows("db", &rows);
    for target in ["host-2", "host-1"] {
        site.append("db", target);
        rows = format!("{rows} {target}");
        let backup = site.back_up("db");
        site.append("db", "unsaved");
        site.ok(&format!("volume move db --to {target} --yes"));
        site.assert_rows("db", &format!("{rows} unsaved"));
        assert_eq!(site.kubectl().field("pod/db-0", ".spec.nodeName"), target);
        site.restore(&backup);
        site.assert_rows("db", &rows);
    }

    upgrade_host(&mut site, 1 - upgraded);
    site.kubectl().ok(&["delete", "pod/db-0"]);
    site.assert_rows("db", &rows);
    site.wait_no_volume_problem();
    site.restore(&released);
    site.assert_rows("db", "released");
}

#[test]
#[ignore = "needs the binary of a released version; run tests/upgrade"]
fn volume_is_backed_up_moved_and_restored_with_a_released_worker() {
    check_volumes_in_mixed_cluster(0);
}

#[test]
#[ignore = "needs the binary of a released version; run tests/upgrade"]
fn volume_is_backed_up_moved_and_restored_with_a_released_control_host() {
    check_volumes_in_mixed_cluster(1);
}
