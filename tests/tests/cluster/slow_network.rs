//! Three control hosts under load, on links that delay, reorder, drop and duplicate packets.

use std::time::Duration;

use kactor_tests::harness::hosts::LinkProfile;
use kactor_tests::harness::{TestHosts, wait_until};

use crate::cluster::scenarios::{CLIENTS, repetitions, verify};
use crate::cluster::workload::Workload;

const MS: Duration = Duration::from_millis(1);

/// A bad link whose round trip (30 to 50 ms, 60 for some packets) is still far below the election timeout of 250 ms.
const SLOW_LOSSY_LINK: LinkProfile = LinkProfile {
    delay: Duration::from_millis(15),
    jitter: Duration::from_millis(10),
    lost_per_mille: 5,
    duplicated_per_mille: 10,
    reordered_per_mille: 50,
    reorder_delay: Duration::from_millis(10),
};

/// Returns the leader epoch according to the first host's store. Its JSON field is named `reign`.
fn leader_epoch(hosts: &TestHosts) -> u64 {
    wait_until("the status has a leader epoch (`reign`)", || {
        let status = hosts.status(0)?;
        status["store"]["reign"].as_u64().ok_or_else(|| format!("{status:#}"))
    })
}

/// Asserts that the impairments were actually applied.
fn assert_impaired(hosts: &mut TestHosts) {
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        let stats = hosts.link_stats(from, to);
        assert!(stats.reordered > 0 && stats.duplicated > 0, "{from} to {to}: {stats:?}");
    }
}

#[test]
fn slow_lossy_network_keeps_leader_and_loses_no_write() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    hosts.set_link_profiles(SLOW_LOSSY_LINK);
    let load = Workload::start(&hosts, CLIENTS);
    // A loaded machine can stall the leader for longer than the election timeout, so a run may be repeated.
    let keeps_leader = (0..4).any(|_| {
        let before = leader_epoch(&hosts);
        load.wait_for_writes(100 * repetitions(20));
        leader_epoch(&hosts) == before
    });
    assert_impaired(&mut hosts);
    assert!(keeps_leader, "the leader changed in every run");
    verify("slow network", load);
}

#[test]
fn killed_leader_on_slow_network_is_replaced_and_catches_up() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    hosts.set_link_profiles(SLOW_LOSSY_LINK);
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(10) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        hosts.host(leader).kill();
        load.wait_for_writes(50);
        hosts.host(leader).start();
        hosts.wait_voters(3);
    }
    assert_impaired(&mut hosts);
    verify("leader killed on a slow network", load);
}

#[test]
fn network_slower_than_election_timeout_loses_no_write() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(5) {
        load.wait_for_writes(50);
        // Heartbeats arrive after the election timeout, and often out of order.
        let very_slow_link = LinkProfile {
            delay: 200 * MS,
            jitter: 300 * MS,
            lost_per_mille: 200,
            ..SLOW_LOSSY_LINK
        };
        hosts.set_link_profiles(very_slow_link);
        hosts.run_for(Duration::from_secs(5));
        hosts.set_link_profiles(SLOW_LOSSY_LINK);
        load.wait_for_writes(50);
        hosts.wait_voters(3);
    }
    verify("very slow network", load);
}
