//! Tests of the trash, on real directories.

use kactor_json::json;
use nix::mount::{MsFlags, mount};

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

struct Fixture {
    temp: tempfile::TempDir,
    trash: Trash,
}

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        fs::create_dir(temp.path().join("kubelet")).unwrap();
        Self { trash: Trash::new(temp.path().join("kubelet")), temp }
    }

    fn restart(&mut self) {
        self.trash = Trash::new(self.trash.root.clone());
    }

    /// Creates a volume at `path` with one file. Returns its record for a deletion at `seconds`.
    fn create(&self, name: &str, path: &str, seconds: u64) -> TrashRecord {
        let path = self.temp.path().join(path).display().to_string();
        let volume = json!({
            "metadata": {"name": name, "uid": "old"},
            "spec": {"local": {"path": path}, "claimRef": {"namespace": "shop", "name": "db"}},
        });
        let record = TrashRecord::from_pv(&volume, Timestamp::from_seconds(seconds));
        local_dir::create(&self.trash.root, &record.local_volume()).unwrap();
        fs::write(self.trash.volume_dir(&record).join("file"), name).unwrap();
        record
    }

    fn delete(&self, name: &str, path: &str, seconds: u64) -> TrashRecord {
        let record = self.create(name, path, seconds);
        self.trash.put(&record, &|_| false).unwrap();
        record
    }

    fn names(&self) -> Vec<String> {
        self.trash.entries().unwrap().into_iter().map(|it| it.volume).collect()
    }
}

#[test]
fn a_smaller_claim_gets_no_data_and_deleting_it_loses_none() {
    let mut fixture = Fixture::new();
    let record = fixture.create("pvc-1", "disk/pvc-1", 0);
    let sized = |uid: &str, mib: u64| TrashRecord {
        uid: uid.to_owned(),
        capacity_bytes: Some(mib << 20),
        ..record.clone()
    };
    fixture.trash.put(&sized("old", 100), &|_| false).unwrap();
    fixture.restart();
    let error = fixture.trash.restore(&sized("small", 1), true).unwrap_err();
    assert!(error.to_string().ends_with("at least 100Mi"), "{error}");
    fixture.trash.put(&sized("small", 1), &|_| false).unwrap();
    assert!(fixture.trash.restore(&sized("new", 100), true).unwrap());
}

#[test]
fn restores_a_volume_only_for_its_claim() {
    for path in ["kubelet/volumes/pvc-1", "disk/pvc-1", "k3s/pvc-1_shop_db"] {
        let mut fixture = Fixture::new();
        let deleted = fixture.delete("pvc-1", path, 0);
        fixture.restart();
        let (trash, dir) = (&fixture.trash, fixture.temp.path().join(path));
        trash.put(&deleted, &|_| false).unwrap(); // The reclaim is repeated after a crash.
        assert!(!dir.exists());
        assert_eq!(fs::metadata(trash.trash_dir(&deleted)).unwrap().mode() & 0o777, 0o700);

        let wanted = TrashRecord { uid: "new".to_owned(), ..deleted.clone() };
        let other_namespace = TrashRecord { namespace: "other".to_owned(), ..wanted.clone() };
        let other_claim = TrashRecord { claim: "other".to_owned(), ..wanted.clone() };
        for refused in [&deleted, &other_namespace, &other_claim] {
            assert!(!trash.restore(refused, false).unwrap(), "{refused:?}");
        }
        fs::create_dir(&dir).unwrap();
        assert!(!trash.restore(&wanted, true).unwrap(), "a directory is never replaced");
        fs::remove_dir(&dir).unwrap();
        assert!(trash.restore(&wanted, false).unwrap());
        assert_eq!(fs::read_to_string(dir.join("file")).unwrap(), "pvc-1");
        assert!(fixture.names().is_empty());
    }
}

#[test]
fn removes_expired_entries_and_then_the_oldest_until_there_is_space() {
    let fixture = Fixture::new();
    let records: Vec<TrashRecord> = (0..4)
        .map(|it| fixture.delete(&format!("pvc-{it}"), &format!("disk/pvc-{it}"), it))
        .collect();
    let is_short = |_: FileSystem| fixture.trash.data_dir(&records[1]).exists();
    let sweep = fixture.trash.sweep(Timestamp::EPOCH.plus(DAY), DAY, &is_short).unwrap();
    let causes: Vec<RemovalCause> = sweep.removals.iter().map(|it| it.1).collect();
    assert_eq!(causes, [RemovalCause::Expired, RemovalCause::DiskShort]);
    assert!(sweep.has_entries);
    assert_eq!(fixture.names(), ["pvc-2", "pvc-3"]);

    assert!(fixture.trash.purge("pvc-3").unwrap() && !fixture.trash.purge("../disk").unwrap());
    let sweep = fixture.trash.sweep(Timestamp::from_seconds(9), Duration::ZERO, &|_| false);
    assert!(!sweep.unwrap().has_entries);
    assert_eq!(fs::read_dir(fixture.trash.trash_dir(&records[0])).unwrap().count(), 0);
}

#[test]
fn interrupted_removal_is_finished_and_never_restored() {
    let mut fixture = Fixture::new();
    let record = fixture.delete("pvc-1", "disk/pvc-1", 0);
    let kept = fixture.trash.record_path(&record);
    durable::rename_synced(&kept, &kept.with_extension(CONDEMNED)).unwrap();
    fixture.restart();
    assert!(!fixture.trash.restore(&record, true).unwrap() && fixture.names().is_empty());
    fixture.trash.sweep(Timestamp::EPOCH, DAY, &|_| false).unwrap();
    assert!(!fixture.trash.data_dir(&record).exists());
}

#[test]
fn leftover_record_never_removes_the_live_volume() {
    let mut fixture = Fixture::new();
    let record = fixture.delete("pvc-1", "disk/pvc-1", 0);
    // The state after a crash just before the move into the trash, or just after the move back.
    let dir = fixture.trash.volume_dir(&record);
    durable::rename_synced(&fixture.trash.data_dir(&record), &dir).unwrap();
    fixture.restart();
    assert!(fixture.names().is_empty());
    fixture.trash.sweep(Timestamp::EPOCH.plus(DAY), DAY, &|_| true).unwrap();
    assert!(dir.join("file").exists() && !fixture.trash.record_path(&record).exists());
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
    let (trash, is_short) =
        (&fixture.trash, |it: FileSystem| it.free.bytes < it.capacity.bytes / 10);
    let inner = fixture.delete("pvc-1", "kubelet/volumes/pvc-1", 0);
    let outer = fixture.create("pvc-2", "disk/pvc-2", 1);
    fill(&trash.volume_dir(&outer));
    trash.put(&outer, &is_short).unwrap();
    assert_eq!(fixture.names(), ["pvc-1", "pvc-2"]);
    trash.sweep(Timestamp::EPOCH.plus(DAY / 2), DAY, &is_short).unwrap();
    assert_eq!(fixture.names(), ["pvc-1"]);

    // Without space for its record, a volume on another disk waits, and one on the full disk is removed.
    let waiting = fixture.create("pvc-3", "disk/pvc-3", 2);
    let large = fixture.create("pvc-4", "kubelet/volumes/pvc-4", 3);
    fill(&trash.volume_dir(&large));
    assert!(trash.put(&waiting, &is_short).is_err());
    trash.put(&large, &is_short).unwrap();
    trash.put(&waiting, &is_short).unwrap();
    assert_eq!(fixture.names(), ["pvc-1", "pvc-3"]);
    for record in [&inner, &waiting] {
        assert!(trash.restore(record, true).unwrap());
        let file = trash.volume_dir(record).join("file");
        assert_eq!(fs::read_to_string(file).unwrap(), record.volume);
    }
}

#[test]
fn refuses_a_symlink_in_place_of_the_trash() {
    let fixture = Fixture::new();
    let link = fixture.temp.path().join(DATA_DIR);
    std::os::unix::fs::symlink(&fixture.trash.root, &link).unwrap();
    assert!(create_private_dir(&link).is_err());
}

#[test]
fn reads_the_released_record_and_limits_the_largest_namespace() {
    let golden = include_str!("../../testdata/trash-record-v1.json");
    let record: TrashRecord = serde_json::from_str(golden).unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim());
    let records =
        ["a", "b", "b"].map(|it| TrashRecord { namespace: it.to_owned(), ..record.clone() });
    assert_eq!(oldest_of_largest_namespace(&records), 1);
}
