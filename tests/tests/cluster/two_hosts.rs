//! Two hosts with real containers: encryption of pod traffic, a NetworkPolicy, and a LoadBalancer address and a PVC
//! that survive the loss of their host.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::{Kubectl, TestHosts, busybox, kubectl, page, skip, wait_until};

const LOAD_BALANCER_IP: &str = "10.203.0.64";
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const POD_KEY_PATH: &str = r".metadata.annotations.kactor\.dev/pod-key";
const ANNOUNCED_BY_PATH: &str = r"jsonpath={.metadata.annotations.kactor\.dev/announced-by}";

/// Both hosts share the directory `SHARED_DIR`, as they would a network disk.
const OBJECTS: &str = r#"
apiVersion: v1
kind: PersistentVolume
metadata: {name: pages}
spec: {storageClassName: shared, capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], hostPath: {path: SHARED_DIR, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pages}
spec: {storageClassName: shared, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: host-1
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: busybox:latest, imagePullPolicy: Never, command: [sleep, "3600"]}
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {type: LoadBalancer, selector: {app: server}, ports: [{port: 80, targetPort: 8080}]}
"#;

/// The server's page lists each node that it has run on.
const SERVER: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  nodeSelector: {kubernetes.io/hostname: NODE}
  terminationGracePeriodSeconds: 1
  volumes: [{name: pages, persistentVolumeClaim: {claimName: pages}}]
  containers:
  - name: main
    image: busybox:latest
    imagePullPolicy: Never
    command: [sh, -c, "echo NODE >> /pages/index.html; exec httpd -f -p 8080 -h /pages"]
    volumeMounts: [{name: pages, mountPath: /pages}]
"#;

const POLICY: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server}
spec: {podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {allowed: "yes"}}}]}]}
"#;

const REQUEST: [&str; 6] = [
    "exec",
    "client",
    "--",
    "sh",
    "-c",
    r"printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 server.default.svc.cluster.local 80",
];

fn wait_client_served(kubectl: &Kubectl) {
    kubectl.wait_for(&REQUEST, |it| it.ends_with("\r\nhost-2\n"));
}

/// Fetches the page from the test's own network namespace, which is on the same bridge as the hosts.
fn wait_external_page(page: &str) {
    let address = SocketAddr::new(LOAD_BALANCER_IP.parse().unwrap(), 80);
    let get = || page::get(address, LOAD_BALANCER_IP, "/", Duration::from_secs(2));
    wait_until("the load balancer serves", || match get() {
        Ok(it) if it.ends_with(&format!("\r\n{page}")) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// The second host joined with `--pod-encryption off`.
fn check_mismatch_is_reported_and_flag_persists(hosts: &mut TestHosts, kubectl: &Kubectl) {
    let message = "host-1 encrypts and host-2 does not";
    let events = ["get", "events", "--field-selector", "reason=PodsNotReached"];
    kubectl.wait_for(&events, |it| it.matches(message).count() >= 2);
    wait_until("`kactor why` reports the mismatch", || {
        let why = hosts.all()[0].kactor(&["why", "node/host-1"]);
        if why.stdout.contains(message) { Ok(()) } else { Err(why.combined()) }
    });
    wait_until("`kactor status` reports the mismatch", || {
        let problems = hosts.problems(0)?;
        if problems.contains(message) { Ok(()) } else { Err(problems) }
    });
    let mut key = String::new();
    for flags in [&["--pod-encryption", "on"][..], &[]] {
        hosts.host(1).kill();
        hosts.host(1).spawn_with(flags);
        hosts.host(1).wait_ready();
        key = wait_until("the node shows a new key", || {
            match kubectl.field("node/host-2", POD_KEY_PATH) {
                it if it.starts_with("ed25519:") && it != key => Ok(it),
                other => Err(other),
            }
        });
        wait_client_served(kubectl);
    }
    let server = kubectl.field("pod/server", ".status.podIP");
    let route = hosts.all()[0].in_netns(|| ip(&["route", "get", &server]));
    // The name of the device for encrypted pod traffic starts with `ke`.
    assert!(route.contains(" dev ke"), "{route}");
}

fn ip(args: &[&str]) -> String {
    let output = Command::new("ip").args(args).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn encryption_policy_and_failover_of_load_balancer_and_pvc() {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    (0..2).for_each(|it| hosts.host(it).set_runtime("embedded"));
    let pool = format!("{LOAD_BALANCER_IP}-{LOAD_BALANCER_IP}");
    hosts.host(0).spawn_with(&["--pod-encryption", "on", "--load-balancer-pool", &pool]);
    hosts.host(0).wait_ready();
    let join_args = hosts.join_args("worker");
    let mut args = vec!["--pod-encryption", "off"];
    args.extend(join_args.iter().map(String::as_str));
    hosts.host(1).spawn_with(&args);
    hosts.host(1).wait_ready();
    for host in hosts.all() {
        let tarball = busybox::tarball(host.dir());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    // The API is ready before the Node is registered.
    kubectl.wait_for(&["get", "node", "host-1", "-o", "name"], |it| it.contains("host-1"));
    kubectl.ok(&["label", "node", "host-1", &format!("{EXCLUDE_LABEL}=")]);
    let dir = hosts.all()[0].dir().join("pages");
    kubectl.set_up(&OBJECTS.replace("SHARED_DIR", dir.to_str().unwrap()));
    kubectl.set_up(&SERVER.replace("NODE", "host-2"));
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    check_mismatch_is_reported_and_flag_persists(&mut hosts, &kubectl);

    kubectl.set_up(POLICY);
    kubectl.wait_for_failure(&REQUEST, "timed out");
    kubectl.ok(&["label", "pod", "client", "allowed=yes"]);
    wait_client_served(&kubectl);
    kubectl.ok(&["delete", "networkpolicy", "server"]);

    kubectl.wait_for(&["get", "service", "server", "-o", ANNOUNCED_BY_PATH], |it| it == "host-2");
    kubectl.ok(&["label", "node", "host-1", &format!("{EXCLUDE_LABEL}-")]);
    wait_external_page("host-2\n");
    hosts.host(1).kill();
    ip(&["link", "set", "h2", "down"]);
    // Delete the node manually instead of waiting minutes for the cluster to detect the loss.
    kubectl.ok(&["delete", "node", "host-2"]);
    kubectl.ok(&["delete", "pod", "server", "--force", "--ignore-not-found"]);
    kubectl.set_up(&SERVER.replace("NODE", "host-1"));
    kubectl.wait_for(&["get", "service", "server", "-o", ANNOUNCED_BY_PATH], |it| it == "host-1");
    wait_external_page("host-2\nhost-1\n");
}
