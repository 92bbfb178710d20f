//! Tests of an order's steps, on real directories.

use std::fs;

use kactor_json::Value;
use kactor_volume_model::identity::GenerationId;
use kactor_volume_model::report::CopyRef;

use super::NextStep::{Fill, Finish, Keep, Swap};
use super::*;
use crate::tests::real_store;

fn restore_of(volume: &Volume, attempt: u64) -> Restore {
    let next = Some(CopyIdentity::first(None, "pvc-1").succeed(GenerationId(attempt), &[]));
    let order = RestoreOrder { next, ..RestoreOrder::new(&Value::Null, "n1", Timestamp(attempt)) };
    let (own, target) = (Some(volume.clone()), volume.clone());
    Restore { order, claim_uid: String::new(), job: String::new(), own, target }
}

fn fill(store: &Store, volume: &Volume, attempt: u64) {
    let staging = store.staging(volume, attempt);
    staging.create(0).unwrap();
    fs::write(staging.partial_dir().join("file"), attempt.to_string()).unwrap();
}

#[test]
fn continues_after_a_crash_at_any_step_and_never_swaps_twice() {
    let temp = tempfile::tempdir().unwrap();
    let (store, volume) = (real_store(temp.path()), Volume::at(temp.path().join("v/pvc-1")));
    let (in_place, mut if_lost) = (restore_of(&volume, 1), restore_of(&volume, 1));
    if_lost.order.only_if_missing = true;
    let takeover = Restore { own: None, ..if_lost.clone() };
    let steps = || [&in_place, &if_lost, &takeover].map(|it| it.next_step(&store).unwrap());
    assert_eq!(steps(), [Fill; 3], "the volume is lost");
    store.create(&volume).unwrap();
    assert_eq!(steps(), [Fill, Keep, Fill], "there is a directory");
    fill(&store, &volume, 1);
    assert_eq!(steps(), [Fill, Keep, Fill], "the copy is partial");
    store.staging(&volume, 1).seal().unwrap();
    assert_eq!(steps(), [Swap, Keep, Swap], "the copy is complete");
    store.put_in_trash(&volume, TrashCause::Replaced, Extent::All, Timestamp(1)).unwrap();
    assert_eq!(steps(), [Swap; 3], "the old data is in the trash");
    in_place.swap(&store, Timestamp(1)).unwrap();
    assert_eq!(steps(), [Finish; 3], "the copy is in place");
    assert_eq!(restore_of(&volume, 2).next_step(&store).unwrap(), Fill);
}

#[test]
fn restores_and_takeovers_keep_all_replaced_data_and_an_order_takes_it_back() {
    let temp = tempfile::tempdir().unwrap();
    let (store, volume) = (real_store(temp.path()), Volume::at(temp.path().join("v/pvc-1")));
    for (attempt, own) in [(1, None), (2, Some(volume.clone())), (3, None)] {
        fill(&store, &volume, attempt);
        store.staging(&volume, attempt).seal().unwrap();
        Restore { own, ..restore_of(&volume, attempt) }.swap(&store, Timestamp(1)).unwrap();
    }
    let trash =
        || Vec::from_iter(store.with_trash(Ok).unwrap().iter().map(|it| store.data_dir(it)));
    let read = |dir: PathBuf| fs::read_to_string(dir.join("file")).unwrap();
    let mut undo = restore_of(&volume, 4);
    undo.order.local = Some(CopyRef { path: trash()[1].display().to_string(), identity: None });
    assert_eq!(target_dir(&undo.order, &volume), volume.dir);
    undo.swap(&store, Timestamp(1)).unwrap();
    assert_eq!(undo.next_step(&store).unwrap(), Finish);
    assert_eq!(read(volume.dir), "2");
    assert_eq!(Vec::from_iter(trash().into_iter().map(read)), ["1", "3"]);
}
