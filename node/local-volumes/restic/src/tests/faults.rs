//! Operations that are interrupted at each of their writes, and locks.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use rustic_core::jiff::SignedDuration;

use super::{Fixture, inventory, noise, run_on};
use crate::lock::{LockFile, LockMode};
use crate::walk::DEPTH_MAX;
use crate::{ErrorKind, Operation, Store, StoredFile};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreCall {
    Read,
    Write,
    Remove,
}

struct HookedStore<F> {
    inner: Arc<dyn Store>,
    hook: F,
}

/// Calls `hook` before each call of the store, with the path. An error prevents the call.
pub(super) fn hooked(
    fixture: &Fixture,
    hook: impl Fn(StoreCall, &str) -> io::Result<()> + Send + Sync + 'static,
) -> Arc<dyn Store> {
    Arc::new(HookedStore { inner: fixture.store.clone(), hook })
}

impl<F: Fn(StoreCall, &str) -> io::Result<()> + Send + Sync> Store for HookedStore<F> {
    fn list(&self, dir: &str) -> io::Result<Vec<StoredFile>> {
        (self.hook)(StoreCall::Read, dir).and_then(|()| self.inner.list(dir))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        (self.hook)(StoreCall::Read, path).and_then(|()| self.inner.read(path, range))
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        (self.hook)(StoreCall::Write, path).and_then(|()| self.inner.write(path, parts))
    }

    fn write_new(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        (self.hook)(StoreCall::Write, path).and_then(|()| self.inner.write_new(path, parts))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        (self.hook)(StoreCall::Remove, path).and_then(|()| self.inner.remove(path))
    }
}

/// Allows `n_changes` changes besides those to locks. It leaves what a kill or a full disk would leave at that point.
fn failing_after(fixture: &Fixture, n_changes: i64) -> Arc<dyn Store> {
    let remaining = AtomicI64::new(n_changes);
    hooked(fixture, move |call, path| {
        let is_allowed = call == StoreCall::Read
            || path.starts_with("locks/")
            || remaining.fetch_sub(1, Ordering::SeqCst) > 0;
        if is_allowed { Ok(()) } else { Err(io::Error::other("the disk is full")) }
    })
}

#[test]
fn interrupted_backup_is_not_listed_and_harms_no_other() {
    for n_changes in 0.. {
        let fixture = Fixture::new();
        fixture.write("file", &noise(0, 2000));
        let (before, first) = (inventory(&fixture.volume), fixture.back_up());
        fixture.write("file", &noise(1, 2000));
        let Err(error) = run_on(failing_after(&fixture, n_changes), &fixture.backup_operation())
        else {
            assert_eq!(n_changes, 4, "two packs, an index and a snapshot");
            break;
        };
        assert!(error.message.contains("the disk is full"), "{error}");
        assert_eq!(fixture.list(), [first.backup]);
        fixture.verify().unwrap();
        assert_eq!(inventory(&fixture.restore(None).unwrap()), before);
        fixture.back_up();
        assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
    }
}

#[test]
fn backup_that_fails_because_of_the_volume_leaves_no_data_behind() {
    let fixture = Fixture::new();
    fixture.write("file", &noise(0, 2000));
    let first = fixture.back_up().backup;
    let n_packs = || fixture.store.list("data").unwrap().len();
    let before = n_packs();
    fixture.write("file", &noise(1, 2000));
    run_on(failing_after(&fixture, 2), &fixture.backup_operation()).unwrap_err();
    assert!(n_packs() > before, "a failure of the store removes nothing");
    std::fs::create_dir_all(fixture.volume.join("z/".repeat(DEPTH_MAX + 1))).unwrap();
    let error = fixture.run(&fixture.backup_operation()).unwrap_err();
    assert!(error.message.contains("nested directories"), "{error}");
    assert_eq!((n_packs(), fixture.list()), (before, vec![first]));
    fixture.verify().unwrap();
}

#[test]
fn interrupted_prune_keeps_the_other_backups_and_can_be_repeated() {
    for n_changes in 0.. {
        let fixture = Fixture::new();
        // `kept` shares a pack with data that becomes unused, so that pack is rewritten.
        fixture.write("kept", &noise(0, 1000));
        fixture.write("replaced", &noise(1, 100_000));
        let forget = Operation::Forget(vec![fixture.back_up().backup.id]);
        fixture.write("replaced", &noise(2, 1000));
        let kept = fixture.back_up().backup;
        let result = run_on(failing_after(&fixture, n_changes), &forget);
        fixture.verify().unwrap();
        assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
        fixture.run(&forget).unwrap();
        assert_eq!(fixture.list(), [kept]);
        let stored: u64 = fixture.store.list("data").unwrap().iter().map(|it| it.bytes).sum();
        assert!(stored < 10_000, "{stored} bytes are left after change {n_changes}");
        match result {
            Ok(_) => break,
            Err(error) => assert!(error.message.contains("the disk is full"), "{error}"),
        }
    }
}

#[test]
fn honors_live_locks_and_removes_stale_ones() {
    use LockMode::{Exclusive, Shared};
    let fixture = Fixture::new();
    fixture.back_up();
    let mut process = std::process::Command::new("true").spawn().unwrap();
    process.wait().unwrap();
    let (exited, running) = (process.id().cast_signed(), std::process::id().cast_signed());
    for (mode, minutes, pid, is_local, allows_backup, allows_prune) in [
        (Shared, 0, running, true, true, false),
        (Exclusive, 0, running, true, false, false),
        (Exclusive, 29, exited, false, false, false),
        (Exclusive, 31, running, false, true, true),
        (Exclusive, 0, exited, true, true, true),
    ] {
        let mut lock = LockFile::of_this_process(mode);
        lock.time -= SignedDuration::from_mins(minutes);
        lock.pid = pid;
        lock.kactor_pid_scope = lock.kactor_pid_scope.take().filter(|_| is_local);
        let path = format!("locks/{}", lock.save(&*fixture.store, &fixture.cipher).unwrap());
        for (operation, is_allowed) in [
            (fixture.backup_operation(), allows_backup),
            (Operation::Forget(Vec::new()), allows_prune),
        ] {
            let error = fixture.run(&operation).err().map(|it| it.kind);
            assert_eq!(error, (!is_allowed).then_some(ErrorKind::Locked), "{mode:?} {minutes}");
        }
        fixture.restore(None).unwrap();
        assert_eq!(fixture.store.list("locks").unwrap().len(), usize::from(!allows_prune));
        fixture.store.remove(&path).unwrap();
    }
}

#[test]
fn discards_a_backup_whose_lock_was_removed() {
    let fixture = Fixture::new();
    let store = fixture.store.clone();
    let hooked = hooked(&fixture, move |call, path| {
        if call == StoreCall::Write && path.starts_with("index/") {
            for lock in store.list("locks")? {
                store.remove(&format!("locks/{}", lock.name))?;
            }
        }
        Ok(())
    });
    assert_eq!(run_on(hooked, &fixture.backup_operation()).unwrap_err().kind, ErrorKind::Locked);
    assert!(fixture.list().is_empty());
}

#[test]
fn listing_names_a_backup_whose_file_is_damaged() {
    let fixture = Fixture::new();
    let (good, bad) = (fixture.back_up().backup.id, fixture.back_up().backup.id);
    let file = fixture.repository.join("snapshots").join(&bad);
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, [0_u8; 50]).unwrap();
    let Ok(crate::Outcome::List(stored)) = fixture.run(&Operation::List) else {
        panic!("no listing")
    };
    assert_eq!(Vec::from_iter(stored.backups.into_iter().map(|it| it.id)), [good]);
    assert_eq!(stored.unreadable, [bad]);
}
