//! Tests of which generation is current: after a crash, after damage, and with a prepared one.
//!
//! A generation is one directory. Each full rewrite of the store creates the next one.

use std::fs;
use std::path::Path;

use super::crashes::{checkpoint, copy_dir, open_crash_copy};
use super::workload::Workload;
use crate::state_db::{FileStateDb, StateDb};

fn list_file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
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
fn damaged_current_file_matters_only_with_several_generations() {
    for contents in [None, Some(&b""[..]), Some(&b"\xff\n"[..]), Some(&b"7\n"[..])] {
        let temp = tempfile::tempdir().unwrap();
        let [dir, one, two] = ["store", "one", "two"].map(|it| temp.path().join(it));
        let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(8));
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
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(8));
    checkpoint(&mut store, &mut workload, 20);
    fs::remove_dir_all(&dir).unwrap();
    store.replace(workload.state(), &workload.meta()).unwrap();
    let (_, loaded) = open_crash_copy(&dir, &copy);
    assert!(loaded.unwrap().state == *workload.state());

    fs::remove_dir_all(&parent).unwrap();
    assert!(store.replace(workload.state(), &workload.meta()).is_err());
    assert!(!parent.exists());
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
