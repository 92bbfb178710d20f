//! A join over an address that the cluster does not know as the control host's, or over a network without UDP.

use std::net::Ipv4Addr;

use kactor_tests::harness::{TestHosts, process, quick_or_all, wait_until};

use super::roles::wait_for_problem;

/// Joins host-2 as a worker, with another address in the printed command.
fn join_at(hosts: &mut TestHosts, address: &str) {
    let mut args = hosts.join_args("worker");
    args[1] = format!("{address}:6443");
    hosts.host(1).spawn_with(&args.iter().map(String::as_str).collect::<Vec<_>>());
    hosts.host(1).wait_ready();
}

fn assert_connects_to(hosts: &TestHosts, address: &str) {
    wait_until("the worker is connected at the address of its join", || {
        let links = hosts.status(1)?["links"]["links"].take();
        let mut all = links.as_array().into_iter().flatten();
        let is_there =
            all.all(|it| it["live"] == true && it["address"] == format!("{address}:6443"));
        if is_there && links[0].is_object() { Ok(()) } else { Err(links.to_string()) }
    });
}

#[test]
fn join_without_udp_is_refused_before_anything_is_recorded() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.host(0).nft("add rule inet kactor_test input udp dport 6443 drop");
    let args = hosts.join_args("any");
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = process::run(&mut hosts.all()[1].up_command(&args), "");
    assert!(!result.is_ok() && result.stderr.contains("allow 6443/udp"), "{}", result.combined());
    assert!(!hosts.all()[1].data_dir().join("pki").exists());
    assert_eq!(hosts.status(0).unwrap()["hosts"].as_array().unwrap().len(), 1);

    // A firewall that keeps no state passes only the listed ports, in both directions.
    hosts.host(0).nft("flush chain inet kactor_test input");
    hosts.host(1).nft("add rule inet kactor_test input udp dport != 6443 drop");
    hosts.join(1, "any");
}

#[test]
fn worker_keeps_the_public_address_of_a_control_host_behind_a_router() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    let router = hosts.host(0).put_behind_nat(Ipv4Addr::new(172, 31, 0, 5));
    router.forward_all_ports();
    hosts.host(0).start();
    let public = router.public_address().to_string();
    join_at(&mut hosts, &public);
    assert!(hosts.host(1).stop().success());
    hosts.host(1).start();
    assert_connects_to(&hosts, &public);
    wait_for_problem(&hosts, 1, Some(&format!("--nat {public}")));
    // The worker's report takes a minute to count as lasting.
    if quick_or_all(false, true) {
        wait_for_problem(&hosts, 0, Some(&format!("--nat {public}")));
    }
}

#[test]
fn worker_stays_on_the_private_network_and_the_first_host_reports_its_guess() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for index in 0..2 {
        hosts.host(index).listen_on_all_addresses();
        hosts.host(index).ip(&format!("addr add 10.0.0.{}/24 dev eth0", index + 1));
    }
    hosts.host(0).start();
    join_at(&mut hosts, "10.0.0.1");
    assert_connects_to(&hosts, "10.0.0.1");
    wait_for_problem(&hosts, 0, Some("host host-1 reaches host-2 from 10.0.0.1"));

    assert!(hosts.host(0).stop().success());
    hosts.host(0).spawn_with(&["--node-ip", "10.0.0.1"]);
    hosts.host(0).wait_ready();
    (0..2).for_each(|index| wait_for_problem(&hosts, index, None));

    hosts.host(0).ip("addr del 10.0.0.1/24 dev eth0");
    wait_for_problem(&hosts, 0, Some("host-1 no longer has its --node-ip 10.0.0.1"));
}

/// As Vagrant makes them: each machine's default route is over a card with the same address.
#[test]
fn machines_with_one_address_join_over_their_other_card_and_say_so() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    for index in 0..2 {
        let host = hosts.host(index);
        host.listen_on_all_addresses();
        host.ip("link add nat type veth peer name nat-peer");
        host.ip("addr add 10.0.2.15/24 dev nat");
        ["nat", "nat-peer"].iter().for_each(|it| host.ip(&format!("link set {it} up")));
        host.ip("route replace default via 10.0.2.2");
    }
    hosts.host(0).start();
    let shared = hosts.all()[0].address().to_string();
    join_at(&mut hosts, &shared);
    assert_connects_to(&hosts, &shared);
    let advice = format!("--node-ip {shared}");
    assert!(hosts.all()[1].output().contains(&advice));
    (0..2).for_each(|index| wait_for_problem(&hosts, index, Some(&advice)));
}
