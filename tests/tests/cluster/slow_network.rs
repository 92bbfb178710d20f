//! Three control hosts under load, on links that delay, reorder, drop and duplicate packets.

use std::time::Duration;

use kactor_tests::harness::hosts::LinkProfile;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{TestHosts, repetitions, wait_until};

use crate::cluster::scenarios::{CLIENTS, verify};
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

/// Returns the leader epoch, which increases with every new leader, according to the first host's store. Its JSON field
/// is named `reign`.
pub fn leader_epoch(hosts: &TestHosts) -> u64 {
    wait_until("the status has a leader epoch (`reign`)", || {
        let status = hosts.status(0)?;
        status["store"]["reign"].as_u64().ok_or_else(|| format!("{status:#}"))
    })
}

/// Waits until the impairments were actually applied. Two followers exchange few packets, so that can take a while.
fn wait_impaired(hosts: &mut TestHosts) {
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        wait_until(&format!("packets from {from} to {to} are reordered and duplicated"), || {
            let stats = hosts.link_stats(from, to);
            if stats.reordered > 0 && stats.duplicated > 0 {
                Ok(())
            } else {
                Err(format!("{stats:?}"))
            }
        });
    }
}

#[test]
fn slow_lossy_network_keeps_leader_and_loses_no_write() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    hosts.set_link_profiles(SLOW_LOSSY_LINK);
    let load = Workload::start(&hosts, CLIENTS);
    // One leader must last for `n_writes` writes. CPU load alone can cause an election, so start over after each one.
    let timeout = PollTimeout::new(3 * WAIT_TIMEOUT);
    let n_writes = 100 * repetitions(3, 20);
    let (mut epoch, mut count_from) = (leader_epoch(&hosts), load.acknowledged());
    loop {
        load.wait_for_writes(50);
        let (acknowledged, current_epoch) = (load.acknowledged(), leader_epoch(&hosts));
        if current_epoch != epoch {
            assert!(!timeout.is_expired(), "no leader lasted for {n_writes} writes");
            (epoch, count_from) = (current_epoch, load.acknowledged());
        } else if acknowledged >= count_from + n_writes {
            break;
        }
    }
    wait_impaired(&mut hosts);
    verify("slow network", load);
}

#[test]
fn killed_leader_on_slow_network_is_replaced_and_catches_up() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    hosts.set_link_profiles(SLOW_LOSSY_LINK);
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(1, 10) {
        load.wait_for_writes(50);
        let leader = hosts.leader();
        hosts.host(leader).kill();
        load.wait_for_writes(50);
        hosts.host(leader).start();
        hosts.wait_voters(3);
    }
    wait_impaired(&mut hosts);
    verify("leader killed on a slow network", load);
}

#[test]
fn network_slower_than_election_timeout_loses_no_write() {
    let Some(mut hosts) = TestHosts::cluster(3) else { return };
    let load = Workload::start(&hosts, CLIENTS);
    for _ in 0..repetitions(1, 5) {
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
