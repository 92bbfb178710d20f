//! Tests of the checkpoint file: interrupted appends, repairs from its copy, the background check, and its encoding.

use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::crashes::{checkpoint, copy_dir, current_generation, open_crash_copy};
use super::workload::Workload;
use crate::state_db::checkpoint_copy::COPY_FILE;
use crate::state_db::checkpoint_file::{CHECKPOINT_FILE, CheckpointFile};
use crate::state_db::version_file::{VERSION_FILE, VersionLocation};
use crate::state_db::{CheckpointRecord, FileStateDb, StateDb, StateDbError};

#[test]
fn interrupted_append_yields_the_previous_checkpoint_and_can_be_repeated() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("store");
    let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(1));
    let path = current_generation(&dir).join(CHECKPOINT_FILE);
    checkpoint(&mut store, &mut workload, 20);
    let (old_len, old_index) = (fs::read(&path).unwrap().len(), workload.log().len());
    checkpoint(&mut store, &mut workload, 20);
    let complete = fs::read(&path).unwrap();
    for offset in (old_len..complete.len()).step_by(97) {
        let mut with_hole = complete.clone();
        with_hole[offset..].iter_mut().take(32).for_each(|it| *it = 0);
        for (case, contents) in [("cut", &complete[..offset]), ("hole", &with_hole)] {
            let copy = temp.path().join(format!("{case}-{offset}"));
            copy_dir(&dir, &copy);
            fs::write(current_generation(&copy).join(CHECKPOINT_FILE), contents).unwrap();
            fs::write(current_generation(&copy).join(COPY_FILE), &complete[..old_len]).unwrap();
            let mut reopened = FileStateDb::open(&copy).unwrap();
            let mut resumed = workload.resumed_at(old_index);
            assert!(
                reopened.load().unwrap().unwrap().state == *resumed.state(),
                "{case} at {offset}"
            );
            resumed.catch_up(&workload, old_index + 10);
            checkpoint(&mut reopened, &mut resumed, 0);
            assert!(
                reopened.load().unwrap().unwrap().state == *resumed.state(),
                "{case} at {offset}"
            );
        }
    }
}

#[test]
fn either_file_is_restored_from_the_other_without_a_rewrite() {
    type Damage = fn(&Path);
    fn flip(path: &Path, percent: usize) {
        let mut bytes = fs::read(path).unwrap();
        let offset = (bytes.len() - 1) * percent / 100;
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let (intact, removed): (Damage, Damage) = (|_| {}, |it| fs::remove_file(it).unwrap());
    let cases: [(&str, Damage, Damage); 8] = [
        ("removed", removed, intact),
        ("emptied", |it| fs::write(it, "").unwrap(), intact),
        ("header", |it| flip(it, 0), intact),
        ("last byte", |it| flip(it, 100), intact),
        ("both, in different records", |it| flip(it, 90), |it| flip(it, 5)),
        ("no copy, as from 0.3", intact, removed),
        ("damaged copy", intact, |it| flip(it, 50)),
        ("long copy", intact, |it| fs::write(it, [7; 100_000]).unwrap()),
    ];
    for (case, damage_original, damage_copy) in cases {
        let temp = tempfile::tempdir().unwrap();
        let [dir, damaged] = ["store", "damaged"].map(|it| temp.path().join(it));
        let (mut store, mut workload) = (FileStateDb::open(&dir).unwrap(), Workload::new(2));
        (0..3).for_each(|_| checkpoint(&mut store, &mut workload, 30));
        let [original, copy] = [CHECKPOINT_FILE, COPY_FILE];
        damage_original(&current_generation(&dir).join(original));
        damage_copy(&current_generation(&dir).join(copy));
        let (mut reopened, loaded) = open_crash_copy(&dir, &damaged);
        assert!(loaded.unwrap().state == *workload.state(), "{case}");
        scrub(&mut reopened).unwrap();
        checkpoint(&mut reopened, &mut workload, 30);
        let read = |name| fs::read(damaged.join("generation-1").join(name)).unwrap();
        assert!(read(original) == read(copy), "{case}");
        assert!(reopened.load().unwrap().unwrap().state == *workload.state(), "{case}");
    }
}

/// After a failed sync, the checkpoint may be only in the page cache, with its pages marked clean.
#[test]
fn load_writes_the_last_checkpoint_again() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = FileStateDb::open(temp.path()).unwrap();
    checkpoint(&mut store, &mut Workload::new(1), 20);
    let file = File::open(current_generation(temp.path()).join(CHECKPOINT_FILE)).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    store.load().unwrap();
    assert_ne!(file.metadata().unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH);
}

/// Returns the number of steps in a pass.
fn scrub(store: &mut FileStateDb) -> Result<u32, StateDbError> {
    let mut n_steps = 1;
    while !store.scrub(2000)? {
        n_steps += 1;
    }
    Ok(n_steps)
}

#[test]
fn scrub_finds_damage_anywhere_in_both_files() {
    let temp = tempfile::tempdir().unwrap();
    let (mut store, mut workload) = (FileStateDb::open(temp.path()).unwrap(), Workload::new(4));
    (0..3).for_each(|_| checkpoint(&mut store, &mut workload, 30));
    for name in [CHECKPOINT_FILE, VERSION_FILE] {
        let path = current_generation(temp.path()).join(name);
        let intact = fs::read(&path).unwrap();
        for offset in (0..20).map(|nth| (intact.len() - 1) * nth / 19) {
            let mut flipped = intact.clone();
            flipped[offset] ^= 1;
            for contents in [&flipped, &intact[..offset]] {
                fs::write(&path, contents).unwrap();
                let error = scrub(&mut store).unwrap_err();
                let text = kactor_protocol::ErrorChain(&error).to_string();
                assert!(text.contains(&format!("\"{name}\" is corrupt")), "byte {offset}: {text}");
            }
        }
        fs::write(&path, intact).unwrap();
        assert!(scrub(&mut store).unwrap() > 3, "a pass is split into steps");
    }
}

#[test]
fn encoding_is_stable_and_a_newer_format_is_rejected() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let read = |name: &str| fs::read(golden.join(name)).unwrap();
    let record: CheckpointRecord = codec::decode(&read("checkpoint.bin")).unwrap();
    let locations: Vec<VersionLocation> = codec::decode(&read("locations.3.bin")).unwrap();
    let key = Key::new("", "events", "default", "a").unwrap();
    let row = |revision, location| (key.clone(), Revision(revision), location);
    let temp = tempfile::tempdir().unwrap();
    let first = [row(400, Some(locations[0]))];
    let mut file = CheckpointFile::create(temp.path(), Some((&first, &record))).unwrap();
    file.append(&[row(401, Some(locations[1])), row(400, None)], &record).unwrap();
    let path = temp.path().join(CHECKPOINT_FILE);
    let mut contents = fs::read(&path).unwrap();
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !golden.join("checkpoints.1.bin").exists() {
        fs::write(golden.join("checkpoints.1.bin"), &contents).unwrap();
    }
    assert_eq!(contents, read("checkpoints.1.bin"), "the encoding changed");
    assert_eq!(fs::read(temp.path().join(COPY_FILE)).unwrap(), contents);
    let index = CheckpointFile::open(temp.path()).unwrap().1.unwrap();
    assert_eq!(index.record, record);
    assert!(index.locations.into_keys().eq([(key, Revision(401))]));
    contents[8] = 2;
    let crc = crc32c::crc32c(&contents[..12]);
    contents[12..16].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, contents).unwrap();
    assert!(
        CheckpointFile::open(temp.path()).is_err_and(|it| it.to_string().contains("newer kactor"))
    );
}
