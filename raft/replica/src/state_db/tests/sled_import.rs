//! Tests of generations whose checkpoint is only in sled, as kactor 0.1 leaves them.

use std::fs;
use std::path::{Path, PathBuf};

use kactor_protocol::codec;
use kactor_state::VersionRecord;

use super::crashes::{checkpoint, current_generation, open_crash_copy};
use super::workload::Workload;
use crate::state_db::checkpoint_file::CHECKPOINT_FILE;
use crate::state_db::generation::checkpoint_record;
use crate::state_db::sled_import::{CHECKPOINT_KEY, open_sled};
use crate::state_db::version_file::VersionFile;
use crate::state_db::{CheckpointMeta, FileStateDb, StateDb, StateDbError};

/// Writes these rows into the current generation, and commits the state of `workload`.
fn write_rows(dir: &Path, format: u32, versions: &[VersionRecord], workload: &Workload) {
    let generation = current_generation(dir);
    let (rows, checkpoint_tree) = open_sled(&generation).unwrap();
    let mut file = VersionFile::open(&generation, Default::default()).unwrap();
    for version in versions {
        let row = match format {
            2 => codec::encode(version),
            _ => codec::encode(&file.append(&mut [version.clone()].into_iter(), None).unwrap()[0]),
        };
        let key = [version.key.as_str().as_bytes(), &[0], &version.revision.0.to_be_bytes()];
        rows.insert(key.concat(), &*row.unwrap()).unwrap();
    }
    let meta = CheckpointMeta { format, ..workload.meta() };
    let record = codec::encode(&checkpoint_record(&meta, workload.state().checksum())).unwrap();
    checkpoint_tree.insert(CHECKPOINT_KEY, &*record).unwrap();
    rows.flush().unwrap();
}

/// Returns a directory without a checkpoint.
fn empty_generation(temp: &Path) -> PathBuf {
    let dir = temp.join("store");
    drop(FileStateDb::open(&dir).unwrap());
    fs::remove_file(current_generation(&dir).join(CHECKPOINT_FILE)).unwrap();
    dir
}

#[test]
fn rows_are_imported_without_their_garbage_and_without_changing_sleds_files() {
    for format in [2, 3] {
        let temp = tempfile::tempdir().unwrap();
        let (dir, mut later) = (empty_generation(temp.path()), Workload::new(5));
        later.run(120);
        // The rows include all compacted versions, and those of an interrupted checkpoint.
        let mut workload = later.resumed_at(100);
        assert!(workload.state().compacted().0 > 0);
        write_rows(&dir, format, &later.all_versions(), &workload);
        let generation = current_generation(&dir);
        // None of these is needed to read the database.
        fs::write(generation.join("conf"), "version: 1.0").unwrap();
        fs::write(generation.join("snap.00000000FFFFFFFF.generating"), "half").unwrap();
        fs::write(generation.join("snap.0000000000000FFF"), [7; 100]).unwrap();
        let before = fs::read(generation.join("db")).unwrap();
        let mut upgraded = FileStateDb::open(&dir).unwrap();
        assert!(upgraded.load().unwrap().unwrap().state == *workload.state(), "format {format}");
        assert!(fs::read(generation.join("db")).unwrap() == before, "format {format}");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "the copy is removed");
        fs::remove_file(generation.join("db")).unwrap();
        checkpoint(&mut upgraded, &mut workload, 50);
        let (_, loaded) = open_crash_copy(&dir, &temp.path().join("next"));
        assert!(loaded.unwrap().state == *workload.state(), "format {format}");
    }
}

#[test]
fn outdated_checkpoint_file_is_rebuilt_only_if_sled_is_recent_enough() {
    let temp = tempfile::tempdir().unwrap();
    let (mut store, mut workload) = (FileStateDb::open(temp.path()).unwrap(), Workload::new(6));
    checkpoint(&mut store, &mut workload, 50);
    let earlier = workload.state().clone();
    workload.run(50);
    write_rows(temp.path(), 2, &workload.all_versions(), &workload);
    let (mut reopened, index) =
        (FileStateDb::open(temp.path()).unwrap(), workload.log().len() as u64);
    assert!(reopened.load_fallback(index + 1).unwrap().is_none());
    assert!(reopened.load().unwrap().unwrap().state == earlier);
    assert!(reopened.load_fallback(index).unwrap().unwrap().state == *workload.state());
    assert!(reopened.load().unwrap().unwrap().state == *workload.state());
}

#[test]
fn detects_lost_row() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, mut workload) = (empty_generation(temp.path()), Workload::new(3));
    workload.run(100);
    let live = workload.state().range("/", None, 1, None).unwrap().items.remove(0);
    let mut versions = workload.all_versions();
    versions.retain(|it| it.key != live.key);
    write_rows(&dir, 2, &versions, &workload);
    let error = FileStateDb::open(&dir).unwrap().load_fallback(0).unwrap_err();
    assert!(matches!(error, StateDbError::ChecksumMismatch { .. }), "{error}");
}
