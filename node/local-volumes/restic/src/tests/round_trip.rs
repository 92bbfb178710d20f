//! What a backup keeps, and what it reports about a volume that changes.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode};

use super::{Fixture, backup_of, inventory, noise, populate, run_with};
use crate::node::path_of;
use crate::status::Status;
use crate::walk::{DEPTH_MAX, Walk};
use crate::{BackupRequest, ErrorKind, Operation, RepositoryAccess, RestoreRequest};

#[test]
fn restores_every_kind_of_file_and_stores_only_changes() {
    let fixture = Fixture::new();
    populate(&fixture.volume);
    rustix::fs::mknodat(CWD, fixture.volume.join("socket"), FileType::Socket, Mode::RUSR, 0)
        .unwrap();
    std::thread::sleep(kactor_mounts::capture::SETTLE_TIME);
    let (before, first) = (inventory(&fixture.volume), fixture.back_up());
    assert!(first.consistency.is_crash_consistent(), "{first:?}");
    assert_eq!((first.backup.files, first.n_changed), (9, 0));
    assert_eq!(fixture.back_up().added_bytes, 0);
    fixture.write("empty", &noise(1, 5000));
    let third = fixture.back_up();
    assert!((5000..20_000).contains(&third.added_bytes), "{third:?}");

    let listed = fixture.list();
    assert_eq!((listed.len(), &listed[0], &listed[2]), (3, &first.backup, &third.backup));
    assert_eq!(listed[0].tags, ["claim=db"]);
    assert_eq!(listed[0].consistency, Some(first.consistency));
    let restored = fixture.restore(Some(&first.backup.id[..8])).unwrap();
    assert_eq!(inventory(&restored), before);
    assert!(fs::metadata(restored.join("sparse")).unwrap().blocks() < 100);
    assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
    assert!(!fixture.dir.path().join("scratch").exists());
    assert!(fixture.store.list("locks").unwrap().is_empty());
}

#[test]
fn walk_stays_in_a_volume_that_changes() {
    let fixture = Fixture::new();
    let (path, outside) =
        (|name: &str| fixture.volume.join(name), fixture.dir.path().join("outside"));
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "secret").unwrap();
    for dir in ["a", "b"] {
        fs::create_dir(path(dir)).unwrap();
        fs::write(path(dir).join("file"), "own").unwrap();
    }
    for name in ["c", "d", "e", "f"] {
        fixture.write(name, b"own");
    }
    let mut read = Vec::new();
    for entry in Walk::new(&fixture.volume, Status::default()) {
        let entry = entry.unwrap();
        if entry.path == Path::new("a") {
            // One directory is swapped after it was opened, and one before.
            for dir in ["a", "b"] {
                fs::rename(path(dir), path(&format!("moved-{dir}"))).unwrap();
                symlink(&outside, path(dir)).unwrap();
            }
            fs::remove_file(path("d")).unwrap();
        } else if entry.path == Path::new("c") {
            fs::remove_file(path("c")).unwrap();
            symlink(outside.join("file"), path("c")).unwrap();
        } else if entry.path == Path::new("e") {
            fixture.write("e", b"new and longer");
        }
        if entry.stat.is_file() {
            let text = fs::read_to_string(path_of(&entry.handle)).unwrap();
            read.push(format!("{}={text}", entry.path.display()));
        }
    }
    assert_eq!(read, ["a/file=own", "c=own", "e=new and longer", "f=own"]);
}

#[test]
fn keeps_a_file_that_equals_the_description_of_a_directory() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("dir")).unwrap();
    fixture.write("file", b"{\"nodes\":[]}\n");
    let mut previous = fixture.back_up().backup.id;
    for round in 0..3 {
        fixture.write("other", &noise(round, 100));
        let id = std::mem::replace(&mut previous, fixture.back_up().backup.id);
        fixture.run(&Operation::Forget(vec![id])).unwrap();
        fixture.verify().unwrap();
        assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
    }
}

#[test]
fn rejects_what_it_cannot_do() {
    let fixture = Fixture::new();
    let backup = backup_of(BackupRequest { requires_repository: true, ..fixture.request() });
    assert_eq!(fixture.run(&backup).unwrap_err().kind, ErrorKind::NoRepository);
    let backup =
        backup_of(BackupRequest { scratch: Some(fixture.volume.join("a")), ..fixture.request() });
    assert!(fixture.run(&backup).unwrap_err().message.contains("outside the volumes"));
    assert_eq!(fixture.run(&Operation::List).unwrap_err().kind, ErrorKind::NoRepository);
    fixture.write("file", b"kept");
    fixture.back_up();
    for id in ["", "g"] {
        assert_eq!(fixture.restore(Some(id)).unwrap_err().kind, ErrorKind::NoBackup);
    }
    let in_use = RestoreRequest { backup: None, target: fixture.volume.clone(), resume: false };
    assert!(fixture.run(&Operation::Restore(in_use)).unwrap_err().message.contains("not empty"));
    for password in ["", "other"] {
        let (store, password) = (fixture.store.clone(), password.to_owned());
        let access = RepositoryAccess { store, password, lock_wait: Duration::ZERO };
        let error = run_with(access, &fixture.backup_operation()).unwrap_err();
        assert_eq!(error.kind, ErrorKind::WrongPassword);
    }

    fs::create_dir_all(fixture.volume.join("d/".repeat(DEPTH_MAX + 1))).unwrap();
    let error = fixture.run(&fixture.backup_operation()).unwrap_err();
    assert!(error.message.contains("nested directories"), "{error}");
    assert_eq!(fixture.list().len(), 1);

    // A new configuration would not fit the existing backups.
    fs::remove_file(fixture.repository.join("config")).unwrap();
    assert_eq!(fixture.run(&fixture.backup_operation()).unwrap_err().kind, ErrorKind::Damaged);
}

#[test]
fn verification_finds_damaged_and_missing_data() {
    let fixture = Fixture::new();
    fixture.write("file", &noise(0, 50_000));
    fixture.back_up();
    fixture.verify().unwrap();
    let pack = fixture.store.list("data").unwrap().into_iter().max_by_key(|it| it.bytes).unwrap();
    let path = fixture.repository.join("data").join(&pack.name[..2]).join(&pack.name);
    let mut data = fs::read(&path).unwrap();
    data[100] ^= 1;
    fs::write(&path, data).unwrap();
    assert_eq!(fixture.verify().unwrap_err().kind, ErrorKind::Damaged);
    assert!(fixture.restore(None).is_err());
    fs::remove_file(&path).unwrap();
    let error = fixture.run(&Operation::Verify(crate::Verification::Structure)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Damaged);
}
