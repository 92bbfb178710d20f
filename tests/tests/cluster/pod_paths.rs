//! Hosts that join with nothing but the printed command find a path between their pods, and keep it.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use kactor_tests::harness::{
    Kubectl, TestHost, TestHosts, busybox, kubectl, page, process, skip, wait_until,
};

use super::nat::{WORKLOAD, check_pods_reach_each_other, wait_for_shell};

const HOSTS: [&str; 7] = ["host-1", "host-2", "host-3", "host-4", "host-5", "host-6", "host-7"];
const HOME_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 2);

/// Only the first host gets `flags`. Returns once every pod has fetched a large page from every other.
pub(super) fn start_cluster(hosts: &mut TestHosts, flags: &[&str]) -> Option<Kubectl> {
    let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available()) else {
        skip("this needs kubectl and the package busybox-static");
        return None;
    };
    (0..hosts.len()).for_each(|it| hosts.host(it).set_runtime("embedded"));
    hosts.host(0).spawn_with(flags);
    hosts.host(0).wait_ready();
    for index in 1..hosts.len() {
        // A host behind NAT must become a worker by itself.
        let role = if hosts.all()[index].address() == HOME_ADDRESS { "any" } else { "worker" };
        hosts.join(index, role);
    }
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    for host in hosts.all() {
        let tarball = busybox::tarball(host.dir());
        let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
        assert!(imported.is_ok(), "{}", imported.combined());
        kubectl.set_up(&WORKLOAD.replace("HOST", host.name()));
    }
    check_pods_reach_each_other(&kubectl, &HOSTS[..hosts.len()]);
    Some(kubectl)
}

/// Runs the command on the first host. The width of columns does not matter.
pub(super) fn wait_for_output(hosts: &TestHosts, args: &[&str], expected: &str) {
    wait_until(expected, || {
        let output = hosts.all()[0].kactor(args).combined();
        let words: Vec<&str> = output.split_whitespace().collect();
        if words.join(" ").contains(expected) { Ok(()) } else { Err(output) }
    });
}

fn bridge_of(host: &TestHost) -> String {
    let args = ["-brief", "link", "show", "type", "bridge"];
    let links = host.in_netns(|| process::run(Command::new("ip").args(args), "")).stdout;
    links.split_whitespace().next().expect("the host has a bridge").to_owned()
}

/// Like a cloud's address check.
fn drop_foreign_addresses(hosts: &TestHosts, index: usize) {
    let host = &hosts.all()[index];
    host.nft(&format!(
        "table ip cloud {{
            chain foreign {{ type filter hook prerouting priority -400; iifname eth0 ip daddr != {} drop; }}
        }}",
        host.address()
    ));
}

#[test]
fn printed_command_is_enough_on_any_network() {
    let Some(mut hosts) = TestHosts::new(7) else { return };
    hosts.host(2).put_behind_router(1500);
    drop_foreign_addresses(&hosts, 3);
    let _homes = [4, 6].map(|it| hosts.host(it).put_behind_nat(HOME_ADDRESS));
    hosts.host(5).put_behind_router(1280);
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    for row in ["host-2 direct works", "host-3 vxlan works", "host-4 vxlan works", "host-6 vxlan"] {
        wait_for_output(&hosts, &["links"], row);
    }
    wait_for_output(&hosts, &["status"], "host-5: tunnel, behind NAT at 10.203.0.5 (works)");
    wait_for_output(&hosts, &["why", "node/host-3"], "host-5: tunnel, relayed");
    wait_for_output(&hosts, &["why", "node/host-7"], "--nat outbound");
    for home in [&hosts.all()[4], &hosts.all()[6]] {
        assert!(home.output().contains("behind NAT, so it joins as a worker"), "{}", home.output());
    }
    let control_hosts =
        ["get", "nodes", "-l", "node-role.kubernetes.io/control-plane", "-o", "name"];
    assert_eq!(kubectl.ok(&control_hosts).trim(), "node/host-1");
    hosts.host(0).kill();
    hosts.host(0).start();
    check_pods_reach_each_other(&kubectl, &HOSTS[2..5]);
}

#[test]
fn encryption_is_inherited_and_passes_nat() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    let _homes = [1, 2].map(|it| hosts.host(it).put_behind_nat(HOME_ADDRESS));
    if start_cluster(&mut hosts, &["--pod-encryption", "on"]).is_none() {
        return;
    }
    for host in hosts.all() {
        assert!(host.output().contains("to other hosts is encrypted"), "{}", host.output());
    }
    wait_for_output(&hosts, &["links"], "host-2 tunnel, behind NAT");
}

fn restart(hosts: &mut TestHosts, index: usize, flags: &[&str]) {
    hosts.host(index).kill();
    hosts.host(index).spawn_with(flags);
    hosts.host(index).wait_ready();
}

/// The tunnel's device starts with `ke`.
fn wait_for_device(host: &TestHost, destination: &str, device: &str) {
    wait_until(device, || {
        let args = ["route", "get", destination];
        let route = host.in_netns(|| process::run(Command::new("ip").args(args), "")).stdout;
        if route.contains(&format!(" dev {device}")) { Ok(()) } else { Err(route) }
    });
}

#[test]
fn only_a_control_host_switches_the_encryption_of_running_hosts() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    (0..3).for_each(|it| crate::supervision::enable_panics(hosts.host(it)));
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    let third_pod = kubectl.field("pod/host-3", ".status.podIP");
    let wait_for_keys = |count: usize| {
        let keys = r"jsonpath={.items[*].metadata.annotations.kactor\.dev/pod-key}";
        kubectl
            .wait_for(&["get", "nodes", "-o", keys], |it| it.matches("ed25519:").count() == count);
    };
    restart(&mut hosts, 0, &["--pod-encryption", "on"]);
    wait_for_keys(3);
    wait_for_device(&hosts.all()[1], &third_pod, "ke");
    check_pods_reach_each_other(&kubectl, &HOSTS[..3]);

    for (index, actor) in
        [(0, "pod-encryption"), (2, "network/encryption-setting"), (2, "network/encryption")]
    {
        crate::supervision::panic_actors(&hosts.all()[index], |it| it == actor);
    }
    restart(&mut hosts, 1, &["--pod-encryption", "off"]);
    wait_for_output(&hosts, &["status", "-o", "json"], "host-2 has --pod-encryption off");
    wait_for_keys(2);
    wait_for_device(&hosts.all()[1], &third_pod, "ke");

    restart(&mut hosts, 0, &["--pod-encryption", "off"]);
    wait_for_keys(0);
    check_pods_reach_each_other(&kubectl, &HOSTS[..3]);
    wait_for_device(&hosts.all()[1], &third_pod, "eth0");
    for host in hosts.all() {
        assert!(!host.output().contains("UDP socket: Address already in use"), "{}", host.output());
    }
}

#[test]
fn ipv6_takes_the_tunnel_if_only_vxlan_is_blocked() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.all()[1].nft(
        "table ip lan {
            chain closed { type filter hook prerouting priority -400; udp dport 8472 drop; }
        }",
    );
    let (pods, services) = ("10.244.0.0/16,fd00:10:244::/56", "10.96.0.0/16,fd00:10:96::/112");
    let flags = ["--pod-cidr", pods, "--service-cidr", services];
    let Some(kubectl) = start_cluster(&mut hosts, &flags) else { return };
    wait_for_output(&hosts, &["links"], "host-2 direct, IPv6 by tunnel works");
    let address = kubectl.field("pod/host-2", ".status.podIPs[1].ip");
    let script = format!(r"printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 {address} 8080");
    wait_for_shell(&kubectl, "host-1", &script, "host-2");
    let worker = &hosts.all()[1];
    worker.ip(&format!("link del {}", bridge_of(worker)));
    wait_for_shell(&kubectl, "host-1", &script, "host-2");
}

#[test]
fn losses_are_repaired_and_a_broken_pinned_path_is_reported() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    wait_for_output(&hosts, &["why", "node/host-2"], "host-1 direct works");
    wait_for_output(&hosts, &["why", "node/host-2", "-o", "json"], "host-1: direct (works)");
    wait_for_output(&hosts, &["status", "-o", "json"], "host-2: direct (works)");
    let check_repair = |what: &str| {
        kubectl.wait_for(&["get", "events", "--field-selector", "reason=NetworkRestored"], |it| {
            it.contains(what)
        });
        check_pods_reach_each_other(&kubectl, &HOSTS[..2]);
    };
    let worker = &hosts.all()[1];
    worker.ip("route flush proto 107");
    check_repair("routes to other nodes");
    worker.nft("flush ruleset");
    check_repair("nftables table");
    worker.in_netns(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "0")).unwrap();
    check_repair("IP forwarding");
    for link in ["eth0".to_owned(), bridge_of(worker)] {
        let path = format!("/proc/sys/net/ipv4/conf/{link}/forwarding");
        worker.in_netns(|| std::fs::write(&path, "0")).unwrap();
        check_repair(&format!("IP forwarding on {link}"));
    }
    worker.ip(&format!("link del {}", bridge_of(worker)));
    check_repair("the bridge");
    worker.ip(&format!("link set {} down", bridge_of(worker)));
    check_repair("the bridge");

    kubectl.ok(&["annotate", "node", "host-2", "kactor.dev/pod-path=direct"]);
    drop_foreign_addresses(&hosts, 1);
    wait_for_output(&hosts, &["status"], "no working path to pods on host-2");
    wait_for_output(&hosts, &["why", "node/host-2"], "no working path to pods on host-1");
    assert_eq!(kubectl.field("node/host-2", ".spec.taints"), "", "lost probes evict nothing");
    kubectl.ok(&["annotate", "node", "host-2", "kactor.dev/pod-path-"]);
    check_pods_reach_each_other(&kubectl, &HOSTS[..2]);
}

#[test]
fn path_that_passes_only_the_probes_is_left_or_reported() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    // A firewall with the documented ports open, which refuses connections in one direction only.
    hosts.all()[1].nft(
        "table ip hypervisor {
            chain ports { type filter hook prerouting priority -400
                iifname eth0 udp dport != { 6443, 8472-8474 } drop
                iifname eth0 tcp flags syn / syn,ack tcp dport != { 80, 443, 6443, 8472-8474, 10250 } drop
            }
        }",
    );
    // VXLAN loses TCP, as with a broken checksum offload. Bit 312 starts the inner packet's protocol.
    hosts.host(2).put_behind_router(1500);
    hosts.all()[2].nft(
        "table ip card {
            chain tcp-in-vxlan { type filter hook prerouting priority -400; udp dport 8472 @th,312,8 6 drop; }
        }",
    );
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    wait_for_output(&hosts, &["links"], "host-2 vxlan works");
    wait_for_output(&hosts, &["links"], "host-3 tunnel works");
    kubectl.ok(&["annotate", "node", "host-2", "kactor.dev/pod-path=direct"]);
    wait_for_output(&hosts, &["status"], "host-2 (tried direct: loses TCP)");
    wait_for_output(&hosts, &["why", "pod/host-1", "--to", "pod/host-2:8080"], "loses TCP");
}

#[test]
fn node_port_passes_a_firewall_that_trusts_only_the_pod_cidr() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    // The TCP probes must pass a firewall that kactor can change.
    hosts.all()[0].nft(
        "table inet firewall {
            chain in { type filter hook input priority 0; policy drop
                iif lo accept; ct state established accept; th dport { 6443, 10250 } accept
            }
        }",
    );
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    kubectl.ok(&["patch", "service", "host-2", "-p", r#"{"spec":{"type":"NodePort"}}"#]);
    let port: u16 = kubectl.field("service/host-2", ".spec.ports[0].nodePort").parse().unwrap();
    let pod: Ipv4Addr = kubectl.field("pod/host-2", ".status.podIP").parse().unwrap();
    let [first, second] = hosts.all() else { unreachable!() };
    let check = |row: &str| {
        wait_for_output(&hosts, &["links"], row);
        wait_for_page(first, (first.address(), port).into());
        wait_for_page(first, (pod, 8080).into());
    };
    check("host-2 direct works");
    let results = r"jsonpath={.items[*].metadata.annotations.kactor\.dev/path-results}";
    kubectl.wait_for(&["get", "nodes", "-o", results], |it| it.matches("tested").count() == 2);

    // Like firewalld 2.2 after the command of `kactor doctor`. Its open ports let the probes from any source pass.
    let mut nft = Command::new("nft");
    nft.arg("--interactive").stdin(Stdio::piped()).stdout(Stdio::null());
    let mut owner = second.in_netns(|| nft.spawn()).unwrap();
    let rules = "add table inet firewalld { flags owner; }; \
        add chain inet firewalld through { type filter hook forward priority 10; policy drop; }; \
        add rule inet firewalld through ip saddr 10.244.0.0/16 accept";
    writeln!(owner.stdin.as_mut().unwrap(), "{rules}").unwrap();
    check("host-2 direct, from the pod CIDR works");
    writeln!(owner.stdin.take().unwrap(), "delete table inet firewalld").unwrap();
    owner.wait().unwrap();
    check("host-2 direct works");

    // A firewall that kactor cannot see.
    second.nft(
        "table ip hypervisor {
            chain pods { type filter hook prerouting priority -400
                iifname eth0 ip daddr 10.244.0.0/16 ip saddr != 10.244.0.0/16 drop
            }
        }",
    );
    check("host-2 direct, from the pod CIDR works");
}

#[test]
fn two_nodes_with_one_address_are_reported() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for index in 0..2 {
        // As in VirtualBox, where every machine has this address on its first card.
        hosts.host(index).ip("addr add 10.0.2.15/32 dev eth0");
        hosts.host(index).set_runtime("embedded");
        hosts.host(index).listen_on_all_addresses();
    }
    hosts.host(0).start();
    hosts.join(1, "worker");
    (0..2).for_each(|it| restart(&mut hosts, it, &["--node-ip", "10.0.2.15"]));
    wait_for_output(&hosts, &["status"], "host-1, host-2 have the same address, 10.0.2.15");
    wait_for_output(&hosts, &["why", "node/host-2"], "--node-ip");
    wait_for_output(&hosts, &["links"], "host-2 tunnel");
}

fn wait_for_page(client: &TestHost, address: SocketAddr) {
    let fetch = || page::get(address, "web", "/", Duration::from_secs(2));
    wait_until("the whole page arrives", || match client.in_netns(fetch) {
        Ok(page) if page.trim_end().ends_with("host-2") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn node_port_fits_a_direct_path_that_loses_large_packets() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for host in hosts.all() {
        host.ip("link set eth0 gso_max_segs 1");
    }
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    kubectl.ok(&["patch", "service", "host-2", "-p", r#"{"spec":{"type":"NodePort"}}"#]);
    let port: u16 = kubectl.field("service/host-2", ".spec.ports[0].nodePort").parse().unwrap();
    for host in hosts.all() {
        host.nft(
            "table ip hole {
                chain large { type filter hook prerouting priority -450; iifname eth0 meta length > 1400 drop; }
            }",
);
    }
    wait_for_output(&hosts, &["status"], "direct, MTU 1200");
    let first = &hosts.all()[0];
    wait_for_page(first, (first.address(), port).into());
}
