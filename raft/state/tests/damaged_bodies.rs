//! A body that is damaged in its mapped file is detected, is never saved, and does not change what commands do.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::sync::atomic::Ordering;

use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_state::{BodyCopy, ClusterState, Command, DamageFlag, SnapshotWriter, decode_snapshot};

fn key() -> Key {
    Key::new("", "events", "default", "a").unwrap()
}

fn put(precondition: Precondition, body: &'static str) -> Write {
    let value = StoreValue { storage_version: 1, flags: 0, uid: "u".into(), body: body.into() };
    Write::Put { key: key(), precondition, value, expires_at: Some(Timestamp(9)) }
}

fn command(write: Write) -> Command {
    Command::Transact { now: Timestamp(1), proposal: Propose::single_write(write) }
}

/// Returns a state whose only object was written as "good" and now reads as `body`.
fn mapped_as(body: &'static str) -> (ClusterState, DamageFlag) {
    let (mut state, damage) = (ClusterState::new(), DamageFlag::default());
    let body = body.to_owned();
    state.apply(1, command(put(Precondition::Absent, "good")));
    let revision = state.revision();
    state.use_body_copy(BodyCopy::standalone(key(), revision, body.into(), damage.clone()));
    (state, damage)
}

#[test]
fn damaged_body_fails_verification_and_is_not_in_a_snapshot() {
    for (body, is_intact) in [("good", true), ("evil", false)] {
        let (state, damage) = mapped_as(body);
        assert_eq!(state.get(&key()).unwrap().verify_body().is_ok(), is_intact);
        assert_eq!(damage.load(Ordering::Relaxed), !is_intact);
        assert_eq!(SnapshotWriter::new(&state).verify_bodies().is_ok(), is_intact);
        let snapshot: Vec<u8> = SnapshotWriter::new(&state).flatten().collect();
        assert_eq!(decode_snapshot(&snapshot).is_ok(), is_intact);
        assert!(!snapshot.windows(4).any(|it| it == b"evil"));
    }
}

#[test]
fn replica_with_damaged_body_applies_commands_like_the_others() {
    for (write, stays_damaged) in [
        (put(Precondition::None, "good"), true),
        (put(Precondition::Absent, "good"), true),
        (Write::Touch { key: key() }, true),
        (put(Precondition::None, "evil"), false),
    ] {
        let (mut intact, mut damaged) = (mapped_as("good").0, mapped_as("evil").0);
        let command = command(write);
        assert_eq!(damaged.apply(2, &command).outcome, intact.apply(2, &command).outcome);
        assert_eq!(damaged.checksums(), intact.checksums(), "{command:?}");
        assert_eq!(damaged.get(&key()).unwrap().verify_body().is_err(), stays_damaged);
    }
}
