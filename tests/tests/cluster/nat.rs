//! Two workers with the same private address behind masquerading routers, and a control host whose public address is
//! not on its interface.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{Kubectl, TestHosts, busybox, kubectl, process, skip, wait_until};

const HOSTS: [&str; 3] = ["host-1", "host-2", "host-3"];

/// A pod and a Service named after their host. The page takes many full packets. Once `peer` holds an address, the pod
/// sends the lines of `sent` to that pod's `received`, over a single connection.
pub(super) const WORKLOAD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: HOST, labels: {app: HOST}}
spec:
  nodeName: HOST
  terminationGracePeriodSeconds: 0
  volumes: [{name: pages, emptyDir: {}}]
  containers:
  - name: main
    image: busybox:latest
    imagePullPolicy: Never
    workingDir: /pages
    volumeMounts: [{name: pages, mountPath: /pages}]
    command:
    - sh
    - -c
    - |
      { seq 9000; echo HOST; } > index.html; : > sent; echo started HOST
      sleep 3600 | nc -l -p 9000 > received &
      { until [ -s peer ]; do sleep 1; done; read peer < peer; tail -f sent | nc $peer 9000; } &
      exec httpd -f -p 8080
---
apiVersion: v1
kind: Service
metadata: {name: HOST}
spec: {selector: {app: HOST}, ports: [{port: 80, targetPort: 8080}]}
"#;

pub(super) fn wait_for_shell(kubectl: &Kubectl, pod: &str, script: &str, suffix: &str) {
    kubectl
        .wait_for(&["exec", pod, "--", "sh", "-c", script], |it| it.trim_end().ends_with(suffix));
}

pub(super) fn check_pods_reach_each_other(kubectl: &Kubectl, hosts: &[&str]) {
    for from in hosts {
        for to in hosts.iter().filter(|it| *it != from) {
            let script = format!(
                r"printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 {to}.default.svc.cluster.local 80"
            );
            wait_for_shell(kubectl, from, &script, to);
        }
    }
}

fn check_api_and_pod_reach_each_other(kubectl: &Kubectl, pod: &str) {
    kubectl.wait_for(&["logs", pod], |it| it.contains("started"));
    // Calls to webhooks and aggregated APIs take the same path as this proxy.
    let proxy = format!("/api/v1/namespaces/default/services/{pod}:80/proxy/");
    kubectl.wait_for(&["get", "--raw", &proxy], |it| it.trim_end().ends_with(pod));
    wait_for_shell(
        kubectl,
        pod,
        "nc -w 2 $KUBERNETES_SERVICE_HOST 443 -e echo && echo open",
        "open",
    );
    let mut forward = kubectl.start(&["port-forward", "--address=127.0.0.1", pod, ":8080"]);
    let line = forward.wait_for("-> 8080");
    let address = line.split(' ').find(|it| it.starts_with("127.")).unwrap();
    let (mut stream, mut page) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    assert!(page.trim_end().ends_with(pod), "{page}");
}

fn check_relayed_connection(kubectl: &Kubectl, line: &str) {
    wait_for_shell(kubectl, "host-2", &format!("echo {line} >> sent"), "");
    wait_for_shell(kubectl, "host-3", "cat received", line);
}

#[test]
fn workers_behind_nat_are_relayed_and_survive_new_mappings() {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(3) else { return };
    (0..3).for_each(|it| hosts.host(it).set_runtime("embedded"));
    let provider = hosts.host(0).put_behind_nat(Ipv4Addr::new(172, 31, 0, 5));
    provider.forward_all_ports();
    let mut homes = [1, 2].map(|it| hosts.host(it).put_behind_nat(Ipv4Addr::new(192, 168, 1, 2)));
    for (args, message) in [
        (&["--nat", "outbound"][..], "needs the encrypted pod tunnel"),
        (&["--nat", "outbound", "--pod-encryption", "on"][..], "only for workers"),
    ] {
        let output = process::run(&mut hosts.host(0).up_command(args), "");
        assert!(output.stderr.contains(message), "{}", output.combined());
    }
    let public = provider.public_address().to_string();
    hosts.host(0).spawn_with(&["--pod-encryption", "on", "--nat", &public]);
    hosts.host(0).wait_ready();
    for index in [1, 2] {
        let join_args = hosts.join_args("any");
        let mut args = vec!["--pod-encryption", "on", "--nat", "outbound"];
        args.extend(join_args.iter().map(String::as_str));
        hosts.host(index).spawn_with(&args);
        hosts.host(index).wait_ready();
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    let kubectl = kubectl.with_server(&format!("{public}:6443"));
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    for host in hosts.all() {
        let tarball = busybox::tarball(host.dir());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
        kubectl.set_up(&WORKLOAD.replace("HOST", host.name()));
    }
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s"]);
    check_pods_reach_each_other(&kubectl, &HOSTS);
    let peer = kubectl.field("pod/host-3", ".status.podIP");
    wait_for_shell(&kubectl, "host-2", &format!("echo {peer} > peer"), "");
    check_relayed_connection(&kubectl, "first");

    // One router gets a new address, and the other only new ports.
    homes[0].reconnect(102);
    homes[1].reconnect(3);
    check_relayed_connection(&kubectl, "second");
    check_pods_reach_each_other(&kubectl, &HOSTS);
    check_api_and_pod_reach_each_other(&kubectl, "host-2");

    // The setting is saved.
    hosts.host(2).kill();
    hosts.host(2).start();
    check_relayed_connection(&kubectl, "third");
}

#[test]
fn flags_are_saved_even_if_the_first_start_ends_after_the_join() {
    let Some(binary) = kubectl::kubectl_binaries().pop() else {
        return skip("this needs kubectl");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    (0..2).for_each(|it| hosts.host(it).set_runtime("embedded"));
    hosts.host(0).spawn_with(&["--pod-encryption", "on"]);
    hosts.host(0).wait_ready();
    let join_args = hosts.join_args("worker");
    let mut args = vec!["--pod-encryption", "on", "--nat", "outbound"];
    args.extend(join_args.iter().map(String::as_str));
    let home = hosts.host(1);
    home.spawn_with(&args);
    let (identity, timeout) = (home.data_dir().join("hosts.json"), PollTimeout::new(WAIT_TIMEOUT));
    // Without pauses, because the rest of the start takes only milliseconds.
    while !identity.exists() {
        assert!(!timeout.is_expired(), "{}", home.output());
    }
    home.kill();
    home.start();
    assert!(home.output().contains("pod traffic to other hosts is encrypted"), "{}", home.output());
    let nat = r"jsonpath={.metadata.annotations.kactor\.dev/nat}";
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl.wait_for(&["get", "node", "host-2", "-o", nat], |it| it == "outbound");
}

#[test]
fn public_address_replaces_the_private_one_in_ingress_status() {
    let Some(binary) = kubectl::kubectl_binaries().pop() else {
        return skip("this needs kubectl");
    };
    let Some(mut hosts) = TestHosts::new(1) else { return };
    let server = hosts.host(0);
    server.set_runtime("embedded");
    server.spawn_with(&["--pod-encryption", "on"]);
    server.wait_ready();
    let kubectl = Kubectl::for_host(binary, server, "default");
    kubectl.ok(&["create", "ingress", "web", "--class", "kactor", "--rule", "example.com/=web:80"]);
    let published =
        ["get", "ingress", "web", "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}"];
    kubectl.wait_for(&published, |it| it == server.address().to_string());

    server.kill();
    server.spawn_with(&["--nat", "203.0.113.7"]);
    server.wait_ready();
    kubectl.wait_for(&published, |it| it == "203.0.113.7");
}

#[test]
fn large_packets_pass_if_the_mtu_grows() {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(3) else { return };
    for index in 0..3 {
        let join_args = (index > 0).then(|| hosts.join_args("worker"));
        let mut args = vec!["--pod-encryption", "on"];
        args.extend(join_args.iter().flatten().map(String::as_str));
        hosts.host(index).set_runtime("embedded");
        hosts.host(index).spawn_with(&args);
        hosts.host(index).wait_ready();
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    for host in hosts.all() {
        let tarball = busybox::tarball(host.dir());
        assert!(host.kactor(&["image", "import", tarball.to_str().unwrap()]).is_ok());
        kubectl.set_up(&WORKLOAD.replace("HOST", host.name()));
    }
    let (version, key) =
        (kubectl.field("node/host-1", ".status.nodeInfo.kubeletVersion"), "1".repeat(64));
    let annotations = serde_json::json!({"kactor.dev/nat": "outbound", "kactor.dev/pod-key": format!("ed25519:{key}")});
    let home = serde_json::json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": "home", "annotations": annotations},
        "status": {"nodeInfo": {"kubeletVersion": version}},
    });
    kubectl.set_up(&home.to_string());
    check_pods_reach_each_other(&kubectl, &HOSTS);
    let wait_for_output = |script: &str, text: &str| {
        wait_until(script, || {
            let output = hosts.all()[1]
                .in_netns(|| process::run(Command::new("sh").args(["-c", script]), "").combined());
            if output.contains(text) { Ok(()) } else { Err(output) }
        });
    };
    wait_for_output("ip link", "mtu 1280");
    kubectl.ok(&["delete", "node", "home"]);
    wait_for_output("ip link", "mtu 1420");
    // The pods remember the smaller path MTU.
    kubectl.ok(&["delete", "pod", "--all"]);
    for name in HOSTS {
        kubectl.set_up(&WORKLOAD.replace("HOST", name));
    }
    check_pods_reach_each_other(&kubectl, &HOSTS);
}
