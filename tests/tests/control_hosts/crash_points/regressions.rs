//! Regression tests for crashes from which a host once failed to recover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_tests::harness::intercept::{FileOperation, InterceptAction};
use kactor_tests::harness::repetitions;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use parking_lot::Mutex;

use super::acknowledged::AcknowledgedWrites;
use super::operations::{CatchUp, CrashOperation, Join, host_with_objects, store_stat};
use crate::control_hosts::{block_on, is_stored, start_three_hosts, wait_until, write};

/// More log entries than the 1000 that are retained before a checkpoint, plus the minimum batch of 256 that a log purge
/// removes.
const ENTRIES_FOR_PURGE: usize = 1300;

/// As in a rolling upgrade: a host is down while the others compact the entries that it lacks, then catches up and
/// restarts. With `KACTOR_CLUSTER_FULL=1`, this is repeated for each host.
#[test]
fn hosts_restart_after_installing_a_snapshot() {
    let mut hosts = start_three_hosts();
    let mut writes = AcknowledgedWrites::new();
    for stopped in 0..repetitions(1, hosts.len()) {
        let other = (stopped + 1) % hosts.len();
        hosts[stopped].kill();
        wait_until("the other hosts accept a write", || {
            block_on(write(&hosts[other], &format!("off-{stopped}")))
        });
        let applied = wait_until("the host reports its log", || {
            store_stat(&hosts[other], "log/applied").ok_or_else(String::new)
        });
        writes.write_all(&hosts[other], ENTRIES_FOR_PURGE, 100).unwrap();
        // More than 8 MiB of changes trigger a checkpoint, which then covers all those entries.
        writes.write_all(&hosts[other], 90, 100_000).unwrap();
        // Either of the running hosts may be the leader when the stopped one returns.
        for running in [other, (other + 1) % hosts.len()] {
            wait_until("a checkpoint covers the entries", || {
                match store_stat(&hosts[running], "checkpoint/index") {
                    Some(index) if index >= applied + ENTRIES_FOR_PURGE as u64 => Ok(()),
                    index => Err(format!("{index:?}; the entries start after {applied}")),
                }
            });
        }
        hosts[stopped].restart();
        wait_until("the restarted host has caught up", || {
            if writes.has_latest_object(&hosts[stopped]) { Ok(()) } else { Err(String::new()) }
        });
        writes.write_all(&hosts[other], 10, 100).unwrap();
        wait_until("the restarted host receives new writes", || {
            if writes.has_latest_object(&hosts[stopped]) { Ok(()) } else { Err(String::new()) }
        });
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

/// The installed snapshot is durable, but the journal does not record it yet.
#[test]
fn host_killed_between_snapshot_install_and_journal_update_recovers() {
    let mut operation = CatchUp::new();
    operation.reset().unwrap();
    let was_killed = Arc::new(AtomicBool::new(false));
    let killed_flag = was_killed.clone();
    let renamed = Arc::new(Mutex::new(Vec::new()));
    let renames = renamed.clone();
    let mut is_snapshot_installed = false;
    let hook = move |change: &FileOperation| {
        if change.kind == "rename" {
            renames.lock().push(change.path.clone());
        }
        is_snapshot_installed |=
            change.kind == "rename" && change.path.ends_with("applied/current.new");
        // The hook runs before the rename is performed.
        if is_snapshot_installed && change.path.starts_with("store/journal") {
            killed_flag.store(true, Ordering::SeqCst);
            return InterceptAction::Kill;
        }
        InterceptAction::Continue
    };
    let _interceptor = operation.run(Box::new(hook)).unwrap();
    // The host serves reads once it has the snapshot; the journal is updated with the next entry at the latest.
    operation.write_one().unwrap();
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    while !was_killed.load(Ordering::SeqCst) && !timeout.is_expired() {
        timeout.pause();
    }
    let renamed = renamed.lock().clone();
    assert!(was_killed.load(Ordering::SeqCst), "no snapshot was installed; renamed: {renamed:?}");
    operation.check().unwrap();
}

#[test]
fn host_that_installed_a_snapshot_can_recover_alone() {
    let mut operation = CatchUp::new();
    operation.reset().unwrap();
    let _interceptor = operation.run(Box::new(|_| InterceptAction::Continue)).unwrap();
    operation.check().unwrap();
    operation.kill_leader();
    operation.host().cluster.kill_if_started();
    let recovered = operation.host().cluster.kactor(&["recover", "--force-new-cluster", "--yes"]);
    assert!(recovered.is_ok(), "{}", recovered.combined());
    operation.check().unwrap();
}

#[test]
fn host_killed_at_end_of_join_restarts_without_token() {
    let mut operation = Join::new();
    operation.reset().unwrap();
    let is_last = |it: &FileOperation| it.kind == "remove" && it.path.ends_with("joining");
    let hook = move |change: &FileOperation| {
        if is_last(change) { InterceptAction::Kill } else { InterceptAction::Continue }
    };
    let interceptor = operation.run(Box::new(hook)).unwrap();
    assert!(
        interceptor.last().is_some_and(|it| is_last(&it)),
        "the host was not killed at the last step of the join"
    );
    operation.check().unwrap();
    assert!(!operation.host().cluster.data_dir().join("joining").exists());
}
