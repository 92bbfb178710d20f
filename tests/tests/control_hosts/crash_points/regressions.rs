//! Regression tests for crashes from which a host once failed to recover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_tests::harness::intercept::{FileOperation, InterceptAction};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use parking_lot::Mutex;

use super::operations::{CatchUp, CrashOperation, Join};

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
