//! What kactor shares with the host's other programs: link names, sysctls and the saved firewall.

use super::*;

const POLICY: &str = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: deny}\n\
    spec: {podSelector: {}}\n";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
const ROUTER_SETTINGS: &str =
    "/proc/sys/net/ipv6/conf/kb-*/accept_ra /proc/sys/net/ipv?/conf/kb-*/accept_redirects";

#[track_caller]
fn wait_for_output(hosts: &TestHosts, script: &str, expected: &str) {
    wait_until(&format!("`{script}` prints {expected:?}"), || {
        let result = try_shell(hosts, script);
        if result.stdout.contains(expected) { Ok(()) } else { Err(result.combined()) }
    });
}

fn check_sysctls(hosts: &TestHosts) {
    assert_eq!(shell(hosts, &format!("cat {ROUTER_SETTINGS}")), "0\n0\n0\n");
    assert_eq!(shell(hosts, "cat /proc/sys/net/ipv6/conf/vethk*/accept_ra"), "0\n");
    shell(hosts, &format!("echo 0 >{FORWARDING}; echo 1 | tee {ROUTER_SETTINGS}"));
    wait_for_output(hosts, &format!("cat {FORWARDING} {ROUTER_SETTINGS}"), "1\n0\n0\n0\n");

    shell(hosts, &format!("echo 0 >off; mount --bind -o ro off {FORWARDING}"));
    wait_for_problem(hosts, "net.ipv4.ip_forward", true);
    shell(hosts, &format!("umount --lazy {FORWARDING}"));
    wait_for_problem(hosts, "net.ipv4.ip_forward", false);
}

/// Gives the pod's link the name that kactor 0.2 would have given it, and returns that name.
fn rename_to_legacy_name(hosts: &TestHosts) -> String {
    let link = shell(hosts, "ip -oneline link | grep ': vethk'");
    let word = |prefix| link.split([' ', '@', '\n']).find(|it| it.starts_with(prefix)).unwrap();
    let (name, legacy) = (word("vethk"), word("kv"));
    let host = &hosts.all()[0];
    host.ip(&format!("link property del dev {name} altname {legacy}"));
    host.ip(&format!("link set {name} down"));
    host.ip(&format!("link set {name} name {legacy} up"));
    legacy.to_owned()
}

#[test]
fn links_sysctls_and_rules_coexist_with_other_programs() {
    let Some(mut hosts) = single_host(&[]) else { return };
    shell(&hosts, "ip link add veth1a2b3c4 type veth peer name veth1a2b3c4d5e6");
    let foreign_state =
        "ip -oneline link | grep veth1a; cat /proc/sys/net/ipv6/conf/veth1a*/accept_ra";
    let foreign_before = shell(&hosts, foreign_state);
    let kubectl = start(&mut hosts);
    check_sysctls(&hosts);

    hosts.host(0).stop();
    let legacy = rename_to_legacy_name(&hosts);
    hosts.host(0).start();
    kubectl.set_up(POLICY);
    wait_for_output(&hosts, "nft list ruleset bridge", &legacy);
    wait_for_success(&kubectl, "the pod has its network", RESOLVE_API);
    assert!(!shell(&hosts, "ip link").contains("vethk"), "the pod's link was replaced");
    shell(&hosts, "nft list ruleset >saved; unshare --net nft --file saved");

    hosts.host(0).stop();
    assert!(hosts.all()[0].kactor(&["down", "--purge"]).is_ok());
    hosts.host(0).set_runtime("none"); // There is nothing left to clean up.
    assert!(!shell(&hosts, "ip link").contains(&legacy));
    assert_eq!(shell(&hosts, foreign_state), foreign_before);
}
