//! Cluster DNS next to the host's own DNS servers, and under NetworkPolicies.

use std::net::{TcpListener, UdpSocket};

use super::*;

fn policy(namespace: &str, spec: &str) -> String {
    format!(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: dns, namespace: {namespace}}}\n\
         spec: {{podSelector: {{}}, {spec}}}\n"
    )
}

#[test]
fn cluster_dns_leaves_port_53_free_follows_resolv_conf_and_obeys_policies() {
    let Some(mut hosts) = single_host(&[]) else { return };
    shell(
        &hosts,
        "echo nameserver 10.203.0.200 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf",
    );
    let kubectl = start(&mut hosts);
    wait_for_success(&kubectl, "cluster DNS responds", RESOLVE_API);
    let _host_server = hosts.all()[0].in_netns(|| {
        (UdpSocket::bind("0.0.0.0:53").unwrap(), TcpListener::bind("0.0.0.0:53").unwrap())
    });
    wait_for_success(&kubectl, "cluster DNS responds next to another server", RESOLVE_API);

    let upstream = UdpSocket::bind("10.203.0.254:53").unwrap();
    upstream.set_nonblocking(true).unwrap();
    shell(&hosts, "printf 'nameserver 10.203.0.254\\nsearch moved.test\\n' >resolv.conf");
    wait_until("the host's new DNS server gets queries", || {
        in_client(&kubectl, "nslookup -type=a -timeout=1 -retry=1 outside.test.");
        upstream.recv(&mut [0; 512]).map_err(|it| it.to_string())
    });
    kubectl.set_up(&pod_manifest("later", "exec sleep 100000", "", "dnsPolicy: Default"));
    wait_pod_ready(&kubectl, "later");
    let file = kubectl.ok(&["exec", "later", "--", "cat", "/etc/resolv.conf"]);
    assert_eq!(file, "search moved.test\nnameserver 10.203.0.254\n");

    let to_dns = "to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, \
                  podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{port: 53, protocol: UDP}]";
    kubectl.set_up(&policy("default", "policyTypes: [Egress]"));
    wait_for_failure(&kubectl, "an isolated pod gets no DNS response", RESOLVE_API);
    kubectl.set_up(&policy("default", &format!("policyTypes: [Egress], egress: [{{{to_dns}}}]")));
    wait_for_success(&kubectl, "an egress rule to kube-dns allows DNS", RESOLVE_API);
    // A query can also fail by timing out, so the waits above do not prove that a policy is enforced yet.
    wait_for_failure(&kubectl, "TCP is not allowed", "nc -w 1 10.96.0.10 53 -e true");
    let system = kubectl.with_namespace("kube-system");
    system.set_up(&policy("kube-system", "policyTypes: [Ingress]"));
    wait_for_failure(&kubectl, "isolated cluster DNS does not respond", RESOLVE_API);
    system.set_up(&policy(
        "kube-system",
        "ingress: [{from: [{namespaceSelector: {}}], ports: [{port: dns, protocol: UDP}]}]",
    ));
    wait_for_success(&kubectl, "an ingress rule allows DNS", RESOLVE_API);
}

#[test]
fn link_local_nameserver_is_reported_until_its_interface_exists_and_then_used() {
    let Some(mut hosts) = single_host(&[]) else { return };
    shell(
        &hosts,
        "echo nameserver fe80::53%lan0 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf",
    );
    let kubectl = start(&mut hosts);
    let problem = "nameserver fe80::53%lan0: the host has no such interface";
    wait_for_problem(&hosts, problem, true);
    shell(
        &hosts,
        "ip link add lan0 type veth peer name lan1; ip link set lan0 up; ip link set lan1 up
         ip address add fe80::53/64 dev lan0 nodad",
    );
    let upstream = hosts.all()[0].in_netns(|| UdpSocket::bind("[::]:53").unwrap());
    upstream.set_nonblocking(true).unwrap();
    wait_until("the link-local server gets queries", || {
        in_client(&kubectl, "nslookup -type=a -timeout=1 -retry=1 outside.test.");
        upstream.recv(&mut [0; 512]).map_err(|it| it.to_string())
    });
    wait_for_problem(&hosts, problem, false);
}
