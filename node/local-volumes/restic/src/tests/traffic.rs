//! What checks, repeated operations and restricted credentials read and write.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::faults::{StoreCall, hooked};
use super::{Fixture, inventory, noise, populate, report_of, run_on};
use crate::lock::{LockFile, LockMode};
use crate::{
    DirectoryStore, ErrorKind, Operation, Outcome, RepositoryProblem, RestoreRequest, SpaceRequest,
    Store, Verification,
};

fn denying(fixture: &Fixture, is_denied: fn(StoreCall, &str) -> bool) -> Arc<dyn Store> {
    hooked(fixture, move |call, path| match is_denied(call, path) {
        true => Err(io::ErrorKind::PermissionDenied.into()),
        false => Ok(()),
    })
}

/// From then on, an operation that reads the start of the largest pack fails.
fn damage_largest_pack(fixture: &Fixture) {
    let pack = fixture.store.list("data").unwrap().into_iter().max_by_key(|it| it.bytes).unwrap();
    let path = fixture.repository.join("data").join(&pack.name[..2]).join(&pack.name);
    File::options().write(true).open(path).unwrap().write_all_at(&[0; 16], 0).unwrap();
}

#[test]
fn check_reads_only_what_its_level_says() {
    let fixture = Fixture::new();
    let empty = fixture.back_up().backup.id;
    fixture.write("file", &noise(0, 50_000));
    let [full, same] = [(); 2].map(|()| fixture.back_up().backup.id);
    let added = |backup: &str, since: &str, percent| Verification::Added {
        backup: backup.to_owned(),
        since: Some(since.to_owned()),
        percent,
    };
    let read_only = denying(&fixture, |call, _| call != StoreCall::Read);
    let cases = [
        (Verification::Structure, false),
        (added(&full, &empty, 0), true),
        (added(&same, &full, 0), false),
        (added(&same, &full, 100), true),
        (added(&same, "forgotten", 0), true),
        (Verification::OneBackup(empty), false),
        (Verification::OneBackup(same), true),
    ];
    for is_damaged in [false, true] {
        for (level, reads_file) in &cases {
            let error = run_on(read_only.clone(), &Operation::Verify(level.clone())).err();
            let expected = (is_damaged && *reads_file).then_some(ErrorKind::Damaged);
            assert_eq!(error.map(|it| it.kind), expected, "{level:?}");
        }
        damage_largest_pack(&fixture);
    }
}

#[test]
fn backup_takes_over_the_packs_of_a_failed_one() {
    let fixture = Fixture::new();
    fixture.write("file", &noise(0, 50_000));
    let store =
        denying(&fixture, |call, path| call == StoreCall::Write && path.starts_with("index"));
    run_on(store, &fixture.backup_operation()).unwrap_err();
    let report = fixture.back_up();
    assert!(report.added_bytes < 5000 && report.needs_pruning, "{report:?}");
    assert!(!fixture.back_up().needs_pruning);
    fixture.run(&Operation::Forget(Vec::new())).unwrap();
    fixture.verify().unwrap();
    assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
}

#[test]
fn restore_keeps_what_is_right_in_its_target_and_corrects_the_rest() {
    let fixture = Fixture::new();
    fixture.write("finished", &noise(9, 100_000));
    fixture.back_up();
    populate(&fixture.volume);
    fixture.back_up();
    let target = fixture.restore(None).unwrap();
    damage_largest_pack(&fixture);
    assert!(fixture.restore(None).is_err());

    let open = |name: &str| File::options().write(true).open(target.join(name)).unwrap();
    open("dir/large").set_len(1_500_000).unwrap();
    open("sparse").write_all_at(b"not a hole", 2_500_000).unwrap();
    fs::create_dir_all(target.join("extra/dir")).unwrap();
    fs::remove_file(target.join("empty")).unwrap();
    fs::hard_link(target.join("sparse"), target.join("empty")).unwrap();
    fs::remove_dir(target.join("dir/empty")).unwrap();
    symlink(&fixture.volume, target.join("dir/empty")).unwrap();
    let expected = inventory(&fixture.volume);
    let request = RestoreRequest { backup: None, target: target.clone(), resume: true };
    fixture.run(&Operation::Restore(request)).unwrap();
    assert_eq!(inventory(&target), expected);
    assert_eq!(inventory(&fixture.volume), expected);
}

#[test]
fn measures_a_restore_without_its_holes_and_second_names() {
    let fixture = Fixture::new();
    let file = File::create(fixture.volume.join("sparse")).unwrap();
    file.write_all_at(&vec![1; 1 << 20], 20 << 20).unwrap();
    fs::hard_link(fixture.volume.join("sparse"), fixture.volume.join("link")).unwrap();
    let outcome = fixture.run(&Operation::Measure(fixture.back_up().backup.id)).unwrap();
    let Outcome::Measure(size) = outcome else { panic!("{outcome:?}") };
    let used = fs::metadata(fixture.restore(None).unwrap().join("link")).unwrap().blocks() * 512;
    assert!((used..1_100_000).contains(&size.bytes) && size.inodes == 2, "{size:?} {used}");
}

#[test]
fn credentials_that_cannot_delete_write_no_lock_but_notice_a_prune() {
    let fixture = Fixture::new();
    let store =
        denying(&fixture, |call, path| call == StoreCall::Remove && path.starts_with("locks"));
    let report = report_of(run_on(store.clone(), &fixture.backup_operation()).unwrap());
    assert_eq!(report.problem, Some(RepositoryProblem::CannotDeleteLocks));
    let forget = Operation::Forget(vec![report.backup.id]);
    assert_eq!(run_on(store.clone(), &forget).unwrap_err().kind, ErrorKind::DeleteDenied);
    assert!(fixture.store.list("locks").unwrap().is_empty());

    let (admin, is_pruned) = (fixture.store.clone(), AtomicBool::new(false));
    let pruned_meanwhile = hooked(&fixture, move |call, _| {
        if call == StoreCall::Write && !is_pruned.swap(true, Ordering::SeqCst) {
            run_on(admin.clone(), &forget).unwrap();
        }
        if call == StoreCall::Remove { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    });
    fixture.write("file", b"new");
    let error = run_on(pruned_meanwhile, &fixture.backup_operation()).unwrap_err();
    assert!(error.message.contains("pruned during the backup"), "{error}");

    LockFile::of_this_process(LockMode::Exclusive).save(&*fixture.store, &fixture.cipher).unwrap();
    assert_eq!(run_on(store, &fixture.backup_operation()).unwrap_err().kind, ErrorKind::Locked);
    assert!(fixture.list().is_empty());
}

#[test]
fn backup_reserves_an_estimate_and_each_pack_and_only_a_refused_pack_stops_it() {
    static REQUESTS: Mutex<Vec<SpaceRequest>> = Mutex::new(Vec::new());
    fn reserve(_: &Path, request: SpaceRequest) -> Result<(), String> {
        REQUESTS.lock().push(request);
        let (SpaceRequest::Expect(bytes) | SpaceRequest::Write(bytes)) = request;
        if bytes < 20_000 { Ok(()) } else { Err("the figures".to_owned()) }
    }
    let fixture = Fixture::new();
    let store: Arc<dyn Store> =
        Arc::new(DirectoryStore::new(fixture.repository.clone(), Some(reserve)));
    fixture.write("file", &vec![1; 900_000]);
    run_on(store.clone(), &fixture.backup_operation()).unwrap();
    let requests = std::mem::take(&mut *REQUESTS.lock());
    assert_eq!(requests[0], SpaceRequest::Expect(900_000));
    let packs = store.list("data").unwrap();
    assert!(packs.iter().all(|it| requests.contains(&SpaceRequest::Write(it.bytes))));

    fixture.write("file", &noise(0, 50_000));
    let error = run_on(store.clone(), &fixture.backup_operation()).unwrap_err();
    assert!(error.message.contains("the figures"), "{error}");
    assert_eq!(REQUESTS.lock()[0], SpaceRequest::Expect(50_000));
    assert_eq!(fixture.list().len(), 1);
}
