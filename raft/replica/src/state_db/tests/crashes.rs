//! Simulates power loss at every step of a checkpoint.
//!
//! Each case asserts that the loaded state is exactly the previous or the new checkpoint, that replaying the log's tail
//! reaches the current state, and that a checkpoint taken during that replay is exact too.
//!
//! A generation is one directory. Each full rewrite of the store creates the next one.

use std::fs;
use std::path::{Path, PathBuf};

use super::workload::Workload;
use crate::state_db::{CheckpointMeta, FileStateDb, LoadedCheckpoint, StateDb, StateDbError};

pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

/// Opens a copy of the current files, as the next process would find them.
pub(super) fn open_crash_copy(dir: &Path, to: &Path) -> (FileStateDb, Option<LoadedCheckpoint>) {
    copy_dir(dir, to);
    let mut store = FileStateDb::open(to).unwrap();
    let loaded = store.load().unwrap();
    (store, loaded)
}

pub(super) fn current_generation(dir: &Path) -> PathBuf {
    dir.join(format!("generation-{}", fs::read_to_string(dir.join("current")).unwrap().trim()))
}

pub(super) fn checkpoint(store: &mut FileStateDb, workload: &mut Workload, n_commands: usize) {
    workload.run(n_commands);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
}

fn applied_index(meta: &CheckpointMeta) -> usize {
    usize::try_from(meta.last_applied.unwrap().index).unwrap()
}

/// Crashes a store at step `n_steps` of its last checkpoint. Returns whether the checkpoint reached that step.
fn crash_at_step(seed: u64, n_steps: u32) -> bool {
    let context = format!("seed {seed}, step {n_steps}");
    let temp = tempfile::tempdir().unwrap();
    let (dir, copy) = (temp.path().join("a"), temp.path().join("b"));
    let mut workload = Workload::new(seed);
    let mut store = FileStateDb::open(&dir).unwrap();
    let has_checkpoint = seed != 0;
    if has_checkpoint {
        workload.run(60);
        let (rows, meta) = workload.take_checkpoint();
        store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
    }
    let checkpointed_index = workload.log().len() * usize::from(has_checkpoint);
    workload.run(25);
    let (rows, meta) = workload.take_checkpoint();
    store.fail_at(n_steps);
    let result = store.checkpoint(&rows, &meta, workload.state().checksum());
    assert!(matches!(result, Ok(()) | Err(StateDbError::ShuttingDown)), "{context}: {result:?}");
    let (mut reopened, loaded) = open_crash_copy(&dir, &copy);
    let loaded_index = loaded.as_ref().map_or(0, |it| applied_index(&it.meta));
    let expected = [checkpointed_index, workload.log().len()];
    assert!(
        expected.contains(&loaded_index),
        "{context}: loaded the state at index {loaded_index}, expected one of {expected:?}"
    );
    assert!(
        loaded_index == expected[1] || result.is_err(),
        "{context}: a completed checkpoint was lost"
    );
    let mut resumed = workload.resumed_at(loaded_index);
    if let Some(loaded) = loaded {
        assert!(
            loaded.state == *resumed.state(),
            "{context}: the loaded state differs from the state at that index"
        );
    }
    // Replay half of the remaining log, then the rest.
    for target_index in
        [loaded_index + (workload.log().len() - loaded_index) / 2, workload.log().len()]
    {
        resumed.catch_up(&workload, target_index);
        let (rows, meta) = resumed.take_checkpoint();
        reopened.checkpoint(&rows, &meta, resumed.state().checksum()).unwrap();
        let (_, loaded) =
            open_crash_copy(&copy, &temp.path().join(format!("c{target_index}-{loaded_index}")));
        assert!(
            loaded.unwrap().state == *resumed.state(),
            "{context}: the next checkpoint differs"
        );
        if target_index == workload.log().len() {
            break; // Avoid reusing the same directory when there was nothing to replay.
        }
    }
    assert!(
        resumed.state() == workload.state(),
        "{context}: replaying the log produced a different state"
    );
    assert_eq!(resumed.state().checksums(), workload.state().checksums(), "{context}");
    result.is_err()
}

#[test]
fn checkpoint_is_atomic_at_every_crash_point() {
    for seed in [0, 1] {
        let n_steps = (0..).take_while(|it| crash_at_step(seed, *it)).count();
        assert!(n_steps > 1, "only {n_steps} crash points were tested");
    }
}

#[test]
fn interrupted_rewrite_keeps_previous_generation() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("a");
    let mut workload = Workload::new(9);
    let mut store = FileStateDb::open(&dir).unwrap();
    workload.run(80);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
    let before = workload.state().clone();
    workload.run(80);
    let mut n_steps = 0;
    loop {
        store.fail_next_generation_at(n_steps);
        let result = store.replace(workload.state(), &workload.meta());
        let (_, loaded) = open_crash_copy(&dir, &temp.path().join(format!("b{n_steps}")));
        let state = loaded.unwrap().state;
        if result.is_ok() {
            assert!(state == *workload.state());
            break;
        }
        assert!(state == before, "step {n_steps}");
        n_steps += 1;
    }
    assert!(n_steps > 10, "only {n_steps} crash points were tested");
    // The store still works after all these failures.
    store.fail_at(u32::MAX);
    workload.run(40);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
    let (_, loaded) = open_crash_copy(&dir, &temp.path().join("last"));
    assert!(loaded.unwrap().state == *workload.state());
}
