//! Tests the journal (the Raft WAL) on a disk that loses, tears and fails writes: acknowledged records always survive,
//! and unacknowledged ones may.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::executor::block_on;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::time::Timestamp;
use kactor_replica::journal::{Journal, JournalError, RecoveredLog};
use kactor_replica::record::{EntryRecord, JournalRecord, LogIdRecord, PayloadRecord, VoteRecord};
use kactor_runtime::env::{Disk, OpenMode};
use kactor_sim_world::{FaultyDisk, SimRng};
use kactor_state::Command;

const SEGMENT_BYTES: u64 = 4096;
const PRODUCTION_SEGMENT_BYTES: u64 = kactor_replica::journal::SEGMENT_BYTES;

fn dir() -> PathBuf {
    PathBuf::from("/data/journal")
}

fn disk(seed: u64) -> FaultyDisk {
    FaultyDisk::new(SimRng::new(seed, "disk"), |_| {})
}

fn open(
    disk: &FaultyDisk,
    applied_index: Option<u64>,
) -> Result<(Journal, RecoveredLog), JournalError> {
    block_on(Journal::open(Arc::new(disk.clone()), &dir(), SEGMENT_BYTES, applied_index))
}

fn entry(term: u64, index: u64) -> EntryRecord {
    let command = Command::BeginLeaderEpoch {
        now: Timestamp(index * 7919),
        leader: ReplicaId(term << 40 | index),
    };
    EntryRecord { id: LogIdRecord { term, index }, payload: PayloadRecord::Command(command.into()) }
}

/// The state that the journal has acknowledged.
#[derive(Debug, Clone, Default)]
struct AckedState {
    vote: Option<VoteRecord>,
    purged: Option<LogIdRecord>,
    entries: Vec<EntryRecord>,
    term: u64,
}

impl AckedState {
    fn next_index(&self) -> u64 {
        let last = self.entries.last().map(|it| it.id).max(self.purged);
        last.map_or(0, |it| it.index + 1)
    }
}

/// Performs one random operation. Updates the acknowledged state only if it succeeds.
fn perform_random_operation(
    journal: &mut Journal,
    acked: &mut AckedState,
    rng: &SimRng,
) -> Result<(), JournalError> {
    let mut next = acked.clone();
    let mut records = Vec::new();
    match rng.below(10) {
        0 => {
            next.term += 1;
            let vote = VoteRecord { term: next.term, voted_for: rng.below(3), committed: false };
            next.vote = Some(vote);
            records.push(JournalRecord::Vote(vote));
        }
        1 if !next.entries.is_empty() => {
            let n_retained = rng.below(next.entries.len() as u64 + 1) as usize;
            let from = next.entries.get(n_retained).map_or(next.next_index(), |it| it.id.index);
            next.entries.truncate(n_retained);
            records.push(JournalRecord::Truncate { from });
        }
        2 if !next.entries.is_empty() => {
            let n_purged = rng.below(next.entries.len() as u64) as usize;
            let id = next.entries[n_purged].id;
            next.entries.drain(..=n_purged);
            next.purged = Some(id);
            block_on(journal.purge(id))?;
        }
        _ => {
            for _ in 0..=rng.below(6) {
                let entry = entry(next.term, next.next_index());
                next.entries.push(entry.clone());
                records.push(JournalRecord::Entry(entry));
            }
        }
    }
    block_on(journal.write(&records))?;
    *acked = next;
    Ok(())
}

fn assert_recovered(recovered: &RecoveredLog, acked: &AckedState, seed: u64) {
    let entries: Vec<EntryRecord> = recovered.entries.values().cloned().collect();
    assert_eq!(entries, acked.entries, "seed {seed}: acknowledged entries");
    assert_eq!(recovered.vote, acked.vote, "seed {seed}: the vote");
    assert_eq!(recovered.purged, acked.purged, "seed {seed}: the last purged log ID");
}

#[test]
fn acknowledged_records_survive_every_crash() {
    for seed in 0..300 {
        let disk = disk(seed);
        let rng = SimRng::new(seed, "steps");
        let mut acked = AckedState::default();
        for _ in 0..6 {
            let (mut journal, recovered) =
                open(&disk, None).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            assert_recovered(&recovered, &acked, seed);
            for _ in 0..rng.below(25) {
                perform_random_operation(&mut journal, &mut acked, &rng).unwrap();
            }
            disk.crash();
        }
    }
}

#[test]
fn recovery_makes_failed_sync_durable_before_appending() {
    for seed in 0..100 {
        let disk = disk(seed);
        let (mut journal, _) = open(&disk, None).unwrap();
        block_on(journal.write(&[JournalRecord::Entry(entry(1, 0))])).unwrap();
        disk.fail_syncs(1);
        block_on(journal.write(&[JournalRecord::Entry(entry(1, 1))])).unwrap_err();
        drop(journal);
        // The restarted process reads the batch from the page cache.
        let (mut journal, recovered) = open(&disk, None).unwrap();
        let next = recovered.entries.len() as u64;
        block_on(journal.write(&[JournalRecord::Entry(entry(1, next))])).unwrap();
        disk.crash();
        let (_, after_crash) = open(&disk, None).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert_eq!(after_crash.entries.len() as u64, next + 1, "seed {seed}");
    }
}

#[test]
fn batch_with_failed_sync_is_atomic() {
    let mut n_survived = 0;
    for seed in 0..300 {
        let disk = disk(seed);
        let rng = SimRng::new(seed, "steps");
        let mut acked = AckedState::default();
        let (mut journal, _) = open(&disk, None).unwrap();
        for _ in 0..rng.below(12) {
            perform_random_operation(&mut journal, &mut acked, &rng).unwrap();
        }
        disk.fail_syncs(1);
        let unsynced =
            [entry(acked.term, acked.next_index()), entry(acked.term, acked.next_index() + 1)];
        let records = unsynced.clone().map(JournalRecord::Entry);
        let failed = block_on(journal.write(&records));
        assert!(matches!(failed, Err(JournalError::Io { operation: "syncing", .. })), "{failed:?}");
        let next_write = block_on(journal.write(&[JournalRecord::Vote(VoteRecord {
            term: 1_000,
            voted_for: 1,
            committed: false,
        })]));
        assert!(
            matches!(next_write, Err(JournalError::Poisoned)),
            "a failed sync is never retried"
        );
        disk.crash();
        let (_, recovered) = open(&disk, None).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let entries: Vec<EntryRecord> = recovered.entries.values().cloned().collect();
        let mut with_unsynced = acked.entries.clone();
        with_unsynced.extend(unsynced);
        assert!(entries == acked.entries || entries == with_unsynced, "seed {seed}: {entries:?}");
        n_survived += usize::from(entries == with_unsynced);
        assert_eq!(recovered.vote, acked.vote, "seed {seed}");
    }
    assert!(n_survived < 300, "the disk never lost a batch, so nothing was tested");
}

#[test]
fn every_write_is_synced_before_it_is_acknowledged() {
    let disk = disk(1);
    let (mut journal, _) = open(&disk, None).unwrap();
    for index in 0..100 {
        let before = disk.syncs();
        block_on(journal.write(&[JournalRecord::Entry(entry(1, index))])).unwrap();
        assert!(disk.syncs() > before, "entry {index} was acknowledged without a sync");
    }
}

fn disk_with_entries(n_entries: u64) -> FaultyDisk {
    let disk = disk(7);
    let (mut journal, _) = open(&disk, None).unwrap();
    for index in 0..n_entries {
        block_on(journal.write(&[JournalRecord::Entry(entry(1, index))])).unwrap();
    }
    disk
}

fn segment_path(seq: u64) -> PathBuf {
    dir().join(format!("{seq:020}.journal"))
}

#[test]
fn bit_flip_in_acknowledged_data_reports_its_offset() {
    let n_bytes_used = 2000;
    for offset in (0..n_bytes_used).step_by(37) {
        let disk = disk_with_entries(60);
        assert!(disk.exists(&segment_path(2)), "the test needs two segments");
        assert!(disk.flip_bit(&segment_path(1), offset, 3));
        match open(&disk, None) {
            Err(JournalError::Corrupt { path, offset: reported_offset, .. }) => {
                assert!(path == segment_path(1) || path == segment_path(2), "{}", path.display());
                assert!(
                    reported_offset <= offset || path == segment_path(2),
                    "byte {offset} was reported as {reported_offset}"
                );
            }
            Err(other) => panic!("byte {offset}: {other}"),
            // Padding holds no data and is not checksummed.
            Ok((_, recovered)) => assert_eq!(recovered.entries.len(), 60, "byte {offset}"),
        }
    }
}

#[test]
fn rejects_missing_segment() {
    let disk = disk_with_entries(150);
    assert!(disk.exists(&segment_path(3)), "the test needs three segments");
    disk.remove_file(&segment_path(2)).unwrap();
    assert!(matches!(open(&disk, None), Err(JournalError::Corrupt { .. })));

    let disk = disk_with_entries(150);
    disk.remove_file(&segment_path(1)).unwrap();
    assert!(matches!(open(&disk, None), Err(JournalError::Corrupt { .. })));
}

#[test]
fn rejects_log_shorter_than_state_machine() {
    let disk = disk_with_entries(10);
    assert!(open(&disk, Some(9)).is_ok());
    let error = open(&disk, Some(10)).err();
    assert!(
        matches!(error, Some(JournalError::BehindStateMachine { last: 9, applied_index: 10, .. })),
        "{error:?}"
    );
    disk.remove_dir_all(Path::new("/data/journal")).unwrap();
    assert!(matches!(open(&disk, Some(9)), Err(JournalError::BehindStateMachine { .. })));
}

#[test]
fn recycles_purged_segments() {
    let disk = disk(3);
    let (mut journal, _) = open(&disk, None).unwrap();
    let mut peak_bytes = 0;
    for index in 0..2000 {
        block_on(journal.write(&[JournalRecord::Entry(entry(1, index))])).unwrap();
        if index % 50 == 49 {
            block_on(journal.purge(LogIdRecord { term: 1, index })).unwrap();
        }
        peak_bytes = peak_bytes.max(journal.bytes());
    }
    assert!(peak_bytes <= 6 * SEGMENT_BYTES, "{peak_bytes} bytes for 50 retained entries");
    let names = disk.list(&dir()).unwrap();
    assert!(names.len() <= 6, "{names:?}");
}

/// Creates a journal with one segment that contains `bytes`.
fn with_segment(bytes: &[u8]) -> FaultyDisk {
    let disk = disk(1);
    disk.create_dir_all(&dir()).unwrap();
    let file = disk.open(&segment_path(1), OpenMode::CreateNew).unwrap();
    file.write_all_at(0, bytes).unwrap();
    block_on(file.sync_data()).unwrap();
    disk
}

fn read_file(disk: &FaultyDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// After a snapshot is installed, the journal holds its old entries, a purge record, and the later entries.
#[test]
fn allows_gap_before_purge_record() {
    for n_before in [0, 1, 60, 175] {
        let disk = disk_with_entries(n_before);
        let (mut journal, _) = open(&disk, None).unwrap();
        block_on(journal.purge(LogIdRecord { term: 1, index: 3674 })).unwrap();
        for index in 3675..3800 {
            block_on(journal.write(&[JournalRecord::Entry(entry(1, index))])).unwrap();
        }
        for applied_index in [None, Some(3674), Some(3799)] {
            let (_, recovered) =
                open(&disk, applied_index).unwrap_or_else(|e| panic!("{n_before}: {e}"));
            assert_eq!(recovered.purged, Some(LogIdRecord { term: 1, index: 3674 }));
            assert!(
                recovered.entries.keys().copied().eq(3675..3800),
                "{n_before} entries before the purge"
            );
        }
        assert!(matches!(open(&disk, Some(3800)), Err(JournalError::BehindStateMachine { .. })));
    }
}

#[test]
fn rejects_gap_after_purge_record() {
    let disk = disk_with_entries(10);
    let (mut journal, _) = open(&disk, None).unwrap();
    block_on(journal.purge(LogIdRecord { term: 1, index: 30 })).unwrap();
    block_on(journal.write(&[JournalRecord::Entry(entry(1, 32))])).unwrap();
    let error = open(&disk, None).err().expect("entry 31 is missing").to_string();
    assert!(error.contains("entry 31 is missing"), "{error}");
}

#[test]
fn corrupt_first_header_is_not_treated_as_empty() {
    const HEADER_BYTES: u64 = 48;
    for offset in 0..HEADER_BYTES {
        let disk = disk_with_entries(1);
        assert!(disk.flip_bit(&segment_path(1), offset, 5));
        let error =
            open(&disk, None).err().unwrap_or_else(|| panic!("byte {offset} was not detected"));
        assert!(matches!(error, JournalError::Corrupt { offset: 0, .. }), "byte {offset}: {error}");
    }
}

/// For example, a journal in a future format.
#[test]
fn rejects_journal_with_no_readable_batch() {
    let magic = b"KCTJ";
    let mut bytes = read_file(&disk_with_entries(20), &segment_path(1));
    for offset in 0..bytes.len() - 4 {
        if &bytes[offset..offset + 4] == magic {
            bytes[offset..offset + 4].copy_from_slice(b"KCT2");
        }
    }
    let error = open(&with_segment(&bytes), None).err().expect("opening fails").to_string();
    assert!(error.contains("invalid segment header"), "{error}");
}

/// The first batches written by an older kactor, in which a segment's head record shares a batch with the following
/// records.
#[test]
fn opens_format_1_journal() {
    let bytes = include_bytes!("golden/journal.1.bin");
    let disk = with_segment(bytes);
    let open = || {
        let disk = Arc::new(disk.clone());
        block_on(Journal::open(disk, &dir(), PRODUCTION_SEGMENT_BYTES, None)).unwrap()
    };
    let (mut journal, recovered) = open();
    assert_eq!(recovered.vote, Some(VoteRecord { term: 1, voted_for: 1, committed: true }));
    assert!(!recovered.had_torn_tail);
    let last = recovered.last_id().unwrap();
    assert_eq!((last, recovered.entries.len()), (LogIdRecord { term: 1, index: 8 }, 9));
    block_on(journal.write(&[JournalRecord::Entry(entry(1, 9))])).unwrap();
    let (_, reopened) = open();
    assert_eq!(reopened.entries.len(), 10);
    assert!(reopened.entries.values().zip(recovered.entries.values()).all(|(a, b)| a == b));
}
