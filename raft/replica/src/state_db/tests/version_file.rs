//! Tests of the version file: its encoding, damage to it, and which bodies leave the heap.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use kactor_counting_allocator::measure_peak;
use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Key, StoreValue};
use kactor_protocol::time::Timestamp;
use kactor_state::{ClusterState, DerivedData, StoredObject, VersionRecord};

use super::crashes::{checkpoint, copy_dir, open_crash_copy};
use super::workload::Workload;
use crate::state_db::version_file::{VERSION_FILE, VersionFile, VersionLocation};
use crate::state_db::{FileStateDb, StateDb};

/// Asserts that exactly the replaced and the expiring versions are mapped, and returns their number.
#[track_caller]
fn assert_cold_bodies_are_mapped(store: &FileStateDb, state: &ClusterState) -> usize {
    let mut n_cold = 0;
    for VersionRecord { key, revision, object } in state.version_records() {
        let Some(object) = object else { continue };
        let is_replaced = state.get(&key).is_none_or(|it| it.modified != revision);
        let is_cold = is_replaced || object.expires_at.is_some();
        assert_eq!(store.is_mapped(&object.value.body), is_cold, "{key} at {revision}");
        n_cold += usize::from(is_cold);
    }
    n_cold
}

#[test]
fn cold_bodies_leave_the_heap_after_checkpoint_rewrite_and_load() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("store");
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(1));
    let mut earlier_states = Vec::new();
    for round in 0..12 {
        checkpoint(&mut store, &mut workload, 30);
        if round % 4 == 2 {
            store.replace(workload.state(), &workload.meta()).unwrap();
        }
        workload.use_cold_bodies(&mut store);
        assert!(assert_cold_bodies_are_mapped(&store, workload.state()) > 0);
        earlier_states.push((workload.log().len(), workload.state().clone()));
    }
    let (mut reopened, loaded) = open_crash_copy(&dir, &temp.path().join("copy"));
    let mut loaded = loaded.unwrap().state;
    assert_cold_bodies_are_mapped(&reopened, &loaded);
    // The loaded bodies leave the heap too, once they are replaced.
    let n_loaded = workload.log().len();
    checkpoint(&mut reopened, &mut workload, 30);
    for (index, command) in (1..).zip(workload.log()).skip(n_loaded) {
        loaded.apply(index, command.clone());
    }
    reopened.take_cold_bodies().into_iter().for_each(|it| loaded.use_body_copy(it));
    assert_cold_bodies_are_mapped(&reopened, &loaded);
    earlier_states.push((workload.log().len(), loaded));
    // A reader's bodies outlive their generation and the database.
    drop((store, reopened, temp));
    for (index, state) in earlier_states {
        assert!(state == *workload.resumed_at(index).state(), "the state at {index} differs");
    }
}

#[test]
fn load_does_not_hold_all_events_in_the_heap() {
    const N_EVENTS: u64 = 5000;
    const PEAK_BYTES_PER_EVENT_MAX: i64 = 300;
    let (temp, body) = (tempfile::tempdir().unwrap(), Bytes::from(vec![b'a'; 1000]));
    let records = (1..=N_EVENTS).map(|nth| {
        let name = format!("web-5d8f7c9b6d-{:05}.{nth:016x}", nth / 5);
        let uid = format!("{nth:08x}-0000-4000-8000-{nth:012x}").into();
        let object = StoredObject {
            key: Key::new("", "events", "default", &name).unwrap(),
            value: StoreValue { storage_version: 1, flags: 0, uid, body: body.clone() },
            created: Revision(nth),
            modified: Revision(nth),
            expires_at: Some(Timestamp(nth)),
            derived: DerivedData::default(),
        };
        VersionRecord::new(object.key.clone(), object.modified, Some(&object))
    });
    let mut meta = Workload::new(1).meta();
    (meta.state.revision, meta.state.compacted) = (Revision(N_EVENTS), Revision(N_EVENTS));
    let state = ClusterState::from_records(meta.state.clone(), records).unwrap();
    let (dir, copy) = (temp.path().join("store"), temp.path().join("copy"));
    let mut store = FileStateDb::open(&dir).unwrap();
    store.replace(&state, &meta).unwrap();
    let ((_reopened, loaded), peak_bytes) = measure_peak(|| open_crash_copy(&dir, &copy));
    assert!(loaded.unwrap().state == state);
    let bytes_per_event = peak_bytes / N_EVENTS as i64;
    println!("{bytes_per_event} bytes per Event at the peak");
    assert!(bytes_per_event <= PEAK_BYTES_PER_EVENT_MAX, "{bytes_per_event} bytes per Event");
}

#[test]
fn large_rewrite_is_written_and_mapped_in_batches() {
    let temp = tempfile::tempdir().unwrap();
    // Keys have three versions, so some span two batches. In the middle, no version is cold.
    let records = (0..6000_u64).map(|nth| {
        let name = format!("{:04}", if (1500..4000).contains(&nth) { nth } else { nth / 3 * 3 });
        let key = Key::new("", "events", "default", &name).unwrap();
        let body = Bytes::from(nth.to_string());
        let object = StoredObject {
            key: key.clone(),
            value: StoreValue { storage_version: 1, flags: 0, uid: "u".into(), body },
            created: Revision(1),
            modified: Revision(nth + 1),
            expires_at: (nth > 5000).then_some(Timestamp(70_000)),
            derived: DerivedData::default(),
        };
        VersionRecord::new(key, object.modified, Some(&object))
    });
    let mut meta = Workload::new(1).meta();
    meta.state.revision = Revision(6000);
    let written = ClusterState::from_records(meta.state.clone(), records).unwrap();
    let dir = temp.path().join("store");
    let (mut store, mut state) = (FileStateDb::open(&dir).unwrap(), written.clone());
    store.replace(&state, &meta).unwrap();
    for batch in std::iter::repeat_with(|| store.take_cold_bodies()).take_while(|it| !it.is_empty())
    {
        assert!(batch.len() <= 1024, "{} copies at once", batch.len());
        batch.into_iter().for_each(|it| state.use_body_copy(it));
    }
    assert_cold_bodies_are_mapped(&store, &state);
    let loaded = open_crash_copy(&dir, &temp.path().join("copy")).1.unwrap();
    assert!(state == written && loaded.state == written);
}

#[test]
fn detects_damage_and_ignores_partial_append() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("store");
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(3));
    workload.run(40);
    store.replace(workload.state(), &workload.meta()).unwrap();
    let path = Path::new("generation-2").join(VERSION_FILE);
    let intact = fs::read(dir.join(&path)).unwrap();
    let open_with = |name: &str, contents: &[u8]| {
        let copy = temp.path().join(name);
        copy_dir(&dir, &copy);
        fs::write(copy.join(&path), contents).unwrap();
        FileStateDb::open(&copy).unwrap()
    };
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let truncated = &intact[..intact.len() - 1];
    for (name, contents) in [("flipped", &*flipped), ("truncated", truncated), ("empty", &[])] {
        let error = open_with(name, contents).load().unwrap_err();
        assert!(error.is_corruption(), "{name}: {error}");
    }
    let mut store = open_with("partial", &[&intact, &intact[..7]].concat());
    store.load().unwrap();
    checkpoint(&mut store, &mut workload, 20);
    assert!(store.load().unwrap().unwrap().state == *workload.state());
}

#[test]
fn rewrite_detects_damage_to_mapped_bodies() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("store");
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(1));
    checkpoint(&mut store, &mut workload, 30);
    workload.use_cold_bodies(&mut store);
    let path = dir.join("generation-1").join(VERSION_FILE);
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&vec![0; file.metadata().unwrap().len() as usize], 0).unwrap();
    let error = store.replace(workload.state(), &workload.meta()).unwrap_err();
    assert!(error.is_corruption(), "{error}");
    assert!(store.load().unwrap_err().is_corruption(), "the next start finds the damage too");
}

#[test]
fn damaged_cold_bodies_are_loaded_only_with_a_single_voter() {
    let temp = tempfile::tempdir().unwrap();
    let key = |name: &str| Key::new("", "events", "default", name).unwrap();
    let records = [
        ("a", 1, "replaced body", None),
        ("a", 2, "current body", None),
        ("b", 3, "expiring body", Some(Timestamp(70_000))),
    ]
    .map(|(name, revision, body, expires_at)| {
        let body = Bytes::from_static(body.as_bytes());
        let object = StoredObject {
            key: key(name),
            value: StoreValue { storage_version: 1, flags: 0, uid: "u".into(), body },
            created: Revision(1),
            modified: Revision(revision),
            expires_at,
            derived: DerivedData::default(),
        };
        VersionRecord::new(key(name), Revision(revision), Some(&object))
    });
    let mut meta = Workload::new(1).meta();
    meta.state.revision = Revision(3);
    let state = ClusterState::from_records(meta.state.clone(), records).unwrap();
    for (text, n_voters, damaged_revision) in [
        ("replaced body", 1, Some(1)),
        ("expiring body", 1, Some(3)),
        ("current body", 1, None),
        ("//events/default/b", 1, None),
        ("expiring body", 3, None),
    ] {
        let dir = tempfile::tempdir_in(temp.path()).unwrap();
        // Any other member is a learner.
        meta.membership.voters = vec![(1..=n_voters).collect()];
        meta.membership.addresses = (1..=3).map(|id| (id, format!("h{id}"))).collect();
        FileStateDb::open(dir.path()).unwrap().replace(&state, &meta).unwrap();
        let path = dir.path().join("generation-2").join(VERSION_FILE);
        let mut contents = fs::read(&path).unwrap();
        let offset = contents.windows(text.len()).position(|it| it == text.as_bytes()).unwrap();
        contents[offset + text.len() - 1] ^= 1;
        fs::write(&path, contents).unwrap();
        let mut store = FileStateDb::open(dir.path()).unwrap();
        let Some(revision) = damaged_revision else {
            assert!(store.load().unwrap_err().is_corruption(), "{text}");
            continue;
        };
        let loaded = store.load().unwrap().unwrap().state;
        assert!(store.damage_flag().load(std::sync::atomic::Ordering::Relaxed), "{text}");
        assert_eq!(loaded.checksum(), state.checksum(), "{text}");
        assert_eq!(loaded.verify_bodies().unwrap_err().revision, Revision(revision));
        let mut other = FileStateDb::open(&dir.path().join("other")).unwrap();
        for target in [&mut store, &mut other] {
            assert!(target.replace(&loaded, &meta).unwrap_err().is_corruption(), "{text}");
        }
    }
}

#[test]
fn encoding_is_stable() {
    let key = Key::new("", "events", "default", "a").unwrap();
    let body = Bytes::from_static(b"{}");
    let object = StoredObject {
        key: key.clone(),
        value: StoreValue { storage_version: 1, flags: 2, uid: "u".into(), body },
        created: Revision(3),
        modified: Revision(400),
        expires_at: Some(Timestamp(70_000)),
        derived: DerivedData::default(),
    };
    let records = [(400, Some(&object)), (401, None)]
        .map(|(revision, object)| VersionRecord::new(key.clone(), Revision(revision), object));
    let temp = tempfile::tempdir().unwrap();
    let mut file = VersionFile::open(temp.path(), Default::default()).unwrap();
    let locations = file.append(&mut records.iter().cloned(), None).unwrap();
    let locations = codec::encode(&locations).unwrap();
    let contents = fs::read(temp.path().join(VERSION_FILE)).unwrap();
    for (name, bytes) in [("versions.3.bin", &*contents), ("locations.3.bin", &*locations)] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
        if std::env::var_os("UPDATE_GOLDEN").is_some() && !path.exists() {
            fs::write(&path, bytes).unwrap();
        }
        assert_eq!(fs::read(&path).unwrap(), bytes, "the encoding of {name} changed");
    }
    let locations: Vec<VersionLocation> = codec::decode(&locations).unwrap();
    assert!(locations.into_iter().map(|it| file.read(it).unwrap()).eq(records));
}
