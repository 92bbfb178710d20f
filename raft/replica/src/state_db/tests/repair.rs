//! Tests that the store reopens after a kill, power loss or full disk during sled's startup left incomplete files.
//!
//! A generation is one sled directory. Each full rewrite of the store creates the next one. `SETTINGS` is the content
//! of sled's `conf` file.

use std::fs;
use std::path::{Path, PathBuf};

use super::crashes::{copy_dir, open_crash_copy};
use super::workload::Workload;
use crate::state_db::repair::SETTINGS;
use crate::state_db::{SledStateDb, StateDb};

/// A checkpointed store that was reopened once, so that sled wrote its page table.
struct Fixture {
    temp: tempfile::TempDir,
    workload: Workload,
    n_copies: u32,
}

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let mut workload = Workload::new(5);
        workload.run(200);
        let (first, dir) = (temp.path().join("first"), temp.path().join("store"));
        let mut store = SledStateDb::open(&first).unwrap();
        let (rows, meta) = workload.take_checkpoint();
        store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
        open_crash_copy(&first, &dir);
        Self { temp, workload, n_copies: 0 }
    }

    fn generation(dir: &Path) -> PathBuf {
        dir.join("generation-1")
    }

    /// Asserts that the store opens, is intact and accepts a checkpoint after `corrupt` has modified its files.
    #[track_caller]
    fn assert_opens_after(&mut self, case: &str, corrupt: impl FnOnce(&Path)) {
        self.n_copies += 1;
        let corrupted = self.temp.path().join(format!("corrupted-{}", self.n_copies));
        copy_dir(&self.temp.path().join("store"), &corrupted);
        corrupt(&Self::generation(&corrupted));
        let reopened = self.temp.path().join(format!("reopened-{}", self.n_copies));
        copy_dir(&corrupted, &reopened);
        let mut store = SledStateDb::open(&reopened).unwrap_or_else(|e| panic!("{case}: {e:?}"));
        let loaded =
            store.load().unwrap().unwrap_or_else(|| panic!("{case}: the checkpoint was lost"));
        assert!(loaded.state == *self.workload.state(), "{case}: the state differs");
        let (rows, meta) = self.workload.take_checkpoint();
        store.checkpoint(&rows, &meta, self.workload.state().checksum()).unwrap();
    }
}

fn page_table_path(generation: &Path) -> PathBuf {
    let names = fs::read_dir(generation).unwrap().map(|it| it.unwrap().path());
    let is_table = |it: &PathBuf| it.file_name().unwrap().to_str().unwrap().starts_with("snap.");
    names.into_iter().find(is_table).expect("sled wrote its page table")
}

#[test]
fn opens_with_partial_page_table() {
    let mut fixture = Fixture::new();
    for n_bytes in [0, 1, 12, 13, 60, usize::MAX] {
        fixture.assert_opens_after(
            &format!("{n_bytes} bytes of a later page table"),
            |generation| {
                let complete = fs::read(page_table_path(generation)).unwrap();
                let part = &complete[..complete.len().min(n_bytes)];
                fs::write(generation.join("snap.00000000FFFFFFFF.generating"), part).unwrap();
            },
        );
    }
    fixture.assert_opens_after("no page table", |generation| {
        fs::remove_file(page_table_path(generation)).unwrap();
    });
}

#[test]
fn rewrites_partial_settings() {
    let mut fixture = Fixture::new();
    for n_bytes in [0, 1, 8, 9, 22, 40, SETTINGS.len() - 4, SETTINGS.len() - 1] {
        fixture.assert_opens_after(&format!("{n_bytes} bytes of the settings"), |generation| {
            fs::write(generation.join("conf"), &SETTINGS[..n_bytes]).unwrap();
        });
        fixture.assert_opens_after(&format!("zeros after {n_bytes} bytes"), |generation| {
            let mut settings = SETTINGS.to_vec();
            settings[n_bytes..].fill(0);
            fs::write(generation.join("conf"), settings).unwrap();
        });
    }
    fixture.assert_opens_after("no settings", |generation| {
        fs::remove_file(generation.join("conf")).unwrap();
    });
}

/// The first checkpoint wrote large rows to blob files, but nothing reached the log.
#[test]
fn opens_with_blobs_but_no_log() {
    let temp = tempfile::tempdir().unwrap();
    let blobs = |dir: &Path| Fixture::generation(dir).join("blobs");
    let with_large_pages = |seed: u64| {
        let mut workload = Workload::new(seed);
        workload.run(200);
        let (rows, meta) = workload.take_checkpoint();
        let complete = temp.path().join(format!("complete-{seed}"));
        let mut store = SledStateDb::open(&complete).unwrap();
        store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
        let has_blobs = fs::read_dir(blobs(&complete)).unwrap().count() > 3;
        has_blobs.then_some((workload, rows, meta, complete))
    };
    let (workload, rows, meta, complete) =
        (0..200).find_map(with_large_pages).expect("no seed produced large pages");
    let checksum = workload.state().checksum();
    for log_bytes in [None, Some(0), Some(300_000)] {
        let dir = temp.path().join(format!("{log_bytes:?}"));
        copy_dir(&blobs(&complete), &blobs(&dir));
        if let Some(n_zeroes) = log_bytes {
            fs::write(Fixture::generation(&dir).join("db"), vec![0; n_zeroes]).unwrap();
        }
        let mut store = SledStateDb::open(&dir).unwrap();
        assert!(store.load().unwrap().is_none(), "nothing was checkpointed");
        store.checkpoint(&rows, &meta, checksum).unwrap();
        let (_, loaded) =
            open_crash_copy(&dir, &temp.path().join(format!("reopened-{log_bytes:?}")));
        assert!(loaded.unwrap().state == *workload.state());
    }
}

#[test]
fn removes_partial_generation_on_open() {
    let mut fixture = Fixture::new();
    fixture.assert_opens_after("a partially written generation", |generation| {
        let next = generation.with_file_name("generation-2");
        fs::create_dir_all(next.join("blobs")).unwrap();
        fs::write(next.join("db"), vec![7; 70_000]).unwrap();
        fs::write(generation.with_file_name("current.new"), "").unwrap();
    });
    let dir = fixture.temp.path().join("reopened-1");
    assert!(!dir.join("generation-2").exists());
}

#[test]
fn new_database_has_expected_settings() {
    let temp = tempfile::tempdir().unwrap();
    let _store = SledStateDb::open(temp.path()).unwrap();
    let settings = fs::read(Fixture::generation(temp.path()).join("conf")).unwrap();
    assert_eq!(settings, SETTINGS, "sled's settings changed, which is a new format");
    assert_eq!(fs::read(temp.path().join("current")).unwrap(), b"1\n");
}
