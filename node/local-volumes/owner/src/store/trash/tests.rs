//! Tests of the trash, on real directories.

use std::cell::RefCell;
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

use kactor_mounts::host::unmount_below;
use nix::mount::{MsFlags, mount};

use super::RemovalCause::{DiskShort, Expired};
use super::*;
use crate::store::is_disk_full;
use crate::tests::{check_format, real_store};

const DAY_S: u64 = 86_400;

struct Fixture {
    temp: tempfile::TempDir,
    store: Store,
}

fn claim(namespace: &str, name: &str) -> Option<ClaimName> {
    Some(ClaimName { namespace: namespace.to_owned(), name: name.to_owned() })
}

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        Self { store: real_store(temp.path()), temp }
    }

    /// Creates a volume of 100 MiB with one file.
    fn create(&self, path: &str) -> Volume {
        let (claim, capacity_bytes) = (claim("shop", "db"), Some(100 << 20));
        let volume = Volume { claim, capacity_bytes, ..Volume::at(self.temp.path().join(path)) };
        self.store.create(&volume).unwrap();
        self.store.settle(&volume, |_| ()).unwrap();
        fs::write(volume.dir.join("file"), &volume.name).unwrap();
        volume
    }

    fn put(&self, volume: &Volume, cause: TrashCause, seconds: u64) -> anyhow::Result<()> {
        self.store.put_in_trash(volume, cause, Extent::All, Timestamp::from_seconds(seconds))
    }

    fn delete(&self, path: &str, seconds: u64) -> Volume {
        let volume = self.create(path);
        self.put(&volume, TrashCause::Deleted, seconds).unwrap();
        volume
    }

    fn entries(&self) -> Vec<TrashRecord> {
        self.store.entries(None).unwrap()
    }

    fn names(&self) -> Vec<String> {
        self.entries().into_iter().map(|it| it.volume).collect()
    }

    fn sweep(&self, seconds: u64, is_short: &dyn Fn(FileSystem) -> bool) -> Vec<RemovalCause> {
        let causes = RefCell::new(Vec::new());
        let rules = SweepRules {
            now: Timestamp::from_seconds(seconds),
            retention: Duration::from_secs(DAY_S),
            is_needed: &|it| it.volume == "pvc-held",
            is_short,
            announce: &|_, cause| causes.borrow_mut().push(cause),
        };
        self.store.sweep(&rules).unwrap();
        causes.take()
    }
}

#[test]
fn a_smaller_claim_gets_no_data_and_deleting_it_loses_none() {
    let fixture = Fixture::new();
    let volume = fixture.delete("disk/pvc-1", 0);
    let small = Volume { capacity_bytes: Some(1), ..volume.clone() };
    let error = fixture.store.recover_deleted(&small).unwrap_err();
    assert!(
        error.is::<ClaimTooSmall>() && error.to_string().ends_with("at least 100Mi"),
        "{error}"
    );
    fixture.put(&small, TrashCause::Deleted, 1).unwrap();
    assert!(fixture.store.recover_deleted(&volume).unwrap());
}

#[test]
fn restores_a_volume_only_for_its_claim() {
    for path in ["kubelet/volumes/pvc-1", "disk/pvc-1", "k3s/pvc-1_shop_db"] {
        let fixture = Fixture::new();
        let (volume, store) = (fixture.delete(path, 0), &fixture.store);
        fixture.put(&volume, TrashCause::Deleted, 0).unwrap(); // The reclaim is repeated after a crash.
        assert_eq!(fs::metadata(volume.parent().join(TRASH_DIR)).unwrap().mode() & 0o777, 0o700);
        for refused in [
            Volume { claim: claim("other", "db"), ..volume.clone() },
            Volume { claim: claim("shop", "other"), ..volume.clone() },
            Volume { identity: Some(CopyIdentity::first(None, "pvc-2")), ..volume.clone() },
        ] {
            assert!(!store.recover_deleted(&refused).unwrap(), "{refused:?}");
        }
        fs::create_dir(&volume.dir).unwrap();
        assert!(!store.recover_deleted(&volume).unwrap(), "a directory is never replaced");
        fs::remove_dir(&volume.dir).unwrap();
        assert!(store.recover_deleted(&volume).unwrap());
        assert_eq!(fs::read_to_string(volume.dir.join("file")).unwrap(), "pvc-1");
        assert!(fixture.names().is_empty());
    }
}

#[test]
fn deleted_data_is_where_the_released_version_looks_and_no_entry_is_lost() {
    let fixture = Fixture::new();
    for cause in [TrashCause::Replaced, TrashCause::Moved] {
        let volume = fixture.create("kubelet/volumes/pvc-1");
        fixture.put(&volume, cause, 1).unwrap();
        assert!(!fixture.store.recover_deleted(&volume).unwrap());
    }
    fixture.delete("kubelet/volumes/pvc-1", 1);
    let files: Vec<String> = fixture.entries().iter().map(TrashRecord::file_name).collect();
    assert_eq!(files, ["pvc-1.1000.json", "pvc-1.1001.json", "pvc-1.json"]);
    assert!(fixture.store.root.join("volumes/.trash/pvc-1/file").exists());
    fixture.create("kubelet/volumes/pvc-2");
    let inventory = kactor_mounts::inventory::list(&fixture.store.root).unwrap();
    assert_eq!(inventory.iter().filter(|it| it.claim.is_some()).count(), 4);
    assert!(fixture.store.purge(&|_| true).unwrap() && !fixture.store.purge(&|_| true).unwrap());
    assert_eq!(fs::read_dir(fixture.store.root.join("volumes/.trash")).unwrap().count(), 0);
}

#[test]
fn removes_expired_entries_and_then_the_outdated_and_oldest_until_there_is_space() {
    let fixture = Fixture::new();
    for (name, seconds) in [("held", 0), ("0", 0), ("1", 1), ("2", 2)] {
        fixture.delete(&format!("disk/pvc-{name}"), seconds);
    }
    fixture.put(&fixture.create("disk/pvc-3"), TrashCause::Moved, 3).unwrap();
    assert_eq!(
        fixture.sweep(DAY_S, &|_| fixture.names().len() > 2),
        [Expired, DiskShort, DiskShort]
    );
    assert_eq!(fixture.names(), ["pvc-held", "pvc-2"]);
}

#[test]
fn interrupted_removal_is_finished_and_never_restored() {
    let fixture = Fixture::new();
    let (volume, store) = (fixture.delete("disk/pvc-1", 0), &fixture.store);
    let record = fixture.entries().remove(0);
    let file = store.record_file(&record);
    store.disk.rename_synced(&file, &file.with_extension("gone")).unwrap();
    assert!(!store.recover_deleted(&volume).unwrap() && fixture.names().is_empty());
    fixture.sweep(0, &|_| false);
    assert!(!store.data_dir(&record).exists());
}

#[test]
fn leftover_record_never_removes_the_live_volume() {
    let fixture = Fixture::new();
    let (volume, store) = (fixture.delete("disk/pvc-1", 0), &fixture.store);
    // The state after a crash just before the move into the trash, or just after the move back.
    let record = fixture.entries().remove(0);
    store.disk.rename_synced(&store.data_dir(&record), &volume.dir).unwrap();
    assert!(fixture.sweep(DAY_S, &|_| true).is_empty());
    assert!(volume.dir.join("file").exists() && !store.record_file(&record).exists());
}

/// A file system of 1 MiB.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir_all(&path).unwrap();
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some("size=1m")).unwrap();
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount_below(&self.0);
    }
}

fn fill(dir: &Path) {
    let error = fs::write(dir.join("filler"), vec![1_u8; 2 << 20]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
fn full_disk_costs_only_the_data_on_that_disk() {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("mounting requires root");
    }
    let fixture = Fixture::new();
    let _disks = ["kubelet", "disk"].map(|it| SmallDisk::mount(fixture.temp.path().join(it)));
    let (inner, outer) = (fixture.delete("kubelet/volumes/pvc-1", 0), fixture.create("disk/pvc-2"));
    fill(&outer.dir);
    fixture.put(&outer, TrashCause::Deleted, 1).unwrap();
    assert_eq!(fixture.sweep(2, &|it| it.free.bytes < it.capacity.bytes / 10), [DiskShort]);
    assert_eq!(fixture.names(), ["pvc-1"]);

    // Without space for its record, a volume stays. Notes and removals still work.
    let (waiting, large) = (fixture.create("disk/pvc-3"), fixture.create("kubelet/volumes/pvc-4"));
    fill(&large.dir);
    assert!(is_disk_full(&fixture.put(&waiting, TrashCause::Deleted, 2).unwrap_err()));
    fixture.store.queue_event(kactor_json::json!({}));
    assert_eq!(real_store(fixture.temp.path()).notes().unwrap().events.len(), 1);
    fill(&large.dir);
    fixture.store.destroy(&large).unwrap();
    fixture.put(&waiting, TrashCause::Deleted, 2).unwrap();
    for volume in [&inner, &waiting] {
        assert!(fixture.store.recover_deleted(volume).unwrap());
        assert_eq!(fs::read_to_string(volume.dir.join("file")).unwrap(), volume.name);
    }
}

#[test]
fn refuses_a_symlink_in_place_of_the_trash() {
    let fixture = Fixture::new();
    let volume = fixture.create("disk/pvc-1");
    std::os::unix::fs::symlink(&fixture.store.root, volume.parent().join(TRASH_DIR)).unwrap();
    assert!(fixture.put(&volume, TrashCause::Deleted, 0).is_err() && volume.dir.exists());
}

#[test]
fn reads_the_released_record_and_limits_the_largest_namespace() {
    check_format::<TrashRecord>(include_str!("../../formats/trash-record-with-identity.json"));
    check_format::<TrashRecord>(include_str!("../../formats/trash-record-with-backup.json"));
    let record: TrashRecord = check_format(include_str!("../../formats/trash-record-v1.json"));
    for (name, capacity_bytes, cause, extent) in [
        ("db", Some(1), TrashCause::Deleted, Extent::All),
        ("db", None, TrashCause::Replaced, Extent::UpTo(Point(1000))),
        ("db (moved)", Some(1), TrashCause::Moved, Extent::UpTo(Point(1000))),
    ] {
        let it = TrashRecord { claim: name.to_owned(), capacity_bytes, ..record.clone() };
        assert_eq!(
            (it.cause(), it.identity().extent, it.claim_name()),
            (cause, extent, claim("shop", "db"))
        );
    }
    let records =
        ["a", "b", "b"].map(|it| TrashRecord { namespace: it.to_owned(), ..record.clone() });
    assert_eq!(first_of_largest_namespace(&records), 1);
}

#[test]
fn data_that_a_new_pv_brings_back_is_not_outdated_by_what_replaced_it() {
    let first = CopyIdentity::first(None, "pvc-1");
    let replacement = first.copied_at(Point(1)).succeed(GenerationId(1), &[&first]);
    for (uid, expected) in [("", (0, true)), ("new", (1, false))] {
        let fixture = Fixture::new();
        let volume = Volume { uid: uid.to_owned(), ..fixture.delete("disk/pvc-1", 0) };
        assert!(fixture.store.recover_deleted(&volume).unwrap());
        let label = fixture.store.identity(&volume.dir).unwrap().unwrap();
        assert_eq!((label.generation.number, replacement.outdates(&label)), expected, "{uid}");
    }
}

#[test]
fn a_claim_that_was_deleted_before_a_choice_still_needs_one() {
    for (is_undecided, expected) in [(false, Ok(true)), (true, Err(MountRefusal::Undecided))] {
        let fixture = Fixture::new();
        let volume = Volume { is_undecided, ..fixture.create("disk/pvc-1") };
        fixture.put(&volume, TrashCause::Deleted, 0).unwrap();
        let volume = Volume { uid: "new".to_owned(), is_undecided: false, ..volume };
        let result = fixture.store.recover_deleted(&volume);
        assert_eq!(result.map_err(|it| it.downcast::<MountRefusal>().unwrap()), expected);
        assert_eq!(fixture.entries().len(), usize::from(is_undecided));
    }
}
