//! Whatever happens to sled's files, the last checkpoint is loaded, and the next one rebuilds them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::crashes::{checkpoint, copy_dir, current_generation, load_from_sled, open_crash_copy};
use super::workload::Workload;
use crate::state_db::checkpoint_file::CHECKPOINT_FILE;
use crate::state_db::{FileStateDb, StateDb};

const SECTOR_BYTES: usize = 512;

/// Returns the contents of sled's files, by their paths in the generation.
fn read_sled_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let generation = current_generation(dir);
    let blobs = fs::read_dir(generation.join("blobs")).unwrap();
    let blobs = blobs.map(|it| Path::new("blobs").join(it.unwrap().file_name()));
    let names = blobs.chain(["conf".into(), "db".into()]);
    names.filter_map(|name| Some((name.clone(), fs::read(generation.join(name)).ok()?))).collect()
}

/// Returns a file in which each sector that was written since `old` is independently new, old or garbage, and whose
/// length is either. That covers lost, reordered and torn writes.
fn mix_sectors(old: &[u8], new: &[u8], rng: &mut StdRng) -> Vec<u8> {
    let mut mixed = old.to_vec();
    mixed.resize(new.len(), 0);
    for (sector, written) in mixed.chunks_mut(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES)) {
        match rng.random_range(0..8) {
            _ if sector == written => {}
            0 => {}
            1 => sector.fill(rng.random()),
            _ => sector.copy_from_slice(written),
        }
    }
    mixed.truncate(if rng.random_bool(0.3) { old.len() } else { new.len() });
    mixed
}

#[test]
fn lost_reordered_and_torn_writes_of_sled_lose_nothing() {
    for format in [2, 3] {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("store");
        let (mut store, mut workload) =
            (FileStateDb::open(&dir).unwrap(), Workload::with_format(7, format));
        checkpoint(&mut store, &mut workload, 100);
        let old = read_sled_files(&dir);
        (0..3).for_each(|_| checkpoint(&mut store, &mut workload, 100));
        for seed in 0..8 {
            let (mut rng, copy) = (StdRng::seed_from_u64(seed), temp.path().join(seed.to_string()));
            copy_dir(&dir, &copy);
            for (name, new) in read_sled_files(&copy) {
                let path = current_generation(&copy).join(&name);
                let old = old.get(&name).map_or(&[][..], Vec::as_slice);
                match seed {
                    0 => fs::remove_file(path).unwrap(),
                    1 => fs::write(path, old).unwrap(),
                    2 => fs::write(path, new.iter().map(|it| it ^ 1).collect::<Vec<_>>()).unwrap(),
                    _ => fs::write(path, mix_sectors(old, &new, &mut rng)).unwrap(),
                }
            }
            let mut reopened = FileStateDb::open(&copy).unwrap();
            let loaded = reopened.load().unwrap().unwrap();
            assert!(loaded.state == *workload.state(), "format {format}, seed {seed}");
            assert!(reopened.prefers_replace());
            reopened.replace(&loaded.state, &loaded.meta).unwrap();
            assert!(!reopened.prefers_replace());
            let rebuilt = load_from_sled(&copy, &temp.path().join(format!("rebuilt-{seed}")));
            assert!(rebuilt.unwrap().state == *workload.state(), "format {format}, seed {seed}");
        }
    }
}

#[test]
fn generation_of_an_older_kactor_is_imported_without_changing_its_sled_files() {
    for format in [2, 3] {
        let temp = tempfile::tempdir().unwrap();
        let [dir, older] = ["store", "older"].map(|it| temp.path().join(it));
        let (mut store, mut workload) =
            (FileStateDb::open(&dir).unwrap(), Workload::with_format(5, format));
        checkpoint(&mut store, &mut workload, 200);
        copy_dir(&dir, &older);
        let generation = current_generation(&older);
        fs::remove_file(generation.join(CHECKPOINT_FILE)).unwrap();
        if format == 2 {
            fs::remove_file(generation.join("versions")).unwrap();
        }
        // None of these is needed to read the database.
        fs::write(generation.join("conf"), "version: 1.0").unwrap();
        fs::write(generation.join("snap.00000000FFFFFFFF.generating"), "half").unwrap();
        fs::write(generation.join("snap.0000000000000FFF"), [7; 100]).unwrap();
        let before = read_sled_files(&older);
        let mut upgraded = FileStateDb::open(&older).unwrap();
        assert!(upgraded.load().unwrap().unwrap().state == *workload.state());
        assert!(read_sled_files(&older) == before, "format {format}: sled's files changed");
        assert_eq!(fs::read_dir(&older).unwrap().count(), 2, "the copy is removed");
        fs::remove_file(generation.join("db")).unwrap();
        checkpoint(&mut upgraded, &mut workload, 50);
        let (_, loaded) = open_crash_copy(&older, &temp.path().join("next"));
        assert!(loaded.unwrap().state == *workload.state(), "format {format}");
    }
}

#[test]
fn outdated_checkpoint_file_is_rebuilt_only_if_sled_is_recent_enough() {
    let temp = tempfile::tempdir().unwrap();
    let [dir, copy] = ["store", "copy"].map(|it| temp.path().join(it));
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::with_format(6, 3));
    checkpoint(&mut store, &mut workload, 50);
    let earlier = workload.state().clone();
    let outdated = fs::read(current_generation(&dir).join(CHECKPOINT_FILE)).unwrap();
    checkpoint(&mut store, &mut workload, 50);
    copy_dir(&dir, &copy);
    fs::write(current_generation(&copy).join(CHECKPOINT_FILE), outdated).unwrap();
    let (mut reopened, index) = (FileStateDb::open(&copy).unwrap(), workload.log().len() as u64);
    assert!(reopened.load_fallback(index + 1).unwrap().is_none());
    assert!(reopened.load().unwrap().unwrap().state == earlier);
    assert!(reopened.load_fallback(index).unwrap().unwrap().state == *workload.state());
    assert!(reopened.load().unwrap().unwrap().state == *workload.state());
}

#[test]
fn removes_partial_generation_on_open() {
    let temp = tempfile::tempdir().unwrap();
    drop(FileStateDb::open(temp.path()).unwrap());
    let next = temp.path().join("generation-2");
    fs::create_dir_all(next.join("blobs")).unwrap();
    fs::write(next.join("db"), vec![7; 70_000]).unwrap();
    assert!(FileStateDb::open(temp.path()).unwrap().load().unwrap().is_none());
    assert!(!next.exists());
}

#[test]
fn new_database_has_the_settings_that_older_versions_expect() {
    let temp = tempfile::tempdir().unwrap();
    let _store = FileStateDb::open(temp.path()).unwrap();
    let settings = fs::read(temp.path().join("generation-1/conf")).unwrap();
    assert_eq!(
        settings,
        b"segment_size: 262144\nuse_compression: false\nversion: 0.34\n\xffq\xf5\x11"
    );
    assert_eq!(fs::read(temp.path().join("current")).unwrap(), b"1\n");
}

#[test]
fn damaged_current_file_matters_only_with_several_generations() {
    for contents in [None, Some(&b""[..]), Some(&b"\xff\n"[..]), Some(&b"7\n"[..])] {
        let temp = tempfile::tempdir().unwrap();
        let [dir, one, two] = ["store", "one", "two"].map(|it| temp.path().join(it));
        let (mut store, mut workload) =
            (FileStateDb::open(&dir).unwrap(), Workload::with_format(8, 3));
        checkpoint(&mut store, &mut workload, 20);
        match contents {
            Some(contents) => fs::write(dir.join("current"), contents).unwrap(),
            None => fs::remove_file(dir.join("current")).unwrap(),
        }
        let (_, loaded) = open_crash_copy(&dir, &one);
        assert!(loaded.unwrap().state == *workload.state(), "{contents:?}");
        assert_eq!(fs::read(one.join("current")).unwrap(), b"1\n");

        copy_dir(&dir, &two);
        fs::create_dir(two.join("generation-2")).unwrap();
        for _ in 0..2 {
            assert!(FileStateDb::open(&two).is_err_and(|it| it.is_corruption()), "{contents:?}");
        }
        assert!(two.join("generation-1").exists());

        store.replace(workload.state(), &workload.meta()).unwrap();
        assert_eq!(fs::read(dir.join("current")).unwrap(), b"2\n");
    }
}

#[test]
fn rewrite_creates_a_removed_database_directory_but_not_its_parent() {
    let temp = tempfile::tempdir().unwrap();
    let (parent, copy) = (temp.path().join("store"), temp.path().join("copy"));
    let dir = parent.join("applied");
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::with_format(8, 3));
    checkpoint(&mut store, &mut workload, 20);
    fs::remove_dir_all(&dir).unwrap();
    store.replace(workload.state(), &workload.meta()).unwrap();
    let (_, loaded) = open_crash_copy(&dir, &copy);
    assert!(loaded.unwrap().state == *workload.state());

    fs::remove_dir_all(&parent).unwrap();
    assert!(store.replace(workload.state(), &workload.meta()).is_err());
    assert!(!parent.exists());
}
