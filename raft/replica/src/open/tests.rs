//! Tests of startup with a journal (WAL) that ends before the state machine's last applied entry. That is valid right
//! after a snapshot was installed, and otherwise means data loss.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use futures::executor::block_on;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::{DiskFile, OpenMode};
use kactor_sim_world::{FaultyDisk, SimRng};
use kactor_state::{ClusterState, Command};

use super::*;
use crate::data_dir::write_record;
use crate::record::{EntryRecord, JournalRecord, MembershipRecord, PayloadRecord, VoteRecord};
use crate::replica::ReplicaStartError;
use crate::state_db::{CheckpointMeta, InMemoryStateDb, STATE_DB_FORMAT};

const SEGMENT_BYTES: u64 = 16 << 10;
const SNAPSHOT_INDEX: u64 = 2668;

fn id(index: u64) -> LogIdRecord {
    LogIdRecord { term: 3, index }
}

fn entry(index: u64) -> JournalRecord {
    let payload = PayloadRecord::Command(
        Command::Compact { now: Timestamp(index), revision: kactor_protocol::ids::Revision(index) }
            .into(),
    );
    JournalRecord::Entry(EntryRecord { id: id(index), payload })
}

struct Fixture {
    disk: Arc<dyn Disk>,
    state_db: InMemoryStateDb,
}

impl Fixture {
    /// Creates a host that voted for another replica in term 3 and has entries up to 168.
    fn new() -> Self {
        let disk = FaultyDisk::new(SimRng::new(1, "disk"), |_| {});
        let fixture = Self { disk: Arc::new(disk), state_db: InMemoryStateDb::default() };
        let vote = JournalRecord::Vote(VoteRecord { term: 3, voted_for: 1, committed: true });
        let records: Vec<JournalRecord> =
            std::iter::once(vote).chain((0..=168).map(entry)).collect();
        block_on(fixture.journal().write(&records)).unwrap();
        fixture
    }

    fn journal(&self) -> Journal {
        let (disk, dir) = (self.disk.clone(), self.journal_dir());
        block_on(Journal::open(disk, &dir, SEGMENT_BYTES, None)).unwrap().0
    }

    fn journal_dir(&self) -> std::path::PathBuf {
        Path::new("/data").join("journal")
    }

    fn record_snapshot(&self, last: u64) {
        let record = installed_snapshot::InstalledSnapshotRecord { last: id(last) };
        let path = Path::new("/data/installed");
        block_on(write_record(&self.disk, path, installed_snapshot::MAGIC, &record)).unwrap();
    }

    fn apply(&mut self, last: u64) {
        self.apply_with_membership(last, MembershipRecord::default());
    }

    fn apply_with_membership(&mut self, last: u64, membership: MembershipRecord) {
        let state = ClusterState::new();
        let meta = CheckpointMeta {
            format: STATE_DB_FORMAT,
            last_applied: Some(id(last)),
            membership_id: None,
            membership,
            state: state.meta_record(),
        };
        self.state_db.replace(&state, &meta).unwrap();
    }

    fn open(&mut self) -> Result<OpenedStorage, ReplicaStartError> {
        let state_db = &mut self.state_db;
        block_on(open(&self.disk, Path::new("/data"), SEGMENT_BYTES, state_db))
    }

    #[track_caller]
    fn assert_loss_detected(&mut self) {
        for start in 0..2 {
            let error =
                self.open().err().unwrap_or_else(|| panic!("start {start} unexpectedly succeeded"));
            let is_behind = matches!(
                error,
                ReplicaStartError::Journal(JournalError::BehindStateMachine { .. })
            );
            assert!(is_behind, "start {start}: {error}");
        }
    }
}

#[test]
fn journal_continues_after_installed_snapshot() {
    let mut fixture = Fixture::new();
    fixture.record_snapshot(SNAPSHOT_INDEX);
    fixture.apply(SNAPSHOT_INDEX);
    let mut opened = fixture.open().unwrap();
    assert_eq!(opened.recovered.last_id(), Some(id(SNAPSHOT_INDEX)));
    assert!(opened.recovered.entries.is_empty());
    block_on(opened.journal.write(&[entry(SNAPSHOT_INDEX + 1)])).unwrap();
    // From now on the journal has its own purge record.
    fixture.apply(SNAPSHOT_INDEX + 1);
    let opened = fixture.open().unwrap();
    assert_eq!(opened.recovered.purged, Some(id(SNAPSHOT_INDEX)));
    assert!(opened.recovered.entries.keys().copied().eq([SNAPSHOT_INDEX + 1]));
}

#[test]
fn ignores_snapshot_that_was_recorded_but_not_installed() {
    let mut fixture = Fixture::new();
    fixture.record_snapshot(SNAPSHOT_INDEX);
    assert_eq!(fixture.open().unwrap().recovered.entries.len(), 169);
    fixture.apply(100);
    assert_eq!(fixture.open().unwrap().recovered.entries.len(), 169);
}

#[test]
fn detects_rolled_back_journal() {
    let mut fixture = Fixture::new();
    fixture.apply(SNAPSHOT_INDEX);
    fixture.assert_loss_detected(); // No snapshot was installed.
    fixture.record_snapshot(SNAPSHOT_INDEX - 1);
    fixture.assert_loss_detected(); // A snapshot was installed, but later entries were applied from the journal.
    fixture.record_snapshot(SNAPSHOT_INDEX);
    fixture.disk.remove_dir_all(&fixture.journal_dir()).unwrap();
    fixture.assert_loss_detected(); // The vote for the leader that sent the snapshot is gone.
}

/// This also covers data written by an older kactor, which did not record installed snapshots, if it was killed while
/// catching up.
#[test]
fn replica_with_peers_reports_data_loss_without_changing_disk() {
    let mut fixture = Fixture::new();
    let voters = vec![[1, 2, 3].into()];
    fixture.apply_with_membership(
        SNAPSHOT_INDEX,
        MembershipRecord { voters, ..MembershipRecord::default() },
    );
    for _ in 0..2 {
        let opened = fixture.open().unwrap();
        let message = opened.data_loss.expect("data loss is detected").to_string();
        assert!(message.contains("ends at entry 168, but entry 2668 was applied"), "{message}");
        assert_eq!(opened.recovered.last_id(), Some(id(SNAPSHOT_INDEX)));
    }
}

/// There is no checkpoint, so only the files `boots` and `journal-end` show what the journal had.
#[test]
fn detects_journal_that_lost_its_end() {
    type Damage = fn(&dyn Disk, &Path);
    fn open_file(disk: &dyn Disk, path: &Path) -> Arc<dyn DiskFile> {
        disk.open(path, OpenMode::ReadWrite).unwrap()
    }
    fn zero_from(disk: &dyn Disk, path: &Path, offset: u64) {
        let zeros = vec![0; (SEGMENT_BYTES - offset) as usize];
        open_file(disk, path).write_all_at(offset, &zeros).unwrap();
    }
    let cases: [(&str, bool, Damage); 5] = [
        ("removed", false, |disk, path| disk.remove_file(path).unwrap()),
        ("emptied", false, |disk, path| open_file(disk, path).truncate(0).unwrap()),
        ("cut", false, |disk, path| open_file(disk, path).truncate(1000).unwrap()),
        ("zeroed", false, |disk, path| zero_from(disk, path, 0)),
        ("end zeroed", true, |disk, path| zero_from(disk, path, 1000)),
    ];
    for (case, needs_recorded_end, damage) in cases {
        // A kactor from before `journal-end` leaves only `boots`.
        for has_recorded_end in [true, needs_recorded_end] {
            let mut fixture = Fixture::new();
            if has_recorded_end {
                fixture.open().unwrap();
            }
            fixture.disk.open(Path::new("/data/boots"), OpenMode::CreateNew).unwrap();
            damage(&*fixture.disk, &fixture.journal_dir().join(format!("{:020}.journal", 1)));
            for start in 0..2 {
                let is_detected = matches!(
                    fixture.open(),
                    Err(ReplicaStartError::Journal(JournalError::Truncated { .. }))
                );
                assert!(is_detected, "{case}, start {start}, recorded end: {has_recorded_end}");
            }
        }
    }
}
