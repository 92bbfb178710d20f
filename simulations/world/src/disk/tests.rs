//! Tests of what the simulated disk may and may not lose.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use futures::executor::block_on;
use kactor_runtime::env::{Disk, OpenMode};
use proptest::prelude::*;

use super::{CrashKind, FaultyDisk, SECTOR_BYTES, TornWrites};
use crate::rng::SimRng;

const FILE: &str = "/data/f";

fn disk(seed: u64) -> FaultyDisk {
    let disk = FaultyDisk::new(SimRng::new(seed, "disk"), |_| {});
    disk.create_dir_all(Path::new("/data")).unwrap();
    block_on(disk.sync_dir(Path::new("/"))).unwrap();
    disk
}

/// Creates a file whose contents and directory entry are durable.
fn create_durable_file(disk: &FaultyDisk, bytes: &[u8]) {
    let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
    file.write_all_at(0, bytes).unwrap();
    block_on(file.sync_data()).unwrap();
    block_on(disk.sync_dir(Path::new("/data"))).unwrap();
}

fn read(disk: &FaultyDisk, path: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(Path::new(path), OpenMode::Read)?;
    let mut bytes = vec![0; file.len()? as usize];
    let n = file.read_at(0, &mut bytes)?;
    assert_eq!(n, bytes.len());
    Ok(bytes)
}

#[test]
fn synced_file_survives_every_crash() {
    for seed in 0..200 {
        let disk = disk(seed);
        create_durable_file(&disk, &[7; 3000]);
        disk.crash();
        disk.crash();
        assert_eq!(read(&disk, FILE).unwrap(), [7; 3000]);
    }
}

#[test]
fn unsynced_sectors_may_be_old_new_or_torn() {
    let mut seen = BTreeSet::new();
    for seed in 0..300 {
        let disk = disk(seed);
        create_durable_file(&disk, &[1; 2 * SECTOR_BYTES]);
        let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
        file.write_all_at(0, &[2; 2 * SECTOR_BYTES]).unwrap();
        disk.crash();
        let bytes = read(&disk, FILE).unwrap();
        let state = |sector: &[u8]| match sector.iter().filter(|it| **it == 2).count() {
            0 => "old",
            SECTOR_BYTES => "new",
            _ => "torn",
        };
        seen.insert((state(&bytes[..SECTOR_BYTES]), state(&bytes[SECTOR_BYTES..])));
    }
    assert_eq!(seen.len(), 9, "expected every combination of old, new and torn: {seen:?}");
}

#[test]
fn sectors_are_atomic_when_configured() {
    for seed in 0..200 {
        let disk = disk(seed);
        disk.set_torn_writes(TornWrites::BetweenSectors);
        create_durable_file(&disk, &[1; SECTOR_BYTES]);
        disk.open(Path::new(FILE), OpenMode::ReadWrite)
            .unwrap()
            .write_all_at(0, &[2; 512])
            .unwrap();
        disk.crash();
        let bytes = read(&disk, FILE).unwrap();
        assert!(bytes.iter().all(|it| *it == bytes[0]));
    }
}

#[test]
fn synced_file_may_be_lost_without_directory_sync() {
    let survives = |seed| {
        let disk = disk(seed);
        let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
        file.write_all_at(0, b"abc").unwrap();
        block_on(file.sync_data()).unwrap();
        disk.crash();
        disk.exists(Path::new(FILE))
    };
    let outcomes: BTreeSet<bool> = (0..50).map(survives).collect();
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn rename_is_atomic_but_does_not_sync_data() {
    let mut seen = BTreeSet::new();
    for seed in 0..200 {
        let disk = disk(seed);
        create_durable_file(&disk, b"old");
        let new = disk.open(Path::new("/data/new"), OpenMode::CreateNew).unwrap();
        new.write_all_at(0, b"new").unwrap();
        disk.rename(Path::new("/data/new"), Path::new(FILE)).unwrap();
        disk.crash();
        seen.insert(read(&disk, FILE).expect("one of the two files exists"));
    }
    assert!(seen.contains(&b"old"[..]) && seen.contains(&b"new"[..]), "{seen:?}");
    assert!(seen.contains(&b""[..]), "renamed before its bytes were synced: {seen:?}");
}

#[test]
fn retrying_failed_sync_can_lose_data() {
    let mut lost = 0;
    for seed in 0..50 {
        let disk = disk(seed);
        create_durable_file(&disk, &[1; SECTOR_BYTES]);
        let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
        file.write_all_at(0, &[2; SECTOR_BYTES]).unwrap();
        disk.fail_syncs(1);
        block_on(file.sync_data()).unwrap_err();
        block_on(file.sync_data()).unwrap();
        disk.crash();
        lost += u32::from(read(&disk, FILE).unwrap() == [1; SECTOR_BYTES]);
    }
    assert!((1..50).contains(&lost), "a program that retries a failed sync loses data: {lost}");
}

#[test]
fn full_disk_rejects_growth_but_allows_overwrites() {
    let disk = disk(1);
    create_durable_file(&disk, &[1; 1000]);
    disk.set_capacity(1500);
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    file.write_all_at(0, &[2; 1000]).unwrap();
    assert_eq!(disk.free_bytes(Path::new("/")).unwrap(), 500);
    for result in [file.write_all_at(900, &[3; 601]), file.allocate(1501)] {
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
    disk.remove_file(Path::new(FILE)).unwrap();
    assert_eq!(disk.free_bytes(Path::new("/")).unwrap(), 1500);
}

#[test]
fn syncs_are_counted_by_path() {
    let disk = disk(1);
    create_durable_file(&disk, b"x");
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    file.write_all_at(0, b"y").unwrap();
    assert_eq!(disk.syncs_of(Path::new(FILE)), 1, "a write does not count as a sync");
    block_on(file.sync_data()).unwrap();
    assert_eq!((disk.syncs_of(Path::new(FILE)), disk.syncs_of(Path::new("/data"))), (2, 1));
    assert_eq!(disk.syncs(), 4);
}

#[test]
fn writes_during_a_sync_are_not_made_durable_by_it() {
    crate::SimWorld::run(1, |world| async move {
        let host = world.host("n1");
        let disk = host.disk();
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.sync_dir(Path::new("/")).await.unwrap();
        create_durable_file(disk, &[1; 512]);
        disk.set_sync_time(Duration::from_millis(50));
        disk.set_torn_writes(TornWrites::BetweenSectors);
        let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
        file.write_all_at(0, &[2; 512]).unwrap();
        let sync = file.sync_data();
        let before = world.now();
        let write_during_sync = async {
            world.sleep(Duration::from_millis(10)).await;
            file.write_all_at(0, &[3; 512]).unwrap();
        };
        let (synced, ()) = futures::join!(sync, write_during_sync);
        synced.unwrap();
        assert_eq!(world.now() - before, Duration::from_millis(50));
        host.crash().await;
        let bytes = read(disk, FILE).unwrap();
        assert!(bytes == [2; 512] || bytes == [3; 512], "the synced write was lost");
    });
}

#[test]
fn flipped_bit_is_visible_before_and_after_crash() {
    let disk = disk(1);
    create_durable_file(&disk, &[0; 10]);
    assert!(disk.flip_bit(Path::new(FILE), 3, 6));
    assert!(!disk.flip_bit(Path::new(FILE), 10, 0), "outside of the file");
    assert_eq!(read(&disk, FILE).unwrap()[3], 64);
    disk.crash();
    assert_eq!(read(&disk, FILE).unwrap()[3], 64);
}

#[test]
fn path_errors_match_a_real_file_system() {
    let disk = disk(1);
    let open = |path: &str, mode| disk.open(Path::new(path), mode).err().map(|it| it.kind());
    assert_eq!(open("/nowhere/f", OpenMode::CreateNew), Some(io::ErrorKind::NotFound));
    assert_eq!(open(FILE, OpenMode::ReadWrite), Some(io::ErrorKind::NotFound));
    create_durable_file(&disk, b"x");
    assert_eq!(open(FILE, OpenMode::CreateNew), Some(io::ErrorKind::AlreadyExists));
    assert_eq!(open("/data", OpenMode::Read), Some(io::ErrorKind::IsADirectory));
    let file = disk.open(Path::new(FILE), OpenMode::Read).unwrap();
    let result = file.write_all_at(0, b"y").unwrap_err();
    assert_eq!(result.kind(), io::ErrorKind::PermissionDenied);
    disk.rename(Path::new("/data"), Path::new("/moved")).unwrap();
    assert_eq!(disk.list(Path::new("/moved")).unwrap(), ["f"]);
    disk.remove_dir_all(Path::new("/moved")).unwrap();
    assert!(!disk.exists(Path::new("/moved/f")));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    /// Compares with a plain vector: without a crash reads see all writes, and a crash never loses synced data.
    #[test]
    fn reads_see_writes_and_crashes_keep_what_was_synced(
        seed in any::<u64>(),
        writes in proptest::collection::vec((0_usize..4000, 1_usize..900, any::<u8>()), 1..12),
        n_synced in 0_usize..12,
    ) {
        let disk = disk(seed);
        create_durable_file(&disk, b"");
        let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
        let mut model: Vec<u8> = Vec::new();
        let mut synced = model.clone();
        let mut touched_since = BTreeSet::new();
        for (nth, (offset, len, byte)) in writes.into_iter().enumerate() {
            file.write_all_at(offset as u64, &vec![byte; len]).unwrap();
            if model.len() < offset + len {
                model.resize(offset + len, 0);
            }
            model[offset..offset + len].fill(byte);
            touched_since.extend(offset / SECTOR_BYTES..=(offset + len - 1) / SECTOR_BYTES);
            prop_assert_eq!(&read(&disk, FILE).unwrap(), &model);
            if nth + 1 == n_synced {
                block_on(file.sync_data()).unwrap();
                synced = model.clone();
                touched_since.clear();
            }
        }
        disk.crash();
        let contents = read(&disk, FILE).unwrap();
        prop_assert!(contents.len() >= synced.len());
        for (offset, byte) in synced.iter().enumerate() {
            if !touched_since.contains(&(offset / SECTOR_BYTES)) {
                prop_assert_eq!(contents[offset], *byte, "byte {} was synced", offset);
            }
        }
    }
}

#[test]
fn crash_point_fails_all_changes_until_taken() {
    let disk = disk(1);
    create_durable_file(&disk, b"old");
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    disk.crash_at_write(3, CrashKind::Kill);
    file.write_all_at(0, b"new").unwrap();
    block_on(file.sync_data()).unwrap();
    assert_eq!(disk.take_crash(), None, "the crash point is not reached yet");
    assert!(file.write_all_at(0, b"bad").is_err());
    assert!(block_on(file.sync_data()).is_err() && disk.remove_file(Path::new(FILE)).is_err());
    assert_eq!(read(&disk, FILE).unwrap(), b"new");
    disk.cancel_crash_point();
    assert_eq!((disk.take_crash(), disk.take_crash()), (Some(CrashKind::Kill), None));
    file.write_all_at(0, b"end").unwrap();
    disk.crash_at_write(1, CrashKind::PowerLoss);
    disk.cancel_crash_point();
    file.write_all_at(0, b"too").unwrap();
}
