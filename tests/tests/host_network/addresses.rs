//! How the host's address is chosen, and what happens when it changes.

use std::os::unix::fs::MetadataExt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;

#[track_caller]
fn wait_for_node_and_endpoint_address(kubectl: &Kubectl, address: &str) {
    for (object, path) in [
        ("node/host-1", ".status.addresses[0].address"),
        ("endpointslice/kubernetes", ".endpoints[*].addresses[*]"),
    ] {
        kubectl
            .wait_for(&["get", object, "-o", &format!("jsonpath={{{path}}}")], |it| it == address);
    }
}

#[track_caller]
fn wait_for_address(kubectl: &Kubectl, address: &str) {
    wait_for_node_and_endpoint_address(kubectl, address);
    wait_for_success(kubectl, "a pod reaches the API", CONNECT_TO_API);
}

/// The name of the pod's network namespace in `/run/netns`.
fn netns_entry(kubectl: &Kubectl) -> String {
    let netns_link = in_client(kubectl, "readlink /proc/self/ns/net").stdout;
    let mut entries = std::fs::read_dir("/run/netns").unwrap().flatten();
    let entry = entries.find(|it| {
        std::fs::metadata(it.path())
            .is_ok_and(|it| netns_link.trim() == format!("net:[{}]", it.ino()))
    });
    entry.unwrap().file_name().into_string().unwrap()
}

#[test]
fn node_and_api_use_default_route_address_and_follow_changes() {
    let Some(mut hosts) = single_host(&[]) else { return };
    hosts.host(0).listen_on_all_addresses();
    shell(
        &hosts,
        "ip link add uplink mtu 1400 type veth peer name far-end; ip link set far-end up; ip link set uplink up
        ip address add 198.51.100.7/24 dev uplink; ip address add 192.0.2.7/24 dev uplink
        ip route replace default via 192.0.2.1",
    );
    let route = "route add 192.0.2.7 via 10.203.0.1".split(' ');
    assert!(process::run(Command::new("ip").args(route), "").is_ok());
    let kubectl = start_at(&mut hosts, "192.0.2.7:6443");
    wait_for_address(&kubectl, "192.0.2.7");
    assert_eq!(in_client(&kubectl, "cat /sys/class/net/eth0/mtu").stdout, "1400\n");

    let entry = netns_entry(&kubectl);
    assert!(shell(&hosts, &format!("ip -netns {entry} address")).contains("inet 10.244.0."));

    shell(&hosts, "ip link delete uplink");
    hosts.host(0).change_address(11);
    // kubectl verifies that the serving certificate names the new address.
    let kubectl = kubectl.with_server("10.203.0.11:6443");
    wait_for_address(&kubectl, "10.203.0.11");
    kubectl
        .with_server("10.203.0.11:10250")
        .wait_for(&["get", "--raw", "/healthz"], |it| it == "ok");
    let discovery = ["get", "--raw", "/.well-known/openid-configuration"];
    kubectl.wait_for(&discovery, |it| it.contains("https://10.203.0.11:6443/"));

    kubectl.ok(&["delete", "pod", "client"]);
    let entry = Path::new("/run/netns").join(entry);
    wait_until("the namespace is removed", || {
        (!entry.exists()).then_some(()).ok_or_else(String::new)
    });
}

#[test]
fn host_started_without_address_publishes_it_later() {
    let Some(mut hosts) = single_host(&[]) else { return };
    hosts.host(0).listen_on_all_addresses();
    shell(&hosts, "ip address flush dev eth0");
    hosts.host(0).start();
    shell(&hosts, "ip address add 10.203.0.1/24 dev eth0");
    let host = &hosts.all()[0];
    let kubectl = Kubectl::for_host(kubectl::kubectl_binaries().pop().unwrap(), host, "default");
    wait_for_node_and_endpoint_address(&kubectl.with_server(&host.server()), "10.203.0.1");
}

#[test]
fn worker_kubelet_certificate_follows_address_change() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.host(1).listen_on_all_addresses();
    hosts.join(1, "worker");
    let file = hosts.all()[1].data_dir().join("host/kubelet.crt");
    hosts.host(1).change_address(12);
    // The DER encoding of a four-byte iPAddress subject alternative name.
    let name = [0x87, 4, 10, 203, 0, 12];
    wait_until("the certificate names the new address", || {
        let pem = std::fs::read_to_string(&file).unwrap();
        let body: String = pem.lines().skip(1).take_while(|it| !it.starts_with('-')).collect();
        let der = STANDARD.decode(body).unwrap_or_default();
        if der.windows(name.len()).any(|it| it == name) { Ok(()) } else { Err(pem) }
    });
}
