//! The Ingress proxy on a real pod network: which NetworkPolicies admit it, and where its UDP ports are open.

use std::io;
use std::net::UdpSocket;
use std::time::Duration;

use kactor_tests::harness::{TestHosts, page, wait_until};

use super::pod_paths::{start_cluster, wait_for_output};
use crate::gateway_api::{crds, wait_for_crds};

/// The backend is a socket of the test.
const UDP_GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: kactor}
spec: {controllerName: kactor.dev/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: udp}
spec: {gatewayClassName: kactor, listeners: [{name: udp, protocol: UDP, port: 5300}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: udp}
spec: {parentRefs: [{name: udp}], rules: [{backendRefs: [{name: udp, port: 53}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: udp}
spec: {ports: [{name: echo, port: 53, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: udp, labels: {kubernetes.io/service-name: udp}}
addressType: IPv4
ports: [{name: echo, port: 5353, protocol: UDP}]
endpoints: [{addresses: [10.203.0.254]}]
";

fn policy_admitting(peer: &str) -> String {
    format!(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: site}}\n\
         spec: {{podSelector: {{}}, ingress: [{{from: [{{{peer}}}]}}]}}\n"
    )
}

/// Waits until the first host's proxy responds with this status.
#[track_caller]
fn wait_for_status(hosts: &TestHosts, status: &str, peer: &str) {
    let get = || -> io::Result<String> {
        let address = (hosts.all()[0].address(), 80).into();
        let response = page::get(address, "site.test", "/", Duration::from_secs(30))?;
        Ok(response.lines().next().unwrap_or_default().to_owned())
    };
    wait_until(&format!("the proxy responds with {status} under {peer}"), || match get() {
        Ok(line) if line.contains(status) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn policies_admit_the_proxy_of_another_host() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    // The kernel sends from an interface's first address, which is then not the InternalIP.
    for args in [
        "addr del 10.203.0.1/24 dev eth0",
        "addr add 10.203.0.101/24 dev eth0",
        "addr add 10.203.0.1/24 dev eth0",
        "route replace default via 10.203.0.254",
    ] {
        hosts.all()[0].ip(args);
    }
    let Some(kubectl) = start_cluster(&mut hosts, &[]) else { return };
    kubectl.ok(&[
        "create",
        "ingress",
        "site",
        "--class",
        "kactor",
        "--rule",
        "site.test/=host-2:80",
    ]);
    let namespace = |name: &str| {
        format!("namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {name}}}}}")
    };
    let block = |cidr: &str| format!("ipBlock: {{cidr: {cidr}}}");
    let check = |peer: &str, status: &str| {
        kubectl.apply(&policy_admitting(peer));
        wait_for_status(&hosts, status, peer);
    };
    let other = namespace("edge");
    check(&other, "502");
    wait_for_output(&hosts, &["why", "ingress/site"], "keeps the Ingress proxy");
    let pod_cidr = kubectl.field("node/host-1", ".spec.podCIDR");
    for peer in [
        namespace("ingress-nginx"),
        block(&pod_cidr.replace("/24", "/32")),
        block("10.203.0.1/32"),
        block("10.203.0.101/32"),
    ] {
        check(&peer, "200");
        check(&other, "502");
    }
    kubectl.ok(&["annotate", "namespace", "kube-system", "kactor.dev/ingress-namespace=edge"]);
    wait_for_status(&hosts, "200", &other);
}

/// Test hosts start with `--listen ADDRESS`.
#[test]
fn udp_port_is_open_at_the_address_of_the_gateway() {
    let Some(mut hosts) = TestHosts::new(1) else { return };
    let flags = ["--load-balancer-pool", "10.203.0.200-10.203.0.209"];
    let Some(kubectl) = start_cluster(&mut hosts, &flags) else { return };
    kubectl.apply(&crds());
    wait_for_crds(&kubectl);
    let setting = "--from-literal=gateway-ports=5300";
    kubectl.with_namespace("kube-system").ok(&["create", "configmap", "ingress-settings", setting]);
    kubectl.apply(UDP_GATEWAY);
    let query = ["get", "gateway/udp", "-o", "jsonpath={.status.addresses[0].value}"];
    let address = kubectl.wait_for(&query, |it| it.starts_with("10.203.0.20"));
    let backend = UdpSocket::bind("10.203.0.254:5353").unwrap();
    let client = UdpSocket::bind("10.203.0.254:0").unwrap();
    client.connect((address.as_str(), 5300)).unwrap();
    for socket in [&backend, &client] {
        socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    }
    let exchange = || -> io::Result<[u8; 4]> {
        let mut buffer = [0; 4];
        client.send(b"ping")?;
        backend.send_to(b"pong", backend.recv_from(&mut buffer)?.1)?;
        client.recv(&mut buffer)?;
        Ok(buffer)
    };
    let reply = wait_until("a datagram is relayed", || exchange().map_err(|it| it.to_string()));
    assert_eq!(&reply, b"pong");
}
