//! Golden files for the on-disk records: one encoded example of each, which must always decode. Existing files never
//! change.
//!
//! A new variant gets a new file: run with `UPDATE_GOLDEN=1`, which writes only missing files.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kactor_protocol::codec;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Revision};
use kactor_protocol::raft::Boot;
use kactor_protocol::time::Timestamp;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::journal::JournalPosition;
use kactor_replica::record::{
    EntryRecord, JournalRecord, LogIdRecord, MembershipRecord, PayloadRecord, VoteRecord,
};
use kactor_replica::rejected_entries::RejectedRecord;
use kactor_replica::snapshot_file::{KeyFile, SnapshotFileHeader};
use kactor_replica::state_db::{CheckpointMeta, CheckpointRecord};
use kactor_replica::{BootsRecord, InstalledSnapshotRecord, VoterRollbackRecord};
use kactor_state::{Command, MetaRecord};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(name: &str, value: &T) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, codec::encode(value).unwrap()).unwrap();
    }
    let bytes = std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(
        codec::decode::<T>(&bytes).as_ref(),
        Ok(value),
        "{name} decodes to a different value"
    );
    assert_eq!(codec::encode(value).unwrap(), bytes, "the encoding of {name} changed");
}

const ID: LogIdRecord = LogIdRecord { term: 3, index: 300 };
const VOTE: VoteRecord = VoteRecord { term: 3, voted_for: 2, committed: true };

fn membership() -> MembershipRecord {
    MembershipRecord {
        voters: vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1])],
        addresses: BTreeMap::from([(1, "10.0.0.1:6443".into()), (2, String::new())]),
    }
}

#[test]
fn journal_record_encoding_is_stable() {
    let entry = |payload| JournalRecord::Entry(EntryRecord { id: ID, payload });
    let command = Command::BeginLeaderEpoch { now: Timestamp(1), leader: ReplicaId(1) };
    check("record.head.bin", &JournalRecord::Head { vote: Some(VOTE), purged: Some(ID) });
    check("record.blank.bin", &entry(PayloadRecord::Blank));
    check("record.command.bin", &entry(PayloadRecord::Command(command.into())));
    check("record.membership.bin", &entry(PayloadRecord::Membership(membership())));
    check("record.vote.bin", &JournalRecord::Vote(VOTE));
    check("record.truncate.bin", &JournalRecord::Truncate { from: 70_000 });
    check("record.purge.bin", &JournalRecord::Purge(ID));
}

#[test]
fn metadata_record_encoding_is_stable() {
    let state = MetaRecord {
        applied: 300,
        revision: Revision(400),
        compacted: Revision(200),
        leader_epoch: LeaderEpoch(5),
        epoch_leader: Some(ReplicaId(2)),
        restore_epoch: 1,
        feature_level: 1,
        // (timestamp, revision) samples for compaction by age.
        time_marks: vec![(Timestamp(1_000), Revision(10))],
    };
    let meta = CheckpointMeta {
        format: 1,
        last_applied: Some(ID),
        membership_id: Some(ID),
        membership: membership(),
        state,
    };
    check("applied-meta.bin", &meta);
    check("checkpoint.bin", &CheckpointRecord { meta, n_objects: 70_000, hash_sum: u64::MAX - 1 });
    let boot = Boot { number: 300, nonce: u64::MAX };
    check(
        "boots.bin",
        &BootsRecord { boot_count: 70_000, peer_boots: BTreeMap::from([(2, boot)]) },
    );
    check("rejected.bin", &RejectedRecord { entries: [ID].into() });
    check("installed.bin", &InstalledSnapshotRecord { last: ID });
    check("voter-rollback.bin", &VoterRollbackRecord { voter: 1, applied: ID });
    check("journal-end.bin", &JournalPosition { segment: 300, offset: 70_000 });
    check("identity.bin", &ReplicaIdentity { cluster: "c1".into(), replica: 7 });
}

#[test]
fn snapshot_file_header_encoding_is_stable() {
    let key = KeyFile { name: "ca.key".into(), content: bytes::Bytes::from_static(b"key") };
    let header = SnapshotFileHeader {
        kactor_version: "0.1.0".into(),
        cluster: "c1".into(),
        saved_at: Timestamp(1_700_000_000_000),
        is_current: true,
        revision: Revision(400),
        n_objects: 70,
        host_flags: vec![("node".into(), "a".into())],
        keys: vec![key],
    };
    check("snapshot_head.bin", &header);
}
