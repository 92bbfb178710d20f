//! Simulates a failed sync: the kernel marks the pages clean, and the next process reads them from the page cache.
//! After a subsequent power loss, the disk has only what was written since.
//!
//! Rewrites are detected by modification time, which is reset on all files before the next process starts.

use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use super::crashes::{copy_dir, open_crash_copy};
use super::workload::Workload;
use crate::state_db::repair::repair_files;
use crate::state_db::{SledStateDb, StateDb};

const RESET_MTIME: SystemTime = SystemTime::UNIX_EPOCH;

fn was_rewritten(file: &Path) -> bool {
    fs::metadata(file).unwrap().modified().unwrap() != RESET_MTIME
}

fn for_each_file(dir: &Path, visit: &mut dyn FnMut(&Path)) {
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => for_each_file(&entry.path(), visit),
            false => visit(&entry.path()),
        }
    }
}

/// Runs the next process's startup up to the point where sled reads anything.
fn restart(page_cache: &Path) {
    for_each_file(page_cache, &mut |file| {
        File::options().write(true).open(file).unwrap().set_modified(RESET_MTIME).unwrap();
    });
    repair_files(&page_cache.join("generation-1")).unwrap();
}

/// Fails step `n_steps` of a checkpoint that is only in the page cache. Returns whether the next process loads that
/// checkpoint, or `None` if it did not fail.
fn fail_checkpoint_at(n_steps: u32, format: u32) -> Option<bool> {
    let temp = tempfile::tempdir().unwrap();
    let [dir, disk, page_cache] = ["store", "disk", "memory"].map(|it| temp.path().join(it));
    let mut workload = Workload::with_format(2, format);
    let mut store = SledStateDb::open(&dir).unwrap();
    workload.run(40);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
    copy_dir(&dir, &disk);
    workload.run(8);
    let (rows, meta) = workload.take_checkpoint();
    store.fail_at(n_steps);
    store.checkpoint(&rows, &meta, workload.state().checksum()).err()?;
    store.flush();
    copy_dir(&dir, &page_cache);
    restart(&page_cache);
    let (_, loaded) = open_crash_copy(&page_cache, &temp.path().join("next"));
    for_each_file(&page_cache, &mut |file| {
        if was_rewritten(file) {
            let disk_file = disk.join(file.strip_prefix(&page_cache).unwrap());
            fs::copy(file, disk_file).unwrap();
        }
    });
    let (_, on_disk) = open_crash_copy(&disk, &temp.path().join("after"));
    let (loaded, on_disk) = (loaded.unwrap(), on_disk.unwrap());
    assert_eq!(on_disk.meta, loaded.meta, "step {n_steps}");
    assert!(on_disk.state == loaded.state, "step {n_steps}: the state on disk differs");
    Some(on_disk.meta == meta)
}

#[test]
fn state_loaded_after_failed_sync_is_durable() {
    for format in [2, 3] {
        let n_loaded =
            (0..).map_while(|it| fail_checkpoint_at(it, format)).filter(|it| *it).count();
        assert!(n_loaded > 0, "no failed checkpoint was read back, so nothing was tested");
    }
}

#[test]
fn synced_files_are_not_rewritten() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, page_cache) = (temp.path().join("store"), temp.path().join("memory"));
    let mut workload = Workload::new(3);
    let mut store = SledStateDb::open(&dir).unwrap();
    workload.run(40);
    let (rows, meta) = workload.take_checkpoint();
    store.checkpoint(&rows, &meta, workload.state().checksum()).unwrap();
    copy_dir(&dir, &page_cache);
    restart(&page_cache);
    let log = page_cache.join("generation-1/db");
    assert!(!was_rewritten(&log));
    // The first restart removed the `synced` marker file, since an interrupted process may have modified the files.
    restart(&page_cache);
    assert!(was_rewritten(&log));
}
