//! Tests that the result of applying a log depends only on its feature level and never changes.
//!
//! `tests/golden` holds one log per level with its resulting state. These files never change; a new level gets new ones
//! (`UPDATE_GOLDEN=1` writes only missing files).
//!
//! The feature level is a cluster-wide version that gates new behavior, like etcd's cluster version.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::path::Path;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kactor_protocol::ids::{ReplicaId, Revision, Uid};
use kactor_protocol::store::{
    Key, Precondition, Propose, ProposeError, StoreValue, Write, WriteEffect,
};
use kactor_protocol::time::Timestamp;
use kactor_state::{
    ClusterState, Command, CommandOutcome, FEATURE_LEVEL_MAX, MetaRecord, SnapshotWriter,
    StateRecordError,
};

fn key(name: &str) -> Key {
    Key::new("", "configmaps", "default", name).unwrap()
}

fn uid(name: &str) -> Uid {
    Uid::from(format!("uid-of-{name}"))
}

fn put(name: &str, precondition: Precondition, body: &'static str) -> Write {
    let body = Bytes::from_static(body.as_bytes());
    let value = StoreValue { storage_version: 1, flags: 0, uid: uid(name), body };
    Write::Put { key: key(name), precondition, value, expires_at: None }
}

fn create(name: &str) -> Write {
    put(name, Precondition::Absent, "1")
}

fn delete(name: &str, precondition: Precondition) -> Write {
    Write::Delete { key: key(name), precondition }
}

fn transact(writes: Vec<Write>) -> Command {
    let template = Propose::single_write(create("x"));
    Command::Transact { now: Timestamp(7), proposal: Propose { writes, ..template } }
}

fn set_feature_level(level: u32) -> Command {
    Command::SetFeatureLevel { now: Timestamp(1), level }
}

/// Builds a log of creates, updates, and duplicated deletions with each kind of precondition.
fn build_log(feature_level: u32) -> Vec<Command> {
    let counter_key = Key::new("", "counts", "", "n").unwrap();
    let add = Write::Add { key: counter_key, delta: 1, at_most: None };
    let delete_c = || delete("c", Precondition::UidAndRevision(uid("c"), Revision(3)));
    let mut log = vec![
        set_feature_level(feature_level),
        Command::BeginLeaderEpoch { now: Timestamp(2), leader: ReplicaId(1) },
        transact(vec![create("a")]),
        transact(vec![create("b")]),
        transact(vec![create("c")]),
        transact(vec![put("b", Precondition::Revision(Revision(2)), "2")]),
    ];
    let duplicated = [
        vec![delete("a", Precondition::Revision(Revision(1)))],
        vec![delete("b", Precondition::Uid(uid("b")))],
        vec![delete_c(), add.clone()],
        vec![create("d"), add],
    ];
    log.extend(duplicated.into_iter().flat_map(|it| [transact(it.clone()), transact(it)]));
    log.push(transact(vec![create("a")]));
    log
}

fn apply_log(log: &[Command]) -> (ClusterState, Vec<CommandOutcome>) {
    let mut state = ClusterState::new();
    let outcomes = log.iter().enumerate().map(|(nth, it)| {
        let result = state.apply(nth as u64 + 1, it.clone());
        result.outcome
    });
    let outcomes = outcomes.collect();
    (state, outcomes)
}

#[track_caller]
fn read_golden(name: &str, current: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, current).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn encode_log(log: &[Command]) -> Bytes {
    let mut out = BytesMut::new();
    for command in log {
        let bytes = command.encode().unwrap();
        out.put_u32_le(bytes.len() as u32);
        out.put(bytes);
    }
    out.freeze()
}

fn decode_log(mut bytes: &[u8]) -> Vec<Command> {
    let mut log = Vec::new();
    while bytes.has_remaining() {
        let n_bytes = bytes.get_u32_le() as usize;
        log.push(Command::decode(&bytes[..n_bytes]).unwrap());
        bytes.advance(n_bytes);
    }
    log
}

#[test]
fn golden_logs_produce_golden_states_at_every_level() {
    for feature_level in 1..=FEATURE_LEVEL_MAX {
        let log = decode_log(&read_golden(
            &format!("log.level-{feature_level}.bin"),
            &encode_log(&build_log(feature_level)),
        ));
        let (state, _) = apply_log(&log);
        assert_eq!(state.feature_level(), feature_level);
        let current: Vec<u8> = SnapshotWriter::new(&state).flatten().collect();
        let expected = read_golden(&format!("log.level-{feature_level}.state.bin"), &current);
        assert!(
            current == expected,
            "applying the level {feature_level} log produced a different state"
        );
    }
}

/// For each duplicated transaction in the log, returns whether both copies committed.
fn both_committed(outcomes: &[CommandOutcome]) -> Vec<bool> {
    let pairs = outcomes[6..14].chunks(2);
    pairs.map(|it| it.iter().all(|it| matches!(it, CommandOutcome::Committed(_)))).collect()
}

#[test]
fn rejects_duplicate_delete_and_detects_retried_create() {
    let (state, outcomes) = apply_log(&build_log(2));
    assert_eq!(both_committed(&outcomes), [false, false, false, true]);
    let is_rejected =
        |it: &CommandOutcome| matches!(it, CommandOutcome::Rejected(ProposeError::NotFound { .. }));
    assert!([7, 9, 11].iter().all(|it| is_rejected(&outcomes[*it])), "{outcomes:?}");
    let CommandOutcome::Committed(retry) = &outcomes[13] else { panic!("{outcomes:?}") };
    assert_eq!(retry.outcomes.len(), 2);
    assert!(retry.outcomes.iter().all(|it| it.effect == WriteEffect::Unchanged));
    assert!(state.get(&key("a")).is_some(), "the name is free again");
}

#[test]
fn duplicate_delete_is_a_retry_below_level_2() {
    let (_, outcomes) = apply_log(&build_log(1));
    assert_eq!(both_committed(&outcomes), [true; 4]);
}

/// In a transaction with a create and a delete, the create's UID identifies the retry.
#[test]
fn detects_retried_create_and_delete_by_created_uid() {
    let mut state = ClusterState::new();
    state.apply(1, set_feature_level(2));
    state.apply(2, transact(vec![create("old")]));
    let replace = transact(vec![create("new"), delete("old", Precondition::Uid(uid("old")))]);
    assert_eq!(state.apply(3, replace.clone()).changes.len(), 2);
    let retry = state.apply(4, replace);
    assert!(retry.changes.is_empty() && matches!(retry.outcome, CommandOutcome::Committed(_)));
}

#[test]
fn feature_level_applies_from_its_entry_and_never_decreases() {
    let mut state = ClusterState::new();
    let delete = || transact(vec![delete("a", Precondition::Uid(uid("a")))]);
    for (nth, command) in
        [set_feature_level(1), transact(vec![create("a")]), delete()].into_iter().enumerate()
    {
        state.apply(nth as u64, command);
    }
    assert!(matches!(state.apply(4, delete()).outcome, CommandOutcome::Committed(_)));
    assert_eq!(state.apply(5, set_feature_level(2)).outcome, CommandOutcome::FeatureLevel(2));
    assert!(matches!(state.apply(6, delete()).outcome, CommandOutcome::Rejected(_)));
    assert_eq!(state.apply(7, set_feature_level(1)).outcome, CommandOutcome::FeatureLevel(2));
}

#[test]
fn rejects_records_with_unsupported_feature_level() {
    let (state, _) = apply_log(&[set_feature_level(2)]);
    let meta = MetaRecord { feature_level: FEATURE_LEVEL_MAX + 1, ..state.meta_record() };
    let error = ClusterState::from_records(meta, []).unwrap_err();
    assert_eq!(error, StateRecordError::UnsupportedFeatureLevel { level: FEATURE_LEVEL_MAX + 1 });
    assert!(error.to_string().contains("use a newer kactor"), "{error}");
}
