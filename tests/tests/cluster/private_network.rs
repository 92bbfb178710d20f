//! Hosts with a public network, which has the default route, and a private one.

use kactor_tests::harness::{Kubectl, TestHosts, kubectl, wait_until};

fn wait_for_mismatch(hosts: &TestHosts, is_reported: bool) {
    wait_until(&format!("whether a mismatch is reported is {is_reported}"), || {
        let problems = hosts.problems(0)?;
        let has_both = problems.contains("host host-2 reaches the cluster from 10.0.0.2")
            && problems.contains(&hosts.all()[1].address().to_string());
        let is_expected = if is_reported { has_both } else { problems == "[]" };
        if is_expected { Ok(()) } else { Err(problems) }
    });
}

#[test]
fn node_gets_the_address_of_its_join_and_an_older_host_keeps_its_own() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    let Some(program) = kubectl::kubectl_binaries().pop() else {
        return kactor_tests::harness::skip::skip("needs kubectl");
    };
    for index in 0..3 {
        hosts.host(index).listen_on_all_addresses();
        hosts.host(index).ip(&format!("addr add 10.0.0.{}/24 dev eth0", index + 1));
    }
    hosts.host(0).spawn_with(&["--node-ip", "10.0.0.1"]);
    hosts.host(0).wait_ready();
    hosts.join(1, "worker");
    hosts.join(2, "any");
    let first = &hosts.all()[0];
    let kubectl = Kubectl::for_host(program, first, "default").with_server(&first.server());
    let wait_for_addresses = |expected: &str| {
        let path = "jsonpath={.items[*].status.addresses[?(@.type==\"InternalIP\")].address}";
        kubectl.wait_for(&["get", "nodes", "-o", path], |it| it == expected);
    };
    wait_for_addresses("10.0.0.1 10.0.0.2 10.0.0.3");
    wait_for_mismatch(&hosts, false);

    // The worker becomes one that 0.3 has joined, and the control host only restarts.
    (1..3).for_each(|index| assert!(hosts.host(index).stop().success()));
    let file = hosts.all()[1].data_dir().join("hosts.json");
    let mut identity: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    for field in ["joinedFrom", "checksum"] {
        identity.as_object_mut().unwrap().remove(field).unwrap();
    }
    std::fs::write(&file, identity.to_string()).unwrap();
    (1..3).for_each(|index| hosts.host(index).start());
    wait_for_addresses(&format!("10.0.0.1 {} 10.0.0.3", hosts.all()[1].address()));
    wait_for_mismatch(&hosts, true);

    assert!(hosts.host(1).stop().success());
    hosts.host(1).spawn_with(&["--node-ip", "10.0.0.2"]);
    wait_for_addresses("10.0.0.1 10.0.0.2 10.0.0.3");
    wait_for_mismatch(&hosts, false);
}
