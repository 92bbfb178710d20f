//! Hosts with real containers reboot, are replaced and join again, while a client outside the cluster sends requests.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{
    Kubectl, TestHosts, busybox, kubectl, page, process, skip, wait_until,
};

use super::roles::{run, wait_for_problem};

const POOL: [&str; 2] = ["--load-balancer-pool", "10.203.0.64-10.203.0.64"];
const LOAD_BALANCER: Ipv4Addr = Ipv4Addr::new(10, 203, 0, 64);
const ANNOUNCER: [&str; 5] =
    ["get", "service", "web", "-o", r"jsonpath={.metadata.annotations.kactor\.dev/announced-by}"];
const READY_PODS: [&str; 6] = [
    "get",
    "pods",
    "-l",
    "app=web",
    "-o",
    "jsonpath={.items[*].status.containerStatuses[0].ready}",
];

const OBJECTS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: main
        image: busybox:latest
        imagePullPolicy: Never
        command: [sh, -c, "mkdir -p /w; echo hello >/w/index.html; nc -ll -p 7 -e cat & exec httpd -f -p 8080 -h /w"]
        readinessProbe: {tcpSocket: {port: 8080}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{name: http, port: 8080}, {name: echo, port: 7}]}
"#;

/// Starts hosts whose `systemctl` prints their file `state`. Returns a client of each one's API.
fn start(roles: &[&str]) -> Option<(TestHosts, Vec<Kubectl>)> {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        skip("this needs kubectl and the package busybox-static");
        return None;
    };
    let mut hosts = TestHosts::new(roles.len() as u8)?;
    for (index, role) in roles.iter().enumerate() {
        let args = if index == 0 { POOL.map(str::to_owned).into() } else { hosts.join_args(role) };
        let host = hosts.host(index);
        let bin = host.dir().join("bin");
        fs::create_dir(&bin).unwrap();
        let state = format!("cat '{}/state'", host.dir().display());
        for (name, script) in [("systemctl", state.as_str()), ("sync", "true")] {
            fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(bin.join(name), Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(host.dir().join("state"), "running").unwrap();
        host.set_env("PATH", &format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
        host.set_runtime("embedded");
        host.spawn_with(&args.iter().map(String::as_str).collect::<Vec<_>>());
        host.wait_ready();
        let tarball = busybox::tarball(host.dir());
        run(&hosts, index, &["image", "import", tarball.to_str().unwrap()]);
    }
    let client = |index: usize| {
        let first = Kubectl::for_host(binary.clone(), &hosts.all()[0], "default");
        first.with_server(&hosts.all()[index].server())
    };
    let clients: Vec<Kubectl> = (0..roles.len()).map(client).collect();
    let untainted = "jsonpath={range .items[*]}node{.spec.taints},{end}";
    clients[0].wait_for(&["get", "nodes", "-o", untainted], |it| it == "node,".repeat(roles.len()));
    Some((hosts, clients))
}

fn get() -> Result<(), String> {
    match page::get(SocketAddr::from((LOAD_BALANCER, 8080)), "web", "/", WAIT_TIMEOUT / 4) {
        Ok(it) if it.ends_with("hello\n") => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

fn deploy(hosts: &TestHosts, kubectl: &Kubectl) {
    kubectl.set_up(OBJECTS);
    kubectl.wait_for(&READY_PODS, |it| it == "true true true");
    wait_for_problem(hosts, 0, None);
    wait_until("every pod serves", || (0..30).try_for_each(|_| get()));
}

fn set_link(index: usize, state: &str) {
    let port = format!("h{}", index + 1);
    assert!(process::run(Command::new("ip").args(["link", "set", &port, state]), "").is_ok());
}

/// kactor stops as systemd would stop it, then the link goes down, and all that the kernel held is lost.
fn reboot(hosts: &mut TestHosts, index: usize) {
    let state = hosts.all()[index].dir().join("state");
    fs::write(&state, "stopping").unwrap();
    assert!(hosts.host(index).stop().success());
    set_link(index, "down");
    run(hosts, index, &["down", "--purge", "--keep-data"]);
    let other = (index + 1) % hosts.len();
    let name = hosts.all()[index].name().to_owned();
    wait_until("the others have missed the host", || {
        let links = hosts.status(if other > 2 { 0 } else { other })?["links"]["links"].take();
        let mut all = links.as_array().into_iter().flatten();
        if all.any(|it| it["host"] == name && it["live"] == true) {
            Err(links.to_string())
        } else {
            Ok(())
        }
    });
    fs::write(&state, "running").unwrap();
    set_link(index, "up");
    hosts.host(index).start();
}

/// Ends the traffic also when the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` while a client sends requests, and asserts that none of them fails.
fn under_traffic(work: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    let (n_requests, failures) = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let (mut n_requests, mut failures) = (0, Vec::new());
            while !is_done.load(Ordering::Relaxed) {
                n_requests += 1;
                failures.extend(get().err().map(|it| format!("request {n_requests}: {it}")));
                PollTimeout::new(WAIT_TIMEOUT).pause(); // The shortest pause.
            }
            (n_requests, failures)
        });
        let stop = StopOnDrop(&is_done);
        work();
        drop(stop);
        client.join().unwrap()
    });
    println!("{n_requests} requests");
    assert!(n_requests > 0 && failures.is_empty(), "of {n_requests} requests: {failures:#?}");
}

#[test]
fn five_hosts_reboot_without_a_failed_request_and_a_worker_replaces_a_dead_voter() {
    let Some((mut hosts, clients)) = start(&["any"; 5]) else { return };
    hosts.wait_voters(3);
    deploy(&hosts, &clients[0]);
    under_traffic(|| {
        for (index, client) in clients.iter().enumerate() {
            reboot(&mut hosts, index);
            client.wait_for(&READY_PODS, |it| it == "true true true");
            wait_for_problem(&hosts, 0, None);
        }
    });

    let idle = "overrides={\"spec\":{\"nodeName\":\"host-4\",\"terminationGracePeriodSeconds\":1}}";
    let image = "--image=busybox:latest";
    clients[0].ok(&[
        "run",
        "idle",
        image,
        "--image-pull-policy=Never",
        &format!("--{idle}"),
        "--",
        "sleep",
        "9999",
    ]);
    let container = [
        "get",
        "pod",
        "idle",
        "-o",
        "jsonpath={.status.containerStatuses[0].state.running}{.status.containerStatuses[0].containerID}",
    ];
    let before = clients[0].wait_for(&container, |it| it.contains("startedAt"));
    set_link(1, "down");
    hosts.host(1).kill();
    wait_for_problem(&hosts, 0, Some("host-2 is not responding"));
    wait_until("the voter has been silent for long enough to be replaced", || {
        let silent_ms = hosts.status(0)?["hosts"][1]["answeredAgoMs"].as_u64();
        if silent_ms.is_some_and(|it| it < 5000) { Err(format!("{silent_ms:?}")) } else { Ok(()) }
    });
    let output = run(&hosts, 0, &["promote", "host-4"]);
    assert!(output.contains("the voters are host-1, host-3, host-4"), "{output}");
    set_link(0, "down");
    hosts.host(0).kill();
    clients[3].wait_for(&["label", "--overwrite", "pod", "idle", "written=yes"], |it| {
        it.contains("labeled")
    });
    clients[3].wait_for(&["exec", "idle", "--", "echo", "runs"], |it| it.contains("runs"));
    assert_eq!(clients[3].ok(&container), before, "the promotion stopped no pod");
}

#[test]
fn cordoned_host_hands_over_its_address_and_the_leadership_and_keeps_its_connections() {
    let Some((hosts, clients)) = start(&["any"; 3]) else { return };
    hosts.wait_voters(3);
    let kubectl = &clients[0];
    deploy(&hosts, kubectl);
    let connection = TcpStream::connect((LOAD_BALANCER, 7)).unwrap();
    connection.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let echo = || {
        writeln!(&connection, "ping").unwrap();
        let mut line = String::new();
        BufReader::new(&connection).read_line(&mut line).unwrap();
        assert_eq!(line, "ping\n");
    };
    echo();
    let (announcer, leader) = (kubectl.ok(&ANNOUNCER), hosts.leader());
    under_traffic(|| {
        kubectl.ok(&["cordon", hosts.all()[leader].name()]);
        kubectl.ok(&["cordon", &announcer]);
        wait_until("another host leads", || match hosts.leader() {
            it if it == leader => Err(String::new()),
            _ => Ok(()),
        });
        let cordoned = [announcer.as_str(), hosts.all()[leader].name()];
        let successor = kubectl.wait_for(&ANNOUNCER, |it| !cordoned.contains(&it));
        let successor = hosts.all().iter().find(|it| it.name() == successor).unwrap();
        wait_until("the client sends to the new host", || {
            let mac_of = |address: Ipv4Addr| {
                let shown = process::run(
                    Command::new("ip").args(["neigh", "show", &address.to_string()]),
                    "",
                );
                shown
                    .stdout
                    .split_whitespace()
                    .skip_while(|it| *it != "lladdr")
                    .nth(1)
                    .map(str::to_owned)
            };
            TcpStream::connect(successor.server()).map_err(|it| it.to_string())?;
            let (current, expected) = (mac_of(LOAD_BALANCER), mac_of(successor.address()));
            if current == expected { Ok(()) } else { Err(format!("{current:?} {expected:?}")) }
        });
    });
    echo();
}

#[test]
fn address_that_no_host_can_announce_is_a_problem() {
    let Some(program) = kubectl::kubectl_binaries().pop() else { return skip("needs kubectl") };
    let Some(mut hosts) = TestHosts::new(1) else { return };
    hosts.host(0).set_runtime("embedded");
    hosts.host(0).spawn_with(&["--load-balancer-pool", "192.0.2.64-192.0.2.64"]);
    hosts.host(0).wait_ready();
    let kubectl = Kubectl::for_host(program, &hosts.all()[0], "default");
    kubectl.ok(&["create", "service", "loadbalancer", "web", "--tcp=80"]);
    wait_for_problem(&hosts, 0, Some("another subnet than the load balancer address 192.0.2.64"));
    hosts.host(0).ip("addr add 192.0.2.1/24 dev eth0");
    wait_for_problem(&hosts, 0, None);
}

#[test]
fn host_that_joins_again_starts_clean_with_another_pod_cidr() {
    let Some((mut hosts, clients)) = start(&["any", "worker", "worker"]) else { return };
    let kubectl = &clients[0];
    kubectl.set_up(
        &OBJECTS.replace("kind: Deployment", "kind: DaemonSet").replace("  replicas: 3\n", ""),
    );
    kubectl.wait_for(&READY_PODS, |it| it == "true true true");
    let pod_cidr = ["get", "node", "host-3", "-o", "jsonpath={.spec.podCIDR}"];
    let before = kubectl.ok(&pod_cidr);
    for name in ["host-2", "host-3"] {
        run(&hosts, 0, &["leave", "--host", name, "--yes"]);
    }
    assert!(hosts.host(2).stop().success());
    run(&hosts, 2, &["recover", "--join-again", "--yes"]);
    // The leader hands out pod CIDRs in turn, and starts over at the lowest free one.
    assert!(hosts.host(0).stop().success());
    hosts.host(0).start();
    hosts.join(2, "control");
    kubectl.wait_for(&pod_cidr, |it| !it.is_empty() && it != before);
    kubectl.wait_for(&READY_PODS, |it| it == "true true");
    wait_for_problem(&hosts, 0, None);
    let addresses =
        hosts.all()[2].in_netns(|| process::run(Command::new("ip").args(["-o", "addr"]), ""));
    assert!(!addresses.stdout.contains(before.trim_end_matches("0/24")), "{}", addresses.stdout);
}
