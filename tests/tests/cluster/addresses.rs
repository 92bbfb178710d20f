//! Hosts that change address: one at a time while the cluster runs, and all at once while it is stopped.
//!
//! In the output of `kactor status -o json`, `serves` is whether the host is ready, and `wrong` is the summary of its
//! problems.

use kactor_tests::harness::{TestHosts, wait_until};

use crate::cluster::scenarios::{CLIENTS, verify};
use crate::cluster::workload::Workload;

/// Waits until every running host has the new address in its record of the host `moved`.
#[track_caller]
fn wait_for_new_address(hosts: &TestHosts, moved: usize) {
    let (name, server) = (hosts.all()[moved].name(), hosts.all()[moved].server());
    for index in hosts.running() {
        wait_until(&format!("host {index} knows that {name} is at {server}"), || {
            let status = hosts.status(index)?;
            let record =
                status["hosts"].as_array().into_iter().flatten().find(|it| it["name"] == name);
            match record.is_some_and(|it| it["address"] == *server) {
                true => Ok(()),
                false => Err(format!("{}\n{record:#?}", status["wrong"])),
            }
        });
    }
}

#[test]
fn hosts_change_address_one_by_one_under_load() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    (0..3).for_each(|index| hosts.host(index).listen_on_all_addresses());
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    for index in 0..3 {
        let others: Vec<usize> = (0..3).filter(|it| *it != index).collect();
        let load = Workload::start_on(&hosts, &others, CLIENTS);
        load.wait_for_writes(50);
        hosts.host(index).change_address(index as u8 + 11);
        load.wait_for_writes(50);
        wait_for_new_address(&hosts, index);
        hosts.wait_voters(3);
        load.wait_for_writes(50);
        verify("one host changes its address", load);
    }
    // All hosts have new addresses, and the cluster must still survive the failure of any one.
    let leader = hosts.leader();
    hosts.host(leader).kill();
    let others: Vec<usize> = (0..3).filter(|it| *it != leader).collect();
    wait_until("another host is the leader", || match hosts.status(others[0])?["serves"] == true {
        true => Ok(()),
        false => Err("not serving yet".to_owned()),
    });
    let load = Workload::start_on(&hosts, &others, CLIENTS);
    load.wait_for_writes(50);
    verify("after all hosts changed their addresses", load);
}

#[test]
fn hosts_that_all_changed_address_while_stopped_reconnect_with_peer_flag() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    for index in 0..3 {
        assert!(hosts.host(index).stop().success());
        hosts.host(index).change_address(index as u8 + 11);
    }
    hosts.host(0).spawn_with(&[]);
    let problem = wait_until("the status suggests --peer", || {
        let status = hosts.status(0)?;
        let problem = status["wrong"].as_str().unwrap_or_default();
        if problem.contains("--peer") { Ok(problem.to_owned()) } else { Err(problem.to_owned()) }
    });
    println!("{problem}");
    let [first, second] = [0, 1].map(|it| hosts.all()[it].server());
    hosts.host(1).spawn_with(&["--peer", &first]);
    // The third host only gets the second host's address, and learns the first host's address from the second.
    hosts.host(2).spawn_with(&["--peer", &second]);
    hosts.wait_voters(3);
    (0..3).for_each(|index| wait_for_new_address(&hosts, index));
    let load = Workload::start(&hosts, CLIENTS);
    load.wait_for_writes(50);
    verify("all hosts changed their addresses while stopped", load);
    // The new addresses are persisted.
    for index in 0..3 {
        assert!(hosts.host(index).stop().success());
    }
    for index in 0..3 {
        hosts.host(index).spawn_with(&[]);
    }
    hosts.wait_voters(3);
}

#[test]
fn control_hosts_that_traded_addresses_form_a_quorum_unaided() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    (0..3).for_each(|index| wait_for_new_address(&hosts, index));
    (0..3).for_each(|index| assert!(hosts.host(index).stop().success()));
    (0..3).for_each(|index| hosts.host(index).change_address((index as u8 + 1) % 3 + 1));
    (0..3).for_each(|index| hosts.host(index).spawn_with(&[]));
    hosts.wait_voters(3);
    (0..3).for_each(|index| wait_for_new_address(&hosts, index));
}

/// Waits until the worker, host 1, is ready and connected to host 0 at its current address.
#[track_caller]
fn wait_for_worker(hosts: &mut TestHosts) {
    wait_until("the worker has found the control host", || {
        let link = hosts.status(1)?["links"]["links"][0].clone();
        let is_found = link["live"] == true && link["address"] == *hosts.all()[0].server();
        if is_found { Ok(()) } else { Err(link.to_string()) }
    });
    hosts.host(1).wait_ready();
}

#[test]
fn worker_follows_the_only_control_host_by_its_probe_or_its_name() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).listen_on_all_addresses();
    hosts.host(0).start();
    hosts.join(1, "worker");
    hosts.host(0).change_address(11);
    wait_for_worker(&mut hosts);

    let publish_name = |hosts: &mut TestHosts| {
        let address = hosts.host(0).address();
        hosts.host(1).set_etc_hosts(&format!("127.0.0.1 localhost\n{address} control.test\n"));
    };
    assert!(hosts.host(1).stop().success());
    publish_name(&mut hosts);
    hosts.host(1).spawn_with(&["--peer", "control.test:6443"]);
    wait_for_worker(&mut hosts);
    // As behind NAT, no probe reaches the worker.
    hosts.host(1).nft(
        "add table ip guard\nadd chain ip guard input { type filter hook input priority 0; }\n\
         add rule ip guard input udp dport 6443 ct state new drop\n",
    );
    hosts.host(0).change_address(21);
    publish_name(&mut hosts);
    wait_for_worker(&mut hosts);
}
