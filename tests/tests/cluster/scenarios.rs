//! Three control hosts under load while faults are injected. Each test ends with the consistency checks of `workload`.

use std::time::Duration;

use kactor_tests::harness::{TestHosts, repetitions};

use crate::cluster::workload::Workload;

pub const CLIENTS: usize = 6;

#[track_caller]
pub fn verify(scenario: &str, load: Workload) {
    let outcome = load.finish();
    println!("{scenario}: {outcome}");
    assert!(outcome.acknowledged > 0);
}

#[test]
fn three_hosts_serve_each_others_writes() {
    let Some(hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    load.wait_for_writes(200);
    verify("no fault", load);
}

#[test]
fn repeated_leader_kills_lose_no_write() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(2, 20) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        hosts.host(leader).kill();
        load.wait_for_writes(50);
        hosts.host(leader).start();
        hosts.wait_voters(3);
    }
    verify("leader killed", load);
}

#[test]
fn rolling_restart_loses_no_write() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for index in 0..hosts.len() {
        load.wait_for_writes(50);
        assert!(hosts.host(index).stop().success());
        load.wait_for_writes(50);
        hosts.host(index).start();
        hosts.wait_voters(3);
    }
    verify("rolling restart", load);
}

#[test]
fn partitioned_leader_acknowledges_nothing_and_rejoins() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(1, 5) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        hosts.isolate(leader);
        load.wait_for_writes(50);
        hosts.heal();
        hosts.host(leader).wait_ready();
        hosts.wait_voters(3);
    }
    load.wait_for_writes(20);
    verify("leader partitioned", load);
}

#[test]
fn leader_that_can_send_but_not_receive_is_replaced() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(1, 5) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        for other in (0..hosts.len()).filter(|it| *it != leader) {
            hosts.block_traffic(other, leader);
        }
        load.wait_for_writes(50);
        hosts.heal();
        hosts.host(leader).wait_ready();
        hosts.wait_voters(3);
    }
    load.wait_for_writes(20);
    verify("one-way partition", load);
}

#[test]
fn frozen_leader_is_deposed() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(1, 5) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        hosts.host(leader).freeze();
        load.wait_for_writes(50);
        hosts.host(leader).thaw();
        hosts.host(leader).wait_ready();
        hosts.wait_voters(3);
    }
    load.wait_for_writes(20);
    verify("frozen leader", load);
}

#[test]
fn full_disk_on_one_host_does_not_stop_the_others() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    hosts.host(2).attach_disk(1024);
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    let load = Workload::start(&hosts, CLIENTS);
    load.wait_for_writes(50);
    hosts.host(2).disk().fill();
    load.wait_for_writes(200);
    hosts.host(2).disk().free_space();
    hosts.host(2).wait_ready();
    load.wait_for_writes(50);
    verify("full disk", load);
}

#[test]
fn hung_disk_slows_one_host_but_not_the_cluster() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    for index in 0..3 {
        hosts.host(index).attach_disk(1024);
    }
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(1, 5) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        hosts.host(leader).disk().freeze();
        load.wait_for_writes(50);
        hosts.host(leader).disk().thaw();
        hosts.host(leader).wait_ready();
        hosts.wait_voters(3);
    }
    load.wait_for_writes(20);
    verify("slow disk", load);
}

#[test]
fn clock_jump_loses_no_write() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    hosts.host(1).attach_clock();
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    let load = Workload::start(&hosts, CLIENTS);
    for seconds in [1800, -1800, 0] {
        load.wait_for_writes(50);
        hosts.host(1).clock().set_offset(seconds);
        hosts.run_for(Duration::from_secs(2));
    }
    load.wait_for_writes(50);
    verify("clock jump", load);
}

#[test]
fn hosts_join_while_clients_write() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    hosts.host(0).start();
    let load = Workload::start(&hosts, CLIENTS);
    load.wait_for_writes(50);
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    load.wait_for_writes(50);
    verify("join during load", load);
}
