//! Three control hosts with real containers and `--failover fast`. A paused or restarting kactor loses no request and
//! no pod. When the leader's host loses power, its traffic, addresses and pod move.
//!
//! The test prints how long each took, for `tests/benches/failover`. A full run repeats it with all processors busy.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::process::{self, BackgroundProcess};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{
    Kubectl, TestHosts, busybox, is_full_run, kubectl, page, skip, wait_until,
};

const FLAGS: [&str; 4] = ["--failover", "fast", "--load-balancer-pool", "10.203.0.64-10.203.0.64"];
const LOAD_BALANCER: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 203, 0, 64), 8080);
const NODE_PORT: u16 = 30_080;
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Longer than the fast grace period.
const PAUSE: Duration = Duration::from_secs(7);
/// With one dead endpoint of three, this many requests succeed by chance once in 190,000 times.
const N_SUCCESSES: u32 = 30;

const ENDPOINT_READINESS: [&str; 6] = [
    "get",
    "endpointslices",
    "-l",
    "kubernetes.io/service-name=web",
    "-o",
    "jsonpath={.items[*].endpoints[*].conditions.ready}",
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
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: main
        image: busybox:latest
        imagePullPolicy: Never
        command: [sh, -c, "mkdir /w; echo hello >/w/index.html; exec httpd -f -p 8080 -h /w"]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: kactor
  rules:
  - host: web.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
"#;

fn get(address: SocketAddr, timeout: Duration) -> Result<(), String> {
    match page::get(address, "web.example.com", "/", timeout) {
        Ok(it) if it.ends_with("hello\n") => Ok(()),
        other => Err(format!("{address}: {other:?}")),
    }
}

/// Returns when, on `clock`, the address began to serve without failures.
fn wait_until_served(address: SocketAddr, clock: &PollTimeout) -> Duration {
    loop {
        let since = WAIT_TIMEOUT - clock.remaining();
        match (0..N_SUCCESSES).try_for_each(|_| get(address, Duration::from_millis(300))) {
            Ok(()) => return since,
            Err(error) => assert!(!clock.is_expired(), "{error}"),
        }
        PollTimeout::new(WAIT_TIMEOUT).pause(); // The shortest pause.
    }
}

/// The NodePort and the Ingress of a host, and the load balancer.
fn entrances(hosts: &TestHosts, index: usize) -> [SocketAddr; 3] {
    let address = hosts.all()[index].address();
    [(address, NODE_PORT), (address, 80), LOAD_BALANCER].map(SocketAddr::from)
}

fn assert_no_request_is_lost(addresses: [SocketAddr; 3]) {
    let pause = PollTimeout::new(PAUSE);
    while !pause.is_expired() {
        addresses.iter().for_each(|it| get(*it, WAIT_TIMEOUT).unwrap());
        pause.pause();
    }
}

fn start() -> Option<(TestHosts, Vec<Kubectl>)> {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        skip("this needs kubectl and the package busybox-static");
        return None;
    };
    let mut hosts = TestHosts::new(3)?;
    for index in 0..3 {
        let join = if index == 0 { Vec::new() } else { hosts.join_args("control") };
        let args: Vec<&str> = join.iter().map(String::as_str).chain(FLAGS).collect();
        let host = hosts.host(index);
        host.set_runtime("embedded");
        host.spawn_with(&args);
        host.wait_ready();
        let tarball = busybox::tarball(host.dir());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    hosts.wait_voters(3);
    let clients: Vec<Kubectl> =
        hosts.all().iter().map(|it| Kubectl::for_host(binary.clone(), it, "default")).collect();
    let untainted = "jsonpath={range .items[*]}node{.spec.taints} {end}";
    clients[0].wait_for(&["get", "nodes", "-o", untainted], |it| it.trim() == "node node node");
    clients[0].set_up(OBJECTS);
    clients[0].wait_for(&ENDPOINT_READINESS, |it| it.matches("true").count() == 3);
    for address in (0..3).flat_map(|it| entrances(&hosts, it)) {
        wait_until_served(address, &PollTimeout::new(WAIT_TIMEOUT));
    }
    Some((hosts, clients))
}

fn check_failover(n_busy_processes: usize) {
    let Some((mut hosts, clients)) = start() else { return };
    let spin = |_| BackgroundProcess::start(Command::new("sh").args(["-c", "while :; do :; done"]));
    let _load: Vec<BackgroundProcess> = (0..n_busy_processes).map(spin).collect();
    let pods = clients[0].ok(&["get", "pods", "-o", "name"]);

    let paused = hosts.leader();
    hosts.host(paused).freeze();
    assert_no_request_is_lost(entrances(&hosts, paused));
    hosts.host(paused).thaw();
    let restarted = hosts.leader();
    hosts.host(restarted).kill();
    assert_no_request_is_lost(entrances(&hosts, restarted));
    hosts.host(restarted).spawn_with(&FLAGS);
    hosts.host(restarted).wait_ready();

    let lost = hosts.leader();
    let (survivor, name) = ((lost + 1) % 3, hosts.all()[lost].name().to_owned());
    let kubectl = &clients[survivor];
    assert_eq!(kubectl.wait_for(&["get", "pods", "-o", "name"], |it| !it.is_empty()), pods);
    let suspicions =
        ["get", "events", "-A", "--field-selector", "reason=HostSuspected", "-o", "name"];
    assert_eq!(kubectl.ok(&suspicions), "");
    let others = format!("kubernetes.io/hostname!={name}");
    kubectl.ok(&["label", "nodes", "-l", &others, &format!("{EXCLUDE_LABEL}=")]);
    let announcer = r"jsonpath={.metadata.annotations.kactor\.dev/announced-by}";
    kubectl.wait_for(&["get", "service", "web", "-o", announcer], |it| it == name);
    kubectl.ok(&["label", "nodes", "-l", &others, &format!("{EXCLUDE_LABEL}-")]);
    let published =
        ["get", "ingress", "web", "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}"];
    kubectl.wait_for(&published, |it| it.split_whitespace().count() == 3);
    let addresses = entrances(&hosts, survivor);
    wait_until("the load balancer serves", || get(addresses[2], Duration::from_secs(1)));

    // To the other hosts, a dead link looks the same as a power cut.
    let cut = process::run(
        Command::new("ip").args(["link", "set", &format!("h{}", lost + 1), "down"]),
        "",
    );
    assert!(cut.is_ok(), "{}", cut.combined());
    let clock = &PollTimeout::new(WAIT_TIMEOUT);
    hosts.host(lost).kill();
    std::thread::scope(|scope| {
        let served = addresses.map(|it| scope.spawn(move || wait_until_served(it, clock)));
        kubectl.wait_for(&published, |it| it.split_whitespace().count() == 2);
        println!("failover: Ingress status: {:.1?}", WAIT_TIMEOUT - clock.remaining());
        for (name, thread) in ["Service", "Ingress", "load balancer"].into_iter().zip(served) {
            println!("failover: {name}: {:.1?}", thread.join().unwrap());
        }
    });
    kubectl.wait_for(&ENDPOINT_READINESS, |it| {
        it.contains("false") && it.matches("true").count() == 3
    });
    println!("failover: pod ready elsewhere: {:.1?}", WAIT_TIMEOUT - clock.remaining());
    // Without the suspicion, the Node's grace period would have moved all of it too, only later.
    kubectl.wait_for(&suspicions, |it| it.contains(&name));
}

#[test]
fn only_a_host_without_power_loses_its_traffic_and_pods() {
    check_failover(0);
}

#[test]
fn failover_is_safe_under_heavy_processor_load() {
    if is_full_run() {
        check_failover(4 * std::thread::available_parallelism().unwrap().get());
    }
}

#[test]
fn node_warns_if_the_api_does_not_confirm_its_address() {
    let Some(binary) = kubectl::kubectl_binaries().pop() else {
        return skip("this needs kubectl");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).set_runtime("none");
    hosts.host(0).spawn_with(&FLAGS);
    hosts.host(0).wait_ready();
    hosts.host(1).set_runtime("embedded");
    hosts.join(1, "worker");
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl.ok(&["create", "service", "loadbalancer", "web", "--tcp", "8080"]);
    wait_until("the worker has the address", || {
        let bound = hosts.all()[1].in_netns(|| UdpSocket::bind((LOAD_BALANCER.0, 0)));
        bound.map_err(|it| it.to_string())
    });

    hosts.host(0).freeze();
    wait_until("the worker warns", || {
        let log = hosts.all()[1].output();
        if log.contains("until the API confirms them") { Ok(()) } else { Err(log) }
    });
    hosts.host(0).thaw();
}

#[test]
fn restarted_host_keeps_announcing_its_address() {
    let Some(binary) = kubectl::kubectl_binaries().pop() else {
        return skip("this needs kubectl");
    };
    let Some(mut hosts) = TestHosts::new(1) else { return };
    // This test sends nothing to the address, so only an announcement creates a neighbor entry.
    std::fs::write("/proc/sys/net/ipv4/conf/all/arp_accept", "1").unwrap();
    let address = LOAD_BALANCER.0.to_string();
    let neighbors = |verb| process::run(Command::new("ip").args(["neigh", verb, &address]), "");
    let wait_announced = || {
        wait_until("the address is announced", || {
            let entry = neighbors("show").combined();
            if entry.contains("lladdr") { Ok(()) } else { Err(entry) }
        });
    };
    let host = hosts.host(0);
    host.set_runtime("embedded");
    host.spawn_with(&FLAGS);
    host.wait_ready();
    let kubectl = Kubectl::for_host(binary, host, "default");
    kubectl.ok(&["create", "service", "loadbalancer", "web", "--tcp", "8080"]);
    wait_announced();

    host.kill();
    assert!(neighbors("flush").is_ok());
    host.spawn_with(&FLAGS);
    wait_announced();
}
