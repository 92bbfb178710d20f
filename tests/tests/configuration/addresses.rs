//! `--node-ip` and rejected joins on hosts with several addresses, and the cluster domain and an unsafe sysctl inside a
//! real container.

use std::process::Command;

use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::{Kubectl, TestHosts, busybox, process, skip, wait_until};
use serde_json::{Value, json};

use super::{assert_fails_with, setting, stdout_of};
use crate::containers::pod_manifest;

/// Runs `ip address ARGS dev eth0` on a host.
fn change_address(hosts: &TestHosts, index: usize, args: &[&str]) {
    let args = [&["address"], args, &["dev", "eth0"]].concat();
    stdout_of(hosts.all()[index].in_netns(|| process::run(Command::new("ip").args(&args), "")));
}

/// Tries to join the second host with settings that conflict with the cluster's.
fn assert_conflicts_change_nothing(hosts: &mut TestHosts) {
    change_address(hosts, 1, &["add", "fd03::2/64", "nodad"]);
    change_address(hosts, 1, &["add", "10.42.200.1/24"]);
    for (role, runtime, flag, error) in [
        ("control", "hollow", "--node-ip=10.203.0.102,fd03::2", "this cluster is IPv4-only"),
        ("control", "hollow", "--load-balancer-pool=10.42.0.7", "overlaps 10.42.0.0/16"),
        ("worker", "hollow", "--pod-cidr=10.42.0.0/16,fd01::/56", "created as IPv4-only"),
        ("worker", "hollow", "--disable=ingress", "--disable needs the control plane"),
        ("worker", "embedded", "--network=own", "CIDR 10.42.0.0/16 overlaps 10.42.200.0/24"),
    ] {
        let join_args = hosts.join_args(role);
        let host = hosts.host(1);
        host.set_runtime(runtime);
        assert_fails_with(&process::run(host.up_command(&[flag]).args(join_args), ""), error);
        assert!(!host.data_dir().exists(), "{flag} created the data directory");
    }
    change_address(hosts, 1, &["delete", "10.42.200.1/24"]);
    assert_eq!(hosts.status(0).unwrap()["hosts"].as_array().unwrap().len(), 1);
    let tokens = stdout_of(hosts.host(0).kactor(&["token", "list", "-o", "json"]));
    let tokens: Value = serde_json::from_str(&tokens).unwrap();
    assert!(
        tokens["tokens"].as_array().unwrap().iter().all(|it| it["usedBy"] == json!([])),
        "{tokens}"
    );
}

#[test]
fn hosts_use_node_ip_and_pods_use_cluster_domain() {
    let (Some(kubectl), true) = (kubectl_binaries().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for (index, address) in ["10.203.0.101/24", "10.203.0.102/24"].into_iter().enumerate() {
        hosts.host(index).listen_on_all_addresses();
        change_address(&hosts, index, &["add", address]);
    }
    hosts.host(0).set_runtime("hollow");
    hosts.host(0).spawn_with(&[
        "--node-ip=10.203.0.101",
        "--cluster-domain=edge.example",
        "--pod-cidr=10.42.0.0/16",
    ]);
    hosts.host(0).wait_ready();
    assert_conflicts_change_nothing(&mut hosts);
    // This overlaps only the default pod CIDR, which the cluster does not use.
    change_address(&hosts, 1, &["add", "10.244.7.1/24"]);
    let join_args = hosts.join_args("worker");
    assert_eq!(join_args[1], "10.203.0.101:6443");
    let mut flags: Vec<&str> = join_args.iter().map(String::as_str).collect();
    flags.extend(["--node-ip", "10.203.0.102", "--node-label", "disk=ssd"]);
    flags.extend(["--allowed-unsafe-sysctls", "net.ipv4.conf.all.src_valid_mark"]);
    let worker = hosts.host(1);
    worker.set_runtime("embedded");
    worker.spawn_with(&flags);
    worker.wait_ready();
    let config = stdout_of(worker.kactor(&["config", "-o", "json"]));
    assert_eq!(setting(&config, "cluster-domain"), "edge.example (saved)");
    assert_eq!(setting(&config, "token"), "<redacted> (flag)");
    let image = busybox::tarball(worker.dir());
    stdout_of(worker.kactor(&["image", "import", image.to_str().unwrap()]));
    assert_eq!(hosts.status(0).unwrap()["hosts"][1]["address"], "10.203.0.102:6443");

    let kubectl =
        Kubectl::for_host(kubectl, hosts.host(0), "default").with_server("10.203.0.101:6443");
    let columns = r#"jsonpath={range .items[*]}{.status.addresses[?(@.type=="InternalIP")].address}={.metadata.labels.node-role\.kubernetes\.io/control-plane} {end}"#;
    kubectl.wait_for(&["get", "nodes", "-o", columns], |it| {
        it.trim() == "10.203.0.101=true 10.203.0.102="
    });
    let spec = "nodeSelector: {disk: ssd}, \
                securityContext: {sysctls: [{name: net.ipv4.conf.all.src_valid_mark, value: '1'}]}";
    let pod = pod_manifest("tunnel", "sleep 100000", "", spec);
    wait_until("the pod is accepted", || {
        let result = kubectl.run_with_stdin(&["apply", "-f", "-"], &pod);
        if result.is_ok() { Ok(()) } else { Err(result.combined()) }
    });
    let script = "echo mark=$(cat /proc/sys/net/ipv4/conf/all/src_valid_mark); cat /etc/resolv.conf; \
                  nslookup -type=a -timeout=2 kubernetes.default.svc.edge.example.";
    let expected = ["mark=1", "search default.svc.edge.example", "Address: 10.96.0.1\n"];
    kubectl.wait_for(&["exec", "tunnel", "--", "sh", "-c", script], |output| {
        expected.iter().all(|it| output.contains(it))
    });

    let worker = hosts.host(1);
    worker.stop();
    let result = process::run(&mut worker.up_command(&["--tls-san", "api.example.com"]), "");
    assert_fails_with(&result, "a worker does not run");

    change_address(&hosts, 1, &["add", "10.42.200.1/24"]);
    let (worker, overlap) = (hosts.host(1), "CIDR 10.42.0.0/16 overlaps 10.42.200.0/24");
    assert_fails_with(&process::run(&mut worker.up_command(&[]), ""), overlap);
    let report = worker.kactor(&["doctor"]).stdout;
    assert!(report.contains(overlap), "{report}");
}
