//! A control host is down while the others' journals release the entries that it lacks.

use std::fs;

use kactor_tests::harness::{TestCluster, quick_or_all, repetitions};

use super::acknowledged::AcknowledgedWrites;
use super::operations::store_stat;
use crate::control_hosts::{block_on, is_stored, start_three_hosts, wait_until, write};

/// More log entries than the 1000 that the journal retains before a checkpoint, plus the minimum batch of 256 that it
/// releases.
const ENTRIES_FOR_RELEASE: usize = 1300;

/// Kills a host, and writes until the journals of both others lack the entries that it needs.
fn fall_behind(
    hosts: &mut [TestCluster],
    stopped: usize,
    writes: &mut AcknowledgedWrites,
    n_writes: usize,
) {
    hosts[stopped].kill();
    let running = [1, 2].map(|it| &hosts[(stopped + it) % 3]);
    wait_until("the other hosts accept a write", || {
        block_on(write(running[0], &format!("off-{stopped}")))
    });
    let applied = wait_until("the host reports its log", || {
        store_stat(running[0], "log/applied").ok_or_else(String::new)
    });
    writes.write_all(running[0], n_writes, 100).unwrap();
    // More than 8 MiB of changes trigger a checkpoint, which then covers all those entries.
    writes.write_all(running[0], 90, 100_000).unwrap();
    // Either of the running hosts may be the leader when the stopped one returns.
    for host in running {
        wait_until("the journal has released the entries", || {
            match store_stat(host, "log/first_in_journal") {
                Some(index) if index > applied + 1 => Ok(()),
                index => Err(format!("{index:?}; the entries start after {applied}")),
            }
        });
    }
}

/// Restarts the host, and returns whether it has ever installed a snapshot.
fn catch_up(host: &mut TestCluster, writes: &AcknowledgedWrites) -> bool {
    host.restart();
    wait_caught_up(host, writes);
    host.data_dir().join("store/installed").exists()
}

fn wait_caught_up(host: &TestCluster, writes: &AcknowledgedWrites) {
    wait_until("the restarted host has caught up", || {
        if writes.has_latest_object(host) { Ok(()) } else { Err(String::new()) }
    });
}

#[test]
fn catches_up_from_sled_without_a_snapshot() {
    let (mut hosts, mut writes) = (start_three_hosts(), AcknowledgedWrites::new());
    fall_behind(&mut hosts, 2, &mut writes, quick_or_all(ENTRIES_FOR_RELEASE, 50_000));
    let sled_dir = hosts[0].data_dir().join("store/log");
    wait_until("the entries are in sled", || {
        let shown = hosts[0].kactor(&["raft"]).stdout;
        if shown.contains(" in sled, ") && sled_dir.exists() { Ok(()) } else { Err(shown) }
    });
    assert!(!catch_up(&mut hosts[2], &writes), "the host has installed a snapshot");
    writes.check(&hosts[2]).unwrap();

    // A power cut may leave anything in these files.
    hosts[0].kill();
    fs::write(sled_dir.join("1/db"), [7; 100_000]).unwrap();
    hosts[0].restart();
    wait_until("the old files are removed", || match sled_dir.exists() {
        true => Err(String::new()),
        false => Ok(()),
    });
}

/// As in a rolling upgrade, each host restarts after it has caught up. With `KACTOR_CLUSTER_FULL=1`, this is repeated
/// for each host.
#[test]
fn hosts_restart_after_installing_a_snapshot() {
    let (mut hosts, mut writes) = (start_three_hosts(), AcknowledgedWrites::new());
    // sled cannot create its directory.
    hosts.iter().for_each(|it| fs::write(it.data_dir().join("store/log"), "").unwrap());
    for stopped in 0..repetitions(1, hosts.len()) {
        fall_behind(&mut hosts, stopped, &mut writes, ENTRIES_FOR_RELEASE);
        assert!(catch_up(&mut hosts[stopped], &writes), "the host has installed no snapshot");
        writes.write_all(&hosts[(stopped + 1) % hosts.len()], 10, 100).unwrap();
        wait_caught_up(&hosts[stopped], &writes);
        hosts[stopped].kill();
        hosts[stopped].restart();
    }
    hosts.iter_mut().for_each(|it| it.kill());
    hosts.iter_mut().for_each(|it| it.spawn());
    for host in &mut hosts {
        host.wait_ready();
        writes.check(host).unwrap();
        assert!(is_stored(host, "off-0"));
    }
}
