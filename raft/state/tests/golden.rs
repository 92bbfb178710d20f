//! Golden files for the log and snapshot formats: one encoded example of each command and record, which must always
//! decode.
//!
//! Existing files never change. A new variant gets a new file; `UPDATE_GOLDEN=1` writes only missing files.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::path::Path;

use bytes::Bytes;
use kactor_protocol::codec;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Revision, TraceId, Uid};
use kactor_protocol::store::{Guard, Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_state::{ClusterState, Command, SnapshotWriter, decode_snapshot};

#[track_caller]
fn read_golden(name: &str, current: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, current).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[track_caller]
fn check(name: &str, command: &Command) {
    let current = codec::encode(command).unwrap();
    let bytes = read_golden(name, &current);
    assert_eq!(
        Command::decode(&bytes).as_ref(),
        Ok(command),
        "{name} decodes to a different command"
    );
    assert_eq!(current, bytes, "the encoding of {name} changed");
}

fn transact() -> Command {
    let key = Key::new("apps", "deployments", "default", "web").unwrap();
    let value = StoreValue {
        storage_version: 1,
        flags: 2,
        uid: Uid::from("u1"),
        body: Bytes::from_static(b"{\"a\":1}"),
    };
    let precondition = Precondition::UidAndRevision(Uid::from("u1"), Revision(7));
    let expires_at = Some(Timestamp(1_700_000_000_000));
    Command::Transact {
        now: Timestamp(1_600_000_000_000),
        proposal: Propose {
            leader_epoch: Some(LeaderEpoch(3)),
            guards: vec![Guard::Present {
                key: Key::new("", "namespaces", "", "default").unwrap(),
            }],
            writes: vec![Write::Put { key, precondition, value, expires_at }],
            trace: TraceId(0xfeed),
        },
    }
}

#[test]
fn command_encoding_is_stable() {
    let now = Timestamp(5);
    check("command.transact.bin", &transact());
    // The files keep their original names: "reign" is the leader epoch, and "epoch" is the restore epoch.
    check("command.begin-reign.bin", &Command::BeginLeaderEpoch { now, leader: ReplicaId(2) });
    check("command.compact.bin", &Command::Compact { now, revision: Revision(70_000) });
    check("command.set-feature-level.bin", &Command::SetFeatureLevel { now, level: 1 });
    check("command.begin-epoch.bin", &Command::BeginRestoreEpoch { now });
}

#[test]
fn snapshot_encoding_is_stable() {
    let mut state = ClusterState::new();
    let key = |name: &str| Key::new("", "pods", "default", name).unwrap();
    let put = |name: &str, body: &'static [u8]| Write::Put {
        key: key(name),
        precondition: Precondition::None,
        value: StoreValue {
            storage_version: 1,
            flags: 0,
            uid: Uid::from("u"),
            body: Bytes::from_static(body),
        },
        expires_at: None,
    };
    let writes = [
        vec![put("a", b"1"), put("b", b"2")],
        vec![put("a", b"3")],
        vec![Write::Delete { key: key("b"), precondition: Precondition::None }],
        vec![Write::Add { key: Key::new("", "counts", "", "n").unwrap(), delta: 5, at_most: None }],
    ];
    for (nth, writes) in writes.into_iter().enumerate() {
        let proposal = Propose { writes, ..Propose::single_write(put("x", b"")) };
        state.apply(nth as u64 + 1, Command::Transact { now: Timestamp(nth as u64), proposal });
    }
    let current: Vec<u8> = SnapshotWriter::new(&state).flatten().collect();
    let bytes = read_golden("snapshot.1.bin", &current);
    assert!(decode_snapshot(&bytes).unwrap() == state);
    assert_eq!(current, bytes);
}
