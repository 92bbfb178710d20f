//! What is between two hosts with real containers: encryption, a policy, and a load balancer's address and a claim that outlive the
//! loss of the host that had them.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::{Hosts, Kubectl, busybox, kubectl, skip, wait_until};

const BALANCED: &str = "10.203.0.64";
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const KEY: &str = r".metadata.annotations.kactor\.dev/pod-key";
const ANNOUNCER: &str = r"jsonpath={.metadata.annotations.kactor\.dev/announced-by}";

/// Both hosts see `FOLDER`, as they would a disk on the network.
const OBJECTS: &str = r#"
apiVersion: v1
kind: PersistentVolume
metadata: {name: pages}
spec: {storageClassName: shared, capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], hostPath: {path: FOLDER, type: DirectoryOrCreate}}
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

/// Its page names each node that it has run on.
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
spec: {podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {friend: "yes"}}}]}]}
"#;

const ASK: [&str; 6] = [
    "exec",
    "client",
    "--",
    "sh",
    "-c",
    r"printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 server.default.svc.cluster.local 80",
];

fn until_the_client_is_served(kubectl: &Kubectl) {
    kubectl.until(&ASK, |it| it.ends_with("\r\nhost-2\n"));
}

/// From the test's own place on the hosts' link.
fn until_outsiders_get(page: &str) {
    let at = SocketAddr::new(BALANCED.parse().unwrap(), 80);
    let get = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&at, Duration::from_secs(1))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map(|_| answer)
    };
    wait_until("the load balancer serves", || match get() {
        Ok(it) if it.ends_with(&format!("\r\n{page}")) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// The second host joined without the switch.
fn a_mismatch_is_told_and_the_switch_is_kept(hosts: &mut Hosts, kubectl: &Kubectl) {
    let told = "host-1 encrypts and host-2 does not";
    let events = ["get", "events", "--field-selector", "reason=PodsNotReached"];
    kubectl.until(&events, |it| it.matches(told).count() >= 2);
    let why = hosts.all()[0].kactor(&["why", "node/host-1"]);
    assert!(why.stdout.contains(told), "{}", why.both());
    let mut key = String::new();
    for flags in [&["--pod-encryption", "on"][..], &[]] {
        hosts.host(1).kill();
        hosts.host(1).spawn_with(flags);
        hosts.host(1).wait_ready();
        key = wait_until("the node shows a new key", || match kubectl.field("node/host-2", KEY) {
            it if it.starts_with("ed25519:") && it != key => Ok(it),
            other => Err(other),
        });
        until_the_client_is_served(kubectl);
    }
    let server = kubectl.field("pod/server", ".status.podIP");
    let way = hosts.all()[0].inside(|| ip(&["route", "get", &server]));
    assert!(way.contains(" dev ke"), "{way}");
}

fn ip(args: &[&str]) -> String {
    let answer = Command::new("ip").args(args).output().unwrap();
    assert!(answer.status.success(), "{answer:?}");
    String::from_utf8(answer.stdout).unwrap()
}

#[test]
fn two_hosts_encrypt_keep_a_policy_and_hand_a_load_balancer_and_a_claim_over() {
    let (Some(program), true) = (kubectl::programs().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = Hosts::new(2) else { return };
    (0..2).for_each(|it| hosts.host(it).run_on("embedded"));
    let pool = format!("{BALANCED}-{BALANCED}");
    hosts.host(0).spawn_with(&["--pod-encryption", "on", "--load-balancer-pool", &pool]);
    hosts.host(0).wait_ready();
    hosts.join(1, "worker");
    for host in hosts.all() {
        let tarball = busybox::tarball(host.folder());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.both());
    }
    let kubectl = Kubectl::of_host(program, &hosts.all()[0], "default");
    kubectl.until(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.ok(&["label", "node", "host-1", &format!("{EXCLUDED}=")]);
    let folder = hosts.all()[0].folder().join("pages");
    kubectl.give(&OBJECTS.replace("FOLDER", folder.to_str().unwrap()));
    kubectl.give(&SERVER.replace("NODE", "host-2"));
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    a_mismatch_is_told_and_the_switch_is_kept(&mut hosts, &kubectl);

    kubectl.give(POLICY);
    kubectl.until_refused(&ASK, "timed out");
    kubectl.ok(&["label", "pod", "client", "friend=yes"]);
    until_the_client_is_served(&kubectl);
    kubectl.ok(&["delete", "networkpolicy", "server"]);

    kubectl.until(&["get", "service", "server", "-o", ANNOUNCER], |it| it == "host-2");
    kubectl.ok(&["label", "node", "host-1", &format!("{EXCLUDED}-")]);
    until_outsiders_get("host-2\n");
    hosts.host(1).kill();
    ip(&["link", "set", "h2", "down"]);
    // The operator's word, in place of the minutes until the cluster finds it lost.
    kubectl.ok(&["delete", "node", "host-2"]);
    kubectl.ok(&["delete", "pod", "server", "--force", "--ignore-not-found"]);
    kubectl.give(&SERVER.replace("NODE", "host-1"));
    kubectl.until(&["get", "service", "server", "-o", ANNOUNCER], |it| it == "host-1");
    until_outsiders_get("host-2\nhost-1\n");
}
