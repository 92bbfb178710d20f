//! Tests of a disk that fills up during a write. Large pages are stored in blob files, and sled hangs on close after
//! failing to write one.
//!
//! A generation is one directory. Each full rewrite of the store creates the next one.

use std::fs;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use super::crashes::open_crash_copy;
use super::workload::Workload;
use crate::state_db::{FileStateDb, StateDb};

/// A generous timeout, since the work takes only milliseconds.
const TIMEOUT: Duration = Duration::from_secs(60);

fn list_file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Fails a blob write, then rewrites and closes the database.
fn fail_and_recover(dir: &Path) {
    let store_dir = dir.join("a");
    let mut workload = Workload::new(4);
    let mut store = FileStateDb::open(&store_dir).unwrap();
    workload.run(60);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
    // Simulate having no space for a blob file.
    let blobs_dir = store_dir.join("generation-1/blobs");
    fs::remove_dir_all(&blobs_dir).unwrap();
    workload.run(200);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap_err();
    store.replace(workload.state(), &meta).unwrap();
    assert_eq!(list_file_names(&store_dir), ["current", "generation-2"]);
    let (_, loaded) = open_crash_copy(&store_dir, &dir.join("b"));
    assert!(loaded.unwrap().state == *workload.state());
    drop(store);
}

#[test]
fn recovers_and_closes_after_failed_blob_write() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let (done_sender, done_receiver) = sync_channel(1);
    #[expect(clippy::disallowed_methods, reason = "sled's threads do not run on `Env`")]
    let thread = std::thread::spawn(move || {
        fail_and_recover(&path);
        let _ = done_sender.send(());
    });
    if done_receiver.recv_timeout(TIMEOUT) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
        panic!("the store is deadlocked");
    }
    thread.join().unwrap();
}

#[test]
fn prepared_state_is_activated_or_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let store_dir = dir.path().join("a");
    let mut workload = Workload::new(5);
    let mut store = FileStateDb::open(&store_dir).unwrap();
    workload.run(60);
    store.replace(workload.state(), &workload.meta()).unwrap();
    let before = workload.state().clone();
    workload.run(60);
    store.fail_next_generation_at(5);
    store.prepare(workload.state(), &workload.meta()).unwrap_err();
    assert_eq!(
        list_file_names(&store_dir),
        ["current", "generation-2"],
        "the partial generation is removed"
    );
    store.fail_next_generation_at(u32::MAX);
    store.prepare(workload.state(), &workload.meta()).unwrap();
    let (_, loaded) = open_crash_copy(&store_dir, &dir.path().join("b"));
    assert!(loaded.unwrap().state == before, "a prepared state is not active");
    store.discard_prepared();
    assert_eq!(list_file_names(&store_dir), ["current", "generation-2"]);
    store.prepare(workload.state(), &workload.meta()).unwrap();
    store.fail_next_generation_at(0);
    store.replace(workload.state(), &workload.meta()).unwrap();
    assert_eq!(list_file_names(&store_dir), ["current", "generation-5"]);
    let (_, loaded) = open_crash_copy(&store_dir, &dir.path().join("c"));
    assert!(loaded.unwrap().state == *workload.state());
}
