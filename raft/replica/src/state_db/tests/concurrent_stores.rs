//! Runs several sled stores in one process. sled 0.34 has process-wide locks and deferred work, and databases were
//! observed to deadlock on each other.
//!
//! A watchdog with a generous timeout detects a deadlock. It checks progress, not speed.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use super::workload::Workload;
use crate::state_db::{FileStateDb, StateDb};

const N_STORES: u64 = 4;
const N_ROUNDS: u64 = 12;
/// Maximum time without any store finishing a round. A round takes milliseconds.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Retries until sled's threads release the dropped database's file lock. Production code never reopens a database.
fn reopen(dir: &Path) -> FileStateDb {
    loop {
        match FileStateDb::open(dir) {
            Ok(store) => return store,
            Err(error) => {
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                assert!(cause.unwrap_or_default().contains("could not acquire lock"), "{error}");
                std::thread::yield_now();
            }
        }
    }
}

/// Repeatedly opens, fills, rewrites, closes and reloads one store.
fn run_rounds(dir: &Path, seed: u64, round_done: &dyn Fn()) {
    let mut workload = Workload::new(seed);
    let mut store = FileStateDb::open(dir).unwrap();
    for round in 0..N_ROUNDS {
        for _ in 0..3 {
            workload.run(40);
            let (rows, meta) = workload.take_checkpoint();
            store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
        }
        if round % 3 == seed % 3 {
            store.replace(workload.state(), &workload.meta()).unwrap();
        }
        drop(store);
        store = reopen(dir);
        let loaded = store.load().unwrap().expect("a checkpoint was made");
        assert!(loaded.state == *workload.state(), "seed {seed}, round {round}");
        round_done();
    }
}

#[test]
fn stores_in_one_process_do_not_deadlock() {
    let dir = tempfile::tempdir().unwrap();
    let (sender, receiver) = sync_channel(64);
    for seed in 0..N_STORES {
        let (sender, dir) = (sender.clone(), dir.path().join(format!("s{seed}")));
        #[expect(clippy::disallowed_methods, reason = "sled's threads do not run on `Env`")]
        std::thread::spawn(move || run_rounds(&dir, seed, &|| sender.send(()).unwrap()));
    }
    drop(sender);
    for nth in 0..N_STORES * N_ROUNDS {
        match receiver.recv_timeout(TIMEOUT) {
            Ok(()) => {}
            Err(RecvTimeoutError::Timeout) => panic!("the stores deadlocked after {nth} rounds"),
            Err(RecvTimeoutError::Disconnected) => panic!("a store failed after {nth} rounds"),
        }
    }
}
